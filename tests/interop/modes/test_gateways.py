"""The guides in ``docs/gateway``, the Gateway API, and common EnvoyFilters."""

import pytest

from meshd.net.address import Address
from tests.interop.modes.calls import Containing, Outbound, Request, Tcp
from tests.interop.modes.cases import (
    HTTP_PORT,
    SITE,
    SITE_CERTIFICATE,
    TO_SHOP,
    Case,
    both,
    each_case,
    outside,
    public_gateway,
    routes,
    site,
    to,
    traffic_policy,
)
from tests.interop.modes.servers import CLIENT, GATEWAY, OUTSIDE
from tests.support.builders.envoy import GZIP, http_filter, manager, named, option, patch, route_patch, status_is, typed
from tests.support.builders.envoy_filters import within
from tests.support.builders.resources import gateway, kubernetes_gateway, resource
from tests.support.system.programs import PATIENCE

PLAIN = "http://shop.example.com"
TO_API = to("api.example.com")
PRIVATE_CA = "caCertificates: $HOME/private-ca.pem"
OTHER_NAME = ("unless it also has the host of the request",)
ONE_PROXY = "defaultConfig: {gatewayTopology: {numTrustedProxies: 1}}"
FORWARDED = {"x-forwarded-for": "10.1.1.1, 203.0.113.9", "x-forwarded-proto": "https", "x-forwarded-host": "a.test"}
PROXY_HEADER = f"PROXY TCP4 203.0.113.9 {GATEWAY} 1234 443\r\n".encode()
GRPC = {
    "method": "POST",
    "http2": True,
    "body": bytes(5),
    "headers": {"content-type": "application/grpc", "te": "trailers"},
}


def server(port, protocol, tls="", host="*"):
    fields = (
        f"port: {{number: {port}, name: p{host.partition('.')[0].strip('*')}, protocol: {protocol}}}, hosts: ['{host}']"
    )
    return f"{{{fields}, tls: {{{tls}}}}}" if tls else f"{{{fields}}}"


def opaque_site(listener, section="tcp", match=""):
    spec = f"{{hosts: ['*'], gateways: [public], {section}: [{{{match}{TO_API}}}]}}"
    return gateway(listener, "public") + resource("VirtualService", "api", spec)


def legacy_site(tls):
    spec = f"{{hosts: [legacy.internal], resolution: STATIC, ports: [{HTTP_PORT}], endpoints: [{{address: {OUTSIDE['api']}, ports: {{http: 8443}}}}]}}"
    return (
        resource("ServiceEntry", "legacy", spec)
        + traffic_policy("legacy.internal", f"tls: {{{tls}}}")
        + site(to("legacy.internal"))
    )


GUIDES = [
    Case("redirect to HTTPS", public_gateway(plain="tls: {httpsRedirect: true}") + routes(), [
        Request(f"{PLAIN}/a?b", {"status": 301, "header.location": f"{SITE}/a?b"}, headers=FORWARDED),
        Request(f"{PLAIN}:80/", {"header.location": f"{SITE}/"}),
        Request(f"{SITE}/", {"shop.header.x-envoy-external-address": CLIENT}, headers=FORWARDED),
    ]),
    Case("redirect from another port", gateway(server(8000, "HTTP", "httpsRedirect: true"), "public") + routes(),
         [Request(f"{PLAIN}:8000/", {"status": 301})]),
    Case("several certificates", routes() + gateway(", ".join(
            server(443, "HTTPS", f"mode: SIMPLE, minProtocolVersion: TLSV1_3, {SITE_CERTIFICATE}", f"{name}.example.com") for name in ("shop", "blog")), "public"),
         [Request(f"{SITE}/", {"body": "shop"}), Request("https://blog.example.com/", {"status": 404}), Request("https://other.example.com/", {"status": 0})]),
    Case("ciphers", routes() + public_gateway("""mode: SIMPLE, maxProtocolVersion: TLSV1_2, ecdhCurves: [P-256, P-384],
            cipherSuites: [ECDHE-ECDSA-AES256-GCM-SHA384, ECDHE-RSA-AES256-GCM-SHA384, ECDHE-RSA-AES256-SHA384]"""),
         [Request(f"{SITE}/", {"body": "shop"})]),
    *(Case(f"ciphers {name}", routes() + public_gateway(f"mode: SIMPLE, {settings}"), [Request(f"{SITE}/", {"body": "shop"})]) for name, settings in {
        "in groups": "maxProtocolVersion: TLSV1_2, cipherSuites: ['[ECDHE-ECDSA-AES128-GCM-SHA256|ECDHE-RSA-AES128-GCM-SHA256]']",
        "by selectors": "maxProtocolVersion: TLSV1_2, cipherSuites: ['ECDHE+AESGCM:!aNULL:!MD5']",
        "that exclude each other": "cipherSuites: [ECDHE-RSA-AES128-SHA, '!SHA1']",
        "that are all unknown": "cipherSuites: [DHE-RSA-AES128-GCM-SHA256]",
    }.items()),
    *(Case(f"client certificates {mode}", public_gateway(f"mode: {mode}, {PRIVATE_CA}") + routes(), [
        Request(f"{SITE}/", {"shop.header.x-forwarded-client-cert": Containing("DNS=client.example.com")}, certificate=True),
        Request(f"{SITE}/", {"status": status}, headers={"x-forwarded-client-cert": "DNS=forged"}),
    ]) for mode, status in (("MUTUAL", 0), ("OPTIONAL_MUTUAL", 200))),
    Case("passthrough", outside("api", protocol="TLS", tls="")
         + opaque_site(server(443, "TLS", "mode: PASSTHROUGH"), "tls", "match: [{sniHosts: [api.example.com]}], "),
         [Request("https://api.example.com/", {"body": "api"}), Request(f"{SITE}/", {"status": 0})]),
    Case("TCP port", outside("api", 7001, "TCP", "") + opaque_site(server(3306, "TCP")),
         [Tcp(Address(GATEWAY, 3306), {"greeting": "HELLO", "reply": "PINGBYE"}, greeting_timeout=PATIENCE)]),
    Case("TCP port with TLS", outside("api", 7000, "TCP", "") + opaque_site(server(8883, "TLS", f"mode: SIMPLE, {SITE_CERTIFICATE}")),
         [Tcp(Address(GATEWAY, 8883), {"reply": "PINGBYE"}, server_name="mqtt.example.com")]),
    Case("behind a CDN", public_gateway(plain="tls: {httpsRedirect: true}") + routes("match: [{uri: {exact: /old}}], redirect: {uri: /}", TO_SHOP), [
        Request(f"{PLAIN}/", {"shop.header.x-envoy-external-address": "203.0.113.9"}, headers=FORWARDED),
        Request(f"{PLAIN}/old", {"header.location": f"{SITE}/"}, headers=FORWARDED),
        Request(f"{PLAIN}/", {"status": 301}),
        Request(f"{SITE}/", {"shop.header.x-envoy-external-address": CLIENT}),
    ], ONE_PROXY),
    Case("PROXY protocol", site(), [
        Request(f"{SITE}/", {"shop.header.x-forwarded-for": "203.0.113.9"}, preface=PROXY_HEADER),
        Request(f"{PLAIN}/", {"status": 0}),
    ], "defaultConfig: {gatewayTopology: {proxyProtocol: {}}}"),
    Case("PROXY protocol to the server", outside("api", 7000, "TCP", "") + opaque_site(server(3307, "TCP"))
         + traffic_policy("api.example.com", "proxyProtocol: {}"),
         [Tcp(Address(GATEWAY, 3307), {"reply": Containing(f"PROXY TCP4 {CLIENT} {GATEWAY}")}, source=CLIENT, ignore=("reply",))]),
    Case("nginx in front of a sidecar", site(), [
        Outbound("http://shop/", {"shop.header.x-forwarded-proto": "https"}, headers=FORWARDED | {"connection": "upgrade"})]),
    Case("server with a private CA", legacy_site(f"mode: SIMPLE, {PRIVATE_CA}, subjectAltNames: [api.example.com]"), both("/", {"body": "api"})),
    Case("server that wants a certificate",
         legacy_site(f"mode: MUTUAL, {PRIVATE_CA}, sni: api.example.com, clientCertificate: $HOME/client.crt, privateKey: $HOME/client.key"),
         both("/", {"api.certificate": True})),
    Case("server without verification", legacy_site("mode: SIMPLE, insecureSkipVerify: true"), both("/", {"body": "api"})),
    Case("server with another name", legacy_site(f"mode: SIMPLE, {PRIVATE_CA}"), both("/", {"status": 503, "api.calls": None}, ignore=("body",)), differences=OTHER_NAME),
    Case("server with the name of the site", legacy_site(f"mode: SIMPLE, {PRIVATE_CA}") + routes(to("legacy.internal"), hosts="api.example.com", gateways="public"),
         [Request("https://api.example.com/", {"body": "api"})], differences=OTHER_NAME),
    Case("external website", outside("api", protocol="HTTPS") + site("rewrite: {authority: api.example.com}, " + TO_API),
         both("/", {"api.sni": "api.example.com"})),
    Case("external website without a rewrite", outside("api") + site(TO_API), both("/", {"body": "api"}, envoy={"status": 503}), differences=OTHER_NAME),
    Case("explanations stay in the mesh", outside("api", 80, tls="") + site(TO_API),
         [Request(f"{SITE}/", {"header.x-meshd-reason": "RL"}, headers={"x-status": "429", "x-set-x-meshd-reason": "RL; RateLimit a/b"})]),
    Case("gRPC-Web", outside("api", 80, "GRPC", "") + gateway(server(80, "GRPC-WEB"), "public") + routes(TO_API),
         [Request(f"{PLAIN}/a.B/C", {"body": Containing("grpc-status:")}, ignore=("body", "api.header.content-type", "api.header.grpc-accept"), method="POST", body=bytes(5), headers={"content-type": "application/grpc-web+proto"})]),
]  # fmt: skip

SHOP_BACKEND = "backendRefs: [{name: shop, port: 80}]"
API_REFERENCE = "{group: networking.istio.io, kind: Hostname, name: api.example.com, port: 80}"


def attached(*rules, kind="HTTPRoute", port=80):
    spec = f"{{parentRefs: [{{name: public}}], rules: [{', '.join(f'{{{rule}}}' for rule in rules)}]}}"
    return kubernetes_gateway("public", f"{{name: http, port: {port}, protocol: HTTP}}") + resource(kind, "shop", spec)


GATEWAY_API = [
    Case("HTTPRoute filters", attached(
        "matches: [{path: {value: /v1}}], filters: [{type: URLRewrite, urlRewrite: {hostname: inner, path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}], " + SHOP_BACKEND,
        "matches: [{path: {value: /blog}}], filters: [{type: RequestRedirect, requestRedirect: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /news}}}]",
        "matches: [{path: {value: /missing}}], backendRefs: [{name: missing, port: 80}]",
        """filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: X-A, value: "5"}]}},
           {type: ResponseHeaderModifier, responseHeaderModifier: {add: [{name: X-B, value: b}]}}], """ + SHOP_BACKEND), [
        Request(f"{PLAIN}/v1", {"shop.path": "/", "shop.host": "inner"}),
        Request(f"{PLAIN}/v1/a?b", {"shop.path": "/a?b"}),
        Request(f"{PLAIN}/blog/a?b", {"status": 302, "header.location": f"{PLAIN}/news/a?b"}),
        Request(f"{PLAIN}/missing", {"status": 500}),
        Request(f"{PLAIN}/v12", {"shop.header.x-a": "5", "header.x-b": "b"}),
    ]),
    Case("HTTPRoute redirect from another port", attached("filters: [{type: RequestRedirect, requestRedirect: {scheme: https}}]", port=8000),
         [Request(f"{PLAIN}:8000/a?b", {"header.location": f"{SITE}/a?b"})]),
    Case("HTTPRoute retries", attached("retry: {codes: [503]}, timeouts: {backendRequest: 50s, request: 100s}, " + SHOP_BACKEND),
         [Request(f"{PLAIN}/", {"shop.calls": 2}, headers={"x-status": status}) for status in ("503", "reset")]),
    Case("HTTPRoute backoff", attached("retry: {codes: [503], attempts: 2, backoff: 10ms}, " + SHOP_BACKEND),
         [Request(f"{PLAIN}/", {"shop.calls": 3}, headers={"x-status": "503"})], differences=("sooner than the backoff",)),
    Case("HTTPRoute sessions", outside("api", 80, tls="") + attached(f"sessionPersistence: {{}}, backendRefs: [{{name: shop, port: 80}}, {API_REFERENCE}]"),
         [Request(f"{PLAIN}/", {"status": 200, "bodies": 1}, times=10, ignore=("body", "shop.", "api."))]),
    Case("GRPCRoute", outside("api", 80, "GRPC", "") + attached(f"matches: [{{method: {{service: a.B}}}}], backendRefs: [{API_REFERENCE}]", kind="GRPCRoute"),
         [Request(f"{PLAIN}/a.B/C", {"trailer.grpc-status": "0"}, **GRPC), Request(f"{PLAIN}/a.X/C", {"header.grpc-status": "12"}, **GRPC)]),
    Case("BackendTLSPolicy", outside("api", tls="") + attached(f"backendRefs: [{API_REFERENCE.replace('80', '443')}]")
         + resource("BackendTLSPolicy", "api", """{targetRefs: [{group: networking.istio.io, kind: ServiceEntry, name: api}],
                    validation: {hostname: api.example.com, wellKnownCACertificates: System}}"""),
         [Request(f"{PLAIN}/", {"api.sni": "api.example.com"})]),
]  # fmt: skip


def patched(*patches, context="GATEWAY"):
    spec = {"configPatches": [within(context, change) for change in patches]}
    return site("name: main, " + TO_SHOP) + resource("EnvoyFilter", "patches", spec, namespace="istio-system")


def lua(code):
    return http_filter(
        named("envoy.filters.http.lua", typed("lua.v3.Lua", default_source_code={"inline_string": code}))
    )


API_KEY = """
function envoy_on_request(handle)
  if not handle:headers():get("x-api-key") then handle:respond({[":status"] = "401"}, "send an API key") end
end
function envoy_on_response(handle) handle:headers():replace("x-frame-options", "DENY") end
"""
LOOKUP = """
function envoy_on_request(handle)
  local head = {[":method"] = "GET", [":path"] = "/user", [":authority"] = "auth.example.com"}
  local _, body = handle:httpCall("outbound|443||auth.example.com", head, "", 60000)
  handle:headers():add("x-user", body)
end
"""
PATCHES = [
    *(Case(f"Lua at {context}", patched(lua(API_KEY), context=context), [
        call(url, {"status": 401}), call(url, {"body": "shop", "header.x-frame-options": "DENY"}, headers={"x-api-key": "a"}),
    ], differences=differences) for context, call, url, differences in (
        ("GATEWAY", Request, f"{SITE}/", ()),
        ("SIDECAR_INBOUND", Outbound, "http://shop/", ("accepts only HTTP at port 8080",)),
        ("SIDECAR_OUTBOUND", Outbound, "http://shop/", ()),
    )),
    Case("Lua calls a service", outside("auth") + patched(lua(LOOKUP)), [Request(f"{SITE}/", {"shop.header.x-user": "auth"}, ignore=("auth.header.x-envoy", "auth.header.x-forwarded-for"))]),
    Case("patched trusted hops", patched(manager({"xff_num_trusted_hops": 1, "use_remote_address": True})),
         [Request(f"{PLAIN}/", {"shop.header.x-envoy-external-address": "203.0.113.9", "shop.header.x-forwarded-host": "a.test"}, headers=FORWARDED)]),
    Case("patched server name", patched(manager({"server_name": "web", "merge_slashes": True, "max_request_headers_kb": 8})),
         [Request(f"{SITE}//a", {"header.server": "web", "shop.path": "/a"}), Request(f"{SITE}/", {"status": 431}, headers={"x-a": "a" * 9000}, ignore=("header",))]),
    Case("patched local replies", patched(manager({"local_reply_config": {"mappers": [{"filter": status_is("EQ", 404), "body": {"inline_string": "lost"}}]}})),
         [Request("https://other.example.com/", {"body": "lost"})]),
    Case("patched body limit", patched(http_filter(named("buffer", typed("buffer.v3.Buffer", max_request_bytes=10)))),
         [Request(f"{SITE}/", {"status": status}, method="POST", body=bytes(size)) for size, status in ((10, 200), (11, 413))]),
    Case("patched compression", patched(http_filter(named("gzip", typed("compressor.v3.Compressor", compressor_library=named("gzip", GZIP))))),
         [Request(f"{SITE}/", {"header.content-encoding": "gzip"}, headers={"accept-encoding": "gzip", "x-repeat": "500"})]),
    Case("patched routes", patched(route_patch("main", {"route": {"retry_policy": {"retry_on": "5xx", "num_retries": 1}}}),
                                   patch("ROUTE_CONFIGURATION", "MERGE", {"response_headers_to_add": [option("x-a", "b")]})),
         [Request(f"{SITE}/", {"shop.calls": 2, "header.x-a": "b"}, headers={"x-status": "500"})]),
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.sample(4)
@each_case([*GUIDES, *GATEWAY_API, *PATCHES])
def test_all_modes_agree(compare, case):
    compare(case)
