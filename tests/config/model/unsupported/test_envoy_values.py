"""Which configuration of Envoy could refuse a request."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.config.kinds.fields import freeze
from meshd.config.model.unsupported.envoy_values import filter_protection, protection, script_protects

HTTP = "type.googleapis.com/envoy.extensions.filters.http"
MANAGER = "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"
LUA, READS = f"{HTTP}.lua.v3.Lua", "h:logInfo('a')"


def typed(kind: str, **settings: Any) -> dict[str, Any]:
    return {"name": "mine", "typed_config": {"@type": kind, **settings}}


def wrapped(kind: str, **settings: Any) -> dict[str, Any]:
    return typed("type.googleapis.com/udpa.type.v1.TypedStruct", type_url=kind, value=settings)


def wasm(**local: str) -> dict[str, Any]:
    return wrapped(f"{HTTP}.wasm.v3.Wasm", config={"vm_config": {"code": {"local": local}}})


@pytest.mark.parametrize(
    "value",
    [
        *(
            typed(f"{HTTP}.{each}.v3.A")
            for each in ("ext_authz", "jwt_authn", "basic_auth", "api_key_auth", "csrf", "ext_proc")
        ),
        typed(f"{HTTP}.something_new.v3.New"),
        typed(f"{HTTP}.rbac.v3.RBAC", rules={}, shadow_rules={}),
        typed(f"{HTTP}.fault.v3.HTTPFault", abort={"http_status": 403}),
        typed(f"{HTTP}.lua.v3.Lua", default_source_code={"filename": "/a.lua"}),
        typed(MANAGER, http_filters=[{"name": "envoy.filters.http.oauth2"}]),
        typed(MANAGER, path_with_escaped_slashes_action="REJECT_REQUEST"),
        {**typed(f"{HTTP}.ext_authz.v3.ExtAuthz"), "name": "envoy.filters.http.cors"},
        {"name": "envoy.ext_authz", "config": {}},
        {"name": "from-a-server", "config_discovery": {}},
        wasm(filename="/waf.wasm"),
        wasm(),
        typed(f"{HTTP}.rbac.v3.RBAC", matcher={}, shadow_rules={}),
        typed(f"{HTTP}.oauth2.v3.OAuth2", shadow_rules={}),
        typed(LUA),
        typed(LUA, inline_code=READS, source_codes={"a": {"inline_string": "h:respond({})"}}),
        {**typed("unknown"), "name": "envoy.filters.http.cors"},
        {"name": "envoy.fault", "config": {"abort": {}}},
        None,
    ],
)
def test_filters_that_protect(value: Any) -> None:
    assert filter_protection(freeze(value))


@pytest.mark.parametrize(
    "value",
    [
        wrapped(f"{HTTP}.local_ratelimit.v3.LocalRateLimit"),
        typed(f"{HTTP}.ratelimit.v3.RateLimit", failure_mode_deny=True),
        typed("type.googleapis.com/envoy.config.filter.http.rate_limit.v2.RateLimit"),
        typed(f"{HTTP}.compressor.v3.Compressor", compressor_library=typed("envoy.extensions.compression.gzip.compressor.v3.Gzip")),
        typed(f"{HTTP}.rbac.v3.RBAC", shadow_rules={}),
        typed(MANAGER, xff_num_trusted_hops=1, access_log=[typed("envoy.extensions.access_loggers.file.v3.FileAccessLog")]),
        {"name": "istio.stats", "typedConfig": {"@type": "type.googleapis.com/stats.PluginConfig"}},
        wrapped("type.googleapis.com/envoy.tcp.metadataexchange.config.MetadataExchange"),
        wrapped("type.googleapis.com/io.istio.http.peer_metadata.Config"),
        typed("type.googleapis.com/istio.envoy.config.filter.http.alpn.v2alpha1.FilterConfig"),
        {"name": "envoy.filters.listener.proxy_protocol"},
        wasm(inline_string="envoy.wasm.stats"),
        typed(LUA, inline_code=READS),
        typed(LUA, default_source_code={"inline_string": READS}),
        typed(f"{HTTP}.fault.v3.HTTPFault", delay={}),
        wasm(filename="/etc/istio/extensions/stats-filter.compiled.wasm"),
    ],
)  # fmt: skip
def test_harmless_filters(value: Any) -> None:
    assert not filter_protection(freeze(value))


@pytest.mark.parametrize(
    ("value", "protects"),
    [
        ({"direct_response": {"status": 403}}, True),
        ({"directResponse": {"status": 200}}, False),
        ({"direct_response": {}}, True),
        ({"require_tls": "ALL"}, True),
        ({"require_client_certificate": True}, True),
        *(({each: [{"name": "envoy.ext_authz"}]}, True) for each in ("filters", "http_filters", "listener_filters")),
        ({"require_tls": "NONE", "require_client_certificate": False}, False),
        ({"per_filter_config": {"envoy.filters.http.rbac": {"rbac": {"rules": {}}}}}, True),
        ({"typed_per_filter_config": {"a": {"@type": f"{HTTP}.cors.v3.CorsPolicy"}}}, False),
        ({"route": {"timeout": "5s", "rate_limits": [{"actions": []}]}}, False),
        ({"typed_per_filter_config": {"a": {"@type": f"{HTTP}.rbac.v3.RBACPerRoute", "rbac": {"rules": {}}}}}, True),
        ({"typed_per_filter_config": {"a": {"@type": f"{HTTP}.rbac.v3.RBACPerRoute"}}}, False),
    ],
)
def test_settings_of_routes(value: Any, *, protects: bool) -> None:
    assert bool(protection(freeze(value))) == protects


@pytest.mark.parametrize(
    ("side", "code", "protects"),
    [
        ("request", 'h:respond({[":status"] = "403"}, "no")', True),
        ("request", 'h:headers():remove("x-user")', True),
        ("request", 'h["res" .. "pond"](h)', True),
        *(
            ("request", f"{each}(h)", True)
            for each in ("require", "h.httpCall", "h.respond", "load", "error", "assert")
        ),
        ("response", 'h:headers():replace(":status", "403")', True),
        ("request", 'h:headers():add("x-a", h:headers():get("x-b"))', False),
        ("response", 'h:headers():remove("server")', False),
        # A comment neither hides a call nor counts as one.
        ("request", 'h:headers():remove --[[]] ("x-user")', True),
        ("request", 'h:headers(): -- a\n remove("x-user")', True),
        ("request", '-- a\rh:headers():remove("x-user")', True),
        ("request", 'h:logInfo("--") h:headers():remove("x-user")', True),
        ("request", '--[[ h:headers():remove("x-user")', True),
        ("request", 'h:logInfo("a") -- h:respond() [1]', False),
        ("response", 'h:headers():remove("server") --[=[ envoy_on_request ]=]', False),
    ],
)
def test_scripts(side: str, code: str, *, protects: bool) -> None:
    assert script_protects(f"function envoy_on_{side}(h)\n  {code}\nend") == protects


@pytest.mark.parametrize("value", [None, False, "NONE", "ALL"])
def test_a_requirement_protects_only_if_it_is_set(value):
    assert bool(protection(freeze({"require_tls": value}))) == (value == "ALL")
