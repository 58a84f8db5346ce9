"""The network filters with which a sidecar's Envoy asks about an inbound connection (``runtime/inbound.py``). Pure.

Envoy can refuse plaintext from other machines itself, but cannot say why, and does not know where the application
listens. So chains for HTTP ask the supervisor. Envoy would ask only after a client's first byte, so chains for TCP, whose
server may send first, have a condition in their match instead.

No filter of Envoy finds a header in a TCP connection. So at a port without a declared protocol, the supervisor gets all
bytes of such a client. It cannot leave after the first ones, because Envoy would drop those that are on their way.
"""

from __future__ import annotations

from typing import Final

from meshd.envoy.context import POLICIES_CLUSTER
from meshd.envoy.filters import ext_authz, rbac
from meshd.envoy.filters.delegation import CONNECTION_TIMEOUT
from meshd.envoy.filters.rbac import ConnectionOrigin
from meshd.envoy.values import Json, duration, extension
from meshd.protocol.snapshot.listener import LocalOnly
from meshd.units import KIB, MIB

CONNECTION_HEADER: Final = "x-meshd-inbound"
"""The metadata of a call: the cause of a restriction or ``-``, the port of the policies, and three addresses."""
MAX_CHECKED_RATE: Final = 20 * MIB
"""Bytes a second from one client. Envoy keeps reading while the supervisor lags, so this must be below its speed."""
_ADDRESSES: Final = "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS% %DOWNSTREAM_REMOTE_ADDRESS% %DOWNSTREAM_LOCAL_ADDRESS%"
_FILTERS: Final = "envoy.extensions.filters.network"


def plaintext_filters(local_only: LocalOnly, origin: ConnectionOrigin) -> list[Json]:
    """The filters that let the supervisor decide about each client that is not on loopback."""
    loopback = [{"direct_remote_ip": rbac.cidr(block)} for block in ("127.0.0.0/8", "::1")]
    others = {"permissions": [{"any": True}], "principals": [{"not_id": {"or_ids": {"ids": loopback}}}]}
    return connection_check("plaintext", others, _supervisor(local_only, origin))


def connection_check(name: str, policy: Json, supervisor: Json) -> list[Json]:
    """The filters that ask a ``GrpcService`` about the connections that an RBAC policy matches, at their first byte."""
    mark = f"meshd.{name}"
    selector = rbac.mark_filter(mark, [policy], ConnectionOrigin(http=False)) | {"name": mark}
    is_marked = {
        "filter": rbac.NETWORK_FILTER,
        "path": [{"key": rbac.mark_key(mark)}],
        "value": {"present_match": True},
    }
    call = extension(
        ext_authz.NETWORK_FILTER,
        ext_authz.NETWORK_TYPE,
        stat_prefix=f"meshd_{name}",
        grpc_service=supervisor | {"timeout": duration(CONNECTION_TIMEOUT)},
        transport_api_version="V3",
        filter_enabled_metadata=is_marked,
    )
    return [selector, call]


def forgery_filters(origin: ConnectionOrigin) -> list[Json]:
    """The filters that pass a client's bytes through the supervisor."""
    limit = extension(
        "meshd.forgery.limit",
        f"{_FILTERS}.tcp_bandwidth_limit.v3.TcpBandwidthLimit",
        stat_prefix="meshd",
        read_limit_kbps=MAX_CHECKED_RATE // KIB,
    )
    call = extension(
        "meshd.forgery",
        f"{_FILTERS}.ext_proc.v3.NetworkExternalProcessor",
        stat_prefix="meshd",
        grpc_service=_supervisor("-", origin),
        processing_mode={"process_read": "STREAMED", "process_write": "SKIP"},
        message_timeout=duration(CONNECTION_TIMEOUT),
    )
    return [limit, call]


def _supervisor(cause: str, origin: ConnectionOrigin) -> Json:
    return {
        "envoy_grpc": {"cluster_name": POLICIES_CLUSTER},
        "initial_metadata": [{"key": CONNECTION_HEADER, "value": f"{cause} {origin.port} {_ADDRESSES}"}],
    }
