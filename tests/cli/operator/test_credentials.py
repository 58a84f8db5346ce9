"""An operator on another machine: logged in, served by its role, and no longer after it is taken back."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.support.system.programs import finished, running

pytestmark = pytest.mark.slow


def by_socket(path: Path) -> object:
    connection = HTTPConnection("meshd")
    connection.sock = socket.socket(socket.AF_UNIX)
    with connection.sock:
        connection.sock.connect(str(path))
        connection.request("GET", "/v1/operator")
        return json.loads(connection.getresponse().read())


@pytest.fixture
def short_path() -> Iterator[Path]:
    """A Unix socket's name has at most 107 bytes, and pytest's own directories may take them all."""
    with TemporaryDirectory() as name:
        yield Path(name)


def test_an_operators_day(short_path: Path) -> None:
    here, there = short_path / "here", short_path / "there"
    for each in (here, there, here / "store"):
        each.mkdir()
    flags = ("--store", str(here / "store"), "--listen", "127.0.0.1:0", "--console", "off")
    with running(here, "control", *flags) as control:
        url = control.wait_for(r"api=(https://\S+)")[1]
        added = json.loads(finished(here, "operator", "add", "anna", "-o", "json")[1])
        assert added["url"].rpartition(":")[2] == url.rpartition(":")[2]
        assert finished(there, "proxy-status", "--control", url)[0] == 69
        (there / "credential").write_text("meshdop1.anna.mistaken")
        code, text = finished(
            there, "login", url, "--credential-file", str(there / "credential"), "--ca-hash", added["ca_hash"]
        )
        assert (code, "does not know this credential" in text) == (69, True), text
        (there / "credential").write_text(added["credential"])
        login = ("login", url, "--credential-file", str(there / "credential"), "--ca-hash")
        assert finished(there, *login, f"sha256:{'0' * 64}")[0] == 69
        assert finished(there, *login, added["ca_hash"])[0] == 0
        assert finished(there, "proxy-status", "-o", "json") == (0, "[]\n")
        assert finished(there, "analyze", "-o", "json") == (0, "[]\n")
        assert finished(there, "token", "list", "--control", url)[0] == 69
        promoted = json.loads(finished(here, "operator", "add", "anna", "--role", "admin", "-o", "json")[1])
        assert finished(there, "proxy-status")[0] == 69
        (there / "credential").write_text(promoted["credential"])
        assert finished(there, *login, added["ca_hash"])[0] == 0
        # Without a control plane of her own here it is the one that she has logged in to; a third machine has another
        # address for it than she has.
        code, text = finished(there, "token", "create", "greeter", "-o", "json")
        announcement, _, token = text.partition("\n")
        assert (code, announcement) == (0, f"meshd: changing the mesh at {url}"), text
        assert "https://127.0.0.1" not in json.loads(token)["join"]
        assert finished(here, "operator", "remove", "anna")[0] == 0
        assert finished(there, "logout")[0] == 0
        assert by_socket(here / ".local/state/meshd/control/control.sock") == {"name": "owner", "role": "admin"}
        assert finished(there, "logout")[0] == 1
