"""Where probes go, and the script that sends them."""

import json
import sys
from contextlib import aclosing, suppress

import pytest
import trio
import typer

from meshd.features.docker.capture.containers import ContainerWorkload, ServicePort
from meshd.features.rollouts.deploy import script
from meshd.features.rollouts.deploy.command import parse_probe
from meshd.features.rollouts.deploy.docker import start_helper
from meshd.features.rollouts.deploy.probes import Probe, plan_probe, script_command, site_paths
from meshd.features.rollouts.deploy.relay import published_sites
from tests.support.builders.sites import Store
from tests.support.fakes.deployments import HOST


@pytest.mark.parametrize(
    ("text", "probe"),
    [
        ("/api?q=é b#top", Probe("127.0.0.1", 8080, "shop.example.com", "/api?q=%C3%A9%20b", 8443)),
        ("/apis", Probe(HOST, 8000, "web:8000", "/apis")),
        (":9000/api", Probe(HOST, 9000, "web:9000", "/api")),
    ],
)
def test_only_a_published_path_goes_through_the_gateway(text, probe):
    sites, ports = ("shop.example.com/api",), (ServicePort(80),)
    workload = ContainerWorkload(namespace="shop", service="web", service_account="web", sites=sites, ports=ports)
    assert plan_probe(parse_probe(text), workload, frozenset({22, 8000, 15006})) == probe


def test_the_sites_of_meshd_publish_get_probes():
    store = Store()
    store.publish("web:8000", "a.example.com", "/admin")
    store.publish("api:9000", "b.example.com/v1", "/v1")
    store.publish("api:9000", "c.example.com/docs", "/docs", strip_prefix=True, force=True)
    sites = list(published_sites(store.planner().stored))
    assert [site.location for site in sites] == ["a.example.com", "", ""]
    workload = ContainerWorkload(namespace="shop", service="web", service_account="web")
    assert site_paths(workload, sites) == ["/", ":9000/v1/", ":9000/"]


@pytest.mark.parametrize("text", ["", "cart", "http://example.com/", ":0/", ":65536/"])
def test_a_probe_is_a_path(text):
    with pytest.raises(typer.BadParameter):
        parse_probe(text)


async def serve(nursery, respond):
    async def handle(stream):
        with suppress(trio.BrokenResourceError):
            await stream.send_all(respond(await stream.receive_some()))

    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    await nursery.start(trio.serve_listeners, handle, listeners)
    return listeners[0].socket.getsockname()[1]


async def test_a_drain_waits_only_for_inbound_calls(nursery):
    counts = [0, 1, 2]
    page = b"HTTP/1.0 200 OK\r\n\r\ninbound|80||::a::rq_active::%d\noutbound|80||db::b::rq_active::7\n"
    port = await serve(nursery, lambda _: page % counts.pop())
    assert await trio.to_thread.run_sync(script.drain, 0, port) == 2
    assert await trio.to_thread.run_sync(script.drain, 600, port) == 0


@pytest.mark.slow
async def test_the_script_reports_the_paths_that_never_succeed(nursery):
    port = await serve(nursery, lambda request: b"HTTP/1.0 %d x\r\n\r\n" % (200 if b"GET /a " in request else 401))
    probes = [Probe("127.0.0.1", port, "shop", path, port)._asdict() for path in ("/a", "/b")]
    helper = await start_helper([sys.executable, *script_command("probe", json.dumps(probes), "20")[1:]])
    async with aclosing(helper):
        with trio.fail_after(60):
            while json.loads(await helper.exchange(b"")) != {"shop/b": "401"}:  # noqa: ASYNC110 - another process
                await trio.sleep(0.05)


@pytest.mark.parametrize(
    ("location", "path"),
    [("login?next=1", "/a/login?next=1"), ("https://shop.test", "/"), ("https://login.test/a", ""), ("//[", "")],
)
def test_a_probe_follows_a_redirect_within_its_site(location, path):
    assert script.path_within_site({"host": "shop.test:8080", "path": "/a/b"}, location) == path


@pytest.mark.parametrize(("other", "followed"), [("/login", "/login"), ("/account", ""), ("", "")])
def test_a_redirect_is_followed_only_if_both_versions_send_it(other, followed):
    redirect = script.Redirect()
    assert not any(redirect.follow(target) for target in ("/login", other) * 10)
    assert [redirect.follow("/login") for _ in range(20)][-1] == followed
