"""Gets a proxy's snapshots from the control plane.

A proxy without a control plane does not load this module.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import attrs

from meshd.agent.runner import Agent
from meshd.agent.settings import AgentConfig, AgentDependencies
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.proxy.discovery import find_identity_agent, find_local_token, has_joined
from meshd.app.proxy.sources.abc import CurrentSecrets
from meshd.app.settings import ControlAccess, ProxySettings, Workload
from meshd.app.state import remember_control
from meshd.certs.renewal import Freshness
from meshd.certs.spiffe.svid import IdentitySource, SecretMaterial
from meshd.certs.x509.keygen import ChildKeyMaker
from meshd.errors import ProblemKind, RuntimeProblem, StartError
from meshd.net.address import Address
from meshd.protocol.messages.graph import CALLS_HEADER
from meshd.protocol.messages.problems import (
    LINK_PROBLEM_HEADER,
    OPEN_APPLICATION_HEADER,
    RECORDING_PROBLEM_HEADER,
)
from meshd.protocol.messages.proxy import MAX_REASON_LENGTH, METRICS_HEADER, Registration, read, write
from meshd.protocol.snapshot.decoder import PACKS_HEADER
from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport
from meshd.telemetry.graph.reporter import ServiceGraphReporter
from meshd.text import mask_unprintable

if TYPE_CHECKING:
    from meshd.agent.call_sender import CallKindSender
    from meshd.app.proxy.program import Proxy
    from meshd.app.proxy.reports import EjectedEndpoints
    from meshd.protocol.messages.graph import TrafficRow
    from meshd.proxy.upstream.endpoint import Ejection
    from meshd.telemetry.graph.hosts import UnknownHosts
    from meshd.telemetry.graph.reporter import PendingReport


CAPABILITY_HEADERS = ((CALLS_HEADER, b"1"), (PACKS_HEADER, b"1"))
"""Tell the control plane that a proxy can report the kinds of its calls, and reads packs. Envoy does neither."""


@attrs.define(eq=False)
class ControlFeed:
    """The configuration of the control plane, through the agent."""

    agent: Agent
    _proxy: Proxy
    _ejections: EjectedEndpoints | None = attrs.field(default=None, init=False)
    _problems: dict[tuple[ProblemKind, str, str], RuntimeProblem] = attrs.field(factory=dict, init=False)
    _has_open_application: bool = attrs.field(default=False, init=False)
    _hosts: UnknownHosts | None = attrs.field(default=None, init=False)
    _call_sender: CallKindSender | None = attrs.field(default=None, init=False)
    """Sends the kinds of calls, if the control plane wants them."""

    @property
    def identity(self) -> IdentitySource:
        return self.agent.identity

    @property
    def secrets(self) -> Mapping[str, SecretMaterial]:
        return CurrentSecrets(lambda: self.agent.secrets)

    def begin(self) -> None:
        """Read the last valid configuration, for the case that no control plane responds."""
        self.agent.load()

    async def run(self) -> None:
        await self.agent.run()

    def __attrs_post_init__(self) -> None:
        """Connect proxy and agent: the control plane gets reports, requests and counts, and the proxy gets the bans."""
        proxy = self._proxy
        proxy.on_ejection = self.report_ejection
        proxy.report_problem = self.report_problem
        proxy.on_differences = partial(self.agent.set_report_headers, self._headers)
        proxy.on_end = self.agent.finish
        proxy.announce_takeover = self.agent.announce_takeover
        proxy.agent_status = lambda: self.agent.status
        proxy.on_filters_loaded = partial(self.agent.set_starting, is_starting=False)
        self.agent.set_starting(is_starting=proxy.may_load_filters)
        self.agent.confirm_after(proxy.unconfirmed_reason)
        self.agent.recall = proxy.recall
        self.agent.fetch_page = proxy.fetch_page
        self.agent.on_registered = proxy.expect_configuration
        self.agent.identity.on_trust_changed = proxy.close_revoked
        self.agent.call_reports.collect = partial(self._calls, ServiceGraphReporter(proxy.registry))
        if not proxy.settings.envoy:
            self.agent.call_reports.on_wanted = self._count_kinds
        # A certificate in a file may expire at any time, so every request reports them.
        self.agent.set_report_headers(self._headers, soon=False)

    def report_ejection(self, cluster: str, host: str, ejection: Ejection | None) -> None:
        """Report an ejected endpoint to the control plane; see ``ProxyDependencies.on_ejection``."""
        if self._ejections is None:
            # Most proxies never eject an endpoint.
            from meshd.app.proxy.reports import EjectedEndpoints

            self._ejections = EjectedEndpoints()
        self._ejections.note(cluster, host, ejection)
        self.agent.set_report_headers(self._headers)

    def report_problem(self, problem: RuntimeProblem) -> None:
        """Report a problem to the control plane, or its end."""
        before = self._problems.pop(problem.key, None)
        if problem.text:
            self._problems[problem.key] = problem
        if self._problems.get(problem.key) != before:
            self.agent.set_report_headers(self._headers)

    def report_open_application(self, *, is_open: bool) -> None:
        """Report whether other machines can connect to the application."""
        if is_open != self._has_open_application:
            self._has_open_application = is_open
            self.agent.set_report_headers(self._headers)

    def _headers(self) -> tuple[tuple[bytes, bytes], ...]:
        """Additional data for the control plane."""
        ejected = () if self._ejections is None else self._ejections.headers()
        capabilities = () if self._proxy.settings.envoy else CAPABILITY_HEADERS
        reporter, link_problem = self._proxy.certificate_reporter, self.agent.link_problem
        link = ((LINK_PROBLEM_HEADER, _header_text(link_problem)),) if link_problem else ()
        metrics = ((METRICS_HEADER, _header_text(address)),) if (address := self._proxy.metrics_address) else ()
        headers = (*ejected, *capabilities, *link, *metrics, *(() if reporter is None else reporter.headers))
        headers += tuple(self._mode_headers())
        if self._has_open_application:
            headers += ((OPEN_APPLICATION_HEADER, b"1"),)
        reported = (*self._own_problems(), *self._problems.values())
        problems = [problem for problem in reported if problem.kind is not ProblemKind.REFUSED_CALLER]
        callers = [problem for problem in reported if problem.kind is ProblemKind.REFUSED_CALLER]
        if not (problems or callers):
            return headers
        from meshd.protocol.messages.reports import PROBLEMS_HEADER, REFUSED_CALLERS_HEADER, problem_report

        for name, rows in ((PROBLEMS_HEADER, problems), (REFUSED_CALLERS_HEADER, callers)):
            headers += ((name, write(problem_report(rows))),) if rows else ()
        return headers

    def _mode_headers(self) -> Iterator[tuple[bytes, bytes]]:
        """What the proxy cannot do with its flags."""
        if problem := self._proxy.recording_problem:
            yield RECORDING_PROBLEM_HEADER, _header_text(problem)
        if differences := self._proxy.differences:
            from meshd.protocol.messages.reports import DIFFERENCES_HEADER, DifferenceReport

            yield DIFFERENCES_HEADER, write(DifferenceReport.of(differences))

    def _own_problems(self) -> Iterator[RuntimeProblem]:
        """The problems of the proxy that its connection to the control plane does not show."""
        if problem := self._proxy.listener_problem:
            yield RuntimeProblem(ProblemKind.OWN_LISTENER, "", problem)
        status = self.agent.status
        if status.certificate == Freshness.ALARM and status.renewal_problem:
            yield RuntimeProblem(ProblemKind.OWN_CERTIFICATE, status.spiffe_id, status.renewal_problem)
        if status.state_problem:
            yield RuntimeProblem(ProblemKind.OWN_STATE, status.state, status.state_problem)

    def _count_kinds(self, names: bytes) -> CallKindSender | None:
        """Begin or end to count the kinds of calls. ``names``: what the control plane wants, b"" for nothing.

        Raises:
            ConfigError: this release does not support the value.
        """
        if not names:
            self._proxy.count_calls(None)
            return None
        # Older control planes do not want them, and a sidecar loads only what it uses.
        from meshd.agent.call_sender import CallKindSender
        from meshd.protocol.messages.calls import ComparedNames

        self._proxy.count_calls(read(ComparedNames, names, lenient=True))
        self._call_sender = self._call_sender or CallKindSender(self._proxy.kinds_of_calls)
        return self._call_sender

    def _calls(self, reporter: ServiceGraphReporter) -> Iterator[tuple[PendingReport, ...]]:
        """The new calls. Those to unknown services get their hosts."""
        for calls in reporter.collect():
            engine = self._proxy.engine
            if engine is None or not any(_has_no_service(row) for row, _ in calls):
                yield calls
                continue
            if self._hosts is None:
                # Most proxies call only services of the mesh.
                from meshd.telemetry.graph.hosts import UnknownHosts

                self._hosts = UnknownHosts(engine.deps.recorder, engine.deps.backlog.running)
            yield self._hosts.name(calls)

    def waiting_for(self) -> str:
        status = self.agent.status
        return "" if status.ready else status.reason

    def reload(self) -> None:
        """The control plane sends its changes without a request."""

    async def leave(self) -> None:
        await self.agent.leave()

    def close(self) -> None:
        self.agent.close()

    async def request_leases(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> Sequence[Lease]:
        return await self.agent.pool.request_leases(allowance, reports)


def _header_text(text: str) -> bytes:
    return mask_unprintable(text[:MAX_REASON_LENGTH]).strip().encode("ascii", "replace")


def _has_no_service(row: TrafficRow) -> bool:
    """Whether a report is about calls that belong to no service of the mesh."""
    return row.way != "server" and not row.workload and "." not in row.service


@attrs.frozen
class NodeIdentity:
    """The identity of the agent: the SPIFFE ID, the node's name, and the directory for its files."""

    namespace: str
    service_account: str
    node: str
    state: Path
    registration: Registration


def _seed_identity(access: ControlAccess, identity: NodeIdentity, now: float) -> None:
    """On a machine that has joined, give the proxy the identity that the machine has for it."""
    if access.identity is not None:
        # Other machines need not load this module.
        from meshd.app.proxy.identity import seed_proxy_identity

        seed_proxy_identity(access, identity.state, now)
    elif not access.token and has_joined(os.environ):
        from meshd.app.proxy.identity import seed_for_control_flag

        workload = Workload(identity.namespace, identity.service_account)
        seed_for_control_flag(access, workload, identity.state, now, os.environ)


def create_control_feed(
    access: ControlAccess,
    identity: NodeIdentity,
    settings: ProxySettings,
    deps: ProcessDependencies,
    proxy: Proxy,
    *,
    inbound: Address | None = None,
) -> ControlFeed:
    """A feed of a control plane, connected with the proxy. ``inbound`` is opened when the proxy has joined.

    Raises:
        ConfigError: the state directory is not valid.
    """
    _seed_identity(access, identity, deps.wall_clock())
    control, *others = access.addresses
    config = AgentConfig(
        control=control,
        others=tuple(others),
        node=identity.node,
        namespace=identity.namespace,
        service_account=identity.service_account,
        registration=identity.registration,
        token=access.token,
        token_file=access.token_file,
        trust_bundle=access.trust_bundle,
        ca_hash=access.ca_hash,
        state_dir=identity.state,
    )
    key_maker = deps.key_maker or ChildKeyMaker()
    agent_deps = AgentDependencies(
        deps.network,
        deps.resolver,
        deps.rng,
        key_maker,
        deps.wall_clock,
        deps.resources,
        find_identity_agent(settings, deps),
        # The control plane of this user may start later than this proxy.
        partial(find_local_token, access, os.environ),
        # Without an address in its flags, a sidecar follows the address of its machine.
        own_address=find_route(access).source if identity.registration.anywhere else None,
    )
    feed = ControlFeed(Agent(config, agent_deps, proxy.apply, proxy.wait_settled), proxy)
    if not deps.resources.has_predecessor:
        feed.agent.call_reports.note_start()

    def on_joined() -> None:
        # Without a certificate, a restart must not expect this control plane.
        remember_control(identity.state, access)
        if inbound is not None:
            proxy.open_port(inbound)

    feed.agent.on_joined = on_joined
    return feed


@attrs.frozen
class ControlRoute:
    """The route to a control plane. Its name is resolved only once, because that may block."""

    first_source: str
    """The address of this machine when the route was found."""
    source: Callable[[], str]
    """Returns the present address of this machine. Raises OSError if there is no route."""


def _source_address(family: socket.AddressFamily, target: tuple[Any, ...]) -> str:
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        # To connect a datagram socket sends nothing; it only selects the route.
        probe.connect(target)
        return str(probe.getsockname()[0])


def find_route(access: ControlAccess) -> ControlRoute:
    """Return the route to the first control plane.

    Raises:
        StartError: there is no route.
    """
    control = access.addresses[0]
    try:
        family, _, _, _, target = socket.getaddrinfo(control.host, control.port, type=socket.SOCK_DGRAM)[0]
        source = partial(_source_address, family, target)
        return ControlRoute(source(), source)
    except socket.gaierror as error:
        raise StartError(
            f"--control {access.url}: the name {control.host!r} cannot be resolved: {error.strerror}; check it, or give the"
            " address of this machine with --advertise, so that the sidecar can start without DNS"
        ) from error
    except OSError as error:
        raise StartError(
            f"--control {access.url}: {error.strerror or error}; give the address of this machine with --advertise"
        ) from error
