"""Copies the output of proxies to the node agent's files, because the engine deletes it with their containers.

The engine's log is the buffer, so no proxy waits for the agent, and a new agent continues after the last copied line.
A shared volume would instead let one proxy read the logs of all, or fill the disk.
"""

from __future__ import annotations

import logging
import struct
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Final, TypeVar

import attrs
import trio

from meshd.errors import MeshdError
from meshd.features.docker.capture import log_files
from meshd.features.docker.capture.engine import DockerEngine
from meshd.net.http.client import StreamingResponse
from meshd.net.owners import run_job
from meshd.units import KIB, MINUTES, SECONDS

logger = logging.getLogger(__name__)

T = TypeVar("T")

FRAME_HEADER: Final = struct.Struct(">B3xI")
"""The stream and the size. Source: "Attach to a container" in the engine's API."""
BATCH_SIZE: Final = 256 * KIB
BATCH_DELAY: Final = 0.2 * SECONDS
"""Each write needs a thread, so lines wait for further ones."""
MAX_LINE_SIZE: Final = 128 * KIB
"""Longer lines are split. Proxies accept about 100 KiB for the head of a request."""
RETRY_INTERVAL: Final = 2 * SECONDS
PRUNE_INTERVAL: Final = 1 * MINUTES


@attrs.define(eq=False)
class LineDecoder:
    """Converts the frames of one container's log to lines: ``TIMESTAMP CONTAINER TEXT``."""

    container: str
    _rest: bytes = b""
    _unfinished: dict[int, bytes] = attrs.Factory(dict)
    """By stream. The engine splits a line after 16 KiB, and each part has a timestamp."""

    def decode(self, piece: bytes) -> Iterator[bytes]:
        """Yield the lines that end in this piece."""
        data, start, name = self._rest + piece, 0, self.container.encode()
        while start + FRAME_HEADER.size <= len(data):
            stream, size = FRAME_HEADER.unpack_from(data, start)
            end = start + FRAME_HEADER.size + size
            if end > len(data):
                break
            timestamp, _, text = data[end - size : end].partition(b" ")
            text = self._unfinished.pop(stream, b"") + text
            if text.endswith(b"\n") or len(text) >= MAX_LINE_SIZE:
                yield b"%b %b %b\n" % (timestamp, name, text.removesuffix(b"\n"))
            else:
                self._unfinished[stream] = text
            start = end
        self._rest = data[start:]


def time_after(timestamp: str) -> str:
    """The engine's parameter ``since`` for the lines after one with this timestamp; for all if it is invalid."""
    whole, _, fraction = timestamp.removesuffix("Z").partition(".")
    try:
        seconds = int(datetime.fromisoformat(f"{whole}Z").timestamp())
        carry, nanoseconds = divmod(int(fraction) + 1, 10**9)
    except ValueError:
        return "0"
    return f"{seconds + carry}.{nanoseconds:09}"


@attrs.define(eq=False)
class ProxyLogs:
    """The node agent starts ``run``, and calls ``follow`` for each running proxy."""

    engine: DockerEngine
    root: Path
    wall_clock: Callable[[], float]
    problem: str = attrs.field(default="", init=False)
    """Why the last lines were lost."""
    _followed: set[str] = attrs.field(factory=set, init=False)
    _nursery: trio.Nursery = attrs.field(init=False)
    _limiter: trio.CapacityLimiter = attrs.field(factory=lambda: trio.CapacityLimiter(1), init=False)
    """The instances of a service share their files, and a stalled disk must not take the threads of the capture."""

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Copy until cancelled."""
        # Each job handles its own errors.
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            await run_job(self._keep_pruning)

    def follow(self, identifier: str, container: str, service: str) -> None:
        """Copy the output of a container until it has ended. ``service`` is ``NAME.NAMESPACE``. Idempotent."""
        if identifier not in self._followed:
            self._followed.add(identifier)
            self._nursery.start_soon(run_job, self._keep_copying, identifier, container, self.root / service)

    async def _keep_copying(self, identifier: str, container: str, directory: Path) -> None:
        while True:
            # The watcher reports an engine that does not respond. With `live-restore`, the proxy outlives it.
            with suppress(MeshdError):
                await self._copy(identifier, container, directory)
            await trio.sleep(RETRY_INTERVAL)
            with suppress(MeshdError):
                if await self.engine.inspect_running(identifier) is None:
                    self._followed.remove(identifier)
                    return

    async def _copy(self, identifier: str, container: str, directory: Path) -> None:
        timestamp = await self._use_disk(log_files.find_last_timestamp, directory, container)
        decoder = LineDecoder(container)
        async with self.engine.follow_log(identifier, time_after(timestamp)) as response:
            has_ended = False
            while not has_ended:
                batch = bytearray(await response.receive())
                has_ended = not batch
                with trio.move_on_after(BATCH_DELAY):
                    while not has_ended and len(batch) < BATCH_SIZE:
                        piece = await _receive_or_end(response)
                        batch += piece
                        has_ended = not piece
                await self._write(directory, list(decoder.decode(bytes(batch))))

    async def _write(self, directory: Path, lines: list[bytes]) -> None:
        if not lines:
            return
        try:
            await self._use_disk(log_files.append_lines, directory, lines)
        except OSError as error:
            problem = f"the logs of proxies cannot be kept in {self.root}: {error.strerror}"
            if problem != self.problem:
                logger.warning("%s", problem)
            self.problem = problem
        else:
            self.problem = ""

    async def _keep_pruning(self) -> None:
        while True:
            # Somebody has deleted a file meanwhile, or the writes fail and report it.
            with suppress(OSError):
                await self._use_disk(log_files.prune_files, self.root, self.wall_clock())
            await trio.sleep(PRUNE_INTERVAL)

    async def _use_disk(self, function: Callable[..., T], *arguments: object) -> T:
        return await trio.to_thread.run_sync(function, *arguments, abandon_on_cancel=True, limiter=self._limiter)


async def _receive_or_end(response: StreamingResponse) -> bytes:
    """An engine that stops closes the connection, and the lines before that still count."""
    try:
        return await response.receive()
    except MeshdError:
        return b""
