"""``meshd state``: copies the state that control planes share between etcd and a state directory."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

import typer

app = typer.Typer(
    no_args_is_help=True,
    rich_markup_mode=None,
    help="Copy the CA, tokens, bans and operators to an etcd, or from it.",
)

StoreOption = Annotated[
    Path,
    typer.Option(
        "--store", metavar="URL", help="The store of the control planes, etcd://HOST:PORT[,HOST:PORT][/PREFIX]."
    ),
]
KeyOption = Annotated[
    Path,
    typer.Option(
        "--state-key",
        metavar="FILE",
        help="The file with the encryption key of the state, the same as for the control planes.",
    ),
]


@app.command("load")
def load(
    directory: Annotated[
        Path, typer.Argument(metavar="DIR", help="The state directory. No control plane may use it now.")
    ],
    store: StoreOption,
    state_key: KeyOption,
) -> None:
    """Copy a state directory into an etcd that has no state yet.

    A control plane that starts with both does the same.

    Example: meshd state load ~/.local/state/meshd/control --store etcd://127.0.0.1:2379 --state-key state.key
    """
    from meshd.app.control.replication import load_state

    files = load_state(directory, store, state_key)
    print(f"meshd: {files} files are in the etcd; from now on {directory} is only a copy", file=sys.stderr)


@app.command("save")
def save(
    directory: Annotated[
        Path, typer.Argument(metavar="DIR", help="The state directory to create. If it exists, it must be empty.")
    ],
    store: StoreOption,
    state_key: KeyOption,
) -> None:
    """Copy the state from an etcd into a directory, as a backup.

    A control plane can start with this directory, without the etcd.

    Example: meshd state save backup --store etcd://127.0.0.1:2379 --state-key state.key
    """
    from meshd.app.control.replication import save_state

    files = save_state(directory, store, state_key)
    print(f"meshd: {files} files are in {directory}, including the private key of the CA", file=sys.stderr)
