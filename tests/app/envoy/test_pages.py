"""Istio's metrics, made of what an Envoy counts."""

from __future__ import annotations

from meshd.app.envoy.denials import DeniedConnections
from meshd.app.envoy.pages import BOUNDS, EnvoyMetrics
from meshd.envoy.resources import EndpointIdentity
from meshd.net.http.client import ClientResponse
from meshd.net.http.headers import Headers
from meshd.net.timers import Timers
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Endpoint, Peer, TlsMode, UpstreamTls
from meshd.protocol.snapshot.root import Snapshot, Telemetry
from meshd.proxy.downstream.callers import RefusedCallers
from meshd.telemetry.metrics.prometheus import Registry

REVIEWS = "outbound|9080||reviews.default.svc.cluster.local"
V1 = Peer("reviews-v1", "default", "reviews", "v1", "reviews", "v1", principal="cluster.local/ns/default/sa/reviews")
CLUSTER = Cluster(
    REVIEWS,
    Discovery.ENDPOINTS,
    service="reviews.default.svc.cluster.local",
    service_name="reviews",
    service_namespace="default",
    tls=UpstreamTls(TlsMode.AUTO),
)


class Envoy:
    """Its admin interface, as far as it is asked here."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    async def get(self, _path: str, _query: object) -> ClientResponse:
        return ClientResponse(200, Headers(), "\n".join(self.lines).encode())

    def count(self, requests: int, fast: int, code: int = 200, flags: str = "-") -> None:
        """So many, of which some took less than the first bound."""
        tags = f'side="client",cluster="{REVIEWS}",endpoint="7",code="{code}",flags="{flags}",grpc="",principal=""'
        tags += ',downstream_tls="-",upstream_tls="TLSv1.3",upstream_protocol="HTTP/2"'
        bounds = [*(f"{each:g}" for each in BOUNDS["request_milliseconds"]), "+Inf"]
        self.lines = [f"envoy_meshd_requests{{{tags}}} {requests}"]
        for at, bound in enumerate(bounds):
            counted = fast if at == 0 else requests
            self.lines.append(f'envoy_meshd_request_milliseconds_bucket{{{tags},le="{bound}"}} {counted}')
        self.lines.append(f"envoy_meshd_request_milliseconds_sum{{{tags}}} {requests * 2}")


def totals(registry: Registry) -> dict[tuple[str, str, str, str], float]:
    family = next(each for each in registry.families if each.name == "istio_requests_total")
    names = family.label_names
    found = {}
    for labels, child in family.children.items():
        named = dict(zip(names, labels, strict=True))
        key = tuple(
            str(named[each])
            for each in ("destination_workload", "destination_principal", "response_code", "response_flags")
        )
        found[key] = child.value
    return found  # type: ignore[return-value]


async def test_requests_are_counted_once(autojump_clock: object) -> None:
    registry, envoy = Registry(), Envoy()
    known = {"7": EndpointIdentity(V1, CLUSTER.uses_mesh_mtls(Endpoint("10.0.0.1", 1, mtls=True)))}
    denials = DeniedConnections(RefusedCallers(Timers(), print))
    counting = EnvoyMetrics(registry, envoy, lambda: known, denials)  # type: ignore[arg-type]
    counting.adopt(Snapshot(clusters=(CLUSTER,), telemetry=Telemetry(node=Peer("web", "default"))))
    reviews = ("reviews-v1", "spiffe://cluster.local/ns/default/sa/reviews")
    envoy.count(3, 1)
    for _ in range(2):
        await counting.poll()
        assert totals(registry) == {(*reviews, "200", "-"): 3}
    envoy.count(5, 2)
    await counting.poll()
    times = next(each for each in registry.families if each.name == "istio_request_duration_milliseconds")
    (child,) = times.children.values()
    assert (child.counts[:3], child.total) == ((2, 3, 0), 10)
    counting.begin()
    envoy.count(1, 1, 503, "UF,URX")
    await counting.poll()
    assert totals(registry) == {(*reviews, "200", "-"): 5, (*reviews, "503", "UF,URX"): 1}, "another Envoy begins anew"
    for requests in (4, 2):
        envoy.count(requests, 1)
        await counting.poll()
    assert totals(registry)[*reviews, "200", "-"] == 11, "so does a series that Envoy has dropped"
