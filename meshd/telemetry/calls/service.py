"""Finds the called service in the names that proxies use. Pure."""

from __future__ import annotations

from meshd.protocol.snapshot.names import parse_cluster_name


def called_service(name: str) -> tuple[str, int] | None:
    """The service and port in the name of an outbound cluster, or in its server name."""
    found = parse_cluster_name(name)
    if found is None or found.direction != "outbound" or not (found.host and found.port.isdecimal()):
        return None
    return found.host, int(found.port)


def other_host(host: str, service: str) -> str:
    """The host that a caller used; "" if it is a name of the service."""
    return "" if service == host or service.startswith(f"{host}.") else host
