"""Rules for one service in two languages."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.services import services_with_two_kinds_of_routes
from tests.analysis.analyzers.meshd.cases import lines, service, virtual_service

ROUTE = """
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: r}
spec: {parentRefs: [{%s}], rules: [{backendRefs: [{name: a, port: 80}]}]}
"""
OF_THE_SERVICE = ROUTE % "group: '', kind: Service, name: a"
A = service("a", "{name: http, port: 80}")
TO = "route: [{destination: {host: a}}]"


def test_a_virtual_service_beside_a_route() -> None:
    [line] = lines(services_with_two_kinds_of_routes, A, OF_THE_SERVICE, virtual_service(TO, hosts="b, a"))
    assert line.startswith("MD0095 16:14 HTTPRoute default/r is also for a.default.svc.cluster.local")


@pytest.mark.parametrize(
    "documents",
    [
        (OF_THE_SERVICE,),
        (OF_THE_SERVICE, virtual_service(TO, hosts="b")),
        (OF_THE_SERVICE, virtual_service(TO, more="gateways: [edge]")),
        (ROUTE % "name: edge", virtual_service(TO)),
    ],
)
def test_rules_that_do_not_meet(documents: tuple[str, ...]) -> None:
    assert lines(services_with_two_kinds_of_routes, A, *documents) == []
