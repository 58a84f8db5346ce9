"""Refuses a resource whose compiled form would stall the control plane, or exceed the limits of proxies. Pure.

The compiler multiplies lists: each host gets each port, and each match gets a copy of its rule. So a small resource
can be expensive. ``protocol/snapshot/sizes.py`` limits what several resources become together.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.config.kinds.problems import Problem, error
from meshd.config.yaml.document import Document
from meshd.units import MIB


@attrs.frozen
class ResourceLimits:
    """The limits of one resource. At a limit, its compilation takes one to three seconds."""

    size: int = 12 * MIB
    """The size of `spec`. A routing rule is copied for each of its matches, so each copy counts. The next limit
    names further copies."""
    routes: int = 20_000
    """The number of matches in all routing rules. It is multiplied by the hosts of a VirtualService for sidecars, and
    by the parents and the hostnames of an HTTPRoute or a GRPCRoute."""
    clusters: int = 2_048
    """The number of a service's hosts or addresses, multiplied by the number of its ports. The same limit applies to
    the subsets of a DestinationRule."""
    endpoints: int = 65_536
    """The number of a ServiceEntry's endpoints, multiplied by the numbers of its hosts and ports."""
    ports: int = 256
    """The different addresses and ports of a Gateway."""


LIMITS: Final = ResourceLimits()
_ESCAPE_SIZE: Final = 5
"""The additional bytes that JSON needs for a character outside of ASCII."""
_RULE_FIELDS: Final = {
    "VirtualService": (("http", "match"), ("tls", "match"), ("tcp", "match")),
    "HTTPRoute": (("rules", "matches"),),
    "GRPCRoute": (("rules", "matches"),),
}

_Cost = tuple[str, str, int, int]
"""A field of ``spec`` or "", the description of an amount, the amount, and its limit."""


def check_cost(document: Document, value: Mapping[str, Any]) -> Iterator[Problem]:
    """The first limit that a readable resource exceeds. ``value`` is its plain data."""
    spec = value.get("spec")
    for field, description, amount, limit in _costs(document.kind, spec) if isinstance(spec, dict) else ():
        if amount > limit:
            message = f"{description.format(f'{amount:,}')}; the limit is {limit:,}: make the resource smaller"
            yield error(("spec", field) if field else ("spec",), message, at_value=False)
            return


def _costs(kind: str, spec: Mapping[str, Any]) -> Iterator[_Cost]:
    if kind in {"ServiceEntry", "Service"}:
        ports, hosts = _count(spec, "ports"), _count(spec, "hosts")
        yield "ports", "hosts times ports is {}", hosts * ports, LIMITS.clusters
        yield "ports", "addresses times ports is {}", _count(spec, "addresses") * ports, LIMITS.clusters
        endpoints = hosts * ports * _count(spec, "endpoints")
        yield "endpoints", "hosts times ports times endpoints is {}", endpoints, LIMITS.endpoints
    elif kind == "DestinationRule":
        yield "subsets", "there are {} subsets", _count(spec, "subsets"), LIMITS.clusters
    elif kind == "Gateway":
        servers = (each for each in _objects(spec, "servers") if isinstance(each.get("port"), dict))
        addresses = {(str(each.get("bind")), str(each["port"].get("number"))) for each in servers}
        yield "servers", "the servers have {} different ports", len(addresses), LIMITS.ports
    for field, match in _RULE_FIELDS.get(kind, ()):
        copies = _copies(kind, spec)
        rules = _objects(spec, field)
        routes = sum(_count(rule, match) for rule in rules)
        yield field, "the matches expand to {} routes across all hosts", copies * routes, LIMITS.routes
        size = sum(_size(rule.get(match)) + _count(rule, match) * _size({**rule, match: None}) for rule in rules)
        yield field, "each match and host gets a copy of its rule, which needs {} bytes", copies * size, LIMITS.size
    yield "", "this has {} bytes", _size(spec), LIMITS.size


def _copies(kind: str, spec: Mapping[str, Any]) -> int:
    """How many hosts get their own copy of the routing rules."""
    if kind == "VirtualService":
        # At a gateway, the hosts of a VirtualService share their routes.
        return _count(spec, "hosts") if "mesh" in (spec.get("gateways") or ("mesh",)) else 1
    parents, hostnames = _objects(spec, "parentRefs"), _count(spec, "hostnames")
    # Sidecars ignore the hostnames.
    return sum(1 if each.get("kind") in ("Service", "ServiceEntry") else hostnames for each in parents or [{}])


def _objects(parent: Mapping[str, Any], field: str) -> list[dict[str, Any]]:
    items = parent.get(field)
    return [each for each in items if isinstance(each, dict)] if isinstance(items, list) else []


def _count(parent: Mapping[str, Any], field: str) -> int:
    """The length of a list as a factor: at least 1."""
    items = parent.get(field)
    return len(items) if isinstance(items, list) and items else 1


def _size(value: object) -> int:
    """An estimate of the bytes as JSON. With YAML aliases, the real text could be too long to create."""
    if type(value) is str:
        escapes = 0 if value.isascii() else len(value) - len(value.encode("ascii", "ignore"))
        return len(value) + _ESCAPE_SIZE * escapes + len('"",')
    if type(value) is dict:
        return sum(map(_size, value)) + sum(map(_size, value.values()))
    return sum(map(_size, value)) if type(value) is list else len("null")
