"""Creates the spans of a finished request, with the tags of Envoy and Istio, and hands them to the collector's sender.

Values are limited, and never contain bodies. Tags contain no data that would be hidden in an access log.

Sources: Envoy's ``finalizeDownstreamSpan`` and ``finalizeUpstreamSpan`` in ``source/common/tracing``, Istio's
``buildServiceTags`` in ``pilot/pkg/networking/core/tracing.go``, and its ``getRouteOperation`` for the names.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import unquote

from meshd.errors import ResponseFlag
from meshd.masking import mask_header
from meshd.net.grpc.wire import Code
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.route import Forward, operation_name
from meshd.protocol.snapshot.tracing import Form, Naming, Tag, TagKind, Tracing
from meshd.request.exchange import Exchange
from meshd.telemetry.collectors.sender import SPANS, Sender
from meshd.telemetry.logs.operators import LOG_OPERATORS, compile_format_parts, mask_value, parse_format
from meshd.telemetry.metrics.labels import UNKNOWN
from meshd.telemetry.observers import ObserverContext, Reader
from meshd.telemetry.tracing.encoding import Batches, Span
from meshd.telemetry.tracing.headers import TRACESTATE
from meshd.telemetry.tracing.tracer import Call, RequestTrace, Try

MAX_TAG_LENGTH: Final = 1024
"""Maximum characters of one value, because clients choose many of them."""

ReadTag = Callable[[Exchange, float, float], str]
"""The value of a tag for an exchange; "" for no tag. The numbers are trio's time and the wall clock at its end."""

_RBAC: Final = "envoy.filters.http.rbac"
DRY_RUN: Final = {
    f"istio.authorization.dry_run.{action}_policy.{name}": f"istio_dry_run_{action}_shadow_{key}"
    for action in ("allow", "deny")
    for name, key in (("name", "effective_policy_id"), ("result", "engine_result"))
}


class Tags:
    """The tags for the spans of one filter chain.

    Args:
        specification: The tracing settings of the chain.
        node: The workload of the proxy.
        environment: The environment variables of its process.
        node_id: Istio's name for the proxy; "" in a snapshot that was saved before format 9.

    Raises (when created):
        ConfigError: the format of a tag is invalid.
    """

    def __init__(self, specification: Tracing, node: Peer, environment: Mapping[str, str], node_id: str = "") -> None:
        self._specification = specification
        self._constant = {
            "component": "proxy",
            "node_id": node_id or f"{node.workload or UNKNOWN}.{node.namespace or UNKNOWN}",
        }
        if specification.istio_tags:
            self._constant |= proxy_span_tags(specification, node)
        self._custom: list[tuple[str, ReadTag]] = []
        for tag in specification.tags:
            fixed = _constant_value(tag, environment)
            if fixed is None:
                self._custom.append((tag.name, _reader(tag)))
            elif fixed:
                self._constant[tag.name] = fixed[:MAX_TAG_LENGTH]

    def of_request(self, exchange: Exchange, now: float, wall: float) -> dict[str, str]:
        """The tags for the span of the whole exchange."""
        request, connection = exchange.request, exchange.connection
        headers = request.headers
        path = _text(mask_value(":path", exchange.original_path or request.target))[: self._specification.longest_path]
        tags = {
            "guid:x-request-id": _text(exchange.request_id),
            "http.url": f"{_text(request.scheme)}://{_text(request.authority)}{path}",
            "http.method": _text(request.method),
            "downstream_cluster": _text(headers.get(b"x-envoy-downstream-service-cluster") or b"-"),
            "user_agent": _text(headers.get(b"user-agent") or b"-"),
            "http.protocol": request.version,
            "peer.address": (connection.direct or connection.peer).host,
            "request_size": str(exchange.bytes_received),
            "response_size": str(exchange.bytes_sent),
            **response_span_tags(exchange.status, ",".join(exchange.flags)),
            **upstream_span_tags(exchange.cluster, exchange.upstream_host),
        }
        if (by_client := headers.get(b"x-client-trace-id")) is not None:
            tags["guid:x-client-trace-id"] = _text(by_client)
        if exchange.grpc:
            tags |= _grpc_tags(exchange, _text(mask_value(":path", request.target))[: self._specification.longest_path])
        return tags | self.of_workload(exchange, now, wall)

    def of_workload(self, exchange: Exchange, now: float, wall: float) -> dict[str, str]:
        """The tags of Istio and of the configuration, which the spans of attempts have, too."""
        tags = dict(self._constant)
        if exchange.metadata and self._specification.istio_tags:
            tags |= _dry_run(exchange.metadata.get(_RBAC, {}))
        for name, read in self._custom:
            if value := read(exchange, now, wall):
                tags[name] = value[:MAX_TAG_LENGTH]
        return tags


def proxy_span_tags(specification: Tracing, node: Peer) -> dict[str, str]:
    """Istio's tags for the proxy itself."""
    return {
        "istio.canonical_revision": node.canonical_revision or "latest",
        "istio.canonical_service": node.canonical_service or UNKNOWN,
        "istio.mesh_id": specification.mesh or UNKNOWN,
        "istio.namespace": node.namespace or "default",
        "istio.cluster_id": node.cluster or UNKNOWN,
    }


def response_span_tags(status: int, flags: str) -> dict[str, str]:
    """Status 0: there was no response."""
    tags = {"http.status_code": str(status), "response_flags": flags or "-"}
    if not status or status >= 500:
        tags["error"] = "true"
    return tags


def upstream_span_tags(cluster: str, host: str) -> dict[str, str]:
    """Empty for values that are unknown because the exchange ended early."""
    tags = {"upstream_cluster": cluster, "upstream_cluster.name": cluster, "upstream_address": host}
    return {name: value for name, value in tags.items() if value}


_GRPC_ERRORS: Final = frozenset((2, 4, 8, 12, 13, 14, 15))
"""The gRPC statuses that make a span an error. The others are the caller's fault. Source: Envoy's
``addGrpcResponseTags``."""


def _grpc_tags(exchange: Exchange, path: str) -> dict[str, str]:
    headers, status = exchange.request.headers, exchange.grpc_status
    tags = {
        "grpc.path": path,
        "grpc.authority": _text(exchange.request.authority),
        "grpc.content_type": _text(headers.get(b"content-type") or b""),
    }
    if (timeout := headers.get(b"grpc-timeout")) is not None:
        tags["grpc.timeout"] = _text(timeout)
    if status >= 0:
        tags["grpc.status_code"] = str(status)
    if 0 < status < len(Code):
        tags["grpc.status"] = Code(status).name
    if status in _GRPC_ERRORS and ResponseFlag.DOWNSTREAM_TERMINATION not in exchange.flags:
        tags["error"] = "true"
    return tags | _grpc_message(exchange)


def _grpc_message(exchange: Exchange) -> dict[str, str]:
    for fields in (exchange.response_trailers, exchange.response_headers):
        if fields is not None and (message := fields.get(b"grpc-message")):
            return {"grpc.message": _text(message)}
    return {}


def _dry_run(metadata: Mapping[str, Any]) -> dict[str, str]:
    """The decisions of policies in dry-run mode."""
    return {name: str(metadata[key]) for name, key in DRY_RUN.items() if key in metadata}


def _constant_value(tag: Tag, environment: Mapping[str, str]) -> str | None:
    """The value of a tag that is the same for all requests; None for others."""
    if tag.kind is TagKind.LITERAL:
        return tag.value
    if tag.kind is TagKind.ENVIRONMENT:
        return mask_header(tag.value, environment.get(tag.value, tag.default))
    return None


def _reader(tag: Tag) -> ReadTag:
    if tag.kind is TagKind.HEADER:
        return partial(_header, tag.value.lower().encode(), tag.default)
    return compile_format_parts(parse_format(tag.value, LOG_OPERATORS))


def _header(name: bytes, default: str, exchange: Exchange, _now: float, _wall: float) -> str:
    value = exchange.request.headers.get(name)
    return default if value is None else _text(mask_value(name.decode(), value))


def _text(value: bytes) -> str:
    return value[:MAX_TAG_LENGTH].decode("utf-8", "replace")


# The spans.

MAX_NAME_LENGTH: Final = 256
MAX_TRACESTATE_LENGTH: Final = 512
"""Maximum characters of ``tracestate``. W3C requires at least this number."""


def report_spans(
    specifications: tuple[Tracing, ...], context: ObserverContext, environment: Mapping[str, str]
) -> Reader:
    """An observer for the filter chains with tracing. It ignores requests that are not sampled.

    Args:
        specifications: The tracing settings of all filter chains.
        context: The values for observers.
        environment: The environment variables of the process.

    Raises:
        ConfigError: a setting is invalid.
    """
    reporters = {each: Reporter(each, context, environment) for each in specifications}

    def read(exchanges: Iterator[Exchange], now: float) -> None:
        for exchange in exchanges:
            trace = exchange.trace
            if trace is not None and isinstance(trace, RequestTrace):
                reporters[trace.tracer.specification].report(exchange, trace, now)

    return Reader(read)


class Reporter:
    """Creates the spans for the requests of one filter chain."""

    def __init__(self, specification: Tracing, context: ObserverContext, environment: Mapping[str, str]) -> None:
        self._specification = specification
        self._wall_clock = context.wall_clock
        node, node_id = context.telemetry.node, context.telemetry.node_id
        self._tags = Tags(specification, node, environment, node_id)
        resource = resource_of(specification, node, environment, node_id)
        collector = specification.collector
        key = ("spans", specification.provider, collector, tuple(sorted(resource.items())))
        self._batches = Batches(collector, resource, environment)
        make_request, otlp = self._batches.make_request, collector.form is not Form.ZIPKIN
        self._sender = context.kept.find(
            key, lambda: Sender(make_request, specification.provider, context.registry, SPANS, otlp=otlp)
        )

    def report(self, exchange: Exchange, trace: RequestTrace, now: float) -> None:
        """Create the spans of a finished exchange. ``now``: trio's time."""
        # Spans are encoded together, because they are rare, and the code and data would not be in the processor's
        # caches.
        encode = partial(self._encode, trace)
        self._sender.add_later(encode, exchange, exchange.ended, self._wall_clock() - now + exchange.ended)

    def _encode(self, trace: RequestTrace, exchange: Exchange, now: float, wall: float) -> list[bytes]:
        return [self._batches.encode(span) for span in self._spans(exchange, trace, wall - now)]

    def _spans(self, exchange: Exchange, trace: RequestTrace, epoch: float) -> Iterator[Span]:
        specification, incoming, wall = self._specification, trace.incoming, epoch + exchange.ended
        tags = self._tags.of_request(exchange, exchange.ended, wall)
        name = exchange.route.operation if exchange.route is not None else ""
        is_egress = specification.client or exchange.connection.direction is Direction.GATEWAY
        is_zipkin = specification.collector.form is Form.ZIPKIN
        name = name or specification.operation or operation(exchange, client=is_egress, zipkin=is_zipkin)
        state = b"" if incoming.b3 or not incoming.span else exchange.request.headers.get(TRACESTATE) or b""
        yield Span(
            incoming.trace,
            trace.span,
            incoming.span,
            name[:MAX_NAME_LENGTH],
            client=specification.client,
            started=epoch + exchange.started,
            ended=wall,
            tags=tags,
            # Source: OpenTelemetry's conventions for HTTP: an error of the client is no failure of the server.
            failed="error" in tags or (specification.client and (exchange.status >= 400 or exchange.grpc_status > 0)),
            state=state.decode("ascii", "replace") if len(state) <= MAX_TRACESTATE_LENGTH else "",
        )
        for call in trace.calls:
            yield _call_span(call, trace, epoch, exchange.ended)
        if trace.upstream is not trace.span and exchange.attempts:
            yield from self._tries(exchange, trace, epoch)

    def _tries(self, exchange: Exchange, trace: RequestTrace, epoch: float) -> Iterator[Span]:
        common = self._tags.of_workload(exchange, exchange.ended, epoch + exchange.ended)
        start = max((call.ended for call in trace.calls if call.is_early), default=0.0)
        # Without an endpoint, nothing was sent.
        last = (_last_try(exchange, trace),) if exchange.upstream_host else ()
        for number, each in enumerate((*trace.tries, *last)):
            tags = _try_tags(each, exchange.cluster, exchange.upstream_link[0])
            if number:
                # Envoy adds this tag to all attempts after the first.
                tags["retry.count"] = str(number)
            if each in last and each.grpc_status is not None:
                tags |= _grpc_message(exchange)
            yield Span(
                trace.incoming.trace,
                each.span,
                trace.span,
                f"router {exchange.cluster} egress"[:MAX_NAME_LENGTH],
                client=True,
                started=epoch + max(start, each.started),
                ended=epoch + each.ended,
                tags=tags | common,
                failed=each.status >= 400 or bool(each.grpc_status) or "error" in tags,
            )


_RESET_REASONS: Final = {
    ResponseFlag.UPSTREAM_CONNECTION_FAILURE: "remote connection failure",
    ResponseFlag.UPSTREAM_REMOTE_RESET: "remote reset",
    ResponseFlag.UPSTREAM_TERMINATION: "connection termination",
    ResponseFlag.UPSTREAM_PROTOCOL_ERROR: "protocol error",
    ResponseFlag.UPSTREAM_OVERFLOW: "overflow",
}
"""Envoy's texts for the ways in which an attempt fails."""


def _last_try(exchange: Exchange, trace: RequestTrace) -> Try:
    """The exchange has the proxy's own response, if the server has sent none."""
    responded = exchange.responded
    has_response = responded is not None and all(responded > each.ended for each in trace.tries)
    flags = tuple(each for each in exchange.flags if each in _RESET_REASONS)
    is_timeout = ResponseFlag.UPSTREAM_TIMEOUT in exchange.flags
    if is_timeout and exchange.detail != "response_timeout":
        # The timeout of the route belongs to the whole request.
        flags += (ResponseFlag.UPSTREAM_TIMEOUT,)
    return Try(
        trace.upstream,
        trace.started,
        exchange.ended,
        exchange.upstream_host,
        exchange.status if has_response else 0,
        flags=flags,
        grpc_status=exchange.grpc_status if has_response and exchange.grpc_status >= 0 else None,
        is_cancelled=is_timeout or ResponseFlag.DOWNSTREAM_TERMINATION in exchange.flags,
    )


def _try_tags(attempt: Try, cluster: str, version: str) -> dict[str, str]:
    tags = _upstream_request_tags(cluster, attempt.host, version, attempt.status, attempt.flags)
    if reason := next((_RESET_REASONS[each] for each in attempt.flags if each in _RESET_REASONS), ""):
        tags |= {"error": "true", "error.reason": reason}
    if attempt.failure:
        tags["error.message"] = attempt.failure[:MAX_NAME_LENGTH]
    if attempt.grpc_status is not None:
        tags["grpc.status_code"] = str(attempt.grpc_status)
    if attempt.is_cancelled:
        tags["canceled"] = "true"
    if attempt.grpc_status in _GRPC_ERRORS and not attempt.is_cancelled:
        tags["error"] = "true"
    return tags


def _upstream_request_tags(
    cluster: str, host: str, version: str, status: int, flags: tuple[ResponseFlag, ...]
) -> dict[str, str]:
    is_connected = version and ResponseFlag.UPSTREAM_CONNECTION_FAILURE not in flags
    return {
        "component": "proxy",
        "http.protocol": version if is_connected else "-",
        **({"peer.address": host} if host else {}),
        **response_span_tags(status, ",".join(flags)),
        **upstream_span_tags(cluster, host),
    }


def _call_span(call: Call, trace: RequestTrace, epoch: float, request_end: float) -> Span:
    """Source: the ``AsyncStreamImpl`` of Envoy's HTTP and gRPC clients."""
    if call.grpc_method:
        name = _text(call.grpc_method).removeprefix("/").replace("/", ".")
        tags = {"component": "proxy", "upstream_cluster": call.cluster, "upstream_address": _text(call.authority)}
        tags |= {"grpc.status_code": str(call.grpc_status)} if call.status else {}
        tags |= {"error": "true"} if call.grpc_status else {}
    else:
        name = call.cluster
        tags = _upstream_request_tags(call.cluster, call.host, call.version, call.status, call.flags)
        if "ext_authz_status" in call.tags:
            with suppress(ValueError):
                tags["ext_authz_http_status"] = HTTPStatus(call.status).phrase
    if not call.status:
        tags["canceled"] = "true"
    return Span(
        trace.incoming.trace,
        call.span,
        trace.span,
        f"async {name} egress"[:MAX_NAME_LENGTH],
        client=True,
        started=epoch + call.started,
        # A script need not wait for its request.
        ended=epoch + (call.ended or max(call.started, request_end)),
        tags=tags | call.tags,
        failed=call.status >= 400 or "error" in tags,
    )


def operation(exchange: Exchange, *, client: bool, zipkin: bool = False) -> str:
    """The name of a span: ``reviews.default.svc.cluster.local:9080/*``, when the route has one."""
    route = exchange.route
    if route is None or not isinstance(route.action, Forward):
        host = exchange.request.authority.decode("utf-8", "replace")
        return host if zipkin else f"egress {host}" if client else "ingress"
    return operation_name(route, exchange.virtual_host)


def resource_of(
    specification: Tracing, node: Peer, environment: Mapping[str, str], node_id: str = ""
) -> dict[str, str]:
    """The attributes of the proxy, with OpenTelemetry's names."""
    attributes = {"service.name": specification.service or _service(specification.naming, node)}
    if specification.service:
        # Source: OpenTelemetry's "Specify resource attributes using Kubernetes annotations".
        pod = environment.get("HOSTNAME") if "KUBERNETES_SERVICE_HOST" in environment else ""
        conventional = {
            "service.namespace": node.namespace,
            "service.version": node.canonical_revision,
            "service.instance.id": f"{node.namespace}.{pod}.istio-proxy" if pod else node_id,
        }
        attributes |= {name: value for name, value in conventional.items() if value}
    if specification.environment:
        # Source: OpenTelemetry's "Resource SDK", "Specifying resource information via an environment variable".
        for pair in environment.get("OTEL_RESOURCE_ATTRIBUTES", "").split(","):
            name, equals, value = pair.partition("=")
            if equals and name.strip():
                attributes[unquote(name.strip())] = unquote(value.strip())
    return attributes


def _service(naming: Naming, node: Peer) -> str:
    """Istio's ``service cluster`` of a proxy."""
    namespace = node.namespace or "default"
    canonical = node.canonical_service or node.workload or "istio-proxy"
    if naming is Naming.CANONICAL:
        return canonical
    if naming is Naming.CANONICAL_AND_NAMESPACE:
        return f"{canonical}.{namespace}"
    return f"{node.app or node.workload or 'istio-proxy'}.{namespace}"
