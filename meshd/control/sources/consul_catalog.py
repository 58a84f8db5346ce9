"""Reads the responses of Consul's catalog API, and converts services and instances to ServiceEntry and WorkloadEntry resources. Pure.

Depending on the release, fields without a value are null, empty or missing. Numbers and texts have the same type in
all releases.

Source: "Blocking Queries" of Consul's HTTP API documentation. A response contains the index of its state; a request
with this index waits for the next state. The index may decrease when servers return with older data. It may also be
0, and a request with 0 would not wait.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import attrs

from meshd.config.yaml.document import Document
from meshd.control.sources.instances import (
    CONSUL,
    MAX_INSTANCES,
    MAX_SERVICES,
    NAMED_PORT,
    PROTOCOL,
    Instance,
    expect_type,
    get_member,
    service_documents,
)
from meshd.errors import ConfigError
from meshd.grouping import grouped
from meshd.text import parse_json
from meshd.units import SECONDS

CONSUL_SERVICE: Final = "consul"
"""The Consul servers themselves. Their port is not for other clients."""

CONSISTENT: Final = "consistent"
"""A server that was just started, or has become the leader, responds to such a query only when its data is complete.
Other servers respond immediately ("Consistency Modes")."""
QUERY_WAIT: Final = 4 * SECONDS
"""How long a query may wait. Its response is the proof that Consul works (``net/clients/liveness.py``)."""


def read_names(body: bytes) -> tuple[str, ...]:
    """Return the sorted names of the services in a catalog.

    Raises:
        ConfigError: the response is not a catalog, or too large.
    """
    names = expect_type(dict, parse_json(body), "a map of services")
    if len(names) > MAX_SERVICES:
        raise ConfigError(f"the catalog has {len(names)} services; the limit is {MAX_SERVICES}")
    return tuple(sorted(names))


def read_instances(body: bytes) -> tuple[Instance, ...]:
    """Return all instances of a service, including unhealthy ones.

    Raises:
        ConfigError: the response is not a list of instances, or too long.
    """
    entries = expect_type(list, parse_json(body), "a list of instances")
    if len(entries) > MAX_INSTANCES:
        raise ConfigError(f"a service has {len(entries)} instances; the limit is {MAX_INSTANCES}")
    instances = (_parse_instance(expect_type(dict, each, "an instance")) for each in entries)
    return tuple(sorted(instances, key=lambda each: (each.node, each.id)))


def read_node_ids(body: bytes) -> tuple[str, ...]:
    """Return the IDs of the nodes with the instances of a service. A node with a new data directory has a new ID.

    Raises:
        ConfigError: the response is not a list of instances.
    """
    ids = set()
    for entry in expect_type(list, parse_json(body), "a list of instances"):
        node = get_member(expect_type(dict, entry, "an instance"), "Node", dict)
        ids.add(get_member(node, "ID", str) or get_member(node, "Node", str))
    return tuple(sorted(ids))


class Check(NamedTuple):
    """A health check. ``service`` is "" for a check of a node."""

    service: str
    node: str
    id: str


def read_checks(body: bytes) -> frozenset[Check]:
    """Return the checks of a list.

    Raises:
        ConfigError: the response is not a list of checks.
    """
    checks = (expect_type(dict, each, "a check") for each in expect_type(list, parse_json(body), "a list of checks"))
    return frozenset(
        Check(*(get_member(each, name, str) for name in ("ServiceName", "Node", "CheckID"))) for each in checks
    )


def add_hidden(instances: tuple[Instance, ...], previous: tuple[Instance, ...]) -> tuple[Instance, ...]:
    """Return the instances of an incomplete response, and the known ones that it leaves out."""
    listed = {(each.node, each.id) for each in instances}
    hidden = (each for each in previous if (each.node, each.id) not in listed)
    return tuple(sorted((*instances, *hidden), key=lambda each: (each.node, each.id)))


def _parse_instance(entry: Mapping[str, Any]) -> Instance:
    node, service = get_member(entry, "Node", dict), get_member(entry, "Service", dict)
    checks = [expect_type(dict, each, "a check") for each in get_member(entry, "Checks", list)]
    states = {get_member(each, "Status", str) for each in checks}
    critical = [each for each in checks if get_member(each, "Status", str) == "critical"]
    weights = get_member(service, "Weights", dict)
    ports = [expect_type(dict, each, "a port") for each in get_member(service, "Ports", list)]
    default_port = next((get_member(each, "Port", int) for each in ports if get_member(each, "Default", bool)), 0)
    return Instance(
        service=get_member(service, "Service", str),
        id=get_member(service, "ID", str),
        node=get_member(node, "Node", str),
        address=get_member(service, "Address", str) or get_member(node, "Address", str),
        port=get_member(service, "Port", int) or default_port,
        datacenter=get_member(node, "Datacenter", str),
        tags=tuple(expect_type(str, each, "a tag") for each in get_member(service, "Tags", list)),
        meta=tuple(
            sorted((key, expect_type(str, each, "text")) for key, each in get_member(service, "Meta", dict).items())
        ),
        weight=max(1, get_member(weights, "Warning" if "warning" in states else "Passing", int)),
        kind=get_member(service, "Kind", str),
        problem=_check_problem(critical[0]) if critical else "",
        named_ports=tuple((get_member(each, "Name", str), get_member(each, "Port", int)) for each in ports),
    )


def _check_problem(check: Mapping[str, Any]) -> str:
    name = get_member(check, "Name", str) or get_member(check, "CheckID", str)
    return f"Consul's check {name!r:.200} is critical"


def documents_of(place: str, instances: tuple[Instance, ...]) -> tuple[Document, ...]:
    """Return the resources of one service, and of its named ports.

    Args:
        place: The catalog's location for messages: the beginning of every resource's origin.
        instances: All instances of the service. Without instances nothing is known about the service, so there are no
            resources.
    """
    applications = [each for each in instances if not each.kind and each.service != CONSUL_SERVICE]
    by_port = grouped(
        (name.lower(), _at_port(each, name.lower(), port)) for each in applications for name, port in each.named_ports
    )
    services = (applications, *by_port.values())
    return tuple(document for each in services for document in service_documents(CONSUL, place, each))


def _at_port(instance: Instance, name: str, port: int) -> Instance:
    """Return a named port as the instance of another service."""
    meta = tuple(each for each in instance.meta if each[0] != PROTOCOL or port == instance.port)
    suffix = NAMED_PORT + name
    return attrs.evolve(instance, service=instance.service + suffix, id=instance.id + suffix, port=port, meta=meta)


@attrs.frozen
class Index:
    """The index state of one query.

    ``next_index`` is the index for the next request: 0 does not wait. ``seen`` is that of the last response.
    """

    next_index: int = 0
    seen: int = 0

    @property
    def query(self) -> str:
        """The parameters for the URL."""
        return f"index={self.next_index}&wait={QUERY_WAIT:.0f}s" if self.next_index else CONSISTENT

    def after(self, header: str) -> Index:
        """Return the state after a response with this value of ``X-Consul-Index``."""
        number = int(header) if header.isascii() and header.isdigit() and len(header) <= 20 else 0
        # A query with the index 1 always waits, even if the content does not exist yet.
        return Index(max(1, number), max(1, number))

    def reset(self) -> Index:
        """Return the state after a failure.

        The next server may have older data, and would otherwise wait until it has reached the index.
        """
        return Index(0, self.seen)
