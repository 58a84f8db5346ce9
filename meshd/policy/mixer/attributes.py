"""The values of Mixer's attributes for a request or connection, during the request and after its end. Pure.

Mixer has two views of a request: that of the workload that serves it, and that of the proxy that forwards it
(``OUTWARD``). Finished requests have more attributes.

Source: ``src/istio/control`` of Istio 1.4's proxy.
"""

from __future__ import annotations

import datetime
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final
from urllib.parse import parse_qsl

from meshd.exchange import Exchange
from meshd.net.grpc.wire import Code
from meshd.net.http.headers import Headers
from meshd.policy.mixer.language.values import VOCABULARY, EvaluationError, ValueType, read_ip
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.mixer_rules import MixerRule, MixerRules
from meshd.protocol.snapshot.names import parse_cluster_name
from meshd.protocol.snapshot.route import Forward

# The attributes of a request in Mixer's vocabulary. Each is computed when a rule needs it.

Finder = Callable[["RequestAttributes"], Any]
OUTPUTS: Final = "mixer"
"""The key in the exchange's metadata for the outputs of adapters: ``x.output.value``."""


def _text(value: bytes) -> str:
    return value.decode("utf-8", "surrogateescape")


def vocabulary_of(rule: MixerRule) -> Mapping[str, ValueType]:
    """The attributes for the header operations of a rule, including the outputs of its adapters."""
    remotes = [action.remote for action in rule.actions if action.remote is not None]
    given = {f"{each.name}.output.{one.name}": ValueType(one.type) for each in remotes for one in each.outputs}
    return {**VOCABULARY, **given}


class RequestAttributes(Mapping[str, Any]):
    """The attributes of one request. Unknown attributes are missing."""

    __slots__ = ("_finders", "_known", "exchange", "now", "own")

    def __init__(self, exchange: Exchange, own: MixerRules, now: Callable[[], float]) -> None:
        self.exchange = exchange
        self.own = own
        self.now = now
        self._finders = FINDERS if exchange.connection.direction is Direction.INBOUND else OUTWARD
        self._known: dict[str, Any] = {}

    def __getitem__(self, name: str) -> Any:
        if name in self._known:
            return self._known[name]
        finder = self._finders.get(name)
        value = finder(self) if finder is not None else self._given(name)
        if value is None or value == "":
            raise KeyError(name)
        self._known[name] = value
        return value

    def _given(self, name: str) -> Any:
        """An output of an adapter."""
        outputs: Mapping[str, Any] = getattr(self.exchange, "metadata", {}).get(OUTPUTS, {})
        return outputs.get(name)

    def __iter__(self) -> Iterator[str]:
        return iter(self._finders)

    def __len__(self) -> int:
        return len(self._finders)

    def header(self, name: bytes) -> str:
        """A header of the request."""
        return _text(self.exchange.request.headers.get(name) or b"")


def _headers(facts: RequestAttributes) -> dict[str, str]:
    return headers_to_dict(facts.exchange.request.headers)


def headers_to_dict(headers: Headers) -> dict[str, str]:
    """The headers as a map with each name once."""
    found: dict[str, str] = {}
    for name, value in headers.items():
        key, text = _text(name).lower(), _text(value)
        found[key] = f"{found[key]},{text}" if key in found else text
    return found


def _address(host: str) -> Any:
    try:
        return read_ip(host)
    except EvaluationError:
        return None


def _source_labels(facts: RequestAttributes) -> dict[str, str] | None:
    peer = facts.exchange.downstream_peer
    if peer is None:
        return None
    return {"app": peer.app, "version": peer.version, **dict(peer.labels)}


def _of_peer(field: str) -> Finder:
    return lambda facts: getattr(facts.exchange.downstream_peer, field, None)


def _claims(facts: RequestAttributes) -> dict[str, str] | None:
    claims = getattr(facts.exchange.request, "claims", None)
    return None if claims is None else {name: str(value) for name, value in claims.items() if isinstance(value, str)}


def _claim(name: str) -> Finder:
    return lambda facts: (_claims(facts) or {}).get(name)


def _time(facts: RequestAttributes) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(facts.now(), datetime.UTC)


def _protocol(facts: RequestAttributes) -> str:
    return "grpc" if facts.exchange.grpc else "http"


def _target(facts: RequestAttributes) -> str:
    return _text(facts.exchange.request.target)


def _caller(facts: RequestAttributes) -> str:
    return facts.exchange.connection.principal


def _part_of_host(index: int) -> Finder:
    return lambda facts: facts.own.service.split(".")[index] if facts.own.service.count(".") > 1 else None


FINDERS: Final[Mapping[str, Finder]] = {
    "request.headers": _headers,
    "request.method": lambda facts: _text(facts.exchange.request.method),
    "request.path": _target,
    "request.url_path": lambda facts: _target(facts).partition("?")[0],
    "request.query_params": lambda facts: dict(parse_qsl(_target(facts).partition("?")[2], keep_blank_values=True)),
    "request.host": lambda facts: _text(facts.exchange.request.authority),
    "request.scheme": lambda facts: _text(facts.exchange.request.scheme),
    "request.useragent": lambda facts: facts.header(b"user-agent"),
    "request.referer": lambda facts: facts.header(b"referer"),
    "request.api_key": lambda facts: facts.header(b"x-api-key"),
    "request.id": lambda facts: _text(facts.exchange.request_id),
    "request.size": lambda facts: facts.exchange.request.length,
    "request.time": _time,
    "request.auth.claims": _claims,
    "request.auth.principal": lambda facts: "/".join(filter(None, (_claim("iss")(facts), _claim("sub")(facts)))),
    "request.auth.audiences": _claim("aud"),
    "request.auth.presenter": _claim("azp"),
    "source.principal": _caller,
    "source.user": _caller,
    "source.ip": lambda facts: _address(facts.exchange.connection.peer.host),
    "origin.ip": lambda facts: _address(facts.exchange.remote_host or facts.exchange.connection.peer.host),
    "source.labels": _source_labels,
    "source.namespace": lambda facts: facts.exchange.connection.namespace,
    "source.name": _of_peer("workload"),
    "source.workload.name": _of_peer("workload"),
    "source.workload.namespace": _of_peer("namespace"),
    "source.serviceAccount": lambda facts: _caller(facts).rpartition("/")[2],
    "destination.labels": lambda facts: dict(facts.own.labels),
    "destination.namespace": lambda facts: facts.own.namespace,
    "destination.name": lambda facts: facts.own.workload,
    "destination.workload.name": lambda facts: facts.own.workload,
    "destination.workload.namespace": lambda facts: facts.own.namespace,
    "destination.principal": lambda facts: facts.own.identity,
    "destination.serviceAccount": lambda facts: facts.own.identity.rpartition("/")[2],
    "destination.port": lambda facts: facts.exchange.connection.destination_port,
    "destination.ip": lambda facts: _address(facts.exchange.connection.local.host),
    "destination.service": lambda facts: facts.own.service,
    "destination.service.host": lambda facts: facts.own.service,
    "destination.service.name": _part_of_host(0),
    "destination.service.namespace": _part_of_host(1),
    "connection.mtls": lambda facts: facts.exchange.connection.mtls,
    "connection.requested_server_name": lambda facts: facts.exchange.connection.server_name,
    "context.protocol": _protocol,
    "context.time": _time,
    "context.timestamp": _time,
    "context.reporter.kind": lambda _: "inbound",
    "context.reporter.local": lambda _: True,
    "api.protocol": _protocol,
}
"""The attributes that are known before the request is served. All others have no value then."""


def service_of(facts: RequestAttributes) -> str:
    """The host of the service to which the request goes."""
    exchange = facts.exchange
    cluster = exchange.cluster
    action = exchange.route.action if exchange.route is not None and not cluster else None
    if isinstance(action, Forward) and action.clusters:
        cluster = action.clusters[0].cluster
    found = parse_cluster_name(cluster)
    return "" if found is None else found.host


def _part_of_service(index: int) -> Finder:
    def find(facts: RequestAttributes) -> str | None:
        host = service_of(facts)
        if ".svc." in host:
            return host.split(".")[index]
        return host if index == 0 else None

    return find


def _upstream(field: str) -> Finder:
    return lambda facts: getattr(facts.exchange.upstream_peer, field, None)


def _upstream_labels(facts: RequestAttributes) -> dict[str, str] | None:
    peer = facts.exchange.upstream_peer
    if peer is None:
        return None
    known = {"app": peer.app, "version": peer.version, **dict(peer.labels)}
    return {name: value for name, value in known.items() if value}


def _upstream_address(facts: RequestAttributes) -> tuple[str, str]:
    host, _, port = facts.exchange.upstream_host.rpartition(":")
    return host.strip("[]"), port


def _upstream_port(facts: RequestAttributes) -> int | None:
    port = _upstream_address(facts)[1]
    return int(port) if port.isdecimal() else None


def _upstream_principal(facts: RequestAttributes) -> str | None:
    peer = facts.exchange.upstream_peer
    return peer.principal if peer is not None and facts.exchange.upstream_mtls else None


def _own_ip(facts: RequestAttributes) -> Any:
    connection = facts.exchange.connection
    # A captured connection comes from the application at its own address. Otherwise, the client called the proxy's
    # address.
    return _address((connection.peer if connection.captured else connection.local).host)


OUTWARD: Final[Mapping[str, Finder]] = {
    **FINDERS,
    "source.ip": _own_ip,
    "source.labels": lambda facts: dict(facts.own.labels),
    "source.namespace": lambda facts: facts.own.namespace,
    "source.name": lambda facts: facts.own.workload,
    "source.workload.name": lambda facts: facts.own.workload,
    "source.workload.namespace": lambda facts: facts.own.namespace,
    "source.serviceAccount": lambda facts: facts.own.identity.rpartition("/")[2],
    "destination.labels": _upstream_labels,
    "destination.namespace": _upstream("namespace"),
    "destination.name": _upstream("workload"),
    "destination.workload.name": _upstream("workload"),
    "destination.workload.namespace": _upstream("namespace"),
    "destination.principal": _upstream_principal,
    "destination.serviceAccount": lambda facts: (_upstream_principal(facts) or "").rpartition("/")[2],
    "destination.port": _upstream_port,
    "destination.ip": lambda facts: _address(_upstream_address(facts)[0]),
    "destination.service": service_of,
    "destination.service.host": service_of,
    "destination.service.name": _part_of_service(0),
    "destination.service.namespace": _part_of_service(1),
    "context.reporter.kind": lambda _: "outbound",
    "context.reporter.local": lambda _: False,
}
"""The attributes for a proxy that forwards a request: a gateway or the caller's sidecar. The destination is known only
after the request was sent."""


# The attributes of finished requests and TCP connections in Mixer's vocabulary.

REFUSED: Final = "mixer_"
"""The beginning of the response details if a Mixer policy created the response."""


class FinishedRequestAttributes(RequestAttributes):
    """The attributes of a finished request. ``duration``: the seconds that it took."""

    __slots__ = ("duration",)

    def __init__(self, exchange: Exchange, own: MixerRules, now: Callable[[], float], duration: float) -> None:
        super().__init__(exchange, own, now)
        self.duration = duration
        self._finders = _ENDED[self._finders is FINDERS, bool(exchange.request.method)]


def _size(headers: Headers | None) -> int:
    return sum(len(name) + len(value) for name, value in headers.items()) if headers is not None else 0


def _request_size(facts: RequestAttributes) -> int:
    request = facts.exchange.request
    line = sum(map(len, (b":method:path:authority:scheme", request.method, request.target, request.authority)))
    return facts.exchange.bytes_received + line + len(request.scheme) + _size(request.headers)


def _field(name: bytes) -> Callable[[RequestAttributes], str | None]:
    def find(facts: RequestAttributes) -> str | None:
        headers = facts.exchange.response_headers
        value = headers.get(name) if headers is not None else None
        return value.decode("utf-8", "surrogateescape") if value is not None else None

    return find


def _grpc_status(facts: RequestAttributes) -> str | None:
    return str(facts.exchange.grpc_status) if facts.exchange.grpc and facts.exchange.grpc_status >= 0 else None


def _began(facts: Any) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(facts.now() - facts.duration, datetime.UTC)


def _ended(facts: RequestAttributes) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(facts.now(), datetime.UTC)


def _refusal(facts: RequestAttributes) -> str | None:
    """The reason of a refusal by a Mixer policy: ``PERMISSION_DENIED:...``."""
    return facts.exchange.reason if facts.exchange.detail.startswith(REFUSED) else None


def _refusal_code(facts: RequestAttributes) -> int | None:
    name = (_refusal(facts) or "").partition(":")[0]
    return int(Code[name]) if name in Code.__members__ else None


_ALWAYS: Final[Mapping[str, Callable[[Any], Any]]] = {
    "context.proxy_error_code": lambda facts: ",".join(flag.value for flag in facts.exchange.flags) or "-",
    "check.error_code": _refusal_code,
    "check.error_message": _refusal,
}
REQUEST: Final[Mapping[str, Callable[[Any], Any]]] = {
    **_ALWAYS,
    "request.time": _began,
    "request.size": lambda facts: facts.exchange.bytes_received,
    "request.total_size": _request_size,
    "response.time": _ended,
    "response.code": lambda facts: facts.exchange.status or None,
    "response.duration": lambda facts: facts.duration,
    "response.size": lambda facts: facts.exchange.bytes_sent,
    "response.total_size": lambda facts: facts.exchange.bytes_sent + _size(facts.exchange.response_headers),
    "response.headers": lambda facts: headers_to_dict(facts.exchange.response_headers or Headers()),
    "response.grpc_status": _grpc_status,
    "response.grpc_message": _field(b"grpc-message"),
}
"""The additional attributes of a finished request."""
CONNECTION: Final[Mapping[str, Callable[[Any], Any]]] = {
    # A TCP connection has no request.
    **dict.fromkeys((name for name in VOCABULARY if name.startswith("request.")), lambda _: None),
    **_ALWAYS,
    "context.protocol": lambda _: "tcp",
    "api.protocol": lambda _: "tcp",
    "connection.event": lambda _: "close",
    "connection.duration": lambda facts: facts.duration,
    "connection.received.bytes": lambda facts: facts.exchange.bytes_received,
    "connection.received.bytes_total": lambda facts: facts.exchange.bytes_received,
    "connection.sent.bytes": lambda facts: facts.exchange.bytes_sent,
    "connection.sent.bytes_total": lambda facts: facts.exchange.bytes_sent,
}
"""The attributes of a TCP connection."""
_ENDED: Final[Mapping[tuple[bool, bool], Mapping[str, Callable[[Any], Any]]]] = {
    (inward, request): {**(FINDERS if inward else OUTWARD), **(REQUEST if request else CONNECTION)}
    for inward in (True, False)
    for request in (True, False)
}
"""The attributes by the side of the proxy, and by whether there was a request."""
