"""The checks of ``meshd check`` for one machine: its proxies, its identities, and its links to control planes. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import attrs

from meshd.certs.renewal import Freshness
from meshd.certs.spiffe.svid import Identity, utc_text
from meshd.certs.x509.parser import certificates_of
from meshd.control.ca.signing.expiry import expired_line
from meshd.control.health.configuration import check_findings
from meshd.control.health.lines import Predicate, as_unknown, first_details, predicate, report
from meshd.control.health.outages import OUTAGES
from meshd.control.health.proxies import UNSERVED_GATEWAYS
from meshd.control.health.requests import SAMPLE_SIZE, RecentRequests
from meshd.durations import describe_duration
from meshd.errors import LinkFault, ProblemKind
from meshd.protocol.messages import outcomes
from meshd.protocol.messages.certs import CertificateReport
from meshd.protocol.messages.health import (
    CONTROL,
    ERROR,
    HERE,
    OK,
    PROXIES,
    TRAFFIC,
    WARNING,
    Check,
    HealthResponse,
    Line,
)
from meshd.protocol.messages.operator import FindingRow
from meshd.protocol.messages.problems import ApplicationFault, known_kind
from meshd.protocol.messages.proxy import START_PERIOD, CertificateStatus
from meshd.protocol.messages.recorder import RecordedRequest
from meshd.protocol.messages.returns import RETURN_PERIOD
from meshd.protocol.snapshot.formats import TOO_OLD, UPGRADE_HINT
from meshd.telemetry.calls.facts import flag_meaning
from meshd.telemetry.calls.hops import outcome_of
from meshd.text import format_count

CLOCK_TOLERANCE: Final = 60.0
"""Seconds. Short certificates begin only two minutes before they are issued."""
CONTACT_TIMEOUT: Final = 22.0
"""Seconds since a proxy's last request, in which one of several control planes may be restarting. Proxies send a request
every 10 seconds."""

REJOIN_HINT: Final = (
    "run `meshd token create` on the control plane's machine, run the printed `meshd join` here, and restart the"
    " proxies"
)
POD_REJOIN_HINT: Final = "delete the pod, so that its replacement joins again"
CLOCK_HINT: Final = "correct the clocks of the machines, for example with `sudo timedatectl set-ntp true`"
CONNECTIVITY_HINT: Final = (
    "check that the control plane is running, that its address is correct, and that no firewall blocks it"
)
HINTS: Final[Mapping[LinkFault | None, str]] = {
    LinkFault.BANNED: "`meshd cert banned` on the control plane's machine shows the ban, and `meshd cert unban` removes it",
    LinkFault.NOT_YET_VALID: CLOCK_HINT,
    LinkFault.NO_CREDENTIAL: REJOIN_HINT,
    LinkFault.EXPIRED: f"{CLOCK_HINT}; if they are right, run `meshd check` on the control plane's machine",
    LinkFault.CERTIFICATE_REFUSED: REJOIN_HINT,
    LinkFault.TRUST_DOMAIN: f"if the new trust domain is intended, {REJOIN_HINT}",
    LinkFault.WRONG_SERVER: f"check the address; if the mesh or its root is new, {REJOIN_HINT}",
    LinkFault.CONTROL_STATE: "run `meshd check` on the control plane's machine",
    LinkFault.NODE_AGENT: "start the node agent of this machine, and read its log",
}
EXPIRED_CA_FAULTS: Final = frozenset({LinkFault.EXPIRED, LinkFault.HANDSHAKE_CLOSED})
"""The faults that an expired CA causes. A control plane without a valid certificate closes the connection."""


@attrs.frozen
class AgentState:
    """The part of a proxy's ``AgentStatus`` that is checked."""

    node: str = ""
    control_planes: tuple[str, ...] = ()
    last_contacts: tuple[tuple[str, float], ...] = ()
    problem: str = ""
    certificate: str = Freshness.FRESH
    renewal_problem: str = ""
    refused_reason: str = ""
    state: str = ""
    state_problem: str = ""
    problem_kind: str = ""
    renewal_problem_kind: str = ""


@attrs.frozen
class ProxyFinding(FindingRow):
    """A row of a proxy's page ``/findings``. ``kind``: a ``ProblemKind``, if the running proxy has found the problem."""

    kind: str = ""

    @property
    def problem_kind(self) -> ProblemKind:
        """The kind. Findings about files, and kinds of a later release, count as problems of a resource."""
        return known_kind(ProblemKind, self.kind) or ProblemKind.RESOURCE


@attrs.frozen
class ProxyStatus:
    """The page ``/status`` of a proxy. The defaults are for a proxy that does not respond."""

    uptime: float = START_PERIOD
    was_ready: bool = True
    agent: AgentState | None = None
    certificates: CertificateReport = CertificateReport()
    identity: str = ""
    roots: str = ""


@attrs.frozen
class SelectingPolicies:
    """The configuration paths of a standalone proxy, and the policies there that select it."""

    paths: tuple[str, ...] = ()
    resources: tuple[str, ...] = ()


@attrs.frozen
class LocalProxy:
    """A proxy of this user on this machine."""

    name: str
    node: str
    """Its name in `meshd proxy-status`."""
    unready: str = ""
    status: ProxyStatus = ProxyStatus()
    findings: tuple[ProxyFinding, ...] | None = None
    """The findings about its configuration files; None if it is meant to have a control plane."""
    policies: SelectingPolicies = attrs.field(default=SelectingPolicies(), kw_only=True)
    application: str = ""
    """The problem of its application."""
    application_fault: ApplicationFault | None = attrs.field(default=None, kw_only=True)
    identity: str = ""
    roots: str = ""
    served: tuple[CertificateStatus, ...] = ()
    requests: tuple[RecordedRequest, ...] = ()
    """Its recorded requests, the newest first."""
    standalone_ports: frozenset[int] = frozenset()
    """The ports of its Gateways, if it is a gateway without a control plane."""

    @property
    def agent(self) -> AgentState | None:
        """Its link to a control plane."""
        return self.status.agent

    @property
    def is_new(self) -> bool:
        """Whether it is in its start period."""
        return self.status.uptime < START_PERIOD

    @property
    def is_starting(self) -> bool:
        """Whether it is new, and waits for its first configuration without a known problem."""
        failed = self.agent is not None and (self.agent.problem or self.agent.refused_reason)
        return bool(self.unready) and self.is_new and not self.status.was_ready and not failed


@attrs.frozen
class OldProxy:
    """A proxy of this machine whose release is not supported. ``node``: its name at the control plane."""

    name: str
    node: str
    release: str


@attrs.frozen
class Link:
    """A control plane, and why this machine cannot use it."""

    address: str
    problem: str = ""
    problem_kind: str = ""
    is_too_old: bool = False


@attrs.frozen
class Membership:
    """An identity of this machine, and the control plane's response to it."""

    identity: Identity
    addresses: tuple[str, ...]
    directory: str = ""
    """Where it is stored; "" if a running proxy has it."""
    node: str = ""
    problem: str = ""
    health: HealthResponse | None = None
    clock_offset: float = 0.0
    problem_kind: str = ""

    @property
    def key(self) -> tuple[str, tuple[str, ...]]:
        """Equal for all certificates of one identity in one mesh."""
        return self.identity.spiffe_id, tuple(sorted(self.addresses))


@attrs.frozen
class Machine:
    """The state of this machine."""

    proxies: tuple[LocalProxy, ...] = ()
    hanging: tuple[int, ...] = ()
    """The IDs of the processes that do not respond."""
    unseen: int = 0
    """The number of proxies without an admin interface."""
    agent: str = ""
    """The socket of the node agent."""
    agent_problem: str = ""
    host: str = ""
    """The part that all names of this machine's proxies have."""
    links: tuple[Link, ...] = ()
    members: tuple[Membership, ...] = ()
    too_old: tuple[OldProxy, ...] = ()

    @property
    def needs_no_control_plane(self) -> bool:
        """Whether its programs use files, or the control plane of another machine."""
        standalone = [each.findings is not None or each.agent is not None for each in self.proxies]
        return bool(self.links) or (all(standalone) if standalone else bool(self.agent or self.too_old))

    def is_changing(self, reported: Collection[str]) -> bool:
        """Whether a problem may end within seconds: a start, or a link that has just returned.

        Args:
            reported: The proxies that the control plane has already reported about, including their applications.
        """
        reachable = any(not link.problem for link in self.links)
        return any(
            each.is_starting
            or (each.is_new and each.application and (each.unready or each.node not in reported))
            or (reachable and each.agent and each.agent.problem)
            for each in self.proxies
        )


def hint_for(kind: str) -> str:
    """Return the hint for the error of a request to a control plane. ``kind``: a ``LinkFault``, or ""."""
    return HINTS.get(known_kind(LinkFault, kind), CONNECTIVITY_HINT)


def local_findings(proxies: Sequence[LocalProxy]) -> tuple[ProxyFinding, ...]:
    """Each finding once. A policy that does not select one proxy (MD0068) may be for another one with the same files."""
    findings: dict[object, ProxyFinding] = {}
    for proxy in proxies:
        paths = set(proxy.policies.paths)
        sharing = (other.policies for other in proxies if not paths.isdisjoint(other.policies.paths))
        used = {resource for policies in sharing for resource in policies.resources}
        for finding in proxy.findings or ():
            if finding.code != "MD0068":
                findings[finding] = finding
            elif finding.origin not in used:
                findings.setdefault((finding.origin, finding.reference), finding)
    return tuple(findings.values())


def with_standalone_gateways(lines: Iterable[Line], ports: Collection[int], machine: Machine) -> Iterator[Line]:
    """The lines of a control plane, without its warning about Gateways if standalone gateways have all their ``ports``."""
    open_ports = {port for proxy in machine.proxies for port in proxy.standalone_ports}
    for line in lines:
        if line.text == UNSERVED_GATEWAYS and ports and open_ports.issuperset(ports):
            listed = ", ".join(map(str, ports))
            text = f"a standalone gateway serves port {listed} from its own files, in place of these Gateways"
            yield attrs.evolve(line, state=OK, text=text, hint="")
        else:
            yield line


def check_clock(offset: float) -> Iterator[Line]:
    """Compare the clocks. ``offset``: the seconds by which this machine is ahead of the control plane."""
    if abs(offset) > CLOCK_TOLERANCE:
        text = f"the clock is {describe_duration(abs(offset))} {'ahead of' if offset > 0 else 'behind'} that of the control plane"
        yield Line(HERE, WARNING, text, hint=CLOCK_HINT)


def check_links(machine: Machine, now: float) -> Iterator[Line]:
    """Check the control planes of a machine that has joined their mesh, and repeat the problems that they report."""
    working = [link for link in machine.links if not link.problem]
    for link in working:
        yield Line(CONTROL, OK, f"the control plane at https://{link.address} responds")
    for link in machine.links:
        if not link.problem:
            continue
        if link.is_too_old:
            yield Line(CONTROL, ERROR, link.problem, hint=UPGRADE_HINT)
            continue
        if working and now - _last_contact(machine, link.address) < CONTACT_TIMEOUT:
            yield Line(
                CONTROL, OK, "one of the control planes failed a moment ago; it may be restarting", (link.problem,)
            )
            continue
        suggests_expiry = link.problem_kind in EXPIRED_CA_FAULTS
        if suggests_expiry and any(_ca_has_expired(each.identity, now) for each in machine.members):
            yield attrs.evolve(expired_line("a CA certificate of the mesh", ""), details=(link.problem,))
        else:
            text = f"this machine cannot use {'one of its control planes' if working else 'its control plane'}"
            hint = hint_for(link.problem_kind)
            yield Line(CONTROL, WARNING if working else ERROR, text, (link.problem,), hint)
    for line in dict.fromkeys(_reported_lines(machine, CONTROL)):
        yield attrs.evolve(line, hint=f"for the operator of the control plane: {line.hint}")


def _last_contact(machine: Machine, address: str) -> float:
    contacts = (each for proxy in machine.proxies if proxy.agent is not None for each in proxy.agent.last_contacts)
    return max((time for url, time in contacts if url == address), default=0.0)


def reported_outages(machine: Machine) -> Iterator[Line]:
    """Yield the control plane's lines about the proxies with this machine's identities."""
    for line in dict.fromkeys(_reported_lines(machine, PROXIES)):
        # Only the control plane has the orders of these certificates.
        is_for_operator = line.hint and line.check == Check.SERVED_CERTIFICATES
        yield (
            attrs.evolve(line, hint=f"for the operator of the control plane: {line.hint}") if is_for_operator else line
        )


def _reported_lines(machine: Machine, part: str) -> Iterator[Line]:
    return (line for each in machine.members if each.health for line in each.health.lines if line.part == part)


def reported_requests(machine: Machine) -> tuple[Line, ...]:
    """Return the control plane's lines about the requests of this machine's identities."""
    lines = tuple(dict.fromkeys(_reported_lines(machine, TRAFFIC)))
    return tuple(line for line in lines if line.state != OK) or lines[:1]


def _ca_has_expired(identity: Identity, now: float) -> bool:
    authorities = [*certificates_of(identity.chain_pem)[1:2], *certificates_of(identity.bundle_pem)[:1]]
    return any(fields.not_after <= now for _, fields in authorities)


def check_identities(machine: Machine, now: float) -> Iterator[Line]:
    """Check whether proxies can start on this machine, and whether some of them have stopped."""
    for each in machine.members:
        identity = each.identity
        if each.problem:
            text = f"the control plane does not accept {identity.spiffe_id}"
            yield Line(HERE, ERROR, text, (each.problem,), hint_for(each.problem_kind))
        elif (
            each.directory
            and identity.not_after <= now
            and not any(identity.spiffe_id == proxy.identity for proxy in machine.proxies)
        ):
            text = f"the certificate of {identity.spiffe_id} expired at {utc_text(identity.not_after)}"
            may_return = now < identity.not_after + RETURN_PERIOD
            hint = f"start its proxy, which requests a new one. If that is refused, {REJOIN_HINT}"
            removal_hint = f"; if it is no longer needed, remove {each.directory}"
            yield Line(HERE, WARNING if machine.proxies or may_return else ERROR, text, hint=hint + removal_hint)
    running = {each.agent.node for each in machine.proxies if each.agent is not None}
    running |= {proxy.node for proxy in machine.too_old}
    silent = {name for each in machine.members if each.health for name in each.health.silent}
    stopped = sorted(name for name in silent - running if machine.host in name)
    hint = "start them again, or run `meshd forget NAME` on the control plane's machine"
    yield from report(
        HERE,
        ERROR,
        "some proxies of this machine have crashed or lost their connection to the control plane",
        stopped,
        hint,
    )
    yield from check_clock(max((each.clock_offset for each in machine.members), key=abs, default=0.0))
    has_processes = machine.proxies or machine.too_old or machine.hanging or machine.unseen or machine.agent
    if machine.members and not has_processes:
        hint = "start one with `meshd sidecar --upstream :8080`, or start its systemd unit"
        yield Line(HERE, WARNING, "this machine has joined the mesh, but none of your proxies is running", hint=hint)


def check_proxy_readiness(reasons: Mapping[str, str]) -> Line:
    """Check whether this user's proxies on this machine accept traffic. ``reasons``: why not, by name; "" if they do."""
    problems = [f"{name}: {reason}" for name, reason in reasons.items() if reason]
    if problems:
        text = predicate("does", "not accept traffic").about(
            len(problems), len(reasons), "local proxy", "local proxies"
        )
        return Line(
            HERE, ERROR, text, first_details(problems), "read the proxy's log; `meshd bug-report` collects the logs"
        )
    return Line(HERE, OK, f"{format_count(len(reasons), 'local proxy', 'local proxies')}, ready for traffic")


def check_local_proxies(machine: Machine, reported: Collection[str], *, reachable: bool) -> Iterator[Line]:
    """Check the programs of this machine.

    Args:
        machine: Their state.
        reported: The proxies that the control plane has already reported about.
        reachable: False if another line says that the control plane cannot be used, or if it has just started.
    """
    if starting := [each.name for each in machine.proxies if each.is_starting]:
        yield Line(
            HERE,
            OK,
            f"{format_count(len(starting), 'local proxy', 'local proxies')}, still starting",
            first_details(starting),
        )
    proxies = [each for each in machine.proxies if not each.is_starting]
    name_counts = Counter(each.name for each in proxies)
    reasons = {
        each.name if name_counts[each.name] == 1 else f"{each.name} ({each.node})": each.unready for each in proxies
    }
    reasons |= {f"process {pid}": "it does not respond: it is hung or suspended" for pid in machine.hanging}
    if reasons:
        yield check_proxy_readiness(reasons)
    for old_proxy in machine.too_old:
        text = f"{old_proxy.name} is {TOO_OLD}, and cannot be checked"
        yield Line(HERE, ERROR, text, (f"it runs meshd {old_proxy.release}",), UPGRADE_HINT)
    if machine.unseen:
        yield _unseen_line(machine, has_reports=bool(reported))
    problems: dict[tuple[Predicate, str], list[str]] = {}
    for proxy in proxies:
        for summary, detail, hint in _proxy_problems(proxy, reported=proxy.node in reported, reachable=reachable):
            problems.setdefault((summary, hint), []).append(f"{proxy.name}: {detail}")
    for (summary, hint), details in problems.items():
        yield Line(HERE, ERROR, summary.about(len(details), len(proxies)), first_details(details), hint)
    if findings := local_findings(proxies):
        for kind, (_, state, text, hint) in OUTAGES.items():
            outages = (each.message for each in findings if each.problem_kind is kind)
            yield from report(HERE, state, f"some proxies {text}", outages, hint)
        yield check_findings([each for each in findings if each.problem_kind not in OUTAGES], HERE)
    if machine.agent_problem:
        hint = "start it again; if it is no longer needed, remove its socket"
        yield Line(HERE, ERROR, "the node agent is not running", (machine.agent_problem,), hint)
    elif machine.agent:
        yield Line(HERE, OK, f"the node agent listens at {machine.agent}")


def _unseen_line(machine: Machine, *, has_reports: bool) -> Line:
    """Only a control plane can check a proxy without an admin interface."""
    text = f"{format_count(machine.unseen, 'proxy', 'proxies')} with --admin off, not checked here"
    if has_reports or any(member.health for member in machine.members):
        return Line(HERE, OK, text)
    return as_unknown(Line(HERE, OK, text, hint="remove --admin off, or run this check as an operator of the mesh"))


class _Problem(NamedTuple):
    text: Predicate
    reason: str
    hint: str


def _proxy_problems(proxy: LocalProxy, *, reported: bool, reachable: bool) -> Iterator[_Problem]:
    agent = proxy.agent or AgentState()
    if agent.certificate == Freshness.EXPIRED:
        reason = agent.renewal_problem or "it was not renewed"
        yield _Problem(predicate("has", "an expired mesh certificate"), reason, f"if the clock is right, {REJOIN_HINT}")
    elif agent.certificate == Freshness.NOT_YET:
        yield _Problem(predicate("has", "a mesh certificate that is not valid yet"), "the clock is behind", CLOCK_HINT)
    elif agent.problem and reachable:
        hint = hint_for(agent.problem_kind)
        yield _Problem(predicate("has", "no working connection to the control plane"), agent.problem, hint)
    if reported:
        return
    if agent.certificate == Freshness.ALARM:
        reason = agent.renewal_problem or "the node agent provides no new one"
        kind = agent.renewal_problem_kind if agent.renewal_problem else LinkFault.NODE_AGENT
        yield _Problem(predicate("cannot", "renew a mesh certificate that expires soon"), reason, hint_for(kind))
    if agent.refused_reason:
        hint = "fix the reported error; the proxy's log has details"
        yield _Problem(
            Predicate("could not apply its configuration", "could not apply their configuration"),
            agent.refused_reason,
            hint,
        )
    if agent.state_problem:
        hint = "free space on its disk, or correct its permissions"
        yield _Problem(predicate("cannot", "write to the state directory"), agent.state_problem, hint)
    if proxy.application and not (proxy.is_new and proxy.application_fault is ApplicationFault.NOT_PROBED):
        hint = "start or fix the application, or correct --upstream or its probe"
        yield _Problem(predicate("has", "an unhealthy service"), proxy.application, hint)


def recorded_requests(proxies: Sequence[LocalProxy]) -> tuple[RecentRequests, ...]:
    """Count the last requests that each proxy has recorded, by their target."""
    counts = []
    for proxy in proxies:
        numbers = [each.number for each in proxy.requests]
        if not numbers or max(numbers) - min(numbers) >= len(numbers):
            # A busy proxy records a larger share of its failures than of its other requests.
            continue
        targets: dict[str, list[RecordedRequest]] = {}
        for each in proxy.requests:
            if each.is_marked:
                continue
            direction, _, host = each.cluster.rpartition("|")
            if each.is_inbound and direction:
                targets.setdefault(f"the application of {proxy.name}", []).append(each)
            elif direction and host:
                targets.setdefault(f"{host} (from {proxy.name})", []).append(each)
        for target, records in sorted(targets.items()):
            failures = [reason for each in records[:SAMPLE_SIZE] if (reason := _failure_reason(each))]
            counts.append(
                RecentRequests(target, len(records[:SAMPLE_SIZE]), len(failures), failures[0] if failures else "")
            )
    return tuple(counts)


def _failure_reason(record: RecordedRequest) -> str:
    if outcome_of(record) != outcomes.FAILED:
        return ""
    if record.reason or record.failure:
        return record.reason or record.failure
    if record.grpc_status > 0:
        return f"the response had gRPC status {record.grpc_status}"
    if record.status >= 500:
        return f"the response had status {record.status}"
    return "; ".join(map(flag_meaning, record.flags)) or "there was no response"
