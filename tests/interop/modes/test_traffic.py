"""The guides in ``docs/traffic``, and calls to other networks."""

import pytest

from meshd.net.address import Address
from tests.interop.modes.calls import Containing, Eventually, Outbound, Request, Tcp, describe_requests
from tests.interop.modes.cases import (
    HTTP_PORT,
    SITE,
    TO_SHOP,
    Case,
    both,
    each_case,
    outside,
    pool,
    routes,
    site,
    to,
    traffic_policy,
)
from tests.interop.modes.mesh import PROXIES
from tests.interop.modes.servers import CLIENT, GATEWAY, OUTSIDE, REMOTE, WORKLOADS
from tests.support.builders.resources import app_policy, app_service, dns_service, gateway, ingress_policy, resource
from tests.support.system.programs import PATIENCE

API, TO_API = outside("api", 80, tls=""), to("api.example.com")
HEADLESS = resource("Service", "db", "{clusterIP: None, selector: {app: db}, ports: [{name: http, port: 80}]}")
HEADLESS += "".join(
    resource("WorkloadEntry", name, f"{{address: {OUTSIDE[name]}, labels: {{app: db}}}}") for name in ("api", "backup")
)
HEADLESS += resource(
    "VirtualService", "db", f"{{hosts: [db], http: [{{{to('db')}, headers: {{response: {{set: {{x-rule: db}}}}}}}}]}}"
)
BROWSER = {"accept": "text/html"}
GRPC = {"method": "POST", "http2": True, "body": bytes(5)}
GRPC_HEADERS = {"content-type": "application/grpc", "te": "trailers"}
ORIGIN = {"origin": "https://www.example.com"}
PREFLIGHT = ORIGIN | {"access-control-request-method": "PUT", "access-control-request-headers": "x-a"}
ALLOWED_ORIGINS = 'allowOrigins: [{exact: "https://www.example.com"}]'
MARK = {"baggage": "meshd-intercept-key=5f0c"}
GZIP = {"accept-encoding": "gzip", "x-repeat": "500"}
ANY_SERVER = ("body", "api.", "backup.", "shop.", "v2.", "header.set-cookie")
EJECT = "outlierDetection: {consecutive5xxErrors: 1, baseEjectionTime: 10m, maxEjectionPercent: 100}"
REGISTRY_ONLY = "outboundTrafficPolicy: {mode: REGISTRY_ONLY}"
TLS_PORT = "{number: 443, name: tls, protocol: TLS}"
ORIGINATING_PORT = "{number: 80, name: http, protocol: HTTP, targetPort: 443}"


def gateway_rules(rules):
    return ingress_policy("HeaderPolicy", "rules", f"rules: [{rules}]")


def mirrored(mesh):
    seen = describe_requests(mesh.servers.requests)
    return seen if seen.get("api.body") else None


def uploaded(mesh):
    return {"size": len(mesh.servers.uploads.pop())} if mesh.servers.uploads else None


ROUTING = [
    Case("ordinary mesh", site(), [
        *both("/a/../b?c=%20", {"shop.path": "/b?c=%20"}),
        *both("/", {"shop.body": "order"}, method="POST", body=b"order"),
        *both("/", {"body": "shop"}, http2=True),
        *both("/", {"status": 500, "shop.calls": 1}, headers={"x-status": "500"}),
        *both("/", {"body": "shop"}, method="PURGE"),
        Request("http://other.example.com/", {"status": 404}),
        Outbound("http://shop.default.svc.cluster.local:8080/", {"body": "shop"}),
    ]),
    Case("matches", API + site(
        """match: [{headers: {x-beta: {exact: "yes"}}}, {headers: {cookie: {regex: "(.*; )?beta=yes(;.*)?"}}},
           {queryParams: {version: {exact: "2"}}}, {queryParams: {q: {exact: "a b"}}}, {method: {exact: DELETE}},
           {uri: {exact: /cart}, ignoreUriCase: true}, {uri: {regex: "/[0-9]+"}}, {uri: {exact: /tls}, scheme: {exact: https}},
           {uri: {prefix: /no}, withoutHeaders: {x-old: {}}}, {uri: {prefix: /not}, withoutHeaders: {x-a: {exact: b}}},
           {uri: {exact: /caller}, sourceLabels: {app: client}}], """ + TO_API, TO_SHOP), [
        *both("/", {"body": "api"}, headers={"x-beta": "yes"}),
        *both("/", {"body": "api"}, headers={"cookie": "a=b; beta=yes"}),
        *both("/?version=2", {"body": "api"}),
        *both("/?q=a%20b", {"status": 200}),
        *both("/", {"body": "api"}, method="DELETE"),
        *both("/CART", {"body": "api"}),
        *both("/12?a", {"body": "api"}),
        *both("/no", {"body": "api"}),
        *both("/no", {"body": "shop"}, headers={"x-old": "1"}),
        *both("/not", {"body": "api"}, headers={"x-old": "1"}),
        Request(f"{SITE}/tls", {"body": "api"}),
        Outbound("http://shop/caller", {"body": "api"}),
    ]),
    Case("delegate", site("match: [{uri: {prefix: /cart/}}], delegate: {name: cart}")
         + resource("VirtualService", "cart", f"{{http: [{{{TO_SHOP}}}]}}"),
         [*both("/cart/1", {"body": "shop"}), *both("/", {"status": 404})]),
    Case("redirects", site(
        "match: [{uri: {exact: /old}}], redirect: {uri: /cart, redirectCode: 302}",
        "match: [{uri: {exact: /www}}], redirect: {authority: example.com, scheme: https}",
        "match: [{uri: {exact: /query}}], redirect: {uri: '/a?b=c'}",
        "match: [{uri: {exact: /port}}], redirect: {port: 8443}",
        "match: [{uri: {exact: /default}}], redirect: {scheme: https, derivePort: FROM_PROTOCOL_DEFAULT}",
        "redirect: {scheme: https}"), [
        *both("/old?a=1", {"status": 302, "header.location": Containing("/cart?a=1")}),
        *both("/www?a=1", {"header.location": "https://example.com/www?a=1"}),
        *both("/query?a=1", {"header.location": Containing("/a?b=c")}),
        *both("/port", {"header.location": Containing(":8443/port")}),
        Request("http://shop.example.com:80/", {"header.location": f"{SITE}/"}),
        Request("http://shop.example.com:80/default", {"header.location": f"{SITE}/default"}),
        Outbound("http://shop:8080/default?a", {"header.location": "https://shop/default?a"}),
        Outbound("http://shop:8080/", {"status": 301}),
    ]),
    Case("rewrites", site(
        "match: [{uri: {prefix: /shop/}}], rewrite: {uri: /}, " + TO_SHOP,
        "match: [{uri: {regex: /a.*}}], rewrite: {uri: /b, authority: inner}, " + TO_SHOP,
        r"rewrite: {uriRegexRewrite: {match: '^/users/([0-9]+)', rewrite: '/people/\1'}}, " + TO_SHOP), [
        *both("/shop/cart?a", {"shop.path": "/cart?a"}),
        *both("/abc?a", {"shop.path": "/b?a", "shop.host": "inner"}),
        *both("/users/7/orders", {"shop.path": "/people/7/orders"}),
    ]),
    Case("rewrite for a server without a sidecar", API + site("rewrite: {uri: /v1/, authority: inner}, " + TO_API),
         both("/cart", {"api.path": "/v1/cart", "api.header.x-envoy-original-path": "/cart"})),
    Case("headers", site("""headers: {
            request: {set: {x-ip: "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%", x-copy: "%REQ(x-debug)%", x-share: "5%%",
                x-none: "%REQ(x-missing)%", x-forwarded-proto: https, x-forwarded-port: "443"}, add: {x-list: b}, remove: [x-debug]},
            response: {set: {x-frame-options: DENY, x-code: "%RESPONSE_CODE%"}, remove: [server, x-envoy-upstream-service-time]}}, """ + TO_SHOP), [
        *both("/", {"shop.header.x-copy": "1", "shop.header.x-list": "a,b", "header.server": None},
              headers={"x-debug": "1", "x-list": "a"}),
        Request(f"{SITE}/", {"shop.header.x-ip": CLIENT}, headers={"x-real-ip": "1.1.1.1", "x_debug": "1"}),
    ]),
    Case("fixed responses", site(
        "match: [{uri: {exact: /old}}], directResponse: {status: 404}",
        """directResponse: {status: 503, body: {string: "<h1>100% back at 10</h1>"}},
           headers: {response: {set: {content-type: text/html, retry-after: "600"}}}"""),
         [*both("/old", {"status": 404}), *both("/", {"status": 503, "header.content-type": "text/html"})]),
    Case("status in a header of a fixed response",
         site('directResponse: {status: 410}, headers: {response: {set: {x-code: "%RESPONSE_CODE%"}}}'),
         both("/", {"header.x-code": "410"})),
    Case("CORS", site(f"corsPolicy: {{{ALLOWED_ORIGINS}, allowMethods: [PUT], allowHeaders: [x-a], allowCredentials: true, maxAge: 1h}}, {TO_SHOP}"), [
        *both("/", {"header.access-control-max-age": "3600", "shop.calls": None}, method="OPTIONS", headers=PREFLIGHT),
        *both("/", {"header.access-control-allow-credentials": "true", "header.vary": "origin"}, headers=ORIGIN),
        *both("/", {"shop.calls": 1}, method="OPTIONS", headers=PREFLIGHT | {"origin": "https://other.test"}),
    ]),
    Case("CORS with wildcards", site(f'corsPolicy: {{allowOrigins: [{{exact: "*"}}], allowMethods: ["*"], allowHeaders: ["*"]}}, {TO_SHOP}'),
         both("/", {"header.access-control-allow-methods": "PUT"}, method="OPTIONS", headers=PREFLIGHT)),
    Case("mirror", API + site("mirror: {host: api.example.com}, " + TO_SHOP), [
        Request(f"{SITE}/", {"body": "shop"}, method="POST", body=b"order", ignore=("api.",)),
        Eventually(mirrored, {"api.body": "order", "api.host": "shop.example.com"}, ignore=("api.header.x-forwarded-for",)),
    ]),
    Case("faults", site(
        "match: [{uri: {exact: /abort}}], fault: {abort: {httpStatus: 503, percentage: {value: 100}}}, " + TO_SHOP,
        "match: [{uri: {exact: /grpc}}], fault: {abort: {grpcStatus: UNAVAILABLE, percentage: {value: 100}}}, " + TO_SHOP,
        "fault: {abort: {httpStatus: 500}, delay: {fixedDelay: 10ms, percentage: {value: 100}}}, " + TO_SHOP), [
        *both("/abort", {"status": 503, "body": "fault filter abort"}),
        *both("/grpc", {"header.grpc-status": "14"}, headers=GRPC_HEADERS, **GRPC),
        *both("/grpc", {"status": 503}),
        *both("/", {"body": "shop"}),
    ]),
    # The server has no sidecar, which would get the same deadline in `grpc-timeout`, and could answer first.
    Case("timeouts", API + site("timeout: 0.2s, " + TO_API), [
        *both("/", {"status": 504}, headers={"x-status": "hang"}, ignore=("api.",)),
        *both("/", {"header.grpc-status": "14"}, headers=GRPC_HEADERS | {"x-status": "hang"}, ignore=("api.",), **GRPC),
    ]),
    Case("retries", site("timeout: 100s, retries: {attempts: 3, perTryTimeout: 50s, retryOn: '5xx,429'}, " + TO_SHOP), [
        *both("/", {"status": 500, "shop.calls": 4}, headers={"x-status": "500"}),
        *both("/", {"shop.calls": 4}, headers={"x-status": "429"}, method="POST", body=b"order"),
        *both("/", {"status": 503, "shop.calls": 4}, headers={"x-status": "reset"}),
    ]),
    Case("default retries", site(), [
        *both("/", {"status": 503, "shop.calls": 1}, headers={"x-status": "reset"}, method="POST", body=b"order"),
        *both("/", {"shop.calls": 1}, headers={"x-status": "503"}),
        Outbound("http://shop/", {"shop.calls": 2}, headers={"x-status": "500", "x-envoy-retry-on": "5xx", "x-envoy-max-retries": "1"}),
    ]),
    Case("timeout of an attempt without a retry", API + site("retries: {attempts: 2, perTryTimeout: 1s}, " + TO_API),
         both("/", {"status": 504, "api.calls": 1}, headers={"x-status": "hang"}, envoy={"api.calls": 3}), differences=("after perTryTimeout",)),
    Case("no retries", API + site("retries: {attempts: 0}, " + TO_API),
         both("/", {"status": 503, "api.calls": 1}, headers={"x-status": "reset"}, envoy={"api.calls": 2}), differences=("even without retries",)),
    Case("retries only for a status", API + site("retries: {attempts: 3, retryOn: '429'}, " + TO_API),
         both("/", {"status": 503, "api.calls": 1}, headers={"x-status": "reset"}, envoy={"api.calls": 4}), differences=("after a failed connection",)),
]  # fmt: skip

RESPONSES = [
    Case("security headers", site("match: [{uri: {exact: /}}], " + TO_SHOP, "match: [{uri: {exact: /old}}], redirect: {uri: /}")
         + gateway_rules("{headers: {response: {set: {strict-transport-security: max-age=3600}, remove: [server]}}}"),
         [Request(SITE + path, {"header.strict-transport-security": "max-age=3600"}) for path in ("/", "/old", "/missing")]),
    Case("forged values of a header that a policy sets", site() + gateway_rules("""{headers: {request: {set: {
            x-user: ann, x-none: "%REQ(x-missing)%", x-empty: "", x-own: "of %REQ(x-own)%"}}}}"""),
         [Request(f"{SITE}/", {"shop.header.x-user": "ann", "shop.header.x-own": "of eve"}
                  | {f"shop.header.{name}": None for name in ("x_user", "x-none", "x_none", "x-empty", "x_own")},
                  headers=dict.fromkeys(("x-user", "x_user", "x-none", "x_none", "x-empty", "x-own", "x_own"), "eve"))]),
    Case("caller in a header", site() + app_policy("HeaderPolicy", "shop",
         'rules: [{headers: {request: {set: {x-caller: "%DOWNSTREAM_PEER_URI_SAN%"}, remove: [x-caller]}}}]'),
         both("/", {"shop.header.x-caller": Containing("spiffe://")}, headers={"x-caller": "me", "x_caller": "me"}), differences=("only HTTP",)),
    Case("compression", site() + gateway_rules("{compression: {}}"), [
        Request(f"{SITE}/", {"header.content-encoding": encoding}, headers=GZIP | headers) for encoding, headers in (
            ("gzip", {}),
            ("gzip", {"x-set-content-type": "application/json; charset=utf-8"}),
            ("gzip", {"x-set-content-type": "application/vnd.shop+json"}),
            ("gzip", {"x-set-content-type": "text/vtt"}),
            ("gzip", {"x-set-etag": 'W/"7"'}),
            (None, {"x-set-content-type": "image/png"}),
            (None, {"x-set-cache-control": "no-transform"}),
            (None, {"x-set-content-digest": "sha-256=:AA==:"}),
            (None, {"x-repeat": "1"}),
            (None, {"accept-encoding": "identity"}),
        )
    ] + [Request(f"{SITE}/", {"header.etag": Containing('"7')}, headers=GZIP | {"x-set-etag": '"7"'}, ignore=("header.etag",),
                 envoy={"header.etag": '"7"', "header.content-encoding": None}),
         Request(f"{SITE}/", {"status": 206, "header.content-encoding": None}, headers=GZIP | {"x-status": "206"}, ignore=("header.vary",))],
         differences=("strong ETag",)),
    Case("compression with a match", site() + gateway_rules("{match: [{uri: {prefix: /a}}], compression: {contentTypes: [font/*]}}"),
         [Request(SITE + path, {"header.content-encoding": encoding}, headers=GZIP | {"x-set-content-type": "font/ttf"})
          for path, encoding in (("/a", "gzip"), ("/b", None))], differences=("strong ETag",)),
    Case("error page", outside("api", 81, tls="") + gateway_rules("{errorPage: {html: <h1>Sorry</h1>}}") + site(
        "match: [{uri: {exact: /down}}], " + TO_API,
        "match: [{uri: {exact: /own}}], directResponse: {status: 503, body: {string: Soon}}, headers: {response: {set: {content-type: text/html}}}",
        TO_SHOP), [
        Request(f"{SITE}/down", {"status": 503, "body": "<h1>Sorry</h1>"}, headers=BROWSER),
        Request(f"{SITE}/own", {"body": "Soon"}, headers=BROWSER),
        Request(f"{SITE}/", {"body": "shop"}, headers=BROWSER | {"x-status": "503"}),
        Request(f"{SITE}/", {"body": "<h1>Sorry</h1>"}, headers=BROWSER | {"x-status": "reset"}, method="POST", body=b"a", ignore=("header.x-envoy",)),
    ]),
]  # fmt: skip

BALANCING = [
    Case("round robin", pool() + traffic_policy("pool.internal", "loadBalancer: {simple: ROUND_ROBIN, warmup: {duration: 1m}}"),
         both("/", {"bodies": 2}, times=12, ignore=ANY_SERVER)),
    *(Case(f"hash of {source.partition(':')[0]}", pool() + traffic_policy("pool.internal", f"loadBalancer: {{consistentHash: {{{source}}}}}"),
           both("/?user=anna", {"status": 200, "bodies": 1}, headers={"x-user": "anna"}, times=8, ignore=ignore))
      for source, ignore in (("httpHeaderName: x-user", ()), ("httpQueryParameterName: user", ()), ("useSourceIp: true", ()),
                             ("httpCookie: {name: session, ttl: 1h}", ANY_SERVER))),
    Case("sticky sessions by DNS", pool(labels={"istio.io/persistent-session": "session"}),
         both("/", {"status": 200, "bodies": 1}, times=8, ignore=ANY_SERVER)),
    Case("backup server", pool("labels: {role: main}")
         + traffic_policy("pool.internal", f"{EJECT}, loadBalancer: {{localityLbSetting: {{failoverPriority: [role=main]}}}}"),
         [*both("/", {"body": "api"}), *both("/", {"status": 500}, headers={"x-status": "500"}),
          *both("/", {"body": "backup"}, headers={"x-api-status": "500"}, times=4, ignore=("bodies", *ANY_SERVER))]),
    *(Case(f"hashed server is down {name}", pool("ports: {http: 81}").replace(to("pool.internal"), to("pool.internal") + retries)
           + traffic_policy("pool.internal", "loadBalancer: {consistentHash: {httpHeaderName: x-user}}"),
           [call for user in "abcdef" for call in both("/", {"body": "backup"}, headers={"x-user": user}, ignore=("backup.header.x-envoy",))])
      for name, retries in {"by default": "", "with retries": ", retries: {attempts: 1, retryOn: '5xx,connect-failure'}"}.items()),
    Case("address of a headless workload", site() + HEADLESS, [
        Outbound(f"http://{OUTSIDE[name]}/", {"body": name, "bodies": 1, "header.x-rule": "db"}, times=6) for name in ("api", "backup")]),
    Case("a server is down", pool("ports: {http: 81}"),
         both("/", {"body": "backup", "bodies": 1}, method="POST", body=b"a", times=8, ignore=("backup.header.x-envoy-attempt-count",))),
    Case("connection pool", site() + traffic_policy("shop", """retryBudget: {}, outlierDetection: {}, connectionPool: {
            tcp: {maxConnections: 5, tcpKeepalive: {time: 20s}}, http: {http2MaxRequests: 50, maxRequestsPerConnection: 1, idleTimeout: 5s}}"""),
         both("/", {"shop.calls": 3}, times=3)),
    Case("upgrade to HTTP2", API + site(TO_API) + traffic_policy("api.example.com", "connectionPool: {http: {h2UpgradePolicy: UPGRADE}}"),
         both("/", {"api.version": Containing("2")})),
]  # fmt: skip

EGRESS = [
    Case("unknown hosts", site(), [Outbound(f"{scheme}://api.example.com/", {"body": "api"}) for scheme in ("http", "https")]),
    Case("marks of intercepts", API + site(TO_API), [
        *both("/", {"body": "api", "api.header.baggage": None}, headers=MARK, ignore=("header",)),
        Outbound("http://backup.example.com/", {"body": "backup", "backup.header.baggage": None}, headers=MARK, ignore=("header",)),
        Outbound("http://api.example.com/", {"api.header.baggage": "user=7"}, headers={"baggage": "user=7"}),
    ]),
    Case("unknown host at a port for HTTP", outside("api"), [Outbound("https://backup.example.com/", {"body": "backup"})]),
    Case("one allowed API", dns_service("api", "api.example.com", TLS_PORT), [
        Outbound("https://api.example.com/", {"body": "api"}),
        Outbound("https://backup.example.com/", {"status": 0}),
        Outbound("http://backup.example.com/", {"status": 502}),
    ], REGISTRY_ONLY),
    *(Case(f"allowed {name}", resource("ServiceEntry", "api", f"{{{fields}, ports: [{HTTP_PORT}, {TLS_PORT}]}}"),
           [Outbound(f"{scheme}://api.example.com/", {"body": "api"}) for scheme in ("http", "https")], REGISTRY_ONLY)
      for name, fields in (("subdomains", "hosts: ['*.example.com'], resolution: DYNAMIC_DNS"),
                           ("subdomains without resolution", "hosts: ['*.example.com']"),
                           ("host without resolution", "hosts: [api.example.com]"),
                           ("host with one address", "hosts: [api.example.com], resolution: DNS_ROUND_ROBIN"))),
    Case("allowed addresses", resource("ServiceEntry", "api", "{hosts: [range.internal], addresses: [192.0.2.8/30], ports: [{number: 80, name: tcp, protocol: TCP}]}"),
         [Outbound(f"http://{OUTSIDE['api']}:80/", {"body": "api"}, tunnel=True), Outbound(f"http://{OUTSIDE['backup']}:80/", {"backup.calls": None}, tunnel=True, ignore=("status", "body", "header"))], REGISTRY_ONLY),
    Case("blocked hosts of a namespace", resource("Sidecar", "default", f"{{{REGISTRY_ONLY}, egress: [{{hosts: ['*/*']}}]}}"),
         [Outbound("http://api.example.com/", {"status": 502}), Outbound("http://shop/", {"body": "shop"})]),
    Case("TLS origination", dns_service("api", "api.example.com", f"{TLS_PORT}, {ORIGINATING_PORT}")
         + traffic_policy("api.example.com", "portLevelSettings: [{port: {number: 80}, tls: {mode: SIMPLE}}]")
         + routes("""timeout: 50s, retries: {attempts: 2, retryOn: "connect-failure,refused-stream"}, headers: {request: {set: {x-api-key: KEY}}},
                  route: [{destination: {host: api.example.com, port: {number: 80}}}]""", hosts="api.example.com", gateways="mesh"), [
        Outbound("http://api.example.com/", {"api.sni": "api.example.com", "api.header.x-api-key": "KEY"}),
        Outbound("https://api.example.com/", {"body": "api", "api.header.x-api-key": None}),
    ]),
    Case("TLS origination for subdomains", resource("ServiceEntry", "api", f"{{hosts: ['*.example.com'], resolution: DYNAMIC_DNS, ports: [{ORIGINATING_PORT}]}}")
         + resource("DestinationRule", "api", "{host: '*.example.com', trafficPolicy: {tls: {mode: SIMPLE}}}"),
         [Outbound("http://api.example.com/", {"api.sni": "api.example.com"})]),
    Case("gRPC with TLS", outside("api", protocol="GRPC") + site("rewrite: {authority: api.example.com}, " + TO_API),
         both("/a.B/C", {"trailer.grpc-status": "0"}, headers=GRPC_HEADERS | {"grpc-timeout": "50S"}, ignore=("api.header.x-envoy-expected",), **GRPC)),
    Case("gRPC with http_proxy", site("headers: {request: {set: {x-routed: 'yes'}}}, " + TO_SHOP),
         [Outbound("http://shop:80/a.B/C", {"trailer.grpc-status": "0", "shop.header.x-routed": "yes"}, headers=GRPC_HEADERS, tunnel=True, **GRPC)]),
    Case("egress gateway", dns_service("api", "api.example.com", ORIGINATING_PORT) + traffic_policy("api.example.com", "tls: {mode: SIMPLE}")
         + resource("ServiceEntry", "egress", f"""{{hosts: [egress.internal], location: MESH_INTERNAL, resolution: STATIC,
                    ports: [{HTTP_PORT}], endpoints: [{{address: {GATEWAY}}}]}}""")
         + traffic_policy("egress.internal", "tls: {mode: ISTIO_MUTUAL}")
         + gateway("{port: {number: 80, name: https, protocol: HTTPS}, hosts: ['*'], tls: {mode: ISTIO_MUTUAL}}", "egress")
         + routes("match: [{gateways: [mesh]}], " + to("egress.internal"), TO_API, hosts="api.example.com", gateways="mesh, egress"),
         [Outbound("http://api.example.com/", {"api.sni": "api.example.com", "api.header.x-forwarded-for": GATEWAY})]),
]  # fmt: skip

CANARY = {
    "v2": f"sidecar --service shop --version v2 --upstream :8081 --advertise {WORKLOADS} --label istio-locality=europe.b --outbound 127.0.0.1:15002"
}
SUBSETS = resource("DestinationRule", "shop", "{host: shop, subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]}")  # fmt: skip
ROLLOUT = resource("Rollout", "shop", "{service: shop}")
VERSIONS = [
    Case("weights", SUBSETS + site("""route: [{destination: {host: shop, subset: v1, port: {number: 80}}, weight: 0},
            {destination: {host: shop, subset: v2, port: {number: 80}}, weight: 100, headers: {response: {set: {x-version: v2}}}}]"""),
         both("/", {"v2.calls": 5, "header.x-version": "v2"}, times=5), proxies=CANARY),
    Case("sticky sessions", site() + app_service("shop", "{name: http, port: 80}", labels={"istio.io/persistent-session": "session"}),
         both("/", {"status": 200, "bodies": 1}, times=8, ignore=ANY_SERVER), proxies=CANARY),
    Case("shares of localities", site() + traffic_policy("shop", "loadBalancer: {localityLbSetting: {distribute: [{from: 'europe/*', to: {europe/b: 100}}]}}"),
         [Outbound("http://shop/", {"v2.calls": 8}, times=8, address=Address("127.0.0.1", 15002))], proxies=CANARY),
    Case("Rollout", site() + ROLLOUT, both("/", {"body": "shop"})),
]  # fmt: skip

NETWORK = "--label topology.istio.io/network"
DATABASE, CACHE = Address("127.0.0.1", 5432), Address("127.0.0.1", 6379)
TCP_CLIENT = f"{PROXIES['client']} --bind db:7002={DATABASE} --bind api.example.com:443={CACHE} {NETWORK}=east"
TCP_SERVER = f"sidecar --service db --protocol tcp --upstream :7002 --advertise {REMOTE} {NETWORK}=west"
TCP_PROXIES = {"client": TCP_CLIENT, "db": TCP_SERVER}
UPLOAD = [
    Tcp(DATABASE, {"greeting": "HELLO"}, data=bytes(10000), greeting_timeout=PATIENCE, waits_for_end=True),
    Eventually(uploaded, {"size": 10000}),
]
TCP = [
    Case("database", "", UPLOAD, "tcpConnectionReuse: true", proxies=TCP_PROXIES),
    Case("TLS origination for TCP", outside("api", protocol="TCP"),
         [Outbound("http://cache/", {"api.sni": "api.example.com"}, address=CACHE)], proxies=TCP_PROXIES),
    Case("other network",
         gateway("{port: {number: 15443, name: tls, protocol: TLS}, hosts: ['*.local'], tls: {mode: AUTO_PASSTHROUGH}}", namespace="istio-system"),
         [*UPLOAD, Outbound("http://shop/", {"body": "shop"})],
         networks=f"networks: {{west: {{gateways: [{{address: {GATEWAY}, port: 15443}}]}}}}",
         proxies=TCP_PROXIES | {"gateway": f"{PROXIES['gateway']} {NETWORK}=west --workers 1", "shop": f"{PROXIES['shop']} {NETWORK}=west"}),
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.sample(4)
@each_case([*ROUTING, *RESPONSES, *BALANCING, *EGRESS, *VERSIONS, *TCP])
def test_all_modes_agree(compare, case):
    compare(case)
