"""The policies of waypoints in the compiled configuration of sidecars. The slow tests send these calls through a mesh."""

from __future__ import annotations

from functools import partial

import attrs
import pytest

from meshd.analysis.explain.request import Call, RequestOptions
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
    policy,
    principal,
    route,
    service,
    source,
    targets,
    to,
    waypoint,
)
from tests.support.builders.compiled import REVIEWS_SIDECAR, compile_for, is_refused
from tests.support.builders.documents import documents
from tests.support.builders.resources import kubernetes_gateway, resource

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


PUBLIC = policy("ServiceEntry/api", FROM_WEB | to(paths=["/public"]))
TOKENS = {**targets("Gateway/waypoint"), "jwtRules": [{"issuer": "a", "jwksUri": "https://a.test/keys"}]}


@pytest.mark.parametrize(
    ("text", "account", "url", "refused"),
    [
        (external("http") + PUBLIC, "web", "http://api.test/public", False),
        (external("http") + PUBLIC, "web", "http://api.test/private", True),
        (external("http") + PUBLIC, "other", "http://api.test/public", True),
        (external("http") + resource("RequestAuthentication", "a", TOKENS), "web", "http://api.test/", True),
        (external("tcp") + policy("Gateway/waypoint", FROM_WEB), "web", "tcp://240.0.0.9:80", False),
        (external("tcp") + policy("Gateway/waypoint", FROM_WEB), "other", "tcp://240.0.0.9:80", True),
    ],
    ids=["allowed", "path", "caller", "tokens", "allowed connection", "connection"],
)  # fmt: skip
def test_the_callers_of_an_external_host(text: str, account: str, url: str, *, refused: bool) -> None:
    snapshot = compile_for(attrs.evolve(REVIEWS_SIDECAR, service_account=account), text, SETTINGS)
    assert is_refused(snapshot, Direction.OUTBOUND, Call.of("GET", url)) == refused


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


def when(key: str, **values: list[str]) -> dict[str, object]:
    return {"when": [{"key": key, **values}]}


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
SERVICE_CASES = {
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


def test_a_connection_has_no_host_that_selects_a_service() -> None:
    for text in (USUAL + TWIN + deny("Service/twin", {}), ROUTED + ONLY_WAYPOINT):
        assert allowed_calls(text.replace('"http"', '"tcp"'), "a:reviews:x", "tcp") == "!a:reviews:x"
