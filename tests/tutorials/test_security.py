"""The pages about authentication and authorization."""

from __future__ import annotations

import re
import time

import pytest

from tests.tutorials.cluster import STATUS, eventually, inside
from tests.tutorials.outside import GRPC_PORT, HTTP_PORT

pytestmark = [pytest.mark.corpus, pytest.mark.timeout(900)]

HTTPBIN = "httpbin.foo:8000"
PLACES = ("foo", "bar", "legacy")
STRICT = "mtls: {mode: STRICT}"


@pytest.fixture(autouse=True)
def _workloads(cluster):
    cluster.deploy("foo/httpbin", "foo/curl")


def workload(app="httpbin", namespace="foo"):
    """The namespace of a policy for this workload, and its line that selects it."""
    return namespace, f"selector: {{matchLabels: {{app: {app}}}}}"


def gateway(gateway_api):
    if gateway_api:
        return "foo", "targetRef: {kind: Gateway, group: gateway.networking.k8s.io, name: httpbin-gateway}"
    return workload("istio-ingressgateway", "istio-system")


def authorize(cluster, target, action, rule, name="policy", **values):
    spec = f"{target[1]}\naction: {action}\nrules: [{{{rule}}}]"
    cluster.put("AuthorizationPolicy", f"{target[0]}/{name}", spec, **values)


def authenticate(cluster, target, **fields):
    rule = {"issuer": "me", "jwksUri": f"https://keys.example.org/jwks.json?{cluster.signer.kid}", **fields}
    cluster.put("RequestAuthentication", f"{target[0]}/tokens", f"{target[1]}\njwtRules: [$rule]", rule=rule)


def bearer(cluster, **claims):
    return f"--oauth2-bearer {cluster.signer.token(**{'exp': int(time.time()) + 3600} | claims)}"


def plain_text_refused(cluster, *closed):
    """All clients reach all servers, except that these namespaces reset the connections of the one without a sidecar."""
    cluster.deploy(*(f"{place}/{name}" for place in PLACES for name in ("curl", "httpbin")))
    request = "curl -s -m 9 -o /dev/null -w '%{http_code}/%{exitcode} ' 'httpbin.{foo,bar,legacy}:8000/ip'"
    for source in reversed(PLACES):
        results = ("000/56" if source == "legacy" and place in closed else "200/0" for place in PLACES)
        cluster.expect(f"{inside(source)} {request}", " ".join(results))


def test_authentication_policy(cluster, gateway_api):
    url = cluster.publish("httpbin", gateway_api=gateway_api, namespace="foo")
    authenticate(cluster, gateway(gateway_api))
    cluster.status(f"--oauth2-bearer wrong {url}/headers", 401)
    cluster.status(f"{url}/headers", 200)
    for age, status in ((-600, 200), (5, 200), (70, 401)):
        cluster.status(f"{bearer(cluster, exp=int(time.time()) - age)} {url}/headers", status)
    anonymous = "from: [{source: {notRequestPrincipals: ['*']}}]"
    authorize(cluster, gateway(gateway_api), "DENY", anonymous)
    cluster.status(f"{url}/ip", 403)
    authorize(cluster, gateway(gateway_api), "DENY", anonymous + ", to: [{operation: {paths: [/headers]}}]")
    cluster.status(f"'{url}/{{ip,headers}}'", "200403")
    if gateway_api:
        return

    plain_text_refused(cluster)
    identities = "By=spiffe://cluster.local/ns/foo/sa/httpbin;Hash=.*;URI=spiffe://cluster.local/ns/foo/sa/curl"
    cluster.curl(f"{HTTPBIN}/headers", identities, "foo")
    assert "Client-Cert" not in cluster.curl("httpbin.legacy:8000/headers", "Host", "foo")
    cluster.put("PeerAuthentication", "foo/default", STRICT)
    selected = workload()[1] + "\n"
    cluster.put("PeerAuthentication", "bar/httpbin", selected + STRICT)
    plain_text_refused(cluster, "foo", "bar")
    cluster.put("PeerAuthentication", "bar/httpbin", selected + STRICT + "\nportLevelMtls: {8080: {mode: DISABLE}}")
    plain_text_refused(cluster, "foo")
    cluster.put("PeerAuthentication", "foo/httpbin", selected + "mtls: {mode: DISABLE}")
    plain_text_refused(cluster)


def test_mutual_tls_migration(cluster):
    plain_text_refused(cluster)
    cluster.put("PeerAuthentication", "foo/default", STRICT)
    plain_text_refused(cluster, "foo")
    cluster.put("PeerAuthentication", "istio-system/default", STRICT)
    plain_text_refused(cluster, "foo", "bar")


def test_routing_by_claims(cluster):
    url = f"{cluster.publish('httpbin', namespace='foo')}/headers"
    authenticate(cluster, ("istio-system", "selector: {matchLabels: {istio: ingressgateway}}"))
    spec = """
    hosts: ["*"]
    gateways: [httpbin-gateway]
    http: [{match: [{headers: {"@request.auth.claims.groups": {exact: staff}}}], route: [{destination: {host: httpbin}}]}]"""
    cluster.put("VirtualService", "foo/httpbin", spec)
    cluster.status(url, 404)
    cluster.status(f"--oauth2-bearer not.a.token {url}", 401)
    cluster.status(f"{bearer(cluster, groups=['staff', 'readers'])} {url}", 200)
    cluster.status(f"{bearer(cluster)} {url}", 404)


def test_claims_to_headers(cluster):
    authenticate(cluster, workload(), outputClaimToHeaders=[{"header": "x-team", "claim": "team"}])
    cluster.status(f"--oauth2-bearer wrong {HTTPBIN}/headers", 401, "foo")
    cluster.curl(f"{bearer(cluster, team='blue')} {HTTPBIN}/headers", '"X-Team": "blue"', "foo")
    assert "X-Team" not in cluster.curl(f"-H x-team:red {HTTPBIN}/headers", "Host", "foo")


def test_minimum_tls_version(cluster):
    cluster.configure("meshMTLS: {minProtocolVersion: TLSV1_3}")
    command = f"kubectl -n foo exec deploy/curl -c istio-proxy -- openssl s_client -alpn istio -connect {HTTPBIN}"
    cluster.expect(f"{command} -tls1_2", r"Cipher is \(NONE\)")
    cluster.expect(f"{command} -tls1_3", "TLSv1.3, Cipher is TLS_")
    cluster.status(f"{HTTPBIN}/ip", 200, "foo")


def test_http_authorization(cluster):
    page = f"{cluster.publish('bookinfo')}/productpage"
    cluster.put("AuthorizationPolicy", "nothing", {})
    cluster.curl(page, "RBAC: access denied")
    for app, caller, result in (
        ("productpage", "istio-system/sa/istio-ingressgateway-service-account", "no details, no reviews"),
        ("details", "default/sa/bookinfo-productpage", "details-v1, no reviews"),
        ("reviews", "default/sa/bookinfo-productpage", "no ratings"),
        ("ratings", "default/sa/bookinfo-reviews", "ratings-v1"),
    ):
        rule = "from: [{source: {principals: [$caller]}}], to: [{operation: {methods: [GET]}}]"
        authorize(cluster, workload(app, "default"), "ALLOW", rule, app, caller=f"cluster.local/ns/{caller}")
        cluster.curl(f"{page} {page}", result)
    cluster.status(f"-X POST {page}", 403)
    cluster.status("ratings.default:9080", 403, "foo")


def test_tcp_authorization(cluster):
    cluster.deploy("foo/tcp-echo")
    service = cluster.get("service tcp-echo -n foo")["spec"]["clusterIP"]
    pod = cluster.get("pods -n foo -l app=tcp-echo")["items"][0]["status"]["podIP"]
    calls = "".join(f"echo {n} | nc -w 3 {host} 900{n}; " for n, host in enumerate((service, service, pod)))
    command = f"{inside('foo')} sh -c '{calls} echo end' 2>/dev/null | cut -d' ' -f2 | xargs"
    cluster.expect(command, "^0 1 2 end")
    for action, operation, answers in (
        ("ALLOW", {"methods": ["GET"], "ports": ["9000"]}, ""),
        ("ALLOW", {"ports": ["9000", "9001"]}, "0 1 "),
        ("DENY", {"methods": ["GET"]}, ""),
        ("DENY", {"methods": ["GET"], "ports": ["9000"]}, "1 2 "),
    ):
        authorize(cluster, workload("tcp-echo"), action, "to: [{operation: $operation}]", operation=operation)
        cluster.expect(command, f"^{answers}end")


def test_jwt_authorization(cluster):
    authenticate(cluster, workload())
    cluster.status(f"--oauth2-bearer wrong {HTTPBIN}", 401, "foo")
    cluster.status(HTTPBIN, 200, "foo")
    rule = "from: [{source: {requestPrincipals: [me/anna]}}]"
    authorize(cluster, workload(), "ALLOW", rule)
    cluster.status(HTTPBIN, 403, "foo")
    cluster.status(f"{bearer(cluster)} {HTTPBIN}", 200, "foo")
    authorize(cluster, workload(), "ALLOW", rule + ", when: [{key: 'request.auth.claims[groups]', values: [staff]}]")
    cluster.status(f"{bearer(cluster)} {HTTPBIN}", 403, "foo")
    cluster.status(f"{bearer(cluster, groups=['readers', 'staff'])} {HTTPBIN}", 200, "foo")


def test_explicit_deny(cluster):
    rule = "to: [{operation: {methods: [GET]}}]"
    authorize(cluster, workload(), "DENY", rule)
    cluster.status(f"{HTTPBIN}/get", 403, "foo")
    cluster.status(f"-X POST {HTTPBIN}/post", 200, "foo")
    authorize(cluster, workload(), "DENY", rule + ", when: [{key: 'request.headers[x-role]', notValues: [admin]}]")
    cluster.status(f"-H x-role:admin {HTTPBIN}/get", 200, "foo")
    authorize(cluster, workload(), "ALLOW", "to: [{operation: {paths: [/ip]}}]", "only-ip")
    cluster.status(f"-H x-role:admin '{HTTPBIN}/{{get,ip}}'", "403200", "foo")
    cluster.status(f"-H x-role:guest {HTTPBIN}/ip", 403, "foo")


def test_external_authorization(cluster):
    cluster.outside_service("foo/http", "http", 8000, HTTP_PORT)
    cluster.outside_service("foo/grpc", "grpc", 9000, GRPC_PORT)
    cluster.configure("""
    extensionProviders:
    - {name: grpc, envoyExtAuthzGrpc: {service: grpc.foo.svc.cluster.local, port: "9000"}}
    - name: http
      envoyExtAuthzHttp: {service: http.foo.svc.cluster.local, port: "8000", includeRequestHeadersInCheck: [x-ext-authz]}""")
    for name, allowed in (("grpc", '"X-Caller": "spiffe://cluster.local/ns/foo/sa/curl"'), ("http", "Host")):
        authorize(cluster, workload(), f"CUSTOM\nprovider: {{name: {name}}}", "to: [{operation: {paths: [/headers]}}]")
        cluster.curl(f"-H x-ext-authz:deny {HTTPBIN}/headers", f"denied over {name}", "foo")
        cluster.curl(f"-H x-ext-authz:allow {HTTPBIN}/headers", allowed, "foo")
        cluster.status(f"{HTTPBIN}/ip", 200, "foo")


def test_ingress_authorization(cluster, gateway_api):
    url = f"{cluster.publish('httpbin', gateway_api=gateway_api, namespace='foo')}/headers"
    namespace, _ = target = gateway(gateway_api)
    service = "httpbin-gateway-istio" if gateway_api else "istio-ingressgateway"
    cluster.run(
        f"""kubectl -n {namespace} patch service {service} -p '{{"spec": {{"externalTrafficPolicy": "Local"}}}}'"""
    )
    cluster.deploy("legacy/curl")
    client = cluster.get("pods -n legacy -l app=curl")["items"][0]["status"]["podIP"]
    for field in ("ipBlocks", "remoteIpBlocks"):
        for action, block, status in (
            ("ALLOW", "203.0.113.0/24", 403),
            ("ALLOW", client, 200),
            ("DENY", client, 403),
            ("DENY", "203.0.113.0/24", 200),
        ):
            authorize(cluster, target, action, "from: [{source: $source}]", source={field: [block]})
            cluster.status(f"-H x-forwarded-for:203.0.113.1 {url}", status, "legacy")
    assert cluster.get(f"service -n {namespace} {service}")["spec"]["externalTrafficPolicy"] == "Local"

    selector = "gateway.networking.k8s.io/gateway-name=httpbin-gateway" if gateway_api else "istio=ingressgateway"
    pod = f"{cluster.pod_name(selector, namespace)} -n {namespace}"
    cluster.run(f"meshd proxy-config log {pod} --level rbac:debug")
    cluster.status(url, 200, "legacy")
    for column in (3, 4):
        cluster.expect(f"kubectl logs {pod} | grep remoteIP | tail -1 | cut -d, -f{column} | cut -d: -f2", client)


def test_dry_run(cluster):
    cluster.outside_service("istio-system/zipkin", "http", 9411, HTTP_PORT)
    cluster.configure("""
    defaultProviders: {tracing: [zipkin]}
    extensionProviders: [{name: zipkin, zipkin: {service: zipkin.istio-system.svc.cluster.local, port: 9411}}]""")
    cluster.put("Telemetry", "foo/traces", "tracing: [{randomSamplingPercentage: 100}]")
    assert "rbac: debug" in cluster.run("meshd proxy-config log deploy/httpbin.foo --level rbac:debug")
    metadata = {"annotations": {"istio.io/dry-run": "true"}}
    authorize(cluster, workload(), "DENY", "to: [{operation: {paths: [/headers]}}]", metadata=metadata)
    rule = "ns[foo]-policy[policy]-rule[0]"
    command = f"{inside('foo')} curl -s {STATUS} {HTTPBIN}/headers; kubectl -n foo logs -l app=httpbin -c istio-proxy"
    cluster.expect(command, f"(?s)^200.*shadow denied, matched policy {re.escape(rule)}")
    prefix = "istio.authorization.dry_run.deny_policy"
    tags = {f"{prefix}.name": rule, f"{prefix}.result": "denied"}
    eventually(lambda: any(tags.items() <= span["tags"].items() for span in cluster.received("http-spans")))
    address = cluster.get("pods -n foo -l app=httpbin")["items"][0]["status"]["podIP"]
    metric = r'envoy_http_inbound_0_0_0_0_8080_rbac\{authz_dry_run_action="deny",authz_dry_run_result="denied"\} [1-9]'
    cluster.curl(f"{address}:15020/stats/prometheus | grep 'dry_run\\|shadow'", metric)
