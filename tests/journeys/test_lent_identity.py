"""From a document to a sidecar that has its identity from its machine's agent, all of it ours; and a token on the way."""

from __future__ import annotations

from pathlib import Path
from random import Random

import pytest
import trio
from trio.testing import MockClock

from meshd.agent.node import NodeAgent
from meshd.agent.settings import AgentConfig, AgentDependencies
from meshd.certs.authority import Lifetimes
from meshd.certs.workload_api.messages import WORKLOAD
from meshd.certs.workload_api.server import WorkloadApiServer
from meshd.certs.x509.crypto import LocalKeyMaker
from meshd.config.extensions.workload_identity import ProcessSelectors, WorkloadIdentity
from meshd.config.model.resource import NamedResource
from meshd.net.grpc.calls import call_unary
from meshd.net.memory import StaticResolver
from meshd.net.timers import Timers
from tests.support.builders.pki import REVIEWS
from tests.support.fakes.workload_api import FakeCaller, call, connect_caller
from tests.support.mesh.control import CONTROL, FakeNodeAgent, make_agent, snapshot
from tests.support.mesh.control_client import start_control

pytestmark = pytest.mark.slow


@pytest.mark.undisturbed(reason="it runs parts of programs")
async def test_a_workload_identity_becomes_a_sidecars(
    tmp_path: Path, nursery: trio.Nursery, timers: Timers, autojump_clock: MockClock
) -> None:
    control = await start_control(tmp_path, nursery, lifetimes=Lifetimes(default=60))
    network, clock = control.network, control.clock
    control.publish(reviews=snapshot("one"))
    spec = WorkloadIdentity("reviews", ("web-*",), ProcessSelectors(uids=(1000,)))
    control.publish_identities(NamedResource("WorkloadIdentity", "default", "reviews", spec))
    token = control.tokens.create("", "", node="web-1")[1]
    config = AgentConfig(CONTROL, "web-1", token=token, trust_bundle=control.authority.bundle.pem)
    node = NodeAgent(config, AgentDependencies(network, StaticResolver({}), Random(3), LocalKeyMaker(), clock))
    nursery.start_soon(node.run)

    machine = FakeNodeAgent(control, clock, timers, nursery)
    machine.server = WorkloadApiServer(node, timers, clock)
    sidecar = make_agent(network, clock, lender=machine.lender, service_account="reviews")
    nursery.start_soon(sidecar.run)
    await trio.sleep(5)
    assert sidecar.agent.status.ready, sidecar.agent.status.reason
    assert sidecar.agent.status.spiffe_id == REVIEWS

    client = await connect_caller(machine.server, timers, nursery, FakeCaller())
    request = WORKLOAD.JWTSVIDRequest(audience=["shop"]).SerializeToString()
    (svid,) = WORKLOAD.JWTSVIDResponse.FromString(await call_unary(call(client, "FetchJWTSVID"), request)).svids
    request = WORKLOAD.ValidateJWTSVIDRequest(audience="shop", svid=svid.svid).SerializeToString()
    answer = WORKLOAD.ValidateJWTSVIDResponse.FromString(await call_unary(call(client, "ValidateJWTSVID"), request))
    assert answer.spiffe_id == REVIEWS

    # Past half of its life both have other certificates, and nobody has noticed.
    first = sidecar.agent.identity.current
    await trio.sleep(33)
    second = sidecar.agent.identity.current
    assert first is not None
    assert second is not None
    assert second.serial != first.serial
    assert sidecar.agent.status.ready
