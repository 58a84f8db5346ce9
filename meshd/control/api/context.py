"""The objects that all handlers of the control plane's API share, and the limits of requests."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import Protocol

import attrs

from meshd.config.model.findings import Finding
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.api.operator.credentials import OperatorAuthenticator
from meshd.control.api.orders import CertificateOrders
from meshd.control.api.proxy.handlers import PollLimits, SecretCheck, SecretLookup
from meshd.control.api.proxy.nodes import NodeAgentApi
from meshd.control.api.requests import Routes
from meshd.control.audit import AuditLog
from meshd.control.ca.authority import Authority
from meshd.control.ca.issuer import AccountTokenReview, Issuer
from meshd.control.ca.signing.rotation import RootRotation
from meshd.control.ca.tokens import TokenStore
from meshd.control.features import FeatureParts
from meshd.control.graph.activity import ServiceActivity
from meshd.control.graph.builder import CallReports
from meshd.control.graph.calls import RecordedCallsApi
from meshd.control.guards.watch import ChangeGuards
from meshd.control.health.checker import Health
from meshd.control.health.notifications.notifier import Notifier
from meshd.control.instances.inventory import Inventory
from meshd.control.intercepts.api import Intercepts
from meshd.control.peers.table import Peers
from meshd.control.publisher import Publisher
from meshd.control.quotas.counters import SharedQuotas
from meshd.control.registry.proxies import Nodes
from meshd.control.sources.sidecars.workloads import Workload
from meshd.control.sources.tombstone_file import ServiceMemory
from meshd.control.store.apply import ConfigurationChanger
from meshd.control.store.waiting import ResourceEffects
from meshd.net.abc import Network
from meshd.net.token_bucket import Rate
from meshd.protocol.messages.proxy import MAX_MESSAGE_SIZE, NodesResponse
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


class FindingSource(Protocol):
    """The findings about the configuration and about proxies that cannot run it. Both methods may raise Refusal."""

    def analyzed_findings(self) -> Iterable[Finding]:
        """Return those of the last analysis."""
        ...

    async def current_findings(self) -> Iterable[Finding]:
        """Wait for the analysis of the latest changes."""
        ...


ListNodes = Callable[[], Awaitable[NodesResponse]]


class ExplanationSource(Protocol):
    """See ``Explainer``."""

    async def answer(self, body: bytes, list_nodes: ListNodes) -> bytes: ...

    async def describe_service(self, host: str, namespace: str, list_nodes: ListNodes) -> bytes: ...


@attrs.frozen(kw_only=True)
class ApiContext:
    """The parts that the handlers of the API use."""

    wall_clock: Callable[[], float]
    network: Network
    """Connects to the sidecars of this machine, to find out whether they still run."""
    epoch: str
    """A value that is different after each start of a control plane."""
    limits: ApiLimits
    count: Callable[[str, int], None]
    """Called for every response with the endpoint's name and the status."""
    store: str
    """The directory of the resources; "" if they are not in a directory."""
    audit: AuditLog
    """If a line cannot be written, the action must not happen."""
    publisher: Publisher[object, ProxyAttributes]
    counters: SharedQuotas
    authority: Authority
    issuer: Issuer
    tokens: TokenStore
    access: OperatorAuthenticator
    review: AccountTokenReview | None
    """Finds the owner of a service account token. None: no such tokens are accepted."""
    routes: Routes
    """The routes by which machines join, and other trust domains get the roots."""
    nodes: Nodes
    inventory: Inventory
    intercepts: Intercepts
    refusal: Callable[[Workload], str]
    """Returns why a registering workload cannot be an endpoint of the services that select it, "" if it can."""
    wait_ports_decided: Callable[[Workload], Awaitable[None]]
    """Precedes a proxy's first configuration, which would otherwise leave a container's protected port open."""
    services: ServiceMemory
    secrets: SecretLookup
    check_secrets: SecretCheck | None
    agents: NodeAgentApi
    graph: CallReports
    rotation: RootRotation
    peers: Peers
    findings: FindingSource
    changer: ConfigurationChanger
    effects: ResourceEffects
    store_problem: Callable[[], str]
    """Returns why the changes of the store do not arrive; "" if they do."""
    ordered: CertificateOrders
    features: tuple[FeatureParts, ...]
    activity: ServiceActivity
    explainer: Callable[[], ExplanationSource]
    """Raises Refusal before the first configuration."""
    calls: RecordedCallsApi
    guards: ChangeGuards
    health: Health
    notifier: Notifier | None
