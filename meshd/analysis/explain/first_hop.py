"""The proxy that handles a request first: the sidecar of the named workload, or a gateway. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

import attrs

from meshd.analysis.explain.config import Labels, MeshConfiguration, account_of, address_of, why_no_sidecar
from meshd.analysis.explain.names import described_workload, running_proxy, similar_proxy
from meshd.analysis.explain.request import Call, ExplainRequest, InvalidRequestSpec, Tls
from meshd.config.compiler.servers import servers_of
from meshd.config.compiler.view import targets_of
from meshd.config.kinds.gateway_api.gateway import Gateway as KubernetesGateway
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.model.discovery.kubernetes import KnownWorkload
from meshd.config.model.discovery.localities import merge_locality_labels
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.gateway_api import infrastructure
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME, GATEWAY_NAMESPACE, GATEWAY_SERVICE
from meshd.config.model.hosts import covers, without_spiffe
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.proxy import GATEWAY as GATEWAY_KIND
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import gateways_of
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot.matches import Direction

# Finds the proxies of a Gateway, and the Gateway of a call.

USUAL_NAMESPACE: Final = "istio-system"


@attrs.frozen
class GatewayProxies:
    """The proxy that serves a Gateway."""

    selector: Labels
    namespace: str = ""
    """Its namespace; "" means any."""
    account: str = "default"
    """Its service account, if no workload is known."""
    labels: Labels = attrs.field()
    """Its labels, if no workload is known."""

    @labels.default
    def _labels(self) -> Labels:
        return self.selector


def named_gateway(world: MeshConfiguration, question: ExplainRequest) -> tuple[ProxyAttributes, str]:
    """The gateway of ``question.through``, and the assumptions about it, "" if there are none."""
    name = question.through
    gateway = _named(world, name)
    door = GatewayProxies((("istio", name.rpartition("/")[2]),)) if gateway is None else _door(world, gateway)
    selector, namespace = question.labels or door.selector, question.namespace or door.namespace
    known = next(iter(world.pods.select(dict(selector), namespace or None) if selector else ()), None)
    if known is None and gateway is None and not question.labels:
        # The name may be that of its Deployment or Service: istio-ingressgateway.
        known = next((each for each in world.pods.everything if each.name == name), None)
    described = known is not None and known.document is not None
    running = None if described else _running(world, name, selector, namespace)
    if running is None and not described and gateway is not None and not question.labels:
        running = _running(world, name, tuple(gateway.resource.selector.items()), question.namespace)
    scope = running or _gateway_scope(question, door, known)
    if next(servers_of(world.mesh.gateways, scope, targets_of(world.mesh, scope)), None) is None:
        return scope, f"no Gateway selects {name}"
    if described or running is not None:
        return scope, ""
    whose = f"{scope.namespace}/{scope.service_account}"
    return scope, f"no workload of this gateway is known, so the explanation assumes that it runs as {whose}"


def _gateway_scope(question: ExplainRequest, door: GatewayProxies, known: KnownWorkload | None) -> ProxyAttributes:
    """A gateway from the resources, or with assumed values if no resource describes it."""
    namespace = question.namespace or door.namespace
    if known is None:
        labels = question.labels or door.labels
        where = namespace or USUAL_NAMESPACE
        return ProxyAttributes("gateway", where, door.account, question.through, labels, question.proxy_ip)
    labels = question.labels or tuple(known.labels.items())
    address = question.proxy_ip or address_of(known)
    return ProxyAttributes("gateway", namespace or known.namespace, account_of(known), known.name, labels, address)


def _named(world: MeshConfiguration, name: str) -> NamedResource[Gateway] | None:
    """The Gateway with this name (``ns/name`` or ``name``), or one of the Gateway API."""
    for gateway in world.mesh.gateways:
        if name in _gateway_names(gateway):
            return gateway
    return None


def _gateway_names(gateway: NamedResource[Gateway]) -> tuple[str, str]:
    if gateway.gateway_api:
        name = gateway.annotations[GATEWAY_NAME]
        return name, f"{gateway.annotations[GATEWAY_NAMESPACE]}/{name}"
    return gateway.name, f"{gateway.namespace}/{gateway.name}"


def _door(world: MeshConfiguration, gateway: NamedResource[Gateway]) -> GatewayProxies:
    if not gateway.gateway_api:
        return GatewayProxies(tuple(gateway.resource.selector.items()))
    home = gateway.annotations[GATEWAY_NAMESPACE]
    hosts = gateway.annotations.get(GATEWAY_SERVICE, "").split(",")
    for service in world.mesh.services:
        if service.host in hosts and service.namespace == home and service.selector:
            return GatewayProxies(tuple(service.selector), home)
    name = gateway.annotations[GATEWAY_NAME]
    document = _written(world, home, name)
    if document is None or not infrastructure.is_deployed(document):
        return GatewayProxies(((GATEWAY_NAME, name),), home)
    return _deployed(document)


def _written(world: MeshConfiguration, namespace: str, name: str) -> Document | None:
    """A Gateway of the Gateway API."""
    named = (each for each in world.documents if (each.namespace, each.name) == (namespace, name))
    return next((each for each in named if isinstance(each.resource, KubernetesGateway)), None)


def gateway_behind_service(world: MeshConfiguration, service: Service) -> GatewayProxies:
    """The gateway that a Service selects, if no resource describes its workload."""
    document = _written(world, service.namespace, dict(service.selector).get(GATEWAY_NAME, ""))
    return GatewayProxies(service.selector) if document is None else _deployed(document)


def _deployed(document: Document) -> GatewayProxies:
    selector, labels = ((GATEWAY_NAME, document.name),), tuple(infrastructure.proxy_labels(document).items())
    return GatewayProxies(selector, document.namespace, infrastructure.account(document), labels)


def _running(world: MeshConfiguration, name: str, labels: Labels, namespace: str) -> ProxyAttributes | None:
    """A running gateway, by the labels that select it or by its name."""
    there = [each for each in world.proxies if each.kind == GATEWAY and namespace in {"", each.namespace}]
    selected = (each for each in there if labels and selects(labels, dict(each.labels)))
    return next(selected, next((each for each in there if each.name == name), None))


def gateway_for(world: MeshConfiguration, call: Call) -> str | None:
    """The Gateway whose server or routes have this host, if the mesh itself has no such service."""
    if _is_mesh_host(world, call.host):
        return None
    rules = (rule for rule in world.mesh.virtual_services if _names_host(rule.resource.hosts, call.host))
    ruled = {name for rule in rules for name in gateways_of(rule)}
    for gateway in world.mesh.gateways:
        routed = f"{gateway.namespace}/{gateway.name}" in ruled
        for server in gateway.resource.servers:
            hosts = [host.rpartition("/")[2] for host in server.hosts]
            mine = _names_host(hosts, call.host) or (routed and "*" in hosts)
            if server.port.number == call.port and mine:
                return _gateway_names(gateway)[1]
    return None


def _names_host(hosts: Iterable[str], host: str) -> bool:
    """Whether one of these equals the host, or is a wildcard for it."""
    return any(each != "*" and covers(each, host) for each in hosts)


def _is_mesh_host(world: MeshConfiguration, host: str) -> bool:
    """Whether a service has this host, in its full or a shorter form."""
    return any(covers(service.host, host) or service.host.startswith(f"{host}.") for service in world.mesh.services)


def is_gateway(world: MeshConfiguration, labels: dict[str, str]) -> bool:
    """Whether a workload with these labels is a gateway: some Gateway selects it."""
    selectors = [gateway.resource.selector.items() for gateway in world.mesh.gateways]
    return GATEWAY_NAME in labels or any(each and selects(each, labels) for each in selectors)


# Finds the proxy whose decision a user wants: from ``ns/service-account``, ``ingressgateway`` or labels.

INGRESS_GATEWAY: Final = "ingressgateway"


@attrs.frozen
class DecidingProxy:
    """One proxy, and the direction from which a call reaches it. ``notes`` contains the assumptions."""

    mode: Direction
    scope: ProxyAttributes
    name: str = ""
    notes: tuple[str, ...] = ()
    absent: bool = False
    """The caller has no sidecar, so its application connects to the server itself."""

    def __str__(self) -> str:
        if self.absent:
            return f"application of {self.name}, without a sidecar"
        if self.mode is Direction.GATEWAY:
            return f"gateway {self.name}"
        return f"sidecar of {self.name}, {self.mode.value}"


def find_proxy(world: MeshConfiguration, question: ExplainRequest, call: Call) -> DecidingProxy:
    """The proxy of a question.

    Raises:
        InvalidRequestSpec: The proxy is unknown, or the options contradict each other.
    """
    if question.mode:
        return _exactly(world, question, Direction(question.mode))
    if question.through:
        return _through(world, question)
    if question.sender:
        return _from(world, question)
    gateway = gateway_for(world, call)
    if gateway is not None:
        found = _through(world, attrs.evolve(question, through=gateway))
        note = (
            f"explained for {found.name}, because a Gateway has this host; use --from NAMESPACE/ACCOUNT for a sidecar"
        )
        return _noted(found, note)
    found = _exactly(world, question, Direction.OUTBOUND)
    return _noted(
        found,
        f"explained for any sidecar in namespace {found.scope.namespace}; use --from NAMESPACE/ACCOUNT to select one",
    )


def _running_sidecar(world: MeshConfiguration, namespace: str, account: str) -> ProxyAttributes | None:
    """A running sidecar, by its service account or its name."""
    beside = [each for each in world.proxies if each.kind != GATEWAY_KIND and each.namespace == namespace]
    named = (each for each in beside if account in {each.name, dict(each.labels).get("app")})
    return next((each for each in beside if each.service_account == account), next(named, None))


def _noted(view: DecidingProxy, note: str) -> DecidingProxy:
    """A viewpoint with one more assumption at the beginning."""
    return attrs.evolve(view, notes=(note, *view.notes))


def _exactly(world: MeshConfiguration, question: ExplainRequest, mode: Direction) -> DecidingProxy:
    labels = question.labels
    if mode is Direction.GATEWAY:
        labels = _labelled(labels, (("istio", question.through or INGRESS_GATEWAY),))
        namespace = question.namespace or USUAL_NAMESPACE
        scope = _scope(question, "gateway", namespace, labels)
        return DecidingProxy(mode, scope, dict(labels).get("istio", "") or f"in {namespace}")
    if question.sender:
        found = _from(world, question)
        return attrs.evolve(found, mode=mode)
    scope = _scope(question, "sidecar", question.namespace or "default", labels)
    shown = ",".join(f"{key}={value}" for key, value in labels)
    return DecidingProxy(mode, scope, f"{scope.namespace}/{shown or 'anybody'}")


def _scope(
    question: ExplainRequest, kind: Any, namespace: str, labels: tuple[tuple[str, str], ...], **known: Any
) -> ProxyAttributes:
    return ProxyAttributes(kind=kind, namespace=namespace, labels=labels, address=question.proxy_ip, **known)


def _from(world: MeshConfiguration, question: ExplainRequest) -> DecidingProxy:
    question = attrs.evolve(question, sender=without_spiffe(question.sender))
    namespace, slash, account = question.sender.partition("/")
    if not slash:
        namespace, account = question.namespace or "default", namespace
    if not account or not namespace or "/" in account:
        raise InvalidRequestSpec(f"--from {question.sender!r} is invalid: expected NAMESPACE/SERVICE-ACCOUNT")
    known = [each for each in world.pods.everything if each.namespace == namespace and account_of(each) == account]
    # Users write the name of the workload as often as that of its account.
    known = known or [each for each in world.pods.everything if each.namespace == namespace and account in _names(each)]
    running = None if known else _running_sidecar(world, namespace, account)
    if running is not None:
        return _beside(question, running, account)
    if not known and (found := _named_as_in_status(world, question)) is not None:
        return found
    chosen = known[0] if known else None
    labels = _labelled(question.labels, tuple(chosen.labels.items()) if chosen is not None else ())
    scope = _scope(
        question,
        "sidecar",
        namespace,
        labels,
        service_account=(account_of(chosen) if chosen is not None else account) or "default",
        name=chosen.name if chosen is not None else "",
    )
    if not scope.address and chosen is not None:
        scope = attrs.evolve(scope, address=address_of(chosen))
    note = ""
    if chosen is None and not question.labels:
        similar = similar_proxy(world, question.sender, namespace)
        note = (
            f"no workload of {namespace}/{account} is known, so it has no labels; "
            + (f"a similar name is {similar}, or " if similar else "")
            + "add labels with --labels KEY=VALUE"
        )
    elif len({each.labels for each in known}) > 1 and not question.labels:
        note = f"several workloads run as {namespace}/{account}; this is {known[0].name}"
    # With --mode, the user asks what a sidecar would do.
    asked = chosen is None or question.mode or is_gateway(world, dict(labels))
    why = "" if asked or chosen is None else why_no_sidecar(world, chosen)
    notes = (note, why and f"no routes, retries or mutual TLS apply without a sidecar: {why}")
    return DecidingProxy(Direction.OUTBOUND, scope, f"{namespace}/{account}", tuple(filter(None, notes)), bool(why))


def _beside(question: ExplainRequest, running: ProxyAttributes, name: str) -> DecidingProxy:
    """The view of a running sidecar, with the labels and the address of the question."""
    labels = _labelled(question.labels, running.labels)
    scope = attrs.evolve(running, labels=labels, address=question.proxy_ip or running.address)
    return DecidingProxy(Direction.OUTBOUND, scope, f"{running.namespace}/{name}")


def _named_as_in_status(world: MeshConfiguration, question: ExplainRequest) -> DecidingProxy | None:
    """The proxy, if the user copied its name from the output of `meshd proxy-status`."""
    name, namespace = question.sender, question.namespace or "default"
    running = running_proxy(world.proxies, name, namespace)
    if running is not None and running.kind == GATEWAY_KIND:
        return DecidingProxy(Direction.GATEWAY, running, f"{running.namespace}/{running.name}")
    if running is not None:
        return _beside(question, running, running.name)
    known = described_workload(world.pods.everything, name, namespace)
    if known is None or question.sender == f"{known.namespace}/{known.name}":
        return None
    return _from(world, attrs.evolve(question, sender=f"{known.namespace}/{known.name}"))


def _labelled(said: tuple[tuple[str, str], ...], known: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
    """The labels of a question. Labels for the locality are added to the known labels of the workload."""
    return tuple(merge_locality_labels(dict(said), dict(known)).items())


def _names(known: KnownWorkload) -> set[str]:
    return {known.name, known.labels.get("app", ""), known.labels.get("app.kubernetes.io/name", "")} - {""}


def _through(world: MeshConfiguration, question: ExplainRequest) -> DecidingProxy:
    scope, note = named_gateway(world, question)
    return DecidingProxy(Direction.GATEWAY, scope, question.through, (note,) if note else ())


def map_gateway_service_port(world: MeshConfiguration, view: DecidingProxy, call: Call) -> tuple[DecidingProxy, Call]:
    """A call to a gateway's Service, at the gateway's own port."""
    listeners = world.snapshot(view.scope).listeners
    if view.mode is not Direction.GATEWAY or any(each.port == call.port for each in listeners):
        return view, call
    behind = next((each for each in listeners if call.port in each.server_ports), None)
    if behind is None:
        return view, call
    note = f"the gateway's Service maps port {call.port} to {behind.port}"
    return _noted(view, note), attrs.evolve(call, port=behind.port)


def infer_call_addresses(call: Call, view: DecidingProxy) -> Call:
    """The call, with the properties that follow from its first proxy."""
    if view.mode is Direction.OUTBOUND and not call.client:
        return attrs.evolve(call, client=view.scope.address)
    if view.mode is Direction.INBOUND and call.tls is Tls.MTLS and not call.address:
        return attrs.evolve(call, address=view.scope.address)
    return call
