"""The policies of waypoints in the compiled configuration of sidecars. The slow tests send these calls through a mesh."""

from __future__ import annotations

import attrs
import pytest

from meshd.analysis.explain.request import Call, RequestOptions
from meshd.protocol.snapshot.matches import Direction
from tests.support.builders.ambient import (
    FROM_WEB,
    SETTING,
    USES,
    WAYPOINT_CASES,
    policy,
    targets,
    to,
    waypoint,
)
from tests.support.builders.compiled import REVIEWS_SIDECAR, compile_for, is_refused
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource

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
