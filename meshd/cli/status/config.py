"""``meshd proxy-config``: the configuration that the control plane has compiled for a proxy, as tables."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from meshd.analysis.explain.labels import action_text, match_text
from meshd.cli.clients import control as clients_control
from meshd.errors import ConfigError, MeshdError, StartError
from meshd.net.clients import ServiceError
from meshd.net.clients.service import response_error_message
from meshd.protocol.messages.operator import ConfigurationRequest, ConfigurationResponse
from meshd.protocol.messages.proxy import write
from meshd.protocol.snapshot.cluster import Cluster, TlsMode
from meshd.protocol.snapshot.codec import Codecs
from meshd.protocol.snapshot.root import Snapshot

Row = dict[str, Any]


def configuration_of(proxy: str, control: str) -> tuple[Snapshot, Any]:
    """The control plane's configuration for a proxy, and the same as plain data.

    Args:
        proxy: Its name, as ``meshd proxy-status`` shows it.
        control: As for ``control_plane_client.resolve_control_plane``.

    Raises:
        MeshdError: there is no such proxy.
        StartError: no control plane responds (exit code 69).
    """
    service = clients_control.resolve_control_plane(
        control, otherwise="ask the proxy itself: its admin address has /config_dump"
    )
    try:
        (answer,) = clients_control.ask(
            service, ConfigurationResponse, "configuration", [write(ConfigurationRequest(proxy))]
        )
        plain = json.loads(answer.snapshot)
        return Codecs().of(Snapshot).read(plain, "snapshot"), plain
    except ServiceError as error:
        raise MeshdError(response_error_message(error.body)) from error
    except ConfigError as error:
        raise StartError(
            f"{service.name} sent a configuration that this release cannot read: {error}", exit_code=69
        ) from error


def listeners(snapshot: Snapshot) -> Iterator[Row]:
    """The listeners."""
    for each in snapshot.listeners:
        kinds = [f"{'HTTP' if chain.http else 'TCP'}{' over TLS' if chain.tls else ''}" for chain in each.every_chain]
        yield {
            "name": each.name,
            "address": each.host or "*",
            "port": each.port,
            "direction": each.direction.value,
            "takes": ", ".join(dict.fromkeys(kinds)),
        }


def clusters(snapshot: Snapshot) -> Iterator[Row]:
    """The clusters."""
    known = {group.cluster: len(group.endpoints) for group in snapshot.endpoints}
    for each in snapshot.clusters:
        yield {
            "name": each.name,
            "service": each.service,
            "port": each.port or "",
            "subset": each.subset,
            "endpoints": known.get(each.name, 0),
            "tls": _tls(each),
        }


def _tls(cluster: Cluster) -> str:
    mode = cluster.tls.mode if cluster.tls is not None else TlsMode.DISABLE
    return {TlsMode.DISABLE: "", TlsMode.AUTO: "mesh, where they can", TlsMode.ISTIO_MUTUAL: "mesh"}.get(
        mode, mode.value
    )


def endpoints(snapshot: Snapshot) -> Iterator[Row]:
    """The endpoints of the clusters."""
    for group in snapshot.endpoints:
        for each in group.endpoints:
            yield {
                "address": f"{f'[{each.host}]' if ':' in each.host else each.host}:{each.port}",
                "cluster": group.cluster,
                "weight": each.weight,
                "locality": each.locality,
                "identity": each.identity,
            }


def routes(snapshot: Snapshot) -> Iterator[Row]:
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


def secrets(snapshot: Snapshot) -> Iterator[Row]:
    """The names of the certificates that the proxy may get. The control plane sends their content separately."""
    for each in snapshot.secrets:
        yield {"name": each.name, "version": each.version}


KINDS: Final[Mapping[str, tuple[Callable[[Snapshot], Iterator[Row]], tuple[str, ...]]]] = {
    "listeners": (listeners, ("name", "address", "port", "direction", "takes")),
    "routes": (routes, ("table", "host", "match", "goes_to", "because_of")),
    "clusters": (clusters, ("name", "endpoints", "tls")),
    "endpoints": (endpoints, ("address", "cluster", "identity")),
    "secrets": (secrets, ("name", "version")),
}
"""The parts of the configuration: their rows, and the columns of the table."""
