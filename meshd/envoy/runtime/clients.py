"""The connections of Envoy's clients, as the filters in the supervisor see them. Pure."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.caches import put_newest
from meshd.certs.spiffe.id import SCHEME
from meshd.envoy.filters import delegation
from meshd.net.address import Address
from meshd.net.grpc.wire import CallFailed, Code
from meshd.net.http.headers import Headers
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.instances import local_server_name
from meshd.proxy.config import CompiledSnapshot
from meshd.request.exchange import ConnectionInfo, namespace_of
from meshd.telemetry import peers
from meshd.telemetry.metrics.labels import Callers
from meshd.text import from_base64url

MAX_CLIENTS: Final = 10_000
"""The number of connections that are remembered. Each needs about 1 kB."""
_HEADERS: Final = tuple(
    name.encode()
    for name in (
        delegation.CHAIN_HEADER,
        delegation.ADDRESSES_HEADER,
        delegation.IDENTITY_HEADER,
        delegation.SERVER_NAME_HEADER,
    )
)
_MAPPED_PREFIX: Final = "::ffff:"


@attrs.frozen
class Client:
    """What Envoy knows about the sender of a request."""

    connection: ConnectionInfo
    remote_host: str
    """See ``Exchange.remote_host``."""
    version: str
    """Of HTTP."""


@attrs.define(eq=False)
class Clients:
    """Reads the metadata of calls. Envoy does not say when a connection ends, so the oldest ones are forgotten."""

    _clients: dict[tuple[bytes | None, ...], Client] = attrs.field(factory=dict, init=False)
    _workloads: dict[tuple[Address, str], Peer] = attrs.field(factory=dict, init=False)

    def find(self, metadata: Headers, config: CompiledSnapshot) -> Client:
        """The client of a call.

        Raises:
            CallFailed: The configuration no longer has its filter chain.
        """
        key = tuple(map(metadata.get, _HEADERS))
        client = self._clients.get(key)
        if client is None:
            texts = [(value or b"").decode("utf-8", "surrogateescape") for value in key]
            client = put_newest(self._clients, key, _read_client(config, *texts), MAX_CLIENTS)
        return client

    def find_workload(self, connection: ConnectionInfo, headers: Headers, callers: Callers) -> Peer | None:
        """The workload of a caller with mutual TLS. Its proxy names it only in the first requests of a connection."""
        key = (connection.peer, connection.principal)
        workload = self._workloads.pop(key, None)
        if (value := headers.get(peers.HEADER)) is not None:
            workload = peers.decode(value, connection.principal) or workload
        if workload is not None:
            return put_newest(self._workloads, key, workload, MAX_CLIENTS)
        # Envoy may have responded to these requests itself. Several versions can share an identity and an address.
        known = callers.find(connection.principal, connection.peer.host)
        return known if known is not None and known.version else None


def _read_client(config: CompiledSnapshot, chain: str, addresses: str, identity: str, server_name: str) -> Client:
    encoded_listener, encoded_kind, port = chain.split(".")
    listener_name, kind = from_base64url(encoded_listener).decode(), from_base64url(encoded_kind).decode()
    version, tls_version, *address_texts = addresses.split(" ")
    direct, remote, local = map(read_address, address_texts)
    listener = config.listeners.get(listener_name)
    compiled = None if listener is None else listener.chains.get(kind)
    if listener is None or compiled is None:
        raise CallFailed(Code.UNAVAILABLE, "the filter chain of this connection has been removed")
    is_mesh_tls = compiled.chain.tls is not None and compiled.chain.tls.of_the_mesh
    # Only the address from a header has no port.
    is_from_proxy_protocol = remote != direct and remote.port != 0
    principal = _principal(identity) if is_mesh_tls else ""
    connection = ConnectionInfo(
        direction=listener.listener.direction,
        peer=remote if is_from_proxy_protocol else direct,
        local=local,
        destination_port=int(port) or local.port,
        principal=principal,
        namespace=namespace_of(principal),
        server_name=local_server_name(server_name) if is_mesh_tls else server_name,
        tls=bool(tls_version),
        mtls=bool(identity),
        listener=listener_name,
        chain=kind,
        direct=direct if is_from_proxy_protocol else None,
    )
    return Client(connection, "" if remote.port else remote.host, version)


def _principal(uris: str) -> str:
    """Envoy joins the URIs of a certificate with commas. A SPIFFE certificate has exactly one."""
    return uris.removeprefix(SCHEME) if uris.startswith(SCHEME) and "," not in uris else ""


def read_address(text: str) -> Address:
    """An address in Envoy's form. An IPv4-mapped one becomes IPv4."""
    host, _, port = text.rpartition(":")
    host = host.strip("[]")
    return Address(host.removeprefix(_MAPPED_PREFIX) if "." in host else host, int(port) if port.isdecimal() else 0)
