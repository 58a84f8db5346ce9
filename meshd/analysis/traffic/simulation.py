"""The result of a recorded call with a given configuration, by the code of `meshd explain`. Pure.

A call from a sidecar is followed from the sidecar of its caller to that of the service. Calls from gateways and from
clients without a sidecar are evaluated where they arrive, because the route of a gateway depends on the host of the
original request. The gateway itself records that request.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, Final, NamedTuple

import attrs

from meshd.analysis.explain.config import Account, MeshConfiguration, address_of
from meshd.analysis.explain.decision import SERVED_VERDICTS, Decision, DestinationShare
from meshd.analysis.explain.first_hop import DecidingProxy, infer_call_addresses, is_gateway
from meshd.analysis.explain.hops import Hop, Outcome, decide_hop, explain, trace_hops
from meshd.analysis.explain.hosts import resolve_call_address
from meshd.analysis.explain.request import Call, ExplainRequest, RequestOptions
from meshd.analysis.traffic.values import Place
from meshd.analysis.traffic.variants import PossibleRequest
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.discovery.services import Service
from meshd.config.model.hosts import MESH, covers, resolve
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import gateways_of
from meshd.errors import ConfigError
from meshd.grouping import grouped
from meshd.protocol.messages.calls import CallKind
from meshd.protocol.snapshot.matches import Direction
from meshd.request.exchange import namespace_of

_RELEVANT_STEPS: Final = frozenset(
    {"authorization", "route", "filter", "provider", "tls", "tcp", "cluster", "virtual_host"}
)
"""The steps of an explanation whose resource can change the result of a call."""


@attrs.frozen
class Rule:
    """A rule, or the resource that contains it."""

    resource: str
    """``Kind namespace/name``."""
    file: str = ""
    """``file:line``."""


@attrs.frozen
class CallOutcome:
    """What happens to a call."""

    served: bool = True
    status: int = 0
    """The status of a response that the mesh creates; 0 if the service responds, or if the connection is closed."""
    reason: str = ""
    """Why the call is not served."""
    destinations: tuple[tuple[str, float], ...] = ()
    """The names of the destinations, each with its percentage."""
    failing: float = 0.0
    """The percentage of the calls that fail although the others are served: injected errors and missing destinations."""
    timeout: float = 0.0
    settings: tuple[tuple[str, str], ...] = ()
    """Everything else that a change may affect, by name, such as ``retries``."""
    rules: tuple[Rule, ...] = attrs.field(default=(), eq=False)
    """The rules that were considered, the most important first."""
    arrived: bool = attrs.field(default=False, eq=False)
    """Whether the sidecar of a workload has served the call, so that its policies were evaluated."""
    hops: tuple[Hop, ...] = attrs.field(default=(), eq=False, repr=False)
    """The decisions of all proxies that the call may reach."""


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
    _by_cluster: dict[str, MeshConfiguration] = attrs.field(factory=dict, init=False)
    """The configurations without splits, by their cluster."""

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
            hops = self._at_gateway(kind.gateway, kind.service, kind.port, kind.method, request)
            return _outcome(_with_arrival(self.config, hops, _addresses(request)) if further else hops[:1])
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
            return self._at_every_destination(kind, proxy, call, arrival)
        hops = _hops(self.without_routes, proxy, call)
        if hops[-1].view.mode is not Direction.INBOUND:
            # Without a known workload with a sidecar, nothing decides about the call.
            return CallOutcome()
        if not kind.caller:
            arrival |= {"tls": call.tls, "alpn": call.alpn, "sni": call.sni, "peer": "", "caller": None}
            server = hops[-1].view.scope
            if (recorded or self).config.mtls_mode(server.namespace, server.labels, hops[-1].call.port).local_only:
                # The record has no address, but the sidecar has refused all other machines.
                arrival.setdefault("client", "127.0.0.1")
        return _outcome(_with_arrival(self.without_routes, hops, arrival)[-1:])

    def _at_every_destination(
        self, kind: CallKind, proxy: DecidingProxy, call: Call, arrival: Mapping[str, Any]
    ) -> CallOutcome:
        """The outcome of a call from a sidecar. An explanation alone follows only the largest share of a split."""

        def hops_with(config: MeshConfiguration) -> tuple[Hop, ...]:
            return _with_arrival(config, _hops(config, proxy, call), arrival)

        hops = hops_with(self.config)
        first = hops[0].decision
        shares = [each for each in first.shares if each.percent and each.cluster not in dict(first.missing)]
        if len(shares) < 2 or first.verdict not in SERVED_VERDICTS:
            return _outcome(hops)
        # The calls to the other services of a split have their own kinds.
        shares = [each for each in shares if each.cluster.endswith(f"|{kind.service}")] or shares
        outcomes = [_outcome((hops[0], *hops_with(self._without_splits_to(each.cluster))[1:])) for each in shares]
        return _outcome_of_split(shares, outcomes)

    def _without_splits_to(self, cluster: str) -> MeshConfiguration:
        """The configuration in which each split with this destination has no other one."""
        if cluster not in self._by_cluster:
            *_, subset, host = f"|{cluster}".split("|")
            rules = tuple(_without_splits(rule, host, subset) for rule in self.config.mesh.virtual_services)
            self._by_cluster[cluster] = self.config.with_mesh(attrs.evolve(self.config.mesh, virtual_services=rules))
        return self._by_cluster[cluster]

    def arrived_path(self, kind: CallKind, request: PossibleRequest) -> str:
        """The path of a request after the rewrites of its caller's proxy. A record has the original path.

        Raises:
            ConfigError: It is not known.
        """
        if not self.callers.is_gateway(kind.caller):
            proxy = self.callers.view(kind.caller, self.config.trust_domain)
            url = f"http://{self._called_host(kind)}:{kind.port}{request.target}"
            first = _hops(self.config, proxy, Call.of(kind.method, url, request.options))[0]
            return first.decision.rewritten.path.partition("?")[0] or request.path
        if not kind.method or kind.service not in self.callers.rewritten:
            return request.path
        gateway = "/".join((namespace_of(kind.caller), self.callers.name_of(kind.caller)))
        ports = {server.port.number for each in self.config.mesh.gateways for server in each.resource.servers}
        hops = [self._at_gateway(gateway, kind.host or kind.service, port, kind.method, request)[0] for port in ports]
        paths = {
            each.decision.rewritten.path.partition("?")[0] or request.path
            for each in hops
            if any(share.cluster.endswith(f"|{kind.service}") for share in each.decision.shares)
        }
        if len(paths) != 1:
            raise ConfigError("a gateway changes the paths of this service, and the route of these calls is not known")
        return paths.pop()

    def _at_gateway(self, gateway: str, host: str, port: int, method: str, request: PossibleRequest) -> tuple[Hop, ...]:
        """The hops from a gateway on. The record does not show whether the client used TLS, but the port does."""
        namespace, _, name = gateway.partition("/")
        attempts = []
        for scheme in ("http", "https") if method else ("tcp", "https"):
            url = f"{scheme}://{host or 'unknown.invalid'}:{port}{request.target}"
            options = _options(request, is_tls=scheme != "http", has_host=True)
            options = attrs.evolve(options, address=request.value(Place.DESTINATION))
            explain_request = ExplainRequest(method or "GET", url, through=name, namespace=namespace, options=options)
            attempts.append(explain(self.config, explain_request).hops)
            decision = attempts[-1][0].decision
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


def _hops(config: MeshConfiguration, proxy: DecidingProxy, call: Call) -> tuple[Hop, ...]:
    return trace_hops(config, proxy, resolve_call_address(config, proxy, infer_call_addresses(call, proxy)))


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


def _without_splits(rule: NamedResource[VirtualService], host: str, subset: str) -> NamedResource[VirtualService]:
    def without_split(route: Any) -> Any:
        target = (host, subset)
        matching = [
            each
            for each in route.route
            if (resolve(each.destination.host, rule.namespace), each.destination.subset) == target
        ]
        return attrs.evolve(route, route=(attrs.evolve(matching[0], weight=100),)) if matching else route

    spec = rule.resource
    sections = {name: tuple(map(without_split, getattr(spec, name))) for name in ("http", "tls", "tcp")}
    return attrs.evolve(rule, resource=attrs.evolve(spec, **sections))


def _outcome_of_split(shares: Sequence[DestinationShare], outcomes: Sequence[CallOutcome]) -> CallOutcome:
    all_hops = tuple(hop for each in outcomes for hop in each.hops)
    served = next((each for each in outcomes if each.served), None)
    if served is None:
        return attrs.evolve(outcomes[0], hops=all_hops)
    refused = [(share, each) for share, each in zip(shares, outcomes, strict=True) if not each.served]
    failing = 100 * sum(share.percent for share, _ in refused) / sum(share.percent for share in shares)
    rules = (*(rule for _, each in refused for rule in each.rules), *served.rules)
    return attrs.evolve(served, failing=min(100.0, served.failing + failing), rules=rules, hops=all_hops)


def _options(request: PossibleRequest, *, is_tls: bool, has_host: bool) -> RequestOptions:
    options = request.options
    host = request.value(Place.HOST) if has_host else ""
    headers = (*options.headers, ("host", host)) if host else options.headers
    return attrs.evolve(options, headers=headers, sni=request.value(Place.SERVER_NAME) if is_tls else "")


def _addresses(request: PossibleRequest) -> dict[str, Any]:
    """The fields of a ``Call`` for the addresses that a request has."""
    fields = {"client": request.value(Place.CLIENT), "address": request.value(Place.DESTINATION)}
    return {name: value for name, value in fields.items() if value}


def _with_arrival(config: MeshConfiguration, hops: tuple[Hop, ...], fields: Mapping[str, Any]) -> tuple[Hop, ...]:
    """The hops if the call reaches the sidecars of its destination with other values in some fields."""
    last = hops[-1]
    if not fields or last.view.mode is not Direction.INBOUND:
        return hops
    siblings = [decide_hop(config, each.view, attrs.evolve(each.call, **fields)) for each in last.siblings or (last,)]
    worst = next((each for each in siblings if each.decision.verdict not in SERVED_VERDICTS), siblings[0])
    return (*hops[:-1], attrs.evolve(worst, siblings=tuple(siblings)))


def _outcome(hops: tuple[Hop, ...]) -> CallOutcome:
    """The outcome of an explanation, or of a part of it."""
    explanation = Outcome(hops)
    first, deciding = hops[0].decision, explanation.deciding.decision
    served = explanation.verdict in SERVED_VERDICTS and explanation.http_status < 400
    all_hops = tuple(sibling for each in hops for sibling in each.siblings or (each,))
    if not served:
        return CallOutcome(
            served=False,
            status=explanation.status,
            reason=explanation.reason,
            rules=tuple(_deciding_rules([deciding, first])),
            hops=all_hops,
        )
    missing = dict(first.missing)
    abort = first.fault.abort if first.fault is not None else None
    failing = sum(share.percent for share in first.shares if share.cluster in missing)
    if abort is not None:
        failing = min(100.0, failing + abort.percent.per_million / 10_000)
    return CallOutcome(
        status=explanation.status,
        destinations=tuple((share.cluster, round(share.percent, 2)) for share in first.shares if share.percent),
        failing=failing,
        timeout=first.timeout,
        settings=tuple(_decision_settings(first)),
        rules=tuple(_deciding_rules([each.decision for each in hops])),
        arrived=hops[-1].view.mode is Direction.INBOUND,
        hops=all_hops,
    )


def _decision_settings(decision: Decision) -> Iterator[tuple[str, str]]:
    retry, fault = decision.retry, decision.fault
    yield (
        "retries",
        f"{retry.attempts} on {', '.join(retry.conditions)}" if retry is not None and retry.attempts else "none",
    )
    yield "redirect", decision.location
    yield "path", decision.rewritten.path.partition("?")[0]
    yield "host", decision.rewritten.host
    yield "TLS", decision.mtls.mode
    yield "mirror", ", ".join(f"{each.percent:g} % to {each.cluster}" for each in decision.mirrors)
    delay = fault.delay if fault is not None else None
    yield "delay", f"{delay.seconds:g} s for {delay.percent.per_million / 10_000:g} %" if delay is not None else ""


def _deciding_rules(decisions: Iterable[Decision]) -> Iterator[Rule]:
    """The rules behind decisions: for each decision those that matched, and then the others."""
    for decision in decisions:
        considered = [
            (step.matched, Rule(step.resource, step.file))
            for step in decision.steps
            if step.resource and step.at in _RELEVANT_STEPS
        ]
        if decision.mtls.resource:
            considered.append((False, Rule(decision.mtls.resource, decision.mtls.file)))
        yield from (rule for _, rule in sorted(considered, key=lambda each: not each[0]))


def _has_workloads(config: MeshConfiguration, service: Service) -> bool:
    return bool(config.mesh.backends_at(service) or config.workloads_of(service))
