"""Lists the references of all resources of one revision, and resolves them. Pure.

The analyzers report only what is missing. A comparison also needs what is there, and the references that no analyzer
can check in incomplete files, such as the principals of a policy.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import product
from typing import Any, Final, NamedTuple

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.fields import (
    has_variable,
    ingress_backends,
    ingress_secrets,
)
from meshd.analysis.analyzers.index import destinations, tls_blocks, zero_weight_ids
from meshd.analysis.analyzers.istio.destination_rules import UNKNOWN_HOST
from meshd.analysis.analyzers.istio.gateways import credential_names
from meshd.analysis.analyzers.istio.virtual_services import NOT_FOUND, gateway_key
from meshd.analysis.analyzers.meshd.certificates import GATEWAY_CERTIFICATE_UNUSABLE, certificate_refs, frontend_ca_refs
from meshd.analysis.analyzers.meshd.egress import KEY_MISSING
from meshd.analysis.analyzers.meshd.gateway_api import NOT_ATTACHED, NOT_REACHABLE, ROUTE_KINDS, route_backends
from meshd.analysis.analyzers.meshd.ingress import NO_CLASS, is_for_nginx
from meshd.analysis.analyzers.meshd.policies import workload_selector
from meshd.analysis.analyzers.meshd.secrets import ENTRIES_MISSING
from meshd.analysis.comparison.inventory import Definition, Inventory, SubsetDefinition
from meshd.analysis.comparison.listeners import accepts, hosts_of
from meshd.analysis.comparison.sources import Source, provider_key
from meshd.analysis.repository.absence import has_namespace
from meshd.analysis.repository.nearest import nearest_paths
from meshd.config.extensions.access_list import AccessList
from meshd.config.extensions.egress_policy import EgressPolicy
from meshd.config.extensions.password import Password
from meshd.config.kinds.fields import look_up, look_up_list
from meshd.config.kinds.gateway_api import gateway as gateway_api
from meshd.config.kinds.gateway_api.references import ParentReference
from meshd.config.kinds.kubernetes import Service
from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.kinds.networking.virtual_service import Destination, VirtualService
from meshd.config.kinds.problems import Level, with_paths
from meshd.config.kinds.registry import CORE, INGRESS
from meshd.config.kinds.security import AuthorizationPolicy
from meshd.config.model.callers import named_callers
from meshd.config.model.codes import Code
from meshd.config.model.discovery.kubernetes import known_workload, labels_text, service_account_of
from meshd.config.model.findings import Finding
from meshd.config.model.gateway_api.routes import is_gateway_parent
from meshd.config.model.hosts import MESH, is_wildcard, namespace_of, resolve, service_host
from meshd.config.model.resource import target_refs
from meshd.config.yaml.document import Document, Key, Origin, Path
from meshd.grouping import grouped

_NGINX_ANNOTATION: Final = re.compile(r"nginx\.ingress\.kubernetes\.io/(auth|auth-tls|proxy-ssl)-secret")


class Target(NamedTuple):
    """What a reference names. ``text`` is the same for all references to it: ``the Secret shop/tls``."""

    kind: str
    text: str


@attrs.frozen
class Reference:
    """One field that names something else."""

    resource: Key
    place: str
    """That of the resource's ``Source``."""
    origins: tuple[Origin, Origin]
    """The positions of the field's value and of its key. An analyzer's finding about it has one of them."""
    code: str
    """The code that the analyzers use for such a reference, so that one suppression hides both findings."""
    target: Target
    defined_in: frozenset[str]
    """The places that define the target. It is empty if the reference does not resolve."""
    definitions: frozenset[Key]
    """The resources there that define it."""
    assumes_namespace: bool = False
    """Whether it names a Gateway in a namespace, and resolves only because a Gateway with this name has none."""
    rule: str = ""
    """The requests that the field's rule matches. It is the same if the rule moves, and "" outside of rules."""
    level: Level = Level.ERROR
    """That of the finding if it breaks."""


def references_of(
    sources: Sequence[Source], contexts: Sequence[AnalyzerContext], findings: Iterable[Finding]
) -> Iterator[Reference]:
    """All references of one revision. The contexts and findings are those of its analysis."""
    providers = {provider.name for context in contexts for provider in context.mesh.config.extensionProviders}
    settings = Source("", other_keys=frozenset(map(provider_key, providers)))
    inventory = Inventory((*sources, settings))
    unattached = {finding.origin for finding in findings if finding.code == NOT_ATTACHED.code and not finding.missing}
    for source in sources:
        for document in source.documents:
            if not document.derived:
                yield from _Resolver(document, source, inventory, contexts[0], unattached).references()


@attrs.frozen
class _Resolver:
    """The references of one resource."""

    _document: Document
    _source: Source
    _inventory: Inventory
    _context: AnalyzerContext
    _unattached: Collection[Origin]
    """The positions of the parents that do not accept their route."""

    def references(self) -> Iterator[Reference]:
        document = self._document
        yield from self._selector()
        yield from self._policy_targets()
        match document.resource:
            case VirtualService():
                yield from self._virtual_service()
            case Service():
                yield from self._endpoints()
                yield from self._target_ports()
            case DestinationRule():
                yield from self._destination_rule()
            case Gateway():
                yield from self._istio_gateway()
            case gateway_api.Gateway() | gateway_api.ListenerSet():
                yield from self._gateway()
            case AuthorizationPolicy():
                yield from self._authorization_policy()
            case Password(secret=secret) | AccessList(secret=secret) if secret:
                yield self._named(("spec", "secret"), "Secret", None, secret, ENTRIES_MISSING)
            case EgressPolicy(keys=keys):
                for path, key in with_paths(keys, "spec", "keys"):
                    yield self._named((*path, "secret"), "Secret", None, key.secret, KEY_MISSING)
            case route if isinstance(route, ROUTE_KINDS):
                yield from self._route()
            case _ if (document.key.group, document.kind) == (INGRESS, "Ingress"):
                yield from self._ingress()
            case _:
                yield from self._workload()

    def _reference(self, path: Path, target: Target, found: Iterable[Definition], code: Code = NOT_FOUND) -> Reference:
        document, definitions = self._document, list(found)
        return Reference(
            document.key,
            self._source.place,
            (document.origin_of(path, value=True), document.origin_of(path)),
            code.code,
            target,
            frozenset(definition.source.place for definition in definitions),
            frozenset(definition.key for definition in definitions),
            rule=_rule_of(document, path),
        )

    @property
    def _own_namespace(self) -> str | None:
        """The namespace of a name without one; None if it can be any."""
        return self._document.namespace if has_namespace(self._document) else None

    def _named(self, path: Path, kind: str, namespace: str | None, name: str, code: Code = NOT_FOUND) -> Reference:
        """A reference by kind and name. ``namespace`` is None or "" if it names none."""
        target = Target(kind, f"the {kind} {namespace or self._document.namespace}/{name}")
        return self._reference(path, target, self._inventory.named(kind, namespace or self._own_namespace, name), code)

    def _global(self, path: Path, kind: str, name: str, code: Code = NOT_FOUND) -> Reference:
        """A reference to something without a namespace."""
        return self._reference(path, Target(kind, f"the {kind} {name}"), self._inventory.named(kind, None, name), code)

    def _service(
        self, paths: tuple[Path, Path], written: str, port: int | str | None, code: Code = NOT_FOUND
    ) -> Iterator[Reference]:
        """The references to a host and, if it exists, to its port. ``paths`` has the field of each."""
        host = resolve(written, self._document.namespace)
        found = self._inventory.services(host, in_any_namespace=self._is_anywhere(written))
        reference = self._reference(paths[0], Target("service", f"the service {host}"), found, code)
        yield reference
        if port is not None and reference.defined_in:
            by_target = self._document.kind == "Ingress" and is_for_nginx(self._context, self._document)
            nearest = _nearest_copies(self._source.place, found)
            with_port = (definition for definition in nearest if _has_port(definition, port, by_target=by_target))
            yield self._reference(paths[1], Target("port", f"port {port} of {host}"), with_port, code)

    def _is_anywhere(self, written_host: str) -> bool:
        return "." not in written_host and self._own_namespace is None

    def _virtual_service(self) -> Iterator[Reference]:
        namespace, service = self._document.namespace, self._document.resource
        unweighted = zero_weight_ids(service)
        for path, destination in destinations(service):
            if id(destination) in unweighted:
                continue
            port = destination.port.number if destination.port else None
            yield from self._service(((*path, "host"), (*path, "port", "number")), destination.host, port)
            if destination.subset:
                yield from self._subset((*path, "subset"), destination)
        parents = _gateway_parents(with_paths(service.gateways, "spec", "gateways"), namespace)
        for path, parent in (*parents, *_gateway_parents(_match_gateways(service), namespace)):
            yield self._parent(path, parent, NOT_FOUND)
        yield from self._hosts(parents, NOT_FOUND) if parents else self._hosts_without_gateway()
        for path, route in with_paths(service.http, "spec", "http"):
            if delegate := route.delegate:
                yield self._named((*path, "delegate"), "VirtualService", delegate.namespace, delegate.name)

    def _subset(self, path: Path, destination: Destination) -> Iterator[Reference]:
        """The references to a subset and to its workloads."""
        host, is_anywhere = resolve(destination.host, self._document.namespace), self._is_anywhere(destination.host)
        subsets = self._inventory.subsets(host, destination.subset, in_any_namespace=is_anywhere)
        text = f'the subset "{destination.subset}" of {host}'
        yield self._reference(path, Target("subset", text), (subset.rule for subset in subsets))
        services = self._inventory.services(host, in_any_namespace=is_anywhere)
        namespace = None if is_anywhere else namespace_of(host)
        selectors = _subset_selectors(subsets, services)
        found = (workload for labels in selectors for workload in self._inventory.workloads(namespace, labels))
        yield self._reference(path, Target("workload", f"a workload in {text}"), found)

    def _gateways(self, parent: ParentReference) -> list[Definition]:
        route = self._document
        # A route is seldom installed in the namespace of a Gateway that has one, so its own namespace counts as known.
        named = self._inventory.named(parent.kind, parent.namespace or route.namespace, parent.name)
        # Istio and the Gateway API both have the kind Gateway, and a route uses only that of its own API.
        return [definition for definition in named if definition.key.group == route.key.group]

    def _parent(self, path: Path, parent: ParentReference, code: Code) -> Reference:
        """The reference to a Gateway or a ListenerSet."""
        namespace, found = parent.namespace or self._document.namespace, self._gateways(parent)
        gateway = Target(parent.kind, f"the {parent.kind} {namespace}/{parent.name}")
        is_assumed = bool(found) and all(definition.key.namespace != namespace for definition in found)
        return attrs.evolve(self._reference(path, gateway, found, code), assumes_namespace=is_assumed)

    def _accepting(self, path: Path, parent: ParentReference, host: str) -> list[Definition]:
        """The definitions of a parent that serve a host of this route."""
        route = self._document
        # Only the analyzers know whether a listener selects the route's namespace by its labels.
        if route.origin_of(path) in self._unattached or route.origin_of(path, value=True) in self._unattached:
            return []
        return [found for found in self._gateways(parent) if accepts(found.document, route, parent, host)]

    def _attachment(self, path: Path, parent: ParentReference) -> Iterator[Reference]:
        """The references to a parent of the Gateway API and, if it exists, to a listener that accepts this route."""
        gateway = self._parent(path, parent, NOT_ATTACHED)
        yield gateway
        if gateway.defined_in:
            section = f' "{parent.sectionName}"' if parent.sectionName else ""
            target = Target(
                "listener", f"a listener{section} of {gateway.target.text} that accepts {self._document.key}"
            )
            found = (each for host in hosts_of(self._document) for each in self._accepting(path, parent, host))
            yield self._reference(path, target, found, NOT_ATTACHED)

    def _hosts(self, parents: Sequence[tuple[Path, ParentReference]], code: Code) -> Iterator[Reference]:
        """Each host of a route needs one of its gateways, not all of them."""
        if not any(self._gateways(parent) for _, parent in parents):
            return
        # A gateway that serves no host is the likely cause, and its field then gets only one finding.
        unused = (path for path, parent in parents if not self._accepting(path, parent, "*"))
        field = next(unused, parents[0][0])
        for host in hosts_of(self._document):
            found = (each for path, parent in parents for each in self._accepting(path, parent, host))
            yield self._reference(field, self._host_target(host), found, code)

    def _hosts_without_gateway(self) -> Iterator[Reference]:
        """A VirtualService without gateways still needs one for a host that would get only 404 there."""
        for host in hosts_of(self._document):
            if host in self._inventory.hosts_without_route:
                yield self._reference(("spec", "gateways"), self._host_target(host), ())

    def _host_target(self, host: str) -> Target:
        return Target("host", f"a gateway that serves the host {host} with {self._document.key}")

    def _route(self) -> Iterator[Reference]:
        document = self._document
        gateways: list[tuple[Path, ParentReference]] = []
        for path, parent in with_paths(document.resource.parentRefs, "spec", "parentRefs"):
            if is_gateway_parent(parent):
                gateways.append((path, parent))
                yield from self._attachment(path, parent)
            elif parent.kind == "Service":
                yield from self._service((path, path), _written_host(parent), parent.port, NOT_ATTACHED)
        yield from self._hosts(gateways, NOT_ATTACHED)
        for path, backend in route_backends(document):
            if backend.kind == "Hostname":
                yield from self._service((path, path), backend.name, backend.port, NOT_REACHABLE)
            elif backend.kind == "Service" and backend.group in {"", "core"}:
                yield from self._service((path, path), _written_host(backend), backend.port, NOT_REACHABLE)
                if gateways:
                    yield from self._grant(path, backend, NOT_REACHABLE)

    def _grant(self, path: Path, reference: Any, code: Code) -> Iterator[Reference]:
        """A reference to another namespace needs a ReferenceGrant there."""
        referrer = self._document.key
        if reference.namespace and self._own_namespace not in {None, reference.namespace}:
            key = Key(CORE, reference.kind, reference.namespace, reference.name)
            target = Target("grant", f"a ReferenceGrant that lets {referrer} refer to {key}")
            yield self._reference(path, target, self._inventory.grants(referrer, key), code)

    def _ingress(self) -> Iterator[Reference]:
        document = self._document
        for backend in ingress_backends(document):
            yield from self._service((backend.path, backend.path), backend.service, backend.port, NOT_REACHABLE)
        for path, name in ingress_secrets(document):
            # Istio reads it in the namespace of the gateway, and other controllers in that of the Ingress.
            found = self._inventory.named("Secret", self._own_namespace, name)
            if not is_for_nginx(self._context, document):
                found += self._inventory.named("Secret", self._context.mesh.root_namespace, name)
            yield self._reference(path, Target("Secret", f"the Secret {document.namespace}/{name}"), found)
        for annotation, value in document.annotations.items():
            if value and _NGINX_ANNOTATION.fullmatch(annotation):
                namespace, _, name = value.strip().rpartition("/")
                yield self._named(("metadata", "annotations", annotation), "Secret", namespace, name)
        if class_name := document.resource.get("spec", "ingressClassName"):
            yield self._global(("spec", "ingressClassName"), "IngressClass", str(class_name), NO_CLASS)

    def _destination_rule(self) -> Iterator[Reference]:
        rule = self._document.resource
        if not is_wildcard(rule.host):
            yield from self._service((("spec", "host"), ()), rule.host, None, UNKNOWN_HOST)
        for path, tls, _ in tls_blocks(rule):
            if tls.credentialName:
                yield self._credential((*path, "credentialName"), tls.credentialName, [None])
            if tls.caCertCredentialName and "://" not in tls.caCertCredentialName:
                yield self._credential((*path, "caCertCredentialName"), tls.caCertCredentialName, [None])

    def _istio_gateway(self) -> Iterator[Reference]:
        gateway = self._document.resource
        workloads = self._inventory.workloads(None, gateway.selector)
        # A gateway reads the Secrets of its own namespace, which only its workload shows.
        namespaces = [workload.key.namespace if workload.is_placed else None for workload in workloads] or [None]
        for path, server in with_paths(gateway.servers, "spec", "servers"):
            if server.tls is not None:
                for name_path, name in credential_names(server.tls, (*path, "tls")):
                    yield self._credential(name_path, name, namespaces)

    def _credential(self, path: Path, written: str, namespaces: Iterable[str | None]) -> Reference:
        namespace, _, name = written.rpartition("/")
        # A variable can have a slash too, as in ${DOMAIN/./-}.
        if namespace and not has_variable(written):
            return self._named(path, "Secret", namespace, name)
        found = (definition for each in namespaces for definition in self._inventory.named("Secret", each, written))
        return self._reference(path, Target("Secret", f"the Secret {written}"), found)

    def _gateway(self) -> Iterator[Reference]:
        resource = self._document.resource
        certificates = list(certificate_refs(self._document))
        if isinstance(resource, gateway_api.Gateway):
            certificates += frontend_ca_refs(resource.tls)
            yield self._global(("spec", "gatewayClassName"), "GatewayClass", resource.gatewayClassName)
        else:
            yield self._named(("spec", "parentRef"), "Gateway", resource.parentRef.namespace, resource.parentRef.name)
        for path, reference in certificates:
            yield self._named(path, reference.kind, reference.namespace, reference.name, GATEWAY_CERTIFICATE_UNUSABLE)
            yield from self._grant(path, reference, GATEWAY_CERTIFICATE_UNUSABLE)

    def _authorization_policy(self) -> Iterator[Reference]:
        policy = self._document.resource
        if policy.provider is not None:
            yield self._global(("spec", "provider"), "provider", policy.provider.name)
        for caller in named_callers(policy):
            identity = caller.identity(self._document.namespace)
            if not identity.is_exact:
                continue
            path = caller.path
            namespace, account = identity.namespace, identity.account
            workloads = self._inventory.running_as(namespace, account)
            accounts = self._inventory.named("ServiceAccount", namespace, account)
            name = f"{namespace}/{account}"
            yield self._reference(path, Target("account", f"the service account {name}"), (*workloads, *accounts))
            # Its callers are denied as well if they get another account, and the old one stays.
            yield self._reference(path, Target("caller", f"a workload with the service account {name}"), workloads)

    def _workload(self) -> Iterator[Reference]:
        workload = known_workload(self._document)
        if workload is not None and (account := service_account_of(workload.spec)) != "default":
            yield self._named((*workload.path, "serviceAccountName"), "ServiceAccount", None, account)

    def _selector(self) -> Iterator[Reference]:
        document = self._document
        path, labels = workload_selector(document)
        if not labels:
            return
        is_for_mesh = document.namespace == self._context.mesh.root_namespace and document.kind != "Service"
        text = f"a workload with {labels_text(labels)}"
        if is_for_mesh or isinstance(document.resource, Gateway):
            yield self._reference(path, Target("workload", text), self._inventory.workloads(None, labels))
        else:
            target = Target("workload", f"{text} in namespace {document.namespace}")
            yield self._reference(path, target, self._inventory.workloads(self._own_namespace, labels))

    def _endpoints(self) -> Iterator[Reference]:
        """A Service without a selector gets its workloads from other resources."""
        document = self._document
        if not document.resource.selector and document.resource.type != "ExternalName":
            target = Target("workload", f"a selector or an EndpointSlice for {document.key}")
            found = self._inventory.endpoints(self._own_namespace, document.name)
            yield self._reference(("spec", "selector"), target, found)

    def _target_ports(self) -> Iterator[Reference]:
        """A targetPort refers to a port of a container. A number also works if the container does not declare it."""
        service = self._document.resource
        workloads = self._inventory.workloads(self._own_namespace, service.selector)
        for path, port in with_paths(service.ports, "spec", "ports") if workloads else ():
            wanted = str(port.targetPort or port.port)
            is_number = wanted.isdecimal()
            if is_number and not all(map(_container_ports, workloads)):
                continue
            target = Target("port", f'a container port "{wanted}" behind {self._document.key}')
            found = (workload for workload in workloads if _has_container_port(workload, wanted))
            reference = self._reference((*path, "targetPort"), target, found)
            yield attrs.evolve(reference, level=Level.WARNING) if is_number else reference

    def _policy_targets(self) -> Iterator[Reference]:
        policy = self._document.resource
        if not hasattr(policy, "targetRefs"):
            return
        for index, target in enumerate(target_refs(policy)):
            path: Path = ("spec", "targetRefs", index) if policy.targetRefs else ("spec", "targetRef")
            if target.kind != "GatewayClass":
                yield self._named(path, target.kind, None, target.name)


def _rule_of(document: Document, path: Path) -> str:
    """The hosts and conditions of the rule that has a field."""
    resource = document.resource
    match path:
        case ("spec", "rules", int(rule), "http", "paths", int(entry), *_) if document.kind == "Ingress":
            written = look_up_list(resource.get("spec", "rules"))[rule]
            return repr((look_up(written, "host"), look_up(look_up_list(written, "http", "paths")[entry], "path")))
        case ("spec", "rules", int(rule), *_) if isinstance(resource, ROUTE_KINDS):
            return repr((hosts_of(document), getattr(document.resource.rules[rule], "matches", ())))
        case ("spec", "http" | "tls" | "tcp" as protocol, int(rule), *_) if isinstance(resource, VirtualService):
            return repr((resource.hosts, protocol, getattr(resource, protocol)[rule].match))
        case _:
            return ""


def _match_gateways(service: VirtualService) -> Iterator[tuple[Path, str]]:
    for protocol in ("http", "tls", "tcp"):
        for rule_path, rule in with_paths(getattr(service, protocol), "spec", protocol):
            for path, match in with_paths(rule.match, *rule_path, "match"):
                yield from with_paths(match.gateways, *path, "gateways")


def _gateway_parents(names: Iterable[tuple[Path, str]], own_namespace: str) -> list[tuple[Path, ParentReference]]:
    """Gateways of a VirtualService, as the Gateway API would name them."""
    keys = ((path, gateway_key(name, own_namespace)) for path, name in names if name != MESH)
    return [(path, ParentReference(name, namespace=namespace)) for path, (namespace, name) in keys]


def _nearest_copies(place: str, definitions: Iterable[Definition]) -> Iterator[Definition]:
    """Of the definitions of each resource, those that are nearest to a place."""
    for copies in grouped((definition.key, definition) for definition in definitions).values():
        nearest = nearest_paths(place, {copy.source.place for copy in copies})
        yield from (copy for copy in copies if copy.source.place in nearest)


def _written_host(reference: Any) -> str:
    """A Service of the Gateway API, as a VirtualService would name it."""
    return service_host(reference.name, reference.namespace) if reference.namespace else str(reference.name)


def _has_port(definition: Definition, wanted: int | str, *, by_target: bool) -> bool:
    if definition.document is None:
        return True
    resource = definition.document.resource
    if not isinstance(resource, Service):
        return any(port.number == wanted for port in resource.ports)
    if resource.type == "ExternalName" or (by_target and any(port.targetPort == wanted for port in resource.ports)):
        return True
    return any(wanted in (port.port, port.name) for port in resource.ports)


def _subset_selectors(subsets: Iterable[SubsetDefinition], services: Iterable[Definition]) -> list[dict[str, str]]:
    """The labels of a subset together with those of its Service, for each definition of the two."""
    own_labels = [subset.labels for subset in subsets]
    service_labels = [workload_selector(service.document).labels for service in services if service.document]
    return [{**selector, **labels} for selector, labels in product(service_labels or [{}], own_labels)]


def _container_ports(definition: Definition) -> set[str] | None:
    """The names and numbers that a workload declares; None if its containers are unknown."""
    workload = known_workload(definition.document) if definition.document else None
    if workload is None or not workload.containers:
        return None
    containers = (*workload.containers, *look_up_list(workload.spec, "initContainers"))
    ports = (port for container in containers for port in look_up_list(container, "ports"))
    return {str(look_up(port, field)) for port in ports for field in ("name", "containerPort")}


def _has_container_port(definition: Definition, wanted: str) -> bool:
    ports = _container_ports(definition)
    return ports is None or wanted in ports
