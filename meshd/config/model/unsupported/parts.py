"""The parts of resources that meshd cannot carry out, and the traffic that it refuses for them. Pure.

An unsupported part *protects* if it could refuse a request. Then the analysis reports an error, and the proxies refuse
the traffic that it selects, unless the resource has the annotation ``ACCEPT_UNENFORCED``. To support such a part later,
stop reporting it: the error and the refusal both come from that report.
"""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

import attrs

from meshd.config.kinds.fields import TRUE
from meshd.config.yaml.document import Document, Path
from meshd.protocol.snapshot.envoy import ClusterCondition, RouteCondition
from meshd.protocol.snapshot.matches import Direction, Redirect, StringMatch
from meshd.protocol.snapshot.names import DYNAMIC_DNS, PASSTHROUGH
from meshd.protocol.snapshot.route import DirectResponse, Forward

ACCEPT_UNENFORCED: Final = "meshd.dev/accept-unenforced"
"""With ``"true"``, the owner of a resource accepts that meshd serves traffic without its protection."""

REFUSAL_STATUS: Final = 403
REFUSAL_BODY: Final = "RBAC: access denied"
"""The response to a refused request. It is that of a policy, so a client from outside learns nothing more."""

ALL_DIRECTIONS: Final = frozenset(Direction)
INBOUND: Final = frozenset({Direction.INBOUND})
OUTBOUND: Final = frozenset({Direction.OUTBOUND})
POLICY_DIRECTIONS: Final = frozenset({Direction.INBOUND, Direction.GATEWAY})
"""The traffic to which policies apply."""
ACTIONS: Final = {"ROUTE": Forward, "REDIRECT": Redirect, "DIRECT_RESPONSE": DirectResponse}
"""The values of ``Routes.action``."""


@attrs.frozen
class Workloads:
    """Some proxies. In this class and the next ones, an empty field matches everything."""

    namespace: str = ""
    labels: tuple[tuple[str, str], ...] = ()
    gateway: str = ""
    """The proxies of this Gateway of the Gateway API in ``namespace``."""
    unnamed: bool = False
    """Only those that do not get the policies of the Gateway, because they lack its label or its namespace."""
    excluded_namespaces: tuple[str, ...] = ()
    default_of: Literal["", "MeshConfig", "Sidecar"] = ""
    """Only those without a Sidecar that overrides the outbound traffic policy of such a resource."""


@attrs.frozen
class Chains:
    """Filter chains, with the conditions of an EnvoyFilter's ``match.listener``."""

    port: int = 0
    listener: str = ""
    name: str = ""
    server_name: str = ""
    transport: str = ""
    protocols: tuple[str, ...] = ()
    http: bool = True
    tcp: bool = True
    origin: str = ""
    """The resource with the destination of a chain for TCP."""


@attrs.frozen
class Routes(RouteCondition):
    """Routes, with the conditions of an EnvoyFilter's ``match.routeConfiguration``."""

    origin: str = ""
    """The resource from which they were compiled."""
    listener_host: str = ""
    port_hosts: tuple[str, ...] = ()
    """Only the domains for which ``listener_host`` is the most specific of these hosts, as for a Gateway's listener."""
    new_path: StringMatch | None = None
    """The unsupported part is a new route: only requests for this path are selected."""
    new_domains: tuple[str, ...] = ()
    """The unsupported part is a new virtual host: only requests for these hosts are selected."""


@attrs.frozen
class Clusters(ClusterCondition):
    """The traffic to some destinations, with the conditions of an EnvoyFilter's ``match.cluster``."""

    namespace: str = ""
    """That of the service. Other namespaces may have services with the same host."""
    port_name: str = ""
    excluded_services: tuple[str, ...] = ()
    plaintext: bool = False
    """Only inbound traffic without mutual TLS."""


Traffic: TypeAlias = Chains | Routes | Clusters

UNKNOWN_HOSTS: Final = (Clusters(name=PASSTHROUGH), Clusters(name=DYNAMIC_DNS))
"""The traffic that ``REGISTRY_ONLY`` refuses."""


@attrs.frozen
class Selection:
    """Some traffic of some proxies."""

    workloads: Workloads
    directions: frozenset[Direction]
    traffic: Traffic


@attrs.frozen
class UnsupportedPart:
    """One part of a resource without effect. ``what`` completes "meshd cannot carry out"."""

    path: Path
    what: str
    protects: bool = True
    selections: tuple[Selection, ...] = ()
    """Empty if the conversion of the resource already refuses the traffic."""
    filter: str = ""
    """The name under which routes can disable it, if it is a filter of Envoy."""
    alternative: str = ""
    """What to use instead."""


@attrs.frozen(cache_hash=True)
class TrafficRefusal:
    """Traffic that proxies refuse. ``name`` is for access logs, and ``reason`` for people."""

    name: str
    reason: str
    selection: Selection
    exemptions: tuple[Selection, ...] = ()
    """Routes that disable the unsupported filter."""
    translated: bool = False
    """meshd's own proxy carries out the resource, so only an Envoy may have to refuse the traffic."""


def accepts_unenforced(document: Document) -> bool:
    """Whether the owner of a resource accepts its unsupported parts."""
    return document.annotations.get(ACCEPT_UNENFORCED, "") in TRUE


def refusal_name(document: Document) -> str:
    """The name without spaces, because they separate the fields of an access log."""
    return f"unenforced[{'/'.join(filter(None, (document.kind, document.namespace, document.name)))}]"


def refusal_reason(document: Document, what: str) -> str:
    """The reason of a refusal."""
    if document.stands_in:
        return f"{document.key} is invalid, so meshd refuses the traffic that it selects: correct it"
    return f"meshd cannot enforce {what} of {document.key}, so it refuses the affected traffic: see `meshd analyze`"
