"""The MeshConfig in force, and the settings of one proxy after ProxyConfigs have changed its defaults. Pure.

Source: Istio's ``pilot/pkg/model/proxy_config.go``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import reduce
from itertools import islice
from typing import Final

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.mesh.proxy_config import ForwardClientCertDetails, ProxyProtocolConfiguration, Topology
from meshd.config.kinds.networking.proxies import ProxyConfig
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.replacement import (
    replaced_namespace,
    selects_labels,
)
from meshd.config.model.resource import NamedResource, selector_labels
from meshd.config.yaml.document import Document
from meshd.protocol.messages.proxy import GatewayTopology
from meshd.protocol.snapshot.variables import merge_variables

ROOT_NAMESPACE: Final = "istio-system"
"""The default root namespace. It contains the mesh's configuration, and its policies apply to the whole mesh."""

CONFIG_MAP: Final = "istio"

_DEFAULTS: Final = MeshConfig()


def config_of(maps: Iterable[Document]) -> MeshConfig:
    """The mesh's settings, under the key ``mesh`` of the ConfigMap ``istio``; without it, Istio's defaults."""
    return settings_of(maps).mesh or _DEFAULTS


def settings_of(maps: Iterable[Document]) -> ConfigMap:
    """The ConfigMap; an empty one if it does not exist."""
    mesh_maps = (each.resource for each in maps if each.name == CONFIG_MAP and each.namespace == ROOT_NAMESPACE)
    return next(mesh_maps, ConfigMap())


def settings_for(
    scope: ProxyAttributes, config: MeshConfig, proxy_configs: Iterable[NamedResource[ProxyConfig]]
) -> MeshConfig:
    """The mesh's settings for one proxy.

    Args:
        scope: The proxy.
        config: The settings of the mesh.
        proxy_configs: All ProxyConfigs, the oldest first. Their ``environmentVariables`` have the name ``proxyMetadata`` in
            ``defaultConfig``.
    """
    if scope.topology is not None:
        topology = _merge_topology(config.defaultConfig.gatewayTopology or Topology(), scope.topology)
        config = attrs.evolve(config, defaultConfig=attrs.evolve(config.defaultConfig, gatewayTopology=topology))
    applicable = tuple(_applicable_configs(scope, config.rootNamespace, tuple(proxy_configs)))
    if not any(each.environmentVariables or each.concurrency is not None for each in applicable):
        return config
    metadata, concurrency = dict(config.defaultConfig.proxyMetadata), config.defaultConfig.concurrency
    for each in applicable:
        metadata = merge_variables(metadata, each.environmentVariables)
        concurrency = concurrency if each.concurrency is None else each.concurrency
    proxies = attrs.evolve(config.defaultConfig, proxyMetadata=Map(metadata), concurrency=concurrency)
    return attrs.evolve(config, defaultConfig=proxies)


def _merge_topology(default: Topology, own: GatewayTopology) -> Topology:
    has_header = default.proxyProtocol is not None if own.proxy_protocol is None else own.proxy_protocol
    return Topology(
        default.numTrustedProxies if own.trusted_proxies is None else own.trusted_proxies,
        ForwardClientCertDetails(own.client_cert or default.forwardClientCertDetails),
        ProxyProtocolConfiguration() if has_header else None,
    )


def concurrency_values(
    config: MeshConfig, proxy_configs: Iterable[NamedResource[ProxyConfig]]
) -> tuple[tuple[str, Mapping[str, str], int], ...]:
    """Each value of ``concurrency`` with its namespace ("" for all) and its selector, the highest priority first."""
    values = [
        ("" if each.namespace == config.rootNamespace and not labels else each.namespace, labels, value)
        for each in proxy_configs
        if (value := each.resource.concurrency) is not None
        for labels in (selector_labels(each.resource),)
    ]
    values.sort(key=lambda each: (not each[1], not each[0]))
    default = config.defaultConfig.concurrency
    return tuple(values) if default is None else (*values, ("", Map(), default))


@attrs.frozen
class ProxyVariables:
    """Finds the environment variables that ProxyConfigs give to a workload."""

    root: str
    proxy_configs: tuple[NamedResource[ProxyConfig], ...]

    def __call__(self, namespace: str, labels: Mapping[str, str]) -> dict[str, str]:
        """The variables of a workload."""
        scope = ProxyAttributes(namespace=namespace, labels=labels.items())
        configs = _applicable_configs(scope, self.root, self.proxy_configs)
        return reduce(merge_variables, (each.environmentVariables for each in configs), dict[str, str]())


def _applicable_configs(
    scope: ProxyAttributes, root: str, proxy_configs: tuple[NamedResource[ProxyConfig], ...]
) -> Iterator[ProxyConfig]:
    """The oldest ProxyConfig for the mesh, for the namespace and for the workload.

    The one with the highest priority is last. A selector in the root namespace counts for a workload that no
    ProxyConfig of its own namespace selects.
    """
    labels = dict(scope.labels)
    configs = [(each.namespace, selector_labels(each.resource), each.resource) for each in proxy_configs]
    own = (replaced_namespace(scope.namespace, labels), scope.namespace)
    for namespace in dict.fromkeys((root, *own)):
        yield from islice((each for owner, selector, each in configs if owner == namespace and not selector), 1)
    selecting = [
        (owner, each) for owner, selector, each in configs if selector and selects_labels(selector.items(), labels)
    ]
    in_namespace = [each for owner, each in selecting if owner in own]
    in_root = [each for owner, each in selecting if owner == root]
    yield from (in_namespace or in_root)[:1]
