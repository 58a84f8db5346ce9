"""The objects that all handlers of the control plane's API share, and the limits of requests."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Protocol

import attrs
import trio

from meshd.config.model.findings import Finding
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.control.api.operator.credentials import OperatorAuthenticator
from meshd.control.api.proxy.handlers import PollLimits, SecretCheck, SecretLookup
from meshd.control.api.requests import Refusal, Routes
from meshd.control.ca.authority import Authority
from meshd.control.ca.issuer import AccountTokenReview, Issuer
from meshd.control.ca.tokens import TokenStore
from meshd.control.graph.activity import ServiceActivity
from meshd.control.graph.builder import CallReports
from meshd.control.graph.calls import RecordedCallsApi
from meshd.control.health.incidents.watch import IncidentWatch
from meshd.control.peers.table import Peers
from meshd.control.publisher import Publisher
from meshd.control.quotas.counters import SharedQuotas
from meshd.control.registry.proxies import Nodes
from meshd.control.releases.guards import ChangeGuards
from meshd.control.sources.sidecars.workloads import Workload
from meshd.control.store.absent import EVERY_EFFECT, EffectOnProxy
from meshd.control.store.apply import ConfigurationChanger
from meshd.net.abc import Network
from meshd.net.token_bucket import Rate
from meshd.protocol.messages.health import HealthResponse, Line
from meshd.protocol.messages.proxy import MAX_MESSAGE_SIZE, GoneContainer, NodeStatus
from meshd.protocol.messages.reports import ProblemReport
from meshd.protocol.messages.rollouts import RolloutRequest, RolloutRow
from meshd.units import SECONDS


@attrs.frozen
class ApiLimits:
    """Limits for a client of the API."""

    max_body: int = MAX_MESSAGE_SIZE
    """The size limit of a request's body in bytes."""
    body_timeout: float = 15 * SECONDS
    per_caller: Rate = Rate(50.0, 500.0)
    """Requests by registered proxy, otherwise by identity, otherwise by peer address. A proxy sends about ten requests
    at its start, and later one in several seconds."""
    polls: PollLimits = PollLimits()


class RunChecks(Protocol):
    """See ``Health.answer``."""

    async def __call__(self, identity: str, /, *, cached: bool = False) -> HealthResponse:
        """Run the checks for a SPIFFE ID, or for an operator ("")."""
        ...


async def _no_checks(_identity: str, /, *, cached: bool = False) -> HealthResponse:  # noqa: ARG001
    raise Refusal(404, "not_found", "this control plane does not check its health")


@attrs.define(eq=False)
class HealthChecks:
    """The functions behind `meshd check`."""

    answer: RunChecks = _no_checks
    webhooks: Callable[[], str] = str
    """Returns why the webhook configurations of the cluster cannot be updated."""
    update_metrics: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint
    """Sets the metrics with the results of the checks."""
    containers: Callable[[], Iterable[Line]] = tuple
    """Checks the reports of Docker machines."""
    gone_containers: Callable[[tuple[str, ...]], Iterable[GoneContainer]] = lambda _hosts: ()
    """Returns the containers of these services without a proxy."""
    container_at: Callable[[str, str], str] = lambda _proxy, _address: ""
    """See ``DockerApi.container_at``."""
    agent_problems: Callable[[], Iterable[tuple[str, ProblemReport]]] = tuple
    """Returns the connected node agents with their problems."""
    forget_agent: Callable[[str], tuple[str, ...]] = lambda _name: ()
    """Removes a node agent that is not connected. Returns the removed names."""


@attrs.define(eq=False)
class CertificateOrders:
    """The state of the certificates that the control plane orders itself. With ``--acme``, it sets the functions."""

    rows: Callable[[], Sequence[Mapping[str, str]]] = tuple
    """Returns one row for each host, for operators."""
    waiting: Callable[[], Sequence[Mapping[str, str]]] = tuple
    """Returns the same for the hosts of Gateways for which nothing is ordered."""
    retry: Callable[[Sequence[str]], tuple[str, ...]] = lambda _hosts: ()
    """See ``AutomaticCertificates.retry_now``."""
    local_rows: Callable[[], Sequence[Mapping[str, str]]] = tuple
    """Returns the rows for the hosts of the local CA."""

    def all_rows(self) -> tuple[Mapping[str, str], ...]:
        """Return the rows of both CAs."""
        return (*self.rows(), *self.local_rows())


async def _no_rollouts(_request: RolloutRequest, _operator: str) -> RolloutRow:
    raise Refusal(400, "bad_request", "this control plane has no Rollouts")


@attrs.define(eq=False)
class RolloutControl:
    """The functions behind `meshd rollout`."""

    rows: Callable[[], tuple[RolloutRow, ...]] = tuple
    command: Callable[[RolloutRequest, str], Awaitable[RolloutRow]] = _no_rollouts
    """Also gets the name of the operator."""


async def _no_receiver(_operator: str) -> None:
    raise Refusal(400, "bad_request", "this control plane has no webhook: start it with --notify or --notify-file")


@attrs.define(eq=False)
class Notifications:
    """The functions behind ``--notify``."""

    check: Callable[[], Iterable[Line]] = tuple
    send_test: Callable[[str], Awaitable[None]] = _no_receiver
    """Gets the name of the operator. Raises PostFailed."""


@attrs.frozen
class ApiContext:
    """The parts of the API."""

    authority: Authority
    issuer: Issuer
    tokens: TokenStore
    access: OperatorAuthenticator
    nodes: Nodes
    publisher: Publisher[object, ProxyAttributes]
    wall_clock: Callable[[], float]
    epoch: str
    """A value that is different after each start of a control plane."""
    secrets: SecretLookup = lambda _scope, _name: None
    limits: ApiLimits = ApiLimits()
    explain: Callable[[bytes], Awaitable[bytes]] | None = None
    """Responds to ``meshd explain`` and ``meshd describe``. Raises ConfigError for an invalid request."""
    findings: Callable[[], Iterable[Finding]] = tuple
    """The findings about the configuration and about proxies that cannot run it."""
    current_findings: Callable[[], Awaitable[Iterable[Finding]]] | None = None
    """The same, after the analysis of the latest changes."""
    store: str = ""
    """The directory of the resources, if they are in a directory."""
    gone: Callable[[], tuple[str, ...]] = tuple
    """The hosts of services that nothing declares any more and that no operator has removed."""
    forget: Callable[[str, str], str] = lambda _service, _namespace: ""
    """Removes such a service. Returns its host, or "" if there is none."""
    refusal: Callable[[Workload], str] = lambda _workload: ""
    """Returns why a registering workload cannot be an endpoint of the services that select it, "" if it can."""
    record: Callable[..., None] = lambda _event, **_fields: None
    """Writes a line of the audit log. Raises AuditWriteError if this fails; the action must then not happen."""
    count: Callable[[str, int], None] = lambda _endpoint, _status: None
    """Called for every response with the endpoint's name and the status."""
    routes: Routes = attrs.field(factory=dict)
    """Additional routes, for the node agents."""
    machines: Callable[[], tuple[NodeStatus, ...]] = tuple
    """The node agents, as rows of ``proxy-status``."""

    changer: ConfigurationChanger | None = None
    """Changes the configuration for operators."""
    guards: ChangeGuards | None = None
    """Watches the calls after these changes."""
    effect_of: Callable[[Document], EffectOnProxy] = lambda _document: lambda _proxy: EVERY_EFFECT
    """Tells which calls of a proxy a resource can change."""
    network: Network | None = None
    """Connects to the sidecars of this machine, to find out whether they still run."""
    check_secrets: SecretCheck | None = None
    review: AccountTokenReview | None = None
    """Finds the owner of a service account token. None: no such tokens are accepted."""
    counters: SharedQuotas = attrs.field(factory=lambda: SharedQuotas(None, lambda: 0.0))
    """The shared counters of all proxies."""
    ordered: CertificateOrders = attrs.field(factory=CertificateOrders)
    """The certificates that the control plane orders itself."""
    graph: CallReports = attrs.field(factory=CallReports)
    """The service graph."""
    calls: RecordedCallsApi | None = None
    """The record of the kinds of calls. None: proxies report none."""
    activity: ServiceActivity | None = None
    """The instances and events of each service."""
    incidents: IncidentWatch | None = None
    health: HealthChecks = attrs.field(factory=HealthChecks)
    rollouts: RolloutControl = attrs.field(factory=RolloutControl)
    notifications: Notifications = attrs.field(factory=Notifications)
    peers: Peers = attrs.field(factory=Peers)
    """The other control planes."""

    def secret_names(self) -> tuple[str, ...]:
        """The headers that only the rules of the mesh make secret."""
        return () if self.calls is None else self.calls.secret_names()
