"""Filters of EnvoyFilters that decide about access: their fields, and their settings for single routes."""

import base64

import pytest

from meshd.config.model.patches.translation import translate
from tests.support.builders.compiled import cluster, compile_for, listener
from tests.support.builders.configurations import SITE
from tests.support.builders.documents import documents
from tests.support.builders.envoy import (
    ADDED,
    AUTHZ_ROUTE,
    HAS_ROLE,
    JWT_ROUTE,
    SIGNER,
    access,
    bearer,
    named,
    names,
    patch,
    path,
    per_filter,
    policy,
    route_patch,
    stored,
    typed,
)
from tests.support.builders.envoy_filters import TYPES, authorizer, envoy_filter, inserted, tokens
from tests.support.fakes.backends import answer
from tests.support.mesh.proxies import GATEWAY, LOGIN_CLUSTER, SERVICES, SIDECAR, start_proxy

KEYS = {"local_jwks": {"inline_bytes": base64.b64encode(SIGNER.jwks.encode()).decode()}}
NAMED = tokens(KEYS) | {"requirement_map": {"login": {"provider_name": "p"}}, "rules": []}
LOGIN = authorizer(LOGIN_CLUSTER)
CLOSED = {"rules": access("DENY", a=policy())}
RBAC, RBAC_ROUTE = "rbac.v3.RBAC", "rbac.v3.RBACPerRoute"
ROUTES = SITE.replace("http: [", "http: [{name: a, match: [{uri: {exact: /a}}], route: [{destination: {host: web}}]}, ")
HEADER = {"name": "a", "present_match": True}


def token_for(name="login", **match):
    return NAMED | {"rules": [{"match": match, "requirement_name": name}]}


def with_route(config, kind, before=(), **settings):
    """A filter of a gateway, with settings for the route of ``/a``."""
    patches = (*before, inserted(config, context="GATEWAY"), route_patch("a", per_filter("own", kind, **settings)))
    return ROUTES + envoy_filter(*patches, namespace="istio-system")


@pytest.mark.parametrize(
    ("text", "statuses"),
    [
        (with_route(LOGIN, AUTHZ_ROUTE, disabled=True), [200, 401]),
        (with_route(LOGIN, AUTHZ_ROUTE, check_settings={}), [401, 401]),
        (with_route(tokens(KEYS), JWT_ROUTE, disabled=True), [200, 401]),
        (with_route(NAMED, JWT_ROUTE, requirement_name="login"), [401, 200]),
        (with_route(NAMED, JWT_ROUTE, requirement_name="missing"), [403, 200]),
        (with_route(typed(RBAC, **CLOSED), RBAC_ROUTE), [200, 403]),
        (with_route(typed(RBAC), RBAC_ROUTE, rbac=CLOSED), [403, 200]),
        (
            with_route(LOGIN, AUTHZ_ROUTE, disabled=True).replace(
                ", {route:", ", {match: [{uri: {exact: /c}}], route:"
            ),
            [200, 401],
        ),
    ],
    ids=range(8),
)
async def test_the_settings_of_a_route(nursery, autojump_clock, text, statuses):
    proxy = await start_proxy(nursery, text, GATEWAY)
    proxy.login.default = answer(401)
    assert [await proxy.status(each) for each in ("/a", "/b")] == statuses


@pytest.mark.parametrize(("reroute", "status"), [(True, 403), (False, 200)])
async def test_a_changed_request_gets_the_settings_of_its_route(nursery, autojump_clock, reroute, status):
    code = "function envoy_on_request(h) h:headers():replace(':path', '/a') end"
    script = inserted(typed("lua.v3.Lua", inline_code=code, clear_route_cache=reroute), "first", "GATEWAY")
    disabled = route_patch("a", per_filter("first", "lua.v3.LuaPerRoute", disabled=True))
    proxy = await start_proxy(nursery, with_route(typed(RBAC), RBAC_ROUTE, (script, disabled), rbac=CLOSED), GATEWAY)
    assert await proxy.status("/b") == status


@pytest.mark.parametrize(
    ("settings", "status"),
    [({}, 413), ({"disable_request_body_buffering": True}, 200), ({"with_request_body": {"max_request_bytes": 9}}, 200)],
)  # fmt: skip
async def test_the_body_for_the_authorizer_of_a_route(nursery, autojump_clock, settings, status):
    config = LOGIN | {"with_request_body": {"max_request_bytes": 2}, "allowed_headers": names("a")}
    proxy = await start_proxy(nursery, with_route(config, AUTHZ_ROUTE, check_settings=settings), GATEWAY)
    assert await proxy.status("/a", {"a": "b"}, method="POST", body=b"body") == status
    assert all(each.headers.get(b"a") == b"b" for each in proxy.login.requests)


@pytest.mark.parametrize(
    ("match", "checked"),
    [
        ({"path": "/a"}, "/a /a?b=c?"),
        ({"prefix": "/A", "case_sensitive": False}, "/a /A /ab /a?b=c? /ab?b=d"),
        ({"safe_regex": {"regex": "/[A-Z]"}}, "/A"),
        ({"prefix": "/", "headers": [{"name": ":method", "exact_match": "GET"}], "query_parameters": [{"name": "b", "string_match": {"safe_regex": {"regex": "c.*"}}}]}, "/a?b=c?"),
    ],
)  # fmt: skip
async def test_the_requests_that_need_a_token(nursery, autojump_clock, match, checked):
    proxy = await start_proxy(nursery, envoy_filter(inserted(token_for(**match))))
    assert [
        each for each in ("/a", "/A", "/ab", "/a?b=c?", "/ab?b=d") if await proxy.status(each) == 401
    ] == checked.split()


async def test_a_requirement_keeps_the_audiences_of_its_provider(nursery, autojump_clock):
    config = tokens(KEYS | {"audiences": ["a"]}, {"provider_and_audiences": {"provider_name": "p"}})
    proxy = await start_proxy(nursery, envoy_filter(inserted(config)))
    assert [await proxy.status("/", bearer(aud=each)) for each in "ab"] == [200, 403]
    choice = [{"provider_and_audiences": {"provider_name": "p", "audiences": ["a"]}}, {"allow_missing": {}}]
    proxy.load(envoy_filter(inserted(tokens(KEYS, {"requires_any": {"requirements": choice}}))))
    assert [await proxy.status("/", bearer(aud=each)) for each in "ab"] == [200, 403]


FLAG = stored("flags", "bad", bool_match=True)


@pytest.mark.parametrize(
    ("config", "status"),
    [
        (LOGIN | {"filter_enabled_metadata": FLAG}, 403),
        (typed(RBAC, rules=access("DENY", a=policy({"metadata": FLAG}))), 403),
        (LOGIN | {"stat_prefix": "a", "transport_api_version": "V3", "validate_mutations": True, "include_tls_session": False, "filter_enabled": {"default_value": {"numerator": 100}}}, 200),
        (typed(RBAC, rules=access("ALLOW", a=policy()), track_per_rule_stats=True), 200),
        (tokens(KEYS | {"jwt_cache_config": {}, "clock_skew_seconds": 60, "pad_forward_payload_header": False}) | {"stat_prefix": "a", "strip_failure_response": False}, 401),
    ],
)  # fmt: skip
async def test_an_unsupported_filter_closes_those_that_may_need_its_metadata(nursery, autojump_clock, config, status):
    unsupported = envoy_filter(inserted(typed("set_metadata.v3.Config"), "flags"), name="a")
    proxy = await start_proxy(nursery, unsupported + envoy_filter(inserted(config)))
    assert await proxy.status() == status


def for_connections(permission):
    config = {"@type": f"{TYPES}.network.rbac.v3.RBAC", "rules": access("DENY", a=policy(permission))}
    return patch("NETWORK_FILTER", "INSERT_FIRST", named("own", config), "SIDECAR_INBOUND")


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (inserted(token_for("missing", prefix="/")), "a name in requirement_map"),
        (inserted(token_for(prefix="/a?b")), "with a query"),
        (inserted(token_for(headers=[HEADER])), "condition for the path"),
        (inserted(tokens(KEYS | {"from_headers": [{"name": "a b"}]})), "name of a header"),
        (inserted(typed(RBAC, rules=access("ALLOW", a=policy(None, {"requested_server_name": {"exact": "a"}})))), "requested_server_name"),
        *((for_connections(each), "in a network filter") for each in (path(exact="/"), {"header": HEADER}, HAS_ROLE)),
    ],
)  # fmt: skip
def test_unsupported_settings(change, problem):
    (part,) = translate(*documents(envoy_filter(change))).unsupported
    assert problem in part.what


def test_the_settings_of_authorizers_and_keys():
    grpc = typed(
        "ext_authz.v3.ExtAuthz", grpc_service={"envoy_grpc": {"cluster_name": LOGIN_CLUSTER, "authority": "a"}}
    )
    http = LOGIN | {"http_service": LOGIN["http_service"] | {"authorization_request": {"allowed_headers": names("a")}}}
    keys = tokens(
        {"remote_jwks": {"http_uri": {"uri": "http://a/", "cluster": "added", "timeout": "7s"}, "cache_duration": "9s"}}
    )
    patches = (inserted(each, f"filter{index}") for index, each in enumerate((grpc, http, keys)))
    snapshot = compile_for(SIDECAR, envoy_filter(patch("CLUSTER", "ADD", ADDED), *patches), SERVICES)
    filters = next(each.http.filters for each in listener(snapshot, "virtualInbound").chains if each.http)
    *authorizers, tokens_filter = (each.filters[0] for each in filters)
    found = [
        (each.grpc, each.host, bool(each.identity), each.unrouted, len(each.request_headers)) for each in authorizers
    ]
    assert found == [(True, "a", True, True, 0), (False, "login.test", False, True, 1)]
    rule = tokens_filter.providers[0].rule
    assert (rule.timeout, rule.refresh, bool(cluster(snapshot, rule.keys_cluster))) == (7, 9, True)


@pytest.mark.parametrize("rules", ["rules", "shadow_rules"])
@pytest.mark.parametrize("of_route", ["", "route"])
def test_the_prefix_of_the_results_that_other_filters_read(rules, of_route):
    field, settings = f"{rules}_stat_prefix", {rules: CLOSED["rules"]}
    text = with_route(typed(RBAC, **{field: "filter"}), RBAC_ROUTE, rbac=settings | {field: of_route})
    assert f"prefix='{of_route or 'filter'}'" in repr(compile_for(GATEWAY, text, SERVICES).listeners)
