"""The endpoints of a cluster as a ClusterLoadAssignment, and the subsets of headless services. Pure.

Clients of a headless service may need one certain workload, because another workload may have other data. Therefore
each endpoint is a subset of its cluster, by its name (``db-0`` of ``db-0.db``) and by its address. A filter reads the
name or address from requests, and filter chains for a workload's address contain that address. Requests and connections that
name no workload use any endpoint.

Source of field numbers: ``api/envoy/config/endpoint/v3`` and ``api/envoy/config/core/v3`` in Envoy's repository.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from meshd.envoy.networks import internal_address
from meshd.envoy.values import Json, extension, non_empty
from meshd.net.protobuf import field, integer_field, struct
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, EndpointGroup, Zones
from meshd.protocol.snapshot.instances import instance_server_name
from meshd.protocol.snapshot.zones import zone_shares

LB_METADATA_KEY: Final = "envoy.lb"
"""The metadata by which Envoy selects a subset."""
WORKLOAD, ADDRESS = "workload", "address"
_ADDRESS_REGEX: Final = r"^([0-9.]+)(?::[0-9]+)?$|^\[([0-9a-f:.]+)\](?::[0-9]+)?$|^.*$"


def subsets(cluster: Cluster) -> Json:
    """The subset settings of a cluster, {} if clients do not distinguish its endpoints."""
    if not cluster.headless:
        return {}
    return {
        "lb_subset_config": {
            "fallback_policy": "ANY_ENDPOINT",
            "subset_selectors": [
                # No other workload may replace one that the client selected by name.
                {"keys": [WORKLOAD], "fallback_policy": "NO_FALLBACK"},
                {"keys": [ADDRESS], "fallback_policy": "ANY_ENDPOINT"},
            ],
        }
    }


def endpoint_metadata(cluster: Cluster, endpoint: Endpoint) -> Json:
    """The metadata of an endpoint."""
    values = {}
    if cluster.headless and endpoint.is_addressable:
        values[ADDRESS] = endpoint.host
    if cluster.headless and endpoint.hostname:
        values[WORKLOAD] = endpoint.hostname
    if endpoint.via is not None or endpoint.address_scope:
        # Callers in all networks must choose the same instance for a hash.
        values["hash_key"] = endpoint.name
    return {LB_METADATA_KEY: values} if values else {}


def workload_metadata_match(cluster: Cluster, address: str) -> Json:
    """The metadata match of a TCP proxy for connections to a workload's address."""
    if not cluster.headless or not address:
        return {}
    return {"metadata_match": {"filter_metadata": {LB_METADATA_KEY: {ADDRESS: address}}}}


def request_filters(clusters: Iterable[Cluster], *, by_address: bool = True) -> list[Json]:
    """The filter that finds the selected workload of a request, for connection managers with routes to such clusters.

    ``by_address`` is False for a gateway, where an address in the host is that of the gateway itself.
    """
    services = sorted({each.service.lower() for each in clusters if each.headless and each.service})
    if not services:
        return []
    rules = [_host_rule(WORKLOAD, workload_host_regex(services), r"\1")]
    if by_address:
        rules.append(_host_rule(ADDRESS, _ADDRESS_REGEX, r"\1\2"))
    kind = "envoy.extensions.filters.http.header_to_metadata.v3.Config"
    return [extension("envoy.filters.http.header_to_metadata", kind, request_rules=rules)]


def _host_rule(key: str, regex: str, groups: str) -> Json:
    """Copies groups of an expression from the host of a request to the metadata, unless it is empty."""
    rewrite = {"pattern": {"regex": regex}, "substitution": groups}
    found = {"metadata_namespace": LB_METADATA_KEY, "key": key, "regex_value_rewrite": rewrite}
    return {"header": ":authority", "on_header_present": found}


def workload_host_regex(services: Iterable[str]) -> str:
    """An expression for all hosts of requests.

    Its group is the workload's name, and is empty if there is none.
    """
    names = "|".join(map(_service_names, services))
    port = r"\.?(?::[0-9]+)?"
    return rf"^(?:{names}){port}$|^([^.:]+)\.(?:{names}){port}$|^.*$"


def _service_names(service: str) -> str:
    """The name of a service in all its forms: ``db``, ``db.default``, ..."""
    first, *rest = map(re.escape, service.split("."))
    return first + "".join(rf"(?:\.{each}" for each in rest) + ")?" * len(rest)


SOCKET_MATCH_KEY: Final = "envoy.transport_socket_match"
"""The metadata by which Envoy selects an endpoint's transport socket."""
MTLS_MATCH: Final = {"tlsMode": "istio"}
"""The value for endpoints with the mesh's mutual TLS."""
UNKNOWN_IDENTITY_MATCH: Final = MTLS_MATCH | {"identity": "unknown"}
"""The value for those among them whose SPIFFE ID is unknown."""


def load_assignment(cluster: Cluster, group: EndpointGroup) -> Json:
    """A ``ClusterLoadAssignment``."""
    by_priority: dict[int, dict[str, list[Endpoint]]] = {}
    for each in group.endpoints:
        # Envoy cannot keep an endpoint only for the calls to its own name.
        if not each.unready:
            by_priority.setdefault(each.priority, {}).setdefault(each.locality, []).append(each)
    localities = []
    # Envoy requires priorities without gaps.
    for priority, level in enumerate(sorted(by_priority)):
        weights = _locality_weights(by_priority[level], cluster.zones if not priority else None)
        for locality, endpoints in sorted(by_priority[level].items()):
            # The weight of a locality cannot be divided.
            parts = [endpoints] if weights.get(locality) else _split_by_members(endpoints)
            localities += [_locality(cluster, priority, locality, part, weights) for part in parts]
    return {"cluster_name": cluster.name, "endpoints": localities}


def _split_by_members(endpoints: Iterable[Endpoint]) -> list[list[Endpoint]]:
    """Local endpoints must keep their connections when those to another network are renewed."""
    parts: dict[str, list[Endpoint]] = {}
    for endpoint in endpoints:
        parts.setdefault(endpoint.members, []).append(endpoint)
    return list(parts.values())


def weighs_localities(cluster: Cluster, group: EndpointGroup | None) -> bool:
    """Whether localities have their own weights, instead of each endpoint."""
    return cluster.zones is not None or (group is not None and any(each.locality_weight for each in group.endpoints))


def _locality_weights(localities: Mapping[str, list[Endpoint]], zones: Zones | None) -> Mapping[str, int]:
    """The share of each locality of one priority.

    Envoy can only compare zones with the endpoints of the caller's own service, which it would have to load. So the
    shares are computed here, as if all endpoints were healthy. Envoy reduces the share of a zone if its healthy
    endpoints cannot carry it.
    """
    configured = {locality: endpoints[0].locality_weight for locality, endpoints in localities.items()}
    if zones is None:
        return configured
    shares = zone_shares(zones, {locality: len(endpoints) for locality, endpoints in localities.items()})
    if shares is not None:
        return shares
    return {locality: sum(max(1, each.weight) for each in endpoints) for locality, endpoints in localities.items()}


def _locality(
    cluster: Cluster, priority: int, locality: str, endpoints: Sequence[Endpoint], weights: Mapping[str, int]
) -> Json:
    region, zone, subzone, *_ = (*locality.split("/"), "", "")
    # Envoy drains the connections of an endpoint whose locality changes (``updateDynamicHostList``).
    subzone += "".join(sorted({f"#{endpoint.members}" for endpoint in endpoints if endpoint.members}))
    return non_empty(
        lb_endpoints=[_endpoint(cluster, each) for each in endpoints],
        locality={"region": region, "zone": zone, "sub_zone": subzone} if locality or subzone else None,
        priority=priority,
        load_balancing_weight=weights.get(locality),
    )


def _endpoint(cluster: Cluster, endpoint: Endpoint) -> Json:
    metadata = endpoint_metadata(cluster, endpoint)
    if cluster.uses_mesh_mtls(endpoint):
        known = endpoint.identity or (cluster.tls is not None and cluster.tls.subject_alt_names)
        metadata[SOCKET_MATCH_KEY] = MTLS_MATCH if known else UNKNOWN_IDENTITY_MATCH
    weight = endpoint.weight if endpoint.weight > 1 else 0
    return non_empty(
        endpoint=_destination(cluster, endpoint),
        load_balancing_weight=weight,
        metadata=non_empty(filter_metadata=metadata),
    )


def _destination(cluster: Cluster, endpoint: Endpoint) -> Json:
    if endpoint.via is not None:
        local_name = "" if cluster.tls is None else cluster.tls.sni
        server_name = instance_server_name(endpoint.host, endpoint.port, local_name)
        return {"address": internal_address(endpoint, endpoint.via), "hostname": server_name}
    return {"address": {"socket_address": {"address": endpoint.host, "port_value": endpoint.port}}}


def address_text(address: Json) -> str:
    """The ``Address`` of an endpoint as text; "" for a pipe."""
    if internal := address.get("envoy_internal_address"):
        return str(internal.get("endpoint_id", ""))
    if socket := address.get("socket_address"):
        return Endpoint(socket["address"], socket["port_value"]).name
    return ""


Writer = Callable[[int, Any], bytes]
"""Encodes a field from its number and its JSON value."""


def _encode_text(number: int, value: str) -> bytes:
    return field(number, value.encode())


def _encode_uint32_value(number: int, value: int) -> bytes:
    return field(number, integer_field(1, value))


def _encode_struct_map(number: int, value: Mapping[str, Mapping[str, Any]]) -> bytes:
    return b"".join([field(number, field(1, name.encode()) + field(2, struct(each))) for name, each in value.items()])


def _message_writer(members: Mapping[str, tuple[int, Writer]]) -> Writer:
    return lambda number, value: field(number, _encode_members(members, value))


def _repeated_writer(write_item: Writer) -> Writer:
    return lambda number, values: b"".join([write_item(number, each) for each in values])


def _encode_members(members: Mapping[str, tuple[int, Writer]], value: Mapping[str, Any]) -> bytes:
    # An unknown field is a bug, and a test finds it. Otherwise the field would be lost silently.
    return b"".join([members[name][1](members[name][0], each) for name, each in value.items()])


_SOCKET: Final = _message_writer({"address": (2, _encode_text), "port_value": (3, integer_field)})
_INTERNAL: Final = _message_writer({"server_listener_name": (1, _encode_text), "endpoint_id": (2, _encode_text)})
_ENDPOINT: Final = _message_writer(
    {
        "address": (1, _message_writer({"socket_address": (1, _SOCKET), "envoy_internal_address": (3, _INTERNAL)})),
        "hostname": (3, _encode_text),
    }
)
_HOST: Final = _message_writer(
    {
        "endpoint": (1, _ENDPOINT),
        "metadata": (3, _message_writer({"filter_metadata": (1, _encode_struct_map)})),
        "load_balancing_weight": (4, _encode_uint32_value),
    }
)
_LOCALITY: Final = _message_writer(
    {
        "locality": (
            1,
            _message_writer({"region": (1, _encode_text), "zone": (2, _encode_text), "sub_zone": (3, _encode_text)}),
        ),
        "lb_endpoints": (2, _repeated_writer(_HOST)),
        "load_balancing_weight": (3, _encode_uint32_value),
        "priority": (5, integer_field),
    }
)
_ASSIGNMENT: Final = {"cluster_name": (1, _encode_text), "endpoints": (2, _repeated_writer(_LOCALITY))}


def encode_load_assignment(value: Json) -> bytes:
    """A ``ClusterLoadAssignment``."""
    return _encode_members(_ASSIGNMENT, value)
