"""Scopes at real gateways: with several workers, and with Envoy."""

from __future__ import annotations

import subprocess

import pytest

from tests.support.builders import resources
from tests.support.builders.denials import BY_PATH
from tests.support.builders.scopes import USERS, resource, to
from tests.support.builders.tokens import basic
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import Handler, ThreadedServer, fetch
from tests.support.system.pages import needs_curl
from tests.support.system.programs import answering, running_gateway

pytestmark = pytest.mark.slow

PROTECTIONS = {
    "password": ("Password", USERS),
    "denied": ("AccessList", "entries: [127.0.0.0/8]"),
    "others-denied": ("AccessList", "entries: [192.0.2.1]"),
    "allowed": ("AccessList", "action: ALLOW, entries: [127.0.0.0/8]"),
    "others-allowed": ("AccessList", "action: ALLOW, entries: [192.0.2.1]"),
    "secret": ("AccessList", "secret: list"),
}
SECRET = "{apiVersion: v1, kind: Secret, metadata: {name: list, namespace: istio-system}, stringData: {entries: '::2'}}"


@pytest.mark.parametrize("envoy", [False, True])
def test_scopes(tmp_path, envoy):
    config = f"{answering(8080, 'hello')}\n---\n{SECRET}\n"
    for name, (kind, spec) in PROTECTIONS.items():
        config += resource(kind, f"{spec}, " + to(f"paths: [/{name}/*], notPaths: ['*.css']"), name, "istio-system")
    config += resource("RateLimit", f"limits: [{{requests: 1, per: hour, {to('paths: [/in]')}}}]", "a", "istio-system")
    flags = ("--envoy", envoy_path(), "--workers", "1") if envoy else ("--workers", "2")
    with running_gateway(tmp_path, *flags, config=config) as (_, address, _):

        def status(path, **options):
            return fetch(f"http://{address}{path}", **options).status

        expected = [401, 403, 200, 200, 403, 200]
        for form in ("/{}", "//{}/", "/%2F{}", "/{};.css"):
            assert [status(form.format(each)) for each in PROTECTIONS] == expected, form
        assert {status(form.format(each)) for each in PROTECTIONS for form in ("/{}/a.css", "/{}x")} == {200}
        assert [status(each) for each in ("/in", "//IN/", "/")] == [200, 429, 200]
        assert status("/password", **basic("ann:secret")) == 200
        assert 429 in [status("/password", **basic(f"ann:{each}")) for each in range(18)]


@needs_curl
@pytest.mark.parametrize(("envoy", "normalization"), [(False, "BASE"), (True, "BASE"), (True, "NONE")])
def test_the_spellings_of_paths_and_methods(tmp_path, envoy, normalization):
    """Each case has its own host."""
    cases = {name.replace(" ", "-"): case for name, case in BY_PATH.items()}
    rules = {"DENY": [{"methods": ["PUT"]}], "ALLOW": [{"hosts": ["methods"], "notMethods": ["PATCH"]}]}
    for host, (action, operation, _, _) in cases.items():
        rules[action].append({"hosts": [host], **operation})
        if action == "DENY":
            rules["ALLOW"].append({"hosts": [host]})
    config = f"{answering(8080, 'hello')}\n---\n"
    config += resources.mesh_config(f"pathNormalization: {{normalization: {normalization}}}")
    for action, operations in rules.items():
        spec = {"action": action, "rules": [{"to": [{"operation": operation}]} for operation in operations]}
        config += "---\n" + resources.resource("AuthorizationPolicy", action.lower(), spec, namespace="istio-system")
    config += resource("Password", f"{USERS}, {to('methods: [POST]')}", "a", "istio-system")
    config += resource("AccessList", f"entries: [127.0.0.0/8], {to('methods: [DELETE]')}", "a", "istio-system")
    flags = ("--workers", "1", *(("--envoy", envoy_path()) if envoy else ()))
    with running_gateway(tmp_path, *flags, config=config) as (_, address, _):

        def is_served(host, path, method="GET"):
            command = ["curl", "-s", "--noproxy", "*", "--http2-prior-knowledge", "-X", method, "-H", f"host: {host}"]
            command += ["--request-target", path, f"http://{address}"]
            return subprocess.run(command, capture_output=True, check=False, timeout=60).stdout == b"hello"

        for host, (_, _, denied, forwarded) in cases.items():
            assert [path for path in denied.split() if is_served(host, path)] == [], host
            assert [path for path in forwarded.split() if not is_served(host, path)] == [], host
        for host in ("denied-paths", "exempt-paths", "excluded-paths"):
            # RE2 must not stop at a byte that is not UTF-8.
            assert not any(is_served(host, path) for path in (b"/admin/\xff", b"/p/\xff/..%2f..%2fadmin/a")), host
        assert [each for each in ("GET", "put", "patch", "post", "Delete") if is_served("methods", "/", each)] == [
            "GET"
        ]


def route(prefix, rewrite):
    match = f"matches: [{{path: {{type: PathPrefix, value: {prefix}}}}}]"
    backend = "{group: networking.istio.io, kind: Hostname, name: app.test, port: 80}"
    return f"{{{match}, filters: [{{type: URLRewrite, urlRewrite: {{{rewrite}}}}}], backendRefs: [{backend}]}}"


class Application(Handler):
    def do_GET(self):
        self.reply(200, self.path.encode())


@pytest.mark.parametrize("envoy", [False, True])
def test_the_rewrites_of_an_http_route(tmp_path, envoy):
    rules = (
        route("/v1", "path: {type: ReplacePrefixMatch, replacePrefixMatch: /}"),
        route("/v2", "path: {type: ReplacePrefixMatch, replacePrefixMatch: /a}"),
        route("/full", "path: {type: ReplaceFullPath, replaceFullPath: /a/x}"),
        route("/query", "path: {type: ReplaceFullPath, replaceFullPath: '/b?x=1'}"),
        route("/private", "hostname: private.test"),
        route("/public", "hostname: public.test"),
    )
    gateway = "{gatewayClassName: istio, listeners: [{name: http, port: 8080, protocol: HTTP}]}"
    config = resources.resource("Gateway", "a", gateway, api="gateway.networking.k8s.io/v1")
    config += resources.resource("HTTPRoute", "a", f"{{parentRefs: [{{name: a}}], rules: [{', '.join(rules)}]}}")
    metadata = {"namespace": "istio-system", "annotations": "{meshd.dev/all-spellings: 'true'}"}
    config += resources.resource("AuthorizationPolicy", "a", f"{{rules: [{{{to('notPaths: [/b]')}}}]}}", **metadata)
    for name, scope in (("a", "paths: [/a/*], notPaths: [/a/open]"), ("b", "notHosts: [127.0.0.1, public.test]")):
        config += resource("AccessList", f"entries: [127.0.0.0/8], {to(scope)}", name, "istio-system")
    flags = ("--workers", "1", *(("--envoy", envoy_path()) if envoy else ()))
    with ThreadedServer(Application) as app:
        config += "---\n" + resources.static_service("app.test", target=app.server_port)
        with running_gateway(tmp_path, *flags, config=config) as (_, address, _):
            for path in ("/v1", "/v1/c?/a", "/v1/a/open?x", "/v2/open", "/public"):
                assert fetch(f"http://{address}{path}").status == 200, path
            for path in ("/v1/a", "/v1/b?x", "/v2", "/v2/x", "/full/x", "/query", "/private", f"/v1{'/' * 9000}a"):
                assert fetch(f"http://{address}{path}").status == 403, path
