"""Stops a run of ``meshd up`` from another process, also one whose launcher hangs or was killed.

The launcher records its own processes with their start times, so that no signal reaches a later process with such an ID.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import socket
from collections.abc import Collection
from pathlib import Path
from typing import Final

import trio

from meshd.app.process.tree import ProcessTree, list_processes
from meshd.app.project import RUNTIME_PREFIX
from meshd.children import POLL_INTERVAL
from meshd.disk import files
from meshd.disk.socket_paths import short_path
from meshd.features.up.messages import REPLY_TIMEOUT, SOCKET, Request, encode
from meshd.features.up.runner.children import LEFTOVER_TIMEOUT, MAX_STOP_TIME, STOP_TIMEOUT
from meshd.net.linux import IS_LINUX

LAUNCHER_RECORD: Final = "launcher.json"
CHILDREN_RECORD: Final = "children.json"
"""The names of files in the runtime directory of the mesh."""


def record_processes(file: Path, pids: Collection[int]) -> None:
    """Store the identities of running processes."""
    identities = [(each.pid, each.started) for each in list_processes() or () if each.pid in pids]
    files.write(file, json.dumps(identities).encode(), flush=False)


def _read_record(file: Path) -> set[tuple[int, str]]:
    return {(pid, started) for pid, started in json.loads(files.read(file) or b"[]")}


def _running(record: set[tuple[int, str]]) -> list[int]:
    return [each.pid for each in list_processes() or () if (each.pid, each.started) in record]


def _send_signal(record: set[tuple[int, str]], number: int) -> None:
    for pid in _running(record):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


async def _wait_end(record: set[tuple[int, str]], seconds: float) -> None:
    with trio.move_on_after(seconds):
        while _running(record):  # noqa: ASYNC110 - only a parent is notified
            await trio.sleep(POLL_INTERVAL)


async def stop_launcher(runtime: Path) -> None:
    """Stop the launcher as Ctrl-C does, and wait for its end. One that does not respond is killed."""
    launcher = _read_record(runtime / LAUNCHER_RECORD)
    # Ctrl-Z may have suspended it.
    _send_signal(launcher, signal.SIGCONT)
    # A signal would count as the second Ctrl-C if the launcher already stops.
    is_stopping = await _request_stop(runtime)
    if not is_stopping:
        _send_signal(launcher, signal.SIGTERM)
    await _wait_end(launcher, MAX_STOP_TIME if is_stopping else STOP_TIMEOUT)
    _send_signal(launcher, signal.SIGKILL)
    await _wait_end(launcher, LEFTOVER_TIMEOUT)


async def _request_stop(runtime: Path) -> bool:
    """Returns whether the launcher has confirmed it. The connection then stays open until its processes have ended."""
    is_confirmed = False
    with contextlib.suppress(OSError), trio.socket.socket(socket.AF_UNIX) as sock:
        with trio.move_on_after(REPLY_TIMEOUT), short_path(runtime / SOCKET) as path:
            await sock.connect(str(path))
            await sock.send(encode(Request("down", [])))
            is_confirmed = bool(await sock.recv(4096))
        if is_confirmed:
            with trio.move_on_after(MAX_STOP_TIME):
                await sock.recv(1)
    return is_confirmed


def remove_leftovers(link: Path) -> None:
    """Stop the processes of a launcher that was killed, and remove its directory. The caller has the project's lock."""
    if not link.is_symlink():
        return
    runtime = link.readlink()
    trio.run(_stop_children, _read_record(runtime / CHILDREN_RECORD))
    if runtime.name.startswith(RUNTIME_PREFIX):
        shutil.rmtree(runtime, ignore_errors=True)
    link.unlink(missing_ok=True)


async def _stop_children(children: set[tuple[int, str]]) -> None:
    tree = ProcessTree(_running(children))
    # Linux has already sent this signal, and a second one would not let the applications stop in order.
    await _wait_end(children, STOP_TIMEOUT if IS_LINUX else 0)
    _send_signal(children, signal.SIGTERM)
    await _wait_end(children, STOP_TIMEOUT)
    await tree.terminate(LEFTOVER_TIMEOUT)
