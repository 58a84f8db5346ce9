"""What filters remember, as snapshots are prepared, refused, discarded and replaced."""

from __future__ import annotations

import errno

import attrs
import pytest
import trio
import trio.testing

from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.policy import chain
from meshd.protocol.snapshot.filters import HeaderEdit
from meshd.protocol.snapshot.root import Snapshot
from tests.support.builders.snapshots import A, forward, gateway, route
from tests.support.mesh.engine import RunningProxy

BACKEND = {"clusters": ["a"], "endpoints": {"a": [A]}}
DRAINED = 31.0
"""Seconds after which requests of a snapshot that was replaced are over."""


@pytest.fixture
def let_go(monkeypatch) -> list[str]:
    """The memories that were let go, of a filter that remembers how often it was asked."""
    gone: list[str] = []

    def make(_specification, context):
        asked = context.kept.find("asked", list, lambda asked: gone.append(f"{len(asked)} requests"))

        class Note:
            def request(self, exchange):
                asked.append(exchange)

            def response(self, exchange, response):
                response.headers.set(b"x-asked", b"%d" % len(asked))

        return Note()

    monkeypatch.setattr(chain, "FILTERS", (chain.FilterRegistration("note", HeaderEdit, (make,)),))
    return gone


def of_chain(version: str, *, port: int = 80) -> Snapshot:
    return gateway(route(forward("a")), filters=(HeaderEdit(),), version=version, port=port, **BACKEND)


def of_route(version: str, *more: str) -> Snapshot:
    """More routes, so that the snapshot differs and the virtual host does not stay equal."""
    routes = [route(forward("a"), prefix=f"/{name}", name=name) for name in more]
    return gateway(*routes, route(forward("a"), filters=(HeaderEdit(),)), version=version, **BACKEND)


async def asked(proxy: RunningProxy) -> str | None:
    return (await proxy.get()).header("x-asked")


async def test_a_snapshot_that_is_refused_leaves_nothing(nursery, autojump_clock, let_go):
    proxy = await RunningProxy.start(nursery, gateway(route(forward("a")), **BACKEND))
    proxy.network.listen(Address("", 81))
    with pytest.raises(ConfigError, match="cannot listen"):
        proxy.engine.prepare(of_chain("3", port=81))
    assert let_go == ["0 requests"]
    broken = of_chain("4")
    with pytest.raises(ConfigError, match="two listeners"):
        proxy.engine.prepare(attrs.evolve(broken, listeners=broken.listeners * 2))
    assert let_go == ["0 requests"] * 2


async def test_what_a_refused_snapshot_shares_with_the_present_one_stays(nursery, autojump_clock, let_go):
    proxy = await RunningProxy.start(nursery, of_chain("1"), backends=[A])
    assert await asked(proxy) == "1"
    proxy.network.listen(Address("", 81))
    with pytest.raises(ConfigError, match="cannot listen"):
        proxy.engine.prepare(of_chain("2", port=81))
    assert await asked(proxy) == "2"
    assert let_go == []


@pytest.mark.parametrize("later", [("b",), ()], ids=["compiled anew", "taken over"])
async def test_a_routes_filter_remembers_too(nursery, autojump_clock, let_go, later):
    proxy = await RunningProxy.start(nursery, of_route("1"), backends=[A])
    assert await asked(proxy) == "1"
    proxy.apply(of_route("2", *later))
    await trio.sleep(DRAINED)
    assert (await asked(proxy), let_go) == ("2", [])
    proxy.apply(gateway(route(forward("a")), version="3", **BACKEND))
    assert (await asked(proxy), let_go) == (None, [])
    await trio.sleep(DRAINED)
    assert let_go == ["2 requests"]


async def test_everything_is_let_go_with_the_engine(nursery, autojump_clock, let_go):
    proxy = await RunningProxy.start(nursery, of_chain("1"))
    await proxy.engine.drain(0)
    await trio.testing.wait_all_tasks_blocked()
    assert let_go == ["0 requests"]


@pytest.mark.parametrize(
    ("number", "hint"),
    [
        (errno.EADDRINUSE, "stop the process that uses this address"),
        (errno.EACCES, "ports below 1024 need root or CAP_NET_BIND_SERVICE.*--port 81=:8081"),
        (errno.EADDRNOTAVAIL, "this host does not have that address"),
        (errno.EMFILE, "the proxy has reached its limit of open files"),
        (errno.EPERM, "check the limits and permissions"),
    ],
)
async def test_only_a_used_port_blames_another_program(nursery, autojump_clock, monkeypatch, number, hint):
    def listen(*_arguments, **_options):
        raise OSError(number, "refused")

    proxy = await RunningProxy.start(nursery, gateway(route(forward("a")), **BACKEND))
    monkeypatch.setattr(type(proxy.network), "listen", listen)
    with pytest.raises(ConfigError, match=f"refused; {hint}"):
        proxy.engine.prepare(of_chain("3", port=81))
