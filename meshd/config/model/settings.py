"""The MeshConfig in force, and the settings of one proxy after ProxyConfigs have changed its defaults. Pure.

Source: Istio's ``pilot/pkg/model/proxy_config.go``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.networking.proxies import ProxyConfig
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.resource import NamedResource
from meshd.config.yaml.document import Document

# The settings of the whole mesh, from the ConfigMap ``istio``.

ROOT_NAMESPACE: Final = "istio-system"
"""The default root namespace. It contains the mesh's configuration, and its policies apply to the whole mesh."""

CONFIG_MAP: Final = "istio"

_DEFAULTS: Final = MeshConfig()


def config_of(maps: Iterable[Document]) -> MeshConfig:
    """The mesh's settings, under the key ``mesh`` of the ConfigMap ``istio``; without it, Istio's defaults."""
    return settings_of(maps).mesh or _DEFAULTS


def settings_of(maps: Iterable[Document]) -> ConfigMap:
    """The ConfigMap; an empty one if it does not exist."""
    own = (each.resource for each in maps if each.name == CONFIG_MAP and each.namespace == ROOT_NAMESPACE)
    return next(own, ConfigMap())


# The settings of one proxy: ``defaultConfig`` with the changes of ProxyConfigs.


def settings_for(
    scope: ProxyAttributes, config: MeshConfig, others: Iterable[NamedResource[ProxyConfig]]
) -> MeshConfig:
    """The mesh's settings for one proxy.

    Args:
        scope: The proxy.
        config: The settings of the mesh.
        others: All ProxyConfigs, the oldest first. Their ``environmentVariables`` have the name ``proxyMetadata`` in
            ``defaultConfig``.
    """
    concerning = tuple(_concerning(scope, config.rootNamespace, tuple(others)))
    if not any(each.environmentVariables or each.concurrency is not None for each in concerning):
        return config
    metadata, concurrency = dict(config.defaultConfig.proxyMetadata), config.defaultConfig.concurrency
    for each in concerning:
        metadata |= each.environmentVariables
        concurrency = concurrency if each.concurrency is None else each.concurrency
    proxies = attrs.evolve(config.defaultConfig, proxyMetadata=Map(metadata), concurrency=concurrency)
    return attrs.evolve(config, defaultConfig=proxies)


def _concerning(
    scope: ProxyAttributes, root: str, others: tuple[NamedResource[ProxyConfig], ...]
) -> Iterator[ProxyConfig]:
    """The oldest ProxyConfig for the mesh, for the namespace and for the workload.

    The one with the highest priority is last.
    """
    labels = dict(scope.labels)
    for namespace in dict.fromkeys((root, scope.namespace)):
        yield from _first(each for each in others if each.namespace == namespace and not _selector(each))
    yield from _first(
        each
        for each in others
        if each.namespace == scope.namespace and _selector(each) and selects(_selector(each).items(), labels)
    )


def _selector(each: NamedResource[ProxyConfig]) -> Mapping[str, str]:
    selector = each.resource.selector
    return selector.matchLabels if selector is not None else Map()


def _first(found: Iterator[NamedResource[ProxyConfig]]) -> Iterator[ProxyConfig]:
    yield from (each.resource for each in (next(found, None),) if each is not None)
