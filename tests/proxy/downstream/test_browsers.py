"""The record of a request that a bound port refuses, because a page of another site has sent it."""

from __future__ import annotations

import pytest

from meshd.app.proxy.binds import with_binds
from meshd.app.settings import ServiceBind
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.net.address import Address
from meshd.proxy.addresses import Binding, Bindings
from meshd.telemetry.recorder.json import entries
from meshd.telemetry.recorder.observer import Recorder
from tests.support.builders.documents import documents
from tests.support.builders.tls import IdentityHolder, proxy_tls
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.undeclared import CALLER, IDENTITIES, service

OUTBOUND, BOUND = (Address("127.0.0.1", port) for port in (15001, 9001))


@pytest.mark.parametrize("sent", [[(b"x-request-id", b"id-1")], []], ids=["with an ID", "without one"])
async def test_a_refused_request_has_an_id(nursery, autojump_clock, sent):
    recorder = Recorder(100_000, lambda: 0.0)
    snapshot = compile_snapshot(Mesh.of(documents(service("HTTP"))), CALLER)
    proxy = await RunningProxy.start(
        nursery,
        with_binds(snapshot, [ServiceBind("web.test", 3128, BOUND)]),
        tls=proxy_tls(IdentityHolder(IDENTITIES[0])),
        bindings=Bindings((("virtualOutbound", Binding(OUTBOUND)), ("bind_web.test_3128", Binding(BOUND)))),
        recorder=recorder,
    )
    await proxy.client.get(BOUND, host=str(BOUND), headers=[(b"origin", b"https://other.example"), *sent])
    (entry,) = entries(recorder)
    assert entry.detail == "foreign_site"
    assert entry.request_id
    assert (entry.request_id == b"id-1") == bool(sent)
