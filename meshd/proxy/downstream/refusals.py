"""Access log records of requests with an invalid head, and of connections that were refused.

The access log lines are the same as Envoy's, with one addition: they contain the request line if it was readable. No
other part of an invalid head is kept.

Source: Envoy's ``FilterManager::sendLocalReply`` creates a filter chain for such requests, "to ensure access
logging".
"""

from __future__ import annotations

import re
from typing import Final

from meshd.errors import ProtocolError, ResponseFlag
from meshd.net.abc import Connection
from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.config import CompiledSnapshot
from meshd.proxy.downstream.tcp import TcpExchange, connection_id
from meshd.proxy.runtime import Runtime
from meshd.request.exchange import ConnectionInfo, Denial, Reply

MAX_TARGET_LENGTH: Final = 256
"""Maximum bytes of a target in the record. Targets that are refused for their length are long."""
_LINE: Final = re.compile(rb"(?:\r\n)?([!#$%&'*+.^_`|~0-9A-Za-z-]{1,32}) ([\x21-\x7e]+)(?: (HTTP/[0-9.]{1,3})\r)?")
_HOST: Final = re.compile(rb"\r\nhost:[ \t]*([\x21-\x7e]{1,255})[ \t]*(?=\r\n)", re.IGNORECASE)
_UNKNOWN: Final = b"-"
_FLAGS: Final = {"no_filter_chain": ResponseFlag.NO_ROUTE, "overload": ResponseFlag.OVERLOAD_MANAGER}
_DETAILS: Final = {"no_filter_chain": "filter_chain_not_found"}


def record_request(
    runtime: Runtime,
    config: CompiledSnapshot,
    info: ConnectionInfo,
    error: ProtocolError,
    *,
    reply: Reply,
    response: ResponseHead,
) -> None:
    """Record a request whose head was refused."""
    record = TcpExchange(info, read_request_line(error.begun), runtime, config)
    record.request_id = runtime.request_ids.take()
    record.status = reply.status
    record.flags.extend(reply.flags)
    record.detail = reply.detail
    record.reason = reply.reason
    record.response_headers = response.headers
    record.bytes_sent = response.length or 0
    record.config.observers.request(record, runtime.now())


def read_request_line(data: bytes) -> RequestHead:
    """The method and the target from the beginning of an invalid head."""
    match = _LINE.match(data)
    if match is None:
        return RequestHead(_UNKNOWN, _UNKNOWN)
    method, target, version = match.groups()
    hosts = _HOST.findall(data)
    authority = _without_user(hosts[0]) if len(hosts) == 1 else b""
    if method == b"CONNECT":
        target = _without_user(target)
    return RequestHead(method, target[:MAX_TARGET_LENGTH], authority, version=(version or b"HTTP/1.1").decode())


def _without_user(host: bytes) -> bytes:
    """A valid request has no user and password in its host, so the logs and the recorder do not look for them."""
    _, separator, rest = host.rpartition(b"@")
    return b"***@" + rest if separator else host


def record_connection(
    runtime: Runtime, config: CompiledSnapshot, info: ConnectionInfo, reason: str, detail: str | Denial
) -> None:
    """Record a refused connection; ``reason`` and ``detail`` as for ``DownstreamContext.refuse``."""
    record = TcpExchange(info, RequestHead(b"", b""), runtime, config)
    record.request_id = connection_id(str(info.direct or info.peer), str(info.local))
    if reason in _FLAGS:
        record.flags.append(_FLAGS[reason])
    denial = detail if isinstance(detail, Denial) else Denial(_DETAILS.get(reason, reason), detail)
    record.detail = denial.detail
    record.reason = denial.reason or str(detail)
    record.config.observers.connection(record, runtime.now())


def unmatched_connection_info(connection: Connection, listener: str, config: CompiledSnapshot) -> ConnectionInfo:
    """The description of a connection that reached no filter chain."""
    compiled = config.listeners.get(listener)
    return ConnectionInfo(
        direction=compiled.listener.direction if compiled is not None else Direction.GATEWAY,
        peer=connection.peer,
        local=connection.local,
        destination_port=connection.local.port,
        listener=listener,
    )
