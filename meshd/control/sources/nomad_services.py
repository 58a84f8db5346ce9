"""Reads the responses of Nomad's service API, and converts them to resources. Pure.

Source: Nomad's HTTP API: ``/v1/services``, ``/v1/service/NAME`` and ``/v1/client/allocation/ID/checks``.

Nomad's registry stores no metadata, so tags of the form ``KEY=VALUE`` have this role. It also lists instances whose
checks fail. Only the client that runs an allocation knows the results of its checks.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.config.validation import fields
from meshd.control.sources.instances import (
    LONG_POLLS_KEY,
    MAX_INSTANCES,
    MAX_SERVICES,
    Instance,
    expect_type,
    get_member,
)
from meshd.errors import ConfigError
from meshd.text import parse_json

DEFAULT_NAMESPACE: Final = "default"
UNCHECKED: Final = "Nomad's checks have not been read yet"
_TAG: Final = re.compile(r"([^=|]+)[=|](.*)", re.DOTALL)


@attrs.frozen(order=True)
class ServiceName:
    """A service in a namespace of Nomad."""

    namespace: str
    name: str

    @property
    def key(self) -> str:
        """An unambiguous text. The name of a namespace has no slash."""
        return f"{self.namespace}/{self.name}"

    @classmethod
    def of_key(cls, key: str) -> ServiceName:
        namespace, _, name = key.partition("/")
        return cls(namespace, name)

    def __str__(self) -> str:
        return self.name if self.namespace == DEFAULT_NAMESPACE else f"{self.name}.{self.namespace}"


@attrs.frozen(order=True)
class Allocation:
    """A running task group of a job."""

    namespace: str
    id: str


@attrs.frozen
class ServiceRegistration:
    """An instance without its health, and where to ask for that."""

    service: ServiceName
    allocation: Allocation
    instance: Instance


Checks = Mapping[str, str]
"""The problem of each service of an allocation that has checks; "" if all its checks succeed."""


def read_names(body: bytes) -> frozenset[ServiceName]:
    """Return the services of all namespaces in a response.

    Raises:
        ConfigError: the response is not a list of services, or too long.
    """
    names = frozenset(
        ServiceName(get_member(namespace, "Namespace", str), get_member(service, "ServiceName", str))
        for namespace in _expect_objects(parse_json(body), "namespaces")
        for service in _expect_objects(namespace.get("Services"), "services")
    )
    if len(names) > MAX_SERVICES:
        raise ConfigError(f"the registry has {len(names)} services; the limit is {MAX_SERVICES}")
    return names


def read_key_ids(body: bytes) -> tuple[str, ...]:
    """Return the IDs of the keys with which a cluster signs workload identities.

    Raises:
        ConfigError: the response is not a JSON Web Key Set.
    """
    keys = expect_type(dict, parse_json(body), "a key set").get("keys")
    return tuple(sorted(get_member(each, "kid", str) for each in _expect_objects(keys, "keys")))


def read_registrations(service: ServiceName, body: bytes) -> tuple[ServiceRegistration, ...]:
    """Return the instances of a service.

    Raises:
        ConfigError: the response is not a list of instances, or too long.
    """
    entries = _expect_objects(parse_json(body), "instances")
    if len(entries) > MAX_INSTANCES:
        raise ConfigError(f"a service has {len(entries)} instances; the limit is {MAX_INSTANCES}")
    return tuple(sorted((_parse_registration(service, each) for each in entries), key=lambda each: each.instance.id))


def read_checks(body: bytes) -> Checks:
    """Return the results of an allocation's checks.

    Raises:
        ConfigError: the response is not a map of results.
    """
    results = parse_json(body)
    checks: dict[str, str] = {}
    for check in _expect_objects(list(expect_type(dict, results or {}, "a map of checks").values()), "checks"):
        service, status = get_member(check, "Service", str), get_member(check, "Status", str)
        problem = f"Nomad's check {get_member(check, 'Check', str)!r:.200} has the status {status:.20}"
        checks[service] = checks.get(service) or ("" if status == "success" else problem)
    return checks


def with_health(registration: ServiceRegistration, checks: Checks | None) -> Instance:
    """Return the instance with the results of its checks; None: they are not known yet."""
    problem = UNCHECKED if checks is None else checks.get(registration.service.name, "")
    return attrs.evolve(registration.instance, problem=problem) if problem else registration.instance


def _expect_objects(value: Any, noun: str) -> list[Mapping[str, Any]]:
    # Go encodes some empty lists as null.
    items = expect_type(list, [] if value is None else value, f"a list of {noun}")
    return [expect_type(dict, each, f"{noun} to be objects") for each in items]


def _parse_registration(service: ServiceName, entry: Mapping[str, Any]) -> ServiceRegistration:
    allocation, port = get_member(entry, "AllocID", str), get_member(entry, "Port", int)
    instance = Instance(
        service=str(service),
        id=f"{service}-{allocation}-{port}",
        node=get_member(entry, "NodeID", str)[:8],
        address=get_member(entry, "Address", str),
        port=port,
        datacenter=get_member(entry, "Datacenter", str),
        meta=tuple(sorted(dict(_labels(get_member(entry, "Tags", list))).items())),
    )
    return ServiceRegistration(service, Allocation(service.namespace, allocation), instance)


def _labels(tags: Iterable[Any]) -> Iterator[tuple[str, str]]:
    """Yield the valid labels, and the long polls. Other programs, such as Traefik, keep their settings in tags, too."""
    for tag in tags:
        match = _TAG.fullmatch(expect_type(str, tag, "a tag"))
        if match and (match[1] == LONG_POLLS_KEY or not any(fields.check_labels({match[1]: match[2]}, ()))):
            yield match[1], match[2]
