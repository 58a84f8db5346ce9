"""The result for one proxy: what it does with a request, and each step that led to it. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import Any, Final

import attrs

from meshd.protocol.snapshot.cluster import ConnectionLimits
from meshd.protocol.snapshot.filters import Fault
from meshd.protocol.snapshot.matches import HeaderOperations, Step
from meshd.protocol.snapshot.route import RetryPolicy, Session


class Verdict(StrEnum):
    """The result of the call, as far as this proxy decides it."""

    ALLOW = "allow"
    DENY = "deny"
    NO_ROUTE = "no-route"
    NO_LISTENER = "no-listener"
    NO_HEALTHY_UPSTREAM = "no-healthy-upstream"
    REDIRECT = "redirect"
    DIRECT_RESPONSE = "direct-response"
    RESET = "reset"


SERVED_VERDICTS: Final = frozenset({Verdict.ALLOW, Verdict.REDIRECT, Verdict.DIRECT_RESPONSE})
"""Verdicts of calls whose result matches the intention of the configuration."""


@attrs.frozen
class DecisionStep:
    """One step that the proxy checked.

    ``at``: ``listener``, ``chain``, ``tls``, ``virtual_host``, ``route``, ``authorization``, ``provider``,
    ``filter``, ``cluster``. ``rule`` is the index of the rule in its resource (or of the item in its list), -1 if
    there is none.
    """

    at: str
    rule: int
    matched: bool
    because: str
    name: str = ""
    resource: str = ""
    match: int = -1
    section: str = "http"
    file: str = ""
    is_uncertain: bool = False
    """Whether only a proxy can decide it."""

    @classmethod
    def of(cls, step: Step) -> DecisionStep:
        """A recorded step, still without its file."""
        section = step.at if step.at in {"tls", "tcp"} and step.resource else "http"
        fields = (step.at, step.rule, step.matched, step.because, step.name, step.resource, step.match, section)
        return cls(*fields, is_uncertain=step.is_uncertain)

    def to_json(self) -> dict[str, Any]:
        """The form for ``-o json``."""
        return {
            "at": self.at,
            "rule": self.rule,
            **({"match": self.match} if self.match >= 0 else {}),
            "matched": self.matched,
            "because": self.because,
            "name": self.name,
            "resource": self.resource,
            "file": self.file,
        }


@attrs.frozen
class RouteTaken:
    """The route: its name, and the rule of the resource from which it was compiled."""

    name: str
    resource: str = ""
    rule: int = -1
    match: int = -1
    section: str = "http"
    file: str = ""

    def to_json(self) -> dict[str, Any]:
        """The form for ``-o json``."""
        return {"name": self.name, "resource": self.resource, "rule": self.rule, "file": self.file}


@attrs.frozen
class LocalityPreference:
    """Endpoints of one locality, and why the proxy uses them or not."""

    endpoints: tuple[str, ...]
    locality: str
    used: bool
    """Whether they get requests while the others are healthy."""
    because: str


@attrs.frozen
class EjectedEndpoint:
    """An endpoint that outlier detection has ejected, and for how many more seconds."""

    endpoint: str
    because: str
    seconds: int
    by: tuple[str, ...]
    """The deciding proxies that ejected it; () if only other proxies did."""
    others: int
    """The number of other proxies that ejected it."""


@attrs.frozen
class DestinationShare:
    """One of several destinations."""

    cluster: str
    percent: float
    missing: str = ""
    """Why this destination does not exist, for mirrors; "" if it exists."""


@attrs.frozen
class ConnectionSecurity:
    """The TLS mode of the upstream connection, and its reason.

    The mode is ``mutual``, ``simple``, ``disable`` or "" (no connection).
    """

    mode: str = ""
    because: str = ""
    resource: str = ""
    file: str = ""


@attrs.frozen
class RequestRewrite:
    """The parts of the request that the proxy changes; "" means "unchanged"."""

    path: str = ""
    host: str = ""


@attrs.frozen
class Decision:
    """The decision about one call at one proxy. Fields are "" or empty if the call did not get that far."""

    verdict: Verdict = Verdict.ALLOW
    status: int = 0
    """The status of a response that meshd itself creates; 0 if the backend responds, or if there is no response."""
    reason: str = ""
    flags: tuple[str, ...] = ()
    listener: str = ""
    filter_chain: str = ""
    route_config: str = ""
    virtual_host: str = ""
    route: RouteTaken | None = None
    cluster: str = ""
    shares: tuple[DestinationShare, ...] = ()
    endpoints: tuple[str, ...] = ()
    limits: ConnectionLimits = ConnectionLimits()
    """The limits of the proxy's concurrent requests to the cluster."""
    preferences: tuple[LocalityPreference, ...] = ()
    """The groups of endpoints, if the proxy does not use all in the same way."""
    gateways: tuple[tuple[str, str], ...] = ()
    """The endpoints that are gateways, each with its network."""
    ejected: tuple[EjectedEndpoint, ...] = ()
    mtls: ConnectionSecurity = ConnectionSecurity()
    timeout: float = 0.0
    retry: RetryPolicy | None = None
    rewritten: RequestRewrite = RequestRewrite()
    location: str = ""
    """For a redirect."""
    body: str = ""
    """For a direct response."""
    fault: Fault | None = None
    mirrors: tuple[DestinationShare, ...] = ()
    session: Session | None = None
    headers: tuple[tuple[str, str], ...] = ()
    """The request headers that the proxy sends upstream."""
    response_headers: HeaderOperations = HeaderOperations()
    steps: tuple[DecisionStep, ...] = ()
    missing_status: int = 0
    """The response of the route if its destination does not exist."""
    missing: tuple[tuple[str, str], ...] = ()
    """The reasons for missing destinations, by cluster (``Forward.missing``)."""
    rollout: str = ""
    """The state of the Rollout that decides about the destination's versions."""
    percent: float = 100.0
    """The share of such calls for which the proxy decides in this way."""
    is_grpc: bool = False
    grpc_status: int = -1
    """For a gRPC call: the status that the response names itself; -1 if it follows from ``status``."""

    def with_steps(self, steps: Iterable[Step]) -> Decision:
        """The decision with more steps at its end."""
        return attrs.evolve(self, steps=(*self.steps, *map(DecisionStep.of, steps)))

    def reset_at_handshake(self, reason: str, steps: tuple[DecisionStep, ...]) -> Decision:
        """The decision if the TLS handshake fails. Only the listener and the filter chain remain."""
        reset = Decision(Verdict.RESET, 0, reason, listener=self.listener, filter_chain=self.filter_chain, steps=steps)
        return attrs.evolve(reset, percent=self.percent)

    def to_json(self) -> dict[str, Any]:
        """The form for ``-o json``: always with every field."""
        retry = self.retry
        return {
            "verdict": self.verdict.value,
            "status": self.status,
            "reason": self.reason,
            "flags": list(self.flags),
            "listener": self.listener,
            "filter_chain": self.filter_chain,
            "route_config": self.route_config,
            "virtual_host": self.virtual_host,
            "route": None if self.route is None else self.route.to_json(),
            "cluster": self.cluster,
            "destinations": [{"cluster": each.cluster, "percent": each.percent} for each in self.shares],
            "rollout": self.rollout,
            "endpoints": list(self.endpoints),
            "limits": self.limits.breakers(),
            "preferences": [{**attrs.asdict(each), "endpoints": list(each.endpoints)} for each in self.preferences],
            "gateways": [{"address": address, "network": network} for address, network in self.gateways],
            "ejected": [{**attrs.asdict(each), "by": list(each.by)} for each in self.ejected],
            "mtls": self.mtls.mode,
            "mtls_because": {"why": self.mtls.because, "resource": self.mtls.resource, "file": self.mtls.file},
            "timeout": self.timeout,
            "retries": {
                "attempts": retry.attempts if retry else 0,
                "on": list(retry.conditions) if retry else [],
                "status_codes": list(retry.status_codes) if retry else [],
                "per_try_timeout": retry.per_try_timeout if retry else 0.0,
                "min_interval": retry.min_interval if retry else 0.0,
            },
            "rewritten": attrs.asdict(self.rewritten),
            "location": self.location,
            "fault": _fault_json(self.fault),
            "mirrors": [attrs.asdict(each) for each in self.mirrors],
            "session": None if self.session is None else _session_json(self.session),
            "headers": _join_headers(self.headers),
            "response_headers": _operations_json(self.response_headers),
            "steps": [step.to_json() for step in self.steps],
        }


def _session_json(session: Session) -> dict[str, Any]:
    return {"cookie": session.cookie, "header": session.header, "lifetime": session.lifetime}


def _join_headers(headers: tuple[tuple[str, str], ...]) -> Mapping[str, str]:
    joined: dict[str, str] = {}
    for name, value in headers:
        joined[name] = f"{joined[name]},{value}" if name in joined else value
    return joined


def _operations_json(operations: HeaderOperations) -> dict[str, Any]:
    return {"set": dict(operations.set), "add": dict(operations.add), "remove": list(operations.remove)}


def _fault_json(fault: Fault | None) -> dict[str, Any] | None:
    if fault is None:
        return None
    delay, abort = fault.delay, fault.abort
    return {
        "delay": None if delay is None else {"seconds": delay.seconds, "percent": delay.percent.per_million / 10_000},
        "abort": None
        if abort is None
        else {
            "status": abort.http_status if abort.http_status >= 0 else None,
            "grpc_status": abort.grpc_status if abort.grpc_status >= 0 else None,
            "http2_error": abort.http2_error if abort.http2_error >= 0 else None,
            "percent": abort.percent.per_million / 10_000,
        },
    }


@attrs.frozen
class Server:
    """A workload that may get the call."""

    name: str
    namespace: str
    labels: tuple[tuple[str, str], ...]
    account: str
    address: str
    port: int
    sidecar: bool
    gateway: bool = False
    """Automatic TLS is off for a gateway, because its own servers set the TLS mode (Istio)."""
    app_ports: tuple[int, ...] = ()
    """Set if a service only has the port's name. Only the workload's container has its number."""
    weight: float = 1.0
    """Its share of the calls, relative to the other workloads of the destination."""
