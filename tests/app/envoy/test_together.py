"""Routes, destinations, rewrites and policies change together, at random and under steady requests.

In every configuration, a policy covers each route to the protected server. So a client without credentials must never
reach that server, whatever mixture of configurations Envoy has for a moment.
"""

from __future__ import annotations

import json
import random
import threading
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPException
from typing import NamedTuple

import attrs
import pytest

from tests.app.envoy import wrong_order
from tests.app.envoy.modes import ADMIN, LOGIN, begin, paths, policy, proxy
from tests.support.builders import wasm
from tests.support.builders.envoy import manager, patch
from tests.support.builders.envoy_filters import at_gateway, guard
from tests.support.builders.resources import resource, static_service
from tests.support.seeds import more_seeds
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.programs import needs_linux, until

pytestmark = [needs_linux, pytest.mark.slow, pytest.mark.timeout(1200)]

HOST = "site.example"
KEY = {"x-key": "valid"}
TOO_LONG = "a" * 17_000
"""Envoy rejects such a header value, and meshd does not."""
TOO_LARGE = "".join(f"[a-{last}]{{1000}}" for last in "yz" * 20)
"""The same for an expression."""
PROTECTIONS = {
    "AuthorizationPolicy": (
        "action: DENY, rules: [{SCOPE, when: [{key: 'request.headers[x-key]', notValues: [valid]}]}]"
    ),
    "AccessList": "SCOPE, action: ALLOW, by: 'request.headers[x-key]', entries: [valid]",
    "Password": f'SCOPE, users: ["{ADMIN}"]',
}


@attrs.frozen
class State:
    """What a configuration does with ``/admin``."""

    serial: int = 0
    server: str = ""
    """``secret``, ``public``, or "" without a route."""
    rewrite: str = ""
    by_expression: bool = False
    protection: str = "AuthorizationPolicy"
    rejected: str = ""
    """The part that Envoy rejects."""

    @property
    def protected_path(self):
        if self.server != "secret":
            return "/vault"
        # As in Istio, an AuthorizationPolicy does not cover the rewritten path.
        return self.rewrite if self.rewrite and self.protection != "AuthorizationPolicy" else "/admin"


def random_state(rng, before):
    """Half of the changes replace only the policy or only the route, which takes another way in meshd."""
    state = State(
        before.serial + 1,
        rng.choice(["secret", "secret", "public", ""]),
        rng.choice(["", "", "/v1", "/v2"]),
        rng.random() < 0.25,
        rng.choice([*PROTECTIONS]),
        rng.choice(["header", "match", "listener"]) if rng.random() < 0.12 else "",
    )
    if state.rejected:
        return state
    if rng.random() < 0.25:
        return attrs.evolve(before, protection=state.protection)
    if rng.random() < 0.3:
        return attrs.evolve(before, serial=state.serial, by_expression=state.by_expression, rejected="")
    return state


def gateway_routes(state):
    def route(uri, server, **more):
        return {"match": [{"uri": uri}], "route": [{"destination": {"host": f"{server}.example"}}], **more}

    routes = [
        {"match": [{"uri": {"exact": "/serial"}}], "directResponse": {"status": 200, "body": {"string": f"{state.serial}"}}},
        route({"prefix": "/other"}, "public"),
    ]  # fmt: skip
    if state.rejected == "header":
        headers = {"response": {"set": {"x-a": TOO_LONG}}}
        routes.append(route({"prefix": f"/bad{state.serial}"}, "public", headers=headers))
    if state.rejected == "match":
        routes.append(route({"regex": f"/bad{state.serial}/{TOO_LARGE}"}, "public"))
    if state.server:
        uri = {"regex": r"/admin/\w+"} if state.by_expression and not state.rewrite else {"prefix": "/admin"}
        routes.append(route(uri, state.server, **({"rewrite": {"uri": state.rewrite}} if state.rewrite else {})))
    return resource("VirtualService", "site", {"hosts": [HOST], "gateways": ["door"], "http": routes})


def sidecar_routes(state):
    """Only patches change the routes of an inbound port. A policy does not cover their rewrites."""

    def route(match, server, **more):
        return {"match": match, "route": {"cluster": f"outbound|80||{server}.example", **more}}

    routes = [
        {"match": {"path": "/serial"}, "direct_response": {"status": 200, "body": {"inline_string": f"{state.serial}"}}},
        route({"prefix": "/other"}, "public"),
    ]  # fmt: skip
    match = {"safe_regex": {"regex": r"/admin/\w+"}} if state.by_expression else {"prefix": "/admin"}
    if state.server:
        routes.append(route(match, state.server, **({"prefix_rewrite": state.rewrite} if state.rewrite else {})))
    else:
        routes.append({"match": match, "direct_response": {"status": 404}})
    text = at_gateway(*(patch("HTTP_ROUTE", "INSERT_FIRST", each, "SIDECAR_INBOUND") for each in routes))
    bad = route({"prefix": f"/bad{state.serial}"}, "public", misspelt=1)
    bad_patch = patch("HTTP_ROUTE", "INSERT_FIRST", bad, "SIDECAR_INBOUND")
    return text + optional_patch("bad", bad_patch, is_active=state.rejected in {"header", "match"})


def optional_patch(name, value, *, is_active):
    """A resource that is not in use selects nothing, because a proxy waits for seconds before it removes one."""
    spec = {"configPatches": [value]} | ({} if is_active else {"workloadSelector": {"labels": {"app": "none"}}})
    return guard("networking.istio.io/v1alpha3", "EnvoyFilter", spec, name, namespace="istio-system")


def configuration(role, state):
    if role == "gateway":
        text, path = gateway_routes(state), state.protected_path
    else:
        text, path = sidecar_routes(state), attrs.evolve(state, rewrite="").protected_path
    for kind, fields in PROTECTIONS.items():
        selector = [] if kind == state.protection else ["selector: {matchLabels: {app: none}}"]
        text += policy(kind, "admin", fields.replace("SCOPE", paths(f"{path}*")), *selector)
    bad_timeout = manager({"stream_idle_timeout": f"-{state.serial + 1}s"})
    return text + optional_patch("idle", bad_timeout, is_active=state.rejected == "listener")


def named_server(name):
    class Named(Handler):
        protocol_version = "HTTP/1.1"
        wbufsize = -1

        def do_GET(self):
            self.reply(200, name.encode())

    return ThreadedServer(Named)


def answer(connection, target, headers=()):
    """The name of the server, or the status."""
    try:
        response = begin(connection, target, {"host": HOST, **dict(headers)})
        body = response.read().decode()
    except (OSError, HTTPException) as error:
        connection.close()
        return repr(error)
    return body if response.status == 200 else str(response.status)


class Record(NamedTuple):
    client: str
    answer: str
    states: tuple[State, ...]
    """The configurations that Envoy may have had."""


@attrs.define
class Clients:
    """Each one repeats its request on a connection that stays open."""

    states: list[State]
    oldest: int = 0
    """The index of the last configuration that was seen to run."""
    records: list[Record] = attrs.field(factory=list)

    @contextmanager
    def running(self, running_proxy):
        stop = threading.Event()

        def repeat(name, target, headers, pause):
            with closing(running_proxy.connect()) as connection:
                while not stop.wait(pause):
                    oldest = self.oldest
                    result = answer(connection, target, headers)
                    self.records.append(Record(name, result, tuple(self.states[oldest:])))

        requests = [
            ("anonymous", "/admin/report?format=.png", {}, 0.005),
            ("anonymous", "/admin/report", {}, 0.01),
            ("member", "/admin/report", LOGIN | KEY, 0.02),
            ("visitor", "/other", {}, 0.02),
        ]
        threads = [threading.Thread(target=repeat, args=arguments) for arguments in requests]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            stop.set()
            for thread in threads:
                thread.join()

    def answers(self, client):
        return Counter(record.answer for record in self.records if record.client == client)

    def wrongly_refused(self):
        """The failed requests of clients with permission."""
        failed = []
        for record in self.records:
            allowed = {"public"} if record.client == "visitor" else {state.server or "404" for state in record.states}
            if record.client != "anonymous" and record.answer not in allowed:
                failed.append(record)
        return failed


def play(home, role, seed, changes, *, with_wasm=False, **options):
    rng, clients = random.Random(seed), Clients([State()])
    with ExitStack() as stack:
        base = ""
        for name in ("secret", "public"):
            base += static_service(f"{name}.example", target=stack.enter_context(named_server(name)).server_port)
        if with_wasm:
            (home / "plugin.wasm").write_bytes(wasm.plugin())
            spec = {"url": f"file://{home}/plugin.wasm", "pluginConfig": {"a": 1}}
            base += guard("extensions.istio.io/v1alpha1", "WasmPlugin", spec, namespace="istio-system")
        running = stack.enter_context(proxy(home, role, base + configuration(role, State()), **options))
        probe = stack.enter_context(closing(running.connect()))
        stack.enter_context(clients.running(running))
        while len(clients.states) <= changes:
            state = random_state(rng, clients.states[-1])
            if configuration(role, state) == configuration(role, clients.states[-1]):
                continue
            clients.states.append(state)
            running.configure(base + configuration(role, state))
            # Some changes are overtaken by the next one.
            if rng.random() < 0.75 or len(clients.states) > changes:
                until(lambda serial=state.serial: answer(probe, "/serial") == str(serial), running.program.text[-2000:])
                clients.oldest = next(index for index, each in enumerate(clients.states) if each.serial == state.serial)
        if with_wasm:
            assert ("x-plugin", json.dumps({"a": 1}, separators=(",", ":"))) in running.request("/").headers
        rejections = running.program.text.count("Envoy rejects the new")
    print(f"{changes} changes, {rejections} rejections", *map(clients.answers, ("anonymous", "member", "visitor")))  # noqa: T201
    assert rejections
    assert clients.answers("anonymous").keys() >= {"401", "403", "404", "public"}
    assert clients.answers("member")["secret"]
    assert [record for record in clients.records if record[:2] == ("anonymous", "secret")][:3] == []
    return clients


SHORT_AND_LONG = [40, pytest.param(200, marks=pytest.mark.long)]


@pytest.mark.parametrize("seed", [1, *more_seeds()])
@pytest.mark.parametrize("changes", SHORT_AND_LONG)
@pytest.mark.parametrize("role", ["gateway", "sidecar"])
def test_no_forbidden_request_passes_and_no_allowed_one_fails(tmp_path, role, changes, seed):
    assert play(tmp_path, role, seed, changes).wrongly_refused()[:3] == []


@pytest.mark.parametrize("changes", SHORT_AND_LONG)
@pytest.mark.parametrize("role", ["gateway", "sidecar"])
def test_a_wrong_order_causes_only_503(tmp_path, role, changes):
    clients = play(tmp_path, role, 2, changes, python=(wrong_order.__file__,))
    assert {record.answer for record in clients.wrongly_refused()} == {"503"}


@pytest.mark.long
@pytest.mark.parametrize("options", [{"with_wasm": True}, {"threads": 2}], ids=["Wasm", "two threads"])
def test_other_envoys(tmp_path, options):
    assert play(tmp_path, "gateway", 3, 200, **options).wrongly_refused()[:3] == []
