"""The health of the application beside a sidecar, and its metrics on one page with those of the sidecar.

There are two checks of the health. The first one always runs: does a program listen at ``--upstream``? It finds a
wrong port or a crash at once. The second one is the probe in the mesh's configuration, if there is one. It decides
whether callers may use the application.

The first check asks the kernel, because some servers count or log connections without data. If the kernel does not
know the server (for example on another machine), the sidecar connects, and less often after the first success.

The common page of metrics is for a Prometheus outside of the mesh, which reads only one page per pod. Source:
``handleStats`` of Istio's ``pilot-agent``.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from meshd.errors import ConfigError, ConnectionLost, MeshdError
from meshd.net.address import Address, is_loopback
from meshd.protocol.snapshot.root import Probe
from meshd.proxy.admin.server import Action, Page, Query

if TYPE_CHECKING:
    from meshd.app.process.runtime import ProcessDependencies
    from meshd.protocol.snapshot.root import Snapshot


# The state of the application beside a sidecar, for the log, the admin pages, the metrics, and the mesh.

logger = logging.getLogger(__name__)

SECONDS = 1.0
LOOK = 1 * SECONDS
"""Seconds between two checks that the application does not notice.

They read the kernel's data, or connect to a port without a server.
"""
EXPECT = 0.5 * SECONDS
"""The same for an application on this machine that does not listen yet, because it may have just started."""
CONNECT = 10 * SECONDS
"""Seconds between two checks that the application notices. Source: Kubernetes' period of a probe."""
LOOPBACK = ("127.0.0.1", "::1")
UNPROVED = "it has not been probed yet"

Tell = Callable[[bool, str], None]
"""Called with whether callers may use the application, and the problem ("" for none)."""


class Application:
    """Created by a sidecar. ``run`` runs as long as the proxy."""

    def __init__(self, upstream: Address, *, commands: bool = False) -> None:
        """The state is not known yet.

        Args:
            upstream: The address of the application.
            commands: Whether the mesh's configuration may run commands on this machine.
        """
        self.upstream = upstream
        self.expected = False
        """The application is about to start. It is normal that it does not respond yet."""
        self._commands = commands
        # The whole mutable state: the listeners for changes; the results of both checks ("" for healthy); the current
        # probe, and whether it is known; and an event that is set when the probe may have changed.
        self._tell: Tell = lambda _healthy, _trouble: None
        self._absent = ""
        self._looked = False
        self._unwell = ""
        self._probe: Probe | None = None
        self._known = False
        self._refused: tuple[str, ...] = ()
        self._news = trio.Event()

    @property
    def healthy(self) -> bool:
        """Whether callers may use the application, according to its probe."""
        return not self._unwell

    @property
    def trouble(self) -> str:
        """The problem, "" for none."""
        return self._unwell or self._absent

    @property
    def not_ready(self) -> str:
        """Why the application cannot handle requests, "" if it can. Unlike ``trouble``, this needs a finished check."""
        return self.trouble or ("" if self._looked and self._known else "the application has not been checked yet")

    def expect_probe(self) -> None:
        """There may be a probe that is not known yet. Until then, callers must not use the application."""
        self._unwell, self._known = UNPROVED, False

    def tell(self, tell: Tell) -> None:
        """Add a listener, and call it with the current state."""
        self._tell = tell
        tell(self.healthy, self.trouble)

    def look_again(self) -> None:
        """The configuration changes now, or within this cycle of the event loop."""
        self._news.set()

    def page(self, _query: Query) -> Page:
        """The page of the admin interface."""
        probe = ""
        if self._probe is not None:
            from meshd.proxy.health.probes import describe

            probe = describe(self._probe, self.upstream)
        shown = {
            "upstream": str(self.upstream),
            "healthy": not self.trouble,
            "trouble": self.trouble,
            "probe": probe,
        }
        return Page(json.dumps(shown, indent=1).encode() + b"\n", content_type="application/json")

    async def run(self, world: ProcessDependencies, current: Callable[[], Snapshot | None]) -> None:
        """Run both checks until cancelled. ``current`` returns the current configuration."""
        # Neither task ends, and no behaviour of the application makes them fail.
        async with trio.open_nursery() as application_nursery:
            application_nursery.start_soon(self._look, world)
            application_nursery.start_soon(self._follow, world, current)

    async def _look(self, world: ProcessDependencies) -> None:
        near = is_loopback(self.upstream.host)
        # The kernel has only addresses, and the address of `localhost` does not change.
        at = await _addresses(self.upstream, world) if near else ()
        while True:
            listens = any(map(world.listens, at))
            why = "" if listens else await _reach(self.upstream, world)
            if why and near and not self._absent:
                why += _beside(at, world)
            self._note_absence(why)
            self._looked = True
            if self._absent:
                await trio.sleep(EXPECT if near else LOOK)
            else:
                await trio.sleep(LOOK if listens else CONNECT)

    def _note_absence(self, why: str) -> None:
        if why and not self._absent and not self.expected:
            logger.warning(
                "no application listens at %s, the address of --upstream: callers get status 503 until one does",
                self.upstream,
                extra={"error": why},
            )
        elif self._absent and not why:
            logger.info("the application listens at %s", self.upstream)
        self._note(self._unwell, f"no application listens at {self.upstream}" if why else "")

    def _note(self, unwell: str, absent: str) -> None:
        before = (self.healthy, self.trouble)
        self._unwell, self._absent = unwell, absent
        if (self.healthy, self.trouble) != before:
            self._tell(self.healthy, self.trouble)

    async def _follow(self, world: ProcessDependencies, current: Callable[[], Snapshot | None]) -> None:
        """Probe with the settings of the current configuration."""
        if world.estate.opening is not None:
            # The predecessor of this process has already found it healthy.
            self._known = True
        probing = trio.CancelScope()
        # There is only one probe at a time.
        async with trio.open_nursery() as probe_nursery:
            while True:
                self._news = trio.Event()
                snapshot = current()
                wanted = self._allowed(snapshot.probe) if snapshot is not None else None
                if snapshot is not None and (wanted != self._probe or not self._known):
                    probing.cancel()
                    self._take(wanted)
                    if wanted is not None:
                        probing = trio.CancelScope()
                        probe_nursery.start_soon(self._probe_on, world, wanted, probing)
                await self._news.wait()

    def _allowed(self, probe: Probe | None) -> Probe | None:
        if probe is None or probe.way != "exec" or self._commands:
            return probe
        if probe.command != self._refused:
            self._refused = probe.command
            logger.warning(
                "the application is not probed, because the probe runs a command: allow it with the flag --exec-probes of this"
                " sidecar",
                extra={"command": " ".join(probe.command)},
            )
        return None

    def _take(self, probe: Probe | None) -> None:
        """A new application must pass the probe before it gets requests.

        A running one keeps them until the probe fails.
        """
        if probe is None:
            self._note("", self._absent)
        elif not self._known:
            self._note(UNPROVED, self._absent)
        self._probe, self._known = probe, True

    async def _probe_on(self, world: ProcessDependencies, probe: Probe, scope: trio.CancelScope) -> None:
        # Loaded only when there is a probe.
        from meshd.proxy.health.probes import Prober
        from meshd.proxy.health.thresholds import Verdict

        asker = Prober(self.upstream, world.network, world.resolver, world.timers)
        verdict = Verdict(probe, well=self.healthy)
        with scope:
            await trio.sleep(probe.initial_delay)
            while True:
                due = trio.current_time() + max(probe.period, LOOK)
                why = await asker.ask(probe)
                if verdict.count(succeeded=not why):
                    self._note_verdict(why)
                elif why and self._unwell == UNPROVED:
                    self._note(why, self._absent)
                await trio.sleep_until(due)

    def _note_verdict(self, why: str) -> None:
        if why:
            logger.warning(
                "the application is unhealthy: it gets no requests until its probe succeeds", extra={"probe": why}
            )
        else:
            logger.info("the application is healthy")
        self._note(why, self._absent)


async def _addresses(upstream: Address, world: ProcessDependencies) -> tuple[Address, ...]:
    try:
        return tuple(Address(each, upstream.port) for each in await world.resolver.resolve(upstream.host))
    except ConnectionLost:
        return ()


def _beside(at: tuple[Address, ...], world: ProcessDependencies) -> str:
    """Check this machine's other loopback address, because many servers listen only on IPv6 for `localhost`."""
    others = (Address(each, address.port) for address in at[:1] for each in LOOPBACK)
    found = next((other for other in others if other not in at and world.listens(other)), None)
    return f"; but a program listens at {found}" if found else ""


async def _reach(upstream: Address, world: ProcessDependencies) -> str:
    """Why no server can be reached at any address of the name, "" when one can."""
    why = "it has no address"
    try:
        for each in await world.resolver.resolve(upstream.host):
            try:
                (await world.network.connect(Address(each, upstream.port))).close()
            except (ConnectionLost, OSError) as error:
                why = str(error) or type(error).__name__
            else:
                return ""
    except ConnectionLost as error:
        why = str(error)
    return why


# The metrics of the sidecar and the application on one page of the health port.

TIMEOUT: Final = 10 * SECONDS
"""Seconds for each of the two. Source: Prometheus' ``scrape_timeout``."""
MOST: Final = 32 * 1024 * 1024
"""Maximum bytes of the application's metrics. The rest is left out."""
PAGE: Final = "/stats/prometheus"
FORM: Final = "text/plain; version=0.0.4"


def parse(text: str) -> Probe:
    """Parse ``8080/metrics``.

    Raises:
        ConfigError: it is not valid.
    """
    port, _, path = text.partition("/")
    if not (port.isascii() and port.isdigit() and 0 < int(port) < 65536):
        raise ConfigError(f"{port!r} is not a port: expected PORT/PATH, as in 8080/metrics")
    return _at(int(port), f"/{path}")


def pages(application: Probe, stats: Address | None, world: ProcessDependencies) -> Mapping[str, Action]:
    """The additional pages of the health port. ``stats``: the sidecar's own metrics."""
    own = () if stats is None else (_at(stats.port, PAGE),)
    return {PAGE: Action(partial(_both, (*own, application), world))}


def _at(port: int, path: str) -> Probe:
    return Probe("http", "127.0.0.1", port, path, (("accept", FORM),))


async def _both(asked: tuple[Probe, ...], world: ProcessDependencies, _query: Query) -> Page:
    found: list[bytes] = []
    for each in asked:
        why = f"no response within {TIMEOUT:g} s"
        try:
            with trio.move_on_after(TIMEOUT):
                found += await _fetch(each, world)
                continue
        except (MeshdError, ValueError) as error:
            why = str(error)
        found.append(f"# the metrics at port {each.port} are missing: {why}\n".encode())
    return Page(found, content_type=f"{FORM}; charset=utf-8")


async def _fetch(asked: Probe, world: ProcessDependencies) -> list[bytes]:
    # Loaded only when the application has metrics.
    from meshd.net.clients.dialer import Dialer
    from meshd.proxy.health.probes import fetch, request_of

    place = Address(asked.host, asked.port)
    connection = await Dialer(world.network, world.resolver, TIMEOUT).connect(place.host, place.port)
    head, found = await fetch(connection, request_of(asked, place), MOST)
    if head.status != 200:
        raise ConfigError(f"status {head.status}")
    return found if not found or found[-1].endswith(b"\n") else [*found, b"\n"]
