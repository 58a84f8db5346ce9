"""Access lists at a real proxy: keys in headers, addresses and identities, for requests and for connections."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from tests.support.builders.configurations import SITE, authorization
from tests.support.builders.envoy_filters import security
from tests.support.builders.pki import RATINGS
from tests.support.builders.resources import mesh_config
from tests.support.builders.tls import PEER_CONTEXTS
from tests.support.fakes.backends import answer
from tests.support.mesh.proxies import CLIENT, GATEWAY, UNDECLARED, start_proxy

KEY = "request.headers[x-key]"
REQUESTS = {
    "none": {"x_other": "a"},
    "listed": {"x-key": "a"},
    "other": {"x-key": "b"},
    "longer": {"x-key": "ab"},
    "first": {"x-key": "a", "X-Key": "b"},
    "second": {"x-key": "b", "X-Key": "a"},
    "member": {"x-key": "b , a"},
    "underscore": {"x_key": "a"},
}


def access_list(action: str, by: str, *entries: str, name: str = "a", **spec: Any) -> str:
    spec = {"action": action, "by": by, "entries": entries, **spec}
    return security("AccessList", spec, "meshd.dev/v1", name=name, namespace="istio-system")


@pytest.mark.parametrize(
    ("text", "served"),
    [
        (access_list("ALLOW", KEY, "a"), "listed"),
        (access_list("DENY", KEY, "a"), "none other longer"),
        (access_list("DENY", KEY.replace("-", "_"), "a"), "none other longer"),
        (access_list("DENY", KEY, "ab") + access_list("DENY", KEY, "a", name="b"), "none other"),
        (access_list("ALLOW", KEY, "ab") + access_list("ALLOW", KEY, "a", name="b"), "listed longer"),
        (access_list("ALLOW", KEY, "a", "ab") + access_list("DENY", KEY, "a", name="b"), "longer"),
    ],
    ids=["allow", "deny", "underscore", "two deny", "two allow", "both"],
)
async def test_keys(nursery: trio.Nursery, autojump_clock, text: str, served: str) -> None:
    proxy = await start_proxy(nursery, text)
    assert [name for name, each in REQUESTS.items() if await proxy.status("/", each) == 200] == served.split()


async def test_a_removed_key_is_refused(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, access_list("ALLOW", KEY, "a", "b"))
    assert await proxy.status("/", REQUESTS["listed"]) == 200
    proxy.load(access_list("ALLOW", KEY, "b"))
    assert await proxy.status("/", REQUESTS["listed"]) == 403


async def test_identities(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, access_list("ALLOW", "source.principal", RATINGS))
    statuses = [await proxy.status(context=PEER_CONTEXTS[each]) for each in ("friend", "other namespace", "plaintext")]
    assert statuses == [200, 403, 403]
    proxy.load(access_list("ALLOW", "source.principal", "*"))
    assert await proxy.status() == 403


@pytest.mark.parametrize(("by", "status"), [("remote.ip", 200), ("source.ip", 403)])
async def test_only_the_remote_address_comes_from_a_proxy(
    nursery: trio.Nursery, autojump_clock, by: str, status: int
) -> None:
    settings = mesh_config("defaultConfig: {gatewayTopology: {numTrustedProxies: 1}}")
    proxy = await start_proxy(nursery, settings + SITE + access_list("ALLOW", by, "192.0.2.1"), GATEWAY)
    assert await proxy.status("/", {"x-forwarded-for": "192.0.2.1"}) == status


@pytest.mark.parametrize(("entry", "is_served"), [(CLIENT, False), ("192.0.2.1", True)])
async def test_a_connection_waits_for_its_list_after_the_policies(
    nursery: trio.Nursery, autojump_clock, entry: str, is_served: bool
) -> None:
    proxy = await start_proxy(nursery, "", UNDECLARED)
    proxy.login.default = answer(200, entry.encode(), delay=0.5)
    proxy.load(access_list("DENY", "source.ip", url="http://10.0.0.9/list") + authorization("DENY", {"ports": ["1"]}))
    assert await proxy.forwards() == is_served
