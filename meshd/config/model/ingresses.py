"""The converted Ingresses of ingress-nginx (``features/nginx/``), as the mesh keeps them. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Protocol

import attrs

from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.discovery.services import Service
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.ingress import controllers, nginx_controller
from meshd.config.model.unsupported.parts import UnsupportedPart
from meshd.config.yaml.document import Document
from meshd.grouping import grouped
from meshd.incremental.lists import ListMapper


@attrs.frozen
class NginxIngresses:
    """The additions to the mesh."""

    backends: Mapping[str, Any] = attrs.field(factory=dict)
    """The settings of clusters, by their subset. Only the feature reads the values."""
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


class Converter(Protocol):
    """Follows the documents of a mesh."""

    def convert(
        self,
        documents: Sequence[Document],
        kinds: Mapping[str, Sequence[Document]],
        services: Sequence[Service],
        config: MeshConfig,
        lists: ListMapper,
    ) -> Conversion:
        """Convert the Ingresses and IngressClasses in ``documents``."""
        ...


def unserved_ingresses(documents: Sequence[Document], config: MeshConfig) -> Conversion:
    """The result without the feature. No gateway serves these Ingresses, because none could enforce their protections."""
    classes = controllers(document for document in documents if document.kind == "IngressClass")
    unsupported: dict[tuple[str, str], tuple[UnsupportedPart, ...]] = {}
    for document in documents:
        if document.kind == "Ingress" and nginx_controller(document, classes, config) is not None:
            unsupported[document.namespace, document.name] = (
                UnsupportedPart(("spec",), "the Ingress (the feature `nginx` is missing)"),
            )
    return Conversion(additions=NginxIngresses(unsupported=unsupported))
