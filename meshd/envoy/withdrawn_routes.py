"""The route tables between two configurations that also differ in their policies. Pure.

Envoy gets routes and filters separately. A new route needs its policy first, but a removed route must be gone before its
policy. So a change with both has three steps: these tables, then the new filters, and then the new tables.

These tables run with the old filters and with the new ones. So they serve a request only if both the old and the new
table serve it, and they send it where the old table does.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final

from meshd.envoy.resources import Resource, discovery_response, encode_resource
from meshd.envoy.routes.hosts import domains_of, path_match
from meshd.envoy.values import Json, non_empty, regex_matcher

MAX_ROUTES: Final = 5000
"""A host whose combined routes would be more than this responds with 503 until the change is complete."""

_BODY_LIMIT: Final = "max_direct_response_body_size_bytes"
_EVERY_REQUEST: Final = path_match(None)
_UNAVAILABLE: Final = {"match": _EVERY_REQUEST, "direct_response": {"status": 503}}
_CONDITIONS: Final = ("headers", "query_parameters", "dynamic_metadata")


def without_withdrawn_routes(old: Resource, new: Resource) -> Resource:
    """The old table without the requests that the new one no longer serves."""
    (old_table,), (new_table,) = (json.loads(each.body)["resources"] for each in (old, new))
    old_hosts, new_hosts = _by_domain(old_table), _by_domain(new_table)
    hosts: dict[tuple[int, int], Json] = {}
    for domain in old_hosts | new_hosts:
        old_host, new_host = _find_host(domain, old_hosts), _find_host(domain, new_hosts)
        if old_host is None or new_host is None:
            continue
        pair = (id(old_host), id(new_host))
        if pair not in hosts:
            hosts[pair] = _common_host(old_host, new_host) | {"domains": []}
        hosts[pair]["domains"].append(domain)
    body_limit = max(each.get(_BODY_LIMIT, 0) for each in (old_table, new_table))
    table = old_table | {"virtual_hosts": [*hosts.values()]} | non_empty(**{_BODY_LIMIT: body_limit})
    return discovery_response("routes", [encode_resource("routes", table)])


def _by_domain(table: Json) -> dict[str, Json]:
    return {domain: host for host in table.get("virtual_hosts", ()) for domain in domains_of(host)}


def _find_host(domain: str, hosts: Mapping[str, Json]) -> Json | None:
    """The host that Envoy chooses: by the exact name, else by the longest suffix, else by the longest prefix."""
    if domain in hosts:
        return hosts[domain]
    suffixes = (f"*{domain[start:]}" for start in range(1, len(domain)))
    prefixes = (f"{domain[:end]}*" for end in reversed(range(len(domain))))
    return next((hosts[each] for each in (*suffixes, *prefixes) if each in hosts), None)


def _common_host(old: Json, new: Json) -> Json:
    old_routes, new_routes = old.get("routes", []), new.get("routes", [])
    try:
        if _withdraws_nothing(old_routes, new_routes):
            return old
        routes = [*islice(_common_routes(old_routes, new_routes), MAX_ROUTES + 1)]
    except (AttributeError, KeyError, TypeError):
        # A patch can put a value of any type into a route. Envoy then rejects its table.
        routes = [_UNAVAILABLE]
    return old | {"routes": routes if len(routes) <= MAX_ROUTES else [_UNAVAILABLE]}


def _withdraws_nothing(old: list[Json], new: list[Json]) -> bool:
    """Whether the new routes have the matches of the old ones, and at most add routes that serve requests."""
    known = {_match_key(each) for each in old}
    remaining = [each for each in new if _match_key(each) in known or not _serves(each)]
    return [*map(_summary, remaining)] == [*map(_summary, old)]


def _common_routes(old: list[Json], new: list[Json]) -> Iterator[Json]:
    """The new routes, with each one that serves requests replaced by the old routes for these requests."""
    reachable: dict[str, Json] = {}
    for route in old:
        reachable.setdefault(_match_key(route), route)
    for route in new:
        key = _match_key(route)
        if _serves(route):
            yield from _old_routes_for(route, reachable)
        else:
            yield route
        reachable.pop(key, None)


def _old_routes_for(new: Json, old: Mapping[str, Json]) -> Iterator[Json]:
    own_key = _match_key(new)
    for key, route in old.items():
        if key == own_key:
            yield route
            return
        yield route | {"match": _narrowed(route.get("match", {}), new.get("match", {}))}


def _narrowed(match: Json, other: Json) -> Json:
    """A match for the requests that both cover. It keeps the path of the first, which a rewrite depends on."""
    if other == _EVERY_REQUEST:
        return match
    conditions = {name: [*match.get(name, ()), *other.get(name, ())] for name in _CONDITIONS}
    conditions["headers"].append(_path_condition(other))
    return match | non_empty(**conditions)


def _path_condition(match: Json) -> Json:
    """The path of a match as a condition on a header, which also contains the query."""
    ignore_case = match.get("case_sensitive") is False
    if "prefix" in match:
        pattern = rf"{re.escape(match['prefix'])}\C*"
    elif "path" in match:
        pattern = rf"{re.escape(match['path'])}(\?\C*)?"
    elif "path_separated_prefix" in match:
        pattern = rf"{re.escape(match['path_separated_prefix'])}([/?]\C*)?"
    elif "safe_regex" in match:
        pattern = rf"(?:{match['safe_regex']['regex']})(\?\C*)?"
    else:
        # This is the match for CONNECT, which has no path, or an extension that no condition can express.
        return {"name": ":path", "present_match": False}
    return {"name": ":path", "string_match": regex_matcher(pattern, ignore_case=ignore_case)}


def _serves(route: Json) -> bool:
    """Whether its response can have content that a policy protects."""
    if "direct_response" in route:
        return str(route["direct_response"].get("status")).startswith("2")
    return "redirect" not in route


def _match_key(route: Json) -> str:
    return json.dumps(route.get("match"), sort_keys=True)


def _summary(route: Json) -> tuple[str, bool]:
    return _match_key(route), _serves(route)
