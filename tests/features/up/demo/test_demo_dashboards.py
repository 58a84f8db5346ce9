"""The demo on a real Prometheus: what Istio's boards for Grafana and Kiali's graph ask has answers, and they are right.

Source: the queries of Istio's mesh, service and workload dashboards, and of Kiali's ``graph/telemetry/istio``, by
their metrics, labels and shapes.
"""

from __future__ import annotations

import json
import shutil
import socket
import socketserver
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.features.up.demo.visitor import Browser, processes_in
from tests.support.builders.resources import resource
from tests.support.servers.prometheus import Prometheus, needs_prometheus, real_prometheus
from tests.support.system.http import ThreadedServer
from tests.support.system.programs import PATIENCE, Waiting, running, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs_prometheus]

PROXIES = 9
"""The demo's eight, and the sidecar of the service that speaks TCP."""
PAGES = 40
CALLS = 7
DOMAIN = "default.svc.cluster.local"
ECHO = resource("Service", "echo", "{selector: {app: echo}, ports: [{name: tcp, port: 9000}]}")
SOURCE = 'reporter=~"source|waypoint"'
WINDOW = "[1m]"
GRAPH = ", ".join(
    f"{end}_{name}"
    for end in ("source", "destination")
    for name in ("workload_namespace", "workload", "canonical_service", "canonical_revision")
)
"""What Kiali's graph groups by, beside the destination's service."""


class Thrice(socketserver.StreamRequestHandler):
    """Five bytes in, fifteen out."""

    def handle(self) -> None:
        self.wfile.write(self.rfile.read(5) * 3)


@contextmanager
def echo(home: Path) -> Iterator[int]:
    """A service that speaks TCP in the demo's mesh, which calls itself: the port at which it does."""
    with ThreadedServer(Thrice) as server:
        (home / "d" / "store" / "echo.yaml").write_text(ECHO)
        (home / "run").mkdir(exist_ok=True)
        shutil.copy(home / "d" / "run" / "control.json", home / "run" / "control.json")
        where = ("--inbound", "127.0.0.1:0", "--outbound", "127.0.0.1:0", "--bind", "echo:9000=127.0.0.1:0")
        small = ("--admin", "off", "--health", "off", "--stats", "127.0.0.1:0")
        upstream = f"127.0.0.1:{server.server_address[1]}"
        with running(home, "sidecar", "--upstream", upstream, "--service", "echo", *where, *small) as sidecar:
            stats = sidecar.wait_for(r"ready .*stats=(\S+)")[1]
            (home / "echo.json").write_text(
                json.dumps([{"targets": [stats], "labels": {"__metrics_path__": "/stats/prometheus"}}])
            )
            yield int(sidecar.wait_for(r"ready .*bind_echo_9000=127\.0\.0\.1:(\d+)")[1])
            sidecar.stop()


def first_answer(port: int) -> None:
    """Wait until the service is called: its sidecar is ready before everybody has heard of it."""
    assert until(lambda: call(port), ignoring=ConnectionError) == b"hello" * 3


def call(port: int) -> bytes:
    with socket.create_connection(("127.0.0.1", port), timeout=PATIENCE) as connection:
        connection.sendall(b"hello")
        return connection.makefile("rb").read()


class Counted:
    """How much Prometheus' counters have grown since the beginning."""

    def __init__(self, prometheus: Prometheus, *queries: tuple[str, ...]) -> None:
        self._prometheus = prometheus
        self._before = {query: prometheus.by(*query) for query in queries}

    def grown(self, *query: str) -> dict[tuple[str, ...], float]:
        before = self._before[query]
        now = self._prometheus.by(*query)
        return {key: value - before.get(key, 0) for key, value in now.items() if value != before.get(key, 0)}


def sides(service: str) -> str:
    return f'sum(istio_requests_total{{destination_service="{service}.{DOMAIN}"}}) by (reporter)'


def visit_all_versions(browser: Browser) -> None:
    """The sidecars choose versions at random. Those of details differ in their ISBN."""
    reviews, isbns = {"reviews-v1", "reviews-v2", "reviews-v3"}, {"1234567890", "0486424618"}
    missing, waiting = reviews | isbns, Waiting()
    while missing:
        waiting.pause(missing)
        for _ in range(PAGES // 2):
            page = browser.look()
            missing -= {page.reviews, page.isbn}


def test_boards_and_graphs_show_what_was_sent(tmp_path: Path) -> None:
    home = tmp_path
    files = [home / "d" / "prometheus.json", home / "echo.json"]
    with (
        real_prometheus(home / "prometheus", files) as prometheus,
        running(home, "demo", "--visits", "0", "--dir", str(home / "d"), "--port", "127.0.0.1:0") as demo,
    ):
        demo.wait_for("Ctrl-C stops the demo")
        browser = Browser(demo.wait_for(r"http://127\.0\.0\.1:\d+/productpage")[0])
        with echo(home) as port:
            # Rates are told of series that were there before.
            visit_all_versions(browser)
            first_answer(port)
            prometheus.scraped(PROXIES)
            by_service = (f"sum(istio_requests_total{{{SOURCE}}}) by (destination_service)", "destination_service")
            served = (
                'sum(istio_requests_total{reporter="destination"}) by (destination_service, destination_workload)',
                "destination_workload",
            )
            sent = ("sum(istio_tcp_sent_bytes_total) by (reporter, destination_service)", "reporter")
            both = {service: (sides(service), "reporter") for service in ("reviews", "ratings")}
            counted = Counted(prometheus, by_service, served, sent, *both.values())
            pages = [browser.look() for _ in range(PAGES)]
            for _ in range(CALLS):
                call(port)
            prometheus.scraped(PROXIES)

            versions = Counter(page.reviews for page in pages)
            starred = versions["reviews-v2"] + versions["reviews-v3"]
            services = {"productpage": PAGES, "details": PAGES, "reviews": PAGES, "ratings": starred}
            assert counted.grown(*by_service) == {(f"{name}.{DOMAIN}",): n for name, n in services.items()}
            at_servers = counted.grown(*served)
            assert {name: at_servers[name,] for name in versions} == versions
            assert counted.grown(*sent) == {("source",): 15 * CALLS, ("destination",): 15 * CALLS}
            for service, query in both.items():
                assert counted.grown(*query) == {("source",): services[service], ("destination",): services[service]}

            check_mesh_board(prometheus)
            check_service_board(prometheus, "reviews", {"productpage-v1"})
            check_service_board(prometheus, "ratings", {"reviews-v2", "reviews-v3"})
            check_workload_board(prometheus)
            check_graph(prometheus)

            shutil.copy(home / "d" / "try" / "ratings-deny.yaml", home / "d" / "store")
            browser.until(lambda page: page.stars == "unavailable", row=1)
            prometheus.scraped(PROXIES)
            refused = f'istio_requests_total{{response_code="403", destination_service="ratings.{DOMAIN}"}}'
            reported = prometheus.by(f"sum({refused}) by (reporter)", "reporter")
            assert reported["source",] == reported["destination",] > 0
        # The fixture ``demo`` does the same with SIGINT.
        assert processes_in(home / "d")
        assert demo.stop() == 0
        assert processes_in(home / "d") == []


def check_mesh_board(prometheus: Prometheus) -> None:
    requests = f"istio_requests_total{{{SOURCE}"
    assert prometheus.value(f"round(sum(rate({requests}}}{WINDOW})), 0.01)") > 0
    fine = f'sum(rate({requests}, response_code!~"5.."}}{WINDOW})) / sum(rate({requests}}}{WINDOW}))'
    # Prometheus may have seen the demo start, when the first calls find nobody yet.
    assert 0.9 < prometheus.value(fine) <= 1
    workload = "destination_workload, destination_workload_namespace"
    median = prometheus.by(
        f"histogram_quantile(0.5, sum(rate(istio_request_duration_milliseconds_bucket{{{SOURCE}}}{WINDOW}))"
        f" by (le, {workload}))",
        "destination_workload",
    )
    versions = {"productpage": 1, "details": 2, "reviews": 3, "ratings": 1}
    assert median.keys() >= {(f"{name}-v{n + 1}",) for name, count in versions.items() for n in range(count)}
    assert 0 < min(median.values()) <= max(median.values()) < 10_000
    for direction in ("sent", "received"):
        moved = f"sum(rate(istio_tcp_{direction}_bytes_total{{{SOURCE}}}{WINDOW})) by (destination_service)"
        assert prometheus.by(moved, "destination_service").keys() == {(f"echo.{DOMAIN}",)}
    assert prometheus.by("sum by (component, tag) (istio_build)", "component") == {("proxy",): PROXIES}


def check_service_board(prometheus: Prometheus, service: str, callers: set[str]) -> None:
    """Both sides tell of it, and who calls.

    That they tell the same is seen in the counters: a rate leaves out what a series has counted before
    its first scrape, which comes at another moment for every proxy.
    """
    for reporter in ("source", "destination"):
        chosen = f'reporter=~"{reporter}", destination_service="{service}.{DOMAIN}"'
        assert prometheus.value(f"sum(rate(istio_requests_total{{{chosen}}}{WINDOW}))") > 0
        by_caller = f"sum(irate(istio_requests_total{{{chosen}}}{WINDOW})) by (source_workload, response_code)"
        assert {found["metric"]["source_workload"] for found in prometheus.ask(by_caller)} == callers
        for size in ("request", "response"):
            bytes_ = f"sum(rate(istio_{size}_bytes_bucket{{{chosen}}}{WINDOW})) by (le)"
            assert prometheus.value(f"histogram_quantile(0.9, {bytes_})") >= 0
    secured = f'istio_requests_total{{connection_security_policy="mutual_tls", {chosen}}}'
    plain = f'istio_requests_total{{connection_security_policy!="mutual_tls", {chosen}}}'
    assert prometheus.value(f"sum(rate({secured}{WINDOW}))") > 0
    assert prometheus.ask(f"sum(rate({plain}{WINDOW}))") == []


def check_workload_board(prometheus: Prometheus) -> None:
    mine = 'source_workload_namespace=~"default", source_workload=~"productpage-v1", reporter="source"'
    called = (
        f'sum(irate(istio_requests_total{{destination_principal=~"spiffe.*", {mine}}}{WINDOW}))'
        " by (destination_service, response_code)"
    )
    assert {found["metric"]["destination_service"] for found in prometheus.ask(called)} == {
        f"details.{DOMAIN}",
        f"reviews.{DOMAIN}",
    }


def check_graph(prometheus: Prometheus) -> None:
    """Kiali draws what callers tell, and as strangers those whom only the server tells of."""
    for metric in ("istio_requests_total", "istio_tcp_sent_bytes_total"):
        strangers = f'{metric}{{reporter="destination", source_workload="unknown"}}'
        assert prometheus.ask(f"sum(rate({strangers}{WINDOW})) by ({GRAPH})") == []
    inside = 'istio_requests_total{reporter="source", source_workload_namespace="default"}'
    edges = f"round(sum(rate({inside}{WINDOW})) by ({GRAPH}, destination_service_name, response_code), 0.001)"
    drawn = prometheus.by(edges, "source_workload", "destination_service_name", "destination_workload")
    assert drawn.keys() == {
        *(("productpage-v1", "reviews", f"reviews-v{n}") for n in (1, 2, 3)),
        *(("productpage-v1", "details", f"details-v{n}") for n in (1, 2)),
        *((f"reviews-v{n}", "ratings", "ratings-v1") for n in (2, 3)),
    }
    outside = 'istio_requests_total{reporter="source", source_workload_namespace!="default", source_workload!="unknown"'
    gateway_address = prometheus.by(
        f'sum(rate({outside}, destination_service_namespace="default"}}{WINDOW})) by ({GRAPH})', "source_workload"
    )
    assert gateway_address.keys() == {("istio-ingressgateway",)}
