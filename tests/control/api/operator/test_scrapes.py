"""Prometheus reads the metrics of a proxy through the control plane."""

from __future__ import annotations

import base64
import gzip
import json
from random import Random

import pytest
import trio

from meshd.agent.uploader import upload_page
from meshd.control.api.operator import scrapes
from meshd.protocol.messages.admin import SCRAPE_QUERY, PageQuery, PageResult
from meshd.protocol.messages.proxy import write
from tests.support.mesh.control_client import REGISTRATION, Client, ask_operators, identity_of, start_control

LARGE_PAGE = Random(1).randbytes(100_000)


class Proxy:
    """It also stands for the channel of its agent."""

    def __init__(self, control):
        self.control, self.client = control, Client(control, identity_of(control))

    async def register(self):
        """Return its path for Prometheus."""
        await self.client.ask("PUT", "/v1/registration", REGISTRATION, meshd_node="one", meshd_metrics="relay")
        (group,) = json.loads((await ask_operators(self.control, "/debug/prometheus"))[1])
        assert (group["targets"], group["labels"]["instance"]) == (["localhost:15014"], "one.default")
        return group["labels"]["__metrics_path__"]

    async def request(self, request):
        await self.client.ask("POST", "/v1/page-results", request.body, meshd_node="one")

    async def respond(self):
        async def fetch_page(*_):
            return [LARGE_PAGE]

        await trio.sleep(1)
        await upload_page(self, write(PageQuery(1, "/stats/prometheus", SCRAPE_QUERY)), fetch_page)


@pytest.fixture
async def proxy(tmp_path, nursery, autojump_clock):
    return Proxy(await start_control(tmp_path, nursery))


async def test_a_page_may_be_larger_than_other_messages(proxy, nursery):
    path = await proxy.register()
    nursery.start_soon(proxy.respond)
    assert await ask_operators(proxy.control, path, b"mesh:15014") == (200, LARGE_PAGE)
    unasked = write(PageResult(2, base64.b64encode(LARGE_PAGE).decode()))
    assert (await proxy.client.ask("POST", "/v1/page-results", unasked, meshd_node="one")).status == 413


async def test_a_path_is_valid_only_for_its_proxy(proxy, autojump_clock):
    path = await proxy.register()
    for other in (path[:-1], path.rpartition("/")[0], path.replace("one.", "two."), f"{path}%ff"):
        assert (await ask_operators(proxy.control, other))[0] == 403
    assert b"no response" in (await ask_operators(proxy.control, path))[1]
    await proxy.client.ask("DELETE", "/v1/registration", meshd_node="one")
    assert (await ask_operators(proxy.control, path))[0] == 503


def test_a_page_is_unpacked_only_up_to_a_limit(monkeypatch):
    monkeypatch.setattr(scrapes, "MAX_UNPACKED_SIZE", 10)
    with pytest.raises(ValueError, match="accept-encoding"):
        scrapes._unpack(gzip.compress(bytes(100)))
