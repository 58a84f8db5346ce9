"""``meshd proxy-config``: the configuration that the control plane has compiled for a proxy, as tables."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from meshd.analysis.explain.labels import action_text, match_text
from meshd.cli.clients.control import query_control_plane, resolve_control_plane
from meshd.errors import UNREACHABLE, ConfigError, MeshdError, StartError
from meshd.net.address import Address
from meshd.protocol.messages.operator import ConfigurationRequest, ConfigurationResponse
from meshd.protocol.snapshot.cluster import Cluster, TlsMode
from meshd.protocol.snapshot.codec import Codecs
from meshd.protocol.snapshot.root import Snapshot

Row = dict[str, Any]


def fetch_configuration(proxy: str, control: str) -> tuple[Snapshot, Any]:
    """The control plane's configuration for a proxy, and the same as plain data.

    Args:
        proxy: Its name, as ``meshd proxy-status`` shows it.
        control: As for ``resolve_control_plane``.

    Raises:
        MeshdError: there is no such proxy.
        StartError: no control plane responds (exit code 69).
    """
    service = resolve_control_plane(control, fallback_hint="request /config_dump from the proxy's admin address")
    request = ConfigurationRequest(proxy)
    response = query_control_plane(service, ConfigurationResponse, "configuration", request, make_error=MeshdError)
    dump = json.loads(response.snapshot)
    try:
        return Codecs().of(Snapshot).read(dump, "snapshot"), dump
    except ConfigError as error:
        raise StartError(
            f"{service.name} sent a configuration that this release cannot read: {error}", exit_code=UNREACHABLE
        ) from error


def listener_rows(snapshot: Snapshot) -> Iterator[Row]:
    """The listeners."""
    for each in snapshot.listeners:
        kinds = [f"{'HTTP' if chain.http else 'TCP'}{' over TLS' if chain.tls else ''}" for chain in each.every_chain]
        yield {
            "name": each.name,
            "address": each.service or each.host or "*",
            "port": each.port,
            "direction": each.direction.value,
            "takes": ", ".join(dict.fromkeys(kinds)),
        }


def cluster_rows(snapshot: Snapshot) -> Iterator[Row]:
    """The clusters."""
    counts = {group.cluster: len(group.endpoints) for group in snapshot.endpoints}
    for each in snapshot.clusters:
        yield {
            "name": each.name,
            "service": each.service,
            "port": each.port or "",
            "subset": each.subset,
            "endpoints": counts.get(each.name, 0),
            "tls": _tls_text(each),
        }


def _tls_text(cluster: Cluster) -> str:
    mode = cluster.tls.mode if cluster.tls is not None else TlsMode.DISABLE
    return {TlsMode.DISABLE: "", TlsMode.AUTO: "mesh, where they can", TlsMode.ISTIO_MUTUAL: "mesh"}.get(
        mode, mode.value
    )


def endpoint_rows(snapshot: Snapshot) -> Iterator[Row]:
    """The endpoints of the clusters."""
    for group in snapshot.endpoints:
        for each in group.endpoints:
            row: dict[str, object] = {
                "address": str(Address(each.host, each.port)),
                "cluster": group.cluster,
                "weight": each.weight,
                "locality": each.locality,
                "identity": each.identity,
            }
            if each.via is not None:
                row["network"] = each.via.name
                row["gateways"] = ", ".join(str(Address(*gateway)) for gateway in each.via.gateways)
            yield row


def route_rows(snapshot: Snapshot) -> Iterator[Row]:
    """The routes, in the order in which the proxy tries them."""
    for table in snapshot.route_tables:
        for host in table.virtual_hosts:
            for route in host.routes:
                yield {
                    "table": table.name,
                    "host": host.domains[0] if host.domains else "",
                    "match": match_text(route.match),
                    "goes_to": action_text(route),
                    "because_of": route.origin.resource,
                    "domains": list(host.domains),
                }


def secret_rows(snapshot: Snapshot) -> Iterator[Row]:
    """The names of the certificates that the proxy may get. The control plane sends their content separately."""
    for each in snapshot.secrets:
        yield {"name": each.name, "version": each.version}


KINDS: Final[Mapping[str, tuple[Callable[[Snapshot], Iterator[Row]], tuple[str, ...]]]] = {
    "listeners": (listener_rows, ("name", "address", "port", "direction", "takes")),
    "routes": (route_rows, ("table", "host", "match", "goes_to", "because_of")),
    "clusters": (cluster_rows, ("name", "endpoints", "tls")),
    "endpoints": (endpoint_rows, ("address", "cluster", "identity")),
    "secrets": (secret_rows, ("name", "version")),
}
"""The parts of the configuration: their rows, and the columns of the table."""


_HEADINGS: Final = {"takes": "protocols", "goes_to": "destination", "because_of": "resource"}
_TLS_CELLS: Final = {"mesh, where they can": "auto mTLS", "mesh": "mTLS"}


def for_table(columns: Sequence[str], rows: Sequence[Row]) -> tuple[tuple[str, ...], list[Row]]:
    """The columns and rows in the words of the table. JSON and YAML have other names, which scripts rely on."""
    renamed = [{_HEADINGS.get(key, key): value for key, value in row.items()} for row in rows]
    for row in renamed:
        if "tls" in row:
            row["tls"] = _TLS_CELLS.get(row["tls"], row["tls"])
    if any("network" in row for row in renamed):
        columns = (*columns, "network", "gateways")
        renamed = [{"network": "", "gateways": "", **row} for row in renamed]
    return tuple(_HEADINGS.get(column, column) for column in columns), renamed


def _equals(column: str) -> Callable[[Row, str], bool]:
    return lambda row, value: str(row[column]).lower() == value.lower()


FILTERS: Final[Mapping[str, Mapping[str, Callable[[Row, str], bool]]]] = {
    "listeners": {
        "port": _equals("port"),
        "direction": _equals("direction"),
        "address": lambda row, value: row["address"] == value or row["name"].startswith(f"{value}_"),
    },
    "routes": {"name": _equals("table")},
    "clusters": {
        "port": lambda row, value: f"|{value}|" in row["name"],
        "subset": _equals("subset"),
        "fqdn": lambda row, value: value in row["name"],
        "direction": lambda row, value: row["name"].startswith(f"{value}|"),
    },
    "endpoints": {
        "cluster": _equals("cluster"),
        "port": lambda row, value: row["address"].endswith(f":{value}"),
        "address": lambda row, value: row["address"].rpartition(":")[0].strip("[]") == value,
    },
}
"""For each part, the flags that select rows, as in istioctl."""
