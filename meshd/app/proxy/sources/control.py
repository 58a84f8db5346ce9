"""Gets a proxy's snapshots from the control plane.

This module is separate from ``abc.py``, so that a proxy without a control plane does not load
an agent.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING

import attrs

from meshd.app.process.runtime import ProcessDependencies
from meshd.app.proxy.address import find_route
from meshd.app.proxy.discovery import find_local_token, has_joined
from meshd.app.proxy.sources.abc import Apply
from meshd.app.settings import ControlAccess, Workload
from meshd.certs.renewal import Freshness
from meshd.certs.spiffe.svid import IdentitySource, Secret
from meshd.certs.x509.keygen import ChildKeyMaker
from meshd.protocol.messages.graph import CALLS_HEADER
from meshd.protocol.messages.proxy import Registration, read, write
from meshd.protocol.snapshot.limits import Allowance, Ask, Lease
from meshd.protocol.snapshot.root import FILE_CERTIFICATE
from meshd.proxy.agent.poller import Settled
from meshd.proxy.agent.runner import Agent
from meshd.proxy.agent.settings import AgentConfig
from meshd.proxy.agent.settings import AgentDependencies as AgentWorld
from meshd.telemetry.graph.reporter import ServiceGraphReporter

if TYPE_CHECKING:
    from meshd.app.proxy.certs.report import FileCertificateReport
    from meshd.app.proxy.program import Proxy
    from meshd.app.proxy.reports import EjectedEndpoints
    from meshd.protocol.messages.graph import Seen
    from meshd.proxy.agent.call_sender import CallKindSender
    from meshd.proxy.agent.settings import NodeAgentSocket
    from meshd.proxy.engine import Engine
    from meshd.proxy.upstream.endpoint import Ejection
    from meshd.telemetry.graph.hosts import UnknownHosts
    from meshd.telemetry.graph.reporter import Told

logger = logging.getLogger(__name__)


@attrs.frozen(eq=False)
class AgentSecrets(Mapping[str, Secret]):
    """The agent's current secrets. Each configuration has another set of them."""

    agent: Agent

    def __getitem__(self, name: str) -> Secret:
        return self.agent.secrets[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self.agent.secrets)

    def __len__(self) -> int:
        return len(self.agent.secrets)


@attrs.define(eq=False)
class ControlFeed:
    """The configuration of the control plane, through the agent."""

    agent: Agent
    _ejections: EjectedEndpoints | None = attrs.field(default=None, init=False)
    _troubles: dict[tuple[str, str], str] = attrs.field(factory=dict, init=False)
    """Errors in parts of resources."""
    _engine: Callable[[], Engine | None] = attrs.field(default=lambda: None, init=False)
    _hosts: UnknownHosts | None = attrs.field(default=None, init=False)
    _certificates: FileCertificateReport | None = attrs.field(default=None, init=False)
    _counts: tuple[tuple[bytes, bytes], ...] = attrs.field(default=(), init=False)
    """Tells the control plane that this proxy can report the kinds of its calls."""
    _kinds: CallKindSender | None = attrs.field(default=None, init=False)
    """Sends the kinds of calls, if the control plane wants them."""

    @property
    def identity(self) -> IdentitySource:
        """See ``Feed``."""
        return self.agent.identity

    @property
    def secrets(self) -> Mapping[str, Secret]:
        """See ``Feed``."""
        return AgentSecrets(self.agent)

    def begin(self) -> None:
        """See ``Feed``: the last valid configuration, from the disk."""
        if self.agent.load():
            logger.info("started with the stored configuration", extra={"version": self.agent.status.version})

    async def run(self) -> None:
        """See ``Feed``."""
        await self.agent.run()

    def speak_for(self, proxy: Proxy) -> None:
        """Connect the proxy with the control plane.

        The control plane gets its reports, requests and counts, and the proxy gets the bans.
        """
        proxy.on_ejection = self.hear_ejection
        proxy.on_trouble = self.hear_trouble
        proxy.on_end = self.agent.finish
        proxy.agent_status = lambda: self.agent.status
        self.agent.recall = proxy.recall
        self.agent.identity.on_taken_back = proxy.judge_again
        self.agent.telling.look = partial(self._calls, ServiceGraphReporter(proxy.registry))
        if not proxy.settings.envoy:
            self.agent.telling.on_wanted = partial(self._count_kinds, proxy)
            self._counts = ((CALLS_HEADER, b"1"),)
        self._engine = lambda: proxy.engine
        # A certificate in a file may expire at any time, so every request reports them.
        self.agent.tell(self._headers, soon=False)

    def hear_ejection(self, cluster: str, host: str, ejection: Ejection | None) -> None:
        """Report an ejected endpoint to the control plane; see ``ProxyDependencies.on_ejection``."""
        if self._ejections is None:
            # Most proxies never eject an endpoint.
            from meshd.app.proxy.reports import EjectedEndpoints

            self._ejections = EjectedEndpoints()
        self._ejections.note(cluster, host, ejection)
        self.agent.tell(self._headers)

    def hear_trouble(self, resource: str, part: str, problem: str) -> None:
        """Report a problem to the control plane; see ``ProxyDependencies.on_trouble``."""
        before = self._troubles.pop((resource, part), "")
        if problem:
            self._troubles[resource, part] = problem
        if problem != before:
            self.agent.tell(self._headers)

    def _headers(self) -> tuple[tuple[bytes, bytes], ...]:
        """Additional data for the control plane."""
        ejected = () if self._ejections is None else self._ejections.headers()
        ejected = (*ejected, *self._counts, *self._file_certificates())
        troubles = [*self._own_troubles(), *((resource, problem) for (resource, _), problem in self._troubles.items())]
        if not troubles:
            return ejected
        from meshd.protocol.messages.reports import MOST_TROUBLES, TROUBLES_HEADER, Trouble, Troubles, one_line

        rows = (Trouble(one_line(resource), one_line(problem)) for resource, problem in troubles)
        return (*ejected, (TROUBLES_HEADER, write(Troubles(tuple(islice(rows, MOST_TROUBLES))))))

    def _own_troubles(self) -> Iterator[tuple[str, str]]:
        """The problems of the agent that its connection to the control plane does not show."""
        status = self.agent.status
        late = status.certificate == Freshness.ALARM
        if not (late or status.state_problem):
            return
        from meshd.protocol.messages.health import OWN_CERTIFICATE, OWN_STATE

        if late and status.renewal_problem:
            yield OWN_CERTIFICATE, status.renewal_problem
        if status.state_problem:
            yield OWN_STATE, status.state_problem

    def _file_certificates(self) -> tuple[tuple[bytes, bytes], ...]:
        """The certificates that the proxy serves from files of its machine."""
        engine = self._engine()
        live = engine.live if engine is not None else None
        if (
            engine is None
            or live is None
            or not any(each.name.startswith(FILE_CERTIFICATE) for each in live.snapshot.secrets)
        ):
            return ()
        if self._certificates is None:
            from meshd.app.proxy.certs.report import FileCertificateReport

            self._certificates = FileCertificateReport(engine.world.tls)
        return self._certificates.headers(live.snapshot)

    def _count_kinds(self, proxy: Proxy, names: bytes) -> CallKindSender | None:
        """Begin or end to count the kinds of calls. ``names``: what the control plane wants, b"" for nothing.

        Raises:
            ConfigError: this release does not support the value.
        """
        if not names:
            proxy.count_calls(None)
            return None
        # Other control planes do not want them, and a sidecar loads only what it uses.
        from meshd.protocol.messages.calls import ComparedNames
        from meshd.proxy.agent.call_sender import CallKindSender

        proxy.count_calls(read(ComparedNames, names, lenient=True))
        self._kinds = self._kinds or CallKindSender(proxy.kinds_of_calls)
        return self._kinds

    def _calls(self, reporter: ServiceGraphReporter) -> Iterator[tuple[Told, ...]]:
        """The new calls. Those to unknown services get their hosts."""
        for told in reporter.look():
            engine = self._engine()
            if engine is None or not any(_has_no_service(seen) for seen, _ in told):
                yield told
                continue
            if self._hosts is None:
                # Most proxies call only services of the mesh.
                from meshd.telemetry.graph.hosts import UnknownHosts

                self._hosts = UnknownHosts(engine.world.recorder)
            yield self._hosts.name(told)

    def waiting_for(self) -> str:
        """See ``Feed``."""
        status = self.agent.status
        return "" if status.ready else status.reason

    def reload(self) -> None:
        """See ``Feed``: the control plane sends its changes without a request."""

    async def leave(self) -> None:
        """See ``Feed``."""
        await self.agent.leave()

    def close(self) -> None:
        """See ``Feed``."""
        self.agent.close()

    async def ask(self, allowance: Allowance, asks: Sequence[Ask]) -> Sequence[Lease]:
        """See ``Feed``."""
        return await self.agent.pool.ask(allowance, asks)


def _has_no_service(seen: Seen) -> bool:
    """Whether a report is about calls that belong to no service of the mesh."""
    return seen.way != "server" and not seen.workload and "." not in seen.service


@attrs.frozen
class Place:
    """The identity of the agent: the SPIFFE ID, the node's name, and the directory for its files."""

    namespace: str
    service_account: str
    node: str
    state: Path
    registration: Registration


def make(
    access: ControlAccess,
    place: Place,
    world: ProcessDependencies,
    apply: Apply,
    settled: Settled,
    *,
    lender: NodeAgentSocket | None = None,
) -> ControlFeed:
    """A feed of a control plane. ``apply`` and ``settled`` are functions of the proxy.

    Raises:
        ConfigError: the state directory is not valid.
    """
    if access.identity is not None:
        # Only on machines that have joined.
        from meshd.app.proxy.identity import seed_proxy_identity

        seed_proxy_identity(access, place.state, world.wall_clock())
    elif not access.token and has_joined(os.environ):
        from meshd.app.proxy.identity import seed_for_control_flag

        workload = Workload(place.namespace, place.service_account)
        seed_for_control_flag(access, workload, place.state, world.wall_clock(), os.environ)
    control, *others = access.addresses
    config = AgentConfig(
        control=control,
        others=tuple(others),
        node=place.node,
        namespace=place.namespace,
        service_account=place.service_account,
        registration=place.registration,
        token=access.token,
        token_file=access.token_file,
        trust_bundle=access.trust_bundle,
        ca_hash=access.ca_hash,
        state_dir=place.state,
    )
    key_maker = world.key_maker or ChildKeyMaker()
    outside = AgentWorld(
        world.network,
        world.resolver,
        world.rng,
        key_maker,
        world.wall_clock,
        world.estate,
        lender,
        # The control plane of this user may start later than this proxy.
        partial(find_local_token, access, os.environ),
        # Without an address in its flags, a sidecar follows the address of its machine.
        own_address=find_route(access)[0].source if place.registration.anywhere else None,
    )
    return ControlFeed(Agent(config, outside, apply, settled))


def own_address(access: ControlAccess) -> str:
    """The address from which this machine connects to the control plane.

    Others can reach it there.
    """
    return find_route(access)[1]
