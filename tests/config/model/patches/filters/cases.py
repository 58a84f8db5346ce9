"""Patches with HTTP filters, for the tests of their translators."""

from __future__ import annotations

from typing import Any

from tests.support.builders.envoy import http_filter, typed

LOGIN_CLUSTER = "outbound|9080||login.default.svc.cluster.local"


def inserted(config: dict[str, Any], name: str = "own", context: str = "SIDECAR_INBOUND") -> dict[str, Any]:
    patch = http_filter({"name": name, "typed_config": config})
    return {**patch, "match": {**patch["match"], "context": context}}


def authorizer(cluster: str = LOGIN_CLUSTER, **more: Any) -> dict[str, Any]:
    service = {"server_uri": {"uri": "http://login", "cluster": cluster, "timeout": "1s"}}
    return typed("ext_authz.v3.ExtAuthz", http_service=service, **more)


def tokens(provider: dict[str, Any], requires: dict[str, Any] | None = None) -> dict[str, Any]:
    rules = [{"match": {"prefix": "/"}, "requires": requires or {"provider_name": "p"}}]
    return typed("jwt_authn.v3.JwtAuthentication", providers={"p": {"issuer": "me", **provider}}, rules=rules)
