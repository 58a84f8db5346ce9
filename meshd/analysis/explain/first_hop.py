"""The proxy that handles a request first: the sidecar of the named workload, or a gateway. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import attrs

from meshd.analysis.analyzers.istio.annotations import topology_of
from meshd.analysis.explain.config import Labels, MeshConfiguration, account_of, address_of, no_sidecar_reason
from meshd.analysis.explain.names import described_workload, running_proxy, similar_proxy
from meshd.analysis.explain.request import SCHEME_PORTS, Call, ExplainRequest, InvalidRequestSpec, Tls
from meshd.certs.local.names import is_localhost, is_own_machine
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
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import gateways_of
from meshd.config.yaml.document import Document
from meshd.net.address import is_loopback
from meshd.protocol.snapshot.matches import Direction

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
    gateway = next((each for each in config.mesh.gateways if name in gateway_names(each)), None)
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
    if gateway.gateway_api:
        name = gateway.annotations[GATEWAY_NAME]
        return name, f"{gateway.annotations[GATEWAY_NAMESPACE]}/{name}"
    return gateway.name, f"{gateway.namespace}/{gateway.name}"


def _proxies_of(config: MeshConfiguration, gateway: NamedResource[Gateway]) -> GatewayProxies:
    if not gateway.gateway_api:
        return GatewayProxies(tuple(gateway.resource.selector.items()))
    namespace = gateway.annotations[GATEWAY_NAMESPACE]
    hosts = gateway.annotations.get(GATEWAY_SERVICE, "").split(",")
    for service in config.mesh.services:
        if service.host in hosts and service.namespace == namespace and service.selector:
            return GatewayProxies(tuple(service.selector), namespace)
    name = gateway.annotations[GATEWAY_NAME]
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


def is_gateway(config: MeshConfiguration, labels: dict[str, str]) -> bool:
    """Whether a workload with these labels is a gateway: some Gateway selects it."""
    selectors = [gateway.resource.selector.items() for gateway in config.mesh.gateways]
    return GATEWAY_NAME in labels or any(each and selects(each, labels) for each in selectors)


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


def find_proxy(config: MeshConfiguration, request: ExplainRequest, call: Call) -> DecidingProxy:
    """The proxy that a request selects.

    Raises:
        InvalidRequestSpec: The proxy is unknown, or the options contradict each other.
    """
    if request.mode:
        return _proxy_for_mode(config, request, Direction(request.mode))
    if request.through:
        return _gateway_proxy(config, request)
    if request.sender:
        return _sender_proxy(config, request)
    gateway = gateway_for(config, call)
    if gateway is not None:
        proxy = _gateway_proxy(config, attrs.evolve(request, through=gateway))
        note = (
            f"explained for {proxy.name}, because a Gateway has this host; use --from NAMESPACE/ACCOUNT for a sidecar"
        )
        return _with_note(proxy, note)
    proxy = _proxy_for_mode(config, request, Direction.OUTBOUND)
    return _with_note(
        proxy,
        f"explained for any sidecar in namespace {proxy.scope.namespace}; use --from NAMESPACE/ACCOUNT to select one",
    )


def _running_sidecar(config: MeshConfiguration, namespace: str, account: str) -> ProxyAttributes | None:
    """A running sidecar, by its service account or its name."""
    sidecars = [each for each in config.proxies if each.kind != GATEWAY and each.namespace == namespace]
    by_name = (each for each in sidecars if account in {each.name, dict(each.labels).get("app")})
    return next((each for each in sidecars if each.service_account == account), next(by_name, None))


def _with_note(proxy: DecidingProxy, note: str) -> DecidingProxy:
    """The proxy with one more assumption at the beginning."""
    return attrs.evolve(proxy, notes=(note, *proxy.notes))


def _proxy_for_mode(config: MeshConfiguration, request: ExplainRequest, mode: Direction) -> DecidingProxy:
    labels = request.labels
    if mode is Direction.GATEWAY:
        labels = _merge_labels(labels, (("istio", request.through or INGRESS_GATEWAY),))
        namespace = request.namespace or DEFAULT_GATEWAY_NAMESPACE
        scope = ProxyAttributes("gateway", namespace, labels=labels, address=request.proxy_ip)
        return DecidingProxy(mode, scope, dict(labels).get("istio", "") or f"in {namespace}")
    if request.sender:
        proxy = _sender_proxy(config, request)
        return attrs.evolve(proxy, mode=mode)
    scope = ProxyAttributes("sidecar", request.namespace or "default", labels=labels, address=request.proxy_ip)
    text = ",".join(f"{key}={value}" for key, value in labels)
    return DecidingProxy(mode, scope, f"{scope.namespace}/{text or 'anybody'}")


def _sender_proxy(config: MeshConfiguration, request: ExplainRequest) -> DecidingProxy:
    request = attrs.evolve(request, sender=without_spiffe(request.sender))
    namespace, slash, account = request.sender.partition("/")
    if not slash:
        namespace, account = request.namespace or "default", namespace
    if not account or not namespace or "/" in account:
        raise InvalidRequestSpec(f"--from {request.sender!r} is invalid: expected NAMESPACE/SERVICE-ACCOUNT")
    matches = [each for each in config.pods.everything if each.namespace == namespace and account_of(each) == account]
    # Users write the name of the workload as often as that of its account.
    matches = matches or [
        each for each in config.pods.everything if each.namespace == namespace and account in _workload_names(each)
    ]
    running = None if matches else _running_sidecar(config, namespace, account)
    if running is not None:
        return _running_sidecar_proxy(request, running, account)
    if not matches and (proxy := _proxy_by_status_name(config, request)) is not None:
        return proxy
    workload = matches[0] if matches else None
    if workload is None:
        scope = ProxyAttributes("sidecar", namespace, account, "", _merge_labels(request.labels, ()), request.proxy_ip)
    else:
        labels = _merge_labels(request.labels, tuple(workload.labels.items()))
        address = request.proxy_ip or address_of(workload)
        scope = ProxyAttributes("sidecar", namespace, account_of(workload) or "default", workload.name, labels, address)
    note = ""
    if workload is None and not request.labels:
        similar = similar_proxy(config, request.sender, namespace)
        note = (
            f"no workload of {namespace}/{account} is known, so it has no labels; "
            + (f"a similar name is {similar}, or " if similar else "")
            + "add labels with --labels KEY=VALUE"
        )
    elif len({each.labels for each in matches}) > 1 and not request.labels:
        note = f"several workloads run as {namespace}/{account}; this is {matches[0].name}"
    # With --mode, the user asks what a sidecar would do.
    assumed = workload is None or request.mode or is_gateway(config, dict(scope.labels))
    reason = "" if assumed or workload is None else no_sidecar_reason(config, workload)
    notes = (note, reason and f"no routes, retries or mutual TLS apply without a sidecar: {reason}")
    return DecidingProxy(Direction.OUTBOUND, scope, f"{namespace}/{account}", tuple(filter(None, notes)), bool(reason))


def _running_sidecar_proxy(request: ExplainRequest, running: ProxyAttributes, name: str) -> DecidingProxy:
    """A running sidecar, with the labels and the address of the request."""
    labels = _merge_labels(request.labels, running.labels)
    scope = attrs.evolve(running, labels=labels, address=request.proxy_ip or running.address)
    return DecidingProxy(Direction.OUTBOUND, scope, f"{running.namespace}/{name}")


def _proxy_by_status_name(config: MeshConfiguration, request: ExplainRequest) -> DecidingProxy | None:
    """The proxy, if the user copied its name from the output of `meshd proxy-status`."""
    name, namespace = request.sender, request.namespace or "default"
    running = running_proxy(config.proxies, name, namespace)
    if running is not None and running.kind == GATEWAY:
        return DecidingProxy(Direction.GATEWAY, running, f"{running.namespace}/{running.name}")
    if running is not None:
        return _running_sidecar_proxy(request, running, running.name)
    workload = described_workload(config.pods.everything, name, namespace)
    if workload is None or request.sender == f"{workload.namespace}/{workload.name}":
        return None
    return _sender_proxy(config, attrs.evolve(request, sender=f"{workload.namespace}/{workload.name}"))


def _merge_labels(labels: Labels, defaults: Labels) -> Labels:
    """The labels of a request. Labels for the locality are added to the known labels of the workload."""
    return tuple(merge_locality_labels(dict(labels), dict(defaults)).items())


def _workload_names(workload: KnownWorkload) -> set[str]:
    return {workload.name, workload.labels.get("app", ""), workload.labels.get("app.kubernetes.io/name", "")} - {""}


def _gateway_proxy(config: MeshConfiguration, request: ExplainRequest) -> DecidingProxy:
    scope, note = named_gateway(config, request)
    return DecidingProxy(Direction.GATEWAY, scope, request.through, (note,) if note else ())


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
    listeners = config.snapshot(proxy.scope).listeners
    if proxy.mode is not Direction.GATEWAY or any(each.port == call.port for each in listeners):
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
