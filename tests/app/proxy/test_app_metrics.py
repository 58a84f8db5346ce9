"""One page with the sidecar's metrics and the application's."""

from __future__ import annotations

import pytest
import trio

from meshd.app.proxy.app_metrics import METRICS_PATH, pages, parse
from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork
from meshd.net.timers import Timers
from meshd.proxy.admin.server import Page
from tests.support.fakes.backends import FakeUpstream, answer
from tests.support.fakes.process import memory_dependencies


async def test_whoever_scrapes_a_pod_gets_both(nursery: trio.Nursery, timers: Timers) -> None:
    sidecar, application = FakeUpstream(), FakeUpstream()
    machine = MemoryNetwork().machine("10.0.0.1")
    await nursery.start(sidecar.run, machine, Address("127.0.0.1", 15090))
    await nursery.start(application.run, machine, Address("127.0.0.1", 8080))
    deps = memory_dependencies(machine, timers)
    (served,) = pages(parse("8080/own?all=1"), Address("", 15090), deps).values()

    async def ask() -> bytes:
        page = served.handler({})
        assert not isinstance(page, Page)
        return b"".join((await page).body)  # type: ignore[arg-type]

    sidecar.script(answer(200, b"istio_requests_total 1\n"), answer(200, b"istio_requests_total 2\n"))
    application.script(answer(200, b"orders_total 7"), answer(500, b"no"))
    assert await ask() == b"istio_requests_total 1\norders_total 7\n"
    assert [sidecar.requests[0].target, application.requests[0].target] == [METRICS_PATH.encode(), b"/own?all=1"]
    assert await ask() == b"istio_requests_total 2\n# the metrics at port 8080 are missing: status 500\n"


@pytest.mark.parametrize("text", ["", "/metrics", "web/metrics", "70000/metrics"])
def test_what_is_no_place(text: str) -> None:
    with pytest.raises(ConfigError, match="expected PORT/PATH"):
        parse(text)
