"""Lets RBAC filters test the host and path that a route will forward, as ``policy/authz/aliases.py`` does. Pure.

Envoy's router rewrites a request after all filters. So the new hosts are in the route's metadata, and a filter applies
the route's rewrite to a copy of the path.
"""

from __future__ import annotations

import re
from typing import Final

from meshd.envoy.filters.rbac_matchers import PERMISSIONS, Values, any_port
from meshd.envoy.values import (
    METADATA_NAMESPACE,
    Json,
    extension,
    header_option,
    non_empty,
    request_mutation_filter,
    string_matcher,
    typed,
)
from meshd.protocol.snapshot.matches import StringMatch
from meshd.protocol.snapshot.route import Forward

_FILTER: Final = "meshd.new_path"
_FILTER_TYPE: Final = "envoy.extensions.filters.http.header_to_metadata.v3.Config"
_HEADER: Final = "x-meshd-path"
_NEW_PATH: Final = "new_path"
_NEW_HOST: Final = "new_host"
_CHANGES_PATH: Final = "changes_path"


def new_path_filters() -> list[Json]:
    """The filters that compute the new path. A chain has them even if no route needs them yet."""
    copy = {"append": header_option(_HEADER, "%PATH(NQ:PATH)%", "OVERWRITE_IF_EXISTS_OR_ADD")}
    return [
        request_mutation_filter(f"{_FILTER}.copy", [copy]),
        extension(_FILTER, _FILTER_TYPE),
        request_mutation_filter(f"{_FILTER}.remove", [{"remove": _HEADER}]),
    ]


def new_path_settings(route: Json) -> Json:
    """The entry in the ``typed_per_filter_config`` of a route in Envoy's form; {} if the path remains."""
    match, action = route["match"], route["route"]
    if "prefix_rewrite" in action:
        old = match.get("path") or match.get("path_separated_prefix") or match.get("prefix", "")
        new = action["prefix_rewrite"].replace("\\", "\\\\")
        rewrite = {"pattern": {"regex": f"(?i)^{re.escape(old)}"}, "substitution": new}
    elif "regex_rewrite" in action:
        rewrite = action["regex_rewrite"]
    else:
        return {}
    path, has_query, _ = rewrite["substitution"].partition("?")
    if has_query:
        # The rest of the old path becomes a part of the query.
        rewrite = {"pattern": {"regex": f"(?:{rewrite['pattern']['regex']}).*"}, "substitution": path}
    result = {"metadata_namespace": METADATA_NAMESPACE, "key": _NEW_PATH, "regex_value_rewrite": rewrite}
    return {_FILTER: typed(_FILTER_TYPE, request_rules=[{"header": _HEADER, "on_header_present": result}])}


def route_metadata(forward: Forward) -> Json:
    """The entries in the metadata of a route."""
    hosts = sorted(set(forward.new_hosts))
    return non_empty(**{_NEW_HOST: hosts[0] if len(hosts) == 1 else hosts, _CHANGES_PATH: forward.rewrite.changes_path})


def new_path_matches(paths: Values, not_paths: Values = ()) -> Json:
    """A permission for the requests whose route rewrites their path to such a one."""
    test = PERMISSIONS.any_value(_new_path)
    matches = PERMISSIONS.all_of([*PERMISSIONS.field_tests(test, paths, not_paths, denies=True)])
    # Envoy stores no value of 8 KiB or more.
    is_unknown = PERMISSIONS.negate(_metadata("DYNAMIC", _NEW_PATH, {"string_match": {"prefix": "/"}}))
    is_rewritten = _metadata("ROUTE", _CHANGES_PATH, {"bool_match": True})
    return PERMISSIONS.all_of([is_rewritten, PERMISSIONS.any_of([is_unknown, matches])])


def new_host_matches(hosts: Values, not_hosts: Values = ()) -> Json:
    """The same for the host. A route with several new hosts is in no ``not_hosts``."""
    values: list[Json] = [{"string_match": any_port(each)} for each in hosts] or [{"present_match": True}]
    in_lists = [{"list_match": {"one_of": each}} for each in values]
    tests = [PERMISSIONS.any_of([_metadata("ROUTE", _NEW_HOST, each) for each in (*values, *in_lists)])]
    excluded = [_metadata("ROUTE", _NEW_HOST, {"string_match": string_matcher(each)}) for each in not_hosts]
    return PERMISSIONS.all_of([*tests, *map(PERMISSIONS.negate, excluded)])


def _new_path(match: StringMatch) -> Json:
    return _metadata("DYNAMIC", _NEW_PATH, {"string_match": string_matcher(match)})


def _metadata(source: str, key: str, value: Json) -> Json:
    matcher = {"filter": METADATA_NAMESPACE, "path": [{"key": key}], "value": value}
    return {"sourced_metadata": {"metadata_matcher": matcher, "metadata_source": source}}
