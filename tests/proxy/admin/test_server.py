"""The small ports: admin, health, metrics."""

from __future__ import annotations

import gzip
import json
from contextlib import suppress

import attrs
import pytest
import trio
import trio.testing

from meshd.certs.spiffe.svid import utc_text
from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.protocol.snapshot.cluster import OutlierDetection
from meshd.proxy.admin.clusters import TEXT_NAMES
from meshd.proxy.admin.server import Admin, health_server, metrics_server
from meshd.proxy.admin.stats import engine_statistics
from meshd.telemetry.metrics.labels import REQUEST_LABELS
from meshd.telemetry.metrics.prometheus import SLICE_LINES
from tests.support.builders.pki import REVIEWS, make_lasting_ca
from tests.support.builders.snapshots import A, B, cluster, forward, gateway, gateway_to, route
from tests.support.builders.tls import IdentityHolder
from tests.support.fakes.backends import answer, hang
from tests.support.mesh.engine import EPOCH, RunningProxy

ADMIN = Address("127.0.0.1", 15000)
IDENTITY = make_lasting_ca().issue(REVIEWS, not_before=EPOCH, not_after=EPOCH + 86400)


class Console:
    """An engine with its admin port, and what was asked of the process."""

    async def start(self, nursery) -> Console:
        self.proxy = await RunningProxy.start(nursery, gateway_to(A, version="v7"))
        self.quit = False
        self.level = ""
        self.reason = ""
        engine = self.proxy.engine
        admin = Admin(
            engine,
            IdentityHolder(IDENTITY),
            wall_clock=lambda: EPOCH + 100,
            quit=self._quit,
            set_level=self._level,
            ready=lambda: engine.ready.reason or self.reason,
        )
        network, timers = self.proxy.network, self.proxy.timers
        await nursery.start(admin.server(timers).serve, network.listen(ADMIN))
        await nursery.start(health_server(lambda: self.reason, timers).serve, network.listen(Address("", 15021)))
        await nursery.start(metrics_server(self.proxy.registry, timers).serve, network.listen(Address("", 15090)))
        return self

    def _quit(self) -> None:
        self.quit = True

    def _level(self, level: str) -> None:
        self.level = level

    async def get(self, target: str, *, method: str = "GET", host: str = "localhost:15000", **more: object):
        return await self.proxy.client.request(ADMIN, method, target, host=host, **more)


@pytest.fixture
async def console(nursery):
    return await Console().start(nursery)


async def test_ready_or_why_not(autojump_clock, console):
    got = await console.get("/ready")
    assert (got.status, got.body) == (200, b"LIVE\n")
    console.reason = "no certificate yet"
    got = await console.get("/ready")
    assert (got.status, got.body) == (503, b"not ready: no certificate yet\n")


async def test_the_configuration_is_shown_with_its_version(autojump_clock, console):
    shown = json.loads((await console.get("/config_dump")).body)
    assert shown["version"] == "v7"
    assert [c["name"] for c in shown["snapshot"]["clusters"]] == ["c"]


async def test_no_secret_is_shown_anywhere(autojump_clock, console):
    for path in ("/config_dump", "/certs", "/clusters", "/listeners", "/stats/prometheus"):
        body = (await console.get(path)).body
        assert b"PRIVATE" not in body
        assert IDENTITY.key_pem.encode() not in body


async def test_certificates(autojump_clock, console):
    (shown,) = json.loads((await console.get("/certs")).body)["certificates"]
    assert shown["spiffe_id"] == REVIEWS
    assert shown["seconds_left"] == 86300
    assert (shown["not_before"], shown["not_after"]) == (utc_text(EPOCH), utc_text(EPOCH + 86400))
    assert shown["not_after"].endswith("Z")


async def test_clusters_as_text_and_as_json(autojump_clock, console):
    await console.proxy.upstream(A, behaviour=answer(500))
    await console.proxy.get()
    text = (await console.get("/clusters")).body.decode()
    assert f"c::{A}::rq_total::1\n" in text
    assert f"c::{A}::rq_error::1\n" in text
    (shown,) = json.loads((await console.get("/clusters?format=json")).body)["clusters"]
    (host,) = shown["hosts"]
    assert (host["address"], host["failures"], host["connections"]) == (A, 1, 1)
    assert (host["healthy"], host["ejected"]) == (True, False)


async def test_clusters_say_who_is_ejected_why_and_until_when(autojump_clock, console):
    detection = OutlierDetection(consecutive_5xx=2, max_ejection_percent=100)
    clusters = [cluster("c", outlier_detection=detection)]
    console.proxy.apply(gateway(route(forward("c")), clusters=clusters, endpoints={"c": [A]}))
    for _ in range(2):
        await console.proxy.get()
    until = utc_text(EPOCH + 130)
    text = (await console.get("/clusters")).body.decode()
    assert f"c::{A}::health_flags::/failed_outlier_check\n" in text
    assert f"c::{A}::ejected_for::2 errors in a row\nc::{A}::ejected_until::{until}\n" in text
    (shown,) = json.loads((await console.get("/clusters?format=json")).body)["clusters"]
    (host,) = shown["hosts"]
    assert (host["healthy"], host["ejected"], host["ejected_for"]) == (False, True, "2 errors in a row")
    assert host["ejected_until"] == until


async def test_both_forms_of_clusters_agree(autojump_clock, console):
    snapshot = gateway(route(forward("c")), clusters=[cluster("c")], endpoints={"c": [A, B]}, version="2")
    (group,) = snapshot.endpoints
    ready, unready = group.endpoints
    group = attrs.evolve(group, endpoints=(ready, attrs.evolve(unready, unready=True)))
    console.proxy.apply(attrs.evolve(snapshot, endpoints=(group,)))
    await console.proxy.upstream(A)
    await console.proxy.get()
    text = (await console.get("/clusters")).body.decode()
    (shown,) = json.loads((await console.get("/clusters?format=json")).body)["clusters"]
    assert [host["healthy"] for host in shown["hosts"]] == [True, False]
    for host, flags in zip(shown["hosts"], ("healthy", "/failed_eds_health"), strict=True):
        assert f"c::{host['address']}::health_flags::{flags}\n" in text
        assert all(
            f"c::{host['address']}::{TEXT_NAMES[key]}::{host[key]}\n" in text for key in host.keys() & TEXT_NAMES
        )


async def test_all_connections_of_a_host_are_shown(autojump_clock, console):
    both = cluster("c", client_protocol=True)
    console.proxy.apply(gateway(route(forward("c")), clusters=[both], endpoints={"c": [A]}, version="2"))
    await console.proxy.upstream(A)
    await console.proxy.get()
    await console.proxy.get(http2=True)
    assert f"c::{A}::cx_active::2\n" in (await console.get("/clusters")).body.decode()
    (shown,) = json.loads((await console.get("/clusters?format=json")).body)["clusters"]
    assert [host["connections"] for host in shown["hosts"]] == [2]


async def test_circuit_breakers_that_are_open(autojump_clock, console):
    limited = cluster("c", max_connections=1, max_pending_requests=1)
    console.proxy.apply(
        gateway(route(forward("c")), clusters=[limited, cluster("d")], endpoints={"c": [A]}, version="2")
    )
    await console.proxy.upstream(A, behaviour=hang())
    shown = (await console.get("/clusters")).body.decode()
    assert "c::default_priority::max_connections::1\nc::default_priority::max_pending_requests::1\n" in shown
    assert "d::default_priority::max_connections::4294967295\n" in shown
    assert "_open::1\n" not in shown
    async with trio.open_nursery() as asking:
        for _ in range(2):
            asking.start_soon(console.proxy.get)
            await trio.testing.wait_all_tasks_blocked()
        assert (await console.proxy.get()).status == 503
        shown = (await console.get("/clusters")).body.decode()
        assert [line for line in shown.splitlines() if "_open::1" in line] == [
            "c::default_priority::cx_open::1",
            "c::default_priority::rq_pending_open::1",
        ]
        (first, *_) = json.loads((await console.get("/clusters?format=json")).body)["clusters"]
        assert first["circuit_breakers"]["cx_open"]
        metrics = console.proxy.metrics()
        assert 'envoy_cluster_circuit_breakers_default_rq_pending_open{cluster_name="c"} 1\n' in metrics
        assert "rq_retry_open" not in metrics
        assert 'envoy_cluster_upstream_rq_pending_overflow{cluster_name="c"} 1\n' in metrics
        assert 'cluster_name="d"' not in metrics
        stats = dict(engine_statistics(console.proxy.engine))
        assert [stats[f"cluster.c.upstream_rq_pending_{each}"] for each in ("active", "overflow", "total")] == [1, 1, 2]
        asking.cancel_scope.cancel()
    console.proxy.apply(gateway(route(forward("d")), clusters=[cluster("d")], version="3"))
    assert 'cluster_name="c"' not in console.proxy.metrics()


async def test_listeners(autojump_clock, console):
    assert (await console.get("/listeners")).body == b"0.0.0.0_80:::80\n"
    shown = json.loads((await console.get("/listeners?format=json")).body)
    assert shown["listeners"][0]["name"] == "0.0.0.0_80"


async def test_metrics_on_both_ports(autojump_clock, console):
    await console.proxy.upstream(A)
    await console.proxy.get()
    one = await console.get("/stats/prometheus")
    other = await console.proxy.client.get(Address("127.0.0.1", 15090), "/stats/prometheus", host="anyone:1")
    for got in (one, other):
        assert b"istio_requests_total{" in got.body
        assert (got.header("content-type") or "").startswith("text/plain; version=0.0.4")


async def test_health_is_for_anyone(autojump_clock, console):
    at = Address("127.0.0.1", 15021)
    assert (await console.proxy.client.get(at, "/healthz/ready", host="10.1.2.3:15021")).status == 200
    console.reason = "draining"
    assert (await console.proxy.client.get(at, "/healthz/ready")).status == 503


@pytest.mark.parametrize("path", ["/drain", "/quitquitquit", "/logging?level=debug"])
async def test_changes_need_post(autojump_clock, path, console):
    got = await console.get(path)
    assert (got.status, got.headers.get(b"allow")) == (405, b"POST")
    assert not console.quit
    assert console.level == ""
    assert console.proxy.engine.ready


async def test_looking_needs_get(autojump_clock, console):
    refused = await console.get("/ready", method="POST")
    assert (refused.status, refused.headers.get(b"allow")) == (405, b"GET, HEAD")
    got = await console.get("/ready", method="HEAD")
    assert (got.status, got.body) == (200, b"")


@pytest.mark.parametrize("host", ["evil.example", "evil.example:15000", "10.0.0.1", "localhost.evil.example"])
async def test_another_name_is_refused(autojump_clock, host, console):
    assert (await console.get("/quitquitquit", method="POST", host=host)).status == 403
    assert not console.quit


@pytest.mark.parametrize("host", ["localhost", "LOCALHOST:1", "localhost.:1", "127.0.0.1:15000", "[::1]:15000"])
async def test_loopback_names_are_accepted(autojump_clock, host, console):
    assert (await console.get("/ready", host=host)).status == 200


async def test_a_page_of_another_origin_is_refused(autojump_clock, console):
    got = await console.get("/quitquitquit", method="POST", headers=[(b"origin", b"http://evil.example")])
    assert got.status == 403
    got = await console.get("/quitquitquit", method="POST", headers=[(b"origin", b"http://localhost:15000")])
    assert (got.status, console.quit) == (200, True)


async def test_the_log_level(autojump_clock, console):
    assert (await console.get("/logging?level=debug", method="POST")).status == 200
    assert console.level == "debug"
    assert (await console.get("/logging?level=loud", method="POST")).status == 400


async def test_drain_by_admin(autojump_clock, console):
    assert (await console.get("/drain", method="POST")).status == 200
    assert (await console.get("/ready")).status == 503
    with pytest.raises(ConnectionLost):
        await console.proxy.network.connect(Address("127.0.0.1", 80))


async def test_help_and_the_unknown(autojump_clock, console):
    got = await console.get("/")
    assert got.status == 200
    assert b"POST /drain\n" in got.body
    assert (await console.get("/nothing")).status == 404


@pytest.mark.parametrize(("port", "path"), [(15021, "/healthz/ready"), (15090, "/stats/prometheus")])
async def test_idle_connections_do_not_block_probes(autojump_clock, console, port, path):
    address = Address("127.0.0.1", port)
    held = [await console.proxy.network.connect(address) for _ in range(110)]
    await trio.sleep(0.1)
    assert (await console.proxy.client.request(address, "GET", path)).status == 200
    for connection in held[:11]:
        with trio.fail_after(0.1), suppress(ConnectionLost):
            assert await connection.receive() == b""
    for connection in held:
        connection.close()


async def test_connections_are_bounded(autojump_clock, console):
    network = console.proxy.network
    held = [await network.connect(ADMIN) for _ in range(100)]
    await trio.sleep(0.1)
    extra = await network.connect(ADMIN)
    assert await extra.receive() == b""
    for connection in held:
        connection.close()
    await trio.sleep(0.1)
    assert (await console.get("/ready")).status == 200


@pytest.mark.slow
async def test_a_page_of_ten_thousand_series_leaves_others_their_turns(autojump_clock, console):
    """Counted in steps, not in time: how long a step takes is measured by ``python -m benchmarks``."""
    family = console.proxy.registry.counter("istio_requests_total", "", REQUEST_LABELS)
    for n in range(9_999):
        family.labels(str(n), *("x" * (len(REQUEST_LABELS) - 1))).inc()
    turns = 0

    async def other() -> None:
        nonlocal turns
        while True:
            await trio.lowlevel.checkpoint()
            turns += 1

    async with trio.open_nursery() as busy:
        busy.start_soon(other)
        got = await console.get("/stats/prometheus")
        busy.cancel_scope.cancel()
    lines = got.body.splitlines()
    assert len(lines) >= 10_000
    assert len(set(lines)) == len(lines)
    assert turns >= len(lines) / SLICE_LINES


@pytest.mark.parametrize(
    ("asked", "compressed"),
    [("gzip", True), ("deflate, GZIP;q=0.5", True), ("gzip;q=0", False), ("identity", False), ("", False)],
)
async def test_the_metrics_page_is_compressed_for_those_who_ask(autojump_clock, asked, compressed, console):
    got = await console.get("/stats/prometheus", headers=[(b"accept-encoding", asked.encode())] if asked else [])
    assert got.header("vary") == "accept-encoding"
    assert got.header("content-encoding") == ("gzip" if compressed else None)
    page = gzip.decompress(got.body) if compressed else got.body
    assert page.endswith(b"\n")
    assert b"# TYPE meshd_relay_pipes gauge\n" in page
