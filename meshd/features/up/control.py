"""The control plane of ``meshd up``. Its arguments are the runtime directory of the mesh and the console's address.

Unlike ``meshd control``, it has default resources, and its store need not exist.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path

import attrs
import trio

from meshd.app.control import program
from meshd.app.control.settings import ControlSettings
from meshd.app.project import STORE
from meshd.app.settings import ListenAddress, Logging
from meshd.app.state import state_home
from meshd.certs.local.issuer import LOCAL_CA
from meshd.config.documents.source import Entry, SourceSet
from meshd.config.yaml.document import DEFAULTS_FILE
from meshd.disk.copies import REPLACED_FILES
from meshd.features.up.project import read_project
from meshd.features.up.resources import default_entries
from meshd.features.up.runner.ports import HOST
from meshd.net.address import Address


@attrs.define(eq=False)
class DefaultsSource:
    """A ``Source`` whose resources never change."""

    entries: tuple[Entry, ...]
    name: str = DEFAULTS_FILE

    async def run(self, publish: Callable[[SourceSet], None]) -> None:
        """Publish the resources, and wait until cancelled."""
        publish(SourceSet(self.name, self.entries))
        await trio.sleep_forever()


def main() -> None:
    """Run until a signal stops it."""
    runtime = Path(sys.argv[1])
    project = read_project(runtime)
    settings = ControlSettings(
        store=STORE,
        is_store_optional=True,
        state=runtime / "state" / "control",
        # Browsers trust this root, so it must outlive the run. Standalone gateways use the same one.
        local_ca=state_home(os.environ) / LOCAL_CA,
        replaced_files=state_home(os.environ) / REPLACED_FILES,
        listen=ListenAddress(Address(HOST, 0), explicit=True),
        console=ListenAddress(Address.parse(sys.argv[2]), explicit=True),
        logging=Logging("json"),
    )
    program.run(settings, (DefaultsSource(default_entries(tuple(project.ports), project.gateway_port)),))
