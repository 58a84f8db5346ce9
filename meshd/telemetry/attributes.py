"""The request attributes that CEL expressions can read, with Envoy's names, and the access log operator %CEL(expression)%. Pure.

Source: Envoy's "Attributes", and Istio's names for the workloads at both ends. An attribute without a value is None
here, and an error in CEL. For example, a TCP connection has no ``request`` and no ``response``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from meshd.errors import ConfigError
from meshd.net.http.headers import Headers
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.matches import Direction
from meshd.request.exchange import Exchange, client_address, split_address
from meshd.telemetry.cel.compiler import NoValue, Vocabulary, as_text, compile_cel
from meshd.telemetry.cel.parser import CelError


class FinishedExchange(NamedTuple):
    """A finished exchange with trio's time and the wall clock at its end.

    A tuple, because one is created for every request.
    """

    exchange: Exchange
    now: float
    wall: float


Read = Callable[[Exchange], Any]


def _text(value: bytes | None) -> str | None:
    return value.decode("utf-8", "surrogateescape") if value is not None else None


class _Fields:
    """Headers as a map of strings."""

    __slots__ = ("_headers", "_pseudo_headers")

    def __init__(self, headers: Headers | None, others: Mapping[str, bytes]) -> None:
        self._headers = headers
        self._pseudo_headers = others

    def get(self, name: str) -> str | None:
        name = name.lower()
        if name in self._pseudo_headers:
            return _text(self._pseudo_headers[name] or None)
        return _text(self._headers.get(name.encode("utf-8", "replace"))) if self._headers is not None else None


def _request_headers(exchange: Exchange) -> _Fields:
    request = exchange.request
    pseudo = {
        ":method": request.method,
        ":path": request.target,
        ":authority": request.authority,
        "host": request.authority,
        ":scheme": request.scheme,
        "x-request-id": exchange.request_id,
    }
    return _Fields(request.headers, pseudo)


def _header(name: bytes) -> Read:
    return lambda exchange: _text(exchange.request.headers.get(name))


def _request_attribute(read: Read) -> Read:
    return lambda exchange: read(exchange) if exchange.request.method else None


def _response_attribute(read: Read) -> Read:
    return lambda exchange: read(exchange) if exchange.status else None


def _size(headers: Headers | None) -> int:
    return len(headers.render()) if headers is not None else 0


def _optional_text(read: Callable[[Exchange], str]) -> Read:
    """A text that is "" when the value is unknown."""
    return lambda exchange: read(exchange) or None


_REQUEST: Final[Mapping[str, Read]] = {
    "path": lambda exchange: _text(exchange.request.target),
    "url_path": lambda exchange: _text(exchange.request.path),
    "query": lambda exchange: _text(exchange.request.target.partition(b"?")[2]),
    "host": lambda exchange: _text(exchange.request.authority or None),
    "scheme": lambda exchange: _text(exchange.request.scheme),
    "method": lambda exchange: _text(exchange.request.method),
    "headers": _request_headers,
    "headers_bytes": lambda exchange: _size(exchange.request.headers),
    "referer": _header(b"referer"),
    "useragent": _header(b"user-agent"),
    "id": lambda exchange: _text(exchange.request_id or None),
    "protocol": lambda exchange: exchange.request.version,
    "size": lambda exchange: exchange.bytes_received,
    "total_size": lambda exchange: exchange.bytes_received + _size(exchange.request.headers),
}
_RESPONSE: Final[Mapping[str, Read]] = {
    "code": lambda exchange: exchange.status,
    "code_details": lambda exchange: exchange.detail or ("via_upstream" if exchange.upstream_host else None),
    "grpc_status": lambda exchange: exchange.grpc_status if exchange.grpc_status >= 0 else None,
    "headers": lambda exchange: _Fields(exchange.response_headers, {}),
    "headers_bytes": lambda exchange: _size(exchange.response_headers),
    "size": lambda exchange: exchange.bytes_sent,
    "total_size": lambda exchange: exchange.bytes_sent + _size(exchange.response_headers),
}
_DIRECTIONS: Final = {Direction.INBOUND: 1, Direction.OUTBOUND: 2, Direction.GATEWAY: 2}
"""``core.v3.TrafficDirection``; Istio's gateways are outbound."""
_CONFIGURATION: Final[Mapping[str, Read]] = {
    "cluster_name": _optional_text(lambda exchange: exchange.cluster),
    "route_name": lambda exchange: exchange.route.name if exchange.route is not None else None,
    "virtual_host_name": _optional_text(lambda exchange: exchange.virtual_host),
    "listener_direction": lambda exchange: _DIRECTIONS[exchange.connection.direction],
    # The part after the name distinguishes the filter chains of one port (``FilterChain.kind``).
    "filter_chain_name": _optional_text(lambda exchange: exchange.connection.chain.partition(" ")[0]),
}
_OTHERS: Final[Mapping[str, Read]] = {
    "source.address": lambda exchange: str(client_address(exchange)),
    "source.port": lambda exchange: client_address(exchange).port,
    "destination.address": lambda exchange: str(exchange.connection.local),
    "destination.port": lambda exchange: exchange.connection.local.port,
    "connection.mtls": lambda exchange: exchange.connection.mtls,
    "connection.requested_server_name": lambda exchange: exchange.connection.server_name,
    "connection.termination_details": lambda exchange: None if exchange.request.method else exchange.detail or None,
    "connection.uri_san_peer_certificate": lambda exchange: (
        f"spiffe://{exchange.connection.principal}" if exchange.connection.principal else None
    ),
    "upstream.address": _optional_text(lambda exchange: exchange.upstream_host),
    "upstream.port": lambda exchange: split_address(exchange.upstream_host)[1],
    "upstream.local_address": _optional_text(lambda exchange: exchange.upstream_local),
    "upstream.transport_failure_reason": _optional_text(lambda exchange: exchange.upstream_failure),
    "upstream.request_attempt_count": lambda exchange: exchange.attempts,
    "metadata.filter_metadata": lambda exchange: exchange.metadata,
    "downstream_peer": lambda exchange: _peer(exchange.downstream_peer),
    "upstream_peer": lambda exchange: _peer(exchange.upstream_peer),
    "filter_state": lambda exchange: {
        "downstream_peer": _peer(exchange.downstream_peer),
        "upstream_peer": _peer(exchange.upstream_peer),
    },
}
_TIMES: Final[Vocabulary] = {
    "request.time": lambda finished: (
        datetime.fromtimestamp(finished.wall - finished.now + finished.exchange.started, UTC)
        if finished.exchange.request.method
        else None
    ),
    "request.duration": lambda finished: (
        timedelta(seconds=finished.now - finished.exchange.started) if finished.exchange.request.method else None
    ),
}


class _Label(str):
    """The value of a label, for older expressions of Istio: ``labels['app'].value``."""

    __slots__ = ()

    def get(self, name: str) -> str | None:
        return str(self) if name == "value" else None


def labels_of(peer: Peer) -> dict[str, str]:
    """The known labels of a workload."""
    values = {
        "app": peer.app,
        "version": peer.version,
        "service.istio.io/canonical-name": peer.canonical_service,
        "service.istio.io/canonical-revision": peer.canonical_revision,
        **dict(peer.labels),
    }
    return {name: _Label(value) for name, value in values.items() if value}


def _peer(peer: Peer | None) -> dict[str, Any] | None:
    return None if peer is None else peer_state(peer)


def peer_state(peer: Peer) -> dict[str, Any]:
    """The workload at the other end, in the format of Istio's filter state in Envoy."""
    values = {
        "workload": peer.workload,
        "name": peer.workload,
        "namespace": peer.namespace,
        "app": peer.app,
        "version": peer.version,
        "service": peer.canonical_service,
        "revision": peer.canonical_revision,
        "cluster": peer.cluster,
        "identity": peer.principal,
    }
    return {**{name: value for name, value in values.items() if value}, "labels": labels_of(peer)}


def node_metadata(peer: Peer) -> dict[str, Any]:
    """This proxy, in the format of the metadata that Istio sends to Envoy."""
    values = {
        "NAME": peer.workload,
        "WORKLOAD_NAME": peer.workload,
        "NAMESPACE": peer.namespace,
        "CLUSTER_ID": peer.cluster,
        "SERVICE_ACCOUNT": peer.principal.partition("/sa/")[2],
    }
    return {**{name: value for name, value in values.items() if value}, "LABELS": labels_of(peer)}


def _exchange_attribute(read: Read) -> Callable[[FinishedExchange], Any]:
    return lambda finished: read(finished.exchange)


def vocabulary(node: Peer) -> Vocabulary:
    """All attributes by name, as functions of ``FinishedExchange``.

    Args:
        node: The workload of the proxy.
    """
    metadata = node_metadata(node)
    names = {
        **{f"request.{name}": _request_attribute(read) for name, read in _REQUEST.items()},
        **{f"response.{name}": _response_attribute(read) for name, read in _RESPONSE.items()},
        **{f"{prefix}{name}": read for name, read in _CONFIGURATION.items() for prefix in ("xds.", "")},
        **_OTHERS,
    }
    # Older expressions of Istio use ``node`` instead of ``xds.node``.
    node_attributes = {
        f"{prefix}{name}": lambda _, value=value: value
        for name, value in {"node.metadata": metadata, "node.id": node.workload, "node.cluster": node.app}.items()
        for prefix in ("xds.", "")
    }
    return {**{name: _exchange_attribute(read) for name, read in names.items()}, **_TIMES, **node_attributes}


# The operator ``%CEL(expression)%`` in access log formats.


def cel_value(expression: str) -> Callable[[Exchange, float, float], str | None]:
    """The value of an expression; None without a value.

    Raises:
        ConfigError: the expression is invalid.
    """
    try:
        # The format does not know to which proxy it belongs, so attributes of this workload are unknown.
        run = compile_cel(expression, vocabulary(Peer()))
    except CelError as error:
        raise ConfigError(f"%CEL({expression})% cannot be evaluated: {error}") from error

    def value(exchange: Exchange, now: float, wall: float) -> str | None:
        try:
            return as_text(run(FinishedExchange(exchange, now, wall)))
        except NoValue:
            return None

    return value
