"""A field that a translator does not carry out makes its patch a loss, which names the field."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.config.model.patches.translation import translate
from tests.support.builders.documents import documents
from tests.support.builders.envoy import (
    ADDED,
    GZIP,
    LOCAL,
    MUTATION,
    actions,
    global_limit,
    local_limit,
    manager,
    names,
    option,
    patch,
    route_patch,
    static_cluster,
    status_is,
    typed,
)
from tests.support.builders.envoy_filters import authorizer, envoy_filter, inserted, tokens

KEYS = {"local_jwks": {"inline_string": '{"keys": []}'}}
RBAC_RESULT = {"filter": "envoy.filters.network.rbac", "path": [{"key": "a"}], "value": {"present_match": True}}
EITHER = {"or_filter": {"filters": [status_is("EQ", 404), status_is("EQ", 503)]}}


def mutation(change: dict[str, Any]) -> dict[str, Any]:
    return inserted(typed(MUTATION, mutations={"request_mutations": [change]}))


def compressor(library: dict[str, Any] = GZIP, **more: Any) -> dict[str, Any]:
    return inserted(typed("compressor.v3.Compressor", compressor_library={"typed_config": library}, **more))


def mapper(condition: dict[str, Any], **more: Any) -> dict[str, Any]:
    return manager({"local_reply_config": {"mappers": [{"filter": condition, **more}]}})


UNSUPPORTED = [
    (inserted(authorizer(include_peer_certificate=True)), "include_peer_certificate"),
    (inserted(authorizer(filter_enabled={"default_value": {"numerator": 50}})), "filter_enabled"),
    (inserted(authorizer(deny_at_disable={"default_value": True})), "deny_at_disable"),
    (inserted(authorizer(filter_enabled_metadata=RBAC_RESULT)), "filter"),
    (inserted(authorizer(status_on_error={"code": "Sometimes"})), "code"),
    (inserted(authorizer(allowed_headers=names({"safe_regex": {"regex": "("}}))), "regex"),
    (inserted(authorizer(allowed_headers=names({"custom": {}}))), "custom"),
    (inserted(typed("ext_authz.v3.ExtAuthz", grpc_service={"google_grpc": {"target_uri": "unix:/a"}})), "target_uri"),
    (inserted(tokens({**KEYS, "subjects": {"exact": "a"}})), "subjects"),
    (inserted(tokens({**KEYS, "clock_skew_seconds": 5})), "clock_skew_seconds"),
    (inserted(tokens({"local_jwks": {"filename": "/keys"}})), "filename"),
    (inserted(tokens({"local_jwks": {"inline_string": '{"keys": [{"kty": "oct", "k": "a"}]}'}})), "inline_string"),
    (inserted(tokens({"local_jwks": {"inline_string": '{"keys": [1]}'}})), "inline_string"),
    (inserted(tokens(KEYS, {"provider_name": "other"})), "provider_name"),
    (inserted(tokens(KEYS, {"provider_nam": "p"})), "provider_nam"),
    (inserted(tokens(KEYS, {"requires_any": {"requirements": []}})), "requires_any"),
    (inserted(tokens(KEYS, {"requires_all": {"requirements": []}})), "requires_all"),
    (inserted(typed(LOCAL, **local_limit(1, local_rate_limit_per_downstream_connection=True))), "local_rate_limit_per_downstream_connection"),
    (inserted(typed(LOCAL, token_bucket={"max_tokens": 1, "fill_interval": "0.01s"})), "fill_interval"),
    (inserted(global_limit(request_type="external")), "request_type"),
    (route_patch("a", {"route": actions([{"source_cluster": {}}])}), "source_cluster"),
    (compressor({"@type": "a/envoy.extensions.compression.brotli.compressor.v3.Brotli"}), "compressor_library"),
    (compressor(request_direction_config={}), "request_direction_config"),
    (route_patch("a", {"route": {"cors": {"shadow_enabled": {}}}}), "shadow_enabled"),
    (mutation({"append": option("a", "%UNKNOWN%")}), "value"),
    (mutation({"append": option("a", "b\r\nc: d")}), "value"),
    (mutation({"remove": ":path"}), "remove"),
    (mutation({"remove_on_match": {}}), "remove_on_match"),
    (inserted(typed("buffer.v3.Buffer")), "max_request_bytes"),
    (mapper({"duration_filter": {}}), "duration_filter"),
    (mapper({"and_filter": {"filters": [EITHER] * 9}}), "and_filter"),
    (mapper(EITHER, body={"filename": "/page"}), "filename"),
    (patch("CLUSTER", "ADD", {**ADDED, "type": "EDS"}), "type"),
    (patch("CLUSTER", "ADD", {**ADDED, "health_checks": [{}]}), "health_checks"),
    (patch("CLUSTER", "ADD", static_cluster("a", 0)), "port_value"),
]  # fmt: skip


@pytest.mark.parametrize(("lost", "field"), UNSUPPORTED, ids=[field for _, field in UNSUPPORTED])
def test_an_unsupported_field_is_named(lost: dict[str, Any], field: str) -> None:
    (part,) = translate(*documents(envoy_filter(lost))).unsupported
    assert (part.path[-1], f"the field {field}" in part.what) == (field, True), part
