"""The pages about Bookinfo, routes, load balancing and limits."""

from __future__ import annotations

import re
from collections import Counter

import pytest

from tests.tutorials.cluster import eventually, inside

pytestmark = [pytest.mark.corpus, pytest.mark.timeout(900)]

JASON = "-b user=jason"
ZONES = ("region1.zone1", "region1.zone2", "region2.zone3", "region3.zone4")


def parent(service, port=9080):
    return [{"group": "", "kind": "Service", "name": service, "port": port}]


def repeated(count, url, written=r"\n"):
    return f"curl -s -m 15 -w '{written}' {f'{url} ' * count}"


def shares(cluster, command, pattern, expected, tolerance=0.2):
    """Exactly the expected answers occur, each with about its share."""

    def is_right(counts):
        near = (abs(counts[name] / counts.total() - share) <= tolerance for name, share in expected.items())
        return counts.keys() == expected.keys() and all(near)

    eventually(lambda: Counter(re.findall(pattern, cluster.output(command))), is_right)


def reviews(cluster, page, options="", **expected):
    command = f"{repeated(12 * len(expected), page)} {options}"
    shares(cluster, command, r"(?m)^(?:details-v1, reviews-)?(v\d|.+)", expected)


def first_version(cluster, gateway_api=False):
    """Bookinfo with routes to the first version of each service. Returns the URL of its page."""
    page = f"{cluster.publish('bookinfo', gateway_api=gateway_api)}/productpage"
    if gateway_api:
        cluster.sample("bookinfo/platform/kube/bookinfo-versions")
        cluster.sample("bookinfo/gateway-api/route-reviews-v1")
    else:
        cluster.sample("bookinfo/networking/destination-rule-all")
        cluster.sample("bookinfo/networking/virtual-service-all-v1")
    reviews(cluster, page, v1=1)
    return page


def test_bookinfo(cluster, gateway_api):
    address = cluster.publish("bookinfo", gateway_api=gateway_api)
    cluster.expect("kubectl get pods -l app=productpage", r"2/2 +Running")
    cluster.expect("kubectl exec deploy/ratings-v1 -c ratings -- curl -sS productpage:9080/productpage", "reviews-v")
    reviews(cluster, f"{address}/productpage", v1=1 / 3, v2=1 / 3, v3=1 / 3)
    cluster.status(f"{address}/metrics", 404)
    assert not re.search(r"(?i)\b(error|warning)\b", cluster.run("meshd analyze 2>&1"))


def test_request_routing(cluster, gateway_api):
    page = first_version(cluster, gateway_api)
    if gateway_api:
        spec = """
        parentRefs: $parent
        rules:
        - {matches: [{headers: [{name: end-user, value: jason}]}], backendRefs: [{name: reviews-v2, port: 9080}]}
        - backendRefs: [{name: reviews-v1, port: 9080}]"""
        cluster.put("HTTPRoute", "reviews", spec, parent=parent("reviews"))
    else:
        cluster.sample("bookinfo/networking/virtual-service-reviews-test-v2")
    reviews(cluster, page, JASON, v2=1)
    reviews(cluster, page, v1=1)


def test_fault_injection(cluster):
    page = first_version(cluster)
    cluster.sample("bookinfo/networking/virtual-service-reviews-test-v2")
    cluster.sample("bookinfo/networking/virtual-service-ratings-test-delay")
    cluster.curl(f"{JASON} {page} -w ' %{{time_total}}'", r"no reviews 6\.")
    cluster.sample("bookinfo/networking/virtual-service-ratings-test-abort")
    cluster.curl(f"{JASON} {page}", "reviews-v2, no ratings")
    reviews(cluster, page, v1=1)


def test_traffic_shifting(cluster, gateway_api):
    page = first_version(cluster, gateway_api)
    prefix = "bookinfo/gateway-api/route" if gateway_api else "bookinfo/networking/virtual-service"
    cluster.sample(f"{prefix}-reviews-50-v3")
    reviews(cluster, page, v1=0.5, v3=0.5)
    cluster.sample(f"{prefix}-reviews-v3")
    reviews(cluster, page, v3=1)


def test_tcp_traffic_shifting(cluster, gateway_api):
    cluster.deploy("foo/tcp-echo", "foo/curl")
    folder = "tcp-echo/gateway-api" if gateway_api else "tcp-echo"
    cluster.sample(f"{folder}/tcp-echo-all-v1", "foo")
    address = cluster.ingress("foo/tcp-echo-gateway" if gateway_api else "")
    command = f"{inside('foo')} sh -c 'for n in $(seq 30); do echo hi | nc -w 2 {address} 31400; done'"
    shares(cluster, command, ".+", {"one hi": 1})
    cluster.sample(f"{folder}/tcp-echo-20-v2", "foo")
    shares(cluster, command, ".+", {"one hi": 0.8, "two hi": 0.2}, 0.1)


def test_request_timeouts(cluster, gateway_api):
    request = f"{first_version(cluster, gateway_api)} -w ' %{{time_total}}'"
    spec = """
    hosts: [ratings]
    http: [{fault: {delay: {percentage: {value: 100}, fixedDelay: 2s}}, route: [{destination: {host: ratings}}]}]"""
    cluster.put("VirtualService", "ratings", spec)
    for timeout, result in (("10s", r"reviews-v2, ratings-v1 2\."), ("500ms", r"no reviews 1\.")):
        if gateway_api:
            rule = {"backendRefs": [{"name": "reviews-v2", "port": 9080}], "timeouts": {"request": timeout}}
            cluster.put("HTTPRoute", "reviews", {"parentRefs": parent("reviews"), "rules": [rule]})
        else:
            spec = "{hosts: [reviews], http: [{route: [{destination: {host: reviews, subset: v2}}], timeout: $time}]}"
            cluster.put("VirtualService", "reviews", spec, time=timeout)
        cluster.curl(request, result)


def test_mirroring(cluster, gateway_api):
    cluster.deploy("curl")
    first_version(cluster)
    if gateway_api:
        cluster.run("kubectl delete virtualservice reviews")
        cluster.sample("bookinfo/platform/kube/bookinfo-versions")
        spec = """
        parentRefs: $parent
        rules:
        - filters: [{type: RequestMirror, requestMirror: {backendRef: {name: reviews-v2, port: 9080}}}]
          backendRefs: [{name: reviews-v1, port: 9080}]"""
        cluster.put("HTTPRoute", "reviews", spec, parent=parent("reviews"))
    else:
        spec = """
        hosts: [reviews]
        http:
        - route: [{destination: {host: reviews, subset: v1}, weight: 100}]
          mirror: {host: reviews, subset: v2}
          mirrorPercentage: {value: 100.0}"""
        cluster.put("VirtualService", "reviews", spec)
    command = f"""id=$RANDOM; {inside()} curl -s reviews:9080/copy-$id; sleep 1
        kubectl logs deploy/reviews-v2 -c reviews --tail=5 | grep copy-$id"""
    cluster.expect(command, "^reviews-v1.*GET /copy")


def test_circuit_breaking(cluster):
    cluster.deploy("curl", "httpbin")
    spec = """
    host: httpbin
    trafficPolicy:
      connectionPool: {tcp: {maxConnections: 1}, http: {http1MaxPendingRequests: 1, maxRequestsPerConnection: 1}}
      outlierDetection: {consecutive5xxErrors: 1, interval: 1s, baseEjectionTime: 3m, maxEjectionPercent: 100}"""
    cluster.put("DestinationRule", "httpbin", spec)
    load = repeated(30, "httpbin:8000/delay/0.02", " code=%{http_code} ")
    command = f"{inside()} {load} --parallel --parallel-immediate --parallel-max 3"
    shares(cluster, command, r"code=(\d+)", {"200": 0.5, "503": 0.5}, 0.45)
    cluster.status("httpbin:8000/get", 200, "default")
    command = "kubectl exec deploy/curl -c istio-proxy -- pilot-agent request GET stats | grep httpbin | grep pending"
    name = r"cluster\.outbound\|8000\|\|httpbin.default.svc.cluster.local;?\.upstream_rq_pending_overflow"
    cluster.expect(command, f"{name}: [1-9]")


def localities(cluster, setting):
    """A server in each zone, and a client in the first. Labels stand in for the page's four clusters."""
    cluster.put("Service", "hello", "{selector: {app: hello}, ports: [{name: http, port: 5000, targetPort: 8080}]}")
    # As in Envoy, maxEjectionPercent allows no ejection among four pods. The probe removes one, by default in a minute.
    probe = {"readiness.status.sidecar.istio.io/periodSeconds": "2"}
    for zone in ZONES:
        cluster.pod(zone[-5:], "hello", zone[-5:], labels={"app": "hello", "istio-locality": zone}, annotations=probe)
    cluster.pod("client", labels={"istio-locality": ZONES[0]})
    spec = """
    host: hello.default.svc.cluster.local
    trafficPolicy:
      connectionPool: {http: {maxRequestsPerConnection: 1}}
      loadBalancer: {simple: ROUND_ROBIN, localityLbSetting: $setting}
      outlierDetection: {consecutive5xxErrors: 1, interval: 1s, baseEjectionTime: 1m}"""
    cluster.put("DestinationRule", "hello", spec, setting={"enabled": True, **setting})
    cluster.ready("-l istio-locality")


def test_locality_failover(cluster):
    """The page uses curl in the sidecar."""
    localities(cluster, {"failover": [{"from": "region1", "to": "region2"}]})
    for zone in ("zone1", "zone2", "zone3", "zone4"):
        shares(cluster, f"kubectl exec client -c app -- {repeated(8, 'hello:5000')}", ".+", {zone: 1})
        cluster.run(f"kubectl exec {zone} -c istio-proxy -- pilot-agent request POST drain_listeners")


def test_locality_distribution(cluster):
    weights = {"region1/zone1/*": 70, "region1/zone2/*": 20, "region3/zone4/*": 10}
    localities(cluster, {"distribute": [{"from": "region1/zone1/*", "to": weights}]})
    command = f"kubectl exec client -c app -- {repeated(60, 'hello:5000')}"
    shares(cluster, command, ".+", {"zone1": 0.7, "zone2": 0.2, "zone4": 0.1}, 0.1)


def test_health_checks(cluster):
    cluster.put("PeerAuthentication", "default", "mtls: {mode: STRICT}")
    probe = {"httpGet": {"path": "/get", "port": 8080}, "periodSeconds": 2, "timeoutSeconds": 5}
    others = {"startupProbe": {"exec": {"command": ["true"]}}, "livenessProbe": {"tcpSocket": {"port": 8080}}}
    cluster.pod("rewritten", "httpbin", readinessProbe=probe, **others)
    cluster.pod(
        "plain", "httpbin", readinessProbe=probe, annotations={"sidecar.istio.io/rewriteAppHTTPProbers": "false"}
    )
    cluster.ready("rewritten")
    cluster.expect("kubectl get pod rewritten plain", r"rewritten +2/2 +Running +0 .*\nplain +1/2 +Running")


GLOBAL_LIMIT = """
workloadSelector: {labels: {istio: ingressgateway}}
configPatches:
- applyTo: HTTP_FILTER
  match:
    context: GATEWAY
    listener:
      filterChain:
        filter: {name: envoy.filters.network.http_connection_manager, subFilter: {name: envoy.filters.http.router}}
  patch:
    operation: INSERT_BEFORE
    value:
      name: envoy.filters.http.ratelimit
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.filters.http.ratelimit.v3.RateLimit
        domain: books
        failure_mode_deny: true
        timeout: 10s
        rate_limit_service:
          transport_api_version: V3
          grpc_service: {envoy_grpc: {cluster_name: "outbound|8081||limits.default.svc.cluster.local", authority: limits}}
"""
DESCRIPTORS = """
workloadSelector: {labels: {istio: ingressgateway}}
configPatches:
- applyTo: VIRTUAL_HOST
  match: {context: GATEWAY, routeConfiguration: {vhost: {name: "", route: {action: ANY}}}}
  patch:
    operation: MERGE
    value: {rate_limits: [{actions: [{request_headers: {header_name: ":path", descriptor_key: PATH}}]}]}
- applyTo: HTTP_ROUTE
  match: {context: GATEWAY, routeConfiguration: {vhost: {name: "*:8080", route: {name: api}}}}
  patch:
    operation: MERGE
    value:
      route:
        rate_limits:
        - actions:
          - header_value_match:
              descriptor_key: PATH
              descriptor_value: api
              headers: [{name: ":path", safe_regex_match: {google_re2: {}, regex: "/api/v1/products/[1-9]{1,2}"}}]
"""
LOCAL_LIMIT = """
workloadSelector: {labels: {app: productpage}}
configPatches:
- applyTo: HTTP_FILTER
  match: {context: SIDECAR_INBOUND, listener: {filterChain: {filter: {name: envoy.filters.network.http_connection_manager}}}}
  patch:
    operation: INSERT_BEFORE
    value:
      name: envoy.filters.http.local_ratelimit
      typed_config:
        "@type": type.googleapis.com/udpa.type.v1.TypedStruct
        type_url: type.googleapis.com/envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit
        value:
          stat_prefix: http_local_rate_limiter
          token_bucket: {max_tokens: 4, tokens_per_fill: 4, fill_interval: 60s}
          filter_enabled: {runtime_key: enabled, default_value: {numerator: 100, denominator: HUNDRED}}
          filter_enforced: {runtime_key: enforced, default_value: {numerator: 100, denominator: HUNDRED}}
          response_headers_to_add: [{append: false, header: {key: x-limited, value: "true"}}]
"""


def test_rate_limits(cluster):
    cluster.deploy("curl")
    address = cluster.publish("bookinfo")
    cluster.outside_service("limits", "grpc", 8081, 9000)
    spec = """
    hosts: ["*"]
    gateways: [bookinfo-gateway]
    http:
    - {match: [{uri: {exact: /productpage}}], route: &route [{destination: {host: productpage}}]}
    - {name: api, match: [{uri: {prefix: /api/v1/products}}], route: *route}"""
    cluster.put("VirtualService", "bookinfo", spec)
    cluster.put("EnvoyFilter", "istio-system/global-limit", GLOBAL_LIMIT)
    cluster.put("EnvoyFilter", "istio-system/descriptors", DESCRIPTORS)
    cluster.status(f"{address}/productpage", 429)
    cluster.status(f"'{address}/api/v1/products/[1-3]'", "200200429")

    cluster.put("EnvoyFilter", "istio-system/local-limit", LOCAL_LIMIT)
    cluster.run("meshd wait")
    cluster.status("'productpage:9080/[1-5]'", "(200){4}429", "default")
    cluster.curl("-i productpage:9080", "x-limited: true", "default")
    command = "kubectl exec deploy/productpage-v1 -c istio-proxy -- pilot-agent request GET stats | grep rate_limit"
    cluster.expect(command, r"http_local_rate_limit\.rate_limited: [1-9]")
