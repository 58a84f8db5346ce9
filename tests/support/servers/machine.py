"""A virtual machine with Debian 13 (``machine.sh``), and the files of a release."""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import ClassVar

from meshd import __version__
from tests.support.servers.node import Node, reason_against_programs

PROGRAMS = {"qemu-system-x86_64": "qemu-system-x86", "mmdebstrap": "mmdebstrap", "mke2fs": "e2fsprogs"}
"""The programs that the machine needs, and their packages."""
PACKAGE = f"meshd_{__version__}_amd64.deb"
FILES = (PACKAGE, f"meshd-{__version__}-image-amd64.tar", "compose.yaml")


def reason_against(release: Path | None) -> str:
    """Why this host cannot run the machine; "" if it can."""
    if release is None or not all((release / name).exists() for name in FILES):
        return "needs the package, the image and compose.yaml of a release: make test-server RELEASE=DIRECTORY"
    return reason_against_programs(PROGRAMS) if os.geteuid() == 0 else "needs root"


class Machine(Node):
    """A running machine. Commands run as root in ``/root``, which has the files of the release."""

    script: ClassVar[Path] = Path(__file__).with_name("machine.sh")
    patience: ClassVar[float] = 1200.0

    def share(self, *files):
        """Copy files of the host to ``/share``."""
        for file in files:
            shutil.copy(file, self.directory / "share")

    def state(self):
        commands = (
            "journalctl --boot --priority warning --lines 30 --no-pager",
            "docker ps --all",
            "docker ps -q --filter label=meshd.dev/role | xargs -r -n1 docker logs --tail=15",
        )
        return "\n".join(self.attempt(f"{command} 2>&1").stdout for command in commands)


@contextmanager
def started(directory: Path, release: Path) -> Iterator[Machine]:
    """A machine on which nothing of meshd is installed."""
    machine = Machine(directory)
    try:
        machine.control("up")
        machine.share(*(release / name for name in FILES))
        machine.run(f"cd /share; cp {' '.join(FILES)} /root")
        yield machine
    finally:
        machine.control("down")
        shutil.rmtree(directory / "share", ignore_errors=True)
