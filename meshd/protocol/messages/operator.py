"""The messages between an operator's commands and the control plane: configuration changes, join tokens, bans and the service graph. Pure values.

The service graph shows which workloads call each other, and with which result. ``meshd graph``, ``meshd top`` and the
console display it. The rules for messages are those of ``proxy.py``.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final

import attrs

from meshd.errors import ConfigError
from meshd.units import MIB


@attrs.frozen
class OperatorResponse:
    """The operator who sent the request."""

    name: str
    role: str


@attrs.frozen
class TokenRequest:
    """A request to create a join token; the fields are the flags of ``meshd token create``."""

    service_account: str = ""
    namespace: str = "default"
    ttl: int = 0
    """Seconds; 0 for the default lifetime."""
    node: str = ""
    """The node for whose agent the token is, instead of a service account."""


@attrs.frozen
class TokenRow:
    """A join token without its secret; ``expires`` in seconds since the epoch."""

    id: str
    identity: str
    expires: float
    state: str


@attrs.frozen
class TokenResponse:
    """A new token, and the hash of the CA that belongs to it."""

    token: str = attrs.field(repr=False)
    made: TokenRow
    ca_hash: str


@attrs.frozen
class TokensResponse:
    """All known tokens."""

    tokens: tuple[TokenRow, ...]


@attrs.frozen
class RevokeRequest:
    """A request to revoke a token."""

    id: str


@attrs.frozen
class BanRequest:
    """An identity to ban, or to allow again; the fields are the arguments of ``meshd cert ban``."""

    what: str = ""
    node: str = ""
    reason: str = ""


@attrs.frozen
class BanRow:
    """One ban; ``since`` in seconds since the epoch."""

    kind: str
    """``identity``, ``node`` or ``serial``."""
    name: str
    since: float
    certificates: int = 0
    """The number of valid certificates that this ban refuses, as far as the control plane has counted them."""
    reason: str = ""
    known: bool = True
    """False if the node or identity has never had a certificate."""
    similar: tuple[str, ...] = ()
    """Similar names for an unknown one, as arguments of ``meshd cert ban``."""


@attrs.frozen
class BansResponse:
    """The active bans, or the ban that was created or removed."""

    bans: tuple[BanRow, ...]


@attrs.frozen
class ConfigurationRequest:
    """A proxy by its name in ``meshd proxy-status``: ``reviews-v1.default``."""

    proxy: str


@attrs.frozen
class ConfigurationResponse:
    """The last snapshot of the proxy as JSON."""

    snapshot: str


MAX_UPLOAD_SIZE: Final = 129 * MIB
"""The maximum size of a request with resources in bytes: a file of 64 MiB, in which JSON doubles line breaks and quotes."""
SEND_TIMEOUT: Final = 120.0
"""Seconds in which the body of such a request must arrive."""


@attrs.frozen
class ObjectsRequest:
    """Selects resources; "" matches all. ``kind`` may be a short form or the plural, such as ``vs``."""

    kind: str = ""
    name: str = ""
    namespace: str = ""
    texts: bool = False
    """Whether the response has the texts of the resources."""


@attrs.frozen
class ObjectRow:
    """One applied resource. ``origin``: the place of its definition. ``value``: its JSON; empty for Secrets."""

    kind: str
    api_version: str
    namespace: str
    name: str
    origin: str
    text: str = ""
    value: str = ""
    note: str = ""
    """A remark about the text."""
    is_held: bool = False
    """Whether its stored version is held back, because a protection is unreadable."""

    @property
    def full_kind(self) -> str:
        """The kind with its API group, which makes it unique: ``Gateway.networking.istio.io``."""
        group = self.api_version.rpartition("/")[0]
        return f"{self.kind}.{group}" if group else self.kind


@attrs.frozen
class ObjectsResponse:
    """Resources, and the version of the configuration to which they belong."""

    version: str
    objects: tuple[ObjectRow, ...] = ()
    acme: bool = True
    """Whether a Gateway can have automatic certificates."""
    root_namespace: str = ""
    """The namespace whose policies apply to the whole mesh; "" before the first configuration."""
    has_applied: bool = False
    """Whether commands write to the directory of ``--applied``."""


@attrs.frozen
class OrderHosts:
    """In a request, the hosts whose failed orders to repeat, or none for all. In the response, the repeated ones."""

    hosts: tuple[str, ...] = ()


@attrs.frozen
class SentText:
    """A file of the sender. ``named``: the sender named the file itself, not a directory that contains it."""

    name: str
    text: str = attrs.field(repr=False)
    named: bool = True


@attrs.frozen
class ObjectName:
    """A resource by its kind (as in ``ObjectsRequest``) and its name."""

    kind: str
    name: str
    namespace: str = "default"


MIN_GUARD_TIME = 10
"""Seconds. Proxies report their calls every 5 seconds."""
MAX_GUARD_TIME = 1800
"""Seconds. The control plane keeps these reports for an hour."""


@attrs.frozen
class ChangeRequest:
    """Create, change or delete resources."""

    texts: tuple[SentText, ...] = ()
    objects: tuple[ObjectName, ...] = ()
    """Resources to delete, in addition to those in the texts."""
    namespace: str = "default"
    """The namespace of resources that name none."""
    dry_run: bool = False
    """Only report the changes."""
    force: bool = False
    """Apply the change even if ``meshd analyze`` finds errors between resources."""
    since: str = ""
    """The version that the sender knows. If another version is applied, the request changes nothing."""
    missing: bool = False
    """Missing resources are no error for a deletion."""
    guard: int = 0
    """The seconds for which the control plane takes an applied change back if calls begin to fail."""

    def __attrs_post_init__(self) -> None:
        if self.guard and not MIN_GUARD_TIME <= self.guard <= MAX_GUARD_TIME:
            raise ConfigError(f"expected {MIN_GUARD_TIME} to {MAX_GUARD_TIME} seconds", path="guard")


@attrs.frozen
class RollbackRequest:
    """The version to return to; "" for the previous one. The other fields are the same as in ``ChangeRequest``."""

    version: str = ""
    dry_run: bool = False
    force: bool = False


@attrs.frozen
class ObjectChange:
    """The change of one resource. ``origin``: its place in the store. The texts have a form that can be compared."""

    action: str
    object: str
    origin: str = ""
    before: str = ""
    after: str = ""
    problem: str = ""
    """In a dry run: the reason why the control plane would reject the resource."""


@attrs.frozen
class FindingRow:
    """A finding, as in ``GET /v1/findings``."""

    code: str
    level: str
    message: str
    origin: str = ""
    reference: str = ""
    documentationUrl: str = ""  # noqa: N815  as findings have it everywhere


@attrs.frozen
class ChangeResponse:
    """The changes, or in a dry run the planned ones. ``version``: the version of the configuration that is now applied."""

    version: str
    changes: tuple[ObjectChange, ...] = ()
    findings: tuple[FindingRow, ...] = ()
    previous: str = ""
    """The version before the change; "" if nothing was written."""
    guard: str = ""
    """The ID of its guard, if it has one."""


class GuardState(StrEnum):
    """The state of a guard. Only with ``TAKEN_BACK`` has the guard changed anything."""

    WATCHING = "watching"
    PASSED = "passed"
    UNCERTAIN = "uncertain"
    """There were too few calls, or failures that may have another cause, or the control plane did not run."""
    TAKEN_BACK = "taken_back"
    REPLACED = "replaced"
    """One of its resources was changed again."""
    FAILED = "failed"
    """It could not take the change back."""


@attrs.frozen
class GuardRequest:
    """Wait for the end of a guard, for a maximum number of seconds."""

    id: str
    seconds: int = 0


@attrs.frozen
class GuardResponse:
    """A ``GuardState`` with its reason. ``seconds``: the remaining time."""

    state: str
    reason: str = ""
    seconds: int = 0
    is_resumed: bool = attrs.field(default=False, metadata={"key": "resumed"})
    """Whether the control plane has restarted since the change."""


@attrs.frozen
class HistoryRequest:
    """Ask for the change that created a version; the first digits of the version are enough."""

    version: str


@attrs.frozen
class PastChange:
    """One change of the configuration; ``time`` in seconds since the epoch."""

    version: str
    time: float
    by: str
    """The operator; "" if files were edited."""
    how: str
    files: tuple[str, ...] = ()
    """The edited files."""
    objects: tuple[ObjectChange, ...] = ()
    count: int = 0
    """The number of resources; ``objects`` has only the first ones."""


@attrs.frozen
class HistoryResponse:
    """Changes, the newest first."""

    version: str
    changes: tuple[PastChange, ...] = ()


@attrs.frozen
class NotificationTest:
    """The request and the response of ``POST /v1/notifications/test``."""


@attrs.frozen
class LostSource:
    """The request to accept that a source has lost its content, and the response."""

    source: str


@attrs.frozen
class WaitRequest:
    """Wait until all proxies run a version ("" for the current one), for a maximum number of seconds."""

    version: str = ""
    seconds: int = 0
    # With the question mark, a release that does not know the field judges the whole store.
    resources: tuple[str, ...] = attrs.field(default=(), metadata={"key": "resources?"})
    """Judge only these resources, such as ``VirtualService default/reviews``."""
    texts: tuple[SentText, ...] = ()
    """Judge only the resources of these texts, which the store must have."""
    namespace: str = "default"
    """For the resources in ``texts`` that have none."""


CONTROL_PLANE: Final = "the control plane"
"""It takes the place of a proxy's name for its own problems."""
UNKNOWN_STATE: Final = "UNKNOWN"
"""The state of a proxy, or of another control plane, that has not said which version it runs."""
FINAL_STATES: Final = frozenset({"REFUSED", "HELD_BACK"})
"""The states of proxies that have finally decided against a version."""


@attrs.frozen
class WaitingProxy:
    """A proxy that does not run the version, with the reason."""

    name: str
    status: str
    reason: str = ""


@attrs.frozen
class RejectedPart:
    """A part of the configuration that a proxy or the control plane does not run, although it runs the rest."""

    proxy: str
    resource: str
    problem: str
    fails_wait: bool = False
    """Whether it belongs to the resources that the request judges."""
    status: str = "REFUSED"
    """``NOT_LOADED`` if the proxy lacks something that the resource needs, such as a list or keys."""


@attrs.frozen
class MissingPart:
    """Resources that the store lacks, or a proxy that is not connected, or that lack a certificate at a proxy."""

    proxy: str
    resources: tuple[str, ...]
    problem: str
    hint: str
    is_certain: bool = False
    """False: the control plane cannot tell, for example whether the proxy still runs."""


@attrs.frozen
class WaitResponse:
    """The progress. ``version``: the applied version. ``more``: the number of waiting proxies that are not listed."""

    version: str
    done: bool
    proxies: int = 0
    waiting: tuple[WaitingProxy, ...] = ()
    more: int = 0
    errors: tuple[str, ...] = ()
    """The first errors for which a part of the store is not in this version, and which the request does not judge."""
    rejected: tuple[RejectedPart, ...] = ()
    missing: tuple[MissingPart, ...] = ()
    """``done`` is only about the connected proxies. These parts may still arrive."""
    current_agents: tuple[str, ...] = ()
    """The node agents that have their identities."""

    @property
    def is_final(self) -> bool:
        """Tell whether every proxy without the version has finally decided against it.

        Then it is useless to wait longer.
        """
        return bool(self.waiting) and not self.more and all(each.status in FINAL_STATES for each in self.waiting)


@attrs.frozen
class GraphNode:
    """A workload, or a host outside the mesh that a workload calls."""

    id: str
    """``<namespace>/<workload>``, unique in a response."""
    name: str
    namespace: str
    kind: str
    """One of ``sidecar``, ``gateway``, ``outside`` (a host that is not a workload of the mesh), ``unknown`` (callers
    that could not be identified) or ``service`` (a service or one ``version`` of it, for calls that reached no
    workload and belong to no single known one)."""
    service: str = ""
    """The host of the service, ``reviews.default.svc.cluster.local``; "" for workloads without a service."""
    version: str = ""


@attrs.frozen
class Minute:
    """The requests of an edge in one minute."""

    at: int
    """The start of the minute in seconds since the epoch."""
    requests: int = 0
    """The number of requests; for an edge with the protocol ``tcp``, the number of connections."""
    errors: int = 0
    """The number of failed ones: 5xx, no complete response, or a gRPC status that the server caused."""
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    bytes: int = 0
    refused: int = 0
    """The number of requests with the status 401, 403 or 429, or the equivalent gRPC status. They do not count as
    errors."""


@attrs.frozen
class GraphEdge:
    """A caller, a called workload, and the requests between them."""

    source: str
    target: str
    protocol: str
    """``http``, ``grpc`` or ``tcp``."""
    rate: float
    """Requests per second; for ``tcp``, new connections."""
    errors: float
    """The share of failed ones, from 0 to 1."""
    p50_ms: float
    """0 if there is no data, like the other durations."""
    p90_ms: float
    p99_ms: float
    bytes_rate: float
    """Bytes per second in both directions."""
    mutual_tls: float
    """The share with mutual TLS, from 0 to 1."""
    minutes: tuple[Minute, ...] = ()
    """The last hour, oldest first, without empty minutes. Only if the request asks for it."""
    mean_ms: float = 0.0
    """The approximate mean duration of a request. With the value of the callers, operators can find out where the time
    is spent."""
    refused: float = 0.0
    """The share of refused requests, see ``Minute``."""
    tls: float = 0.0
    """The share with TLS other than the mesh's mutual TLS, such as HTTPS."""
    tls_unknown: bool = False
    """Whether ``mutual_tls`` and ``tls`` have no data: no request was sent, or a gateway does not report its clients."""
    open_connections: float = 0.0
    """For ``tcp``, the average number of open connections."""
    waiting_connections: float = 0.0
    """Those of them whose client has waited for the server for some seconds."""
    wait_p50_ms: float = 0.0
    """For ``tcp``, the time from the last bytes of the client to the next bytes of the server."""
    wait_p99_ms: float = 0.0


@attrs.frozen
class Load:
    """All calls to a workload or service. The numbers mean the same as in ``GraphEdge``.

    If there are requests, only those TCP connections that failed count for ``rate`` and ``errors``.
    """

    id: str
    protocol: str = ""
    """The protocols of the calls that count, such as ``grpc, http``."""
    rate: float = 0.0
    errors: float = 0.0
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    own_ms: float = 0.0
    """The approximate average time that it needs itself, without the services that it calls by HTTP or gRPC."""
    refused: float = 0.0
    has_tcp_calls: bool = False
    """Whether ``own_ms`` includes a wait for TCP connections, such as those to a database."""
    bytes_rate: float = 0.0
    open_connections: float = 0.0
    waiting_connections: float = 0.0
    wait_p50_ms: float = 0.0
    wait_p99_ms: float = 0.0
    sent_rate: float = 0.0
    """The rate of its own calls."""


@attrs.frozen
class InstanceTraffic:
    """One instance, with the calls that it has served. The numbers mean the same as in ``GraphEdge``."""

    name: str
    """The name of its proxy, or its own if it has none."""
    address: str = ""
    version: str = ""
    tcp: bool = False
    """Whether the numbers are about connections, and the durations are waits."""
    rate: float = 0.0
    errors: float = 0.0
    rejected: float = 0.0
    """The share with any 4xx status."""
    p50_ms: float = 0.0
    p99_ms: float = 0.0
    open_connections: float = 0.0
    restarts: int = 0
    started: float = 0.0
    """Its last start in seconds since the epoch; 0 if it is unknown, or if the instance has stopped."""
    state: str = ""
    """A ``State`` of ``control/instances/instance.py``."""
    reason: str = ""
    faulty: bool = False
    unmeasured: bool = False
    """Whether no proxy reports its calls."""


@attrs.frozen
class InstanceSummary:
    """Whether the instances of a service or workload work."""

    name: str
    """The host of the service, or the ID of the workload."""
    level: str
    """``ok``, ``warning`` or ``error``."""
    text: str
    short: str
    """The same for narrow places."""


@attrs.frozen
class Event:
    """A ``change`` of the configuration, a ``release``, or the ``start`` or ``restart`` of an instance."""

    at: float
    kind: str
    text: str
    version: str = ""
    """For a change, the version of the configuration that it has created."""


@attrs.frozen
class GraphResponse:
    """``GET /v1/graph?seconds=60&history=1`` and ``GET /debug/graph`` with the same parameters."""

    at: float
    """Seconds since the epoch."""
    seconds: float
    """The period for rates and latencies in seconds: 60 without the parameter ``seconds``, at most 3600."""
    nodes: tuple[GraphNode, ...] = ()
    edges: tuple[GraphEdge, ...] = ()
    silent: int = 0
    """The number of proxies without a report in this period."""
    left_out: int = 0
    """The number of missing edges, because there are more than the control plane stores."""
    connected: int = -1
    """The number of workloads with a connected proxy. Defaults are not sent, so this one differs from every real number."""
    absent: tuple[str, ...] = ()
    """The IDs of the workloads whose proxies are all not connected now. Their data is old."""
    summaries: tuple[InstanceSummary, ...] = ()
    """One for each service of the mesh, and for each workload."""
    loads: tuple[Load, ...] = ()
    """One for each node that has calls."""
    gaps: tuple[str, ...] = ()
    """Why calls of the requested period are missing, as text."""
