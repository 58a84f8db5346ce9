"""The Gateway API's own conformance cases: what a gateway does with requests, of those that can be asked without traffic."""

from __future__ import annotations

import json
from typing import Any

import pytest

from meshd.analysis.explain.decision import Decision
from meshd.analysis.explain.request import Call, RequestOptions
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.kinds.gateway_api.gateway import Gateway
from meshd.config.model.gateway_api.listeners import ROUTE_KINDS_BY_PROTOCOL
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.matches import Direction
from tests.support.builders.compiled import decide
from tests.support.builders.corpus import corpus_cases, expectations
from tests.support.builders.documents import documents
from tests.support.builders.gateway_api import (
    GATEWAY_NAME_LABEL,
    conformance_documents,
    conformance_gateways,
    conformance_mesh,
)
from tests.support.builders.resources import resource

pytestmark = pytest.mark.slow


ECHO = "/gateway_api_conformance.echo_basic.grpcecho.GrpcEcho/"

OF_GATEWAYS = ("HTTPRoute", "GRPCRoute", "TLSRoute", "Gateway", "ListenerSet", "BackendTLSPolicy")
"""How the names of cases begin that are about gateways and have requests."""


def rows(kinds: tuple[str, ...] = OF_GATEWAYS) -> list[Any]:
    found = []
    for case in expectations("gateway-api-conformance")["cases"]:
        for number, table in enumerate(case["tables"] if case["name"].startswith(kinds) else ()):
            for index, row in enumerate(table.get("rows", ())):
                asked = row.get("Request") or row.get("RequestMetadata") or {}
                late = (row.get("Response") or {}).get("StatusCode") == 504  # Only time can tell.
                if row.keys().isdisjoint({"Response", "Backend", "ExpectedRequest", "RequestMetadata"}):
                    continue  # TLS with the backend must fail, which takes certificates.
                if late or not asked or "_unresolved" in json.dumps(row) or "_go" in asked:
                    continue
                found.append(pytest.param(case, row, id=f"{case['name']}-{number}-{index}"))
    return found


def ways_in(manifests: tuple[str, ...]) -> list[tuple[str, str, int, str]]:
    """Every Gateway of the case, with each of its ports and how it is called there."""
    ways = []
    for each in conformance_documents(manifests):
        if isinstance(each.resource, Gateway) and (each.namespace, each.name) in conformance_gateways(manifests):
            ports = {
                one.port: one.protocol for one in each.resource.listeners if one.protocol in ROUTE_KINDS_BY_PROTOCOL
            }
            ways += [
                (each.namespace, each.name, port, "https" if protocol in {"HTTPS", "TLS"} else "http")
                for port, protocol in ports.items()
            ]
    return ways


def ask(manifests: tuple[str, ...], way: tuple[str, str, int, str], row: dict[str, Any]) -> Decision:
    namespace, name, port, scheme = way
    scope = ProxyAttributes(kind="gateway", namespace=namespace, labels=((GATEWAY_NAME_LABEL, name),))
    snapshot = compile_snapshot(conformance_mesh(manifests), scope)
    asked = row.get("Request") or row["RequestMetadata"]
    host = asked.get("Host") or asked.get("Authority") or "10.9.8.7"
    headers = tuple((name, value) for name, value in (asked.get("Headers") or asked.get("Metadata") or {}).items())
    path = asked.get("Path") or (
        ECHO + ("EchoTwo" if "EchoTwoRequest" in row else "Echo") if "RequestMetadata" in row else "/"
    )
    authority = host if ":" in host else f"{host}:{port}"
    call = Call.of(
        asked.get("Method") or "GET",
        f"{scheme}://{authority}{path}",
        RequestOptions(
            headers=headers, address=f"10.9.8.7:{port}", protocol="http2" if "RequestMetadata" in row else "http"
        ),
    )
    return decide(snapshot, Direction.GATEWAY, call)


def judged(decision: Decision, row: dict[str, Any]) -> str:
    """What is not as expected, "" when nothing is."""
    wanted = row.get("Response") or {}
    codes = wanted.get("StatusCodes") or [wanted.get("StatusCode", 200)]
    if wanted.get("Code"):
        return "" if decision.route is None and decision.status == 404 else f"answered {decision.status}"
    if row.get("Backend") and 200 in codes and not row.get("RedirectRequest"):
        if f"||{row['Backend']}." not in decision.cluster:
            return f"sent to {decision.cluster or decision.verdict} and not to {row['Backend']}"
    elif decision.status not in codes and not (200 in codes and decision.cluster):
        return f"answered {decision.status} and not {codes}"
    sent = (row.get("ExpectedRequest") or {}).get("Request") or {}
    path = decision.rewritten.path or row.get("Request", {}).get("Path", "")
    if sent.get("Path") and row.get("Backend") and path != sent["Path"]:
        return f"the path is {path}"
    if sent.get("Host") and decision.rewritten.host != sent["Host"]:
        return f"the host is {decision.rewritten.host}"
    return ""


@corpus_cases("case, row", rows)
@pytest.mark.sample(57)
def test_conformance(case: dict[str, Any], row: dict[str, Any]) -> None:
    manifests = tuple(case["manifests"])
    answers = {way: ask(manifests, way, row) for way in ways_in(manifests)}
    assert answers
    wrong = {way: judged(decision, row) for way, decision in answers.items()}
    assert "" in wrong.values(), wrong


ECHOES = "".join(
    resource("Service", name, "{ports: [{port: 80, name: http}]}", namespace="gateway-conformance-mesh")
    for name in ("echo", "echo-v1", "echo-v2")
)
"""The services that the cases for meshes speak of."""


@corpus_cases("case, row", lambda: rows(("Mesh",)))
def test_within_a_mesh(case: dict[str, Any], row: dict[str, Any]) -> None:
    """Clients call the service ``echo`` unless it is said otherwise; consumers have routes of their own."""
    mesh = Mesh.of((*conformance_documents(tuple(case["manifests"])), *documents(ECHOES)))
    asked = row["Request"]
    space = "gateway-conformance-mesh"
    if "consumer route's namespace modified" in row.get("TestCaseName", ""):
        space += "-consumer"
    snapshot = compile_snapshot(mesh, ProxyAttributes(kind="sidecar", namespace=space))
    headers = tuple((asked.get("Headers") or {}).items())
    url = f"http://{asked.get('Host', 'echo.gateway-conformance-mesh')}{asked.get('Path', '/')}"
    decision = decide(
        snapshot, Direction.OUTBOUND, Call.of(asked.get("Method") or "GET", url, RequestOptions(headers=headers))
    )
    assert judged(decision, {**row, "ExpectedRequest": None}) == ""


@pytest.mark.corpus
def test_there_are_cases() -> None:
    assert len(rows()) > 100
