"""A changed policy applies to the next request on every connection, and drains only what it must."""

from __future__ import annotations

import json
import re
import ssl
import threading
import time
from contextlib import closing, suppress
from http.client import HTTPConnection
from socket import create_connection

import pytest
import trustme

from meshd.app.envoy.old_streams import MAX_IDLE_WAIT
from tests.app.envoy.modes import ADMIN, SIGNER, Application, begin, paths, policy, proxy
from tests.support.builders import wasm
from tests.support.builders.envoy import http_filter, patch
from tests.support.builders.envoy_filters import TYPES, envoy_filter
from tests.support.builders.resources import resource
from tests.support.system.http import Handler, Load, ThreadedServer, get
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE, needs_linux, until

pytestmark = [needs_linux, pytest.mark.slow, pytest.mark.timeout(300)]

DENIAL = policy("AuthorizationPolicy", "a", f"action: DENY, rules: [{{{paths('/a')}}}]")
REFUSALS = {
    DENIAL: 403,
    policy("AuthorizationPolicy", "a", f"rules: [{{{paths('/b')}}}]"): 403,
    policy("AccessList", "a", "action: DENY, entries: [127.0.0.0/8]"): 403,
    policy("Password", "a", paths("/a"), f'users: ["{ADMIN}"]'): 401,
    policy("RequestAuthentication", "a", f"jwtRules: [{{issuer: me, jwks: {json.dumps(SIGNER.jwks)}}}]"): 401,
    policy("RateLimit", "a", "limits: [{requests: 1, per: hour}]"): 429,
    policy("Quota", "a", "amount: 1, per: month"): 429,
}
INVALID_TOKEN = {"authorization": "Bearer a.b.c"}
TO_SHOP = "[{route: [{destination: {host: shop.example}}]}]"


def drained_chains(running):
    stats = get(f"http://{running.admin}/stats?filter=listener_modified|listener_in_place_updated")
    return sum(map(int, re.findall(r": (\d+)", stats)))


@pytest.mark.parametrize("role", ["gateway", "sidecar"])
def test_an_open_connection_gets_each_change_at_once(tmp_path, role):
    with proxy(tmp_path, role, "") as running, closing(running.connect()) as connection:
        assert running.request("/a", INVALID_TOKEN, connection=connection).status == 200
        socket = connection.sock
        for refusal in REFUSALS.items():
            for text, status in (refusal, ("", 200)):
                running.configure(text)
                until(lambda status=status: running.request("/a", INVALID_TOKEN).status == status)
                assert running.request("/a", INVALID_TOKEN, connection=connection).status == status, text
                assert connection.sock is socket, text
        assert "Envoy:" not in running.program.text


def test_only_a_stricter_rule_with_running_streams_drains_the_listener(tmp_path):
    with proxy(tmp_path, "gateway", "") as gateway, closing(gateway.connect()) as connection:

        def change(text, status):
            gateway.configure(text)
            until(lambda: gateway.request("/a").status == status)
            time.sleep(MAX_IDLE_WAIT + 2)

        change(DENIAL, 403)
        stream = begin(connection, "/stream")
        try:
            change(policy("Password", "a", paths("/a"), f'users: ["{ADMIN}"]'), 401)
            assert drained_chains(gateway) == 0
            gateway.configure(DENIAL)
            until(lambda: drained_chains(gateway))
        finally:
            Application.may_continue.release()
        assert stream.read() == b"data: first\n\ndata: last\n\n"
        assert gateway.request("/a", connection=connection).status == 403


def test_a_site_with_a_password_is_never_open_while_it_is_added_or_removed(tmp_path):
    site = resource("VirtualService", "wiki", f"{{hosts: [wiki.example], gateways: [door], http: {TO_SHOP}}}")
    site += policy("Password", "wiki", "to: [{operation: {hosts: [wiki.example]}}]", f'users: ["{ADMIN}"]')
    wiki = {"host": "wiki.example"}
    unknown = "{directResponse: {status: 404}}"
    with (
        proxy(tmp_path, "gateway", "", routes=[unknown]) as gateway,
        Load(gateway.address, threads=3, pause=0, host="wiki.example") as load,
    ):
        for text, status in [(site, 401), ("", 404)] * 8:
            gateway.configure(text)
            until(lambda status=status: gateway.request("/", wiki).status == status)
    assert load.good == []
    assert {response.status for response in load.failed} == {401, 404}


def protected_hosts(hosts):
    site = resource("VirtualService", "wiki", f"{{hosts: [{hosts}], gateways: [door], http: {TO_SHOP}}}")
    return site + policy("Password", "wiki", f"to: [{{operation: {{hosts: [{hosts}]}}}}]", f'users: ["{ADMIN}"]')


def protected_path(action):
    rules = f"[{{match: [{{uri: {{prefix: /}}}}], {action}}}]"
    site = resource("VirtualService", "wiki", f"{{hosts: [wiki.example], gateways: [door], http: {rules}}}")
    return site + policy("Password", "wiki", paths("/new/*"), f'users: ["{ADMIN}"]')


def protected_prefix(prefix, protected):
    rules = f"[{{match: [{{uri: {{prefix: {prefix}}}}}], route: [{{destination: {{host: shop.example}}}}]}}]"
    site = resource("VirtualService", "wiki", f"{{hosts: [wiki.example], gateways: [door], http: {rules}}}")
    return site + policy("Password", "wiki", paths(protected), f'users: ["{ADMIN}"]')


def protected_wildcard(exceptions):
    site = resource("VirtualService", "all", f"{{hosts: ['*.example'], gateways: [door], http: {TO_SHOP}}}")
    scope = f"to: [{{operation: {{hosts: ['*.example'], notHosts: [{exceptions}]}}}}]"
    return site + policy("Password", "wiki", scope, f'users: ["{ADMIN}"]')


CLOSED_WIKI = resource(
    "VirtualService", "wiki", "{hosts: [wiki.example], gateways: [door], http: [{directResponse: {status: 404}}]}"
)


@pytest.mark.parametrize(
    ("closed", "removed"),
    [
        (protected_hosts("a.example, wiki.example"), protected_hosts("a.example")),
        (protected_hosts("wiki.example"), protected_hosts("b.example")),
        (
            protected_path("rewrite: {uri: /new/}, route: [{destination: {host: shop.example}}]"),
            protected_path("directResponse: {status: 404}"),
        ),
        (protected_prefix("/", "/*"), protected_prefix("/new", "/new*")),
        (protected_wildcard("a.example"), protected_wildcard("wiki.example") + CLOSED_WIKI),
    ],
    ids=["one of two hosts", "renamed host", "rewrite", "other path", "exception from a wildcard"],
)
def test_a_route_is_never_open_while_it_changes_with_its_password(tmp_path, closed, removed):
    with (
        proxy(tmp_path, "gateway", "", routes=["{directResponse: {status: 404}}"]) as gateway,
        Load(gateway.address, threads=3, pause=0, host="wiki.example") as load,
    ):
        for text, status in [(closed, 401), (removed, 404)] * 6:
            gateway.configure(text)
            until(lambda status=status: gateway.request("/", {"host": "wiki.example"}).status == status)
    assert load.good == []
    assert {response.status for response in load.failed} == {401, 404}


def test_a_path_of_both_tables_is_served_throughout_a_change(tmp_path):
    with proxy(tmp_path, "gateway", "") as gateway:
        wide, narrow = protected_prefix("/", "/a"), protected_prefix("/new", "/new/a")
        gateway.configure(wide)
        until(lambda: gateway.request("/a", {"host": "wiki.example"}).status == 401)
        with Load(gateway.address, "/new/b?c=d", threads=3, pause=0, host="wiki.example") as load:
            for text, status in [(narrow, 401), (wide, 200)] * 4:
                gateway.configure(text)
                until(lambda status=status: gateway.request("/new/a", {"host": "wiki.example"}).status == status)
    assert load.good
    assert load.failed == []


def test_a_connection_of_a_changed_server_does_not_miss_a_new_policy(tmp_path):
    authority = trustme.CA()
    authority.issue_cert("a.example").private_key_and_cert_chain_pem.write_to_path(tmp_path / "site.pem")
    context = ssl.create_default_context(cadata=authority.cert_pem.bytes().decode())
    port = free_port()

    def https(name, hosts):
        tls = f"{{mode: SIMPLE, serverCertificate: {tmp_path}/site.pem, privateKey: {tmp_path}/site.pem}}"
        server = f"{{port: {{number: {port}, name: {name}, protocol: HTTPS}}, hosts: [{hosts}], tls: {tls}}}"
        site = resource("VirtualService", "site", f"{{hosts: ['*'], gateways: [https], http: {TO_SHOP}}}")
        return resource("Gateway", "https", f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}") + site

    def status(connection):
        connection.request("GET", "/a")
        with connection.getresponse() as response:
            response.read()
            return response.status

    def connect():
        connection = HTTPConnection("a.example")
        connection.sock = context.wrap_socket(create_connection(("127.0.0.1", port)), server_hostname="a.example")
        return closing(connection)

    def fresh_status():
        with suppress(OSError), connect() as connection:
            return status(connection)

    with proxy(tmp_path, "gateway", "") as gateway:
        for changed, expected in ((https("one", "a.example, b.example"), 403), (https("two", "a.example"), 503)):
            gateway.configure(https("one", "a.example"))
            until(lambda: fresh_status() == 200)
            with connect() as connection:
                assert status(connection) == 200
                gateway.configure(changed + DENIAL)
                until(lambda: fresh_status() == 403)
                time.sleep(1)
                assert status(connection) == expected


def test_filters_of_patches_keep_their_positions(tmp_path):
    def insertion(name, before, more=""):
        script = f"function envoy_on_response(h) h:headers():add('x-order', '{name}') end"
        lua = f"{{'@type': type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua, inlineCode: \"{script}\"}}"
        match = f"{{listener: {{filterChain: {{filter: {{name: envoy.filters.network.http_connection_manager, subFilter: {{name: {before}}}}}}}}}}}"
        value = f"{{name: {name}, typed_config: {lua}{more}}}"
        return f"{{applyTo: HTTP_FILTER, match: {match}, patch: {{operation: INSERT_BEFORE, value: {value}}}}}"

    patches = (
        insertion("first", "envoy.filters.http.rbac"),
        insertion("unused", "envoy.filters.http.rbac", ", disabled: true"),
        insertion("last", "envoy.filters.http.router"),
    )
    envoy_filter = policy("EnvoyFilter", "order", f"configPatches: [{', '.join(patches)}]")
    with proxy(tmp_path, "gateway", envoy_filter + DENIAL) as gateway, closing(gateway.connect()) as connection:
        seen = gateway.request("/b", connection=connection)
        assert [value for name, value in seen.headers if name == "x-order"] == ["first", "last"]
        gateway.configure(envoy_filter + DENIAL.replace("/a", "/b"))
        until(lambda: gateway.request("/b").status == 403)
        assert gateway.request("/b", connection=connection).status == 403


def test_a_former_client_does_not_get_the_routes_that_came_with_stricter_tls(tmp_path):
    authority, port = trustme.CA(), free_port()
    authority.issue_cert("a.example").private_key_and_cert_chain_pem.write_to_path(tmp_path / "site.pem")
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")

    def site(client, status):
        files = f"serverCertificate: {tmp_path}/site.pem, privateKey: {tmp_path}/site.pem, caCertificates: {tmp_path}/ca.pem"
        tls = f"{{mode: MUTUAL, {files}, subjectAltNames: [{client}]}}"
        server = f"{{port: {{number: {port}, name: a, protocol: HTTPS}}, hosts: [a.example], tls: {tls}}}"
        routes = f"{{hosts: ['*'], gateways: [https], http: [{{directResponse: {{status: {status}}}}}]}}"
        servers = resource("Gateway", "https", f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}")
        return servers + resource("VirtualService", "site", routes)

    def connect(client):
        context = ssl.create_default_context(cadata=authority.cert_pem.bytes().decode())
        authority.issue_cert(client).configure_cert(context)
        connection = HTTPConnection("a.example")
        connection.sock = context.wrap_socket(create_connection(("127.0.0.1", port)), server_hostname="a.example")
        return closing(connection)

    def status(connection):
        with begin(connection, "/", {"host": "a.example"}) as response:
            return response.status

    def fresh_status(client):
        with suppress(OSError), connect(client) as connection:
            return status(connection)

    with proxy(tmp_path, "gateway", site("former.example", 404)) as gateway, connect("former.example") as connection:
        assert status(connection) == 404
        gateway.configure(site("present.example", 200))
        until(lambda: fresh_status("present.example") == 200)
        assert status(connection) == 404


def test_a_new_route_waits_for_the_new_module_of_its_plugin(tmp_path):
    requested, may_respond = threading.Event(), threading.Event()

    class Modules(Handler):
        def do_GET(self):
            if self.path == "/2":
                requested.set()
                may_respond.wait(PATIENCE)
            self.reply(200, wasm.plugin())

    def version(number):
        rules = f"[{{directResponse: {{status: {200 + number}}}}}]"
        site = resource("VirtualService", "a", f"{{hosts: [a.example], gateways: [door], http: {rules}}}")
        spec = {"url": f"{modules.url}/{number}", "phase": "AUTHN", "pluginConfig": {"v": number}}
        return site + resource("WasmPlugin", "a", spec, api="extensions.istio.io/v1alpha1", namespace="istio-system")

    def seen():
        response = gateway.request("/", {"host": "a.example"})
        return response.status, dict(response.headers)["x-plugin"]

    with ThreadedServer(Modules) as modules, proxy(tmp_path, "gateway", version(1)) as gateway:
        gateway.configure(version(2))
        try:
            assert requested.wait(PATIENCE)
            assert {seen() for _ in range(100)} == {(201, '{"v":1}')}
        finally:
            may_respond.set()
        until(lambda: seen() == (202, '{"v":2}'))


def lua_filter(name, script):
    settings = {"@type": f"{TYPES}.http.lua.v3.Lua", "inline_code": f"function envoy_on_request(h) {script} end"}
    return envoy_filter(http_filter({"name": name, "typed_config": settings}), name=name, namespace="istio-system")


@pytest.mark.parametrize("role", ["gateway", "sidecar"])
def test_an_open_connection_gets_the_first_patch(tmp_path, role):
    with proxy(tmp_path, role, "") as running, closing(running.connect()) as connection:
        assert running.request("/", connection=connection).status == 200
        running.configure(lua_filter("closed", "h:respond({[':status'] = '403'}, '')"))
        until(lambda: running.request("/").status == 403)
        assert running.request("/", connection=connection).status == 403


def test_a_rejected_route_turns_no_valid_patch_off(tmp_path):
    removal = patch("VIRTUAL_HOST", "MERGE", {"request_headers_to_remove": ["x-user"]}, "GATEWAY")
    patches = envoy_filter(removal, name="removal", namespace="istio-system") + lua_filter("harmless", "")
    rule = f"{{directResponse: {{status: 200}}, headers: {{response: {{set: {{x-a: {'a' * 17_000}}}}}}}}}"
    rejected = resource("VirtualService", "a", f"{{hosts: [a.example], gateways: [door], http: [{rule}]}}")
    with proxy(tmp_path, "gateway", patches) as gateway:
        gateway.configure(patches + rejected)
        until(lambda: gateway.request("/", {"host": "a.example"}).status == 503)
        assert not re.search("WARNING EnvoyFilter", gateway.program.text)


def test_a_port_returns_together_with_a_rejected_filter(tmp_path):
    port = free_port()

    def configuration(number, script):
        servers = f"{{port: {{number: {port if script else 80}, name: a, protocol: HTTP}}, hosts: [a.example]}}"
        rules = f"[{{directResponse: {{status: {200 + number}}}}}]"
        text = resource("VirtualService", "a", f"{{hosts: [a.example], gateways: [door, more], http: {rules}}}")
        text += resource("Gateway", "more", f"{{selector: {{istio: ingressgateway}}, servers: [{servers}]}}")
        return (
            text
            + lua_filter("valid", "if false then h:respond({[':status'] = '403'}, '') end")
            + lua_filter("other", script)
        )

    with proxy(tmp_path, "gateway", configuration(0, "local a")) as gateway:
        for number in range(10, 22):
            gateway.configure(configuration(number, f"({number}" if number % 2 else ""))
            until(lambda status=200 + number: gateway.request("/", {"host": "a.example"}).status == status)
        gateway.program.wait_for("WARNING EnvoyFilter istio-system/other")
        assert "Envoy rejects the new listeners" not in gateway.program.text
