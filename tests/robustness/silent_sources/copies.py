"""Each copy of remote state with a fake of its source. The source has a version, and the copy shows which one it has."""

from __future__ import annotations

import json
import shutil
from base64 import b64decode, b64encode
from contextlib import suppress
from types import SimpleNamespace

import attrs
import trio

from meshd.agent.node import NodeAgent
from meshd.agent.settings import AgentConfig, AgentDependencies
from meshd.app.control.kubernetes.state import LIMITS as SECRET_LIMITS
from meshd.app.control.replication import LIMITS as ETCD_LIMITS
from meshd.certs.spiffe.bundle import write_bundle
from meshd.certs.x509.crypto import LocalKeyMaker
from meshd.config.kinds.mesh.config import CertificateData
from meshd.control.ca.federation import FederatedDomains
from meshd.control.ca.signing import upstream
from meshd.control.ca.signing.vault import Login, VaultSettings
from meshd.control.replicas.kubernetes.client import SecretClient
from meshd.control.replicas.state import NoEncryption, StateFiles, StateStore
from meshd.control.replicas.sync import StateCopy, initialize_copy
from meshd.control.replicas.transactions import Replica
from meshd.control.sources.consul import ConsulSource
from meshd.control.sources.kubernetes.client import ApiServer as KubernetesClient
from meshd.control.sources.kubernetes.source import KubernetesSource
from meshd.control.sources.nomad import NomadSource
from meshd.control.sources.supervisor import State, Supervisor
from meshd.control.store.changes import ConfigurationHistory
from meshd.control.store.etcd import EtcdStore, pack_head
from meshd.control.store.plan import digest_of
from meshd.net.address import Address
from meshd.net.clients.etcd import EtcdClient
from meshd.net.clients.http import ServiceClient
from meshd.net.clients.redis import RedisClient
from meshd.net.clients.resp import RedisServer
from meshd.net.clients.service import Service, ServiceError, Trust
from meshd.net.http.headers import ResponseHead
from meshd.policy.jwt.jwks import KeySource
from meshd.policy.lists import loader
from meshd.protocol.snapshot.filters import AccessList, AccessLists
from meshd.proxy.tasks import BackgroundTasks
from meshd.telemetry.metrics.prometheus import Registry
from tests.robustness.silent_sources.network import PORT, SERVERS, SourceNetwork
from tests.support.builders.pki import DAY, make_ca
from tests.support.builders.snapshots import forward, gateway, route
from tests.support.builders.tokens import Signer
from tests.support.fakes.authorities import FakeVault
from tests.support.fakes.backends import answer, read_body
from tests.support.fakes.etcd import EtcdCluster, FakeClient
from tests.support.fakes.kubernetes import ApiServer
from tests.support.fakes.objects import FakeCluster
from tests.support.fakes.redis import fake_redis
from tests.support.fakes.registries import Consul, Nomad
from tests.support.mesh.control import RunningControl, make_agent, mark_of, snapshot, workload_identity
from tests.support.mesh.engine import RunningProxy

URL = f"http://source:{PORT}"
REFRESH = 20.0


class Copy:
    """The interface of all copies."""

    row = ""
    """The first cell of its row in the manual."""
    interval = 0.0
    """The time between two loads; 0 for a watch."""
    timeout = 15.0
    """The time in which a silent source is replaced or reported."""

    def __init__(self, sources: SourceNetwork) -> None:
        self.sources = sources
        self.source_version = 0

    async def start(self) -> None:
        """Start the servers and the client."""
        raise NotImplementedError

    def change(self) -> None:
        """Give the source its next version."""
        self.source_version += 1

    async def read_version(self) -> int:
        """The version in force; 0 for none."""
        raise NotImplementedError

    async def is_current(self) -> bool:
        return await self.read_version() == self.source_version

    async def is_reported(self) -> bool:
        """Whether a failure of the source is reported."""
        raise NotImplementedError


class SourceCopy(Copy):
    """A source of the control plane. Each version adds one resource of ``kind``."""

    kind = "WorkloadEntry"

    def supervise(self, source) -> None:
        self.sets = []
        self.supervisor = Supervisor(
            [source], self.sets.append, wall_clock=self.sources.clock, rng=self.sources.context.rng
        )
        self.sources.nursery.start_soon(self.supervisor.run)

    async def read_version(self) -> int:
        entries = self.sets[-1].entries if self.sets else ()
        return sum(each.document is not None and each.document.kind == self.kind for each in entries)

    async def is_reported(self) -> bool:
        (status,) = self.supervisor.status.values()
        return status.state is State.FAILING


class EtcdGateway:
    """Ranges and watches of etcd's JSON API. ``test_replicas_etcd.py`` runs the same client with a real etcd."""

    def __init__(self) -> None:
        self.history: list[tuple[bytes, bytes | None]] = [(b"", None)]
        """The change of each revision."""
        self.leaderless: set[str] = set()
        self._changed = trio.Event()

    def put(self, key: str, value: bytes | None) -> None:
        self.history.append((key.encode(), value))
        self._changed.set()
        self._changed = trio.Event()

    def _changes(self, request, start: int, end: int):
        low = b64decode(request["key"])
        high = b64decode(request.get("range_end", "")) or low + b"\0"
        for revision, (key, value) in list(enumerate(self.history, 1))[start:end]:
            if low <= key < high:
                item = {"key": b64encode(key).decode(), "mod_revision": str(revision)}
                yield item if value is None else item | {"value": b64encode(value).decode()}

    async def behave(self, stream, received) -> None:
        await read_body(stream, received)
        request = json.loads(received.body)
        if received.server.decode() in self.leaderless:
            await answer(503, b'{"message": "etcdserver: no leader"}')(stream, received)
        elif "create_request" in request:
            await stream.respond(ResponseHead(200, length=None), end=False)
            await self._watch(stream, request["create_request"], received.server.decode())
        else:
            newest = {each["key"]: each for each in self._changes(request, 0, int(request.get("revision", 10**6)))}
            items = [each for each in newest.values() if "value" in each]
            least = int(request.get("min_mod_revision", 0))
            shown = [] if request.get("count_only") else [each for each in items if int(each["mod_revision"]) >= least]
            response = {"header": {"revision": str(len(self.history))}, "count": str(len(items)), "kvs": shown}
            await answer(200, json.dumps(response).encode())(stream, received)

    async def _watch(self, stream, request, host: str) -> None:
        start = int(request["start_revision"]) - 1
        while host in self.leaderless or not (changes := list(self._changes(request, start, len(self.history)))):
            await self._changed.wait()
        events = [{"kv": each} if "value" in each else {"kv": each, "type": "DELETE"} for each in changes]
        await stream.send(json.dumps({"result": {"events": events}}).encode() + b"\n", end=True)


class EtcdMembers(SourceCopy):
    row = "resources in etcd"
    kind = "Namespace"
    hosts = ("first", "second")

    async def start(self) -> None:
        self.etcd = EtcdGateway()
        await self.sources.serve(self.etcd.behave)
        self.supervise(EtcdStore(self.connect, "meshd/", self.sources.clock))

    def connect(self) -> EtcdClient:
        services = [Service(f"etcd at {host}", f"http://{host}:{PORT}/v3/") for host in self.hosts]
        return EtcdClient(services, None, self.sources.context)

    def change(self) -> None:
        super().change()
        document = "{{apiVersion: v1, kind: Namespace, metadata: {{name: n{}}}}}"
        text = "\n---\n".join(map(document.format, range(self.source_version))).encode()
        self.etcd.put(f"meshd/texts/{digest_of(text)}", text)
        self.etcd.put("meshd/head", pack_head(ConfigurationHistory(digests={"all.yaml": digest_of(text)})))


class EtcdName(EtcdMembers):
    hosts = ("source",)


class Kubernetes(SourceCopy):
    row = "resources in Kubernetes"
    kind = "VirtualService"
    alpn = ("h2", "http/1.1")

    async def start(self) -> None:
        self.server = ApiServer(self.sources.network, self.sources.nursery)
        self.upstreams = await self.sources.serve(self.server.behave, alpn=self.alpn)
        service = Service("the API server", f"https://source:{PORT}", trust=Trust(self.sources.roots))
        self.supervise(KubernetesSource(lambda: service, self.sources.context))

    def change(self) -> None:
        super().change()
        self.server.put(self.kind, f"n{self.source_version}")


class KubernetesWithoutHttp2(Kubernetes):
    alpn = ("http/1.1",)


class ConsulCatalog(SourceCopy):
    row = "services in Consul"

    async def start(self) -> None:
        self.consul = Consul(self.sources.network, self.sources.nursery)
        await self.sources.serve(self.consul._behave)
        self.supervise(ConsulSource("consul://", lambda: Service("Consul", URL), self.sources.context))

    def change(self) -> None:
        super().change()
        self.consul.put("web", self.source_version)


class NomadRegistry(SourceCopy):
    row = "services in Nomad"

    async def start(self) -> None:
        self.nomad = Nomad()
        self.nomad.checks = {}
        await self.sources.serve(self.nomad._behave)
        self.supervise(NomadSource("nomad://", lambda: Service("Nomad", URL), self.sources.context))

    def change(self) -> None:
        super().change()
        self.nomad.register(**dict.fromkeys("abcdef"[: self.source_version], "success"))


class ControlPlanes(Copy):
    row = "configuration of a proxy"
    hosts = ("first", "second")

    async def start_controls(self, create_token) -> str:
        """Start two control planes with the same CA, and return a join token."""
        sources, self.controls, token = self.sources, [], ""
        for host in SERVERS:
            state = sources.directory / host
            if self.controls:
                shutil.copytree(self.controls[0].state, state)
            addresses = {"listen": Address(host, PORT), "operators": Address(host, PORT + 1)}
            control = RunningControl(sources.network, state, sources.clock, **addresses)
            await control.start(sources.nursery)
            token = token or create_token(control)
            self.controls.append(control)
        return token

    async def start(self) -> None:
        sources, self.token = self.sources, await self.start_controls(RunningControl.token)
        first, *others = (Address(host, PORT) for host in self.hosts)
        trust = self.controls[0].authority.bundle.pem
        # With this name, the proxy begins at the first control plane.
        options = {"control": first, "others": tuple(others), "node": "reviews-4"}
        self.proxy = make_agent(sources.network, sources.clock, token=self.token, trust_bundle=trust, **options)
        self.proxy.agent._deps.resolver.names = sources.resolver.names
        sources.nursery.start_soon(self.proxy.run)

    def change(self) -> None:
        super().change()
        for control in self.controls:
            control.publish(reviews=snapshot(str(self.source_version)))

    async def read_version(self) -> int:
        return int(mark_of(self.proxy.applied[-1])) if self.proxy.applied else 0

    async def is_reported(self) -> bool:
        return bool(self.proxy.agent.status.problem)


class ControlPlaneName(ControlPlanes):
    hosts = ("source",)


class NodeIdentities(ControlPlanes):
    """Each version adds one identity."""

    row = "identities from the node agent"

    async def start(self) -> None:
        sources = self.sources
        token = await self.start_controls(lambda control: control.tokens.create("", "", node="web-1")[1])
        trust = self.controls[0].authority.bundle.pem
        # Without a name, the agent begins at the first control plane.
        config = AgentConfig(
            Address("first", PORT), "", others=(Address("second", PORT),), token=token, trust_bundle=trust
        )
        self.agent = NodeAgent(
            config,
            AgentDependencies(sources.network, sources.resolver, sources.context.rng, LocalKeyMaker(), sources.clock),
        )
        sources.nursery.start_soon(self.agent.run)

    def change(self) -> None:
        self.source_version += 1
        for control in self.controls:
            control.publish_identities(*(workload_identity(f"n{number}") for number in range(self.source_version)))

    async def read_version(self) -> int:
        return len(self.agent.snapshot.identities)

    async def is_reported(self) -> bool:
        return bool(self.agent._contact.problem)


class SharedState(Copy):
    """The state directory of a control plane. Another one, which has no faults, adds a file for each version."""

    async def connect(self):
        """Start the servers, and return the clients of this control plane and of the other one."""
        raise NotImplementedError

    async def start(self) -> None:
        self.replica, self.other = [await self._open(*each) for each in zip("ab", await self.connect(), strict=True)]
        self.sources.nursery.start_soon(self.replica.run)
        # A fault must not begin at the moment of a regular read, whose address is already resolved.
        await trio.sleep(1.1)

    async def _open(self, name: str, client) -> Replica:
        state = self.sources.directory / name
        state.mkdir(mode=0o700)
        store = StateStore(client, "state/", NoEncryption())
        copy = StateCopy(StateFiles(state), store, state / "audit.log", self.sources.clock, None)
        await initialize_copy(copy, lambda: None)
        return Replica(copy)

    def change(self) -> None:
        super().change()
        self.sources.nursery.start_soon(self._write, f"tokens/n{self.source_version}")

    async def _write(self, name: str) -> None:
        await self.other.copy.catch_up()
        assert await self.other.copy.store.write({name: b"{}"}, b"", 0.0)

    async def read_version(self) -> int:
        return len(list(self.replica.copy.folder.state.glob("tokens/n*")))

    async def is_reported(self) -> bool:
        return bool(self.replica.problem)


class StateInEtcd(SharedState):
    row = "shared state in etcd"

    async def connect(self):
        cluster = EtcdCluster([])
        await self.sources.serve(cluster.behave)
        services = [Service(host, f"http://{host}:{PORT}/v3/", limits=ETCD_LIMITS) for host in ("first", "second")]
        return EtcdClient(services, None, self.sources.context), FakeClient(cluster.data)


class StateInSecrets(SharedState):
    row = "shared state in Secrets"

    async def connect(self):
        secrets = FakeCluster()
        await self.sources.serve(secrets.behave, alpn=("http/1.1",))
        trust = Trust(self.sources.roots)
        service = Service("the API server", f"https://source:{PORT}", trust=trust, limits=SECRET_LIMITS)
        server = KubernetesClient(lambda: service, self.sources.context)
        return SecretClient(server, "default", "state", "a"), SecretClient(secrets, "default", "state", "b")


class Redis(Copy):
    row = "parts of shared limits"

    async def start(self) -> None:
        async def respond(connection, _command) -> None:
            await connection.send(b":%d\r\n" % self.source_version)

        for host in SERVERS:
            await self.sources.nursery.start(fake_redis(respond).run, self.sources.network, Address(host, PORT))
        self.client, self.version = RedisClient(RedisServer("source", PORT), self.sources.context), 0
        self.client.ensure_running(self.sources.nursery.start_soon)

    async def read_version(self) -> int:
        with suppress(ServiceError):
            (self.version,) = await self.client.execute(("GET", "version"), within=0.1)
        return self.version

    async def is_reported(self) -> bool:
        await self.read_version()
        return bool(self.client.problem)


class KeySet(Copy):
    row = "keys of a token issuer"
    interval = REFRESH

    async def start(self) -> None:
        async def respond(stream, received) -> None:
            await answer(200, Signer(kid=str(self.source_version)).jwks.encode())(stream, received)

        await self.sources.serve(respond)
        self.registry = Registry()
        deps = SimpleNamespace(**attrs.asdict(self.sources.context, recurse=False), copies="", tasks=BackgroundTasks())
        self.sources.nursery.start_soon(deps.tasks.run)
        self.keys = KeySource("issuer", URL, deps, self.registry, refresh=REFRESH)

    async def read_version(self) -> int:
        await self.keys.refresh_if_due(5.0)
        await self.keys.wait_for("", "ES256", 5.0)
        return int(self.keys.keys[0].id) if self.keys.keys else 0

    async def is_reported(self) -> bool:
        await self.read_version()
        return b'outcome="failed"} 0' not in b"".join(self.registry.render())


class ListAtUrl(Copy):
    row = "list of an AccessList"
    interval = REFRESH * (1 + loader.REFRESH_JITTER)
    timeout = loader.LIMITS.total + loader.RETRY_BACKOFF.first

    async def start(self) -> None:
        async def respond(stream, received) -> None:
            lines = [f"10.1.{number}.1" for number in range(self.source_version)]
            await answer(200, "\n".join(lines).encode())(stream, received)

        sources = self.sources
        await sources.serve(respond)
        lists = AccessLists((AccessList(resource="AccessList default/blocked", url=URL, refresh=REFRESH),))
        config = gateway(route(forward("a")), endpoints={"a": []}, filters=(lists,))
        self.proxy = await RunningProxy.start(
            sources.nursery, config, network=sources.network, resolver=sources.resolver
        )

    def _metric(self, part: str) -> int:
        return sum(int(line.split()[-1]) for line in self.proxy.metrics().splitlines() if part in line)

    async def read_version(self) -> int:
        return self._metric("meshd_list_entries{")

    async def is_reported(self) -> bool:
        return self._metric('outcome="failed"') > 0


class FederatedBundle(Copy):
    row = "roots of another trust domain"
    interval = REFRESH
    timeout = 30.0

    async def start(self) -> None:
        self.roots = []

        async def respond(stream, received) -> None:
            await answer(200, write_bundle(self.roots, len(self.roots), refresh=REFRESH))(stream, received)

        await self.sources.serve(respond, alpn=("http/1.1",))
        self.restart()

    def restart(self) -> None:
        async def fetch(endpoint) -> bytes:
            service = Service("the endpoint", endpoint.url, trust=Trust(self.sources.roots))
            return (await ServiceClient(service, self.sources.context).request("GET")).body

        self.trusted = []
        self.domains = FederatedDomains(
            self.sources.directory / "domains", "cluster.local", {}, fetch, self.trusted.append
        )
        self.domains.adopt((CertificateData(spiffeBundleUrl=f"https://source:{PORT}", trustDomains=("other",)),))
        self.sources.nursery.start_soon(self.domains.run)

    def change(self) -> None:
        super().change()
        self.roots.append(make_ca(f"root {self.source_version}").pem)

    async def read_version(self) -> int:
        return self.trusted[-1].foreign.count("BEGIN") if self.trusted else 0

    async def is_reported(self) -> bool:
        return bool(self.domains.findings)


class VaultIntermediate(Copy):
    """A change is an operator's request for a new intermediate."""

    row = "intermediate CA from Vault"
    interval = upstream.CHECK_INTERVAL

    async def start(self) -> None:
        sources = self.sources
        await sources.serve(FakeVault(sources.clock).behave)
        self.vault = upstream.Vault(VaultSettings(URL, login=Login(token="hvs.given")), sources.context)
        self.file, self.seen = upstream.UpstreamCa(sources.directory, "vault", URL), set()
        renewal = upstream.Renewal(
            self.vault, sources.directory, "cluster.local", sources.clock, rng=sources.context.rng, ttl=DAY
        )
        sources.nursery.start_soon(renewal.run)

    def change(self) -> None:
        super().change()
        self.file.request_renewal()

    async def read_version(self) -> int:
        if self.file.stamp():
            self.seen.add(self.file.read().certificate_pem)
        return len(self.seen)

    async def is_reported(self) -> bool:
        return bool(await self.vault.probe())


COPIES = (
    EtcdMembers,
    EtcdName,
    Kubernetes,
    KubernetesWithoutHttp2,
    ConsulCatalog,
    NomadRegistry,
    ControlPlanes,
    ControlPlaneName,
    NodeIdentities,
    StateInEtcd,
    StateInSecrets,
    Redis,
    KeySet,
    ListAtUrl,
    FederatedBundle,
    VaultIntermediate,
)


async def start_copy(kind: type[Copy], sources: SourceNetwork) -> Copy:
    """A copy that has the first version, from the first server."""
    copy = kind(sources)
    await copy.start()
    copy.change()
    await copy.read_version()
    await trio.sleep(5)
    assert await copy.is_current()
    assert not await copy.is_reported()
    return copy
