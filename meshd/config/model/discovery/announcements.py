"""Finds the networks whose east-west gateways forward to the instance that a caller names. Pure.

A gateway announces this in its registration. The control plane of another cluster gets no registration, so pods announce
it with a label. An address can belong to a load balancer, which hides the gateways behind it. Therefore all known
gateways of a network must announce it.

A gateway cannot ask its callers to reconnect, because it sees only encrypted bytes. So callers renew their connections
whenever the set of a network's gateway processes changes.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple
from zlib import crc32

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.networking.proxies import Gateway, ServerTLSmode
from meshd.config.model.discovery.clusters import Endpoints
from meshd.config.model.discovery.localities import NETWORK
from meshd.config.model.discovery.networks import Networks
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME
from meshd.config.model.hosts import SYSTEM_NAMESPACES
from meshd.config.model.replacement import selects_labels
from meshd.config.model.resource import NamedResource
from meshd.config.yaml.document import Document, Origin
from meshd.grouping import grouped

INSTANCE_ROUTING: Final = "meshd.dev/instance-routing"
"""A gateway's label: ``true`` announces the ability for a pod, and any other value withdraws it for any gateway."""
_CONFIG_MAP: Final = "meshd-network-gateways"

Labels = Mapping[str, str]


class RegisteredGateway(NamedTuple):
    """The relevant parts of a gateway's registration."""

    namespace: str
    labels: Labels
    routes_instances: bool
    process: str


class Announcement(NamedTuple):
    """One running east-west gateway."""

    network: str
    routes_instances: bool
    process: str
    """Distinguishes it from the other gateways; "" if its start and end must not affect callers."""


def announcement_documents(gateways: Iterable[RegisteredGateway], origin: Origin) -> tuple[Document, ...]:
    """The resource that gives the model each registered gateway with a network."""
    texts = set()
    for namespace, labels, routes_instances, process in gateways:
        if labels.get(NETWORK):
            value = labels.get(INSTANCE_ROUTING, "true") if routes_instances else "false"
            texts.add(json.dumps([namespace, {**labels, INSTANCE_ROUTING: value}, process], sort_keys=True))
    if not texts:
        return ()
    data = Map({f"gateway-{number}": text for number, text in enumerate(sorted(texts))})
    document = Document.of(ConfigMap(data), _CONFIG_MAP, namespace=SYSTEM_NAMESPACES[-1], origin=origin)
    return (attrs.evolve(document, derived=True),)


def registered_announcements(
    config_maps: Iterable[Document], gateways: Sequence[NamedResource[Gateway]]
) -> tuple[Announcement, ...]:
    """The registered east-west gateways. Other gateways have a network as callers."""
    document = next((each for each in config_maps if each.derived and each.name == _CONFIG_MAP), None)
    if document is None:
        return ()
    east_west = [each for each in gateways if _has_auto_passthrough(each.resource)]
    announcements = []
    for text in document.resource.data.values():
        namespace, labels, process = json.loads(text)
        owners = {gateway.namespace for gateway in east_west if _selects(gateway, labels)}
        if not owners:
            continue
        routes_instances = labels[INSTANCE_ROUTING] == "true"
        if namespace in owners or namespace in SYSTEM_NAMESPACES:
            announcements.append(Announcement(labels[NETWORK], routes_instances, process))
        elif not routes_instances:
            # A team's gateway with the same labels may not be one that callers reach, so it can only withdraw.
            announcements.append(Announcement(labels[NETWORK], routes_instances, ""))
    return tuple(announcements)


def _has_auto_passthrough(gateway: Gateway) -> bool:
    return any(each.tls is not None and each.tls.mode is ServerTLSmode.AUTO_PASSTHROUGH for each in gateway.servers)


def _selects(gateway: NamedResource[Gateway], labels: Labels) -> bool:
    if gateway.parent is not None:
        return gateway.parent.name == labels.get(GATEWAY_NAME)
    return selects_labels(gateway.resource.selector.items(), labels)


def _pod_announcements(networks: Networks, backends: Endpoints) -> Iterator[Announcement]:
    for network, cluster, service_key in networks.services:
        for _, pods in backends.get(service_key, ()):
            for pod in pods:
                if pod.cluster == cluster:
                    yield Announcement(network, pod.labels.get(INSTANCE_ROUTING) == "true", pod.host)


def with_announcements(networks: Networks, registered: Iterable[Announcement], backends: Endpoints) -> Networks:
    """The networks with their values of ``by_instance``, ``partly_announced`` and ``processes``."""
    gateways = sorted({*registered, *_pod_announcements(networks, backends)})
    if not gateways:
        return networks
    able = frozenset(gateway.network for gateway in gateways if gateway.routes_instances)
    unable = frozenset(gateway.network for gateway in gateways if not gateway.routes_instances)
    processes = grouped((gateway.network, gateway.process) for gateway in gateways if gateway.process)
    checksums = tuple((network, crc32(";".join(names).encode())) for network, names in processes.items())
    return attrs.evolve(networks, by_instance=able - unable, partly_announced=able & unable, processes=checksums)
