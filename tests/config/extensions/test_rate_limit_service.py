"""Compilation of RateLimits that name a service."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.filters import DescriptorEntry, RateLimitDescriptor, RateLimitService
from meshd.protocol.snapshot.root import Snapshot
from tests.support.builders.compiled import compiled
from tests.support.builders.resources import app_service, joined, resource

MESH = joined(
    app_service("web", "{name: http, port: 80}"),
    app_service("ratelimit", "{name: grpc, port: 8081, targetPort: 9000}", namespace="infra"),
    resource("Sidecar", "narrow", '{egress: [{hosts: ["./*"]}]}'),
    """
apiVersion: meshd.dev/v1
kind: RateLimit
metadata: {name: all, namespace: istio-system}
spec:
  service:
    host: HOST
    port: PORT
    domain: shop
    timeout: 50ms
    descriptors: [{entries: [{key: a, value: b}, {key: ip, by: remote.ip}]}]
""",
)
CLUSTER = "outbound|8081||ratelimit.infra.svc.cluster.local"


def of(
    host: str, port: int = 8081, scope: ProxyAttributes = ProxyAttributes(namespace="default", labels=(("app", "web"),))
) -> Snapshot:
    return compiled(MESH.replace("HOST", host).replace("PORT", str(port)), scope)


def asked(snapshot: Snapshot) -> RateLimitService:
    """The one question of the proxy's inbound requests."""
    chains = [chain for listener in snapshot.listeners for chain in listener.every_chain if chain.http is not None]
    found = {each for chain in chains for each in chain.http.filters if isinstance(each, RateLimitService)}
    (one,) = found
    return one


ASKED = RateLimitService(
    "RateLimit istio-system/all",
    "shop",
    (RateLimitDescriptor((DescriptorEntry("a", "b"), DescriptorEntry("ip", by="remote.ip"))),),
    cluster=CLUSTER,
    host="ratelimit.infra.svc.cluster.local",
    timeout=0.05,
)


def test_it_is_reached_whatever_else_the_workload_sees() -> None:
    snapshot = of("ratelimit.infra.svc.cluster.local")
    assert asked(snapshot) == ASKED
    assert CLUSTER in {each.name for each in snapshot.clusters}
    assert CLUSTER in {each.cluster for each in snapshot.endpoints}


def test_the_service_itself_is_not_asked_about_questions() -> None:
    there = ProxyAttributes(namespace="infra", labels=(("app", "ratelimit"),))
    assert asked(of("ratelimit.infra.svc.cluster.local", scope=there)) == attrs.evolve(ASKED, own_ports=(9000,))


@pytest.mark.parametrize(
    ("host", "port", "problem"),
    [
        ("ratelimit", 8081, "there is no service ratelimit.istio-system.svc.cluster.local"),
        (
            "ratelimit.infra.svc.cluster.local",
            80,
            "the service ratelimit.infra.svc.cluster.local has no port 80; it has 8081",
        ),
    ],
)
def test_what_is_not_there_is_said(host: str, port: int, problem: str) -> None:
    assert asked(of(host, port)).problem == problem
