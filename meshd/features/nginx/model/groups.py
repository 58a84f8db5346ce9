"""Converts all Ingresses of ingress-nginx, and after a change only the groups of hosts that it affects. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from operator import attrgetter

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.kinds.mesh.config import IngressNginxController, MeshConfig
from meshd.config.model.discovery.services import Service, ingress_services
from meshd.config.model.ingresses import Conversion
from meshd.config.model.routing.ingress import IngressClasses, controllers, gateway_selector, nginx_controller
from meshd.config.model.unsupported.parts import UnsupportedPart
from meshd.config.yaml.document import Document
from meshd.features.nginx.model.annotations import Annotations
from meshd.features.nginx.model.backends import Services
from meshd.features.nginx.model.classes import ControllerMaps
from meshd.features.nginx.model.controller import Controller, read_controller
from meshd.features.nginx.model.conversion import ClassContext, HostGroup, consulted_names, served_names
from meshd.features.nginx.model.hosts import ANY_HOST
from meshd.features.nginx.model.rules import Rule
from meshd.features.nginx.model.settings import read_settings
from meshd.features.nginx.model.tcp_services import convert_tcp_services
from meshd.incremental.dataflow import Dataflow, Index, MemberStep, Step, TrackedMapping
from meshd.incremental.lists import ListMapper


class NginxConverter:
    """Follows the documents of a mesh. It must not be used after an exception."""

    def __init__(self) -> None:
        self._classes: dict[str, _ClassSteps] = {}

    def convert(
        self,
        documents: Sequence[Document],
        kinds: Mapping[str, Sequence[Document]],
        services: Sequence[Service],
        config: MeshConfig,
        lists: ListMapper,
    ) -> Conversion:
        """Convert the Ingresses of all controllers.

        Args:
            documents: Ingresses and IngressClasses, the oldest first.
            kinds: The ConfigMaps, Secrets and Services, by their kind.
            services: The services of the mesh.
            config: The mesh's settings.
            lists: The results for the last mesh.
        """
        assert config.ingressNginx is not None
        class_documents = [each for each in documents if each.kind == "IngressClass"]
        maps = ControllerMaps(kinds.get("ConfigMap", ()), class_documents, config)
        classes = controllers(class_documents)
        by_host = ingress_services(services)
        secrets = dict(lists.map("certificates", _has_certificate, kinds.get("Secret", ())))
        earlier, self._classes = self._classes, {}
        parts: list[Conversion] = []
        for spec in config.ingressNginx.controllers():
            controller, selector = read_controller(spec, maps), _selector(spec, config)
            inputs = _ClassInputs(controller, config, classes, maps.exposure(spec, kinds.get("Service", ()), selector))
            steps = earlier.get(spec.className)
            steps = self._classes[spec.className] = steps if steps and steps.inputs == inputs else _ClassSteps(inputs)
            parts.append(
                Conversion.of_unsupported(controller.settings.document, *dict(controller.settings.unsupported()))
            )
            parts += steps.update(documents, by_host, secrets, maps.by_name)
            if (ports := maps.tcp_services(spec)) is not None:
                gateway_services = maps.gateway_services(spec, kinds.get("Service", ()), selector)
                parts.append(
                    convert_tcp_services(ports, steps.context, gateway_services, steps.stream_snippets.get(None))
                )
        parts += (Conversion.of_unsupported(document, part) for document, part in maps.unused())
        return Conversion.join(parts)


def _has_certificate(document: Document) -> tuple[str, bool]:
    """An item of ``Secrets``."""
    secret = document.resource
    has_key = any(key in secret.data or key in secret.stringData for key in ("tls.crt", "cert"))
    return document.qualified_name, has_key


def _selector(spec: IngressNginxController, config: MeshConfig) -> Map[str, str]:
    return Map({"istio": spec.gatewaySelector}) if spec.gatewaySelector else gateway_selector(config)


def _comparable(controller: Controller) -> object:
    fields = attrs.asdict(controller, recurse=False) | {"maps": None, "settings": controller.settings.document}
    return fields, list(controller.settings.unsupported())


@attrs.frozen
class _ClassInputs:
    """The data on which all Ingresses of a class depend."""

    controller: Controller = attrs.field(eq=_comparable)
    config: MeshConfig
    classes: IngressClasses
    exposure: UnsupportedPart | None


@attrs.frozen(eq=False)
class _Ingress:
    document: Document
    names: Sequence[str]
    """Its ``served_names``, sorted."""


@attrs.frozen
class _GroupResult:
    name: str
    conversion: Conversion
    oldest: Document | None
    age_key: tuple[str, ...]
    has_tls: bool


class _ClassSteps:
    """The conversion for one controller. A group has the key of its first host name in alphabetical order."""

    def __init__(self, inputs: _ClassInputs) -> None:
        assert inputs.config.ingressNginx is not None
        self.inputs, spec = inputs, inputs.controller.spec
        self._dataflow = flow = Dataflow()
        self._services, self._secrets = TrackedMapping[str, Service](flow), TrackedMapping[str, bool](flow)
        self._maps = TrackedMapping[str, Document](flow)
        self.context = ClassContext(
            attrs.evolve(inputs.controller, maps=self._maps),
            Services(self._services.get, allows_external_names=not spec.disableSvcExternalName),
            self._secrets,
            _selector(spec, inputs.config),
            inputs.config.ingressNginx.gatewayNamespaces,
            inputs.exposure,
        )
        self._read = MemberStep(flow, self._read_ingress)
        self._consulted: Index[str, Document] = Index(flow, Step(flow, self._select_shared))
        self._shared: Index[str, str] = Index(flow, Step(flow, self._share_group))
        Step(flow, self._share_rules).stale[ANY_HOST] = None
        self._by_name: Index[str, _Ingress] = Index(flow, Step(flow, self._convert_group))
        self._groups: Index[str, HostGroup] = Index(flow)
        self._rules: Index[str, list[Rule]] = Index(flow)
        self._results: Index[None, _GroupResult] = Index(flow)
        self.stream_snippets: Index[None, Annotations] = Index(flow)
        """The Ingresses that have one."""

    def update(
        self,
        documents: Sequence[Document],
        services: Mapping[str, Service],
        secrets: Mapping[str, bool],
        maps: Mapping[str, Document],
    ) -> list[Conversion]:
        """The results for all groups, and that for unknown hosts."""
        self._read.follow(documents)
        self._services.follow(services)
        self._secrets.follow(secrets)
        self._maps.follow(maps)
        self._dataflow.run()
        results = sorted(self._results.get(None), key=attrgetter("name"))
        conversions = [each.conversion for each in results]
        first = min(filter(attrgetter("age_key"), results), key=attrgetter("age_key"), default=None)
        if first is not None and first.oldest is not None:
            has_tls = any(map(attrgetter("has_tls"), results))
            conversions.append(self._group_of((first.oldest,)).convert_unknown_hosts(has_tls=has_tls))
        return conversions

    def _read_ingress(self, document: Document) -> None:
        inputs, controller = self.inputs, self.context.controller
        if document.kind != "Ingress":
            return
        if nginx_controller(document, inputs.classes, inputs.config) != controller.spec:
            return
        settings = read_settings(document, attrs.evolve(controller, settings=controller.settings.copy()))
        ingress = _Ingress(document, sorted(served_names(settings)))
        for name in ingress.names:
            self._by_name.put(name, ingress)
        for name in consulted_names(settings):
            self._consulted.put(name, document)
        if controller.allows_snippets and settings.annotations.peek("stream-snippet"):
            self.stream_snippets.put(None, settings.annotations)

    def _members(self, name: str, first_name: str = "") -> list[Document]:
        """The Ingresses of a name's group, the oldest first; none if the group has a name before ``first_name``."""
        pending, names, members = [name], {name}, set[_Ingress]()
        while pending:
            for each in self._by_name.get(pending.pop()):
                if each.names[0] < first_name:
                    return []
                if each not in members:
                    members.add(each)
                    pending += [other for other in each.names if other not in names]
                    names.update(each.names)
        return sorted((each.document for each in members), key=attrgetter("age_key"))

    def _group_of(self, documents: Iterable[Document]) -> HostGroup:
        return HostGroup(documents, self.context, self._groups.one)

    def _select_shared(self, name: str) -> None:
        """A step of its own, so that a further reader of a group does not replace the group for all its readers."""
        if self._consulted.get(name):
            self._shared.put(name, name)

    def _share_group(self, name: str) -> None:
        if self._shared.get(name) and (documents := self._members(name)):
            self._groups.put(name, self._group_of(documents))

    def _share_rules(self, name: str) -> None:
        if self._shared.get(name):
            self._rules.put(name, self._group_of(self._members(name)).rules_for_all_hosts())

    def _convert_group(self, name: str) -> None:
        if documents := self._members(name, first_name=name):
            group = self._group_of(documents)
            conversion, oldest = group.convert(lambda: self._rules.one(ANY_HOST) or []), group.oldest
            has_tls = any(server.tls for each in conversion.gateways for server in each.resource.servers)
            self._results.put(None, _GroupResult(name, conversion, oldest, oldest.age_key if oldest else (), has_tls))
