"""A real Envoy that has a snapshot's clusters and secrets, as ``meshd.envoy`` says them."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import quote

import attrs
import pytest

from meshd.app.proxy.certs.files import FileSecrets
from meshd.certs.spiffe.svid import Identity, SecretMaterial
from meshd.certs.tls.system import system_trust
from meshd.envoy.clusters import cluster, uses_eds
from meshd.envoy.context import EnvoySockets
from meshd.envoy.endpoints import load_assignment, request_filters, workload_metadata_match
from meshd.envoy.sans import revoked_certificate_filters
from meshd.envoy.tls import accepted_identities, downstream_socket, opaque_alpn, secret
from meshd.envoy.values import Json, typed
from meshd.errors import IdentityError
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from tests.support.builders.envoy import ROUTER, http_listener, tcp_listener
from tests.support.servers.envoy import real_envoy, translated


class Files(EnvoySockets):
    """A folder with a file for each resource."""

    def file(self, kind: str, name: str) -> str:
        return f"{self.folder}/{kind}-{quote(name, safe='')}.json"

    def source(self, kind: str, name: str) -> Json:
        return {"path_config_source": {"path": self.file(kind, name)}, "resource_api_version": "V3"}


def write(places: Files, kind: str, name: str, resources: Sequence[Json]) -> None:
    """Put a file in the place of the one that Envoy follows."""
    path = Path(places.file(kind, name))
    beside = path.with_suffix(".new")
    beside.write_text(json.dumps({"resources": resources}))
    beside.rename(path)


def clusters_of(
    snapshot: Snapshot, folder: Path, identity: Identity | None = None, held: Mapping[str, SecretMaterial] | None = None
) -> list[Json]:
    """Every cluster of a snapshot, with its secrets written."""
    places, groups = Files(str(folder)), {each.cluster: each for each in snapshot.endpoints}
    for name in translated(snapshot, str(folder)).secrets:
        try:
            found = secret(name, identity, FileSecrets(held or {}), system_trust=system_trust)
        except IdentityError:
            found = None
        kind = "envoy.extensions.transport_sockets.tls.v3.Secret"
        write(places, "sds", name, [] if found is None else [typed(kind, **found)])
    made = []
    for each in snapshot.clusters:
        group = groups.get(each.name)
        one = cluster(each, group, places, pytest.fail, accepted_identities(identity))
        if group is not None and uses_eds(each, group):
            # A test need not tell it anything new.
            del one["eds_cluster_config"]
            one |= {"type": "STATIC", "load_assignment": load_assignment(each, group)}
        made.append(one)
    return made


@contextmanager
def calling(
    folder: Path, snapshot: Snapshot, identity: Identity | None = None, held: Mapping[str, SecretMaterial] | None = None
) -> Iterator[dict[str, int]]:
    """An Envoy that leads to each cluster by a port of its own: HTTP by the cluster's name, bytes by ``tcp`` before it.

    Each workload of a headless service has a port for bytes, too: its address stands behind the cluster's name.
    """
    made = clusters_of(snapshot, folder, identity, held)
    listeners: list[dict[str, Any]] = []
    for each in snapshot.clusters:
        filters = [*request_filters([each]), ROUTER]
        listeners += [http_listener(each.name, [_everything(each.name)], http_filters=filters), _bytes(each)]
    for group in snapshot.endpoints:
        one = next(each for each in snapshot.clusters if each.name == group.cluster)
        listeners += [_bytes(one, each.host) for each in group.endpoints if one.headless]
    with real_envoy(folder, {"clusters": made, "listeners": listeners}) as ports:
        yield ports


@contextmanager
def serving(
    folder: Path,
    snapshot: Snapshot,
    ways: Mapping[str, DownstreamTls],
    identity: Identity,
    held: Mapping[str, SecretMaterial] | None = None,
) -> Iterator[dict[str, int]]:
    """An Envoy that ends TLS in several ways, each at a port of its name, and leads to the first cluster."""
    servers = tuple(Listener(name, 0, Direction.INBOUND, (FilterChain(name, tls=tls),)) for name, tls in ways.items())
    snapshot = attrs.evolve(snapshot, listeners=servers)
    made = clusters_of(snapshot, folder, identity, held)
    listeners: list[dict[str, Any]] = []
    peers = accepted_identities(identity)
    for name, tls in ways.items():
        forwards = {"forward_client_cert_details": "SANITIZE_SET", "set_current_client_cert_details": {"uri": True}}
        one = http_listener(name, [_everything(made[0]["name"])], **forwards)
        one["filter_chains"][0]["transport_socket"] = downstream_socket(tls, Files(str(folder)), peers)  # type: ignore[index]
        one["filter_chains"][0]["filters"][:0] = revoked_certificate_filters(peers)  # type: ignore[index]
        listeners.append(one)
    with real_envoy(folder, {"clusters": made, "listeners": listeners}) as ports:
        yield ports


def _everything(name: str) -> Json:
    return {"match": {"prefix": "/"}, "route": {"cluster": name, "timeout": "0s"}}


def _bytes(cluster: Cluster, address: str = "") -> dict[str, Any]:
    name = f"tcp {cluster.name} {address}".strip()
    made = tcp_listener(name, cluster.name, **workload_metadata_match(cluster, address))
    made["filter_chains"][0]["filters"].insert(0, opaque_alpn())
    return made
