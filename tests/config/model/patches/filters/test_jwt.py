"""Token providers of EnvoyFilters at sidecars."""

from __future__ import annotations

import pytest
import trio

from meshd.testing import Mesh, respond
from tests.support.builders.envoy import OTHER_SIGNER, SIGNER, bearer, patch
from tests.support.builders.envoy_filters import LOGIN_CLUSTER, envoy_filter, inserted, security, tokens


async def test_keys_come_from_the_cluster_and_expire(mesh: Mesh) -> None:
    remote = {"http_uri": {"uri": "https://login/keys?a=b", "cluster": LOGIN_CLUSTER}, "cache_duration": "30s"}
    remote["async_fetch"] = {}
    mesh.put(envoy_filter(inserted(tokens({"remote_jwks": remote})), app="web"))
    login = mesh.service("login", [respond(200, SIGNER.jwks), respond(200, OTHER_SIGNER.jwks)])
    mesh.service("web"), mesh.service("client")
    headers = bearer()
    assert (await mesh.call("client", "GET http://web:9080/", headers=headers)).status == 200
    await trio.sleep(61)
    assert (await mesh.call("client", "GET http://web:9080/", headers=headers)).status == 401
    assert [each.path for each in login.requests] == ["/keys?a=b"] * 2


@pytest.mark.slow
@pytest.mark.parametrize(("key", "status"), [("payload", 200), ("other", 403)])
async def test_policies_read_the_claims_below_istios_key(mesh: Mesh, key: str, status: int) -> None:
    config = tokens({"local_jwks": {"inline_string": SIGNER.jwks}, "payload_in_metadata": key})
    policy = security("AuthorizationPolicy", {"rules": [{"from": [{"source": {"requestPrincipals": ["me/anna"]}}]}]})
    first = patch("HTTP_FILTER", "INSERT_FIRST", {"name": "own", "typed_config": config}, context="SIDECAR_INBOUND")
    mesh.put(envoy_filter(first, app="web") + policy)
    mesh.service("web"), mesh.service("client")
    assert (await mesh.call("client", "GET http://web:9080/", headers=bearer())).status == status
