"""``meshd state``: copies the state that control planes share between etcd or a cluster and a state directory."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from meshd.app.process.runtime import run
from meshd.cli.options import parsers, shared
from meshd.cli.options.kubernetes import service_address
from meshd.cli.output import print_message
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.text import format_count

app = typer.Typer(help="Copy the CA, tokens, bans and operators to or from etcd or Kubernetes.")

StoreOption = Annotated[
    Path,
    typer.Option(
        "--store",
        metavar="URL",
        help="The store of the control planes: etcd://HOST:PORT[,HOST:PORT][/PREFIX], or kubernetes://[/KUBECONFIG].",
    ),
]
KeyOption = Annotated[
    Path | None,
    parsers.file_option(
        "--state-key",
        help="For etcd: the file with the state's encryption key, the same as for the control planes.",
    ),
]
SECRET = typer.Option(
    "--state-secret",
    parser=service_address,
    metavar="NAMESPACE/NAME",
    help="For Kubernetes: the Secret with the state, the same as for the control planes.",
)


def _key_of(store: Path, key: Path | None, secret: ServiceAddress | None) -> Path | ServiceAddress:
    """The one of the two flags that belongs to the store."""
    if str(store).startswith("kubernetes:"):
        if secret is None or key is not None:
            raise typer.BadParameter("a cluster needs this flag instead of --state-key", param_hint="--state-secret")
        return secret
    if key is None or secret is not None:
        raise typer.BadParameter("etcd needs this flag instead of --state-secret", param_hint="--state-key")
    return key


@app.command("load")
def load(
    directory: Annotated[
        Path, typer.Argument(metavar="DIR", help="The state directory. No control plane may use it now.")
    ],
    store: StoreOption,
    state_key: KeyOption = None,
    state_secret: Annotated[ServiceAddress | None, SECRET] = None,
) -> None:
    """Copy a state directory into a store that has no state yet.

    A control plane that starts with both does the same.

    Example: meshd state load ~/.local/state/meshd/control --store etcd://127.0.0.1:2379 --state-key state.key
    """
    from meshd.app.control.replication import load_state

    files = load_state(directory, store, _key_of(store, state_key, state_secret))
    print_message(
        f"copied {format_count(files, 'file')} to {'etcd' if state_key else 'the cluster'}; from now on {directory} is only a copy"
    )


@app.command("save")
def save(
    directory: Annotated[
        Path, typer.Argument(metavar="DIR", help="The state directory to create. If it exists, it must be empty.")
    ],
    store: StoreOption,
    state_key: KeyOption = None,
    state_secret: Annotated[ServiceAddress | None, SECRET] = None,
) -> None:
    """Copy the shared state into a directory, as a backup.

    A control plane can start with this directory, without the shared state.

    Example: meshd state save backup --store etcd://127.0.0.1:2379 --state-key state.key
    """
    from meshd.app.control.replication import save_state

    files = save_state(directory, store, _key_of(store, state_key, state_secret))
    print_message(f"copied {format_count(files, 'file')} to {directory}, including the CA's private key")


@app.command("mirror")
def mirror(
    *,
    state: Annotated[
        Path,
        parsers.directory_option("--state", help="The state directory of a control plane without --state-secret."),
    ],
    store: Annotated[Path, typer.Option("--store", metavar="URL", help="The cluster, kubernetes://[/KUBECONFIG].")],
    state_secret: Annotated[ServiceAddress, SECRET],
    log_format: shared.LogFormatOption = "text",
    log_level: shared.LogLevelOption = "info",
) -> None:
    """Keep a state directory and a Secret in sync.

    Changes go in both directions, until the command is stopped. A control plane may use the directory in the meantime.

    Example: meshd state mirror --state backup/control --store kubernetes:// --state-secret meshd-system/meshd-state
    """
    from meshd.app.control.kubernetes.mirror import StateMirror
    from meshd.app.control.kubernetes.store import is_kubernetes

    if not is_kubernetes(store):
        raise typer.BadParameter("expected kubernetes://", param_hint="--store")
    run(StateMirror(state, store, state_secret), shared.logging_of(log_format, log_level))
