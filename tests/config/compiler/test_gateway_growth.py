"""A Gateway with many servers and VirtualServices: the work grows with them, not with their product."""

from __future__ import annotations

import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from tests.config.compiler.rendering import GATEWAY
from tests.config.model.documents import documents
from tests.counting import calls


def text(count: int) -> str:
    servers = ", ".join(
        f"{{port: {{number: 443, name: p{each}, protocol: HTTPS}}, hosts: [h{each}.example.com],"
        f" tls: {{mode: SIMPLE, credentialName: c{each}}}}}"
        for each in range(count)
    )
    head = f"""
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {{name: gw}}
spec: {{selector: {{istio: ingressgateway}}, servers: [{servers}]}}
"""
    rules = [
        f"""
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: v{each}}}
spec: {{hosts: [h{each}.example.com], gateways: [gw], http: [{{route: [{{destination: {{host: s.example.com}}}}]}}]}}
"""
        for each in range(count)
    ]
    return "---".join([head, *rules])


def work(count: int) -> int:
    """How many Python functions are called to compile it."""
    mesh = Mesh.of(documents(text(count)))
    found = []
    counted = calls(lambda: found.append(compile_snapshot(mesh, GATEWAY)), builtin=False)
    assert len(found[0].route_tables) == count
    return counted


@pytest.mark.slow
def test_twice_as_much_takes_about_twice_as_long() -> None:
    small, large = work(40), work(160)
    assert large < small * 4 * 1.3
