"""Hosts, certificates, canaries and backends of Ingresses for ingress-nginx, with requests through a gateway."""

from __future__ import annotations

from collections import Counter

import attrs
import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.meshd.unsupported import unenforced
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.secrets import find_secret
from meshd.envoy.filters.chain import route_filters
from meshd.errors import ConfigError
from meshd.net.http.headers import Headers, RequestHead
from meshd.testing.client import Call
from tests.support.builders import resources
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.documents import documents
from tests.support.mesh.nginx import SETTING, TLS, TRUST, backend, certificate, ingress, mirror, secret, seen, serve


@pytest.mark.slow
async def test_the_class_needs_the_setting_and_other_classes_keep_their_behaviour(mesh) -> None:
    mesh.service("web")
    gateway = mesh.gateway()
    other = ingress({"rewrite-target": "/x"}, name="other", host="b.test").replace(
        '"annotations": {', '"annotations": {"kubernetes.io/ingress.class": "istio", '
    )
    other = other.replace('"ingressClassName": "nginx", ', "")
    await mesh.apply(ingress(), other)
    assert (await gateway.call("GET http://a.test/")).status == 404
    before = await gateway.call("POST http://b.test/", body=b"x" * 1_100_000)
    await mesh.apply(SETTING)
    assert (await gateway.call("GET http://a.test/")).status == 200
    assert (await gateway.call("POST http://b.test/", body=b"x" * 1_100_000)).status == before.status == 200


@pytest.mark.slow
async def test_hosts(mesh) -> None:
    gateway = await serve(
        mesh,
        ingress({"server-alias": "b.test, c.test", "from-to-www-redirect": "true", "app-root": "/app"}, "/app"),
        ingress({}, "/only", name="c", host="c.test", to="other", defaultBackend=backend("rest")),
        ingress(name="wild", host="*.wild.test", to="other"),
        ingress(name="any", host="", to="rest"),
        other=b"other",
        rest=b"rest",
    )
    assert seen(await gateway.call("GET http://b.test/app"))["x-forwarded-host"] == "b.test"
    for url, status, location in (
        ("http://a.test/", 302, "http://a.test/app"),
        ("http://www.a.test/x?y", 308, "http://a.test/x?y"),
        ("http://a.test/unknown", 404, None),
    ):
        answer = await gateway.call("GET", url)
        assert (answer.status, answer.headers.get("location")) == (status, location)
    for url, body in (
        ("c.test/only", b"other"),
        ("c.test/app", b"rest"),
        ("x.wild.test/", b"other"),
        ("y.x.wild.test/", b"rest"),
        ("unknown.test/", b"rest"),
    ):
        assert (await gateway.call(f"GET http://{url}")).body == body


@pytest.mark.slow
async def test_https(mesh) -> None:
    gateway = await serve(
        mesh,
        certificate("site", "a.test"),
        ingress(tls=TLS),
        ingress({"ssl-redirect": "false"}, "/plain", name="plain"),
        ingress({}, "~/.well-known/acme-challenge/t", name="solver"),
        ingress({"force-ssl-redirect": "true", "preserve-trailing-slash": "true"}, name="forced", host="b.test"),
    )
    for url, location in (("a.test/x/", "https://a.test/x"), ("b.test/x/", "https://b.test/x/")):
        answer = await gateway.call(f"GET http://{url}")
        assert (answer.status, answer.headers["location"]) == (308, location)
    for path in ("/plain", "/.well-known/acme-challenge/t"):
        answer = await gateway.call(f"GET http://a.test{path}")
        assert (answer.status, answer.headers.get("strict-transport-security")) == (200, None)
    answer = await gateway.call("GET https://a.test/x", trust=TRUST)
    assert answer.headers["strict-transport-security"] == "max-age=31536000; includeSubDomains"
    assert (seen(answer)["x-forwarded-port"], seen(answer)["x-scheme"]) == ("443", "https")


@pytest.mark.slow
async def test_the_default_certificate(mesh) -> None:
    mesh.service("web")
    gateway = mesh.gateway()
    await mesh.apply(
        SETTING.replace("{}", "{defaultCertificate: default/all}"), certificate("all", "a.test"), ingress()
    )
    assert (await gateway.call("GET https://a.test/", trust=TRUST)).status == 200
    assert (await gateway.call("GET http://a.test/")).status == 200


def test_only_the_namespaces_of_gateways_get_secrets() -> None:
    login = {"auth-type": "basic", "auth-secret": "users"}
    model = Mesh.of(
        documents(SETTING + certificate("site", "a.test") + secret("users", {"auth": "a:b"}) + ingress(login, tls=TLS))
    )
    for name in ("kubernetes-gateway://default/site", "htpasswd://default/users"):
        for namespace, allowed in (("meshd-system", True), ("default", False)):
            scope: ProxyAttributes = attrs.evolve(GATEWAY, namespace=namespace)
            assert (find_secret(model.secrets, scope, name, model.gateway_secrets) is not None) == allowed


@pytest.mark.slow
async def test_canaries(mesh) -> None:
    rules = {"canary": "true", "canary-by-header": "X-Try", "canary-by-cookie": "try", "canary-weight": "50"}
    gateway = await serve(
        mesh,
        ingress({"rewrite-target": "/"}, "/a", "/b", "/c", to="old"),
        ingress({**rules, "canary-weight-total": "200"}, "/a", name="a", to="new"),
        ingress({**rules, "canary-weight": "0", "canary-by-header-value": "yes"}, "/b", name="b", to="new"),
        ingress({**rules, "canary-weight": "0", "canary-by-header-pattern": "^v[2-9]"}, "/c", name="c", to="new"),
        old=b"old",
        new=b"new",
    )
    for path, headers, body in (
        ("/a", {"x-try": "always", "cookie": "try=never"}, b"new"),
        ("/a", {"x-try": "never", "cookie": "try=always"}, b"old"),
        ("/a", {"x-try": "other", "cookie": "a=b; try=always; c=d"}, b"new"),
        ("/b", {"x-try": "yes"}, b"new"),
        ("/b", {"x-try": "always", "cookie": "retry=always"}, b"old"),
        ("/c", {"x-try": "v2.1"}, b"new"),
        ("/c", {"x-try": "av2"}, b"old"),
    ):
        for _ in range(5):
            assert (await gateway.call(f"GET http://a.test{path}", headers=headers)).body == body
    counts = Counter([(await gateway.call("GET http://a.test/a")).body for _ in range(100)])
    assert 10 <= counts[b"new"] <= 40


@pytest.mark.slow
async def test_affinity_and_hashing(mesh) -> None:
    mesh.service("many", v1=b"1", v2=b"2", v3=b"3")
    cookie = {"session-cookie-name": "route", "session-cookie-max-age": "60", "session-cookie-samesite": "Strict"}
    gateway = await serve(
        mesh,
        ingress({"affinity": "cookie", **cookie}, "/sticky", to="many"),
        ingress({"upstream-hash-by": "$arg_user"}, "/hashed", name="hashed", to="many"),
        ingress({}, "/any", name="any", to="many"),
    )

    async def bodies(path: str, **headers: str) -> set[bytes]:
        return {(await gateway.call(f"GET http://a.test{path}", headers=headers)).body for _ in range(3)}

    first = await gateway.call("GET http://a.test/sticky")
    value, _, attributes = first.headers["set-cookie"].partition("; ")
    assert attributes == "Path=/sticky; Max-Age=60; SameSite=Strict; HttpOnly"
    assert await bodies("/sticky", cookie=value) == {first.body}
    assert await bodies("/any") == {b"1", b"2", b"3"}
    by_user = [await bodies(f"/hashed?user={user}") for user in range(10)]
    assert {len(each) for each in by_user} == {1}
    assert len(set().union(*by_user)) > 1


TLS_SERVER = """
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: server, namespace: default}
spec:
  selector: {role: server}
  servers:
  - {port: {number: 9080, name: https, protocol: HTTPS}, hosts: ["*"], tls: {mode: %s, credentialName: server}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: server, namespace: default}
spec:
  hosts: ["*"]
  gateways: [server]
  http: [{directResponse: {status: 200}, headers: {response: {set: {x-protocol: "%%PROTOCOL%%"}}}}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: server, namespace: default}
spec:
  hosts: [server.default.svc.cluster.local]
  ports: [{number: 9080, name: tcp, protocol: TCP}]
  resolution: STATIC
  endpoints: [{address: %s}]
"""
VERIFIED = {
    "backend-protocol": "HTTPS",
    "proxy-ssl-secret": "default/client",
    "proxy-ssl-verify": "on",
    "proxy-ssl-name": "a.test",
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mode", "annotations", "url", "protocol"),
    [
        ("SIMPLE", {"backend-protocol": "HTTPS"}, "http://a.test/", "HTTP/1.1"),
        ("SIMPLE", {"backend-protocol": "GRPCS"}, "http://a.test/", "HTTP/2"),
        ("SIMPLE", {}, "http://a.test/", None),
        ("MUTUAL", VERIFIED, "http://a.test/", "HTTP/1.1"),
        ("MUTUAL", {**VERIFIED, "proxy-ssl-name": "b.test"}, "http://a.test/", None),
        ("SIMPLE", {"ssl-passthrough": "true"}, "https://a.test/", "HTTP/1.1"),
    ],
)
@pytest.mark.long
async def test_backends_with_tls(mesh, mode, annotations, url, protocol) -> None:
    server = mesh.gateway("server", namespace="default", labels={"role": "server"})
    secrets = certificate("server", "a.test") + certificate("client", "gateway.test")
    gateway = await serve(mesh, secrets, TLS_SERVER % (mode, server.ip), ingress(annotations, to="server"))
    assert (await gateway.call("GET", url, trust=TRUST)).headers.get("x-protocol") == protocol


@pytest.mark.slow
def test_findings_name_the_annotation() -> None:
    annotations = {
        "enable-cors": "true",
        "proxy-buffer-size": "16k",
        "proxy-read-timeout": "1m",
        "custom-http-errors": "404",
        "default-backend": "missing",
        "backend-protocol": "TCP",
        "enable-modsecurity": "true",
        "modsecurity-snippet": "SecRuleEngine On",
    }
    unsupported = Mesh.of(documents(SETTING + ingress(annotations))).nginx.unsupported["default", "web"]
    assert {part.path[-1].partition("/")[2]: part.protects for part in unsupported} == {
        "proxy-read-timeout": False,
        "custom-http-errors": False,
        "enable-modsecurity": True,
    }


def test_envoy_refuses_them() -> None:
    [table] = compiled(SETTING + ingress({"use-regex": "true"}, "~/(?!a)"), GATEWAY).route_tables
    with pytest.raises(ConfigError, match="start this gateway without --envoy, or remove Ingress default/web"):
        route_filters(table.virtual_hosts[0].routes[0].filters, print)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("annotations", "attempts"),
    [({}, 2), ({"proxy-next-upstream-tries": "5"}, 4), ({"proxy-next-upstream": "off"}, None)],
)
def test_retries(annotations, attempts) -> None:
    [table] = compiled(SETTING + ingress(annotations), GATEWAY).route_tables
    retry = table.virtual_hosts[-1].routes[0].action.retry
    assert (retry and retry.attempts) == attempts


@pytest.mark.slow
def test_the_analysis_reports_only_what_is_lost() -> None:
    annotations = {
        "whitelist-source-range": "10.0.0.0/8",
        "ssl-redirect": "false",
        "configuration-snippet": "auth_jwt on;",
    }
    [finding] = unenforced(AnalyzerContext(documents(SETTING + ingress(annotations))))
    assert (finding.code, "configuration-snippet" in finding.message) == ("MD0160", True)


@pytest.mark.slow
async def test_the_host_header_selects_the_ingress_whatever_the_server_name_is(mesh, monkeypatch) -> None:
    mesh.service("web", mirror)
    gateway = mesh.gateway()
    await mesh.apply(
        SETTING.replace("{}", "{defaultCertificate: default/all}"),
        certificate("site", "a.test", "c.test") + certificate("all", "b.test", "unknown.test"),
        ingress(tls=TLS),
        ingress(name="b", host="b.test", tls=[{"hosts": ["b.test"], "secretName": "not-issued"}]),
        ingress({"auth-tls-secret": "default/site"}, name="c", host="c.test", tls=[{"secretName": "site"}]),
    )
    for name, host, status in (("a", "b", 200), ("b", "b", 200), ("unknown", "a", 200), ("a", "c", 421)):
        monkeypatch.setattr(
            Call, "head", lambda _, host=host: RequestHead(b"GET", b"/", f"{host}.test".encode(), Headers(), length=0)
        )
        answer = await gateway.call(f"GET https://{name}.test/", trust=TRUST)
        assert answer.status == status, (name, host)
        assert status != 200 or seen(answer)["host"] == f"{host}.test"


OTHER_SERVER = (
    '{port: {number: 443, name: https, protocol: HTTPS}, hosts: ["./*"], tls: {mode: MUTUAL, credentialName: own}}'
)
OTHER_GATEWAY = resources.gateway(OTHER_SERVER, "own", "istio-system")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("other", "expected"), [("", "default"), (OTHER_GATEWAY, "kubernetes://own")], ids=["alone", "shared"]
)
def test_the_default_certificate_does_not_replace_the_server_of_another_gateway(other: str, expected: str) -> None:
    listeners = compiled(SETTING + other + ingress(tls=TLS), GATEWAY).listeners
    chains = [chain for each in listeners for chain in each.chains if chain.tls and not chain.match.server_names]
    assert [each.tls.certificate for each in chains] == [expected]


@pytest.mark.slow
async def test_a_canary_without_endpoints_gets_no_requests(mesh) -> None:
    rules = {"canary": "true", "canary-by-header": "x-try", "canary-weight": "100"}
    empty = "---\n{apiVersion: v1, kind: Service, metadata: {name: new}, spec: {selector: {app: new}, ports: [{port: 9080}]}}"
    gateway = await serve(mesh, ingress(to="old"), ingress(rules, name="x", to="new"), empty, old=b"old")
    for headers in ({}, {"x-try": "always"}):
        assert (await gateway.call("GET http://a.test/", headers=headers)).body == b"old"


@pytest.mark.slow
def test_the_port_of_a_backend_can_be_the_target_port() -> None:
    service = (
        "---\n{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{port: 80, targetPort: 9080}]}}"
    )
    [table] = compiled(SETTING + ingress() + service, GATEWAY).route_tables
    assert table.virtual_hosts[-1].routes[0].action.clusters[0].cluster.startswith("outbound|80|")


@pytest.mark.slow
def test_unknown_annotations_are_ignored() -> None:
    text = ingress({"add-base-url": "true", "description": "a"}).replace(
        '"annotations": {', '"annotations": {"nginx.org/a": "b", '
    )
    assert Mesh.of(documents(SETTING + text)).nginx.unsupported["default", "web"] == ()
