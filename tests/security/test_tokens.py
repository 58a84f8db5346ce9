"""Tokens at a real proxy: keys that change, the cache of verified tokens, and the requirements of EnvoyFilters."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.testing

from tests.support.builders.envoy import bearer, typed
from tests.support.builders.envoy_filters import envoy_filter, inserted, security
from tests.support.builders.resources import resource
from tests.support.builders.tokens import Signer
from tests.support.fakes.backends import answer, hang, reset
from tests.support.mesh import engine
from tests.support.mesh.engine import EPOCH
from tests.support.mesh.proxies import LOGIN_CLUSTER, Proxy, start_proxy

MIN_FETCH_INTERVAL, REFRESH_INTERVAL, MAX_AGE = 10, 20 * 60, 7 * 86400
"""The times that docs/reference/state.md promises."""
OLD, NEW = Signer(kid="old"), Signer(kid="new")
PREFLIGHT = {"origin": "http://b.test", "access-control-request-method": "GET"}
TOKEN_REQUIRED = security(
    "AuthorizationPolicy", {"rules": [{"from": [{"source": {"requestPrincipals": ["me/anna"]}}]}]}
)


def authentication(**rule: Any) -> str:
    return security("RequestAuthentication", {"jwtRules": [{"issuer": "me", **rule}]})


def publish(proxy: Proxy, signer: Signer) -> None:
    proxy.login.default = answer(200, signer.jwks.encode())


async def skip(seconds: float) -> None:
    """A sleep would run the periodic tasks of the proxy thousands of times."""
    trio.lowlevel.current_clock().jump(seconds)
    await trio.testing.wait_all_tasks_blocked()


@pytest.fixture
async def proxy(nursery: trio.Nursery) -> Proxy:
    """A sidecar that loads the keys of the issuer, which publishes ``OLD``."""
    proxy = await start_proxy(nursery, authentication(jwksUri="http://10.0.0.9/keys") + TOKEN_REQUIRED)
    # The load at the start fails, so that the first token causes one.
    await trio.testing.wait_all_tasks_blocked()
    proxy.login.requests.clear()
    publish(proxy, OLD)
    return proxy


async def test_a_cached_token_ends_with_its_key(proxy: Proxy, autojump_clock) -> None:
    old = bearer(OLD)
    assert [await proxy.status("/", each) for each in (old, old, {})] == [200, 200, 403]
    publish(proxy, NEW)
    await skip(REFRESH_INTERVAL - 1)
    assert (await proxy.status("/", old), len(proxy.login.requests)) == (200, 1)
    await trio.sleep(2)
    # This request starts the load and does not wait for it.
    assert await proxy.status("/", old) == 200
    await trio.sleep(1)
    assert await proxy.status("/", old) == 401


async def test_after_a_long_pause_the_first_request_waits_for_current_keys(proxy: Proxy, autojump_clock) -> None:
    old = bearer(OLD)
    assert await proxy.status("/", old) == 200
    publish(proxy, NEW)
    await skip(2 * REFRESH_INTERVAL + 1)
    assert await proxy.status("/", old) == 401


async def test_keys_also_age_while_the_machine_sleeps(proxy: Proxy, autojump_clock, monkeypatch) -> None:
    old = bearer(OLD)
    assert await proxy.status("/", old) == 200
    publish(proxy, NEW)
    monkeypatch.setattr(engine, "EPOCH", engine.EPOCH + 2 * REFRESH_INTERVAL + 1)
    assert (await proxy.status("/", old), len(proxy.login.requests)) == (401, 2)


async def test_unknown_keys_cause_few_loads(proxy: Proxy, autojump_clock) -> None:
    assert await proxy.status("/", bearer(OLD)) == 200
    publish(proxy, NEW)
    assert await proxy.status("/", bearer(NEW)) == 401
    await trio.sleep(MIN_FETCH_INTERVAL)
    assert (await proxy.status("/", bearer(OLD)), len(proxy.login.requests)) == (200, 1)
    assert [await proxy.status("/", bearer(each)) for each in (NEW, OLD)] == [200, 401]
    assert await proxy.status("/", {"authorization": "Bearer a.b"}) == 401
    assert len(proxy.login.requests) == 2


async def test_concurrent_requests_share_one_load(proxy: Proxy, autojump_clock) -> None:
    proxy.login.default = answer(200, OLD.jwks.encode(), delay=1.0)
    headers = [(name.encode(), value.encode()) for name, value in bearer(OLD).items()]
    async with trio.open_nursery() as nursery:
        for _ in range(2):
            nursery.start_soon(
                lambda: proxy.running.client.get(proxy.running.address("virtualInbound"), headers=headers)
            )
    assert (len(proxy.app.requests), len(proxy.login.requests)) == (2, 1)


@pytest.mark.parametrize(
    "failure", [answer(500), answer(200, b'{"keys": []}'), hang()], ids=["error", "no keys", "no response"]
)
async def test_keys_outlast_a_failure_of_the_issuer_only_for_a_limited_time(
    proxy: Proxy, autojump_clock, failure: Any
) -> None:
    old = bearer(OLD)
    assert await proxy.status("/", old) == 200
    proxy.login.default = failure
    await skip(3 * REFRESH_INTERVAL)
    assert await proxy.status("/", old) == 200
    await skip(MAX_AGE)
    assert [await proxy.status("/", old) for _ in range(2)] == [401, 401]
    assert len(proxy.login.requests) == 3
    publish(proxy, OLD)
    await trio.sleep(5)
    assert await proxy.status("/", old) == 200


async def test_a_cached_token_expires(proxy: Proxy, autojump_clock) -> None:
    token = bearer(OLD, exp=EPOCH + trio.current_time() + 10)
    assert await proxy.status("/", token) == 200
    await trio.sleep(71)
    assert await proxy.status("/", token) == 401


async def test_a_cached_token_ends_with_its_rule(nursery: trio.Nursery, autojump_clock) -> None:
    proxy, token = await start_proxy(nursery, authentication(jwks=OLD.jwks)), bearer(OLD, aud="shop")
    assert await proxy.status("/", token) == 200
    proxy.load(authentication(jwks=OLD.jwks, audiences=["bank"]))
    assert await proxy.status("/", token) == 403
    proxy.load(authentication(jwks=NEW.jwks))
    assert await proxy.status("/", token) == 401


async def test_keys_belong_to_their_url(proxy: Proxy, autojump_clock) -> None:
    assert await proxy.status("/", bearer(OLD)) == 200
    publish(proxy, NEW)
    proxy.load(authentication(jwksUri="http://10.0.0.9/other"))
    assert await proxy.status("/", bearer(OLD)) == 401


def provider(name: str, signer: Signer, **more: Any) -> dict[str, Any]:
    keys = {"local_jwks": {"inline_string": signer.jwks}}
    return {"issuer": "me", "from_headers": [{"name": name}], "forward_payload_header": f"{name}-user", **keys, **more}


def jwt_authn(*rules: Any, **more: Any) -> str:
    settings = {"providers": {"a": provider("a", OLD), "b": provider("b", NEW)}, "rules": rules, **more}
    patch = inserted(typed("jwt_authn.v3.JwtAuthentication", **settings))
    return envoy_filter(
        {**patch, "match": {"context": "SIDECAR_INBOUND"}, "patch": {**patch["patch"], "operation": "INSERT_FIRST"}}
    )


def rule(prefix: str, requires: dict[str, Any], **match: Any) -> dict[str, Any]:
    return {"match": {"prefix": prefix, **match}, "requires": requires}


A, B = {"provider_name": "a"}, {"provider_name": "b"}
REQUESTS = {
    "none": {},
    "a": {"a": OLD.token()},
    "b": {"b": NEW.token()},
    "both": {"a": OLD.token(), "b": NEW.token()},
    "forged": {"a": NEW.token()},
    "stranger": {"a": OLD.token(iss="you")},
}
REQUIREMENTS = {
    "/one": (A, "a both"),
    "/any": ({"requires_any": {"requirements": [A, B]}}, "a b both"),
    "/all": ({"requires_all": {"requirements": [A, B]}}, "both"),
    "/optional": ({"requires_any": {"requirements": [A, B, {"allow_missing": {}}]}}, "none a b both"),
    "/valid": ({"allow_missing": {}}, "none a b both"),
    "/failed": ({"allow_missing_or_failed": {}}, "none a b both forged stranger"),
    "/audience": ({"provider_and_audiences": {**A, "audiences": ["shop"]}}, ""),
    "/open": ({}, "none a b both forged stranger"),
}


async def test_requirements(nursery: trio.Nursery, autojump_clock) -> None:
    with_header = rule("/", B, headers=[{"name": "x-b", "present_match": True}])
    proxy = await start_proxy(
        nursery, jwt_authn(*(rule(path, each[0]) for path, each in REQUIREMENTS.items()), with_header)
    )
    for path, (_, allowed) in REQUIREMENTS.items():
        assert [name for name, each in REQUESTS.items() if await proxy.status(path, each) == 200] == allowed.split(), (
            path
        )
    assert [await proxy.status("/", each) for each in ({}, {"x-b": "1"})] == [200, 401]
    assert await proxy.status("/one", PREFLIGHT, method="OPTIONS") == 401
    assert await proxy.status("/one", {**REQUESTS["a"], "b-user": "forged", "b_user": "forged"}) == 200
    assert [proxy.received(each) for each in ("a", "b-user", "b_user")] == [None] * 3
    assert proxy.received("a-user") == REQUESTS["a"]["a"].split(".")[1]


async def test_only_a_real_preflight_needs_no_token(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, jwt_authn(rule("/", A), bypass_cors_preflight=True))
    assert await proxy.status("/", PREFLIGHT, method="OPTIONS") == 200
    assert await proxy.status("/", PREFLIGHT) == 401
    for name, value in PREFLIGHT.items():
        assert await proxy.status("/", {name: value}, method="OPTIONS") == 401


@pytest.mark.parametrize(("key", "status"), [("payload", 200), ("other", 403)])
async def test_policies_read_only_the_claims_below_istios_key(
    nursery: trio.Nursery, autojump_clock, key: str, status: int
) -> None:
    text = jwt_authn(rule("/", A), providers={"a": provider("a", OLD, payload_in_metadata=key)})
    proxy = await start_proxy(nursery, text + TOKEN_REQUIRED)
    assert await proxy.status("/", REQUESTS["a"]) == status


async def test_the_provider_of_a_token_decides_about_its_status(nursery: trio.Nursery, autojump_clock) -> None:
    providers = {"a": provider("a", OLD, issuer="you"), "b": provider("a", OLD, audiences=["shop"])}
    proxy = await start_proxy(nursery, jwt_authn(rule("/", REQUIREMENTS["/any"][0]), providers=providers))
    assert await proxy.status("/", REQUESTS["a"]) == 403


@pytest.mark.parametrize(
    ("path", "target", "failure"),
    [("/keys?a=b", b"/keys?a=b", answer(404, OLD.jwks.encode())), ("", b"/", reset())],
    ids=["path", "host"],
)
async def test_keys_of_a_cluster_expire(
    nursery: trio.Nursery, autojump_clock, path: str, target: bytes, failure: Any
) -> None:
    remote = {"http_uri": {"uri": f"https://login{path}", "cluster": LOGIN_CLUSTER}, "cache_duration": "30s"}
    requires = {"requires_all": {"requirements": [A]}}
    proxy = await start_proxy(nursery, jwt_authn(rule("/", requires), providers={"a": {"remote_jwks": remote}}))
    # The load at the start fails, and so does that for the first token.
    proxy.login.script(failure, failure, answer(200, OLD.jwks.encode()), answer(200, NEW.jwks.encode()))
    token = bearer(OLD)
    for pause, status in ((0, 401), (2, 200), (61, 401)):
        await trio.sleep(pause)
        assert await proxy.status("/", token) == status
    assert [each.target for each in proxy.login.requests] == [target] * 4


async def test_a_required_token_needs_no_policy(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, authentication(jwks=OLD.jwks, presence="REQUIRED"))
    assert [await proxy.status("/", each) for each in (bearer(OLD), {})] == [200, 401]


async def test_a_policy_with_a_challenge_responds_with_401(nursery: trio.Nursery) -> None:
    def deny(path: str) -> str:
        rule = f"{{from: [{{source: {{notRequestPrincipals: ['*']}}}}], to: [{{operation: {{paths: [/{path}]}}}}]}}"
        return resource("AuthorizationPolicy", path, f"{{action: DENY, rules: [{rule}]}}")

    challenging = deny("mcp").replace("metadata: {", "metadata: {annotations: {meshd.dev/www-authenticate: Bearer}, ")
    proxy = await start_proxy(nursery, authentication(jwks=OLD.jwks) + challenging + deny("admin"))
    assert [await proxy.status(each) for each in ("/mcp", "/admin", "/.well-known/a")] == [401, 403, 200]
