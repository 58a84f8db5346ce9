"""Names of kinds that operators can type, such as `VirtualService`, `virtualservices` and `vs`. Pure.

A name may include the API group: ``gateways.networking.istio.io``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.conversion import suggestion
from meshd.config.kinds.registry import FOREIGN_KINDS, Kind
from meshd.errors import ConfigError

KINDS_BY_SHORT_NAME: Final[Mapping[str, str]] = {
    "ap": "AuthorizationPolicy",
    "btlspolicy": "BackendTLSPolicy",
    "cm": "ConfigMap",
    "crd": "CustomResourceDefinition",
    "deploy": "Deployment",
    "dr": "DestinationRule",
    "ds": "DaemonSet",
    "ep": "Endpoints",
    "gc": "GatewayClass",
    "gtw": "Gateway",
    "gw": "Gateway",
    "ing": "Ingress",
    "lset": "ListenerSet",
    "no": "Node",
    "ns": "Namespace",
    "pa": "PeerAuthentication",
    "po": "Pod",
    "ra": "RequestAuthentication",
    "refgrant": "ReferenceGrant",
    "rs": "ReplicaSet",
    "sa": "ServiceAccount",
    "se": "ServiceEntry",
    "sts": "StatefulSet",
    "svc": "Service",
    "vs": "VirtualService",
    "we": "WorkloadEntry",
    "wg": "WorkloadGroup",
}
"""Short names, as in the definitions of Istio, the Gateway API and Kubernetes."""


def kinds_named(word: str) -> tuple[Kind, ...]:
    """The kinds that a word can mean; a group after a dot selects one of them.

    Raises:
        ConfigError: There is no such kind.
    """
    name, _, group = word.partition(".")
    wanted = KINDS_BY_SHORT_NAME.get(name.lower(), name).lower()
    kinds = tuple(
        kind
        for kind in (*KINDS, *FOREIGN_KINDS)
        if wanted in (kind.name.lower(), plural(kind.name)) and (not group or kind.group == group)
    )
    if not kinds:
        names = {kind.name for kind in (*KINDS, *FOREIGN_KINDS)}
        raise ConfigError(f"there is no kind {word[:80]!r}{suggestion(name, names)}")
    return kinds


def plural(kind: str) -> str:
    """The name of a kind in URLs: ``authorizationpolicies``."""
    name = kind.lower()
    if name.endswith("y") and name[-2] not in "aeiou":
        return f"{name[:-1]}ies"
    if name == "endpoints":
        return name
    return f"{name}es" if name.endswith(("s", "x", "ch", "sh")) else f"{name}s"
