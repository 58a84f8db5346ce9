"""Finds the ConfigMap and the load balancers of each controller of ingress-nginx. Pure.

A tenant can give any name and label to its ConfigMaps and pods. So only the mesh's settings and the IngressClass, which
belongs to no namespace, name the namespaces whose ConfigMaps count.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.config import IngressNginxController, MeshConfig
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.unsupported.parts import UnsupportedPart
from meshd.config.yaml.document import Document
from meshd.features.nginx.model.config_maps import PORT_MAP_NAME, belongs_to_controller

_RELEASE_NAMESPACE: Final = "meta.helm.sh/release-namespace"
_INSTANCE: Final = "app.kubernetes.io/instance"
_INTERNAL: Final = re.compile(
    r"[^/]+/(?:[\w-]*(?:internal|private-network)[\w-]*=(?!false|no|0\Z).+|[\w-]*(?:type|scheme)=(?:internal|intranet|private))",
    re.IGNORECASE,
)
"""``NAME=VALUE`` of the annotations with which clouds keep a load balancer inside their network."""


class ControllerMaps:
    """The ConfigMaps and the IngressClasses of a mesh."""

    def __init__(self, maps: Iterable[Document], classes: Iterable[Document], config: MeshConfig) -> None:
        assert config.ingressNginx is not None
        self._nginx = config.ingressNginx
        self._root = config.rootNamespace
        self._classes = {each.name: each for each in classes}
        self.by_name = {f"{each.namespace}/{each.name}": each for each in maps if isinstance(each.resource, ConfigMap)}
        """All ConfigMaps, by ``NAMESPACE/NAME``."""
        controller_maps = [each for each in self.by_name.values() if belongs_to_controller(each.name, each.labels)]
        named = {name for each in self._nginx.controllers() for name in (each.configMap, each.tcpServices)}
        controller_maps = [each for each in controller_maps if f"{each.namespace}/{each.name}" not in named]
        # The ConfigMaps for add-headers and proxy-set-headers have the labels of the controller, too.
        self._settings = [
            each
            for each in controller_maps
            if not PORT_MAP_NAME.fullmatch(each.name) and not each.name.endswith("headers")
        ]

    def candidates(self, controller: IngressNginxController) -> Sequence[Document]:
        """The ConfigMaps that could belong to a controller."""
        if controller.configMap:
            return [self.by_name[controller.configMap]] if controller.configMap in self.by_name else []
        trusted = self._trusted_namespaces(controller)
        services = [each for each in self._of_class(controller, self._settings) if each.namespace in trusted]
        if len(services) > 1:
            # Names such as nginx-internal-controller contain the class.
            word = f"-{controller.className.removeprefix('nginx-').removesuffix('-nginx')}-"
            services = [each for each in services if word in f"-{each.name}-"] or services
        return services

    def tcp_services(self, controller: IngressNginxController) -> Document | None:
        """The ConfigMap with the TCP ports. A gateway must not publish those of another, perhaps internal, controller."""
        if controller.tcpServices:
            return self.by_name.get(controller.tcpServices)
        maps = [each for each in self._port_maps("tcp") if self._may_have_ports_of(controller, each)]
        others = (each for each in self._nginx.controllers() if each != controller)
        is_certain = len(maps) == 1 and not any(self._may_have_ports_of(each, maps[0]) for each in others)
        return maps[0] if is_certain else None

    def _port_maps(self, protocol: str) -> Iterator[Document]:
        for each in self.by_name.values():
            if (match := PORT_MAP_NAME.fullmatch(each.name)) and match[1] == protocol and each.resource.data:
                has_usual_name = "nginx" in each.name or each.name.endswith("-services")
                if has_usual_name or belongs_to_controller(each.name, each.labels):
                    yield each

    def _may_have_ports_of(self, controller: IngressNginxController, ports: Document) -> bool:
        if controller.tcpServices:
            return self.by_name.get(controller.tcpServices) is ports
        if not self._of_class(controller, (ports,)):
            return False
        candidates = self.candidates(controller)
        neighbours = [
            each for each in self._settings if each.namespace == ports.namespace and each not in candidates[:1]
        ]
        if not candidates:
            return ports.namespace in self._trusted_namespaces(controller) and not neighbours
        if candidates[0].namespace != ports.namespace:
            return False
        # The chart gives both ConfigMaps the name of its release.
        if ports.name.endswith("-tcp") and candidates[0].name.endswith("-controller"):
            return candidates[0].name == f"{ports.name.removesuffix('-tcp')}-controller"
        return not neighbours

    def gateway_services(
        self, controller: IngressNginxController, services: Iterable[Document], gateway: Mapping[str, str]
    ) -> list[Document]:
        """The Services that select the gateway with these labels."""
        trusted = self._trusted_namespaces(controller)
        return [
            each for each in services if each.namespace in trusted and selects(gateway.items(), each.resource.selector)
        ]

    def _of_class(self, controller: IngressNginxController, documents: Iterable[Document]) -> list[Document]:
        """Helm gives the same label to the IngressClass and the other resources of a release."""
        maps = list(documents)
        instances = {name: each.labels.get(_INSTANCE) for name, each in self._classes.items()}
        instance = instances.get(controller.className)
        others = set(instances.values()) - {None}
        return [each for each in maps if instance and each.labels.get(_INSTANCE) == instance] or [
            each for each in maps if each.labels.get(_INSTANCE) not in others
        ]

    def _trusted_namespaces(self, controller: IngressNginxController) -> set[str]:
        trusted = {self._root, *self._nginx.controllerNamespaces, *self._nginx.gatewayNamespaces}
        document = self._classes.get(controller.className)
        if document is not None and _RELEASE_NAMESPACE in document.annotations:
            trusted.add(document.annotations[_RELEASE_NAMESPACE])
        return trusted

    def exposure(
        self, controller: IngressNginxController, services: Iterable[Document], gateway: Mapping[str, str]
    ) -> UnsupportedPart | None:
        """The unsupported part of each Ingress if its controller is internal, but its gateway may be public."""
        balancers = [each for each in services if each.resource.type == "LoadBalancer"]
        trusted = self._trusted_namespaces(controller)
        known = [each for each in balancers if each.namespace in trusted]
        of_class = self._of_class(controller, (each for each in known if belongs_to_controller(each.name, each.labels)))
        of_gateway = self.gateway_services(controller, known, gateway)
        is_public = not all(map(_is_internal, of_gateway))
        may_be_public = is_public or not (of_gateway or controller.gatewaySelector)
        if not (of_class and all(map(_is_internal, of_class)) and may_be_public):
            return None
        replacement = "a gateway with an internal load balancer (ingressNginx.otherControllers)"
        return UnsupportedPart(
            ("spec",), f"the internal load balancer of {of_class[0].key}", protects=is_public, alternative=replacement
        )

    def unused(self) -> Iterator[tuple[Document, UnsupportedPart]]:
        """The ConfigMaps of the controllers that have no effect, although their owners probably expect one."""
        for controller in self._nginx.controllers():
            trusted = self._trusted_namespaces(controller)
            for each in () if controller.configMap else self._of_class(controller, self._settings):
                if each.resource.data and each.namespace not in trusted:
                    feature = (
                        "this ConfigMap of ingress-nginx, because ingressNginx.controllerNamespaces lacks its namespace"
                    )
                    yield each, UnsupportedPart(("data",), feature, protects=False)
        served = [self.tcp_services(each) for each in self._nginx.controllers()]
        for each in self._port_maps("tcp"):
            if each not in served:
                feature = "these TCP ports without knowing their controller"
                replacement = f"ingressNginx.tcpServices: {each.namespace}/{each.name}"
                yield each, UnsupportedPart(("data",), feature, protects=False, alternative=replacement)
        for each in self._port_maps("udp"):
            feature, replacement = "the UDP ports of ingress-nginx (udp-services)", "a Service of the type LoadBalancer"
            yield each, UnsupportedPart(("data",), feature, protects=False, alternative=replacement)


def _is_internal(service: Document) -> bool:
    return any(_INTERNAL.fullmatch(f"{name}={value}") for name, value in service.annotations.items())
