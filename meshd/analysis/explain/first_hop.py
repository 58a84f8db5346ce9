"""The proxy that handles a request first: the sidecar of the named workload, or a gateway. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import attrs

from meshd.analysis.analyzers.istio.annotations import topology_of
from meshd.analysis.explain.config import Labels, MeshConfiguration, account_of, address_of, no_sidecar_reason
from meshd.analysis.explain.names import Caller, known_callers, named_callers, similar_callers
from meshd.analysis.explain.request import SCHEME_PORTS, Call, ExplainRequest, InvalidRequestSpec, Tls
from meshd.certs.local.names import is_localhost, is_own_machine
from meshd.config.compiler.servers import servers_of
from meshd.config.compiler.view import targets_of
from meshd.config.kinds.gateway_api.gateway import Gateway as KubernetesGateway
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.model.discovery.kubernetes import KnownWorkload
from meshd.config.model.discovery.localities import NODE, merge_locality_labels
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.gateway_api import infrastructure
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME, GATEWAY_SERVICE
from meshd.config.model.gateway_api.listeners import has_own_proxies
from meshd.config.model.hosts import covers, without_spiffe
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import gateways_of
from meshd.config.yaml.document import Document
from meshd.net.address import is_loopback
from meshd.protocol.snapshot.matches import Direction
from meshd.text import first_names, similar_names
from meshd.unknown import Unknown

DEFAULT_GATEWAY_NAMESPACE: Final = "istio-system"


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


def named_gateway(config: MeshConfiguration, request: ExplainRequest) -> tuple[ProxyAttributes, str]:
    """The gateway of ``request.through``, and the assumptions about it, "" if there are none."""
    name = request.through
    gateway = _find_gateway(config, name)
    proxies = GatewayProxies((("istio", name.rpartition("/")[2]),)) if gateway is None else _proxies_of(config, gateway)
    selector, namespace = request.labels or proxies.selector, request.namespace or proxies.namespace
    workload = next(iter(config.pods.select(dict(selector), namespace or None) if selector else ()), None)
    if workload is None and gateway is None and not request.labels:
        # The name may be that of its Deployment or Service: istio-ingressgateway.
        workload = next((each for each in config.pods.everything if each.name == name), None)
    described = workload is not None and workload.document is not None
    running = None if described else _running_gateway(config, name, selector, namespace)
    if running is None and not described and gateway is not None and not request.labels:
        running = _running_gateway(config, name, tuple(gateway.resource.selector.items()), request.namespace)
    scope = running or _gateway_scope(request, proxies, workload)
    if next(servers_of(config.mesh.gateways, scope, targets_of(config.mesh, scope)), None) is None:
        return scope, f"no Gateway selects {name}"
    if described or running is not None:
        return scope, ""
    account = f"{scope.namespace}/{scope.service_account}"
    return scope, f"no workload of this gateway is known, so the explanation assumes that it runs as {account}"


def _gateway_scope(request: ExplainRequest, proxies: GatewayProxies, workload: KnownWorkload | None) -> ProxyAttributes:
    """A gateway from the resources, or with assumed values if no resource describes it."""
    namespace = request.namespace or proxies.namespace
    if workload is None:
        labels = request.labels or proxies.labels
        namespace = namespace or DEFAULT_GATEWAY_NAMESPACE
        return ProxyAttributes("gateway", namespace, proxies.account, request.through, labels, request.proxy_ip)
    labels = request.labels or tuple(workload.labels.items())
    address = request.proxy_ip or address_of(workload)
    return ProxyAttributes(
        "gateway",
        namespace or workload.namespace,
        account_of(workload),
        workload.name,
        labels,
        address,
        topology=topology_of(workload),
    )


def gateway_names(gateway: NamedResource[Gateway]) -> tuple[str, str]:
    """``name`` and ``ns/name`` of a Gateway, also of one of the Gateway API."""
    written = gateway.parent or gateway
    return written.name, f"{written.namespace}/{written.name}"


def _proxies_of(config: MeshConfiguration, gateway: NamedResource[Gateway]) -> GatewayProxies:
    if gateway.parent is None:
        return GatewayProxies(tuple(gateway.resource.selector.items()))
    namespace, name = gateway.parent.namespace, gateway.parent.name
    hosts = gateway.annotations.get(GATEWAY_SERVICE, "").split(",")
    for service in config.mesh.services:
        if service.host in hosts and service.namespace == namespace and service.selector:
            return GatewayProxies(tuple(service.selector), namespace)
    document = _kubernetes_gateway(config, namespace, name)
    if document is None or not infrastructure.is_deployed(document):
        return GatewayProxies(((GATEWAY_NAME, name),), namespace)
    return _deployed_proxies(document)


def _kubernetes_gateway(config: MeshConfiguration, namespace: str, name: str) -> Document | None:
    """A Gateway of the Gateway API."""
    by_name = (each for each in config.documents if (each.namespace, each.name) == (namespace, name))
    return next((each for each in by_name if isinstance(each.resource, KubernetesGateway)), None)


def gateway_behind_service(config: MeshConfiguration, service: Service) -> GatewayProxies:
    """The gateway that a Service selects, if no resource describes its workload."""
    document = _kubernetes_gateway(config, service.namespace, dict(service.selector).get(GATEWAY_NAME, ""))
    return GatewayProxies(service.selector) if document is None else _deployed_proxies(document)


def _deployed_proxies(document: Document) -> GatewayProxies:
    selector, labels = ((GATEWAY_NAME, document.name),), tuple(infrastructure.proxy_labels(document).items())
    if has_own_proxies(document):
        labels += ((infrastructure.MANAGED, infrastructure.MANAGED_BY),)
    return GatewayProxies(selector, document.namespace, infrastructure.account(document), labels)


def _running_gateway(config: MeshConfiguration, name: str, labels: Labels, namespace: str) -> ProxyAttributes | None:
    """A running gateway, by the labels that select it or by its name."""
    gateways = [each for each in config.proxies if each.kind == GATEWAY and namespace in {"", each.namespace}]
    selected = (each for each in gateways if labels and selects(labels, dict(each.labels)))
    return next(selected, next((each for each in gateways if each.name == name), None))


class _ServerMatch(NamedTuple):
    """What a server of a Gateway has in common with a call."""

    gateway: str
    has_host: bool
    has_port: bool
    has_all_hosts: bool


def gateway_for(config: MeshConfiguration, call: Call) -> str | None:
    """The Gateway that a call is for; None for a call to a service of the mesh, or to an external one."""
    is_direct = _is_gateway_address(config, call)
    if _is_mesh_host(config, call.host) and not is_direct:
        return None
    servers = list(_match_servers(config, call))
    at_port = [server for server in servers if server.has_port]
    candidates = [server for server in at_port if server.has_host]
    # At the usual ports, an unknown host is more likely an external one.
    if is_direct or call.port not in SCHEME_PORTS.values():
        candidates += (server for server in at_port if server.has_all_hosts)
    if is_direct:
        candidates += at_port
    # The explanation then says that the gateway does not have this port.
    candidates += (server for server in servers if server.has_host)
    return candidates[0].gateway if candidates else None


def _match_servers(config: MeshConfiguration, call: Call) -> Iterator[_ServerMatch]:
    rules = (rule for rule in config.mesh.virtual_services if _matches_host(rule.resource.hosts, call.host))
    bound_gateways = {name for rule in rules for name in gateways_of(rule)}
    for gateway in config.mesh.gateways:
        is_routed = f"{gateway.namespace}/{gateway.name}" in bound_gateways
        ports = {call.port, *_ports_behind(config, gateway, call.port)}
        for server in gateway.resource.servers:
            hosts = [host.rpartition("/")[2] for host in server.hosts]
            has_host = _matches_host(hosts, call.host) or (is_routed and "*" in hosts)
            yield _ServerMatch(gateway_names(gateway)[1], has_host, server.port.number in ports, "*" in hosts)


def _is_gateway_address(config: MeshConfiguration, call: Call) -> bool:
    """Whether the client connects to a gateway's machine, or to its own, so that no sidecar gets the call."""
    host = call.address or call.url_host or call.host
    if is_localhost(host) or is_loopback(host):
        return True
    return any(proxy.kind == GATEWAY and proxy.address == host for proxy in config.proxies)


def _ports_behind(config: MeshConfiguration, gateway: NamedResource[Gateway], real_port: int) -> Iterator[int]:
    """The ports of a Gateway for which one of its running proxies listens at ``real_port``."""
    for proxy in config.proxies:
        if proxy.listen_ports and selects(gateway.resource.selector.items(), dict(proxy.labels)):
            yield from (port for port, real in proxy.listen_ports if real == real_port)


def _matches_host(hosts: Iterable[str], host: str) -> bool:
    """Whether one of these equals the host, or is a wildcard for it."""
    return any(each != "*" and covers(each, host) for each in hosts)


def _is_mesh_host(config: MeshConfiguration, host: str) -> bool:
    """Whether a service has this host, in its full or a shorter form."""
    return any(covers(service.host, host) or service.host.startswith(f"{host}.") for service in config.mesh.services)


def is_gateway(config: MeshConfiguration, labels: Mapping[str, str]) -> bool:
    """Whether a workload with these labels is a gateway: some Gateway selects it."""
    return GATEWAY_NAME in labels or any(selects(each, labels) for each in config.cached(_gateway_selectors))


def _gateway_selectors(config: MeshConfiguration) -> set[tuple[tuple[str, str], ...]]:
    return {tuple(each.resource.selector.items()) for each in config.mesh.gateways if each.resource.selector}


INGRESS_GATEWAY: Final = "ingressgateway"
MAX_COMPARED_CALLERS: Final = 16
"""The workloads of one name that are explained. Each needs its own snapshot."""
REPLICA_LABELS: Final = frozenset({NODE, "statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index"})
"""The labels in which the replicas of one workload differ."""


@attrs.frozen
class DecidingProxy:
    """One proxy, and the direction from which a call reaches it. ``notes`` contains the assumptions."""

    mode: Direction
    scope: ProxyAttributes
    name: str = ""
    notes: tuple[str, ...] = ()
    absent: bool = False
    """The caller has no sidecar, so its application connects to the server itself."""
    unknown: Unknown | None = None
    """Why the result for this proxy may not be that of the real caller."""

    def __str__(self) -> str:
        if self.absent:
            return f"application of {self.name}, without a sidecar"
        if self.mode is Direction.GATEWAY:
            return f"gateway {self.name}"
        return f"sidecar of {self.name}, {self.mode.value}"


def find_proxies(config: MeshConfiguration, request: ExplainRequest, call: Call) -> list[DecidingProxy]:
    """The proxy that a request selects. In a running mesh, a name can mean several workloads.

    Raises:
        InvalidRequestSpec: The proxy is unknown, or the options contradict each other.
    """
    if request.sender:
        proxies = _sender_proxies(config, request)
        return [attrs.evolve(each, mode=Direction(request.mode)) for each in proxies] if request.mode else proxies
    if request.mode and not (request.mode == Direction.GATEWAY and _needs_known_names(config, request)):
        return [_proxy_for_mode(config, request, Direction(request.mode))]
    if request.through or request.mode:
        return _gateway_proxies(config, attrs.evolve(request, through=request.through or INGRESS_GATEWAY))
    gateway = gateway_for(config, call)
    if gateway is not None:
        note = f"explained for {gateway}, because a Gateway has this host; use --from NAMESPACE/ACCOUNT for a sidecar"
        return [_with_note(each, note) for each in _gateway_proxies(config, attrs.evolve(request, through=gateway))]
    proxy = _proxy_for_mode(config, request, Direction.OUTBOUND)
    note = f"explained for any sidecar in namespace {proxy.scope.namespace}; use --from NAMESPACE/ACCOUNT to select one"
    return [_with_note(proxy, note)]


def _needs_known_names(config: MeshConfiguration, request: ExplainRequest) -> bool:
    """A running mesh knows all its workloads. Files need not describe any, and labels describe a new one."""
    return config.complete and not request.labels


def _check_namespace(config: MeshConfiguration, request: ExplainRequest) -> None:
    if request.namespace in {"", "default"} or not _needs_known_names(config, request):
        return
    namespaces = {each.name if each.kind == "Namespace" else each.namespace for each in config.documents}
    namespaces |= {each.namespace for each in config.proxies}
    if request.namespace not in namespaces:
        similar = similar_names(request.namespace, namespaces)
        raise _unknown_name(f"the mesh has no namespace {request.namespace!r}", similar)


def _unknown_name(problem: str, similar: Sequence[str]) -> InvalidRequestSpec:
    suggestion = f"; did you mean {' or '.join(similar)}?" if similar else "."
    return InvalidRequestSpec(
        f"{problem}{suggestion} `meshd proxy-status` lists the running proxies. "
        "Describe another one with `meshd explain --labels KEY=VALUE`"
    )


def _with_note(proxy: DecidingProxy, note: str) -> DecidingProxy:
    """The proxy with one more assumption at the beginning."""
    return attrs.evolve(proxy, notes=(note, *proxy.notes))


def _proxy_for_mode(config: MeshConfiguration, request: ExplainRequest, mode: Direction) -> DecidingProxy:
    _check_namespace(config, request)
    labels = request.labels
    if mode is Direction.GATEWAY:
        labels = _merge_labels(labels, (("istio", request.through or INGRESS_GATEWAY),))
        namespace = request.namespace or DEFAULT_GATEWAY_NAMESPACE
        scope = ProxyAttributes("gateway", namespace, labels=labels, address=request.proxy_ip)
        return DecidingProxy(mode, scope, dict(labels).get("istio", "") or f"in {namespace}")
    scope = ProxyAttributes("sidecar", request.namespace or "default", labels=labels, address=request.proxy_ip)
    text = ",".join(f"{key}={value}" for key, value in labels)
    return DecidingProxy(mode, scope, f"{scope.namespace}/{text or 'anybody'}")


def _sender_proxies(config: MeshConfiguration, request: ExplainRequest) -> list[DecidingProxy]:
    callers = list(known_callers(config))
    if named := named_callers(config, callers, request.sender, request.namespace):
        return _caller_proxies(config, request, named)
    if not _needs_known_names(config, request):
        return [_assumed_sender(request, callers)]
    former = [Caller(proxy, proxy.service_account, names) for proxy, names in config.former_proxies.items()]
    if named := named_callers(config, former, request.sender, request.namespace):
        note = "its proxy has stopped, so this uses its last labels and identity"
        return [_with_note(proxy, note) for proxy in _caller_proxies(config, request, named)]
    if _find_gateway(config, request.sender) is not None:
        return _gateway_proxies(config, attrs.evolve(request, sender="", through=request.sender))
    place = f" in namespace {request.namespace!r}" if request.namespace else ""
    similar = similar_callers((*callers, *former), request.sender)
    raise _unknown_name(f"the mesh has no caller {request.sender!r}{place}", similar)


def _assumed_sender(request: ExplainRequest, callers: Sequence[Caller]) -> DecidingProxy:
    """The sidecar of a workload that nothing but the request describes."""
    namespace, slash, account = without_spiffe(request.sender).partition("/")
    if not slash:
        namespace, account = request.namespace or "default", namespace
    if not account or not namespace or "/" in account:
        raise InvalidRequestSpec(f"--from {request.sender!r} is invalid: expected NAMESPACE/SERVICE-ACCOUNT")
    scope = ProxyAttributes("sidecar", namespace, account, "", _merge_labels(request.labels, ()), request.proxy_ip)
    proxy = DecidingProxy(Direction.OUTBOUND, scope, f"{namespace}/{account}")
    if request.labels:
        return proxy
    similar = "".join(f"a similar name is {each}, or " for each in similar_callers(callers, account)[:1])
    note = f"no workload of {proxy.name} is known, so it has no labels; {similar}add labels with --labels KEY=VALUE"
    return _with_note(proxy, note)


def _caller_proxies(config: MeshConfiguration, request: ExplainRequest, named: Sequence[Caller]) -> list[DecidingProxy]:
    """One proxy for each workload with a name, without its replicas."""
    name = request.sender or request.through
    namespaces = sorted({each.source.namespace for each in named})
    if len(namespaces) > 1:
        choices = first_names(f"{namespace}/{name}" for namespace in namespaces)
        raise InvalidRequestSpec(f"several namespaces have the name {name!r}; write one of {choices}")
    workloads: dict[object, Caller] = {}
    for caller in named:
        labels = frozenset(each for each in caller.labels.items() if each[0] not in REPLICA_LABELS)
        workloads.setdefault((caller.account, labels), caller)
    compared = list(workloads.values())[: MAX_COMPARED_CALLERS if config.complete else 1]
    proxies = [_caller_proxy(config, request, caller) for caller in compared]
    if len(workloads) == 1 or request.labels:
        return proxies[:1]
    unknown = None
    if config.complete and len(workloads) > len(compared):
        unknown = Unknown(
            f"{len(workloads)} workloads have the name {name}, and only {len(compared)} are checked",
            "name one proxy of `meshd proxy-status`",
        )
    return [
        _with_note(
            attrs.evolve(each, unknown=unknown), f"several workloads run as {each.name}; this is {each.scope.name}"
        )
        for each in proxies
    ]


def _caller_proxy(config: MeshConfiguration, request: ExplainRequest, caller: Caller) -> DecidingProxy:
    """The proxy of a known caller, with the labels and the address of the request."""
    source = caller.source
    labels = _merge_labels(request.labels, tuple(caller.labels.items()))
    bare_name = (request.sender or request.through).rpartition("/")[2]
    name = f"{source.namespace}/{bare_name if bare_name in caller.short_names() else source.name}"
    if isinstance(source, ProxyAttributes):
        scope = attrs.evolve(source, labels=labels, address=request.proxy_ip or source.address)
        mode = Direction.GATEWAY if caller.is_running_gateway else Direction.OUTBOUND
        return DecidingProxy(mode, scope, request.through or name)
    address = request.proxy_ip or address_of(source)
    scope = ProxyAttributes("sidecar", source.namespace, caller.account, source.name, labels, address)
    # With --mode, the user asks what a sidecar would do.
    reason = "" if request.mode or is_gateway(config, dict(labels)) else no_sidecar_reason(config, source)
    notes = (f"no routes, retries or mutual TLS apply without a sidecar: {reason}",) if reason else ()
    return DecidingProxy(Direction.OUTBOUND, scope, name, notes, absent=bool(reason))


def _merge_labels(labels: Labels, defaults: Labels) -> Labels:
    """The labels of a request. Labels for the locality are added to the known labels of the workload."""
    return tuple(merge_locality_labels(dict(labels), dict(defaults)).items())


def _gateway_proxies(config: MeshConfiguration, request: ExplainRequest) -> list[DecidingProxy]:
    _check_namespace(config, request)
    name, needs_known_names = request.through, _needs_known_names(config, request)
    if needs_known_names and _find_gateway(config, name) is None:
        running = [each for each in known_callers(config) if each.is_running_gateway]
        if named := named_callers(config, running, name, request.namespace):
            return _caller_proxies(config, request, named)
        _check_described_gateway(config, request, running)
    scope, note = named_gateway(config, request)
    proxy = DecidingProxy(Direction.GATEWAY, scope, name, (note,) if note else ())
    if needs_known_names and not _is_known_gateway(config, scope):
        unknown = Unknown(
            f"no gateway of this mesh runs for {name}, so its identity is not known",
            "start it, or describe it with `meshd explain --labels KEY=VALUE`",
        )
        return [attrs.evolve(proxy, unknown=unknown)]
    return [proxy]


def _find_gateway(config: MeshConfiguration, name: str) -> NamedResource[Gateway] | None:
    return next((each for each in config.mesh.gateways if name in gateway_names(each)), None)


def _is_known_gateway(config: MeshConfiguration, scope: ProxyAttributes) -> bool:
    """Whether the gateway runs, or a resource describes its workload."""
    identity = (scope.namespace, scope.name)
    return any((each.source.namespace, each.source.name) == identity for each in known_callers(config))


def _check_described_gateway(config: MeshConfiguration, request: ExplainRequest, running: Sequence[Caller]) -> None:
    """Refuse a name that neither the selector of a Gateway nor one of its workloads has."""
    name = request.through
    if any(each.resource.selector.get("istio") == name for each in config.mesh.gateways):
        return
    described = (each for each in config.pods.everything if each.document is not None and each.name == name)
    if any(is_gateway(config, dict(each.labels)) for each in described):
        return
    if named_callers(config, list(known_callers(config)), name, request.namespace):
        raise InvalidRequestSpec(f"{name!r} is not a gateway; name a workload with --from")
    resources = [gateway_names(each)[0] for each in config.mesh.gateways]
    similar = similar_callers(running, name) or similar_names(name.rpartition("/")[2], resources)
    raise _unknown_name(f"the mesh has no gateway {name!r}", similar)


def map_listen_port(config: MeshConfiguration, proxy: DecidingProxy, call: Call) -> tuple[DecidingProxy, Call]:
    """A call to a port of ``meshd gateway --port``, at the port of its Gateways."""
    if proxy.mode is not Direction.GATEWAY:
        return proxy, call
    # Replicas on one machine listen at different ports.
    replicas = (each for each in config.proxies if each.kind == GATEWAY and each.labels == proxy.scope.labels)
    for scope in (proxy.scope, *replicas):
        for port, real_port in scope.listen_ports:
            if real_port == call.port:
                proxy = attrs.evolve(proxy, scope=attrs.evolve(proxy.scope, listen_ports=scope.listen_ports))
                note = f"the gateway listens at port {real_port} for port {port} of its Gateways"
                return _with_note(proxy, note), attrs.evolve(call, port=port)
    if real_port := dict(proxy.scope.listen_ports).get(call.port, 0):
        note = f"the gateway listens at port {real_port}, so this assumes that port {call.port} is forwarded to it"
        return _with_note(proxy, note), call
    return proxy, call


def map_gateway_service_port(config: MeshConfiguration, proxy: DecidingProxy, call: Call) -> tuple[DecidingProxy, Call]:
    """A call to a gateway's Service, at the gateway's own port."""
    listeners = config.snapshot(proxy.scope).listeners if proxy.mode is Direction.GATEWAY else ()
    if any(each.port == call.port for each in listeners):
        return proxy, call
    listener = next((each for each in listeners if call.port in each.server_ports), None)
    if listener is None:
        return proxy, call
    note = f"the gateway's Service maps port {call.port} to {listener.port}"
    return _with_note(proxy, note), attrs.evolve(call, port=listener.port)


def infer_call_addresses(call: Call, proxy: DecidingProxy) -> Call:
    """The call, with the properties that follow from its first proxy."""
    if proxy.mode is Direction.OUTBOUND and not call.client:
        return attrs.evolve(call, client=proxy.scope.address)
    if proxy.mode is Direction.GATEWAY and not call.client and is_own_machine(call.url_host or call.host):
        return attrs.evolve(call, client="127.0.0.1")
    if proxy.mode is Direction.INBOUND and call.tls is Tls.MTLS and not call.address:
        return attrs.evolve(call, address=proxy.scope.address)
    return call
