"""What proxies leave behind that were killed."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from meshd.app.envoy.supervisor import PREFIX, remove_abandoned_directories
from meshd.envoy.context import EnvoySockets
from tests.support.system.programs import needs_linux

pytestmark = needs_linux

GONE = 2**22 + 1
"""More than any process's number."""


@pytest.fixture
def parent() -> Iterator[Path]:
    """Its name is short, as those of sockets must be."""
    with TemporaryDirectory() as made:
        yield Path(made)


def test_only_what_nobody_needs_is_removed(parent: Path) -> None:
    names = (f"{PREFIX}{GONE}-a", f"{PREFIX}{GONE}-b", f"{PREFIX}{GONE}-c", f"{PREFIX}notes")
    killed, elsewhere, starting, other = (parent / name for name in names)
    for folder in (killed, elsewhere, starting, other):
        folder.mkdir()
    with socket.socket(socket.AF_UNIX) as ended:
        ended.bind(EnvoySockets(str(killed)).configuration)
    with socket.socket(socket.AF_UNIX) as listening:
        listening.bind(EnvoySockets(str(elsewhere)).configuration)
        listening.listen()
        remove_abandoned_directories(parent)
    assert set(parent.iterdir()) == {elsewhere, starting, other}
