"""The proxies for which a configuration is written: those that run, are described, or are only selected. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

import attrs

from meshd.analysis.explain.config import Labels, MeshConfiguration, account_of, address_of, no_sidecar_reason
from meshd.analysis.explain.first_hop import gateway_names, is_gateway, named_gateway
from meshd.analysis.explain.request import ExplainRequest
from meshd.config.compiler.view import targets_of
from meshd.config.kinds.fields import UntypedResource, look_up_map
from meshd.config.model.discovery.workloads import INBOUND_PORT
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.yaml.document import Document

ASSUMED_PORT: Final = 8080
"""For an application without a Service. It counts as HTTP, to which all policies apply."""


def expected_proxies(config: MeshConfiguration) -> list[ProxyAttributes]:
    """At least one proxy for each workload and each selector. Files for plain machines describe no workloads."""
    proxies = _ProxyIndex()
    for proxy in config.proxies:
        proxies.add(proxy)
    for proxy in _described_proxies(config):
        if not proxies.has(proxy.namespace, proxy.labels):
            proxies.add(proxy)
    for gateway in config.mesh.gateways:
        _, name = gateway_names(gateway)
        proxy, _ = named_gateway(config, ExplainRequest(through=name))
        proxies.add(proxy)
    for service in config.mesh.services:
        if service.selector and not config.workloads_of(service):
            proxies.add(_assumed_proxy(config, service.namespace, service.selector))
    for document in config.documents:
        labels = _selector(document)
        # A resource of the root namespace selects in all namespaces.
        namespace = "" if document.namespace == config.mesh.root_namespace else document.namespace
        if labels is not None and not proxies.has(namespace, labels):
            proxies.add(_assumed_sidecar(config, document.namespace, labels))
    if not config.proxies:
        # Routes and DestinationRules take effect at callers, which need no resource.
        proxies.add(_assumed_sidecar(config, "default", ()))
    return [*proxies.labels]


class _ProxyIndex:
    def __init__(self) -> None:
        self.labels: dict[ProxyAttributes, frozenset[tuple[str, str]]] = {}
        self._groups: defaultdict[tuple[str, Labels], list[ProxyAttributes]] = defaultdict(list)

    def add(self, proxy: ProxyAttributes) -> None:
        self.labels[proxy] = frozenset(proxy.labels)
        for namespace in ("", proxy.namespace):
            self._groups[namespace, ()].append(proxy)
            for label in proxy.labels:
                self._groups[namespace, (label,)].append(proxy)

    def has(self, namespace: str, selector: Labels) -> bool:
        """Whether a proxy has these labels. The namespace "" means all."""
        groups = [self._groups[namespace, (label,)] for label in selector]
        candidates = min(groups, key=len, default=self._groups[namespace, ()])
        return any(self.labels[proxy].issuperset(selector) for proxy in candidates)


def _described_proxies(config: MeshConfiguration) -> Iterator[ProxyAttributes]:
    for workload in config.pods.everything:
        is_running = config.proxies and INBOUND_PORT in workload.annotations
        if workload.document is None or is_running:
            continue
        proxy = ProxyAttributes(
            namespace=workload.namespace,
            service_account=account_of(workload) or "default",
            name=workload.name,
            labels=workload.labels.items(),
            address=address_of(workload),
        )
        if is_gateway(config, dict(workload.labels)):
            yield attrs.evolve(proxy, kind=GATEWAY)
        elif not no_sidecar_reason(config, workload):
            yield proxy


def _assumed_proxy(config: MeshConfiguration, namespace: str, labels: Labels) -> ProxyAttributes:
    if is_gateway(config, dict(labels)):
        return ProxyAttributes(GATEWAY, namespace, labels=labels)
    return _assumed_sidecar(config, namespace, labels)


def _assumed_sidecar(config: MeshConfiguration, namespace: str, labels: Labels) -> ProxyAttributes:
    proxy = ProxyAttributes(namespace=namespace, labels=labels)
    if targets_of(config.mesh, proxy):
        return proxy
    return attrs.evolve(proxy, app_ports=(ASSUMED_PORT,), protocols=((ASSUMED_PORT, "http"),))


def _selector(document: Document) -> Labels | None:
    """The labels of the proxies that a resource configures; None if it configures none in this way."""
    resource = document.resource
    if not document.key.group.endswith(("istio.io", "meshd.dev")) or document.kind in {"Gateway", "ServiceEntry"}:
        return None
    if isinstance(resource, UntypedResource):
        labels = resource.get("spec", "workloadSelector", "labels") or resource.get("spec", "selector", "matchLabels")
        return tuple(look_up_map(labels).items())
    for field in ("selector", "workloadSelector"):
        if not hasattr(resource, field):
            continue
        selector = getattr(resource, field)
        labels = getattr(selector, "matchLabels", None) or getattr(selector, "labels", {})
        return tuple(labels.items())
    return None
