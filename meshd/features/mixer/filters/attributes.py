"""The values of Mixer's attributes for a request or connection, during the request and after its end. Pure.

Mixer has two views of a request: that of the workload that serves it, and that of the proxy that forwards it
(``OUTBOUND_FINDERS``). Finished requests have more attributes.

Source: ``src/istio/control`` of Istio 1.4's proxy.
"""

from __future__ import annotations

import datetime
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final
from urllib.parse import parse_qsl

from meshd.features.mixer.language.values import VOCABULARY, EvaluationError, ValueType, read_ip
from meshd.net.grpc.wire import Code
from meshd.net.http.headers import Headers
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.mixer_rules import MixerRule, MixerRules
from meshd.protocol.snapshot.names import parse_cluster_name
from meshd.protocol.snapshot.route import first_cluster
from meshd.request.exchange import Exchange, client_address, header_size, request_head_size, split_address

Finder = Callable[["RequestAttributes"], Any]
OUTPUTS: Final = "mixer"
"""The key in the exchange's metadata for the outputs of adapters: ``x.output.value``."""


def _text(value: bytes) -> str:
    return value.decode("utf-8", "surrogateescape")


def vocabulary_of(rule: MixerRule) -> Mapping[str, ValueType]:
    """The attributes for the header operations of a rule, including the outputs of its adapters."""
    remotes = [action.remote for action in rule.actions if action.remote is not None]
    outputs = {f"{each.name}.output.{one.name}": ValueType(one.type) for each in remotes for one in each.outputs}
    return {**VOCABULARY, **outputs}


class RequestAttributes(Mapping[str, Any]):
    """The attributes of one request. Unknown attributes are missing."""

    __slots__ = ("_finders", "_known", "exchange", "now", "rules")

    def __init__(self, exchange: Exchange, rules: MixerRules, now: Callable[[], float]) -> None:
        self.exchange = exchange
        self.rules = rules
        self.now = now
        self._finders = FINDERS if exchange.connection.direction is Direction.INBOUND else OUTBOUND_FINDERS
        self._known: dict[str, Any] = {}

    def __getitem__(self, name: str) -> Any:
        if name in self._known:
            return self._known[name]
        finder = self._finders.get(name)
        value = finder(self) if finder is not None else self._output(name)
        if value is None or value == "":
            raise KeyError(name)
        self._known[name] = value
        return value

    def _output(self, name: str) -> Any:
        """An output of an adapter."""
        outputs: Mapping[str, Any] = self.exchange.metadata.get(OUTPUTS, {})
        return outputs.get(name)

    def __iter__(self) -> Iterator[str]:
        return iter(self._finders)

    def __len__(self) -> int:
        return len(self._finders)

    def header(self, name: bytes) -> str:
        """A header of the request."""
        return _text(self.exchange.request.headers.get(name) or b"")


def headers_to_dict(headers: Headers) -> dict[str, str]:
    """The headers as a map with each name once."""
    values: dict[str, str] = {}
    for name, value in headers.items():
        key, text = _text(name).lower(), _text(value)
        values[key] = f"{values[key]},{text}" if key in values else text
    return values


def _address(host: str) -> Any:
    try:
        return read_ip(host)
    except EvaluationError:
        return None


def _source_labels(attributes: RequestAttributes) -> dict[str, str] | None:
    peer = attributes.exchange.downstream_peer
    if peer is None:
        return None
    return {"app": peer.app, "version": peer.version, **dict(peer.labels)}


def _peer_field(field: str) -> Finder:
    return lambda attributes: getattr(attributes.exchange.downstream_peer, field, None)


def _claims(attributes: RequestAttributes) -> dict[str, str] | None:
    claims = getattr(attributes.exchange.request, "claims", None)
    return None if claims is None else {name: str(value) for name, value in claims.items() if isinstance(value, str)}


def _claim(name: str) -> Finder:
    return lambda attributes: (_claims(attributes) or {}).get(name)


def _time(attributes: RequestAttributes) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(attributes.now(), datetime.UTC)


def _protocol(attributes: RequestAttributes) -> str:
    return "grpc" if attributes.exchange.grpc else "http"


def _target(attributes: RequestAttributes) -> str:
    return _text(attributes.exchange.request.target)


def _caller(attributes: RequestAttributes) -> str:
    return attributes.exchange.connection.principal


def _part_of_host(index: int) -> Finder:
    return lambda attributes: (
        attributes.rules.service.split(".")[index] if attributes.rules.service.count(".") > 1 else None
    )


FINDERS: Final[Mapping[str, Finder]] = {
    "request.headers": lambda attributes: headers_to_dict(attributes.exchange.request.headers),
    "request.method": lambda attributes: _text(attributes.exchange.request.method),
    "request.path": _target,
    "request.url_path": lambda attributes: _target(attributes).partition("?")[0],
    "request.query_params": lambda attributes: dict(
        parse_qsl(_target(attributes).partition("?")[2], keep_blank_values=True)
    ),
    "request.host": lambda attributes: _text(attributes.exchange.request.authority),
    "request.scheme": lambda attributes: _text(attributes.exchange.request.scheme),
    "request.useragent": lambda attributes: attributes.header(b"user-agent"),
    "request.referer": lambda attributes: attributes.header(b"referer"),
    "request.api_key": lambda attributes: attributes.header(b"x-api-key"),
    "request.id": lambda attributes: _text(attributes.exchange.request_id),
    "request.size": lambda attributes: attributes.exchange.request.length,
    "request.time": _time,
    "request.auth.claims": _claims,
    "request.auth.principal": lambda attributes: "/".join(
        filter(None, (_claim("iss")(attributes), _claim("sub")(attributes)))
    ),
    "request.auth.audiences": _claim("aud"),
    "request.auth.presenter": _claim("azp"),
    "source.principal": _caller,
    "source.user": _caller,
    "source.ip": lambda attributes: _address(attributes.exchange.connection.peer.host),
    "origin.ip": lambda attributes: _address(client_address(attributes.exchange).host),
    "source.labels": _source_labels,
    "source.namespace": lambda attributes: attributes.exchange.connection.namespace,
    "source.name": _peer_field("workload"),
    "source.workload.name": _peer_field("workload"),
    "source.workload.namespace": _peer_field("namespace"),
    "source.serviceAccount": lambda attributes: _caller(attributes).rpartition("/")[2],
    "destination.labels": lambda attributes: dict(attributes.rules.labels),
    "destination.namespace": lambda attributes: attributes.rules.namespace,
    "destination.name": lambda attributes: attributes.rules.workload,
    "destination.workload.name": lambda attributes: attributes.rules.workload,
    "destination.workload.namespace": lambda attributes: attributes.rules.namespace,
    "destination.principal": lambda attributes: attributes.rules.identity,
    "destination.serviceAccount": lambda attributes: attributes.rules.identity.rpartition("/")[2],
    "destination.port": lambda attributes: attributes.exchange.connection.destination_port,
    "destination.ip": lambda attributes: _address(attributes.exchange.connection.local.host),
    "destination.service": lambda attributes: attributes.rules.service,
    "destination.service.host": lambda attributes: attributes.rules.service,
    "destination.service.name": _part_of_host(0),
    "destination.service.namespace": _part_of_host(1),
    "connection.mtls": lambda attributes: attributes.exchange.connection.mtls,
    "connection.requested_server_name": lambda attributes: attributes.exchange.connection.server_name,
    "context.protocol": _protocol,
    "context.time": _time,
    "context.timestamp": _time,
    "context.reporter.kind": lambda _: "inbound",
    "context.reporter.local": lambda _: True,
    "api.protocol": _protocol,
}
"""The attributes that are known before the request is served. All others have no value then."""


def service_of(attributes: RequestAttributes) -> str:
    """The host of the service to which the request goes."""
    parts = parse_cluster_name(attributes.exchange.cluster or first_cluster(attributes.exchange.route))
    return "" if parts is None else parts.host


def _part_of_service(index: int) -> Finder:
    def find(attributes: RequestAttributes) -> str | None:
        host = service_of(attributes)
        if ".svc." in host:
            return host.split(".")[index]
        return host if index == 0 else None

    return find


def _upstream(field: str) -> Finder:
    return lambda attributes: getattr(attributes.exchange.upstream_peer, field, None)


def _upstream_labels(attributes: RequestAttributes) -> dict[str, str] | None:
    peer = attributes.exchange.upstream_peer
    if peer is None:
        return None
    labels = {"app": peer.app, "version": peer.version, **dict(peer.labels)}
    return {name: value for name, value in labels.items() if value}


def _upstream_principal(attributes: RequestAttributes) -> str | None:
    peer = attributes.exchange.upstream_peer
    return peer.principal if peer is not None and attributes.exchange.upstream_mtls else None


def _workload_ip(attributes: RequestAttributes) -> Any:
    connection = attributes.exchange.connection
    # A captured connection comes from the application at its own address. Otherwise, the client called the proxy's
    # address.
    return _address((connection.peer if connection.captured else connection.local).host)


OUTBOUND_FINDERS: Final[Mapping[str, Finder]] = {
    **FINDERS,
    "source.ip": _workload_ip,
    "source.labels": lambda attributes: dict(attributes.rules.labels),
    "source.namespace": lambda attributes: attributes.rules.namespace,
    "source.name": lambda attributes: attributes.rules.workload,
    "source.workload.name": lambda attributes: attributes.rules.workload,
    "source.workload.namespace": lambda attributes: attributes.rules.namespace,
    "source.serviceAccount": lambda attributes: attributes.rules.identity.rpartition("/")[2],
    "destination.labels": _upstream_labels,
    "destination.namespace": _upstream("namespace"),
    "destination.name": _upstream("workload"),
    "destination.workload.name": _upstream("workload"),
    "destination.workload.namespace": _upstream("namespace"),
    "destination.principal": _upstream_principal,
    "destination.serviceAccount": lambda attributes: (_upstream_principal(attributes) or "").rpartition("/")[2],
    "destination.port": lambda attributes: split_address(attributes.exchange.upstream_host)[1],
    "destination.ip": lambda attributes: _address(split_address(attributes.exchange.upstream_host)[0]),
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

REFUSAL_PREFIX: Final = "mixer_"
"""The beginning of the response details if a Mixer policy created the response."""


class FinishedRequestAttributes(RequestAttributes):
    """The attributes of a finished request. ``duration``: the seconds that it took."""

    __slots__ = ("duration",)

    def __init__(self, exchange: Exchange, rules: MixerRules, now: Callable[[], float], duration: float) -> None:
        super().__init__(exchange, rules, now)
        self.duration = duration
        self._finders = _FINISHED_FINDERS[self._finders is FINDERS, bool(exchange.request.method)]


def _response_headers(attributes: RequestAttributes) -> dict[str, str]:
    return headers_to_dict(attributes.exchange.response_headers or Headers())


def _grpc_status(attributes: RequestAttributes) -> str | None:
    exchange = attributes.exchange
    return str(exchange.grpc_status) if exchange.grpc and exchange.grpc_status >= 0 else None


def _start_time(attributes: Any) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(attributes.now() - attributes.duration, datetime.UTC)


def _refusal(attributes: RequestAttributes) -> str | None:
    """The reason of a refusal by a Mixer policy: ``PERMISSION_DENIED:...``."""
    return attributes.exchange.reason if attributes.exchange.detail.startswith(REFUSAL_PREFIX) else None


def _refusal_code(attributes: RequestAttributes) -> int | None:
    name = (_refusal(attributes) or "").partition(":")[0]
    return int(Code[name]) if name in Code.__members__ else None


_COMMON_FINDERS: Final[Mapping[str, Callable[[Any], Any]]] = {
    "context.proxy_error_code": lambda attributes: ",".join(flag.value for flag in attributes.exchange.flags) or "-",
    "check.error_code": _refusal_code,
    "check.error_message": _refusal,
}
REQUEST: Final[Mapping[str, Callable[[Any], Any]]] = {
    **_COMMON_FINDERS,
    "request.time": _start_time,
    "request.size": lambda attributes: attributes.exchange.bytes_received,
    "request.total_size": lambda attributes: (
        attributes.exchange.bytes_received + request_head_size(attributes.exchange.request)
    ),
    "response.time": _time,
    "response.code": lambda attributes: attributes.exchange.status or None,
    "response.duration": lambda attributes: attributes.duration,
    "response.size": lambda attributes: attributes.exchange.bytes_sent,
    "response.total_size": lambda attributes: (
        attributes.exchange.bytes_sent + header_size(attributes.exchange.response_headers)
    ),
    "response.headers": _response_headers,
    "response.grpc_status": _grpc_status,
    "response.grpc_message": lambda attributes: _response_headers(attributes).get("grpc-message"),
}
"""The additional attributes of a finished request."""
CONNECTION: Final[Mapping[str, Callable[[Any], Any]]] = {
    # A TCP connection has no request.
    **dict.fromkeys((name for name in VOCABULARY if name.startswith("request.")), lambda _: None),
    **_COMMON_FINDERS,
    "context.protocol": lambda _: "tcp",
    "api.protocol": lambda _: "tcp",
    "connection.event": lambda _: "close",
    "connection.duration": lambda attributes: attributes.duration,
    "connection.received.bytes": lambda attributes: attributes.exchange.bytes_received,
    "connection.received.bytes_total": lambda attributes: attributes.exchange.bytes_received,
    "connection.sent.bytes": lambda attributes: attributes.exchange.bytes_sent,
    "connection.sent.bytes_total": lambda attributes: attributes.exchange.bytes_sent,
}
"""The attributes of a TCP connection."""
_FINISHED_FINDERS: Final[Mapping[tuple[bool, bool], Mapping[str, Callable[[Any], Any]]]] = {
    (inbound, request): {**(FINDERS if inbound else OUTBOUND_FINDERS), **(REQUEST if request else CONNECTION)}
    for inbound in (True, False)
    for request in (True, False)
}
"""The attributes by the side of the proxy, and by whether there was a request."""
