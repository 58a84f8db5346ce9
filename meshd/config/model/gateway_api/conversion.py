"""Converts all resources of the Gateway API to Gateways, VirtualServices and DestinationRules. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import chain
from typing import Final

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.gateway_api.annotations import CREDENTIAL
from meshd.config.model.gateway_api.backend_tls import backend_rules
from meshd.config.model.gateway_api.backends import Backends, Grants
from meshd.config.model.gateway_api.listeners import GatewayListener, attachable_listeners
from meshd.config.model.gateway_api.routes import (
    EntryHosts,
    HostRules,
    ListenerIndex,
    gateway_http_rules,
    gateway_tcp_virtual_services,
    isolated_hosts,
    merge_host_rules,
    sidecar_http_rules,
    sidecar_tcp_virtual_services,
)
from meshd.config.model.resource import NamedResource
from meshd.config.yaml.document import Document
from meshd.grouping import grouped
from meshd.incremental.lists import ListMapper
from meshd.protocol.snapshot.matches import single_secrets

LISTENER_KINDS: Final = ("Gateway", "ListenerSet", "GatewayClass", "ReferenceGrant")
"""The kinds that define listeners."""


@attrs.frozen
class ConversionResult:
    """The result of the conversion."""

    virtual_services: tuple[NamedResource[VirtualService], ...] = ()
    gateways: tuple[NamedResource[Gateway], ...] = ()
    backend_tls: tuple[NamedResource[DestinationRule], ...] = ()
    secrets: frozenset[tuple[str, str]] = frozenset()
    """The namespaces of proxies, each with the name of a certificate that they may use."""


def translate(
    kinds: Mapping[str, Sequence[Document]],
    others: Mapping[str, Sequence[Document]],
    config: MeshConfig,
    lists: ListMapper,
) -> ConversionResult:
    """All rules from the objects of the Gateway API.

    Args:
        kinds: Documents of the Gateway API by kind, the oldest first.
        others: Documents of other groups by kind: Services and ServiceEntries, which routes
            and policies can be attached to, and Namespaces, whose labels listeners use.
        config: The mesh's settings.
        lists: With it, the result for an unchanged route stays the same object.
    """
    if not kinds:
        return ConversionResult()
    requests = _oldest_first(kinds, lists, "HTTPRoute", "GRPCRoute")
    streams = _oldest_first(kinds, lists, "TLSRoute", "TCPRoute")
    parents, routes = {name: kinds.get(name, ()) for name in LISTENER_KINDS}, (*requests, *streams)
    used = {each.namespace for each in routes}
    listeners = lists.single("listeners", listeners_of, parents, others.get("Namespace", ()), used)
    grants = lists.single("grants", Grants, parents["ReferenceGrant"])
    entries = _entry_hosts(routes, others.get("ServiceEntry", ()))
    in_mesh = (entries, Backends(grants, enforced=False), config.defaultVirtualServiceExportTo)
    at_gateways = (lists.single("listener index", ListenerIndex, listeners), Backends(grants, enforced=True))
    internal = chain(*lists.map("sidecar rules", sidecar_http_rules, requests, *in_mesh))
    published = [*chain(*lists.map("gateway rules", gateway_http_rules, requests, *at_gateways))]
    return ConversionResult(
        (
            *lists.map_groups("sidecar hosts", merge_host_rules, _groups_of(internal)),
            *chain(*lists.map("sidecar streams", sidecar_tcp_virtual_services, streams, *in_mesh)),
            *lists.map_groups("gateway hosts", merge_host_rules, _groups_of(published)),
            *map(merge_host_rules, isolated_hosts(listeners, published)),
            *chain(*lists.map("gateway streams", gateway_tcp_virtual_services, streams, *at_gateways)),
        ),
        lists.map("listener gateways", GatewayListener.build, listeners),
        backend_rules(kinds.get("BackendTLSPolicy", ()), others),
        _secrets(listeners, config.rootNamespace),
    )


def _entry_hosts(routes: Iterable[Document], entries: Sequence[Document]) -> EntryHosts:
    """Only the ServiceEntries that routes may be attached to, so that a change of another one affects no route."""
    parents = (parent for route in routes for parent in route.resource.parentRefs) if entries else ()
    names = {each.name for each in parents if each.kind == "ServiceEntry"}
    return {(each.namespace, each.name): each.resource.hosts for each in entries if each.name in names}


def _groups_of(rules: Iterable[HostRules]) -> Iterable[Sequence[HostRules]]:
    return grouped((each.group, each) for each in rules).values()


def listeners_of(
    kinds: Mapping[str, Sequence[Document]], namespaces: Sequence[Document], used: Iterable[str]
) -> tuple[GatewayListener, ...]:
    """The listeners that are served; the arguments are those of ``parents_of``."""
    return tuple(listener for listener in parents_of(kinds, namespaces, used) if listener.usable)


def parents_of(
    kinds: Mapping[str, Sequence[Document]], namespaces: Sequence[Document], used: Iterable[str] = ()
) -> tuple[GatewayListener, ...]:
    """The listeners to which routes are attached.

    Args:
        kinds: Documents of the Gateway API by kind, the oldest first.
        namespaces: The Namespaces. A namespace without a document only has the label with its name.
        used: The namespaces of the routes that ``kinds`` does not contain.
    """
    names = {*used, *(document.namespace for documents in kinds.values() for document in documents)}
    gateways, sets, classes, grants = (kinds.get(each, ()) for each in LISTENER_KINDS)
    labels = {name: Map[str, str]() for name in names} | {each.name: each.labels for each in namespaces}
    return attachable_listeners(gateways, sets, classes, labels, Grants(grants))


def _oldest_first(kinds: Mapping[str, Sequence[Document]], lists: ListMapper, *names: str) -> tuple[Document, ...]:
    """Documents of several kinds, the oldest first, then by namespace and name (Gateway API)."""
    documents = tuple(chain.from_iterable(kinds.get(name, ()) for name in names))
    keys = lists.map(f"order of {names[0]}", _route_order, documents)
    return tuple(map(documents.__getitem__, sorted(range(len(documents)), key=keys.__getitem__)))


def _route_order(route: Document) -> str:
    """One text is much faster to compare than a tuple."""
    return "\0".join((route.age_key[0], route.namespace, route.name))


def _secrets(listeners: Iterable[GatewayListener], root: str) -> frozenset[tuple[str, str]]:
    """The Secrets that proxies of each namespace may use.

    These are the Secrets of the Gateway's own namespace and of the root namespace.
    """
    secrets: set[tuple[str, str]] = set()
    for listener in listeners:
        names = [listener.certificate]
        if listener.tls is not None:
            names += [listener.tls.credentialName, *listener.tls.credentialNames]
            names += single_secrets(listener.tls.caCertCredentialName)
        for namespace in (listener.gateway.namespace, root):
            secrets.update((namespace, name) for name in names if name.startswith(CREDENTIAL))
    return frozenset(secrets)
