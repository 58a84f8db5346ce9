"""A change of many files is made whole or not at all: the control plane is killed in the midst of it, its disk is full."""

from __future__ import annotations

import contextlib
import json
import random
import socket
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from threading import Thread
from typing import Any

import pytest

from tests.support.system.load import (
    disk,  # noqa: F401 - a fixture
    fill,
)
from tests.support.system.programs import running, until

OBJECTS = 40
ROUTE = """\
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: route-{number}}}
spec:
  hosts: [host-{number}.example]
  http: [{{directResponse: {{status: 200, body: {{string: "{text}"}}}}}}]
"""

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


class Owner(HTTPConnection):
    """Asks by the control plane's Unix socket."""

    def __init__(self, path: Path) -> None:
        super().__init__("meshd", timeout=60)
        self.path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(60)
        self.sock.connect(str(self.path))


def ask(socket_of: Path, question: str, asked: object) -> Any:
    with closing(Owner(socket_of)) as owner:
        owner.request("POST", f"/v1/{question}", json.dumps(asked))
        return json.loads(owner.getresponse().read())


def wait_ready(socket_of: Path) -> None:
    """Until it has read its store."""

    def version():
        # The file exists a moment before the socket listens.
        with contextlib.suppress(FileNotFoundError, ConnectionRefusedError):
            return ask(socket_of, "wait", {}).get("version")

    until(version)


def routes(text: str, count: int = OBJECTS) -> dict[str, Any]:
    whole = "---\n".join(ROUTE.format(number=number, text=text) for number in range(count))
    return {"texts": [{"name": "routes.yaml", "text": whole}]}


def texts(store: Path) -> set[str]:
    """What the routes say, and that nothing else lies about."""
    files = [path for path in store.rglob("*") if path.is_file()]
    assert all(path.name.startswith("VirtualService-route-") for path in files), files
    assert len(files) == OBJECTS
    return {path.read_text().rpartition('string: "')[2].partition('"')[0] for path in files}


def test_a_control_plane_that_is_killed_leaves_all_or_nothing(tmp_path: Path) -> None:
    store, state = tmp_path / "store", tmp_path / "state"
    store.mkdir()
    control = ("control", "--store", str(store), "--state", str(state), "--listen", "127.0.0.1:0", "--console", "off")
    chance = random.Random(7)
    for life in range(4):
        (state / "control.sock").unlink(missing_ok=True)
        with running(tmp_path, *control) as components:
            wait_ready(state / "control.sock")
            if life:
                (said,) = texts(store)
                assert said in (f"life {life - 1}", f"life {life - 2}", "first")
            else:
                assert ask(state / "control.sock", "apply", routes("first"))["version"]
            asking = Thread(target=_ask, args=(state / "control.sock", routes(f"life {life}")))
            asking.start()
            # From before the first file is written until after the last was moved.
            time.sleep(chance.uniform(0.05, 1.2))
            components.process.kill()
            asking.join()
    (state / "control.sock").unlink()
    with running(tmp_path, *control):
        wait_ready(state / "control.sock")
        assert len(texts(store)) == 1


def _ask(path: Path, asked: object) -> None:
    try:
        ask(path, "apply", asked)
    except (OSError, HTTPException, ValueError):
        # It was killed before it could answer.
        return


def test_a_full_disk_refuses_a_change_and_keeps_what_is_there(tmp_path: Path, disk: Path) -> None:  # noqa: F811
    store, state = disk / "store", tmp_path / "state"
    store.mkdir()
    control = ("control", "--store", str(store), "--state", str(state), "--listen", "127.0.0.1:0", "--console", "off")
    with running(tmp_path, *control) as components:
        wait_ready(state / "control.sock")
        owner = state / "control.sock"
        assert ask(owner, "apply", routes("before"))["version"]
        fill(disk / "filler")
        answer = ask(owner, "apply", routes("after"))
        assert (answer["code"], "no space left on device" in answer["message"]) == ("not_writable", True)
        assert texts(store) == {"before"}
        (disk / "filler").unlink()
        assert ask(owner, "apply", routes("after"))["version"]
        assert texts(store) == {"after"}
        assert components.stop() == 0
