"""The messages between the control plane and the agent of a proxy. Pure.

Every message is a JSON object (``docs/develop/private-api.md``). Rules:

- The reader of a request refuses an unknown member, so that no setting is silently ignored. Members whose name ends
  with ``?`` are an exception: the sender allows the reader to ignore them. Only a registration is written with these
  marks (``protocol/snapshot/formats.py``). The other requests get no new members, but headers.
- The reader of a response ignores unknown members, so a control plane can be upgraded before its proxies.
- This module defines the limits of every text, list and number for both sides.
- No message contains the identity of its sender, because the certificate has it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Hashable
from typing import Any, Protocol, TypeVar, cast

import attrs

from meshd.errors import ConfigError
from meshd.protocol.messages.long_polls import long_polls_problem
from meshd.protocol.messages.problems import HARMLESS_FAULTS, ApplicationFault, application_fault
from meshd.protocol.messages.validators import Check, at_most, between, matching, one_line, one_of, require
from meshd.protocol.snapshot.codec import cached_codec, read_json
from meshd.protocol.snapshot.formats import FORMAT
from meshd.protocol.snapshot.tunnels import MAX_TUNNELS
from meshd.text import mask_unprintable
from meshd.units import KIB, MIB

MAX_MESSAGE_SIZE = 64 * KIB
"""The maximum size in bytes of all messages except those with certificates for many names."""
MAX_LABELS = 64
"""Maximum number of labels that a proxy can register."""
MAX_CONTAINER_PORTS = 128
MAX_LISTEN_PORTS = 128
"""The maximum number of ``--port`` flags that a gateway reports."""
MAX_SITES = 32
"""The maximum number of hosts that one container publishes."""
WORKLOAD_NAME = "service.istio.io/workload-name"
"""The label with the name of a workload in telemetry. Both ends of a call must use the same name."""
CLIENT_CERT_DETAILS = ("UNDEFINED", "SANITIZE", "FORWARD_ONLY", "APPEND_FORWARD", "SANITIZE_SET", "ALWAYS_FORWARD_ONLY")
MAX_WORKERS = 256
"""The highest value of a proxy's ``--workers``."""
MAX_REASON_LENGTH = 512
"""The maximum number of characters of a reason in a status header. Most servers accept at most 8 KiB of headers."""
MAX_BATCH_PARTS = 512
"""The maximum number of snapshot parts, or of secrets, in one request."""
MAX_SECRET_BATCH_SIZE = 2 * MIB
"""The maximum size of a response with several secrets."""
MAX_SECRET_SIZE = 4 * MIB
"""The maximum size of each text of a secret. Kubernetes allows 1 MiB, and revocation lists in files may be larger."""
MAX_PEM_SIZE = 256 * KIB

NODE_HEADER = b"meshd-node"
"""The name of the node, on every request of an agent. It distinguishes the proxies of one identity and is unique among
them."""
FORMAT_HEADER = b"meshd-format"
"""The format that the sender reads (``protocol/snapshot/formats.py``), on every poll, and on every response to
a poll or a registration."""
BUNDLE_HEADER = b"meshd-bundle"
"""On every response to a poll: the version of the trust bundle. If the agent has another version, it must fetch the new
one. On every poll: the version that the agent has. So the control plane uses a new root certificate only when all
proxies trust it."""
RECALL_HEADER = b"meshd-asked"
"""On some responses to polls: a number, a space, and the beginning of a request ID (``recorder.py``)."""
PAGE_HEADER = b"meshd-page"
"""In the response to a poll: an operator's ``PageQuery``."""
TAP_HEADER = b"meshd-wanted"
"""On some responses to polls, once for each waiting operator: a ``TapQuery`` (``recorder.py``) as JSON."""
STATUS_HEADER = b"meshd-status"
"""On every poll: a ``PollStatus`` as JSON in ASCII."""
METRICS_HEADER = b"meshd-metrics"
"""On registrations: the address at which the proxy listens for ``/stats/prometheus``."""
PRIVATE_METRICS_HEADER = b"meshd-metrics-private"
"""On registrations: the proxy gives that page only to clients with private addresses."""
PROCESS_HEADER = b"meshd-process"
"""On registrations: a random ID. It tells apart two proxies that have the same name and the same address."""
GENERATION_HEADER = b"meshd-generation"
"""On every response to a poll: ``<epoch>.<count>``. The epoch changes with each start of the control plane; within one
epoch, the count never decreases."""
STAMP_HEADER = b"meshd-stamp"
"""On responses to polls: how new their data is (``control/staleness/stamps.py``). On polls: the last such value."""
STALE_HEADER = b"meshd-stale"
"""On every response of a control plane that cannot follow a source: ``STALE_STORE`` or ``STALE_REGISTRY``."""
STALE_STORE = b"store"
"""It may have old policies or bans."""
STALE_REGISTRY = b"registry"
"""It may only have old services and endpoints."""
UNCONFIRMED_HEADER = b"meshd-unconfirmed"
"""On polls of an agent that has kept its own roots in place of the unconfirmed ones of its bundle."""

CONTROL_NAMESPACE = "meshd-system"
CONTROL_ACCOUNT = "control"
CONTROL_PATH = f"/ns/{CONTROL_NAMESPACE}/sa/{CONTROL_ACCOUNT}"
"""The SPIFFE ID of the control plane without ``spiffe://<trust domain>``."""

_NAME = re.compile(r"[A-Za-z0-9](?:[-A-Za-z0-9_.]{0,251}[A-Za-z0-9])?")
_DIGEST = re.compile(r"[0-9a-f]{64}")
_LABEL_NAME = re.compile(r"(?:[A-Za-z0-9][-A-Za-z0-9.]{0,252}/)?[A-Za-z0-9](?:[-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?")
_LABEL_VALUE = re.compile(r"(?:[A-Za-z0-9](?:[-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?)?")
_TUNNEL_COUNT: Check = attrs.validators.optional(at_most(MAX_TUNNELS))
_HOST = re.compile(r"[0-9A-Za-z:._-]{0,253}")
_ADDRESS = re.compile(r"[][%0-9A-Za-z:._-]{0,255}:[0-9]{1,5}")


class Headers(Protocol):
    """The method of a message's headers that this module needs."""

    def get(self, name: bytes, /) -> bytes | None:
        """The value of a header; None if it does not exist."""
        ...


T = TypeVar("T")


def is_name(text: str) -> bool:
    """Tell whether a text is a valid name of a node, a namespace or a service account.

    Valid are letters, digits and ``-_.``; at most 253 characters.
    """
    return _NAME.fullmatch(text) is not None


def _labels(_: Any, attribute: attrs.Attribute[Any], value: tuple[tuple[str, str], ...]) -> None:
    if len(value) > MAX_LABELS:
        raise ConfigError(f"{len(value)} labels; the limit is {MAX_LABELS}", path=attribute.name)
    for name, text in value:
        if not _LABEL_NAME.fullmatch(name):
            raise ConfigError(f"{name[:80]!r} is not a valid label name (Kubernetes syntax)", path=attribute.name)
        if not _LABEL_VALUE.fullmatch(text):
            raise ConfigError(
                f"{text[:80]!r} is not a valid label value (Kubernetes syntax)", path=f"{attribute.name}[{name}]"
            )


def _are_long_polls(text: str) -> bool:
    return not long_polls_problem(text)


_name_or_none = matching(_NAME, "a name of letters, digits, '-', '_', '.', or nothing", empty=True)
_version_or_none = matching(_DIGEST, "a version (64 hexadecimal digits), or nothing", empty=True)


@attrs.frozen
class ContainerPort:
    """A port of an application in Docker."""

    number: int = attrs.field(validator=between(1, 65535))
    protocol: str = attrs.field(default="", validator=_name_or_none)
    inbound_port: int = attrs.field(default=0, validator=between(0, 65535))
    """The port to which callers connect, if it is not ``number``."""


@attrs.frozen
class ListenPort:
    """A port of Gateways, and the port at which clients reach it at one gateway."""

    port: int = attrs.field(validator=between(1, 65535))
    real_port: int = attrs.field(validator=between(0, 65535))
    """0 if the gateway has no permission to open the port."""


@attrs.frozen
class GatewayTopology:
    """The ``gatewayTopology`` of one gateway. For a field with its default value, that of the mesh applies."""

    trusted_proxies: int | None = attrs.field(default=None, validator=attrs.validators.optional(between(0, 2**32 - 1)))
    client_cert: str = attrs.field(default="", validator=one_of("", *CLIENT_CERT_DETAILS))
    proxy_protocol: bool | None = None


@attrs.frozen
class Registration:
    """A running proxy. Its certificate has the namespace and the service account."""

    kind: str = attrs.field(default="sidecar", validator=one_of("sidecar", "gateway"))
    service: str = attrs.field(default="", validator=_name_or_none)
    """The service of the sidecar's application; "" if it serves none."""
    labels: tuple[tuple[str, str], ...] = attrs.field(default=(), validator=_labels)
    address: str = attrs.field(default="", validator=matching(_HOST, "an IP address or host name"))
    inbound_port: int = attrs.field(default=0, validator=between(0, 65535))
    """The port for requests of the mesh."""
    app_port: int = attrs.field(default=0, validator=between(0, 65535))
    """The port of the application itself, which policies and Services use."""
    app_host: str = attrs.field(default="127.0.0.1", validator=matching(_HOST, "an IP address or host name"))
    """The address of the application, seen from the proxy."""
    service_port: int = attrs.field(default=0, validator=between(0, 65535))
    """The port of the service if no resource declares it; 0 for ``app_port``."""
    protocol: str = attrs.field(default="", validator=_name_or_none)
    """The protocol, as in the port name of a Service (``http``, ``grpc``, ``tcp``...); "" for automatic detection."""
    healthy: bool = True
    """Whether the health check succeeds, if there is one. An unhealthy workload gets no requests."""
    release: str = attrs.field(default="", validator=at_most(64))
    anywhere: bool = False
    """Whether the proxy listens on all addresses of its machine; ``address`` is the one that it knows."""
    group: str = attrs.field(default="", validator=_name_or_none)
    """The WorkloadGroup of the same namespace with further settings."""
    problem: str = attrs.field(
        default="", validator=[at_most(MAX_REASON_LENGTH), one_line], metadata={"key": "trouble"}
    )
    """A problem of the application as text. If a healthy workload has one, it gets requests only if there is no other."""
    envoy: bool = False
    """Whether an Envoy handles its traffic, and applies EnvoyFilters itself."""
    ports: tuple[ContainerPort, ...] = attrs.field(default=(), validator=at_most(MAX_CONTAINER_PORTS))
    """The ports of a container, instead of ``app_port``."""
    sites: tuple[str, ...] = attrs.field(default=(), validator=at_most(MAX_SITES))
    """The hosts at which gateways publish the first of ``ports``."""
    dns: bool = False
    """Whether the sidecar answers the DNS queries of its application."""
    topology: GatewayTopology | None = None
    password: str = attrs.field(default="", repr=False, validator=at_most(4 * KIB))
    """The label ``meshd.dev/password``, which protects ``sites``."""
    metrics: str = attrs.field(default="", validator=matching(_ADDRESS, "[HOST]:PORT, or nothing", empty=True))
    """The address for Prometheus. The control plane sets it from ``METRICS_HEADER``."""
    routes_instances: bool = False
    """Whether this gateway forwards to the instance that a caller from another network names."""
    process: str = attrs.field(default="", validator=[at_most(64), one_line])
    """Changes after a hot restart of an east-west gateway, so that callers leave the old process."""
    problem_kind: str = attrs.field(default="", validator=[at_most(64), one_line])
    """An ``ApplicationFault``. Read ``fault``, because a later release may send an unknown one."""
    listen_ports: tuple[ListenPort, ...] = attrs.field(default=(), validator=at_most(MAX_LISTEN_PORTS))
    """The ports of Gateways at which this gateway does not listen unchanged."""
    long_polls: str = attrs.field(
        default="", validator=[at_most(8 * KIB), require(_are_long_polls, long_polls_problem)]
    )
    """The paths of the application's long polls, as in the annotation ``meshd.dev/long-polls``."""
    tunnel: bool = False
    """Whether callers reach this sidecar through its tunnel. Its address and its ports are then only local ones."""
    tunnel_port: int = attrs.field(default=0, validator=between(0, 65535))
    """The port at which this gateway takes tunnels. Callers reach it there, at ``address``."""
    tunnel_host: str = attrs.field(default="", validator=matching(_HOST, "an IP address or host name"))
    """Where sidecars reach that port; "" for the host at which they reach the control plane."""
    open_tunnels: tuple[str, ...] | None = attrs.field(default=(), validator=_TUNNEL_COUNT)
    """The ``TunnelPermit.host`` of each tunnel that works. None keeps the list of the process before a hot restart."""
    intercept_paths: tuple[str, ...] = attrs.field(
        default=(), validator=attrs.validators.deep_iterable(at_most(KIB), at_most(64))
    )
    """The ``paths`` of an ``InterceptRequest``, whose limits apply."""

    @property
    def fault(self) -> ApplicationFault | None:
        """The kind of ``problem``; None without one."""
        return application_fault(self.problem_kind, self.problem)

    @property
    def failure(self) -> str:
        """The ``problem``, unless it only lets callers prefer other instances."""
        return "" if self.fault in HARMLESS_FAULTS else self.problem


@attrs.frozen
class RegistrationReply:
    """The confirmation of a registration. The proxy must renew it within ``ttl`` seconds."""

    ttl: int = attrs.field(validator=between(1, 86400))
    spiffe_id: str = attrs.field(validator=at_most(2048))
    refused: str = attrs.field(default="", validator=at_most(4096))
    """The reason why callers of certain services cannot use this workload, with the fix; "" if there is none."""


@attrs.frozen
class CertificateRequest:
    """A request to sign a certificate.

    The namespace and the service account are only the sender's expectation and grant nothing. The credential of a
    local control plane is an exception: its owner can have any identity.
    """

    csr: str = attrs.field(validator=at_most(MAX_PEM_SIZE))
    ttl: int = attrs.field(default=0, validator=between(0, 10 * 365 * 86400))
    """Seconds; 0 for the default of the control plane."""
    namespace: str = attrs.field(default="", validator=_name_or_none)
    service_account: str = attrs.field(default="", validator=_name_or_none)


@attrs.frozen
class CertificateResponse:
    """A certificate chain (leaf first, without the root), and the content of a ``BundleResponse``."""

    chain: str = attrs.field(validator=at_most(MAX_PEM_SIZE))
    bundle: str = attrs.field(validator=at_most(MAX_PEM_SIZE))
    trust_domain: str = attrs.field(validator=at_most(255))
    spiffe_id: str = attrs.field(validator=at_most(2048))
    revocations: str = attrs.field(default="", repr=False, validator=at_most(MAX_PEM_SIZE))
    foreign: str = attrs.field(default="", repr=False, validator=at_most(MAX_PEM_SIZE))
    banned: str = attrs.field(default="", repr=False, validator=at_most(MAX_PEM_SIZE))
    unconfirmed: str | None = attrs.field(
        default=None, repr=False, validator=attrs.validators.optional(at_most(MAX_PEM_SIZE))
    )
    extra: str = attrs.field(default="", repr=False, validator=at_most(MAX_PEM_SIZE))


@attrs.frozen
class BundleResponse:
    """Every root certificate of the mesh, and the revocation lists of the certificate authorities below them.

    ``foreign``: the root certificates of other trust domains, those of each domain after a line ``#
    spiffe://DOMAIN``. ``banned``: the refused identities, one on each line: a SPIFFE ID, or ``serial`` and the number
    of a certificate. ``unconfirmed`` and ``extra``: see ``TrustBundle``.
    """

    trust_domain: str = attrs.field(validator=at_most(255))
    bundle: str = attrs.field(validator=at_most(MAX_PEM_SIZE))
    revocations: str = attrs.field(default="", repr=False, validator=at_most(MAX_PEM_SIZE))
    foreign: str = attrs.field(default="", repr=False, validator=at_most(MAX_PEM_SIZE))
    banned: str = attrs.field(default="", repr=False, validator=at_most(MAX_PEM_SIZE))
    unconfirmed: str | None = attrs.field(
        default=None, repr=False, validator=attrs.validators.optional(at_most(MAX_PEM_SIZE))
    )
    extra: str = attrs.field(default="", repr=False, validator=at_most(MAX_PEM_SIZE))


@attrs.frozen
class PollStatus:
    """The state of a node, sent with every poll.

    ``refused`` and ``reason`` describe a version that the node could not apply. Without ``refused``, ``reason``
    says why a newer version does not count as applied yet.
    """

    applied: str = attrs.field(default="", validator=_version_or_none)
    refused: str = attrs.field(default="", validator=_version_or_none)
    reason: str = attrs.field(default="", validator=at_most(MAX_REASON_LENGTH))


@attrs.frozen
class PartsRequest:
    """A request for several parts of a snapshot."""

    digests: tuple[str, ...] = attrs.field(validator=at_most(MAX_BATCH_PARTS))


@attrs.frozen
class SecretsRequest:
    """A request for several secrets. The response has a ``SecretResponse`` on each line, for as many as fit."""

    names: tuple[str, ...] = attrs.field(validator=at_most(MAX_BATCH_PARTS))


@attrs.frozen
class SecretResponse:
    """The certificate of a gateway as PEM texts.

    ``ca`` and ``crl`` (revocation lists) verify other certificates; each may be "".
    """

    name: str = attrs.field(validator=at_most(512))
    version: str = attrs.field(validator=at_most(128))
    certificate: str = attrs.field(default="", validator=at_most(MAX_SECRET_SIZE))
    key: str = attrs.field(default="", repr=False, validator=at_most(MAX_SECRET_SIZE))
    ca: str = attrs.field(default="", validator=at_most(MAX_SECRET_SIZE))
    crl: str = attrs.field(default="", validator=at_most(MAX_SECRET_SIZE))


@attrs.frozen
class NamedNode:
    """The fields that identify a node in the lists of ``NodesResponse``."""

    name: str
    namespace: str
    service_account: str


@attrs.frozen
class NodeStatus(NamedNode):
    """One line of ``proxy-status``. Times are seconds since the epoch; 0 means never."""

    kind: str
    service: str
    address: str
    status: str
    """``SYNCED``, ``STALE`` (another version is published), ``REFUSED`` or ``NEVER`` (no version is applied yet)."""
    applied: str
    published: str
    reason: str
    last_seen: float
    certificate_expiry: float
    healthy: bool
    release: str


@attrs.frozen
class LaggingNode(NamedNode):
    """A node that does not have its complete configuration."""

    left_out: tuple[str, ...] = ()
    """The features that its release does not know."""
    held_back: str = ""
    """The reason why the node keeps an older configuration, or has none."""


@attrs.frozen
class UnhealthyNode(NamedNode):
    """A node whose application has a problem, with the reason."""

    problem: str = attrs.field(metadata={"key": "trouble"})
    problem_kind: str = ""
    """As in ``Registration``."""

    @property
    def fault(self) -> ApplicationFault | None:
        """The kind of ``problem``."""
        return application_fault(self.problem_kind, self.problem)


@attrs.frozen
class InstanceStatus(NamedNode):
    """An instance, under the name of its proxy. Without a proxy, it has its own name and no service account."""

    state: str
    """A ``State`` of ``control/instances/instance.py``."""
    reason: str = ""
    restarts: int = 0
    healthy: bool = False
    service: str = ""
    names: tuple[str, ...] = ()
    """Those of all its services, and that of its workload. The proxy of a pod registers no service."""


@attrs.frozen
class EjectingNode(NamedNode):
    """A node that has ejected endpoints, and their number."""

    hosts: int


@attrs.frozen
class ClusterNode(NamedNode):
    """A node that names its cluster, which is usually another one than that of the control plane."""

    cluster: str


@attrs.frozen
class GatewayNode(NamedNode):
    """A gateway, with the labels (``KEY=VALUE``) by which Gateways select it."""

    labels: tuple[str, ...] = ()
    listen_ports: tuple[ListenPort, ...] = ()


@attrs.frozen
class SilentNode:
    """The last state of a node that stopped without a message; ``since`` is the time of its last request."""

    node: NodeStatus
    since: float


@attrs.frozen
class AbsentNode(NamedNode):
    """A registered node that is not connected now. If it does not return within seconds, it becomes ``SilentNode``."""

    reason: str
    """What the control plane knows about it, as text."""
    expected: bool = False
    """Whether this is normal, because the control plane has just started, or has resumed after a pause."""


START_PERIOD = 30.0
"""Seconds in which a new proxy may still wait for its first configuration, or for its application."""


@attrs.frozen
class StartingNode(NamedNode):
    """A node in its start period."""


@attrs.frozen
class StuckNode(NamedNode):
    """A node that lacks its newest configuration, and has applied none for some time."""

    problem: str = ""
    """Its last error with a control plane."""


@attrs.frozen
class CertificateStatus:
    """A certificate that proxies serve to clients, other than their certificate of the mesh.

    The time is in seconds since the epoch; 0 if the certificate cannot be read.
    """

    name: str
    """``Secret NAMESPACE/NAME``, or ``file PATH of PROXY``."""
    state: str
    """``ok``, ``error`` (every client refuses it), or ``warning`` (some clients do, or will soon)."""
    proxies: tuple[str, ...] = ()
    """The first of the proxies that serve it."""
    hosts: tuple[str, ...] = ()
    expiry: float = 0.0
    problem: str = ""
    """The most important problem; "it" is the certificate."""
    fix: str = ""
    automatic: bool = False
    """Whether the control plane orders it."""
    expires_soon: bool = False
    """Of a certificate that is not automatic: see ``certs/expiry.py``."""


@attrs.frozen
class GoneContainer:
    """What the agent of a Docker machine knows about a container of a service without a proxy."""

    host: str
    machine: str
    description: str


@attrs.frozen
class NodesResponse:
    """All nodes that a control plane knows."""

    nodes: tuple[NodeStatus, ...]
    behind: tuple[LaggingNode, ...] = ()
    gone: tuple[str, ...] = ()
    """The hosts of services whose workloads are all gone. Requests to them get the status 503 until an operator removes
    them."""
    unhealthy: tuple[UnhealthyNode, ...] = attrs.field(default=(), metadata={"key": "unwell"})
    ejecting: tuple[EjectingNode, ...] = ()
    silent: tuple[SilentNode, ...] = ()
    """Nodes that no longer take part in the mesh; ``nodes`` does not contain them."""
    placed: tuple[ClusterNode, ...] = ()
    absent: tuple[AbsentNode, ...] = ()
    """Nodes of ``nodes`` that are not connected now. Their other values are the last known ones."""
    certificates: tuple[CertificateStatus, ...] = ()
    """The certificates that connected proxies serve to clients, the worst first."""
    starting: tuple[StartingNode, ...] = ()
    incomplete: tuple[str, ...] = ()
    """Why other control planes have not reported their nodes."""
    stuck: tuple[StuckNode, ...] = ()
    more_certificates: int = 0
    """The number of those that did not fit into ``certificates``."""
    unserved: tuple[str, ...] = ()
    """The Gateways that select no proxy, with their selectors."""
    containers: tuple[GoneContainer, ...] = ()
    """The containers of the services in ``gone``."""
    gateways: tuple[GatewayNode, ...] = ()
    unserved_ports: tuple[int, ...] = ()
    """The ports of the Gateways in ``unserved``."""
    instances: tuple[InstanceStatus, ...] = ()


@attrs.frozen
class RegisteredWorkload:
    """A registration with the identity of its proxy."""

    namespace: str
    service_account: str
    node: str
    registration: Registration
    home: str = ""
    """The control plane's address as seen by other machines, if this workload runs on the same machine."""


@attrs.frozen
class RegistrationsResponse:
    """All registered workloads, in addition to the resources of ``store`` (a directory, or "")."""

    store: str = ""
    workloads: tuple[RegisteredWorkload, ...] = ()


@attrs.frozen
class ForgetRequest:
    """Remove a service without workloads, by a name that callers in a namespace use, or remove silent proxies."""

    service: str = attrs.field(validator=at_most(512))
    namespace: str = attrs.field(default="default", validator=at_most(253))


@attrs.frozen
class ForgetResponse:
    """The removed host ("" if the request named no service), and the removed proxies and control planes."""

    host: str
    proxies: tuple[str, ...] = ()
    control_planes: tuple[str, ...] = ()


@attrs.frozen
class ErrorBody:
    """The reason for a refused request: ``code`` for programs, ``message`` and ``hint`` (the fix) for people."""

    code: str = attrs.field(validator=at_most(64))
    message: str = attrs.field(validator=at_most(2048))
    hint: str = attrs.field(default="", validator=at_most(2048), metadata={"key": "mend"})
    fault: str = attrs.field(default="", validator=at_most(64))
    """A ``LinkFault``, if the client cannot use this control plane at all."""


def header_text(text: str) -> bytes:
    """A text for people as the value of a header."""
    return mask_unprintable(text[:MAX_REASON_LENGTH]).strip().encode("ascii", "replace")


def format_of(headers: Headers) -> int:
    """The format that the other side reads; 0 if it names none.

    If it reads a newer format than this release, the result is the format of this release.
    """
    value = headers.get(FORMAT_HEADER) or b""
    return min(int(value), FORMAT) if value.isdigit() and len(value) < 6 else 0


def write(message: object, reader: int | None = None) -> bytes:
    """A message as JSON: ASCII, one line, with sorted members.

    ``reader`` is the format that its reader knows; newer parts are left out. None is for responses, which have
    everything.
    """
    data = cached_codec(cast("Hashable", type(message)), reader).write(message)
    return json.dumps(data, sort_keys=True, separators=(",", ":"), allow_nan=False).encode("ascii")


def read(kind: type[T], data: bytes, *, limit: int = MAX_MESSAGE_SIZE, lenient: bool = False) -> T:
    """Read a message from JSON.

    Args:
        kind: The expected class of the message.
        data: The received bytes.
        limit: The maximum number of bytes.
        lenient: Ignore unknown members at any depth (for responses).

    Raises:
        ConfigError: the data is not such a message. The error has the reason and the path.
    """
    if len(data) > limit:
        raise ConfigError(f"a message of {len(data)} bytes; the limit is {limit}")
    return read_json(data, kind, lenient=lenient)
