"""The table between two others serves exactly the requests that both serve."""

from __future__ import annotations

import json
import re
from fnmatch import fnmatchcase
from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from meshd.envoy.resources import discovery_response, encode_resource
from meshd.envoy.routes.hosts import configuration
from meshd.envoy.withdrawn_routes import MAX_ROUTES, without_withdrawn_routes

BETA = {"name": "beta", "string_match": {"safe_regex": {"regex": "yes"}}}
PATHS = (
    {"prefix": "/"},
    {"prefix": "/a"},
    {"prefix": "/a/b"},
    {"path": "/a"},
    {"path_separated_prefix": "/a"},
    {"safe_regex": {"regex": "/b|/ab"}},
)
ACTIONS = (
    {"route": {"cluster": "one"}},
    {"route": {"cluster": "two"}},
    {"direct_response": {"status": 200}},
    {"direct_response": {"status": 403}},
    {"redirect": {"https_redirect": True}},
)
REQUESTS = [
    {":authority": host, ":path": path, "beta": beta}
    for host, path, beta in product(
        ("a.example", "b.example", "a.test"), ("/", "/a", "/a?b", "/ab", "/a/b", "/b?c"), ("yes", "no")
    )
]

ROUTES = st.builds(
    lambda path, headers, action: {"match": path | headers} | action,
    st.sampled_from(PATHS),
    st.sampled_from(({}, {"headers": [BETA]})),
    st.sampled_from(ACTIONS),
)
HOSTS = st.dictionaries(st.sampled_from(("a.example", "*.example", "a.*", "*")), st.lists(ROUTES, max_size=4))


def table(hosts):
    return configuration("http", [{"domains": [domain], "routes": routes} for domain, routes in hosts.items()])


def between(old, new):
    responses = (discovery_response("routes", [encode_resource("routes", each)]) for each in (old, new))
    return json.loads(without_withdrawn_routes(*responses).body)["resources"][0]


def matches(match, request):
    path = request[":path"].partition("?")[0]
    for header in match.get("headers", ()):
        if not re.fullmatch(header["string_match"]["safe_regex"]["regex"].replace(r"\C", "."), request[header["name"]]):
            return False
    if "safe_regex" in match:
        return bool(re.fullmatch(match["safe_regex"]["regex"], path))
    if "path_separated_prefix" in match:
        return f"{path}/".startswith(f"{match['path_separated_prefix']}/")
    return path == match["path"] if "path" in match else path.startswith(match["prefix"])


def served(table, request):
    """The action for a request, or None if it gets no content."""
    hosts = {domain: host for host in table["virtual_hosts"] for domain in host["domains"]}
    in_order = (each for each in ("a.example", "*.example", "a.*", "*") if each in hosts)
    routes = next((hosts[each]["routes"] for each in in_order if fnmatchcase(request[":authority"], each)), ())
    route = next((each for each in routes if matches(each["match"], request)), {})
    action = {name: value for name, value in route.items() if name != "match"}
    return action if action in ACTIONS[:3] else None


@given(HOSTS, HOSTS)
def test_a_request_keeps_its_old_action_only_if_the_new_table_serves_it(old_hosts, new_hosts):
    old, new = table(old_hosts), table(new_hosts)
    result = between(old, new)
    for request in REQUESTS:
        assert served(result, request) == (served(new, request) and served(old, request)), request


def many_routes(prefix, count):
    return table({"*": [{"match": {"prefix": f"{prefix}{number}/"}, **ACTIONS[0]} for number in range(count)]})


def test_added_routes_leave_a_large_host_as_it_is():
    old = many_routes("/a", MAX_ROUTES + 1)
    assert between(old, many_routes("/a", MAX_ROUTES + 100))["virtual_hosts"] == old["virtual_hosts"]


def test_a_host_with_too_many_combinations_or_an_invalid_route_is_unavailable():
    old, invalid = many_routes("/a", 100), many_routes("/a", 1)
    invalid["virtual_hosts"][0]["routes"][0]["match"] = 7
    for new in (many_routes("/b", 100), invalid):
        (host,) = between(old, new)["virtual_hosts"]
        assert host["routes"] == [{"match": {"prefix": "/"}, "direct_response": {"status": 503}}]


def test_a_long_page_of_the_new_table_fits():
    page = {"match": PATHS[0], "direct_response": {"status": 503, "body": {"inline_string": "x" * 5000}}}
    assert between(many_routes("/a", 1), table({"*": [page]}))["max_direct_response_body_size_bytes"] == 5000
