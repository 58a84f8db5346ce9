"""The agent of a machine, with a control plane and a program, over the kernel's own sockets."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random

import attrs
import pytest
import trio

from meshd.app.agent.program import AgentProgram
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.settings import AgentSettings, ControlAccess, ListenAddress, MachineCertificate
from meshd.certs.workload_api.messages import WORKLOAD
from meshd.config.extensions.workload_identity import ProcessSelectors, WorkloadIdentity
from meshd.config.model.resource import NamedResource
from meshd.control import discovery
from meshd.control.ca.attestation import AttestationMethods, KubernetesNode
from meshd.errors import StartError
from meshd.net.address import Address
from meshd.net.grpc.calls import ClientCall
from meshd.net.http.client import HttpClient, connect_plain
from meshd.net.http.h2.client import connect_h2
from meshd.net.network import SocketNetwork, open_socket_network
from meshd.net.timers import Timers
from meshd.net.unix import connect_unix
from tests.support.builders.pki import MACHINE_ROOT, machine_certificate
from tests.support.mesh.control import LOCAL_SECRET, RunningControl, WallClock
from tests.support.system.programs import needs_linux

pytestmark = needs_linux

Settings = Callable[[RunningControl, ControlAccess, Path], AgentSettings]


def by_token(control: RunningControl, access: ControlAccess, _: Path) -> AgentSettings:
    return AgentSettings(control=attrs.evolve(access, token=control.tokens.create("", "", node="web-1")[1]))


def by_certificate(_: RunningControl, access: ControlAccess, home: Path) -> AgentSettings:
    machine = machine_certificate("web-1", MACHINE_ROOT)
    (home / "host.pem").write_text(machine.pem)
    (home / "host.key").write_text(machine.key_pem)
    return AgentSettings(control=access, certificate=MachineCertificate(home / "host.pem", home / "host.key"))


def by_kubernetes(_: RunningControl, access: ControlAccess, home: Path) -> AgentSettings:
    (home / "token").write_text("projected\n")
    return AgentSettings(control=access, kubernetes_token=home / "token")


def without_flags(control: RunningControl, access: ControlAccess, home: Path) -> AgentSettings:
    found = discovery.make_descriptor(access.url, "cluster.local", control.authority.bundle.pem, LOCAL_SECRET)
    discovery.write(home / "run", found)
    return AgentSettings()


async def review(token: str) -> KubernetesNode:
    assert token == "projected"
    return KubernetesNode("web-1", "meshd-system/agent")


async def fetch(network: SocketNetwork, path: Path, nursery: trio.Nursery, timers: Timers) -> str:
    """What this process is, by the Workload API."""
    client = await connect_h2(await connect_unix(network, str(path)), nursery, timers=timers)
    metadata = ((b"workload.spiffe.io", b"true"),)
    with ClientCall(client.open(), "/SpiffeWorkloadAPI/FetchX509SVID", "localhost", metadata=metadata) as call:
        await call.send(b"")
        answer = WORKLOAD.X509SVIDResponse.FromString(await call.receive())
    return str(answer.svids[0].spiffe_id)


async def look(client: HttpClient, admin: Address) -> None:
    """The admin interface says how things stand."""

    async def get(path: str) -> bytes:
        return (await client.request("GET", f"http://{admin}{path}", timeout=10)).body

    assert await get("/ready") == b"LIVE\n"
    reported = json.loads(await get("/entries"))
    (entry,) = reported["entries"]
    assert (reported["node"], entry["entry"], entry["selectors"]) == ("web-1", "default/me", {"uids": [os.geteuid()]})
    assert entry["expires"]
    metrics = await get("/stats/prometheus")
    assert b"\nmeshd_agent_ready 1\n" in metrics
    assert b"\nmeshd_agent_certificates 1\n" in metrics


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("settings", [by_token, by_certificate, by_kubernetes, without_flags])
async def test_a_program_gets_its_identity(
    settings: Settings, tmp_path: Path, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MESHD_RUNTIME_DIR", str(tmp_path / "run"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    clock, timers, ready = WallClock(), Timers(), trio.Event()
    nursery.start_soon(timers.run)
    async with open_socket_network() as network:
        control = RunningControl(
            network,
            tmp_path / "control",
            clock,
            listen=Address("127.0.0.1", 0),
            operators=Address("127.0.0.1", 0),
            methods=AttestationMethods(MACHINE_ROOT.pem, review),
        )
        await control.start(nursery)
        selectors = ProcessSelectors(uids=(os.geteuid(),))
        control.publish_identities(
            NamedResource("WorkloadIdentity", "default", "me", WorkloadIdentity("payments", ("web-*",), selectors))
        )
        access = ControlAccess(f"https://{control.address}", trust_bundle=control.authority.bundle.pem)
        given = settings(control, access, tmp_path)
        program = AgentProgram(attrs.evolve(given, admin=ListenAddress(Address("127.0.0.1", 0), explicit=True)))
        deps = ProcessDependencies(network, timers, Random(1), clock, hostname="web-1", on_ready=ready.set)
        async with trio.open_nursery() as life:
            life.start_soon(program.run, deps)
            with trio.fail_after(30):
                await ready.wait()
                path = tmp_path / "run" / "agent.sock"
                assert await fetch(network, path, nursery, timers) == "spiffe://cluster.local/ns/default/sa/payments"
                client = HttpClient(partial(connect_plain, network), timers)
                await look(client, deps.resources.named["admin"])
                client.close()
            life.cancel_scope.cancel()
        assert not path.exists()
        nursery.cancel_scope.cancel()


async def test_a_file_that_is_missing_is_named(tmp_path: Path, nursery: trio.Nursery) -> None:
    clock, timers = WallClock(), Timers()
    async with open_socket_network() as network:
        control = RunningControl(
            network, tmp_path / "control", clock, listen=Address("127.0.0.1", 0), operators=Address("127.0.0.1", 0)
        )
        await control.start(nursery)
        access = ControlAccess(f"https://{control.address}", trust_bundle=control.authority.bundle.pem)
        settings = AgentSettings(
            control=access, kubernetes_token=tmp_path / "none", state=tmp_path / "state", socket=tmp_path / "a.sock"
        )
        with pytest.RaisesGroup(pytest.RaisesExc(StartError, match="--kubernetes-token .*none cannot be read")):
            await AgentProgram(settings).run(ProcessDependencies(network, timers, Random(1), clock))
        nursery.cancel_scope.cancel()
