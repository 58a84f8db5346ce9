"""``meshd init``."""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import Annotated, Final

import typer

from meshd.config.documents.starter import SCHEMA_FILE, starter_files
from meshd.errors import StartError, describe_os_error

NEXT_STEPS: Final = """\
Start your application on port 8080, or try: python3 -m http.server 8080 -b 127.0.0.1 -d "$(mktemp -d)"
Then run these commands, each in its own terminal:

  meshd control --store ./config
  meshd sidecar --upstream :8080 --service app
  meshd gateway
  curl http://127.0.0.1:8000/

  curl -plaintext-> gateway :8000 =mutual TLS=> sidecar :15006 -plaintext-> application :8080

Other machines can call the gateway. The sidecar accepts only mutual TLS, as config/mtls.yaml says.
Add a host with `meshd publish app app.localhost`, or with HTTPS: `meshd publish app https://app.localhost`.
Test each change with `meshd analyze config` and `meshd test config`.
gw.yaml is for a gateway without a control plane: `meshd gateway --config gw.yaml`.
"""


def init(
    directory: Annotated[
        Path, typer.Argument(metavar="[DIR]", file_okay=False, help="Where to write the files.")
    ] = Path(),
) -> None:
    """Write a starter configuration, and print the next steps.

    It creates config/ for the control plane, with a case for `meshd test`, gw.yaml for a standalone gateway, and
    meshd.schema.json for editors. It overwrites nothing, and adds nothing to a config/ that already has files.
    """
    from meshd.cli.schema.document import schema_text

    files = starter_files() | {SCHEMA_FILE: schema_text()}
    kept = sorted(name for name in {Path(each).parts[0] for each in files} if _is_in_use(directory / name))
    for name in kept:
        print(f"kept     {directory / name} (already exists)")
    for name, text in files.items():
        if Path(name).parts[0] not in kept:
            _create_file(directory / name, text)
            print(f"created  {directory / name}")
    print()
    if set(kept) - {SCHEMA_FILE}:
        print("These steps assume the starter files. For a fresh copy, run `meshd init NEW_DIR`.")
    if directory != Path():
        print(f"In each terminal, first run: cd {shlex.quote(str(directory))}")
    print(NEXT_STEPS, end="")


def _is_in_use(path: Path) -> bool:
    """A directory with files may configure a running mesh, whose security the starter files could weaken."""
    return any(path.iterdir()) if path.is_dir() else os.path.lexists(path)


def _create_file(path: Path, text: str) -> None:
    is_created = False
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("x", encoding="utf-8") as file:
            is_created = True
            file.write(text)
    except OSError as error:
        if is_created:
            # The next run would keep the incomplete file.
            path.unlink()
        raise StartError(
            f"cannot write {path}: {describe_os_error(error)}; choose another directory with `meshd init DIR`"
        ) from error
