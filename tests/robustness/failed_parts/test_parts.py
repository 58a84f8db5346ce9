"""``meshd check`` and its metrics name each part of a mesh within 30 seconds, if the part is dead, hangs or is cut off.

``COVERAGE`` lists every check with the parts for which it stands, so that a new check needs a decision here.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from meshd.app.control.settings import RegistryUrl
from meshd.control.ca.signing.vault import Login, VaultSettings
from meshd.control.health import capture
from meshd.protocol.messages.health import Check
from tests.robustness.failed_parts.mesh import (
    API_PORT,
    FAULTS,
    Part,
    open_failing_mesh,
    part_of,
    start_dependencies,
    start_etcd,
    write_kubeconfig,
)
from tests.support.fakes.authorities import FakeVault
from tests.support.fakes.kubernetes import ApiServer
from tests.support.fakes.registries import Consul, Nomad

pytestmark = pytest.mark.slow
each_fault = pytest.mark.parametrize("fault", FAULTS)

COVERAGE = {
    Check.CONTROL_PLANES: "here: with etcd, with a shared directory, and with nothing shared",
    Check.ETCD_MEMBERS: "here, also a member that --store does not name",
    Check.STORE: "here: etcd and the API server. A directory is no process: tests/control/sources/test_files.py",
    Check.SHARED_STATE: "here",
    Check.REGISTRIES: "here: Consul, Nomad and another cluster",
    Check.SIGNER: "here",
    Check.PROCESSES: "no part, but bugs: tests/robustness/test_owners.py",
    Check.PROXIES: "here: sidecars, gateways and node agents. Workers and Envoy need processes: tests/app/workers/",
    Check.DEPENDENCIES: (
        "here: Redis, authorizers, rate limit services, key sets and collectors. Except for Redis, only requests show an"
        " outage. Nothing is lost before a request needs the service, and the first one that does is counted"
    ),
    Check.NODE_CAPTURE: (
        "here: a pod of meshd-node that is dead or missing. Nothing is lost if it is cut off: it needs the network only for Events."
        " If it hangs, its probes make it unready and restart it: tests/kubernetes/test_release.py"
    ),
    Check.CONTAINERS: (
        "the reports of Docker's agents: tests/features/docker/test_api.py. The agent itself is a node agent, and"
        " tests/docker/test_release.py kills one"
    ),
    Check.ROOTS: "here",
    Check.TRUST_DOMAINS: "nothing is lost before the next refresh, whose failure is reported: the last roots stay in force",
    Check.SERVED_CERTIFICATES: (
        "test_serving.py and test_gateways.py. Nothing is lost without an ACME authority until a certificate is near its end"
    ),
    Check.REQUESTS: "DNS and applications fail together with their requests: tests/control/health/test_checker.py",
    Check.ROLLOUTS: "the stable version and the disk: tests/features/rollouts/releases/test_rollouts.py",
    Check.NOTIFICATIONS: "only a message shows an outage of the receiver: tests/control/health/notifications/",
    Check.WEBHOOKS: "they need only the API server, which is the store",
    **dict.fromkeys(
        (Check.CA, Check.STATE_DIRECTORY, Check.CONSOLE, Check.CONFIGURATION), "files and settings: no process"
    ),
}


def test_each_check_has_its_parts() -> None:
    assert set(COVERAGE) == set(Check)


@each_fault
@pytest.mark.sample(1)
async def test_etcd_and_its_control_planes(fault, tmp_path, monkeypatch, autojump_clock) -> None:
    async with open_failing_mesh(tmp_path) as mesh:
        _, members, settings = start_etcd(mesh, monkeypatch)
        first = await mesh.control("a", **settings)
        await mesh.sidecar("web")
        # No proxy has the address of this one.
        second = part_of(await mesh.control("b", **settings))
        await mesh.stay_green(5)
        async with mesh.fail(fault, second, members[0]):
            await mesh.expect_named(first, second, members[0])
            assert await first.failed_checks() == {"control_planes", "etcd_members"}, "nothing else is blamed"
        await mesh.expect_recovery()
        async with mesh.fail(fault, *members):
            users = (Part(None, "", check, "etcd") for check in ("store", "shared_state"))
            await mesh.expect_named(first, *members, *users)
            assert "control_planes" not in await first.failed_checks()
        await mesh.expect_recovery()


@each_fault
@pytest.mark.sample(1)
async def test_control_planes_that_share_nothing_and_their_proxies(fault, tmp_path, autojump_clock) -> None:
    async with open_failing_mesh(tmp_path) as mesh:
        first = await mesh.control("a")
        shutil.copytree(first.state / "ca", tmp_path / "b/ca")
        (tmp_path / "b").chmod(0o700)
        second = await mesh.control("b")
        web, gateway, agent = await mesh.sidecar("web"), await mesh.gateway("edge"), mesh.agent("machine-1")
        proxies = (
            Part(web.sidecar, web.ip, "proxies", "web."),
            Part(gateway.proxy, gateway.ip, "proxies", "edge"),
            agent,
        )
        await mesh.stay_green(12)
        for failed, other in ((first, second), (second, first)):
            async with mesh.fail(fault, part := part_of(failed, f"{failed.ip}:{API_PORT}")):
                await mesh.expect_named(other, part)
            await mesh.expect_recovery()
        # A restarted control plane knows a node agent only after its next request.
        await mesh.stay_green(12)
        async with mesh.fail(fault, *proxies):
            await mesh.expect_named(first, *proxies)
            await mesh.expect_named(second, *proxies, after=0)
        await mesh.expect_recovery()


@each_fault
@pytest.mark.sample(1)
async def test_the_servers_of_a_control_plane(fault, tmp_path, autojump_clock) -> None:
    async with open_failing_mesh(tmp_path) as mesh:
        network, nomad, vault = mesh.machines.network, Nomad(), FakeVault(mesh.clocks, mesh.ca)
        nomad.checks = {}
        (tmp_path / "token").write_text("hvs.given")
        servers = {
            "cluster": ("store", 6443, ApiServer(network, mesh.nursery).behave),
            "remote": ("registries", 6443, ApiServer(network, mesh.nursery).behave),
            "consul": ("registries", 8500, Consul(network, mesh.nursery)._behave),
            "nomad": ("registries", 4646, nomad._behave),
            "vault": ("signer", 8200, vault.behave),
        }
        parts = []
        for name, (check, port, behaviour) in servers.items():
            server = mesh.server(name, port, behaviour, tls=port in (6443, 8200))
            parts.append(Part(server, server.ip, check, f"{name}:{port}"))
        registries = {
            "kubernetes": str(write_kubeconfig(mesh, "remote")),
            "consul": "consul:8500",
            "nomad": "nomad:4646",
        }
        control = await mesh.control(
            "a",
            store=Path(f"kubernetes://{write_kubeconfig(mesh, 'cluster')}"),
            registries=tuple(RegistryUrl(*each) for each in registries.items()),
            vault=VaultSettings("https://vault:8200", login=Login(secret=tmp_path / "token"), roots=mesh.roots),
        )
        await mesh.sidecar("web")
        await mesh.stay_green(3)
        async with mesh.fail(fault, *parts):
            await mesh.expect_named(control, *parts)
        await mesh.expect_recovery()


async def test_the_daemon_set_of_the_nodes(tmp_path, monkeypatch, autojump_clock) -> None:
    monkeypatch.setattr(capture, "PENDING_TIMEOUT", 80.0)
    async with open_failing_mesh(tmp_path) as mesh:
        cluster = ApiServer(mesh.machines.network, mesh.nursery)
        mesh.server("cluster", 6443, cluster.behave, tls=True)
        control = await mesh.control("a", store=Path(f"kubernetes://{write_kubeconfig(mesh, 'cluster')}"))
        await mesh.sidecar("web")

        def put_pod(app: str, node: str, ready: str, phase: str = "Running", args=(), **more) -> None:
            name = f"{app}-{node}"
            metadata = {"name": name, "namespace": "system", "uid": name, "labels": {"app": app}, **more}
            cluster.put(
                "Pod",
                name,
                metadata=metadata | {"resourceVersion": str(cluster.version + 1)},
                spec={
                    "nodeName": node,
                    "hostNetwork": True,
                    "serviceAccountName": app,
                    "containers": [{"name": app, "args": list(args)}],
                },
                status={"phase": phase, "conditions": [{"type": "Ready", "status": ready}]},
            )

        for node in ("joining", "updating", "restarting", "crashing", "excluded"):
            put_pod("kube-proxy", node, "True")
        put_pod("meshd-node", "joining", "False", "Pending")
        put_pod("meshd-node", "updating", "False", deletionTimestamp="2026-01-01T00:00:00Z")
        put_pod("kube-proxy", "removed", "False")
        put_pod("meshd-node", "removed", "False")
        put_pod("meshd-node", "restarting", "False")
        put_pod("shop", "restarting", "False", args=["--node-capture=[]"])
        put_pod("batch", "excluded", "False")
        await mesh.stay_green(10)
        put_pod("meshd-node", "restarting", "True")
        await mesh.stay_green(20)
        put_pod("meshd-node", "crashing", "False")
        await mesh.expect_named(control, Part(None, "", "node_capture", "crashing"))
        assert [len(line.details) for line in await control.check()] == [1]
        put_pod("meshd-node", "crashing", "True")
        await mesh.expect_recovery()
        await mesh.expect_named(control, Part(None, "", "node_capture", "joining"), after=25)
        put_pod("meshd-node", "joining", "True")
        await mesh.expect_recovery()
        put_pod("shop", "excluded", "False", args=["--node-capture=[]"])
        await mesh.expect_named(control, Part(None, "", "node_capture", "excluded"))


@each_fault
@pytest.mark.sample(1)
async def test_the_services_that_proxies_call(fault, tmp_path, autojump_clock) -> None:
    async with open_failing_mesh(tmp_path) as mesh:
        parts = await start_dependencies(mesh)
        await mesh.stay_green(12)
        async with mesh.fail(fault, *parts):
            await mesh.expect_named(mesh.controls[0], *parts)
        await mesh.expect_recovery()


async def test_proxies_with_another_root(tmp_path, autojump_clock) -> None:
    async with open_failing_mesh(tmp_path) as mesh:
        control = await mesh.control("a")
        old = await mesh.sidecar("old")
        await control.kill()
        shutil.rmtree(control.state)
        await control.restart()
        await mesh.sidecar("new")
        await mesh.expect_named(control, Part(None, "", "roots", old.ip))
        await old.sidecar.stop()
        await mesh.expect_recovery()
