"""The mesh model: all resources in force, sorted and indexed for the compiler. Pure.

Each change of the documents creates a new mesh; a mesh is immutable. Equal documents create an equal mesh, whatever
their order and position: the mesh does not contain files, lines or the order of a directory.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from itertools import chain
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, Protocol

import attrs

from meshd.config.extensions.egress_policy import EgressPolicy
from meshd.config.extensions.registry import KINDS, POLICY_KINDS
from meshd.config.extensions.workload_identity import WorkloadIdentity
from meshd.config.kinds.fields import TRUE, Map, UntypedResource
from meshd.config.kinds.kubernetes import Secret
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.kinds.networking.proxies import Gateway, ProxyConfig, Sidecar
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.registry import CORE, GATEWAY_API, INGRESS, MIXER, NETWORKING
from meshd.config.kinds.security import (
    ALL_SPELLINGS,
    DRY_RUN,
    WWW_AUTHENTICATE,
    AuthorizationPolicy,
    PeerAuthentication,
    RequestAuthentication,
)
from meshd.config.kinds.telemetry import Telemetry
from meshd.config.model.ambient import Waypoints
from meshd.config.model.discovery.accounts import RestrictedServiceIndex
from meshd.config.model.discovery.announcements import Announcement, registered_announcements, with_announcements
from meshd.config.model.discovery.endpoints import ServiceDiscovery, index_by_host, is_endpoint_change
from meshd.config.model.discovery.membership import ProxyServiceIndex
from meshd.config.model.discovery.networks import Networks
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.tunnels import MeshTunnels, mesh_tunnels
from meshd.config.model.discovery.workloads import Backend, Backends
from meshd.config.model.gateway_api.conversion import translate
from meshd.config.model.gateway_api.infrastructure import account, is_deployed
from meshd.config.model.hosts import is_visible
from meshd.config.model.ingresses import Conversion, Converter, NginxIngresses, unserved_ingresses
from meshd.config.model.intercepts import InterceptLease, open_namespaces, read_leases
from meshd.config.model.proxy import Groups
from meshd.config.model.resource import NamedResource, Resource
from meshd.config.model.routing import ingress
from meshd.config.model.routing.delegates import merge_delegates
from meshd.config.model.secrets import ca_config_maps, credential_grants, inline_users, policy_grants
from meshd.config.model.settings import config_of
from meshd.config.model.unsupported.parts import TrafficRefusal, accepts_unenforced
from meshd.config.model.unsupported.policies import selected_gateway
from meshd.config.model.unsupported.search import ENVOY_FILTER, ENVOY_KINDS, POLICIES, find_refusals
from meshd.config.model.unsupported.targets import Targets
from meshd.config.yaml.annotations import PUBLISHED_ANNOTATION, SERVICE_ANNOTATION
from meshd.config.yaml.document import Document, Key
from meshd.features import FEATURES, load_part
from meshd.incremental.dataflow import Input, Query, Record
from meshd.incremental.lists import ListMapper
from meshd.incremental.persistent import Chunks, SortedMap, difference

if TYPE_CHECKING:
    from meshd.certs.acme.snapshot import OrderedCertificates
    from meshd.config.model.patches.raw import RawResource
    from meshd.config.model.patches.translation import EnvoyFilter


_Table = tuple[str, str]
"""A field of ``_DocumentIndex``, and a kind if that field is a mapping."""


@attrs.define(eq=False)
class _DocumentIndex:
    """The documents by kind, the oldest first."""

    kinds: dict[str, list[Document]] = attrs.field(factory=dict)
    gateway_api: dict[str, list[Document]] = attrs.field(factory=dict)
    """The kinds of the Gateway API, whose Gateway is not Istio's."""
    ingresses: list[Document] = attrs.field(factory=list)
    untyped: list[Document] = attrs.field(factory=list)
    """The other documents that are plain data."""

    @classmethod
    def of(cls, tables: Mapping[_Table, SortedMap[Any, Document]]) -> _DocumentIndex:
        """The index of these tables."""
        index = cls()
        for (section, kind), table in tables.items():
            if not kind:
                setattr(index, section, list(table.values()))
            elif table:
                getattr(index, section)[kind] = list(table.values())
        return index

    def kind(self, name: str, group: str) -> list[Document]:
        """The documents of a kind that has its own class, or the EnvoyFilters."""
        if (group, name) == ENVOY_FILTER:
            return [each for each in self.untyped if (each.key.group, each.kind) == ENVOY_FILTER]
        return (self.gateway_api if group == GATEWAY_API else self.kinds).get(name, [])

    def envoy_filters(self, config: MeshConfig, lists: ListMapper) -> tuple[EnvoyFilter, ...]:
        """The EnvoyFilters in the order in which they apply."""
        documents = self.kind("EnvoyFilter", NETWORKING)
        if not documents:
            return ()
        # Most meshes have no EnvoyFilter and need not load the translators.
        from meshd.config.model.patches.translation import envoy_filters_of, translate

        translations = lists.map("EnvoyFilter", translate, documents)
        return envoy_filters_of(zip(documents, translations, strict=True), Targets(self.kind, config))

    def raw_resources(self, config: MeshConfig) -> tuple[RawResource, ...]:
        """The EnvoyFilters and plugins for proxies that run Envoy."""
        documents = [each for each in self.untyped if (each.key.group, each.kind) in ENVOY_KINDS]
        if not documents:
            return ()
        from meshd.config.model.patches.raw import raw_resources

        return raw_resources(documents, Targets(self.kind, config))

    def refusals(self, config: MeshConfig, envoy_filters: Iterable[EnvoyFilter]) -> tuple[TrafficRefusal, ...]:
        """The traffic that proxies refuse because meshd cannot carry out its protection."""
        policies = (each for group, name in POLICIES for each in self.kind(name, group))
        attached = (
            each
            for each in policies
            if each.resource.targetRefs or getattr(each.resource, "targetRef", None) or selected_gateway(each)
        )
        translated = {each.resource for each in envoy_filters if each.translated}
        return find_refusals(chain(self.untyped, attached), Targets(self.kind, config), translated)


def _table_of(document: Document) -> _Table:
    group = document.key.group
    if group == INGRESS:
        return "ingresses", ""
    if isinstance(document.resource, UntypedResource) and (group, document.kind) != (CORE, "Node"):
        return "untyped", ""
    return "gateway_api" if group == GATEWAY_API else "kinds", document.kind


class MixerPolicies(Protocol):
    """The rules of Istio 1.4 with their handlers and instances (``features/mixer/``)."""

    @property
    def rules(self) -> Sequence[NamedResource[Any]]: ...


@attrs.frozen(eq=False)
class Mesh:
    """All resources of the mesh. Collections are sorted, the oldest first."""

    services: tuple[Service, ...] = ()
    backends: Mapping[tuple[str, str], Backends] = attrs.field(factory=dict, repr=False)
    """The endpoints of each service, by host and namespace."""
    virtual_services: tuple[NamedResource[VirtualService], ...] = ()
    """Routes of delegates are only in the VirtualServices that name them."""
    destination_rules: tuple[NamedResource[DestinationRule], ...] = ()
    backend_tls: tuple[NamedResource[DestinationRule], ...] = ()
    """The rules from BackendTLSPolicies; the operator's own rules have priority."""
    gateways: tuple[NamedResource[Gateway], ...] = ()
    sidecars: tuple[NamedResource[Sidecar], ...] = ()
    peer_authentications: tuple[NamedResource[PeerAuthentication], ...] = ()
    authorization_policies: tuple[NamedResource[AuthorizationPolicy], ...] = ()
    request_authentications: tuple[NamedResource[RequestAuthentication], ...] = ()
    extensions: tuple[NamedResource[Any], ...] = ()
    """The policies of ``meshd.dev``, one kind after the other."""
    egress_policies: tuple[NamedResource[EgressPolicy], ...] = ()
    envoy_filters: tuple[EnvoyFilter, ...] = ()
    """In the order in which they apply."""
    raw_resources: tuple[RawResource, ...] = ()
    """The same and the plugins, for proxies that run Envoy."""
    refusals: tuple[TrafficRefusal, ...] = ()
    waypoints: Waypoints | None = None
    """None without the setting ``ambientOnSidecars``."""
    pods: Mapping[tuple[str, str, str], Document] = attrs.field(factory=dict, repr=False)
    """The Pods by cluster, namespace and name; only with that setting."""
    nginx: NginxIngresses = NginxIngresses()
    mixer: MixerPolicies | None = None
    """None without resources of Istio 1.4's Mixer."""
    workload_identities: tuple[NamedResource[WorkloadIdentity], ...] = ()
    secrets: Mapping[tuple[str, str], Secret] = attrs.field(factory=dict, repr=False)
    """The Secrets by namespace and name, including ConfigMaps with CA certificates (``secrets.CONFIG_MAP_PREFIX``)."""
    gateway_secrets: frozenset[tuple[str, str]] = frozenset()
    """The namespaces of proxies, each with the name of a certificate in another namespace that they may use. It also has
    the ``credential_grants``."""
    gateway_accounts: frozenset[tuple[str, str]] = frozenset()
    """The namespaces and service accounts of the proxies that are deployed for the Gateway API."""
    health_problems: Mapping[tuple[str, str], str] = attrs.field(factory=dict, repr=False)
    """The reason why a service has no endpoints although its workloads exist, by host and namespace."""
    workload_groups: Groups = attrs.field(factory=dict, repr=False)
    restrictions: RestrictedServiceIndex = attrs.field(factory=RestrictedServiceIndex, repr=False)
    """Services that restrict which service accounts serve them."""
    proxy_configs: tuple[NamedResource[ProxyConfig], ...] = ()
    telemetries: tuple[NamedResource[Telemetry], ...] = ()
    jwks: str = attrs.field(default="", repr=False)
    """The public keys for the tokens of the mesh's own workloads; "" if there is no signer."""
    ordered_certificates: OrderedCertificates | None = None
    """None if the control plane orders no certificates."""
    gateway_only_ports: frozenset[tuple[str, str, int]] = frozenset()
    """The namespace, service and port of the containers whose requests only a gateway protects. A control plane sets it."""
    config: MeshConfig = MeshConfig()
    networks: Networks = Networks()
    tunnels: MeshTunnels | None = None
    """None while no sidecar has a tunnel."""
    intercepts: tuple[InterceptLease, ...] = ()
    intercept_namespaces: frozenset[str] = frozenset()
    """The namespaces whose label allows intercepts of all their workloads."""
    home: str = ""
    """The name of the control plane's cluster; "" if it is in none."""
    clusters: frozenset[str] = frozenset()
    """The other clusters that have joined."""
    serving: ProxyServiceIndex = attrs.field(
        repr=False,
        default=attrs.Factory(lambda self: ProxyServiceIndex(self.services, self.backends), takes_self=True),
    )
    by_host: Mapping[str, tuple[Service, ...]] = attrs.field(
        repr=False, default=attrs.Factory(lambda self: index_by_host(self.services), takes_self=True)
    )

    @classmethod
    def of(cls, documents: Iterable[Document], *, jwks: str = "", home: str = "") -> Mesh:
        """Create the mesh from documents. A ``MeshBuilder`` is faster for a series of meshes.

        The caller decides which version of an object counts (``documents/merge.py``). If an object is there twice anyway, the
        older one counts, else the one whose content sorts first, so that the order of ``documents`` does not matter.

        Args:
            documents: All documents.
            jwks: The public keys for the tokens of the mesh's own workloads.
            home: The name of the control plane's cluster.
        """
        return MeshBuilder().build(documents, jwks=jwks, home=home)

    @classmethod
    def of_rules(
        cls,
        index: _DocumentIndex,
        config: MeshConfig,
        services: tuple[Service, ...],
        lists: ListMapper,
        nginx: Conversion,
    ) -> Mesh:
        """The fields that do not depend on endpoints."""
        kinds, gateway_api, ingresses = index.kinds, index.gateway_api, index.ingresses

        def resources(kind: str, export_to: tuple[str, ...] = ()) -> tuple[NamedResource[Any], ...]:
            return lists.map(kind, named_resource, kinds.get(kind, ()), export_to)

        rules = merge_delegates(resources("VirtualService", config.defaultVirtualServiceExportTo), lists)
        translated = translate(gateway_api, kinds, config, lists)
        ingress_routes, ingress_gateways = ingress.translate(ingresses, services, config, lists)
        envoy_filters = index.envoy_filters(config, lists)
        extensions = tuple(each for kind in POLICY_KINDS for each in resources(kind.name))
        egress_policies = resources("EgressPolicy")
        grants = (*policy_grants(extensions, config.rootNamespace), *credential_grants(egress_policies))
        of_mixer = {kind.name: resources(kind.name) for kind in KINDS if kind.group == MIXER and kind.name in kinds}
        return cls(
            config=config,
            services=services,
            virtual_services=_by_age((*rules, *translated.virtual_services, *ingress_routes, *nginx.virtual_services)),
            destination_rules=resources("DestinationRule", config.defaultDestinationRuleExportTo),
            backend_tls=translated.backend_tls,
            gateways=_by_age((*resources("Gateway"), *translated.gateways, *ingress_gateways, *nginx.gateways)),
            sidecars=resources("Sidecar"),
            peer_authentications=resources("PeerAuthentication"),
            authorization_policies=resources("AuthorizationPolicy"),
            request_authentications=resources("RequestAuthentication"),
            extensions=extensions,
            egress_policies=egress_policies,
            envoy_filters=envoy_filters,
            raw_resources=index.raw_resources(config),
            refusals=index.refusals(config, envoy_filters),
            waypoints=Waypoints.of(index.kind, config),
            mixer=load_part("mixer", "model")(of_mixer) if of_mixer else None,
            workload_identities=resources("WorkloadIdentity"),
            proxy_configs=resources("ProxyConfig"),
            telemetries=resources("Telemetry"),
            gateway_secrets=translated.secrets.union(nginx.secrets, grants),
            gateway_accounts=frozenset(
                (each.namespace, account(each)) for each in gateway_api.get("Gateway", ()) if is_deployed(each)
            ),
            nginx=nginx.additions,
            tunnels=mesh_tunnels(kinds.get("ConfigMap", ())),
            intercepts=read_leases(kinds.get("ConfigMap", ())),
            intercept_namespaces=open_namespaces(kinds.get("Namespace", ())),
            secrets=ca_config_maps(kinds.get("ConfigMap", ()))
            | inline_users(extensions)
            | {(each.namespace, each.name): each.resource for each in kinds.get("Secret", ())},
            by_host={},
        )

    @property
    def root_namespace(self) -> str:
        """The namespace whose policies apply to the whole mesh."""
        return self.config.rootNamespace

    def extensions_of(self, kind: type[Resource]) -> tuple[NamedResource[Resource], ...]:
        """The policies of one kind of ``meshd.dev``."""
        return tuple(each for each in self.extensions if isinstance(each.resource, kind))

    def service(self, host: str, viewer: str) -> Service | None:
        """The service of a host as one namespace sees it: its own first, then the Kubernetes Service, then the oldest."""
        candidates = [each for each in self.by_host.get(host, ()) if is_visible(each.export_to, each.namespace, viewer)]
        in_namespace = [each for each in candidates if each.namespace == viewer]
        return next(iter(in_namespace or candidates), None)

    def named_service(self, host: str, namespace: str) -> Service | None:
        """The service that a policy of a namespace names: the one that the namespace sees, else a hidden one."""
        return self.service(host, namespace) or next(iter(self.by_host.get(host, ())), None)

    def backends_at(self, service: Service, port: int | None = None) -> list[Backend]:
        """The backends of a service at one port, or at all. The compiler uses ``backends_of``."""
        by_port = self.backends.get((service.host, service.namespace), ())
        return [each for number, backends in by_port if port in (None, number) for each in backends]

    def sharing_services(self, other: Mesh) -> Mesh:
        """An equal mesh that has the objects of another one wherever their services and endpoints are equal."""
        if self.services is other.services and self.backends is other.backends:
            return self
        known = {(each.host, each.namespace): each for each in other.services}
        pairs = ((each, known.get((each.host, each.namespace))) for each in self.services)
        services = tuple(theirs if theirs is not None and theirs == own else own for own, theirs in pairs)
        own_backends, their_backends = dict(self.backends.items()), dict(other.backends.items())
        keys = (key for key in own_backends | their_backends if own_backends.get(key) != their_backends.get(key))
        changed = {key: own_backends.get(key) for key in keys}
        backends = SortedMap.of(other.backends).updated(changed)
        if services == other.services:
            serving = self.serving if changed else other.serving
            return attrs.evolve(
                self, services=other.services, by_host=other.by_host, backends=backends, serving=serving
            )
        return attrs.evolve(self, services=services, by_host=index_by_host(services), backends=backends)

    def visible_services(self, viewer: str) -> tuple[Service, ...]:
        """The services that a namespace sees, by host, with one service for each host."""
        services = (self.service(host, viewer) for host in sorted(self.by_host))
        return tuple(service for service in services if service is not None)


class TrackedMesh(Mesh, Record):
    """A mesh whose fields are the cells of a dataflow."""

    def __init__(self, cells: Mapping[str, Input | Query]) -> None:
        object.__setattr__(self, "cells", cells)


def _tracked_field(name: str) -> property:
    return property(lambda mesh: mesh.cells[name].get())


MESH_FIELDS: Final = tuple(attrs.fields_dict(Mesh))
for _name in MESH_FIELDS:
    setattr(TrackedMesh, _name, _tracked_field(_name))


class MeshBuilder:
    """Creates each mesh from the last one and the documents that have changed."""

    def __init__(self, lists: ListMapper | None = None) -> None:
        self._lists = lists or ListMapper()
        self._lock = threading.Lock()
        self._reset()

    def _reset(self) -> None:
        self._documents: Iterable[Document] = ()
        self._definitions: dict[Key, tuple[Document, ...]] = {}
        self._in_force: dict[Key, Document] = {}
        self._tables: dict[_Table, SortedMap[Any, Document]] = {}
        self._clusters: Counter[str] = Counter()
        self._discovery = ServiceDiscovery()
        self._rules: Mesh | None = None
        self._networks = Networks()
        self._announcements: tuple[Announcement, ...] = ()
        self._nginx: Converter | None = None
        self._pods: SortedMap[tuple[str, str, str], Document] | None = None

    def copy(self) -> MeshBuilder:
        """A builder for another thread. It continues with the last mesh, and shares its unchanged parts."""
        with self._lock:
            other = copy(self)
            other._lists, other._discovery = self._lists.copy(), self._discovery.copy()
            other._definitions, other._in_force = self._definitions.copy(), self._in_force.copy()
            other._tables, other._clusters = self._tables.copy(), self._clusters.copy()
        other._lock, other._nginx = threading.Lock(), None
        return other

    def build(self, documents: Iterable[Document], *, jwks: str = "", home: str = "") -> Mesh:
        """The same as ``Mesh.of``."""
        with self._lock:
            try:
                return self._update(documents, jwks, home)
            except BaseException:
                # Only some of the tables contain the change.
                self._reset()
                raise

    def _update(self, documents: Iterable[Document], jwks: str, home: str) -> Mesh:
        changed = self._changed(documents if isinstance(documents, Chunks) else tuple(documents))
        self._update_tables(changed.values())
        rules = self._rules
        if rules is not None and not all(is_endpoint_change(*pair) for pair in changed.values()):
            rules = None
        maps = self._tables.get(("kinds", "ConfigMap"), SortedMap()).values()
        config = config_of(maps) if rules is None else rules.config
        registry = self._discovery.update(config, home, {key: new for key, (_, new) in changed.items()})
        if rules is None or rules.services is not registry.services:
            index = _DocumentIndex.of(self._tables)
            nginx = self._convert_nginx(index, registry.services, config)
            rules = self._rules = Mesh.of_rules(index, config, registry.services, self._lists, nginx)
            self._announcements = registered_announcements(index.kinds.get("ConfigMap", ()), rules.gateways)
        networks = with_announcements(registry.networks, self._announcements, registry.backends)
        if networks != self._networks:
            # A new object would count as a change for all proxies.
            self._networks = networks
        if rules.waypoints is None:
            self._pods = None
        else:
            self._update_pods(changed)
        return attrs.evolve(
            rules,
            pods=rules.pods if self._pods is None else self._pods,
            home=home,
            jwks=jwks,
            clusters=frozenset(+self._clusters) - {""},
            networks=self._networks,
            backends=registry.backends,
            health_problems=registry.health_problems,
            workload_groups=registry.groups,
            restrictions=registry.restrictions,
            serving=registry.serving,
            by_host=registry.by_host,
        )

    def _convert_nginx(self, index: _DocumentIndex, services: tuple[Service, ...], config: MeshConfig) -> Conversion:
        if config.ingressNginx is None:
            self._nginx = None
            return Conversion()
        if "nginx" not in FEATURES:
            return unserved_ingresses(index.ingresses, config)
        self._nginx = self._nginx or load_part("nginx", "converter")()
        return self._nginx.convert(index.ingresses, index.kinds, services, config, self._lists)

    def _update_pods(self, changed: Mapping[Key, tuple[Document | None, Document | None]]) -> None:
        pairs = [(None, each) for each in self._in_force.values()] if self._pods is None else changed.values()
        updates = {
            (pod.cluster, pod.namespace, pod.name): new
            for old, new in pairs
            if (pod := new or old) is not None and (pod.key.group, pod.kind) == (CORE, "Pod")
        }
        if updates or self._pods is None:
            self._pods = (self._pods or SortedMap()).updated(updates)

    def _changed(self, documents: Sequence[Document]) -> dict[Key, tuple[Document | None, Document | None]]:
        """The old and the new version of each object whose content has changed."""
        removed, added = difference(self._documents, documents)
        self._documents, definitions = documents, self._definitions
        for old in removed:
            definitions[old.key] = tuple(each for each in definitions[old.key] if each is not old)
        for each in added:
            definitions[each.key] = (*definitions.get(each.key, ()), each)
        changed = {}
        for key in dict.fromkeys(each.key for each in (*removed, *added)):
            found, before = definitions[key], self._in_force.get(key)
            new = min(found, key=_rank) if len(found) > 1 else next(iter(found), None)
            if new is None:
                del definitions[key], self._in_force[key]
            elif before is not None and attrs.evolve(before, origin=new.origin) == new:
                continue
            else:
                self._in_force[key] = new
            changed[key] = (before, new)
        return changed

    def _update_tables(self, changed: Iterable[tuple[Document | None, Document | None]]) -> None:
        updates: dict[_Table, dict[Any, Document | None]] = {}
        for old, new in changed:
            for document, value in ((old, None), (new, new)):
                if document is not None:
                    self._clusters[document.cluster] += -1 if value is None else 1
                    if not is_endpoint_change(None, document):
                        position = (*document.age_key, document.kind, document.key.group)
                        updates.setdefault(_table_of(document), {})[position] = value
        for table, changes in updates.items():
            self._tables[table] = self._tables.get(table, SortedMap()).updated(changes)


def _rank(document: Document) -> tuple[Any, ...]:
    labels = (sorted(document.labels.items()), sorted(document.annotations.items()))
    return (document.age_key, document.api_version, repr(document.resource), labels)


def named_resource(document: Document, export_to: tuple[str, ...]) -> NamedResource[Any]:
    """A resource as the mesh stores it. ``export_to``: the mesh's default for its kind."""
    return NamedResource(
        document.kind,
        document.namespace,
        document.name,
        document.resource,
        document.age_key,
        stands_in=document.stands_in,
        accepts_unsupported=accepts_unenforced(document),
        dry_run=document.annotations.get(DRY_RUN, "") in TRUE,
        annotations=document.annotations
        if document.kind == "Gateway"
        or WWW_AUTHENTICATE in document.annotations
        or ALL_SPELLINGS in document.annotations
        or PUBLISHED_ANNOTATION in document.annotations
        or SERVICE_ANNOTATION in document.annotations
        else Map(),
        export_to=getattr(document.resource, "exportTo", ()) or export_to,
    )


def _by_age(rules: tuple[NamedResource[Resource], ...]) -> tuple[NamedResource[Resource], ...]:
    return tuple(sorted(rules, key=attrgetter("age_key")))
