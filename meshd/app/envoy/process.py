"""The Envoy process: finds the program, starts and restarts it, updates its configuration in order, and removes old directories.

A new configuration replaces the old one without a gap: first clusters and their endpoints, then listeners and routes,
and finally the removal of old resources.
"""

from __future__ import annotations

import logging
import os
import re
import shutil
import socket
import subprocess
from collections import deque
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.app.envoy.admin import EnvoyAdmin
from meshd.app.envoy.xds import XdsServer
from meshd.app.process.children import RestartBackoff, die_with_parent, how_ended, wait_ended
from meshd.certs.x509.keygen import child_environment
from meshd.errors import StartError
from meshd.proxy.envoy.context import EnvoySockets
from meshd.proxy.envoy.resources import CLUSTERS, LISTENERS, Key, Resource, Resources, answer

# One Envoy process, and its log.

logger = logging.getLogger(__name__)

KIB = 1024

MOST_LINE = 64 * KIB
"""Maximum bytes of a log line. Longer lines are split."""
REMEMBERED = 20
"""Number of error lines to keep.

They contain the reason of a rejected configuration, or of the end of Envoy.
"""
UNHEARD = ("REST update for ", "REST config: initial fetch timeout for /v3/discovery:secrets")
"""The beginnings of lines about unanswered requests for configuration.

Envoy repeats these requests, and they fail when it ends. A certificate that does not exist yet gets no answer, and the
supervisor itself reports missing certificates.
"""
LEVELS = {
    "trace": logging.DEBUG,
    "debug": logging.DEBUG,
    "info": logging.DEBUG,
    "warning": logging.WARNING,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "critical": logging.ERROR,
}


class EnvoyProcess:
    """Created by ``EnvoyDataPlane``, which calls ``live``."""

    def __init__(self) -> None:
        # The whole mutable state.
        self.pid = 0
        self.ended = trio.Event()
        self.complaints: deque[str] = deque(maxlen=REMEMBERED)

    async def live(self, command: list[str]) -> str:
        """Start Envoy and read its log until it ends. Returns how it ended.

        Raises:
            OSError: it cannot be started.

        Cancellation: the process ends at once.
        """
        reading, writing = os.pipe()
        try:
            # See ``die_with_parent``: trio would fork in a worker thread.
            process = subprocess.Popen(  # noqa: ASYNC220, S603 - a few milliseconds; our own command line
                command,
                stdin=subprocess.DEVNULL,
                stderr=writing,
                env={name: value for name, value in child_environment().items() if not name.startswith("MESHD_")},
                # The supervisor gets the signals of a terminal, and lets requests finish first.
                start_new_session=True,
                preexec_fn=die_with_parent(),  # noqa: PLW1509 - one system call, nothing that a thread could hold
            )
        except BaseException:
            os.close(reading)
            raise
        finally:
            os.close(writing)
        self.pid = process.pid
        try:
            async with trio.lowlevel.FdStream(reading) as said:
                await self._hear(said)
            return how_ended(await wait_ended(process))
        finally:
            process.kill()
            process.wait()
            self.pid = 0
            self.ended.set()

    async def _hear(self, said: trio.lowlevel.FdStream) -> None:
        rest = b""
        async for piece in said:
            *lines, rest = (rest + piece).split(b"\n")
            if len(rest) > MOST_LINE:
                lines, rest = [*lines, rest], b""
            for line in lines:
                self._say(line.decode("utf-8", "replace"))

    def _say(self, line: str) -> None:
        level, _, more = line.partition(" ")
        name, space, message = more.partition(" ")
        if level not in LEVELS or not space:
            # Envoy writes such lines before it has read its flags, and when it crashes.
            level, name, message = "warning", "", line
        if not message.strip():
            return
        number = logging.DEBUG if message.startswith(UNHEARD) else LEVELS[level]
        if number >= logging.WARNING:
            self.complaints.append(message)
        logger.log(number, "Envoy: %s", message, extra={"component": name} if name else {})


# Starts an Envoy, configures it, and starts it again when it ends.

SECONDS = 1.0

SETTLING = 10 * SECONDS
"""Seconds for Envoy to apply a part of a configuration.

It may wait for a certificate that does not exist yet.
"""
FIRST_LOOK = 0.002 * SECONDS
LAST_LOOK = 0.1 * SECONDS
"""Seconds between checks whether it is ready; doubled each time."""
FAREWELL = 2 * SECONDS
"""Seconds for Envoy to write its last log lines and end. Then it is killed."""

WARMING: Final = "^(cluster_manager[.]warming_clusters|listener_manager[.]total_listeners_warming)$"
STARTED: Final = "^listener_manager[.]workers_started$"
STARTING: Final = "Envoy is starting"


@attrs.frozen
class EnvoyConfiguration:
    """The desired configuration of Envoy. ``serial`` grows with each change."""

    serial: int
    resources: Resources
    secrets: Mapping[Key, Resource]

    @property
    def every(self) -> dict[Key, Resource]:
        """All resources that Envoy may request."""
        return {CLUSTERS: answer("clusters", self.resources.clusters.values()), **self.resources.others, **self.secrets}


@attrs.define
class SentConfiguration:
    """The resources that Envoy has received."""

    clusters: Mapping[str, bytes] = attrs.field(factory=dict)
    listeners: str = ""
    """Their version."""


class EnvoyManager:
    """Created by ``EnvoyDataPlane``. ``run`` belongs in its nursery.

    Attributes:
        desk: The configuration server of the current Envoy.
        life: The current Envoy.
        waiting: Why Envoy does not serve, "" when it does.
    """

    def __init__(
        self, admin: EnvoyAdmin, command: Callable[[], list[str]], refused: Callable[[str, str], None]
    ) -> None:
        """Envoy is not started yet.

        Args:
            admin: The admin interface of the current Envoy.
            command: The command that starts an Envoy.
            refused: Called with a kind of resources and the reason why Envoy rejects them, "" when it accepts them.
        """
        self._admin = admin
        self._command = command
        self._refused = refused
        # The whole mutable state: the desired configuration with an event for its next change; the current Envoy, and
        # the last change that it runs, with an event for that; whether any Envoy has served; whether the proxy is
        # stopping.
        self._wanted: EnvoyConfiguration | None = None
        self._news = trio.Event()
        self.desk = XdsServer()
        self.life = EnvoyProcess()
        self.waiting = STARTING
        self._done = -1
        self._progress = trio.Event()
        self._served = False
        self.ending = False

    def want(self, resources: Resources, secrets: Mapping[Key, Resource]) -> None:
        """Set the desired configuration."""
        self._wanted = EnvoyConfiguration(
            self._wanted.serial + 1 if self._wanted is not None else 0, resources, secrets
        )
        self._news.set()
        self._news = trio.Event()

    async def wait_done(self) -> None:
        """Wait until Envoy runs the desired configuration."""
        serial = self._wanted.serial if self._wanted is not None else -1
        while self._done < serial:
            await self._progress.wait()

    async def run(self, restarted: Callable[[], None]) -> None:
        """Run an Envoy until cancelled, or until it ends on request. ``restarted`` is called for each new process.

        Raises:
            StartError: it cannot be started at all.
        """
        while self._wanted is None:
            await self._news.wait()
        ends = RestartBackoff()
        while True:
            began = trio.current_time()
            how = await self._live()
            if self.ending:
                return
            restarted()
            delay = ends.note(trio.current_time() - began)
            if ends.hopeless and not self._served:
                raise StartError(
                    f"Envoy does not start ({how}): {' '.join([*self.life.complaints][-1:]) or 'it wrote no error'}"
                )
            logger.warning("Envoy has ended; a new process replaces it", extra={"reason": how, "delay": delay})
            await trio.sleep(delay)

    async def _live(self) -> str:
        """Run one Envoy until it ends. Returns how it ended."""
        self.desk, self.life, self._done, self.waiting = XdsServer(), EnvoyProcess(), -1, STARTING
        how = ""
        # Every failure in this nursery is a bug. The end of an Envoy is not a failure.
        async with trio.open_nursery() as life_nursery:
            life_nursery.start_soon(self._instruct, self.desk)
            try:
                how = await self.life.live(self._command())
            except OSError as error:
                how = f"it cannot be started: {(error.strerror or str(error)).lower()}"
            life_nursery.cancel_scope.cancel()
        self.waiting = "Envoy has ended"
        return how

    async def end(self) -> None:
        """Stop Envoy, and let it write its last log lines."""
        self.ending = True
        if self.life.pid and await self._admin.post("/quitquitquit"):
            with trio.move_on_after(FAREWELL):
                await self.life.ended.wait()

    # Telling it what to do.

    async def _instruct(self, desk: XdsServer) -> None:
        told, done = SentConfiguration(), -1
        while True:
            wanted, news = self._wanted, self._news
            assert wanted is not None
            if wanted.serial == done:
                await news.wait()
                continue
            taken = await self.change(desk, told, wanted)
            done = self._done = wanted.serial
            if taken and self.waiting:
                await self._wait_quiet(STARTED, 1)
                self.waiting, self._served = "", True
            self._progress.set()
            self._progress = trio.Event()

    async def change(self, desk: XdsServer, told: SentConfiguration, wanted: EnvoyConfiguration) -> bool:
        """Replace the configuration. Returns whether Envoy has accepted it."""
        every, known = wanted.every, told.clusters
        told.clusters = clusters = {**known, **wanted.resources.clusters}
        first = {key: each for key, each in every.items() if key[0] in {"endpoints", "secrets"}}
        changed = [name for name, each in clusters.items() if known.get(name) != each]
        desk.show(first | {CLUSTERS: answer("clusters", clusters.values())})
        taken = await self._settle(desk, [CLUSTERS])
        if changed:
            desk.endpoints.repeat(name for name in changed if name in known)
            await self._wait_warm()
        desk.show({key: each for key, each in every.items() if key != CLUSTERS})
        taken &= await self._settle(desk, [LISTENERS])
        if told.listeners != every[LISTENERS].version:
            told.listeners = every[LISTENERS].version
            await self._wait_warm()
        taken &= await self._settle(desk, [key for key in every if key[0] == "routes"])
        if taken:
            # Otherwise the remaining resources could still lead to removed ones.
            told.clusters = dict(wanted.resources.clusters)
            desk.show(every)
            desk.keep_only(every)
        return taken

    async def _settle(self, desk: XdsServer, keys: list[Key]) -> bool:
        """Wait until Envoy has received these resources, but not longer than a limit."""
        with trio.move_on_after(SETTLING):
            for key in keys:
                taken = await desk.wait_heard(key)
                self._refused(key[0], "" if taken else self._why())
                if not taken:
                    return False
            return True
        return False

    async def _wait_warm(self) -> None:
        """Wait until the new resources are usable, but not longer than a limit."""
        with trio.move_on_after(SETTLING):
            await self._wait_quiet(WARMING, 0)

    async def _wait_quiet(self, pattern: str, wanted: int) -> None:
        delay = FIRST_LOOK
        while True:
            found = await self._admin.stats(pattern)
            if found and all(value == wanted for value in found.values()):
                return
            await trio.sleep(delay)
            delay = min(2 * delay, LAST_LOOK)

    def _why(self) -> str:
        said = [each for each in self.life.complaints if "rejected" in each]
        return said[-1] if said else "it gives no reason"


# Finds an Envoy program, and builds its command line.

OLDEST = (1, 40)
"""The oldest supported release. meshd is tested with it, and older ones do not know some settings."""
PATIENCE = 10.0
"""Seconds for an Envoy to print its version."""
STAY = 600
"""Seconds for which TCP connections may stay with a changed filter chain (Envoy's default)."""
FLUSH = 1000
"""Milliseconds between writes of the access log.

Envoy's default of 10 s is too long for users who watch it.
"""
ENVOY_LEVELS = {"debug": "info", "info": "warning", "warning": "warning", "error": "warning", "critical": "warning"}
"""Envoy's log levels for those of meshd.

Its warnings are always needed, because they have the reasons of rejected configurations.
"""


@attrs.frozen
class EnvoyProgram:
    """An Envoy program."""

    path: str
    version: str


def find(named: str) -> EnvoyProgram:
    """Find the program of ``--envoy``.

    Args:
        named: Its path, or its name on PATH.

    Raises:
        StartError: it does not exist, is not an Envoy, or is too old.
    """
    path = shutil.which(named)
    if path is None:
        where = "is not an executable program" if "/" in named else "is not on PATH"
        raise StartError(f"--envoy {named}: it {where}; install Envoy (https://www.envoyproxy.io), or give its path")
    try:
        asked = subprocess.run(  # noqa: S603 - what the user has named
            [path, "--version"], capture_output=True, text=True, timeout=PATIENCE, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise StartError(f"--envoy {path}: it does not print its version: {error}") from error
    found = re.search(r"version: [^/\s]*/((\d+)\.(\d+)[^/\s]*)/", asked.stdout)
    oldest = ".".join(map(str, OLDEST))
    if found is None:
        raise StartError(f"--envoy {path}: this is not an Envoy; give one of release {oldest} or newer")
    if (int(found[2]), int(found[3])) < OLDEST:
        raise StartError(f"--envoy {path}: this is Envoy {found[1]}, and meshd needs {oldest} or newer")
    return EnvoyProgram(path, found[1])


def command(program: EnvoyProgram, bootstrap: str, *, workers: int, level: str) -> list[str]:
    """The command line that starts it.

    Args:
        program: The Envoy.
        bootstrap: The path of the bootstrap file.
        workers: Number of worker threads.
        level: meshd's log level.
    """
    return [
        program.path,
        *("-c", bootstrap),
        *("--concurrency", str(workers)),
        "--disable-hot-restart",
        # During a drain, Envoy closes connections with the next response, and not only with some random later one.
        *("--drain-strategy", "immediate"),
        *("--drain-time-s", str(STAY)),
        *("--file-flush-interval-msec", str(FLUSH)),
        *("-l", ENVOY_LEVELS[level]),
        *("--log-format", "%l %n %v"),
        "--log-format-escaped",
    ]


# Removes the directories of killed proxies.

PREFIX: Final = "meshd-envoy-"
"""The beginning of the directory names. The process ID follows."""


def sweep(parent: Path) -> None:
    """Remove unused directories. Several proxies may do this at the same time."""
    for folder in parent.glob(f"{PREFIX}*"):
        number = folder.name.removeprefix(PREFIX).partition("-")[0]
        if number.isdecimal() and not Path(f"/proc/{number}").exists() and _left(folder):
            remove(folder)


def remove(folder: Path) -> None:
    """Remove one directory with its content. Another process may have removed it already."""
    shutil.rmtree(folder, ignore_errors=True)


def _left(folder: Path) -> bool:
    """Whether the directory is ours and no process listens there.

    Containers may share directories, but not process IDs.
    """
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(0)
        try:
            if folder.stat().st_uid != os.geteuid():
                return False
            probe.connect(EnvoySockets(str(folder)).configuration)
        except ConnectionRefusedError:
            return True
        except OSError:
            # It does not exist yet or any more, or its queue of connections is full.
            return False
    return False
