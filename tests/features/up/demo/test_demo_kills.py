"""kill -9 for every process of the demo, one after the other: the others serve what they can, and it comes back."""

from __future__ import annotations

import json
import os
import re
import signal
import time
from pathlib import Path

import pytest

from tests.features.up.demo.visitor import Demo
from tests.support.system.http import get
from tests.support.system.programs import needs_linux, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(300),
    needs_linux,
]

BACK_WITHIN = 60.0
"""Seconds from a kill until everything is whole again (a busy machine; a quiet one needs two)."""
WATCHED = 10
"""Pages looked at right after a kill."""
NEEDED = ("gateway", "productpage-v1", "sidecars")
"""Without these there is no page at all."""


PROXIES = 8
"""A sidecar for each of seven versions, and a gateway."""


def look(url: str) -> str:
    """A page; "" when there is none."""
    try:
        return get(url)
    except OSError:
        return ""


def whole(page: str) -> bool:
    has_error = 'class="error"' in page or 'class="rating unavailable"' in page
    return "reviews-v" in page and not has_error


def children(pid: int) -> dict[int, str]:
    """The command lines of a process's children."""
    found = {}
    for each in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        try:
            found[int(each)] = Path(f"/proc/{each}/cmdline").read_text().replace("\0", " ")
        except OSError:
            continue
    return found


def name_of(command: str) -> str:
    if " control " in command:
        return "control"
    if " gateway " in command:
        return "gateway"
    if "demo.sidecars " in command:
        return "sidecars"
    service = re.search(r"demo\.service (\S+)", command)
    version = re.search(r"--version (\S+)", command)
    if service is None or version is None:
        # A new process has the command line of the demo until it runs its own program.
        return "starting"
    return f"{service[1]}-{version[1]}"


def named(pid: int) -> dict[str, int]:
    """The demo's processes by their names."""
    return {name_of(command): child for child, command in children(pid).items()}


@pytest.mark.long
def test_every_process_may_die(demo: Demo, url: str) -> None:
    program = demo.program
    victims = named(program.process.pid)
    assert len(victims) == 10
    # The control plane must have stored all proxies before it is killed.
    until(lambda: sum(len(json.loads(file.read_text())) for file in demo.directory.rglob("nodes.json")) >= PROXIES)
    for name in sorted(victims):
        os.kill(victims[name], signal.SIGKILL)
        killed = time.monotonic()
        pages = [look(url) for _ in range(WATCHED)]
        if name not in NEEDED:
            assert all(pages), f"without {name} there are pages that do not come"
        if name == "control":
            assert all(map(whole, pages)), "traffic needs no control plane"
        program.wait_for(rf"{re.escape(name)} exited \(SIGKILL\); restarting it")
        good = 0
        while good < 6:
            good = good + 1 if whole(look(url)) else 0
            assert time.monotonic() - killed < BACK_WITHIN, f"{name} does not come back: {program.text[-2000:]}"
    # Pages are whole again without the last of them, which may be starting yet.
    while (now := named(program.process.pid)).keys() != victims.keys():
        assert time.monotonic() - killed < BACK_WITHIN, f"{victims.keys() - now.keys()} do not come back"
        time.sleep(0.05)
    assert not set(now.values()) & set(victims.values()), "each has had another life"
    logs = "".join(path.read_text() for path in (demo.directory / "logs").iterdir())
    assert "Traceback" not in logs + program.text
    assert "PRIVATE KEY" not in logs
