"""When a poll waits."""

from __future__ import annotations

import json

import trio

from meshd.certs.spiffe.federation import FederatedTrust
from meshd.control.ca.bans import IDENTITY, Ban
from meshd.protocol.snapshot.formats import FORMAT
from tests.support.mesh.control import snapshot
from tests.support.mesh.control_client import registered_client, start_control


async def test_a_ban_between_two_polls_ends_the_second_one_at_once(tmp_path, nursery, autojump_clock):
    control = await start_control(tmp_path, nursery)
    control.publish(reviews=snapshot("one"))
    client = await registered_client(control)
    node = {"meshd_node": "one", "meshd_format": str(FORMAT)}
    first = await client.ask("GET", "/v1/config", **node)
    known = {**node, "if_none_match": first.headers.get(b"etag").decode(), "prefer": "wait=20"}
    control.authority.bans.add(Ban(IDENTITY, "spiffe://cluster.local/ns/default/sa/thief", control.clock(), "stolen"))
    control.authority.reload()
    for seconds in (0, 20):
        started = trio.current_time()
        answer = await client.ask("GET", "/v1/config", **known)
        assert answer.headers.get(b"meshd-bundle") != first.headers.get(b"meshd-bundle")
        assert round(trio.current_time() - started) == seconds


async def test_without_a_store_only_a_complete_new_bundle_is_announced(tmp_path, nursery, autojump_clock):
    control = await start_control(tmp_path, nursery)
    await control.restart(nursery)
    client, version = await registered_client(control), "a" * 64
    node = {"meshd_node": "one", "meshd_format": str(FORMAT), "meshd_status": json.dumps({"applied": version})}

    async def status(bundle, known=version):
        return (await client.ask("GET", "/v1/config", **node, if_none_match=f'"{known}"', meshd_bundle=bundle)).status

    assert await status("old") == 503, "the proxy may have roots from the mesh's settings"
    control.authority.set_federated_trust(FederatedTrust())
    assert await status("old") == 304
    assert await status(control.authority.bundle.version) == await status("old", "b" * 64) == 503
