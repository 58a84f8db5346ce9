"""Basic authentication with the hashes of htpasswd."""

from __future__ import annotations

import base64
import hashlib
from unittest.mock import Mock

import bcrypt
import pytest
import trio

from meshd.control.sources.kubernetes.cache import is_relevant_object
from meshd.features.nginx.filters.passwords import BasicAuthentication
from meshd.policy.passwords.verifier import verify
from meshd.protocol.snapshot.nginx import NginxLocation
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.exchanges import exchange
from tests.support.builders.tokens import basic
from tests.support.mesh.nginx import SETTING, ingress, secret, seen, serve

# OpenSSL computed these hashes of "secret".
APR1 = "$apr1$saltsalt$LrttParrLPdxvgutaSXWJ0"
HASHES = (
    APR1,
    "$1$saltsalt$9xy1btjgzLYfb7hivXtC//",
    "$5$saltsalt$0IyaXrmV7.sGNS6tirgqHLqX/G.FBvgkYA.lpPdS5sA",
    "$6$saltsalt$TVLlQcbpFVof5W3Yz4DTP6gRstiNuHwwTt6GLc1E5n0U0aDehy0S5knV8wiOQSpT0Y77vwPZN.Pq.H91p5hVO1",
    "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=",
)
BCRYPT = bcrypt.hashpw(b"secret", bcrypt.gensalt(4)).decode().replace("$2b$", "$2y$")
LOGIN = {"auth-type": "basic", "auth-secret": "users", "auth-realm": "Staff only"}


@pytest.mark.parametrize("hashed", [*HASHES, BCRYPT, "{PLAIN}secret"], ids=lambda each: each[:3])
def test_formats(hashed) -> None:
    assert verify(b"secret", hashed)
    assert not any(verify(wrong, hashed) for wrong in (b"", b"Secret", b"\xff\0", b"x" * 100))


@pytest.mark.parametrize(
    "hashed",
    ["", "secret", "$apr1$", BCRYPT.replace("$04$", "$31$"), "$6$rounds=999999999$a$" + "." * 86],
    ids=range(5),
)
def test_invalid_and_expensive_hashes_match_nothing(hashed) -> None:
    assert not verify(b"secret", hashed)


@pytest.mark.slow
async def test_requests(mesh) -> None:
    gateway = await serve(
        mesh,
        ingress(LOGIN),
        ingress({**LOGIN, "auth-secret": "map", "auth-secret-type": "auth-map"}, "/map", name="map"),
        secret("map", {"bob": BCRYPT}),
    )

    async def status(credentials: str, path: str = "/") -> int:
        return (await gateway.call(f"GET http://a.test{path}", headers=basic(credentials))).status

    assert await status("ann:secret") == 503
    mesh.put(secret("users", {"auth": f"# staff\nann:{APR1}\n"}), "users.yaml")
    await mesh.settled()
    answer = await gateway.call("GET http://a.test/")
    assert (answer.status, answer.headers["www-authenticate"]) == (401, 'Basic realm="Staff only"')
    assert "authorization" not in seen(await gateway.call("GET http://a.test/", headers=basic("ann:secret")))
    assert [await status(each) for each in ("ann:secret", "ann:wrong", "bob:secret", "ann")] == [200, 401, 401, 401]
    assert [await status(each, "/map") for each in ("bob:secret", "ann:secret")] == [200, 401]
    mesh.put(secret("users", {"auth": "ann:{PLAIN}new"}), "users.yaml")
    await mesh.settled()
    assert [await status(each) for each in ("ann:secret", "ann:new")] == [401, 200]


def test_a_snapshot_has_only_the_name_of_the_secret() -> None:
    snapshot = compiled(SETTING + ingress(LOGIN) + secret("users", {"auth": f"ann:{APR1}"}), GATEWAY)
    assert [each.name for each in snapshot.secrets] == ["htpasswd://default/users"]
    assert APR1[-22:] not in repr(snapshot)
    of_map = compiled(
        SETTING + ingress(LOGIN | {"auth-secret-type": "auth-map"}) + secret("users", {"ann": APR1}), GATEWAY
    )
    assert of_map.secrets[0].name != snapshot.secrets[0].name


def test_a_control_plane_stores_only_secrets_with_hashes() -> None:
    def stored(key: str, text: str) -> bool:
        return is_relevant_object("Secret", {"metadata": {}, "data": {key: base64.b64encode(text.encode()).decode()}})

    assert stored("auth", f"ann:{APR1}")
    assert all(stored("ann", each) for each in (*HASHES, BCRYPT))
    assert not stored("password", "of a database")


async def test_only_few_passwords_wait_for_their_check(autojump_clock, nursery, monkeypatch) -> None:
    async def in_thread(function):
        await trio.sleep(2)
        return function()

    monkeypatch.setattr("meshd.policy.passwords.verifier.MAX_WAITING_REQUESTS", 1)
    hashed = base64.b64encode(hashlib.sha1(b"a:b", usedforsecurity=False).digest()).decode()
    context = Mock(secret=lambda _: f"ann:{{SHA}}{hashed}", in_thread=in_thread, kept=Mock(find=lambda _, make: make()))
    check = BasicAuthentication(NginxLocation("web"), context)
    right, wrong = (
        exchange(headers=(("authorization", "Basic  " + base64.b64encode(each).decode()),))
        for each in (b"ann:a:b", b"ann:a")
    )
    assert await check(right) is None
    nursery.start_soon(check, wrong)
    await trio.sleep(1)
    assert (await check(right), (await check(wrong)).status) == (None, 503)
    await trio.sleep(2)
    assert (await check(wrong)).status == 401


async def test_a_remembered_password_belongs_to_one_hash() -> None:
    async def in_thread(function):
        return function()

    users = "ann:{PLAIN}one\nbob:{PLAIN}two"
    context = Mock(secret=lambda _: users, in_thread=in_thread, kept=Mock(find=lambda _, make: make()))
    check = BasicAuthentication(NginxLocation("web"), context)
    ann, bob = (exchange(headers=tuple(basic(each).items())) for each in ("ann:one", "bob:one"))
    assert await check(ann) is None
    assert (await check(bob)).status == 401
