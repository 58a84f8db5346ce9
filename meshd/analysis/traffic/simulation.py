"""The result of a recorded call with a given configuration, by the dry run of `meshd explain`. Pure.

A call from a sidecar is followed from the sidecar of its caller to that of the service. Calls from gateways and from
clients without a sidecar are evaluated where they arrive, because the route of a gateway depends on the host of the
original request. The gateway itself records that request.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any, NamedTuple

import attrs

from meshd.analysis.explain.config import Account, MeshConfiguration, address_of
from meshd.analysis.explain.decision import SERVED_VERDICTS
from meshd.analysis.explain.first_hop import DecidingProxy, infer_call_addresses, is_gateway
from meshd.analysis.explain.hops import Hop, Outcome, explain, trace_call
from meshd.analysis.explain.hosts import resolve_call_address
from meshd.analysis.explain.request import Call, ExplainRequest, RequestOptions
from meshd.analysis.traffic.outcomes import CallOutcome, Result
from meshd.analysis.traffic.values import Place
from meshd.analysis.traffic.variants import PossibleRequest
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import MESH, covers, resolve
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.routing.rules import gateways_of
from meshd.errors import ConfigError
from meshd.grouping import grouped
from meshd.protocol.messages.calls import CallKind
from meshd.protocol.snapshot.matches import Direction
from meshd.request.exchange import namespace_of

_Weights = tuple[tuple[str, float], ...]
"""The subsets of a service, each with its percentage."""


@attrs.frozen(eq=False)
class Callers:
    """The workloads that resources describe, and the running proxies, by their identities."""

    config: MeshConfiguration
    _by_account: dict[Account, _Account] = attrs.field(factory=dict, init=False)

    @cached_property
    def rewritten(self) -> frozenset[str]:
        """The services to which gateways send requests with another path."""
        return _rewritten_by_gateways(self.config.mesh)

    def labels_of(self, caller: str) -> list[Mapping[str, str]]:
        """The labels of each known workload with an identity."""
        return [dict(each.labels) for each in self._account(_account_of_caller(caller)).proxies]

    def is_gateway(self, caller: str) -> bool:
        """Whether gateways use an identity."""
        return self._account(_account_of_caller(caller)).is_gateway

    def name_of(self, caller: str) -> str:
        """The name of a workload with an identity."""
        return self._account(_account_of_caller(caller)).proxies[0].name

    def view(self, caller: str, trust_domain: str) -> DecidingProxy:
        """The sidecar of a caller, as calls leave it. ``caller``: its identity, "" for an unknown one."""
        account = (namespace_of(caller) or "default", caller.rpartition("/")[2] or "default")
        known = self._account(account)
        scope = known.proxies[0] if known.proxies and not known.is_gateway else ProxyAttributes("sidecar", *account)
        domain = caller.partition("/")[0] or trust_domain
        return DecidingProxy(Direction.OUTBOUND, attrs.evolve(scope, trust_domain=domain), "/".join(account))

    @cached_property
    def _running(self) -> Mapping[Account, list[ProxyAttributes]]:
        return grouped(((each.namespace, each.service_account), each) for each in self.config.proxies)

    def _account(self, account: Account) -> _Account:
        if account not in self._by_account:
            workloads, running = self.config.pods_by_account.get(account, ()), self._running.get(account, ())
            written = [
                ProxyAttributes("sidecar", *account, each.name, tuple(each.labels.items()), address_of(each))
                for each in workloads
            ]
            is_selected = any(is_gateway(self.config, each.labels) for each in workloads)
            is_running = any(each.kind == "gateway" for each in running)
            self._by_account[account] = _Account((*written, *running), is_selected or is_running)
        return self._by_account[account]


class _Account(NamedTuple):
    proxies: tuple[ProxyAttributes, ...]
    is_gateway: bool


def _account_of_caller(caller: str) -> Account:
    return namespace_of(caller), caller.rpartition("/")[2]


@attrs.frozen(eq=False)
class CallConfiguration:
    """The part of a configuration that concerns calls to some hosts. See ``narrowing.py``."""

    config: MeshConfiguration
    callers: Callers

    @cached_property
    def without_routes(self) -> MeshConfiguration:
        """The configuration without the routes of sidecars.

        They do not apply to calls from gateways and clients without a sidecar.
        """
        return self.config.with_mesh(attrs.evolve(self.config.mesh, virtual_services=(), destination_rules=()))

    def outcome(
        self,
        kind: CallKind,
        request: PossibleRequest,
        recorded: CallConfiguration | None = None,
        *,
        further: bool = False,
    ) -> CallOutcome:
        """What happens to one request of a kind.

        Args:
            kind: The record.
            request: One of its requests.
            recorded: The configuration of the real calls, if it is another one.
            further: Follow a request to a gateway to its destination.

        Raises:
            ConfigError: The configuration does not have enough data for this call.
        """
        if kind.gateway:
            first = self._at_gateway(kind.gateway, kind.service, kind.port, kind.method, request)
            ways = trace_call(self.config, first.view, first.call, further=further, arrival=_addresses(request))
            return CallOutcome.of(ways)
        from_gateway = self.callers.is_gateway(kind.caller)
        target = request.target
        if from_gateway:
            target = self.arrived_path(kind, request) + target.removeprefix(request.path)
        self._check_workloads(kind.service)
        proxy = self.callers.view(kind.caller, self.config.trust_domain)
        if request.labels is not None:
            proxy = attrs.evolve(proxy, scope=attrs.evolve(proxy.scope, labels=request.labels))
        has_sidecar = bool(kind.caller) and not from_gateway
        host = self._called_host(kind) if has_sidecar else kind.service
        # The caller's sidecar routes by a Host header only if it knows the host.
        is_routed = has_sidecar and kind.host in {"", host}
        url = f"{'http' if kind.method else 'tcp'}://{host}:{kind.port}{target}"
        call = Call.of(kind.method or "GET", url, _options(request, is_tls=not kind.method, has_host=is_routed))
        arrival = _addresses(request)
        if not is_routed and (authority := request.value(Place.HOST) or kind.host):
            arrival["authority"] = authority
        if has_sidecar:
            return CallOutcome.of(_trace(self.config, proxy, call, arrival))
        return self._at_arrival(kind, proxy, call, arrival, recorded=recorded or self)

    def _at_arrival(
        self, kind: CallKind, proxy: DecidingProxy, call: Call, arrival: dict[str, Any], *, recorded: CallConfiguration
    ) -> CallOutcome:
        """The decisions of a service's sidecars. ``proxy`` only stands in for the caller, to find them."""
        if not kind.caller:
            arrival |= {"tls": call.tls, "alpn": call.alpn, "sni": call.sni, "peer": "", "caller": None}
        ways = _trace(self.without_routes, proxy, call, arrival)
        if not kind.caller and any(recorded._is_local_only(way.hops[-1]) for way in ways):
            # The record has no address, but the sidecar has refused all other machines.
            ways = _trace(self.without_routes, proxy, call, {"client": "127.0.0.1"} | arrival)
        if kind.caller and (weights := recorded._gateway_weights.get(kind.service)):
            ways = self._with_weights(ways, kind.service, self._gateway_weights.get(kind.service) or weights) or ways
        arrived = [Outcome(way.hops[-1:], way.percent) for way in ways if way.hops[-1].view.mode is Direction.INBOUND]
        outcome = CallOutcome.of(arrived)
        # Without a known workload with a sidecar, nothing decides about a call.
        others = [Result(way.percent) for way in ways if way.hops[-1].view.mode is not Direction.INBOUND]
        return attrs.evolve(outcome, results=(*outcome.results, *others))

    def _is_local_only(self, hop: Hop) -> bool:
        server = hop.view.scope
        if hop.view.mode is not Direction.INBOUND:
            return False
        return bool(self.config.mtls_mode(server.namespace, server.labels, hop.call.port).local_only)

    @cached_property
    def _gateway_weights(self) -> Mapping[str, _Weights]:
        return _gateway_weights(self.config.mesh)

    def _with_weights(self, ways: Sequence[Outcome], host: str, weights: _Weights) -> list[Outcome]:
        """The ways to all workloads of a service, with the shares that they get from the subsets of a route."""
        scope = ways[0].hops[0].view.scope
        service = self.config.mesh.service(host, scope.namespace)
        if service is None or any(way.hops[-1].view.mode is not Direction.INBOUND for way in ways):
            return []
        weighted = []
        for subset, percent in weights:
            labels = self.config.subset_labels(service, subset, scope)
            members = [way for way in ways if selects(labels or (), dict(way.hops[-1].view.scope.labels))]
            if labels is None or not members:
                # The gateway's own record shows that these calls fail.
                return []
            total = sum(way.percent for way in members)
            weighted += [Outcome(way.hops, percent * way.percent / total) for way in members]
        return weighted

    def arrived_path(self, kind: CallKind, request: PossibleRequest) -> str:
        """The path of a request after the rewrites of its caller's proxy. A record has the original path.

        Raises:
            ConfigError: It is not known.
        """
        if not self.callers.is_gateway(kind.caller):
            proxy = self.callers.view(kind.caller, self.config.trust_domain)
            url = f"http://{self._called_host(kind)}:{kind.port}{request.target}"
            first = _trace(self.config, proxy, Call.of(kind.method, url, request.options), {})[0].hops[0]
            return first.decision.rewritten.path.partition("?")[0] or request.path
        if not kind.method or kind.service not in self.callers.rewritten:
            return request.path
        gateway = "/".join((namespace_of(kind.caller), self.callers.name_of(kind.caller)))
        ports = {server.port.number for each in self.config.mesh.gateways for server in each.resource.servers}
        hops = [self._at_gateway(gateway, kind.host or kind.service, port, kind.method, request) for port in ports]
        paths = {
            each.decision.rewritten.path.partition("?")[0] or request.path
            for each in hops
            if any(share.cluster.endswith(f"|{kind.service}") for share in each.decision.shares)
        }
        if len(paths) != 1:
            raise ConfigError("a gateway changes the paths of this service, and the route of these calls is not known")
        return paths.pop()

    def _at_gateway(self, gateway: str, host: str, port: int, method: str, request: PossibleRequest) -> Hop:
        """A decision of a gateway. The record does not show whether the client used TLS, but the port does."""
        namespace, _, name = gateway.partition("/")
        attempts = []
        for scheme in ("http", "https") if method else ("tcp", "https"):
            url = f"{scheme}://{host or 'unknown.invalid'}:{port}{request.target}"
            options = _options(request, is_tls=scheme != "http", has_host=True)
            options = attrs.evolve(options, address=request.value(Place.DESTINATION))
            explain_request = ExplainRequest(method or "GET", url, through=name, namespace=namespace, options=options)
            ways = explain(self.config, explain_request).outcomes
            attempts.append(max((way.hops[0] for way in ways), key=lambda hop: bool(hop.decision.cluster)))
            decision = attempts[-1].decision
            if decision.status or decision.verdict in SERVED_VERDICTS:
                return attempts[-1]
        return attempts[0]

    def _check_workloads(self, host: str) -> None:
        """Policies apply to workloads. Without them, it is not known which policies apply to a call."""
        if ".svc." in host and host not in self.config.mesh.by_host:
            raise ConfigError(f"the configuration has no service {host}")
        services = [each for each in self.config.mesh.by_host.get(host, ()) if each.selector]
        if services and not any(_has_workloads(self.config, each) for each in services):
            raise ConfigError(f"the configuration has no workload of {host}, so its policies are not known")

    def _called_host(self, kind: CallKind) -> str:
        """The host that the caller used, if a route or a service has it. Callers may send any Host header."""
        host = resolve(kind.host, namespace_of(kind.caller))
        mesh = self.config.mesh
        rules = (rule for rule in mesh.virtual_services if MESH in gateways_of(rule))
        routed = (resolve(each, rule.namespace) for rule in rules for each in rule.resource.hosts)
        return (
            kind.host if host and (host in mesh.by_host or any(covers(each, host) for each in routed)) else kind.service
        )


def _trace(
    config: MeshConfiguration, proxy: DecidingProxy, call: Call, arrival: Mapping[str, Any]
) -> Sequence[Outcome]:
    call = resolve_call_address(config, proxy, infer_call_addresses(call, proxy))
    return trace_call(config, proxy, call, arrival=arrival)


def _rewritten_by_gateways(mesh: Mesh) -> frozenset[str]:
    """The services to which gateways send requests with another path."""
    return frozenset(
        resolve(target.destination.host, rule.namespace)
        for rule in mesh.virtual_services
        if set(gateways_of(rule)) - {MESH}
        for route in rule.resource.http
        if route.rewrite is not None and attrs.evolve(route.rewrite, authority="") != type(route.rewrite)()
        for target in route.route
    )


def _gateway_weights(mesh: Mesh) -> dict[str, _Weights]:
    """The services that all routes of gateways divide in the same way. A service's record does not show the route."""
    found: dict[str, set[_Weights]] = {}
    for rule in mesh.virtual_services:
        if not set(gateways_of(rule)) - {MESH}:
            continue
        routes: Sequence[Any] = (*rule.resource.http, *rule.resource.tls, *rule.resource.tcp)
        for route in routes:
            used = [target for target in route.route if target.weight or len(route.route) == 1]
            by_host = grouped((resolve(target.destination.host, rule.namespace), target) for target in used)
            for host, targets in by_host.items():
                total = sum(target.weight or 1 for target in targets)
                weights = tuple((target.destination.subset, 100 * (target.weight or 1) / total) for target in targets)
                found.setdefault(host, set()).add(weights)
    return {host: weights.pop() for host, weights in found.items() if len(weights) == 1}


def _options(request: PossibleRequest, *, is_tls: bool, has_host: bool) -> RequestOptions:
    options = request.options
    host = request.value(Place.HOST) if has_host else ""
    headers = (*options.headers, ("host", host)) if host else options.headers
    return attrs.evolve(options, headers=headers, sni=request.value(Place.SERVER_NAME) if is_tls else "")


def _addresses(request: PossibleRequest) -> dict[str, Any]:
    """The fields of a ``Call`` for the addresses that a request has."""
    fields = {"client": request.value(Place.CLIENT), "address": request.value(Place.DESTINATION)}
    return {name: value for name, value in fields.items() if value}


def _has_workloads(config: MeshConfiguration, service: Service) -> bool:
    return bool(config.mesh.backends_at(service) or config.workloads_of(service))
