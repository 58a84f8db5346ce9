"""Istio's own simulation cases: a configuration and a call, and what each step of the way matches."""

from __future__ import annotations

import functools
from typing import Any

import pytest

from meshd.analysis.explain.decision import Decision, Verdict
from meshd.analysis.explain.request import Call, Protocol, RequestOptions
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.config.yaml.loader import Loader
from meshd.protocol.snapshot.matches import Direction
from tests.support.builders.analysis import DEFAULT_ADDRESS, PROXY_ADDRESS
from tests.support.builders.compiled import decide
from tests.support.builders.corpus import corpus_cases, expectations


def rows() -> list[Any]:
    found = []
    for case in expectations("simulation")["cases"]:
        for index, call in enumerate(case["calls"]):
            name = " / ".join(filter(None, (case["test"], case["name"], call.get("Name") or str(index))))
            found.append(pytest.param(case, call, id=name))
    return found


@functools.cache
def mesh_of(config: str, kubernetes: str) -> Mesh:
    loader = Loader()
    documents: list[Document] = []
    for text in (config, kubernetes):
        documents += [each.document for each in loader.load(text, "case.yaml") if each.document is not None]
    return Mesh.of(documents)


def scope_of(proxy: dict[str, Any]) -> ProxyAttributes:
    return ProxyAttributes(
        kind="gateway" if proxy["type"] == "router" else "sidecar",
        namespace=proxy.get("namespace") or "default",
        labels=tuple((proxy.get("labels") or {}).items()),
        address=proxy.get("ip") or PROXY_ADDRESS,
    )


def call_of(call: dict[str, Any]) -> Call:
    scheme = "tcp" if call.get("Protocol", "tcp") == "tcp" else "http"
    headers = tuple((name, value) for name, values in (call.get("Headers") or {}).items() for value in values)
    return Call.of(
        "GET",
        f"{scheme}://{call.get('HostHeader') or 'nobody.invalid'}:{call['Port']}{call.get('Path') or '/'}",
        RequestOptions(
            headers=headers,
            address=call.get("Address") or DEFAULT_ADDRESS,
            protocol=call.get("Protocol") or Protocol.TCP,
            tls=call.get("TLS") or "",
            sni=call.get("Sni") or "",
            alpn=call.get("Alpn") or "",
        ),
    )


def error_of(decision: Decision) -> str:
    """Our verdict in the words of Istio's simulation, "" when the call is served."""
    last = next((step for step in reversed(decision.steps) if not step.matched), None)
    because = last.because if last is not None else ""
    match decision.verdict:
        case Verdict.NO_LISTENER:
            return "no listener matched"
        case Verdict.REDIRECT:
            return "tls required, sending 301"
        case Verdict.NO_ROUTE:
            return "no route matched" if decision.virtual_host else "no virtual host matched"
        case Verdict.RESET if "match equally well" in because:
            return "multiple filter chains matched"
        case Verdict.RESET if not decision.filter_chain:
            return "no filter chains matched"
        case Verdict.RESET if because.startswith("protocol error"):
            return "protocol error"
        case Verdict.RESET if because.startswith("the client wants") or "client certificate" in because:
            return "invalid mTLS"
        case Verdict.RESET if not decision.cluster:
            return "invalid TLS"
    # Who answers behind the cluster is none of the simulation's business.
    return ""


def in_full(wanted: str, found: str) -> str:
    """A cluster's name with the domain that ours has, where that is the only difference."""
    return found if wanted and found == f"{wanted}.svc.cluster.local" else wanted


FIELDS = {
    "ListenerMatched": "listener",
    "FilterChainMatched": "filter_chain",
    "RouteConfigMatched": "route_config",
    "VirtualHostMatched": "virtual_host",
    "ClusterMatched": "cluster",
}


@corpus_cases("case, call", rows)
def test_istio_s_simulation(case: dict[str, Any], call: dict[str, Any]) -> None:
    wanted = call["Result"]
    mode = Direction(call["Call"].get("CallMode") or ("gateway" if case["proxy"]["type"] == "router" else "outbound"))
    strict = wanted.get("StrictMatch")
    asked = call_of(call["Call"])
    snapshot = compile_snapshot(mesh_of(case["config"], case["kubeConfig"]), scope_of(case["proxy"]))
    decision = decide(snapshot, mode, asked)
    found = {key: getattr(decision, name) for key, name in FIELDS.items()}
    found["RouteMatched"] = decision.route.name if decision.route is not None else ""
    expected = {key: wanted.get(key) or "" for key in found if strict or wanted.get(key)}
    if strict and not wanted.get("FilterChainMatched"):
        # Chains that Envoy leaves without a name have one here.
        del expected["FilterChainMatched"]
    expected["Error"] = wanted.get("Error") or ""
    found["Error"] = error_of(decision)
    if not case["kubeConfig"].strip():
        # Istio then gives short names no domain; meshd always has one.
        expected = {key: in_full(value, found[key]) for key, value in expected.items()}
    assert {key: found[key] for key in expected} == expected, "\n".join(
        f"{step.at}: {step.name} {step.because}" for step in decision.steps
    )
