"""Patches of clusters. Pure. Source: Istio's ``cluster_patch.go``."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping

from meshd.envoy.filters.counters import COUNTER_PREFIX
from meshd.envoy.filters.forward_proxy import CLUSTER_SUFFIX
from meshd.envoy.patches.attempt import MERGES, PatchAttempt, value_of
from meshd.envoy.patches.merge import merge, merge_extension
from meshd.envoy.resources import encode_resource
from meshd.envoy.values import Json, get, key_of
from meshd.protocol.snapshot.envoy import ClusterCondition, EnvoyPatch
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import HTTP1_SUFFIX, parse_cluster_name, without_rollout
from meshd.protocol.snapshot.root import ServedPort


def patch_clusters(
    clusters: Mapping[str, bytes], served: Iterable[ServedPort], outbound: Direction, attempt: PatchAttempt
) -> dict[str, bytes]:
    """The changed clusters. ``outbound`` is the direction of those for other workloads."""
    services: dict[str, set[str]] = {}
    for each in served:
        services.setdefault(each.cluster, set()).add(each.service)
    directions = (outbound, Direction.INBOUND)
    active = {each: attempt.active("CLUSTER", each) for each in directions}
    closing = {each: attempt.closing(("CLUSTER",), each) for each in directions}
    result: dict[str, bytes] = {}
    for name, body in clusters.items():
        if name.startswith(COUNTER_PREFIX):
            # A patch for all clusters must not disable a RateLimit.
            result[name] = body
            continue
        direction = Direction.INBOUND if name.lower().startswith("inbound") else outbound
        original = name.removesuffix(HTTP1_SUFFIX)
        selected = [
            each
            for each in (*closing[direction], *active[direction])
            if each.operation != "ADD"
            and _matches(each.cluster, original.removesuffix(CLUSTER_SUFFIX), services.get(original, set()))
        ]
        # Envoy answers requests for a missing cluster with 503.
        if any(each.operation == "REMOVE" or each.resource in attempt.failed for each in selected):
            continue
        result[name] = _merge_patches(body, selected, attempt) if selected else body
    for value in attempt.added("CLUSTER", outbound):
        # As in Istio, the first cluster with a name is used.
        result.setdefault(str(value.get("name", "")), encode_resource("clusters", value))
    return result


def _matches(condition: ClusterCondition, name: str, services: set[str]) -> bool:
    if condition.name:
        return condition.name in {name, without_rollout(name)}
    parsed = parse_cluster_name(name)
    if parsed is None:
        return condition == ClusterCondition()
    return (
        condition.service in {"", parsed.host, *services}
        and (condition.subset in {"", parsed.subset} or f"|{condition.subset}|" in without_rollout(name))
        and str(condition.port) in {"0", parsed.port}
    )


def _merge_patches(body: bytes, patches: Iterable[EnvoyPatch], attempt: PatchAttempt) -> bytes:
    cluster: Json = json.loads(body)
    for patch in patches:
        if patch.operation not in MERGES:
            continue
        value = value_of(patch)
        socket = get(value, "transport_socket")
        if isinstance(socket, dict):
            matches = get(cluster, "transport_socket_matches") or ()
            sockets = [get(each, "transport_socket") for each in (*matches, cluster)]
            merged = [
                merge_extension(each, get(value_of(patch), "transport_socket"))
                for each in sockets
                if isinstance(each, dict) and each.get("name") == socket.get("name")
            ]
            del value[key_of(value, "transport_socket")]
            # As in Istio, a cluster with one socket for each type of endpoints gets no other socket.
            attempt.record(patch, f"the transport socket {socket.get('name')}", found=any(merged) or not matches)
            if not any(merged) and not matches:
                cluster["transport_socket"] = socket
        merge(cluster, value, replace_lists=patch.operation != "MERGE")
    return encode_resource("clusters", cluster)
