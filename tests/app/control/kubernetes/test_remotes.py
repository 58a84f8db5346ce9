"""Clusters that join and leave while a control plane runs. What two real API servers have answered is played again.

Their pods have one name and one address, as in networks that know nothing of each other (``two_clusters.json``, trimmed).
"""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.analysis.analyzers.registry import analyze
from meshd.app.control.kubernetes.remotes import RemoteClusters, SourceMetrics, Sources, source_name
from meshd.app.kubeconfig import KubeAccess
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.documents.merge import MergeResult
from meshd.config.documents.source import REGISTRY_RANK, Source
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.sources.files import inline
from meshd.control.sources.gateway_dns import GatewayNames
from meshd.control.sources.kubernetes.kinds import REMOTE_CLUSTER_KINDS
from meshd.control.sources.kubernetes.source import ClusterObjectCache, KubernetesSource
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.supervisor import State, Supervisor
from meshd.net.address import Address
from meshd.net.clients.service import Service
from meshd.net.http.abc import ServerStream
from meshd.net.http.headers import ResponseHead
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.telemetry.metrics.prometheus import Registry
from tests.support.builders.compiled import endpoints
from tests.support.builders.documents import documents
from tests.support.fakes.backends import FakeUpstream, Received, answer
from tests.support.fakes.services import client_context

RECORDED: dict[str, Any] = json.loads(Path(__file__).with_name("two_clusters.json").read_text(encoding="utf-8"))
SERVERS = {"east": Address("10.0.0.1", 6443), "west": Address("10.0.0.2", 6443)}
SECRETS = "/api/v1/secrets"
WEB = "outbound|80||web.default.svc.cluster.local"
GATEWAY = ("10.77.2.9", 15443)
WEST = source_name("west")


class Server:
    """Answers as the real one did, and tells of changes of Secrets."""

    def __init__(self, name: str) -> None:
        self.answers = {path: json.dumps(value).encode() for path, value in RECORDED[name].items()}
        self.changes: list[bytes] = []
        self.changed = trio.Event()
        self.upstream = FakeUpstream(behaviour=self.behave)

    async def behave(self, stream: ServerStream, received: Received) -> None:
        path, _, query = received.target.decode().partition("?")
        if "watch=1" not in query:
            body = self.answers.get(path, b"{}")
            await answer(200 if path in self.answers else 404, body)(stream, received)
            return
        await stream.respond(ResponseHead(200, length=None), end=False)
        while path == SECRETS:
            await self.changed.wait()
            self.changed = trio.Event()
            await stream.send(b"".join(self.changes))
        await trio.sleep_forever()

    def tell(self, event: str, secret: dict[str, Any]) -> None:
        """A Secret is different."""
        self.changes = [json.dumps({"type": event, "object": secret}).encode() + b"\n"]
        self.changed.set()


def secret(**changes: Any) -> dict[str, Any]:
    """That of the west, as the east had it, maybe with another user in its kubeconfig."""
    found: dict[str, Any] = json.loads(json.dumps(RECORDED["east"][SECRETS]["items"][0]))
    if changes:
        user = {"name": "u", "user": changes}
        config = {"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}]}
        config |= {"clusters": [{"name": "c", "cluster": {"server": "https://10.0.0.2:6443"}}], "users": [user]}
        found["data"]["west"] = base64.b64encode(json.dumps(config).encode()).decode()
        found["metadata"]["resourceVersion"] = f"900{len(str(changes))}"
    return found


@attrs.define(eq=False)
class EastControl:
    """A control plane in the east, as far as sources matter."""

    servers: dict[str, Server]
    supervisor: Supervisor
    merged: list[MergeResult]
    network: MemoryNetwork

    def seen(self, cluster: str = "") -> list[tuple[str, int]]:
        """Where a proxy of a cluster calls ``web``."""
        labels = {"topology.istio.io/cluster": cluster} if cluster else {}
        mesh = Mesh.of(self.merged[-1].documents, home="east")
        snapshot = compile_snapshot(mesh, ProxyAttributes(labels=tuple(labels.items())))
        return [(each.host, each.port) for each in endpoints(snapshot, WEB)]


@pytest.fixture
async def control(nursery: trio.Nursery, tmp_path: Path) -> EastControl:
    return await start(nursery, tmp_path)


async def start(nursery: trio.Nursery, state: Path, *running: str) -> EastControl:
    """A control plane that keeps what it needs in a directory; ``running``: whose API servers answer; all if none is named."""
    network = MemoryNetwork()
    servers = {name: Server(name) for name in SERVERS}
    for name in running or SERVERS:
        await nursery.start(servers[name].upstream.run, network, SERVERS[name])
    deps = client_context(nursery, network)

    def make(name: str, access: Callable[[], KubeAccess]) -> Source:
        def service() -> Service:
            return Service(f"the API server of {name}", access().server.replace("https", "http"))

        memory = ClusterObjectCache(state / name, deps.wall_clock, inline)
        cluster = {
            "watched": REMOTE_CLUSTER_KINDS,
            "rank": REGISTRY_RANK,
            "mark": name,
            "cluster": name,
            "memory": memory,
        }
        return KubernetesSource(service, deps, name=source_name(name), **cluster)

    store = KubernetesSource(lambda: Service("the API server", f"http://{SERVERS['east']}"), deps)
    merged: list[MergeResult] = []
    ingest = SourceMerger(lambda found, _: merged.append(found), required=(store.name,))
    names = {"east.example": ("10.77.1.9",), "west.example": ("10.77.2.9",)}

    def accept(incoming):
        clusters.accept(incoming)

    supervisor = Supervisor([store], accept, wall_clock=time.time, rng=Random(2))
    sources = Sources(store.name, ingest, supervisor, SourceMetrics(Registry(), supervisor))
    clusters = RemoteClusters("east", make, GatewayNames(StaticResolver(names)), sources, lambda _name: None)
    nursery.start_soon(ingest.run)
    nursery.start_soon(supervisor.run)
    return EastControl(servers, supervisor, merged, network)


@pytest.mark.slow
async def test_a_start_waits_for_all_clusters_and_makes_one_mesh_of_them(
    control: EastControl, autojump_clock: MockClock
) -> None:
    await trio.sleep(1)
    assert len(control.merged) == 1, "proxies would lose the west's endpoints whenever the control plane starts"
    own = ("10.0.0.7", 9080)
    assert control.seen() == control.seen("east") == [own, GATEWAY]
    assert control.seen("west") == [own, ("10.77.1.9", 15443)]


@pytest.mark.slow
async def test_a_cluster_leaves_with_its_secret_and_comes_back(control: EastControl, autojump_clock: MockClock) -> None:
    await trio.sleep(1)
    control.servers["east"].tell("DELETED", secret())
    await trio.sleep(1)
    assert control.seen() == [("10.0.0.7", 9080)]
    assert list(control.supervisor.status) == ["kubernetes"]
    control.servers["east"].tell("ADDED", secret())
    await trio.sleep(1)
    assert control.seen() == [("10.0.0.7", 9080), GATEWAY]


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(
    ("user", "why"),
    [
        ({"exec": {"command": "aws"}}, "exec: exec credential plugins are not supported"),
        ({"auth-provider": {"name": "gcp"}}, "auth-provider: auth-providers are not supported"),
        ({"tokenFile": "/etc/passwd"}, "tokenFile: a kubeconfig of another cluster cannot name files"),
    ],
)
async def test_an_access_that_cannot_be_used_is_told_and_takes_nothing_away(
    control: EastControl, autojump_clock: MockClock, user: dict[str, Any], why: str
) -> None:
    await trio.sleep(1)
    control.servers["east"].tell("MODIFIED", secret(**user))
    await trio.sleep(1)
    status = control.supervisor.status[WEST]
    assert status.state is State.FAILING
    assert f"Secret istio-system/istio-remote-secret-west, kubeconfig of west: {why}" in status.problem
    assert control.seen() == [("10.0.0.7", 9080), GATEWAY]
    control.servers["east"].tell("MODIFIED", secret(token="another"))
    await trio.sleep(1)
    assert control.supervisor.status[WEST].state is State.WORKING


@pytest.mark.slow
async def test_a_silent_cluster_keeps_what_it_had_and_holds_nobody_up(
    control: EastControl, autojump_clock: MockClock
) -> None:
    await trio.sleep(1)
    control.servers["west"].upstream.stop()
    await trio.sleep(30)
    assert control.supervisor.status[WEST].state is State.FAILING
    (finding,) = control.supervisor.findings
    assert "did not respond" in finding.message
    assert finding.message.endswith("its last 7 resources stay active")
    assert control.seen() == [("10.0.0.7", 9080), GATEWAY]


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("delay", [0, 0.3])
async def test_some_clouds_give_gateways_nothing_but_names(
    control: EastControl, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, delay: float
) -> None:
    resolve = StaticResolver.resolve

    async def resolve_slowly(resolver: StaticResolver, name: str) -> tuple[str, ...]:
        await trio.sleep(delay if name.endswith(".example") else 0)
        return await resolve(resolver, name)

    monkeypatch.setattr(StaticResolver, "resolve", resolve_slowly)
    for name, server in control.servers.items():
        text = server.answers["/api/v1/services"].decode()
        address = {"east": "10.77.1.9", "west": "10.77.2.9"}[name]
        server.answers["/api/v1/services"] = text.replace(
            f'"ip": "{address}"', f'"hostname": "{name}.example"'
        ).encode()
    await trio.sleep(2)
    assert len(control.merged) == 1, "without the addresses the west would be called directly"
    assert control.seen() == [("10.0.0.7", 9080), GATEWAY]


@pytest.mark.slow
async def test_a_start_without_a_cluster_goes_on_with_what_that_had(
    nursery: trio.Nursery, tmp_path: Path, autojump_clock: MockClock
) -> None:
    await start(nursery, tmp_path)
    await trio.sleep(10)
    control = await start(nursery, tmp_path, "east")
    await trio.sleep(20)
    assert control.seen() == [("10.0.0.7", 9080), GATEWAY]
    assert len(control.merged) == 1, "nobody was told to forget the west"
    status = control.supervisor.status[WEST]
    assert (status.state, status.objects) == (State.FAILING, 7)
    west = control.servers["west"]
    west.answers["/apis/discovery.k8s.io/v1/endpointslices"] = b'{"metadata": {"resourceVersion": "9"}, "items": []}'
    await nursery.start(west.upstream.run, control.network, SERVERS["west"])
    await trio.sleep(6)
    assert control.seen() == [("10.0.0.7", 9080)]


@pytest.mark.slow
async def test_machines_of_another_cluster_serve_its_services(
    nursery: trio.Nursery, tmp_path: Path, autojump_clock: MockClock
) -> None:
    control = await start(nursery, tmp_path, "east")
    answers = control.servers["west"].answers
    groups = json.loads(answers["/apis"])
    groups["groups"].append({"name": "networking.istio.io", "versions": [{"version": "v1"}]})
    machine = {"metadata": {"name": "vm", "namespace": "default", "uid": "vm", "resourceVersion": "7"}}
    machine["spec"] = {"address": "10.0.0.8", "serviceAccount": "web", "labels": {"app": "web"}}  # type: ignore[assignment]
    verbs = {"name": "workloadentries", "kind": "WorkloadEntry", "verbs": ["list", "watch"]}
    answers["/apis"] = json.dumps(groups).encode()
    answers["/apis/networking.istio.io/v1"] = json.dumps({"resources": [verbs]}).encode()
    listed = {"metadata": {"resourceVersion": "7"}, "items": [machine]}
    answers["/apis/networking.istio.io/v1/workloadentries"] = json.dumps(listed).encode()
    await nursery.start(control.servers["west"].upstream.run, control.network, SERVERS["west"])
    await trio.sleep(12)
    assert control.seen("west") == [("10.0.0.7", 9080), ("10.0.0.8", 9080), ("10.77.1.9", 15443)]
    assert control.seen() == [("10.0.0.7", 9080), GATEWAY]


def test_the_own_cluster_may_be_named_in_networks() -> None:
    message = "{networks: {n: {endpoints: [{fromRegistry: east}, {fromRegistry: mars}]}}}"
    text = f"{{apiVersion: v1, kind: ConfigMap, metadata: {{name: istio, namespace: istio-system}}, data: {{meshNetworks: {json.dumps(message)}}}}}"
    found = [each for each in analyze(documents(text)) if each.code == "IST0126"]
    clusters = RemoteClusters(
        "east", lambda *_: pytest.fail("nobody joins"), GatewayNames(StaticResolver()), None, None
    )
    assert [each.message.split()[0] for each in found] == ['"east"', '"mars"']
    assert [each.message.split()[0] for each in filter(clusters.is_relevant, found)] == ['"mars"']
