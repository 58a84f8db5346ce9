"""Finds the networks whose east-west gateways forward to the instance that a caller names. Pure.

A gateway announces this in its registration. The control plane of another cluster gets no registration, so pods announce
it with a label. An address can belong to a load balancer, which hides the gateways behind it. Therefore all known
gateways of a network must announce it.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.networking.proxies import Gateway, ServerTLSmode
from meshd.config.model.discovery.clusters import Endpoints
from meshd.config.model.discovery.localities import NETWORK
from meshd.config.model.discovery.networks import SYSTEM_NAMESPACES, Networks
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME
from meshd.config.model.replacement import selects_labels
from meshd.config.model.resource import NamedResource
from meshd.config.yaml.document import Document, Origin

INSTANCE_ROUTING: Final = "meshd.dev/instance-routing"
"""A gateway's label: ``true`` announces the ability for a pod, and any other value withdraws it for any gateway."""
_CONFIG_MAP: Final = "meshd-network-gateways"

Labels = Mapping[str, str]


def announcement_documents(gateways: Iterable[tuple[str, Labels, bool]], origin: Origin) -> tuple[Document, ...]:
    """The resource that gives the model the namespace, labels and ability of each registered gateway with a network."""
    texts = set()
    for namespace, labels, routes_instances in gateways:
        if labels.get(NETWORK):
            value = labels.get(INSTANCE_ROUTING, "true") if routes_instances else "false"
            texts.add(json.dumps([namespace, {**labels, INSTANCE_ROUTING: value}], sort_keys=True))
    if not texts:
        return ()
    data = Map({f"gateway-{number}": text for number, text in enumerate(sorted(texts))})
    document = Document.of(ConfigMap(data), _CONFIG_MAP, namespace=SYSTEM_NAMESPACES[-1], origin=origin)
    return (attrs.evolve(document, derived=True),)


def registered_announcements(
    config_maps: Iterable[Document], gateways: Sequence[NamedResource[Gateway]]
) -> tuple[tuple[str, bool], ...]:
    """The network and the ability of each registered east-west gateway. Other gateways have a network as callers."""
    document = next((each for each in config_maps if each.derived and each.name == _CONFIG_MAP), None)
    if document is None:
        return ()
    east_west = [each for each in gateways if _has_auto_passthrough(each.resource)]
    announcements = []
    for text in document.resource.data.values():
        namespace, labels = json.loads(text)
        owners = {gateway.namespace for gateway in east_west if _selects(gateway, labels)}
        if not owners:
            continue
        if labels[INSTANCE_ROUTING] != "true":
            announcements.append((labels[NETWORK], False))
        elif namespace in owners or namespace in SYSTEM_NAMESPACES:
            # A team's gateway with the same labels says nothing about the one that callers reach.
            announcements.append((labels[NETWORK], True))
    return tuple(announcements)


def _has_auto_passthrough(gateway: Gateway) -> bool:
    return any(each.tls is not None and each.tls.mode is ServerTLSmode.AUTO_PASSTHROUGH for each in gateway.servers)


def _selects(gateway: NamedResource[Gateway], labels: Labels) -> bool:
    if gateway.gateway_api:
        return GATEWAY_NAME in labels and gateway.annotations.get(GATEWAY_NAME) == labels[GATEWAY_NAME]
    return selects_labels(gateway.resource.selector.items(), labels)


def _pod_announcements(networks: Networks, backends: Endpoints) -> Iterator[tuple[str, bool]]:
    for network, cluster, service_key in networks.services:
        for _, pods in backends.get(service_key, ()):
            for pod in pods:
                if pod.cluster == cluster:
                    yield network, pod.labels.get(INSTANCE_ROUTING) == "true"


def with_announcements(networks: Networks, registered: Iterable[tuple[str, bool]], backends: Endpoints) -> Networks:
    """The networks with their values of ``by_instance`` and ``partly_announced``."""
    announcements = {*registered, *_pod_announcements(networks, backends)}
    announced = frozenset(network for network, is_able in announcements if is_able)
    partly = frozenset(network for network in announced if (network, False) in announcements)
    return attrs.evolve(networks, by_instance=announced - partly, partly_announced=partly) if announced else networks
