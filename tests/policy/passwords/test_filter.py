"""The kind Password, from its validation to the application."""

from __future__ import annotations

import attrs
import pytest
import trio

from meshd.analysis.analyzers.registry import analyze
from meshd.config.model.mesh import Mesh
from meshd.config.model.secrets import KeyAccess, find_secret
from meshd.policy.https_redirect import https_redirect
from meshd.protocol.snapshot.route import Redirect
from tests.support.builders.compiled import compiled
from tests.support.builders.documents import documents, problem_lines
from tests.support.builders.exchanges import exchange
from tests.support.builders.scopes import HASH, USERS, resource, to
from tests.support.builders.snapshots import route
from tests.support.builders.tls import tls_client, web_secret
from tests.support.builders.tokens import basic
from tests.support.mesh.nginx import secret
from tests.support.mesh.proxies import CLIENT, GATEWAY, SIDECAR, start_proxy

ACCOUNT = resource("Password", f"secret: a, {to('paths: [/account/*]')}")
SECRETS = {"htpasswd://default/a": f"ann:{HASH}\nbob:{HASH}", "htpasswd://default/b": f"bob:{HASH}"}
ANN, BOB = basic("ann:secret"), basic("bob:secret")


async def test_requests(nursery, autojump_clock):
    proxy = await start_proxy(nursery, ACCOUNT, secret=lambda name: SECRETS.get(name, ""))
    headers = ({}, basic("ann:x"), basic("eve:secret"), ANN)
    assert [await proxy.status("//account", each) for each in headers] == [401, 401, 401, 200]
    assert proxy.received("authorization") is None
    assert await proxy.status("/") == 200
    proxy.load(ACCOUNT + resource("Password", "secret: b", "b"))
    assert [await proxy.status("/account", each) for each in (ANN, BOB)] == [401, 200]
    proxy.load(resource("Password", "secret: a, forwardHeader: true"))
    assert (await proxy.status("/", ANN), proxy.received("authorization")) == (200, ANN["authorization"])
    proxy.load(resource("Password", "secret: missing"))
    assert await proxy.status("/", ANN) == 503


async def test_attempts_are_limited_even_if_they_arrive_at_once(nursery, autojump_clock):
    hashed = []

    async def slowly(function):
        hashed.append(function)
        await trio.sleep(0.01)
        return function()

    proxy = await start_proxy(nursery, resource("Password", "secret: a"), secret=SECRETS.get, in_thread=slowly)

    async def at_once(passwords):
        statuses = []

        async def send(password):
            headers = [(b"authorization", basic(f"ann:{password}")["authorization"].encode())]
            statuses.append((await proxy.client.request(proxy.address(80), "GET", "/", headers=headers)).status)

        async with trio.open_nursery() as clients:
            for each in passwords:
                clients.start_soon(send, each)
        return sorted(statuses)

    assert (await at_once(["secret"] * 12), await at_once(["wrong"] * 12)) == ([200] * 12, [401] * 12)
    assert len(hashed) == 2
    await trio.sleep(60)
    assert await at_once(range(12)) == [401] * 10 + [429] * 2
    assert [await proxy.status("/", each) for each in (ANN, BOB)] == [429, 200]
    await trio.sleep(6)
    assert [await proxy.status("/", ANN) for _ in range(3)] == [200] * 3


SITE = """
{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: a},
 spec: {selector: {istio: ingressgateway}, servers: [{port: {number: 80, name: a, protocol: HTTP}, hosts: [a.test], %s}]}}
---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: a},
 spec: {hosts: [a.test], gateways: [a], http: [{%s}]}}
"""


@pytest.mark.parametrize(
    ("server", "rule", "status"),
    [
        ("tls: {httpsRedirect: true}", "route: [{destination: {host: web}}]", 301),
        ("", "redirect: {scheme: https, redirectCode: 308}", 308),
        ("", "redirect: {scheme: https, uri: /private}", 401),
        ("", "redirect: {scheme: https, authority: private.test}", 401),
        ("", "redirect: {port: 81}", 401),
        ("", "match: [{uri: {exact: /other}}], directResponse: {status: 204}", 401),
    ],
)
async def test_a_redirect_to_https_comes_before_the_password(nursery, autojump_clock, server, rule, status):
    text = SITE % (server, rule) + resource("Password", "secret: a", "a", "istio-system")
    proxy = await start_proxy(nursery, text, GATEWAY, secret=lambda _: f"ann:{HASH}")
    assert await proxy.status() == status


async def test_a_rate_limit_counts_wrong_passwords(nursery, autojump_clock):
    text = ACCOUNT + resource("RateLimit", "limits: [{requests: 2, per: hour}]")
    proxy = await start_proxy(nursery, text, secret=SECRETS.get)
    assert [await proxy.status("/account", each) for each in (basic("ann:x"), ANN, ANN)] == [401, 200, 429]


async def test_a_cancelled_attempt_lets_no_waiting_request_pass(nursery, autojump_clock):
    async def slowly(function):
        await trio.sleep(2)
        return function()

    proxy = await start_proxy(nursery, ACCOUNT, secret=SECRETS.get, in_thread=slowly)
    wrong = basic("ann:x")

    async def leave():
        connection = await proxy.running.network.network.machine(CLIENT).connect(proxy.address(80))
        await connection.send(
            b"GET /account HTTP/1.1\r\nhost: a\r\nauthorization: %b\r\n\r\n" % wrong["authorization"].encode()
        )
        await trio.sleep(1)
        connection.close()

    nursery.start_soon(leave)
    await trio.sleep(0.5)
    assert await proxy.status("/account", wrong) == 401


async def test_a_file(nursery, autojump_clock, tmp_path):
    proxy = await start_proxy(nursery, resource("Password", "file: .htpasswd"), lists=str(tmp_path))
    assert await proxy.status("/", ANN) == 503
    for text, status in ((f"\ufeffann:{HASH}\r\n", 200), (f"bob:{HASH}", 401), ("", 503)):
        (tmp_path / ".htpasswd").write_bytes(text.encode())
        await trio.sleep(5)
        assert await proxy.status("/", ANN) == status


@pytest.mark.parametrize(("owner", "readers"), [("a", {"a"}), ("istio-system", {"istio-system", "meshd-system"})])
def test_only_the_namespace_of_the_resource_gets_the_hashes(owner, readers):
    text, name = resource("Password", USERS, "p", owner), f"htpasswd://{owner}/Password/p"
    mesh = Mesh.of(documents(text))
    for namespace in ("a", "istio-system", "meshd-system"):
        proxy = attrs.evolve(SIDECAR, namespace=namespace)
        snapshot, found = (
            compiled(text, proxy),
            find_secret(mesh.secrets, proxy, name, mesh.gateway_secrets, KeyAccess.NONE),
        )
        assert bool(found) == bool(snapshot.secrets) == (namespace in readers)
        assert HASH not in repr(snapshot)


@pytest.mark.parametrize(
    ("spec", "problem"),
    [
        ("realm: a", "exactly one"),
        (f"{USERS}, secret: a", "exactly one"),
        ("users: ['ann:hunter2']", "meshd password"),
        (f"users: ['ann:{HASH}', 'ann:{HASH}']", "twice"),
        ("secret: other/a", "namespace of this resource"),
        ("file: ../htpasswd", "no path"),
        (f"{USERS}, realm: 'a\"'", "quotes"),
        *((f"{USERS}, {to(f'paths: [{each!r}]')}", "matches no path") for each in ("a", "/a/*/b", "/a?b", "*a*")),
        (f"{USERS}, {to('hosts: [a.test/b]')}", "matches no host"),
        (f"{USERS}, {to('methods: [post]')}", "write POST"),
        (f"{USERS}, when: [{{key: 'request.headers[:path]', values: [/a]}}]", "bypass"),
    ],
)
def test_errors(spec, problem):
    lines = problem_lines(resource("Password", spec))
    assert any(each.startswith("error") and problem in each for each in lines)
    assert "hunter2" not in str(lines)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        (ACCOUNT, "there is no Secret default/a"),
        (ACCOUNT + secret("a", {"auth": "hunter2"}), "no line USER:HASH"),
        (ACCOUNT + secret("a", {"auth": f"ann:{HASH}\nbob:{{PLAIN}}a\neve:abJnggxhB/yWI:comment"}), ""),
        (ACCOUNT + secret("a", {"auth": f"ann:{HASH}\nbob:hunter2"}), "line 2 (bob): the hash is invalid"),
        (resource("AccessList", "secret: a") + secret("a", {"entries": "10.0.0.1\nhunter2"}), "line 2"),
        (resource("Password", USERS, namespace="istio-system"), "other namespaces"),
    ],
    ids=range(6),
)
def test_findings(text, problem):
    found = "".join(each.message for each in analyze(documents(text)) if each.code == "MD0210")
    assert (problem in found, bool(found), "hunter2" in found) == (True, bool(problem), False)


async def test_a_redirect_of_a_request_with_tls_needs_the_password(nursery, autojump_clock):
    text = SITE % ("tls: {mode: SIMPLE, credentialName: site}", "redirect: {scheme: https}")
    text = text.replace("HTTP", "HTTPS") + resource("Password", "secret: a", "a", "istio-system")
    proxy = await start_proxy(
        nursery, text, GATEWAY, {"kubernetes://site": web_secret("a.test")}, secret=lambda _: f"ann:{HASH}"
    )
    assert await proxy.status(context=tls_client(), server_name="a.test") == 401


def test_a_redirect_to_another_prefix_needs_the_password():
    request = exchange()
    request.route = route(Redirect(scheme="https", prefix="/private"))
    assert https_redirect(request) is None
