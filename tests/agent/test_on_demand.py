"""Sidecars in a mesh with packs: a whole mesh with a control plane, in one process."""

from __future__ import annotations

import json
import os

import attrs
import pytest

from meshd.protocol.snapshot.catalog import catalog_of
from meshd.protocol.snapshot.decoder import decode
from meshd.testing import Mesh
from tests.support.builders.packed import SUBSETS, filler, resource, route

pytestmark = pytest.mark.slow

RULES = resource("DestinationRule", "reviews", f"host: reviews, {SUBSETS}")


async def start(mesh: Mesh):
    await mesh.apply(filler(11))
    mesh.service("reviews", v1="one", v2="two")
    client = await mesh.service("client")
    await mesh.apply(RULES + route("reviews", "host: reviews, subset: v2"))
    assert client.sidecar.engine.config.snapshot.on_demand
    assert not any("reviews" in name for name in client.sidecar.engine.upstreams)
    return client.sidecar


async def test_the_first_call_needs_no_control_plane_also_after_a_restart(mesh: Mesh) -> None:
    sidecar = await start(mesh)
    await mesh.control.kill()
    await sidecar.restart()
    answer = await mesh.call("client", "GET http://reviews/")
    assert (answer.text, answer.mtls) == ("two", True)
    for path in ("/config_dump", "/clusters", "/clusters?format=json"):
        status, body = await sidecar.admin(path)
        assert status == 200
        assert b"outbound|9009||filler10.default.svc.cluster.local" in body
        assert path == "/clusters" or json.loads(body)
    version = sidecar.version
    await mesh.control.restart()
    await mesh.sleep(60)
    assert sidecar.version == version
    assert all(node.scope.packs for node in mesh.control.components.nodes)


async def test_a_proxy_that_does_not_ask_for_packs_gets_all_services(mesh: Mesh) -> None:
    await mesh.apply(filler(11))
    await mesh.service("client")
    components = mesh.control.components
    scope = next(iter(components.nodes)).scope
    published = components.publisher.current(attrs.evolve(scope, packs=False))
    snapshot = decode(published.manifest, published.parts.__getitem__)
    assert not snapshot.on_demand
    assert len(snapshot.clusters) > 110


async def test_a_confirmed_rule_applies_and_old_packs_leave_the_disk(mesh: Mesh) -> None:
    sidecar = await start(mesh)
    for subset, text in (("v1", "one"), ("v2", "two")):
        await mesh.apply(route("reviews", f"host: reviews, subset: {subset}"))
        assert (await mesh.call("client", "GET http://reviews/")).text == text
    poller = sidecar.program.proxy.source.agent._poller
    stored = {path.name for path in (poller._keystore.directory / "parts").iterdir()}
    places = catalog_of(sidecar.engine.config.snapshot).places
    assert stored == {*poller._held.encoded, *(pack.digest for pack in places if pack is not None)}


@pytest.mark.long
async def test_damaged_packs_are_fetched_again(mesh: Mesh, caplog: pytest.LogCaptureFixture) -> None:
    sidecar = await start(mesh)
    catalog = catalog_of(sidecar.engine.config.snapshot)
    pack = next(each for each in catalog.places if each is not None and b"\nhost 9080 reviews" in each.read())
    os.pwrite(pack._file.descriptor, b"damage", pack._position + 20)
    assert (await mesh.call("client", "GET http://reviews/")).status == 503
    await mesh.sleep(120)
    assert (await mesh.call("client", "GET http://reviews/")).text == "two"
    path = sidecar.program.proxy.source.agent._poller._keystore.directory / "parts" / pack.digest
    path.write_bytes(bytes(pack.size))
    await sidecar.restart()
    assert "the stored configuration cannot be used" in caplog.text
    assert (await mesh.call("client", "GET http://reviews/")).text == "two"
    assert path.read_bytes() == pack.compressed()
