"""The policies of waypoints in the compiled configuration of sidecars. The slow tests send these calls through a mesh."""

from __future__ import annotations

from functools import partial

import attrs
import pytest

from meshd.analysis.explain.request import Call, RequestOptions
from meshd.config.compiler.policies.callers import CallerCheck, unchecked_services, with_checks
from meshd.config.compiler.policies.cross_service import cross_service_routes
from meshd.config.model.mesh import Mesh
from meshd.protocol.snapshot.matches import Direction
from tests.support.builders.ambient import (
    FROM_WEB,
    SETTING,
    USES,
    USUAL,
    WAYPOINT,
    WAYPOINT_CASES,
    WEB,
    namespace,
    pod,
    policy,
    principal,
    route,
    service,
    source,
    targets,
    to,
    waypoint,
    when,
)
from tests.support.builders.compiled import REVIEWS_SIDECAR, compile_for, compiled, decide, is_refused
from tests.support.builders.documents import documents
from tests.support.builders.resources import kubernetes_gateway, resource, workload_entry

SETTINGS = documents(SETTING)
SERVER_NAME = "outbound_.80_._.reviews.default.svc.cluster.local"
CALLERS = {
    "web": RequestOptions(tls="mtls", sni=SERVER_NAME, peer="spiffe://cluster.local/ns/default/sa/web"),
    "other": RequestOptions(tls="mtls", sni=SERVER_NAME, peer="spiffe://cluster.local/ns/elsewhere/sa/other"),
    "plain": RequestOptions(),
}
CALLS = {
    f"{caller} {method}": Call.of(method, "http://reviews:8080/", options)
    for caller, options in CALLERS.items()
    for method in ("GET", "POST")
}


@pytest.mark.parametrize("case", WAYPOINT_CASES)
def test_the_sidecar_of_the_service(case: str) -> None:
    text, allowed = WAYPOINT_CASES[case]
    snapshot = compile_for(REVIEWS_SIDECAR, text, SETTINGS)
    assert (
        ", ".join(name for name, call in CALLS.items() if not is_refused(snapshot, Direction.INBOUND, call)) == allowed
    )


def external(protocol: str) -> str:
    ports = [{"name": protocol, "number": 80, "protocol": protocol.upper()}]
    spec = {"hosts": ["api.test"], "ports": ports, "resolution": "STATIC", "endpoints": [{"address": "10.0.0.9"}]}
    return waypoint() + resource("ServiceEntry", "api", {**spec, "addresses": ["240.0.0.9"]}, labels=USES)


TOKENS = {**targets("Gateway/waypoint"), "jwtRules": [{"issuer": "a", "jwksUri": "https://a.test/keys"}]}


def allowed_calls(text: str, calls: str, scheme: str = "http") -> str:
    """A call is ``ACCOUNT:SERVICE:HOST``, with the service of the TLS server name. Refused calls get a ``!``."""
    snapshot, results = compile_for(REVIEWS_SIDECAR, text, SETTINGS), []
    for name in calls.replace("!", "").split():
        account, called, host = name.split(":")
        peer, server_name = f"spiffe://{principal(account)[0]}", SERVER_NAME.replace("reviews", called)
        options = RequestOptions(tls="mtls", sni=server_name, peer=peer) if account else RequestOptions()
        options = attrs.evolve(options, headers=(("host", host),) if scheme == "http" else ())
        call = Call.of("GET", f"{scheme}://10.0.0.2:8080", options)
        results.append("!" * is_refused(snapshot, Direction.INBOUND, call) + name)
    return " ".join(results)


deny = partial(policy, action="DENY")
ONLY_WAYPOINT = policy("reviews", source(principals=WAYPOINT))
TWIN, DIRECT = service("twin", USES, app="reviews"), service("twin", {}, app="reviews")
SECOND = (waypoint() + TWIN).replace('"waypoint"', '"second"').replace("name: waypoint", "name: second")
ROUTED = waypoint() + service("front", USES) + service("reviews", {}) + route("front", "reviews")
WORKLOAD = waypoint("workload") + namespace(USES) + service("reviews", {})
INGRESS = kubernetes_gateway("in") + policy("Service/reviews") + policy("reviews", source(principals=WEB + principal("in-istio")))  # fmt: skip
NAMED_PORT = USUAL.replace("8080", '"web"') + policy("Service/reviews", FROM_WEB)
ENDPOINT_AT_80 = resource(
    "WorkloadEntry", "a", {"address": REVIEWS_SIDECAR.address, "labels": {"app": "reviews"}, "ports": {"web": 80}}
)
CLOSED = policy("Service/reviews")
BLOCKED = resource("AccessList", "a", targets("Service/reviews") | {"action": "DENY", "by": "source.principal", "entries": WEB})  # fmt: skip
FRONT = waypoint() + service("reviews", {}) + service("front", USES)
HEADLESS = WORKLOAD.replace('"selector"', '"clusterIP": "None", "selector"')
UNKNOWN = TWIN.replace('"waypoint"', '"unknown"')
REWRITE = {"rewrite": {"uri": "/"}}


def forward(*hosts: str, **more: object) -> dict[str, object]:
    return {"route": [{"destination": {"host": each}, "weight": 1} for each in hosts], **more}


def rules(*http: object, namespace: str = "default", **spec: object) -> str:
    spec = {"hosts": ["front.default.svc.cluster.local"], "http": http, **spec}
    return resource("VirtualService", "front", spec, namespace=namespace)


SERVICE_CASES = {
    "policy of another namespace": (USUAL + CLOSED + policy("Service/reviews", {}, namespace="other"), "!a:reviews:x"),
    "policy of another waypoint": (USUAL + CLOSED + policy("Gateway/other", {}), "!a:reviews:x"),
    "class without a waypoint": (service("reviews", {}) + CLOSED + policy("GatewayClass/istio-waypoint", {}, namespace="istio-system"), "!a:reviews:x"),
    "list without a waypoint": (service("reviews", {}) + BLOCKED, "a:reviews:x !web:reviews:x"),
    "unknown waypoint": (service("reviews", USES) + TWIN + policy("reviews", source(principals=["*/"])), "!a:reviews:x"),
    "unknown beside a known waypoint": (USUAL + UNKNOWN + policy("reviews", source(principals=["*/"])), "!a:reviews:reviews"),
    "twin with an unknown waypoint": (USUAL + UNKNOWN + ONLY_WAYPOINT, "!a:twin:twin"),
    "route with an unknown waypoint": (ROUTED.replace(waypoint(), "") + policy("reviews", source(principals=["*/"])), "!a:reviews:front"),
    "gateway as a waypoint": (kubernetes_gateway("waypoint") + service("reviews", USES) + ONLY_WAYPOINT, "!a:reviews:x"),
    "account of the waypoint": (waypoint(annotations={"gateway.istio.io/service-account": "web"}) + service("reviews", USES) + ONLY_WAYPOINT, "!a:reviews:x"),
    "waypoint without a label": (USUAL.replace("istio.io/waypoint-for", "a") + policy("Gateway/waypoint"), "!a:reviews:x"),
    "label of the class": (WORKLOAD.replace("istio.io/waypoint-for", "a") + resource("GatewayClass", "istio-waypoint", {"controllerName": "istio.io/mesh-controller"}, labels={"istio.io/waypoint-for": "workload"}) + ONLY_WAYPOINT, "a:x:x"),
    "gateway of another class": (USUAL + INGRESS.replace("gatewayClassName: istio", "gatewayClassName: other").replace("in-istio", "in-other") + resource("GatewayClass", "other", {"controllerName": "a.test/b"}), "!in-other:reviews:x"),
    "headless service": (HEADLESS + ONLY_WAYPOINT, "a:reviews:reviews"),
    "headless service that denies others": (HEADLESS + deny("reviews", source(notPrincipals=WAYPOINT)), "a:reviews:reviews !::reviews"),
    "twins without a waypoint": (service("reviews", {}) + DIRECT + CLOSED + policy("Service/twin", {}), "!a:twin:twin"),
    "route beside a waypoint": (USUAL + service("front", USES) + route("front", "reviews") + deny("Service/front", FROM_WEB), "!web:reviews:FRONT web:reviews:reviews"),
    "route after another service": (service("a", {}) + ROUTED + policy("Service/front"), "!a:reviews:front"),
    "backend with two ports": (FRONT.replace('"ports": [', '"ports": [{"name": "a", "port": 1}, ', 1) + rules(forward("reviews")) + policy("Service/front"), "!a:reviews:front"),
    "route without ports": (USUAL + resource("Service", "front", {"clusterIP": "None"}, labels=USES) + rules(forward("reviews")), "a:reviews:front"),
    "route to a twin": (USUAL + DIRECT + route("reviews", "twin") + ONLY_WAYPOINT, "a:twin:reviews !a:twin:twin"),
    "route beside a twin": (ROUTED + TWIN + ONLY_WAYPOINT, "a:reviews:front !a:x:x"),
    "address of a routed service": (ROUTED.replace('"selector": {"app": "front"}', '"clusterIP": "10.96.0.1"') + policy("Service/front"), "!a:reviews:10.96.0.1"),
    "last backend": (FRONT + rules(forward("missing", "front", "reviews")) + deny("Service/front", to(ports=["80"])), "!a:reviews:front"),
    "port of a route": (FRONT + rules(forward("reviews", match=[{"uri": {"prefix": "/"}}])) + deny("Service/front", to(ports=["80"])), "!a:reviews:front"),
    "rewritten request": (FRONT + rules(forward("reviews", **REWRITE)) + ONLY_WAYPOINT, "!a:reviews:front"),
    "route of another namespace": (FRONT + rules(forward("reviews.default.svc.cluster.local"), namespace="other") + ONLY_WAYPOINT, "!a:reviews:front"),
    "port that may be another one": (USUAL.replace("8080", '"web"') + ONLY_WAYPOINT, "!a:reviews:x"),
    "port of a workload": (WORKLOAD + deny("Gateway/waypoint", to(ports=["8080"])), "!a:x:x"),
    "only the port": (USUAL + policy("Service/reviews", to(ports=["80"])) + deny("reviews", FROM_WEB), "a:reviews:x !web:reviews:x"),
    "no identity in the rule": (USUAL + policy("reviews", source(notPrincipals=WEB) | when("source.namespace", notValues=["b"])), "::x"),
    "address in the rule": (USUAL + policy("reviews", when("source.ip", values=["127.0.0.1"])), "!a:reviews:x"),
    "allow of a twin": (USUAL + TWIN + policy("Service/twin"), "a:reviews:reviews !a:twin:twin !a:twin:reviews !a:reviews:x !::reviews"),
    "deny of a twin": (USUAL + TWIN + deny("Service/twin", {}), "a:reviews:reviews !a:twin:twin !a:twin:reviews !a:reviews:x !::reviews"),
    "twin with another waypoint": (USUAL + SECOND + policy("Service/reviews"), "!a:twin:twin"),
    "twin without a waypoint": (USUAL + DIRECT + ONLY_WAYPOINT, "a:reviews:reviews !a:twin:twin !a:twin:reviews !::reviews"),
    "policy of such a twin": (USUAL + DIRECT + policy("Service/twin", {}) + ONLY_WAYPOINT, "a:reviews:reviews !a:twin:twin"),
    "address of the pod": (USUAL + ONLY_WAYPOINT, "a:reviews:reviews !a:x:x"),
    "route": (ROUTED + policy("Service/front", FROM_WEB), "web:reviews:front !a:reviews:front a:reviews:reviews"),
    "backend of a route": (ROUTED + ONLY_WAYPOINT, "a:reviews:front !a:reviews:reviews !a:x:front !::front"),
    "policy of the backend": (ROUTED + policy("reviews", FROM_WEB), "web:reviews:front !a:reviews:front"),
    "waypoint of the workload": (WORKLOAD + ONLY_WAYPOINT, "a:x:x !a:reviews:reviews"),
    "waypoints of both": (WORKLOAD + SECOND + ONLY_WAYPOINT, "a:x:x !a:reviews:reviews"),
    "closed workload": (WORKLOAD + SECOND + policy("Gateway/waypoint"), "!a:x:x !a:twin:twin"),
    "listed gateway": (USUAL + INGRESS, "in-istio:reviews:x !web:reviews:x"),
    "gateway through the waypoint": (waypoint() + service("reviews", USES | {"istio.io/ingress-use-waypoint": "true"}) + INGRESS, "!in-istio:reviews:x"),
    "named target port": (NAMED_PORT, "!a:reviews:x web:reviews:x"),
    "named target port with a known number": (NAMED_PORT + ENDPOINT_AT_80, "a:reviews:x"),
    "excluded port": (USUAL + policy("Service/reviews", to(notPorts=["80"])), "!a:reviews:x"),
    "all but the pod's port": (USUAL + deny("Service/reviews", to(notPorts=["8080"])), "!a:reviews:x"),
    "other port": (USUAL + policy("Service/reviews", when("destination.port", values=["81"])), "!a:reviews:x"),
    "other condition": (USUAL + deny("Service/reviews", when("source.principal", values=WEB)), "a:reviews:x !web:reviews:x"),
    "allowed caller": (USUAL + policy("reviews", when("source.principal", values=WEB)), "!a:reviews:x web:reviews:x"),
    "excepted caller": (USUAL + policy("reviews", when("source.principal", values=WAYPOINT, notValues=WEB)), "a:reviews:x !web:reviews:x !::x"),
    "excepted waypoint": (USUAL + deny("reviews", when("source.principal", notValues=WAYPOINT)), "a:reviews:x !::x"),
    "denied caller": (USUAL + deny("reviews", when("source.principal", values=WEB)), "a:reviews:x !web:reviews:x"),
    "denied identities": (USUAL + deny("reviews", when("source.principal", values=["*"], notValues=WAYPOINT)), "a:reviews:x ::x"),
    "route to another port": (ROUTED.replace('"port": 80}', '"port": 81}') + ONLY_WAYPOINT, "!a:reviews:front"),
    "denied host": (USUAL + deny("reviews", when("request.headers[host]", notValues=["x"])), "a:reviews:x !a:reviews:y"),
}  # fmt: skip


@pytest.mark.parametrize("case", SERVICE_CASES)
def test_the_called_service_selects_the_policies(case: str) -> None:
    text, calls = SERVICE_CASES[case]
    assert allowed_calls(text, calls) == calls


@pytest.mark.parametrize("case", ["twin without a waypoint", "address of the pod", "waypoint of the workload"])
def test_connections(case: str) -> None:
    text, calls = SERVICE_CASES[case]
    assert allowed_calls(text.replace('"http"', '"tcp"'), calls, "tcp") == calls


def test_the_token_rules_of_a_service_without_a_waypoint_apply() -> None:
    text = service("reviews", {}) + resource("RequestAuthentication", "a", TOKENS | targets("Service/reviews"))
    assert "https://a.test/keys" in repr(compile_for(REVIEWS_SIDECAR, text, SETTINGS).listeners)


def test_a_route_changes_the_checks_only_for_other_services_of_its_namespace() -> None:
    foreign = resource("Service", "shop", {"ports": [{"name": "http", "port": 80}]}, namespace="other")
    text = SETTING + FRONT + foreign + rules(forward("front", "reviews", "shop.other.svc.cluster.local"))
    assert list(cross_service_routes(Mesh.of(documents(text)))) == [("reviews.default.svc.cluster.local", "default")]


def test_a_connection_has_no_host_that_selects_a_service() -> None:
    for text in (
        USUAL + TWIN + deny("Service/twin", {}),
        USUAL + TWIN + policy("Service/twin"),
        ROUTED + ONLY_WAYPOINT,
    ):
        assert allowed_calls(text.replace('"http"', '"tcp"'), "a:reviews:x", "tcp") == "!a:reviews:x"
    assert (
        allowed_calls(ROUTED.replace('"http"', '"tcp"') + policy("Service/front"), "a:reviews:x", "tcp")
        == "a:reviews:x"
    )


API, TCP_API = external("http"), external("tcp")
AT_WAYPOINT = "Gateway/waypoint"
PATH_A = to(paths=["/a"])
NEEDS_TOKENS = resource("RequestAuthentication", "a", TOKENS)
CUSTOM = targets(AT_WAYPOINT) | {"action": "CUSTOM", "provider": {"name": "login"}, "rules": [{}]}
REDIRECT = {"redirect": {"uri": "/"}}
UNBOUND = API.replace(waypoint(), "").replace("use-waypoint", "a")
TCP_ROUTE = FRONT.replace('"http"', '"tcp"').replace('"selector": {"app": "front"}', '"clusterIP": "240.0.0.9", "selector": {"app": "front"}') + workload_entry("a", "10.0.0.3", "app: reviews", "a") + rules(tcp=[forward("reviews")])  # fmt: skip
CALLER_CASES = {
    "path": (API + policy("ServiceEntry/api", FROM_WEB | PATH_A), "web:api.test/a !web:api.test/b !other:api.test/a"),
    "denied path": (API + deny(AT_WAYPOINT, PATH_A), "!web:api.test/a web:api.test/b !envoy:api.test/b"),
    "denied caller": (API + deny(AT_WAYPOINT, when("source.principal", values=WEB)), "!web:api.test envoy:api.test"),
    "header": (API + policy(AT_WAYPOINT, when("request.headers[a]", values=["b"])), "!web:api.test"),
    "address": (API + policy(AT_WAYPOINT, when("source.ip", values=["10.0.0.2"])) + policy("ServiceEntry/api", PATH_A), "envoy:api.test"),
    "second port": (API.replace('"ports": [', '"ports": [{"name": "a", "number": 79, "protocol": "HTTP"}, ') + deny(AT_WAYPOINT, to(ports=["80"])), "!web:api.test"),
    "tokens": (API + NEEDS_TOKENS, "!web:api.test"),
    "accepted tokens": (API + resource("RequestAuthentication", "a", TOKENS, annotations={"meshd.dev/accept-unenforced": "true"}), "web:api.test"),
    "authorizer": (API + resource("AuthorizationPolicy", "a", CUSTOM), "!web:api.test"),
    "dry run": (API + resource("AuthorizationPolicy", "a", CUSTOM, annotations={"istio.io/dry-run": "true"}), "web:api.test"),
    "list": (API + resource("AccessList", "a", targets(AT_WAYPOINT) | {"entries": ["10.9.9.9"]}), "!web:api.test"),
    "header policy": (API + resource("HeaderPolicy", "a", targets(AT_WAYPOINT) | {"rules": [REWRITE]}), "web:api.test"),
    "three entries": (UNBOUND.replace("name: api", "name: a") + API + UNBOUND.replace("name: api", "name: z") + policy(AT_WAYPOINT), "!web:api.test"),
    "other name": (API + service("front", {}) + rules(forward("api.test")) + policy(AT_WAYPOINT), "!web:front"),
    "redirect": (API.replace(waypoint(), FRONT).replace("api.test", "z.test") + rules(REDIRECT) + policy(AT_WAYPOINT), "!web:front envoy:front !envoy:z.test"),
    "connection": (TCP_API + policy(AT_WAYPOINT, FROM_WEB), "web: !other:"),
    "connection and a path": (TCP_API + policy(AT_WAYPOINT, to(notPaths=["/a"])), "!web:"),
    "server name": (TCP_API + deny(AT_WAYPOINT, when("connection.sni", values=["a"])), "!web:"),
    "connection and a token": (TCP_API + deny(AT_WAYPOINT, source(requestPrincipals=["a/b"])), "!web:"),
    "request and a token": (API + deny(AT_WAYPOINT, source(requestPrincipals=["a/b"])), "web:api.test"),
    "routed range": (TCP_API.replace("240.0.0.9", "240.0.0.0/24") + service("reviews", {}, "tcp") + workload_entry("a", "10.0.0.3", "app: reviews", "a") + rules(hosts=["api.test"], tcp=[forward("reviews")]) + policy(AT_WAYPOINT, FROM_WEB), "web: !other:"),
    "routed connection": (TCP_ROUTE + policy(AT_WAYPOINT, FROM_WEB), "web: !other:"),
}  # fmt: skip


@pytest.mark.parametrize("case", CALLER_CASES)
def test_the_checks_of_callers(case: str) -> None:
    """A call is ``ACCOUNT:URL``, or a connection if it has no URL. The account ``envoy`` runs Envoy."""
    text, calls = CALLER_CASES[case]
    for call in calls.split():
        account, url = call.lstrip("!").split(":")
        caller = attrs.evolve(REVIEWS_SIDECAR, service_account=account, envoy=account == "envoy")
        request = Call.of("GET", f"http://{url}" if url else "tcp://240.0.0.9:80")
        decision = decide(compiled(SETTING + text, caller), Direction.OUTBOUND, request)
        assert isinstance(decision.reason, str)
        assert (decision.verdict in ("allow", "redirect")) == (call[0] != "!"), (call, decision.reason)


def edits(name: str) -> str:
    return rules(
        forward("front", headers={"request": {"set": {name: "a"}}}), forward("front", headers={"response": {}})
    )


GUARDED = FRONT + policy("Service/front", PATH_A | when("request.headers[X-Role]", values=["a"]))
UNSELECTED = GUARDED.replace('"selector": {"app": "front"}, ', "")
VERSION = service("v1", {}, app="front")
WITH_SIDECAR = workload_entry("a", "10.0.0.3", "app: front", "a")
FOREIGN_POD = "{apiVersion: v1, kind: Endpoints, metadata: {name: front}, subsets: [{ports: [{name: http, port: 8080}], addresses: [{ip: 10.0.0.3, targetRef: {kind: Pod, namespace: b, name: a}}]}]}"
HIDDEN_ENTRY = "---\n{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: hidden, namespace: b}, spec: {hosts: [api.test], exportTo: [.], ports: [{number: 80, name: http, protocol: HTTP}]}}\n---\n"
OWN_ENTRY = HIDDEN_ENTRY.replace("hidden, namespace: b", "own, labels: {istio.io/use-waypoint: waypoint}")
HIDDEN_SERVICE = VERSION.replace("name: v1", "name: v1, namespace: b, annotations: {networking.istio.io/exportTo: .}")
IN_B = "v1.b.svc.cluster.local"
UNCHECKED_CASES = {
    "only a hidden entry": (GUARDED + HIDDEN_ENTRY + rules(forward("api.test")), "routes"),
    "own entry beside a hidden one": (GUARDED + HIDDEN_ENTRY + OWN_ENTRY + policy("ServiceEntry/own") + rules(forward("api.test"), hosts=["api.test"]), "lacks_sidecars"),
    "own entry beside a hidden Service": (GUARDED + HIDDEN_SERVICE + OWN_ENTRY.replace("api.test", IN_B) + policy("ServiceEntry/own") + rules(forward(IN_B), hosts=[IN_B]), "lacks_sidecars routes"),
    "own pods": (GUARDED + WITH_SIDECAR + VERSION + rules(forward("front", "v1")), ""),
    "no policy": (FRONT + rules(forward("reviews")), ""),
    "pod without a sidecar": (GUARDED + WITH_SIDECAR + workload_entry("b", "10.0.0.4", "app: front"), "lacks_sidecars"),
    "no selector": (UNSELECTED + rules(forward("front")), "lacks_sidecars"),
    "no selector and a route": (UNSELECTED + rules(forward("reviews")), "lacks_sidecars routes"),
    "entry with sidecars": (API.replace('"10.0.0.9"', '"10.0.0.9", "serviceAccount": "a"').replace('"resolution"', '"location": "MESH_INTERNAL", "resolution"') + policy(AT_WAYPOINT), ""),
    "pod of another namespace": (GUARDED + pod("a", "10.0.0.3").replace("name: a", "name: a, namespace: b", 1) + FOREIGN_POD, "lacks_sidecars"),
    "no setting": (GUARDED + rules(forward("reviews")), ""),
    "other pods": (GUARDED + rules(forward("reviews")), "routes"),
    "other port": (GUARDED + VERSION.replace("8080", "8081") + rules(forward("v1")), "routes"),
    "other namespace": (GUARDED + VERSION.replace("name: v1", "name: v1, namespace: b") + rules(forward("v1.b.svc.cluster.local")), "routes"),
    "rewrite": (GUARDED + rules(forward("front", **REWRITE), forward("front"), hosts=["front"]), "routes"),
    "wildcard": (GUARDED + rules(forward("reviews"), hosts=["*.test", "*.cluster.local"]), "routes"),
    "other wildcard": (GUARDED + rules(forward("reviews"), hosts=["*.test"]), ""),
    "gateway": (GUARDED + rules(forward("reviews"), gateways=["public"]), ""),
    "checked header": (GUARDED + edits("X-Role"), "routes"),
    "unchecked host": (GUARDED + edits("host"), ""),
    "checked host": (GUARDED + edits("host") + deny(AT_WAYPOINT, {"to": to(hosts=["a"])["to"] + PATH_A["to"]}), "routes"),
    "excepted host": (GUARDED + edits("host") + deny(AT_WAYPOINT, to(notHosts=["a"])), "routes"),
    "redirect": (GUARDED + rules(REDIRECT, forward("front")), "routes only_responds"),
    "redirect and tokens": (GUARDED + rules(REDIRECT) + NEEDS_TOKENS, ""),
    "response": (GUARDED + rules({"directResponse": {"status": 200}}), "routes only_responds"),
    "mirror": (GUARDED + rules(forward("front", mirror={"host": "front"})), "routes only_responds"),
    "mirrors": (GUARDED + rules(forward("front", mirrors=[{"destination": {"host": "front"}}])), "routes only_responds"),
}  # fmt: skip


@pytest.mark.parametrize("case", UNCHECKED_CASES)
def test_callers_check_what_the_sidecars_of_a_service_do_not_see(case: str) -> None:
    text, reasons = UNCHECKED_CASES[case]
    services, fields = (
        unchecked_services(Mesh.of(documents(text if case == "no setting" else SETTING + text))),
        ("lacks_sidecars", "routes", "only_responds"),
    )
    assert " ".join(field for each in services for field in fields if getattr(each, field)) == reasons


def test_a_check_of_requests_does_not_hide_the_refusal_of_connections() -> None:
    checks = (CallerCheck("reviews.default.svc.cluster.local", 80, True, (), None, each) for each in ("", "refused"))
    snapshot = with_checks(compiled(SETTING + TCP_ROUTE), tuple(checks))
    assert is_refused(snapshot, Direction.OUTBOUND, Call.of("GET", "tcp://240.0.0.9:80"))
    assert any(each.tcp_refusal for each in snapshot.clusters)


def test_envoy_refuses_a_denied_caller_without_a_difference() -> None:
    snapshot = compiled(SETTING + API + policy(AT_WAYPOINT), attrs.evolve(REVIEWS_SIDECAR, envoy=True))
    assert not snapshot.process.envoy_differences


def test_a_hidden_service_with_the_same_host_does_not_end_the_checks() -> None:
    hidden = (API + policy(AT_WAYPOINT)).replace('"hosts"', '"exportTo": ["."], "hosts"')
    visible = API.replace(waypoint(), "").replace("name: api", "name: z").replace("api.test", "z.test")
    caller = attrs.evolve(REVIEWS_SIDECAR, namespace="b")
    snapshot = compiled(SETTING + hidden + HIDDEN_ENTRY + visible.replace("240.0.0.9", "240.0.0.8"), caller)
    verdicts = [
        decide(snapshot, Direction.OUTBOUND, Call.of("GET", f"http://{name}.test")).verdict for name in ("api", "z")
    ]
    assert [each == "allow" for each in verdicts] == [True, False]
