"""ExternalAuth of the Gateway API in meshd's own gateway and in Envoy, with authorizers for HTTP, HTTPS and gRPC."""

from __future__ import annotations

import json
import ssl
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from types import SimpleNamespace

import pytest
import trustme

from meshd.policy.ext_authz.grpc import MESSAGES
from tests.support.servers.envoy import envoy_path
from tests.support.servers.web import grpc_server
from tests.support.system.http import Handler, ThreadedServer, fetch
from tests.support.system.ports import free_port
from tests.support.system.programs import NO_SERVERS, PATIENCE, running, until

pytestmark = pytest.mark.slow

API = "gateway.networking.k8s.io/v1"
ALLOWED = {"authorization": "yes"}
ORIGIN = {"origin": "https://shop.test"}
CHALLENGE = 'Bearer resource_metadata="https://shop.test/%7Ea"'


def document(api, kind, name, spec, field="spec", **metadata):
    metadata = {"name": name, "namespace": "istio-system", **metadata}
    return json.dumps({"apiVersion": api, "kind": kind, "metadata": metadata, field: spec}) + "\n---\n"


def service(name, port):
    """Its port does not declare HTTP/2, which gRPC needs."""
    spec = {"hosts": [f"{name}.test"], "ports": [{"number": 80, "name": "http", "targetPort": port}]}
    spec |= {"resolution": "STATIC", "endpoints": [{"address": "127.0.0.1"}]}
    return document("networking.istio.io/v1", "ServiceEntry", name, spec)


def backend(name):
    return {"group": "networking.istio.io", "kind": "Hostname", "name": f"{name}.test", "port": 80}


def check(name="http", **settings):
    protocol = "GRPC" if name == "grpc" else "HTTP"
    return {"type": "ExternalAuth", "externalAuth": {"protocol": protocol, "backendRef": backend(name), **settings}}


def tls_policy(name, hostname):
    validation = {"hostname": hostname, "caCertificateRefs": [{"group": "", "kind": "ConfigMap", "name": "ca"}]}
    target = {"group": "networking.istio.io", "kind": "ServiceEntry", "name": name}
    return document(API, "BackendTLSPolicy", name, {"targetRefs": [target], "validation": validation})


EDITS = {
    "type": "RequestHeaderModifier",
    "requestHeaderModifier": {"set": [{"name": "x-key", "value": "set"}], "remove": ["x-user"]},
}
LISTS = {"path": "/check", "allowedHeaders": ["X-Key"], "allowedResponseHeaders": ["X-User", "x-role"]}
RULES = {
    "defaults": [check(http={})],
    "lists": [check(http=LISTS)],
    "body": [check(forwardBody={"maxSize": 8})],
    "grpc": [check("grpc", grpc={}, forwardBody={"maxSize": 8})],
    "grpc-list": [check("grpc", grpc={"allowedHeaders": ["Authorization"]})],
    "edits-first": [EDITS, check(http=LISTS)],
    "edits-last": [check(http=LISTS), EDITS],
    "rewrite": [
        check(),
        {"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplaceFullPath", "replaceFullPath": "/new"}}},
    ],
    "cors": [check(), {"type": "CORS", "cors": {"allowOrigins": [ORIGIN["origin"]]}}],
    "tls": [check("tls")],
    "wrong-name": [check("wrong-name")],
    "stopped": [check("stopped")],
    "missing": [check("missing")],
    "token": [],
    "open": [],
}


SCRIPT = """function envoy_on_request(handle)
  if handle:headers():get(":path") == "/open/jump" then
    handle:headers():replace(":path", "/lists")
    handle:clearRouteCache()
  end
end"""


def script_before_router():
    settings = {"@type": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua", "inlineCode": SCRIPT}
    manager = {
        "name": "envoy.filters.network.http_connection_manager",
        "subFilter": {"name": "envoy.filters.http.router"},
    }
    patch = {
        "applyTo": "HTTP_FILTER",
        "match": {"context": "GATEWAY", "listener": {"filterChain": {"filter": manager}}},
        "patch": {"operation": "INSERT_BEFORE", "value": {"name": "jump", "typed_config": settings}},
    }
    return document("networking.istio.io/v1alpha3", "EnvoyFilter", "jump", {"configPatches": [patch]})


def routes(rules):
    listed = [
        {"matches": [{"path": {"value": f"/{name}"}}], "filters": filters, "backendRefs": [backend("app")]}
        for name, filters in rules.items()
    ]
    redirect = {"type": "RequestRedirect", "requestRedirect": {"hostname": "other.test"}}
    listed += (
        [{"matches": [{"path": {"value": "/redirect"}}], "filters": [check(), redirect]}] if len(rules) > 1 else []
    )
    return document(API, "HTTPRoute", "site", {"parentRefs": [{"name": "edge"}], "rules": listed})


def recording_handler(requests, *, decides):
    class Recorder(Handler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            requests.append(
                SimpleNamespace(method=self.command, path=self.path, headers=self.headers, body=self.read_body())
            )
            if decides and self.headers["authorization"] != "yes":
                self.reply(401, b"log in", [("location", "/login"), ("set-cookie", "state=1")])
            else:
                self.reply(200, b"ok", [("x-user", "ann"), ("x-other", "1"), ("content-type", "text/plain")])

        do_POST = do_OPTIONS = do_GET

    return Recorder


def grpc_authorizer(requests):
    def decide(data, _context):
        http = MESSAGES.CheckRequest.FromString(data).attributes.request.http
        requests.append(http)
        response = MESSAGES.CheckResponse()
        if http.headers.get("authorization") == "yes":
            header = response.ok_response.headers.add().header
            header.key, header.value = "x-user", "ann"
        else:
            response.status.code, response.denied_response.status.code = 16, 401
        return response.SerializeToString()

    return grpc_server({"/envoy.service.auth.v3.Authorization/Check": decide})


@pytest.fixture(scope="module", params=["meshd", "envoy"])
def site(request, tmp_path_factory):
    """A gateway whose only route has no filter. ``site.load`` replaces the routes."""
    flags = ("--envoy", envoy_path(), "--workers", "1") if request.param == "envoy" else ()
    home, port, checks, served = tmp_path_factory.mktemp("site"), free_port(), [], []
    authority, tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("tls.test").configure_cert(tls)
    with ExitStack() as stack:
        authorizer = recording_handler(checks, decides=True)
        ports = {
            "app": stack.enter_context(ThreadedServer(recording_handler(served, decides=False))).server_port,
            "http": stack.enter_context(ThreadedServer(authorizer)).server_port,
            "tls": stack.enter_context(ThreadedServer(authorizer, tls=tls)).server_port,
            "grpc": stack.enter_context(grpc_authorizer(checks)),
            "stopped": free_port(),
        }
        listeners = [{"name": "http", "port": 80, "protocol": "HTTP"}]
        deny = {"action": "DENY", "rules": [{"to": [{"operation": {"paths": ["/token"]}}]}]}
        policy = ("security.istio.io/v1", "AuthorizationPolicy")
        (home / "config").mkdir()
        (home / "config/site.yaml").write_text(
            "".join(service(name, number) for name, number in {**ports, "wrong-name": ports["tls"]}.items())
            + document(API, "Gateway", "edge", {"gatewayClassName": "istio", "listeners": listeners})
            + document("v1", "ConfigMap", "ca", {"ca.crt": authority.cert_pem.bytes().decode()}, "data")
            + script_before_router()
            + tls_policy("tls", "tls.test")
            + tls_policy("wrong-name", "other.test")
            + document(*policy, "token", deny, annotations={"meshd.dev/www-authenticate": CHALLENGE})
            + document(*policy, "token-2", json.loads(json.dumps(deny).replace("/token", "/token/2")))
        )

        def load(rules):
            (home / "new").write_text(routes(rules))
            (home / "new").replace(home / "config/routes.yaml")

        def send(target, method="GET", body=None, **headers):
            checks.clear()
            served.clear()
            return fetch(f"http://127.0.0.1:{port}{target}", method, body, host="shop.test", **headers)

        load({"open": []})
        arguments = ("gateway", "--config=config", f"--port=80=127.0.0.1:{port}", "--drain-timeout=0", *NO_SERVERS)
        gateway = stack.enter_context(running(home, *arguments, *flags, forked=True))
        stack.callback(gateway.stop)
        until(lambda: send("/open").status == 200, ignoring=OSError)
        # This connection is older than each filter.
        early = stack.enter_context(closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE)))
        early.request("GET", "/open")
        early.getresponse().read()
        load(RULES)
        until(lambda: send("/defaults").status != 404)
        early.request("GET", "/defaults")
        yield SimpleNamespace(send=send, checks=checks, served=served, early_status=early.getresponse().status)


def test_a_new_filter_applies_to_open_connections(site):
    assert site.early_status == 401


def test_the_client_gets_a_denial(site):
    response = site.send("/lists")
    assert (response.status, response.text, site.served) == (401, "log in", [])
    assert (response.headers["location"], response.headers["set-cookie"]) == ("/login", "state=1")
    assert site.send("/redirect").status == 401


def test_a_route_that_a_script_selects_is_checked(site):
    assert (site.send("/open/jump").status, site.served) == (401, [])


def test_the_check_of_a_get_request_has_a_length(site):
    site.send("/defaults")
    assert [each.headers["content-length"] for each in site.checks] == ["0"]


def test_defaults(site):
    assert (
        site.send("/defaults?a=b", "POST", [1], content_type="application/json", cookie="a=b", **ALLOWED).status == 200
    )
    [asked], [served] = site.checks, site.served
    assert (asked.method, asked.path, asked.body) == ("POST", "/defaults?a=b", b"")
    assert [asked.headers[name] for name in ("host", "content-length", "cookie")] == ["shop.test", "0", None]
    assert [served.headers[name] for name in ("x-user", "x-other", "host")] == ["ann", "1", "shop.test"]
    assert (served.headers["content-type"], served.body) == ("application/json", b"[1]")


def test_lists_of_headers(site):
    site.send("/lists", x_key="k", x_secret="s", x_user="root", x_role="admin", **ALLOWED)
    [asked], [served] = site.checks, site.served
    assert (asked.path, asked.headers["x-key"], asked.headers["x-secret"]) == ("/check/lists", "k", None)
    assert [served.headers.get_all(name) for name in ("x-user", "x-role", "x-other")] == [["ann"], None, None]


@pytest.mark.parametrize("target", ["/body", "/grpc"])
def test_bodies(site, target):
    assert site.send(target, "POST", "123456", **ALLOWED).status == 200
    assert site.checks[0].body in (b'"123456"', '"123456"')
    assert site.served[0].body == b'"123456"'
    assert (site.send(target, "POST", "1234567", **ALLOWED).status, site.served) == (413, [])


def test_grpc(site):
    assert (site.send("/grpc").status, site.served) == (401, [])
    site.send("/grpc", x_key="k", x_user="root", **ALLOWED)
    assert (site.checks[0].headers["x-key"], site.served[0].headers.get_all("x-user")) == ("k", ["ann"])
    assert site.send("/grpc-list", x_key="k", **ALLOWED).status == 200
    assert (dict(site.checks[0].headers), site.checks[0].path) == (ALLOWED, "/grpc-list")


@pytest.mark.parametrize(("target", "key", "user"), [("/edits-first", "set", "ann"), ("/edits-last", "k", None)])
def test_header_changes_keep_their_position(site, target, key, user):
    site.send(target, x_key="k", x_user="root", **ALLOWED)
    assert site.checks[0].headers["x-key"] == key
    assert (site.served[0].headers["x-key"], site.served[0].headers["x-user"]) == ("set", user)


def test_a_rewrite_follows_the_check(site):
    site.send("/rewrite", **ALLOWED)
    assert (site.checks[0].path, site.served[0].path) == ("/rewrite", "/new")


def test_cors_precedes_the_check(site):
    preflight = site.send("/cors", "OPTIONS", access_control_request_method="GET", **ORIGIN)
    assert (preflight.status, site.checks, site.served) == (200, [], [])
    denial = site.send("/cors", "OPTIONS", **ORIGIN)
    assert (denial.status, denial.headers["access-control-allow-origin"]) == (401, ORIGIN["origin"])


def test_tls_to_the_authorizer(site):
    assert (site.send("/tls").status, site.send("/tls", **ALLOWED).status) == (401, 200)


@pytest.mark.parametrize(("target", "status"), [("/wrong-name", 403), ("/stopped", 403), ("/missing", 500)])
def test_a_failed_check_closes_the_route(site, target, status):
    assert (site.send(target, **ALLOWED).status, site.checks, site.served) == (status, [], [])
    assert (site.send("/open").status, site.checks) == (200, [])


def test_only_the_policy_with_a_challenge_responds_with_401(site):
    responses = [site.send(each) for each in ("/token", "/token/2", "/stopped")]
    assert [(each.status, each.headers["www-authenticate"]) for each in responses] == [
        (401, CHALLENGE),
        (403, None),
        (403, None),
    ]
