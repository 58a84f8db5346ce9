"""Backends that routes refer to, and the ReferenceGrants that permit references to other namespaces. Pure.

A ReferenceGrant is in the namespace of the target (Gateway API).

An invalid reference keeps its share of the requests, and the proxy answers them with 500: its destination is a host
that cannot exist. Source: Istio's ``pilot/pkg/config/kube/gateway/conversion.go`` (``buildDestination``).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import attrs

from meshd.config.kinds.fields import Percent, PortSelector
from meshd.config.kinds.gateway_api.references import (
    GROUP,
    BackendObjectReference,
    HTTPRequestMirrorFilter,
    ReferenceGrant,
)
from meshd.config.kinds.networking.virtual_service import Destination, HTTPMirrorPolicy, RouteDestination
from meshd.config.kinds.registry import NETWORKING
from meshd.config.model.discovery.services import Service, Source
from meshd.config.model.hosts import service_host
from meshd.config.yaml.document import Document, Key
from meshd.grouping import grouped


class Grants:
    """The ReferenceGrants by their namespace and that of the referrer. Immutable."""

    def __init__(self, documents: Iterable[Document] = ()) -> None:
        self._grants = grouped(
            ((document.namespace, namespace), document.resource)
            for document in documents
            for namespace in {each.namespace for each in document.resource.from_}
        )

    def permit(self, referrer: Key, target: Key) -> bool:
        """Whether a reference is permitted; within a namespace, all references are."""
        if referrer.namespace == target.namespace:
            return True
        grants = self._grants.get((target.namespace, referrer.namespace), ())
        return any(_covers(grant, referrer, target) for grant in grants)


def _covers(grant: ReferenceGrant, referrer: Key, target: Key) -> bool:
    allows_referrer = any(
        (each.group, each.kind, each.namespace) == (GROUP, referrer.kind, referrer.namespace) for each in grant.from_
    )
    return allows_referrer and any(
        (each.group, each.kind) == (target.group, target.kind) and each.name in {None, "", target.name}
        for each in grant.to
    )


NOT_PERMITTED: Final = "not-permitted.invalid"
"""The destination for a reference into another namespace without a ReferenceGrant there."""
NOT_A_BACKEND: Final = "not-a-backend.invalid"
"""The destination for a reference to an unsupported kind, or without a port."""
NOT_SUPPORTED: Final = "filter-not-supported.invalid"
"""The destination for a reference with an unsupported filter."""


def unusable_authorizer_reason(host: str, service: Service | None) -> str:
    """Why proxies cannot send the checks of ExternalAuth to a host; "" if they can."""
    if service is None:
        return f"there is no service {host}: create it, or correct the backendRef"
    if service.source is Source.CLIENT:
        return f"the client would choose the address of {host}: use a ServiceEntry with resolution STATIC or DNS"
    return ""


@attrs.frozen
class Backends:
    """Resolves references.

    ``enforced``: check ReferenceGrants. This is not necessary for requests within the mesh, where a route applies to
    the clients of its own namespace (Istio).
    """

    grants: Grants
    enforced: bool

    def destination(self, reference: BackendObjectReference, referrer: Key) -> Destination:
        """The destination for a reference to a backend."""
        port = None if reference.port is None else PortSelector(reference.port)
        if (reference.group, reference.kind) == (NETWORKING, "Hostname"):
            usable = port is not None and not reference.namespace
            return Destination(reference.name, port=port) if usable else Destination(NOT_A_BACKEND)
        if (reference.group or "core", reference.kind) != ("core", "Service") or port is None:
            return Destination(NOT_A_BACKEND, port=port)
        namespace = reference.namespace or referrer.namespace
        target = Key("", "Service", namespace, reference.name)
        if self.enforced and not self.grants.permit(referrer, target):
            return Destination(NOT_PERMITTED, port=port)
        return Destination(service_host(reference.name, namespace), port=port)

    def mirror(self, mirror: HTTPRequestMirrorFilter, referrer: Key) -> HTTPMirrorPolicy | None:
        """The mirror of a route; None if its destination is invalid."""
        share: float = 100.0
        if mirror.percent is not None:
            share = float(mirror.percent)
        elif mirror.fraction is not None:
            share = 100.0 * mirror.fraction.numerator / (mirror.fraction.denominator or 100)
        destination = self.destination(mirror.backendRef, referrer)
        if destination.host in {NOT_PERMITTED, NOT_A_BACKEND}:
            return None
        return HTTPMirrorPolicy(destination, Percent(share))

    def streams(self, route: Document) -> Iterator[tuple[RouteDestination, ...]]:
        """The destinations of the only rule of a TLSRoute or a TCPRoute, without those that have weight 0."""
        for rule in route.resource.rules[:1]:
            weighted = (each for each in rule.backendRefs if each.weight)
            yield tuple(RouteDestination(self.destination(each, route.key), each.weight) for each in weighted)
