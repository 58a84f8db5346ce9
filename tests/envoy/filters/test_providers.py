"""Where Envoy finds tokens, and how it reaches their keys and an authorizer."""

from __future__ import annotations

import pytest

from meshd.envoy.filters.ext_authz import authorizer_clusters
from meshd.envoy.filters.jwt import jwt_authn_http_filters
from meshd.protocol.snapshot.cluster import Cluster, TlsMode, UpstreamTls
from meshd.protocol.snapshot.filters import (
    Authorization,
    ExternalAuthorization,
    RouteAuthorization,
    TokenRule,
    TokenRules,
)


def providers_for(**settings):
    filters = jwt_authn_http_filters(TokenRules((TokenRule("issuer", keys_url="https://keys.test", **settings),)))
    return [provider for item in filters for provider in item["typed_config"].get("providers", {}).values()]


@pytest.mark.parametrize(("prefix", "spellings"), [("Token ", ["Token ", "token ", "TOKEN "]), ("Token=", ["Token="])])
def test_only_a_scheme_has_several_spellings(prefix, spellings):
    (provider,) = providers_for(headers=(("x-token", prefix),))
    assert [header["value_prefix"] for header in provider["from_headers"]] == spellings


def test_a_claim_with_dots_can_be_one_name():
    provider, *_ = providers_for(claim_headers=(("x-role", "shop.role"),))
    assert {"header_name": "x-role", "claim_path": [{"key": "shop.role"}]} in provider["claim_to_headers"]


def test_missing_keys_do_not_flood_the_log():
    assert providers_for()[0]["remote_jwks"]["async_fetch"]["failed_refetch_duration"] == "60s"


@pytest.mark.parametrize(
    ("grpc", "names", "expected"), [(False, (), ["login.test"]), (True, (), []), (False, ("other.test",), [])]
)
def test_an_http_authorizer_is_verified_by_its_own_name(grpc, names, expected):
    cluster = Cluster(
        "login", service="login.test", external=True, tls=UpstreamTls(TlsMode.SIMPLE, subject_alt_names=names)
    )
    filters = [Authorization(), RouteAuthorization(ExternalAuthorization("login", (), cluster="login", grpc=grpc))]
    assert [changed.tls.sni for changed in authorizer_clusters(filters, {"login": cluster}).values()] == expected
