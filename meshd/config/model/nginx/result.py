"""The parts of the converted Ingresses that Istio's resources cannot express. Pure values."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence

import attrs

from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.resource import NamedResource
from meshd.config.model.unsupported.parts import UnsupportedPart
from meshd.config.yaml.document import Document
from meshd.grouping import grouped
from meshd.protocol.snapshot.cluster import Balancing, UpstreamTls
from meshd.units import KIB


@attrs.frozen
class Backend:
    """The settings of an Ingress for connections. They do not affect other callers, so they get their own cluster."""

    connect_timeout: float = 0.0
    """0.0 for the default."""
    http2: bool = False
    tls: UpstreamTls | None = None
    balancing: Balancing | None = None
    hashed: bool = False
    max_response_head: int = 4 * KIB
    """Bytes (``proxy-buffer-size``)."""
    sends_proxy_header: bool = attrs.field(default=False, repr=False)

    @property
    def subset(self) -> str:
        """The subset in the name of the cluster."""
        if self.sends_proxy_header:
            return f"{attrs.evolve(self, sends_proxy_header=False).subset}-proxy"
        return "nginx" if self == Backend() else f"nginx-{hashlib.sha256(repr(self).encode()).hexdigest()[:16]}"


@attrs.frozen
class NginxIngresses:
    """The additions to the mesh."""

    backends: Mapping[str, Backend] = attrs.field(factory=dict)
    """By their subset."""
    unsupported: Mapping[tuple[str, str], tuple[UnsupportedPart, ...]] = attrs.field(factory=dict)
    """By the namespace and the name of the Ingress."""
    controller_unsupported: Mapping[tuple[str, str], tuple[UnsupportedPart, ...]] = attrs.field(factory=dict)
    """By the namespace and the name of the controller's ConfigMap."""


@attrs.frozen
class Conversion:
    """The result for some or all Ingresses. ``secrets`` has the form of ``Mesh.gateway_secrets``."""

    virtual_services: tuple[NamedResource[VirtualService], ...] = ()
    gateways: tuple[NamedResource[Gateway], ...] = ()
    secrets: frozenset[tuple[str, str]] = frozenset()
    additions: NginxIngresses = NginxIngresses()

    @staticmethod
    def of_unsupported(document: Document, *parts: UnsupportedPart) -> Conversion:
        """The result that has only the unsupported parts of a ConfigMap."""
        return Conversion(additions=NginxIngresses(controller_unsupported={(document.namespace, document.name): parts}))

    @staticmethod
    def join(parts: Sequence[Conversion]) -> Conversion:
        """The sum of the results for different Ingresses."""
        additions = [each.additions for each in parts]
        of_maps = grouped(
            (key, part) for each in additions for key, values in each.controller_unsupported.items() for part in values
        )
        return Conversion(
            tuple([item for each in parts for item in each.virtual_services]),
            tuple([item for each in parts for item in each.gateways]),
            frozenset[tuple[str, str]]().union(*[each.secrets for each in parts]),
            NginxIngresses(
                {name: backend for each in additions for name, backend in each.backends.items()},
                {key: values for each in additions for key, values in each.unsupported.items()},
                {key: tuple(dict.fromkeys(values)) for key, values in of_maps.items()},
            ),
        )
