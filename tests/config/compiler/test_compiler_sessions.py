"""Sessions that stay with one server: who asks for them, and what their cookies and headers are called."""

from __future__ import annotations

import pytest

from meshd.protocol.snapshot.route import Forward, Session
from tests.support.builders.compiled import compiled, routes
from tests.support.builders.resources import joined, resource

SERVICES = joined(
    resource("Service", "cart", "{clusterIP: 10.0.0.1, ports: [{port: 80, name: http}]}", labels="{%s}"),
    resource("Service", "other", "{clusterIP: 10.0.0.2, ports: [{port: 80, name: http}]}"),
)
RULE = resource("VirtualService", "other", "{hosts: [other], http: [{route: [{destination: {host: %s}}]}]}")
ROUTE = """
---
apiVersion: gateway.networking.k8s.io/v1
kind: %sRoute
metadata: {name: r}
spec:
  parentRefs: [{group: "", kind: Service, name: cart}]
  rules:
  - backendRefs: [{name: cart, port: 80}]
  - matches: [{%s}]
    backendRefs: [{name: cart, port: 80, weight: 0}, {name: other, port: 80}]
    sessionPersistence: {%s}
"""


def forwards(text: str, host: str = "cart") -> list[Forward]:
    found = routes(compiled(text), "80", f"{host}.default.svc.cluster.local:80")
    return [route.action for route in found if isinstance(route.action, Forward)]


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("labels", "wanted"),
    [
        ("istio.io/persistent-session: stay", Session(cookie="stay")),
        ("istio.io/persistent-session-header: X-Stay", Session(header="x-stay")),
        ("istio.io/persistent-session: a, istio.io/persistent-session-header: b", Session(cookie="a")),
        ("app: cart", None),
    ],
)
def test_a_service_s_labels(labels: str, wanted: Session | None) -> None:
    assert [each.session for each in forwards(SERVICES % labels)] == [wanted]
    assert [each.session for each in forwards(SERVICES % labels + RULE % "cart", "other")] == [wanted]
    assert [each.session for each in forwards(SERVICES % labels + RULE % "other", "other")] == [None]


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize(
    ("given", "wanted"),
    [
        ("sessionName: a, cookieConfig: {}", Session(cookie="a", guarded=True)),
        ("cookie: {name: a, path: /x}, sessionName: b", Session(cookie="a", path="/x", guarded=True)),
        (
            "sessionName: a, absoluteTimeout: 1h, cookieConfig: {lifetimeType: Permanent}",
            Session(cookie="a", lifetime=3600.0, permanent=True, guarded=True),
        ),
        ("type: Header, sessionName: X-A", Session(header="x-a")),
        ("type: Header, header: {name: X-A}, absoluteTimeout: 5s", Session(header="x-a", lifetime=5.0)),
    ],
)
@pytest.mark.parametrize(
    ("kind", "match"), [("HTTP", "path: {value: /a}"), ("GRPC", "method: {service: a}")], ids=["http", "grpc"]
)
def test_a_rule_s_sessions(kind: str, match: str, given: str, wanted: Session) -> None:
    first, last = forwards(SERVICES % "" + ROUTE % (kind, match, given))
    assert (first.session, last.session) == (wanted, None)
    # Who has a session with a server of cart keeps it.
    assert [(each.cluster.split("|")[3].partition(".")[0], each.weight) for each in first.clusters] == [
        ("cart", 0),
        ("other", 1),
    ]


def test_a_rule_that_names_nothing_has_a_name_of_its_own() -> None:
    one, other = (
        forwards((SERVICES % "" + ROUTE % ("HTTP", "path: {value: /a}", "type: Cookie")).replace("name: r}", name))[0]
        for name in ("name: r}", "name: s}")
    )
    assert one.session is not None
    assert other.session is not None
    assert one.session.cookie.startswith("session-")
    assert one.session.cookie != other.session.cookie
