"""Finds the called service in the names that proxies use. Pure."""

from __future__ import annotations

from meshd.protocol.snapshot.names import parse_cluster_name


def called_service(name: str) -> tuple[str, int] | None:
    """The service and port in the name of an outbound cluster, or in its server name."""
    parts = parse_cluster_name(name)
    if parts is None or parts.direction != "outbound" or not (parts.host and parts.port.isdecimal()):
        return None
    return parts.host, int(parts.port)


def routed_service(virtual_host: str) -> tuple[str, int] | None:
    """The service and port in the name of an outbound virtual host; None for one that takes all other hosts."""
    host, _, port = virtual_host.rpartition(":")
    return (host, int(port)) if host and port.isdecimal() else None


def other_host(host: str, service: str) -> str:
    """The host that a caller used; "" if it is a name of the service."""
    return "" if service == host or service.startswith(f"{host}.") else host
