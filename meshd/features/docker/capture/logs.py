"""Copies the output of proxies to the node agent's files, because the engine deletes it with their containers.

The engine's log is the buffer, so no proxy waits for the agent, and a new agent continues after the last copied line.
A shared volume would instead let one proxy read the logs of all, or fill the disk.
"""

from __future__ import annotations

import logging
import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

import attrs
import trio

from meshd.errors import MeshdError
from meshd.features.docker.capture import log_files
from meshd.features.docker.capture.engine import DockerEngine
from meshd.features.docker.capture.messages import LOG_PREFIX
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


class Line(NamedTuple):
    """A line of a container's log, without its line feed."""

    timestamp: bytes
    text: bytes


@attrs.define(eq=False)
class LineDecoder:
    """Converts the frames of one container's log to lines."""

    _rest: bytes = b""
    _unfinished: dict[int, bytes] = attrs.Factory(dict)
    """By stream. The engine splits a line after 16 KiB, and each part has a timestamp."""

    def decode(self, piece: bytes) -> Iterator[Line]:
        """Yield the lines that end in this piece."""
        data, start = self._rest + piece, 0
        while start + FRAME_HEADER.size <= len(data):
            stream, size = FRAME_HEADER.unpack_from(data, start)
            end = start + FRAME_HEADER.size + size
            if end > len(data):
                break
            timestamp, _, text = data[end - size : end].partition(b" ")
            text = self._unfinished.pop(stream, b"") + text
            if text.endswith(b"\n") or len(text) >= MAX_LINE_SIZE:
                yield Line(timestamp, text.removesuffix(b"\n"))
            else:
                self._unfinished[stream] = text
            start = end
        self._rest = data[start:]


@attrs.frozen
class LogSource:
    """A container with proxies."""

    id: str
    name: str
    directory: str
    """For its lines."""
    namespace: str = ""
    """Set if it has the sidecars of this namespace. The lines of each then go to the directory of its service."""

    def sort(self, lines: Iterable[Line]) -> dict[str, list[bytes]]:
        """The lines as ``TIMESTAMP PROXY TEXT``, by directory."""
        by_directory: dict[str, list[bytes]] = {}
        for line in lines:
            directory, proxy, text = self.directory, self.name.encode(), line.text
            if self.namespace and (prefix := LOG_PREFIX.match(text)):
                directory, proxy, text = (
                    f"{prefix[1].decode()}.{self.namespace}",
                    prefix[2] + b"-sidecar",
                    text[prefix.end() :],
                )
            by_directory.setdefault(directory, []).append(b"%b %b %b\n" % (line.timestamp, proxy, text))
        return by_directory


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
        self._follow(LogSource(identifier, container, service))

    def follow_shared(self, identifier: str, container: str, namespace: str) -> None:
        """The same for the container with the sidecars of a namespace."""
        # No service has such a name.
        self._follow(LogSource(identifier, container, f"_proxy.{namespace}", namespace))

    def _follow(self, source: LogSource) -> None:
        if source.id not in self._followed:
            self._followed.add(source.id)
            self._nursery.start_soon(run_job, self._keep_copying, source)

    async def _keep_copying(self, source: LogSource) -> None:
        while True:
            # The watcher reports an engine that does not respond. With `live-restore`, the proxy outlives it.
            with suppress(MeshdError):
                await self._copy(source)
            await trio.sleep(RETRY_INTERVAL)
            with suppress(MeshdError):
                if await self.engine.inspect_running(source.id) is None:
                    self._followed.remove(source.id)
                    return

    async def _copy(self, source: LogSource) -> None:
        directory = self.root / source.directory
        if source.namespace:
            timestamp = await self._use_disk(log_files.read_position, directory, source.id)
        else:
            timestamp = await self._use_disk(log_files.find_last_timestamp, directory, source.name)
        decoder = LineDecoder()
        async with self.engine.follow_log(source.id, time_after(timestamp)) as response:
            has_ended = False
            while not has_ended:
                batch = bytearray(await response.receive())
                has_ended = not batch
                with trio.move_on_after(BATCH_DELAY):
                    while not has_ended and len(batch) < BATCH_SIZE:
                        piece = await _receive_or_end(response)
                        batch += piece
                        has_ended = not piece
                await self._write(source, list(decoder.decode(bytes(batch))))

    async def _write(self, source: LogSource, lines: list[Line]) -> None:
        if not lines:
            return
        try:
            await self._use_disk(self._append, source, lines)
        except OSError as error:
            problem = f"the logs of proxies cannot be kept in {self.root}: {error.strerror}"
            if problem != self.problem:
                logger.warning("%s", problem)
            self.problem = problem
        else:
            self.problem = ""

    def _append(self, source: LogSource, lines: list[Line]) -> None:
        for directory, sorted_lines in source.sort(lines).items():
            log_files.append_lines(self.root / directory, sorted_lines)
        if source.namespace:
            log_files.write_position(self.root / source.directory, source.id, lines[-1].timestamp)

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
