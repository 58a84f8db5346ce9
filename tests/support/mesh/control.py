"""A control plane and agents in one process, over memory connections on virtual time.

The compiler is a fake: a *mesh* here is a mapping from a service account to a
snapshot, so that tests say exactly what is published to whom.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from random import Random
from types import SimpleNamespace

import attrs
import trio

from meshd.agent.callbacks import ProxyCallbacks
from meshd.agent.runner import Agent
from meshd.agent.settings import AgentConfig, AgentDependencies, AgentLimits, NodeAgentSocket
from meshd.agent.uploader import FetchPage
from meshd.certs.authority import Lifetimes, Subject
from meshd.certs.credentials import Credentials
from meshd.certs.renewal import Rotation
from meshd.certs.tls.contexts import TlsContexts
from meshd.certs.workload_api.server import WorkloadApiServer
from meshd.certs.x509.crypto import LocalKeyMaker
from meshd.config.extensions.workload_identity import ProcessSelectors, WorkloadIdentity
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.resource import NamedResource
from meshd.control.api.context import ApiContext
from meshd.control.api.listener import ApiListener, ServingLimits, make_tls_handshaker
from meshd.control.api.operator.console import OperatorApi
from meshd.control.api.operator.credentials import OperatorAuthenticator, OperatorStore
from meshd.control.api.proxy.nodes import Identities, NodeAgentApi
from meshd.control.api.server import ControlApi
from meshd.control.audit import AuditLog
from meshd.control.ca.attestation import AttestationMethods, NodeAttestation
from meshd.control.ca.authority import Authority, RevocationLists, open_authority
from meshd.control.ca.bundle import BundleEndpoint
from meshd.control.ca.issuer import ControlIdentity, Issuer
from meshd.control.ca.jwt import JwtAuthority
from meshd.control.ca.tokens import TokenStore
from meshd.control.features import FeatureParts
from meshd.control.publisher import Publisher
from meshd.control.quotas.counters import SharedQuotas
from meshd.control.registry.proxies import NodeFile, NodeLimits
from meshd.control.registry.status import deviation_findings
from meshd.errors import ConfigError, ConnectionLost
from meshd.features import FEATURES
from meshd.net.abc import Connection, Network
from meshd.net.access import PortAccess
from meshd.net.address import Address
from meshd.net.http.abc import ServerStream
from meshd.net.http.headers import Headers, ResponseHead
from meshd.net.memory import MemoryNetwork, StaticResolver, memory_pair
from meshd.net.timers import Timers
from meshd.protocol.messages.node import Entry, Selectors
from meshd.protocol.messages.proxy import FORMAT_HEADER, Registration
from meshd.protocol.snapshot.encoder import EncodeMemo, Joined, SnapshotHalf, join
from meshd.protocol.snapshot.formats import FORMAT
from meshd.protocol.snapshot.root import SecretRef, Snapshot
from tests.support.builders.control_parts import OpenGate, fixed_findings, make_api_context, make_nodes
from tests.support.builders.pki import RATINGS, REVIEWS
from tests.support.fakes.workload_api import FakeCaller, FakeKeyring

TRUST_DOMAIN = "cluster.local"
CONTROL = Address("127.0.0.1", 15012)
OPERATORS = Address("127.0.0.1", 15014)
LOCAL_SECRET = "local.a-secret-of-this-machine"

FakeMesh = Mapping[str, Snapshot]
Interfere = Callable[[ServerStream], Awaitable[bool]]
"""Answers a request in the API's stead and gives True, or False to let it through."""
Respond = Callable[[ServerStream], Awaitable[None]]


class WallClock:
    """Wall clock on trio's: starts at the real time."""

    def __init__(self) -> None:
        self._base = time.time() - trio.current_time()
        self.skew = 0.0

    def __call__(self) -> float:
        return self._base + trio.current_time() + self.skew


def compile_fake(mesh: FakeMesh, scope: ProxyAttributes) -> Snapshot:
    found = mesh.get(scope.service_account)
    if found is None:
        raise ConfigError(f"nothing for {scope.service_account}")
    return found


async def _metrics():
    return iter([b"meshd_up 1\n"])


class RunningControl:
    """A control plane's API. ``start`` and ``stop`` act as on a process: only ``state`` remains."""

    def __init__(self, network: Network, state: Path, clock: Callable[[], float], **options: object) -> None:
        self.network, self.state, self.clock, self.options = network, state, clock, options
        self.scope: trio.CancelScope | None = None
        self.starts = 0
        self.interfere: Interfere | None = None
        self.requests: list[tuple[float, str]] = []
        self.identities: Identities | None = ()

    async def _handle(self, stream: ServerStream) -> None:
        self.requests.append((trio.current_time(), stream.request.path.decode()))
        if self.interfere is None or not await self.interfere(stream):
            await self.api.handle(stream)

    async def start(self, nursery: trio.Nursery) -> None:
        get = self.options.get
        self.starts += 1
        self.trust_domain = str(get("trust_domain", TRUST_DOMAIN))
        self.authority: Authority = open_authority(
            self.state,
            self.trust_domain,
            self.clock,
            lifetimes=get("lifetimes", Lifetimes()),  # type: ignore[arg-type]
            plugin=get("plugin"),  # type: ignore[arg-type]
            lists=RevocationLists(self.state / "ca" / "ca-crl.pem", self.clock),
        )
        self.identity = ControlIdentity(self.authority, self.clock, Random(1))
        self.identity.renew()
        self.tokens = TokenStore(self.state / "tokens", self.clock)
        self.operators = OperatorStore(self.state / "operators", self.clock)
        self.audit = AuditLog(self.state / "audit.log", self.clock)
        self.issuer = Issuer(self.authority, self.tokens, self.audit, local_secret=LOCAL_SECRET)
        memo = EncodeMemo(get("gates", ()))  # type: ignore[arg-type]

        def write_for(own: SnapshotHalf, shared: SnapshotHalf | None, scope: ProxyAttributes) -> Joined:
            return join(own, shared, memo, scope.reads)

        self.publisher: Publisher[FakeMesh, ProxyAttributes] = Publisher(
            lambda mesh, scope: (SnapshotHalf(compile_fake(mesh, scope)), None), write_for
        )
        self.nodes = make_nodes(
            self.clock,
            limits=get("node_limits", NodeLimits()),  # type: ignore[arg-type]
            on_scope_gone=self.publisher.forget,
        )
        self.node_file = NodeFile(self.state / "registrations.json", self.nodes)
        self.node_file.load()
        self.counted: list[tuple[str, int]] = []
        self.jwt = JwtAuthority(self.state / "jwt", self.trust_domain, self.clock)
        self.workloads = NodeAgentApi(
            self.authority,
            self.jwt,
            self.audit,
            identities=lambda: self.identities,
            changed=lambda: self.publisher.changed,
            wall_clock=self.clock,
        )
        self.docker, features = None, ()
        if "docker" in FEATURES:
            from meshd.features.docker.api import DockerApi
            from meshd.features.docker.routes import PublishedRoutes

            machine_of = self.workloads.machine_of
            self.docker = DockerApi(
                self.authority,
                self.tokens,
                self.audit,
                machine_of,
                ("docker-*",),
                lambda *_: None,
                None,
                PublishedRoutes(self.publisher),
            )
            features = (FeatureParts(routes=self.docker.routes),)
        joining = NodeAttestation(
            self.issuer,
            self.tokens,
            self.audit,
            self.clock,
            get("methods") or AttestationMethods(),
            agreement=self.authority.agreement,
        )
        published = BundleEndpoint(self.state / "published-bundle.json", self.authority, self.jwt, self.clock)
        given = {
            name: self.options[name]
            for name in ("secrets", "check_secrets", "limits", "calls", "review", "peers")
            if name in self.options
        }
        if explain := get("explain"):
            given["explainer"] = lambda: SimpleNamespace(answer=lambda body, _list_nodes: explain(body))
        parts = make_api_context(
            self.state,
            self.clock,
            authority=self.authority,
            issuer=self.issuer,
            tokens=self.tokens,
            access=OperatorAuthenticator(self.operators, self.issuer.is_local, get("admins", frozenset())),
            nodes=self.nodes,
            publisher=self.publisher,
            epoch=f"epoch{self.starts}",
            audit=self.audit,
            findings=fixed_findings(
                lambda: deviation_findings(self.publisher.deviation(node.scope) for node in self.nodes)
            ),
            count=lambda endpoint, status: self.counted.append((endpoint, status)),
            routes={**joining.routes, **published.routes},
            agents=self.workloads,
            containers=self.docker,
            features=features,
            counters=SharedQuotas(self.state / "quotas.jsonl", self.clock, lambda: get("quotas", ())),
            **given,
        )
        self.api = ControlApi(parts, OpenGate(), None)
        await nursery.start(self._run, parts)

    async def _run(self, parts: ApiContext, task_status: trio.TaskStatus[None]) -> None:
        timers = Timers()
        contexts = TlsContexts(self.identity, wall_clock=self.clock)
        limits = self.options.get("serving", ServingLimits())
        self.listener = ApiListener(
            self._handle,
            timers,
            secure=make_tls_handshaker(contexts, self.trust_domain),
            limits=limits,  # type: ignore[arg-type]
        )
        operators = OperatorApi(
            parts,
            self.api,
            ready=lambda: "",
            metrics=_metrics,
            sources=tuple,
            others=self.options.get("others") or {},
            private=bool(self.options.get("private_console")),
            access=self.options.get("port_access") or PortAccess(),
        )
        plain = ApiListener(operators.handle, timers, for_connection=operators.handler_for)
        with trio.CancelScope() as self.scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(timers.run)
                nursery.start_soon(self.identity.run)
                nursery.start_soon(self.nodes.run)
                nursery.start_soon(self.node_file.run)
                nursery.start_soon(parts.counters.run)
                listening = self.network.listen(self.options.get("listen", CONTROL))  # type: ignore[arg-type]
                self.address = listening.address
                nursery.start_soon(self.listener.serve, listening)
                nursery.start_soon(plain.serve, self.network.listen(self.options.get("operators", OPERATORS)))  # type: ignore[arg-type]
                task_status.started()

    async def stop(self) -> None:
        """As kill -9: connections break, the state directory stays."""
        assert self.scope is not None
        self.scope.cancel()
        await trio.testing.wait_all_tasks_blocked()
        self.audit.close()

    async def restart(self, nursery: trio.Nursery, **options: object) -> None:
        await self.stop()
        self.options |= options
        await self.start(nursery)

    def publish(self, **snapshots: Snapshot) -> None:
        self.publisher.publish(snapshots)

    def publish_identities(self, *identities: NamedResource[WorkloadIdentity]) -> None:
        self.identities = identities
        self.publisher.wake()

    def token(self, account: str = "reviews", **options: object) -> str:
        return self.tokens.create("default", account, **options)[1]  # type: ignore[arg-type]


@attrs.define
class RunningAgent:
    """An agent with a proxy that notes what it is given."""

    agent: Agent
    credentials: Credentials
    fetch_page: FetchPage | None = None
    applied: list[Snapshot] = attrs.field(factory=list)
    refuse: str = ""
    failure: BaseException | None = None
    scope: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    ended: trio.Event = attrs.field(factory=trio.Event)

    async def run(self) -> None:
        try:
            with self.scope:
                await self.agent.run(self.fetch_page)
        except Exception as error:  # noqa: BLE001 - what a test wants to look at
            self.failure = error
        self.ended.set()

    async def kill(self) -> None:
        self.scope.cancel()
        await self.ended.wait()
        self.agent.close()


def make_agent(
    network: MemoryNetwork,
    clock: WallClock,
    *,
    load: bool = True,
    seed: int = 7,
    limits: AgentLimits | None = None,
    lender: NodeAgentSocket | None = None,
    find_token: Callable[[], str] = lambda: "",
    fetch_page: FetchPage | None = None,
    callbacks: Mapping[str, object] | None = None,
    **config: object,
) -> RunningAgent:
    """``callbacks`` are fields of ``ProxyCallbacks``, and ``config`` those of ``AgentConfig``."""
    settings: dict[str, object] = {
        "control": Address("control", CONTROL.port),
        "node": "reviews-1",
        "registration": Registration(
            service="reviews", labels=(("version", "v1"),), address="10.0.0.5", inbound_port=15006, app_port=9080
        ),
        "rotation": Rotation(),
        "limits": limits or AgentLimits(),
    }
    resolver = StaticResolver({"control": (CONTROL.host,)})
    deps = AgentDependencies(
        network, resolver, Random(seed), LocalKeyMaker(), clock, lender=lender, find_token=find_token
    )
    running: RunningAgent

    def apply(snapshot: Snapshot) -> None:
        if running.refuse:
            raise ConfigError(running.refuse)
        running.applied.append(snapshot)

    credentials = Credentials()
    agent = Agent(AgentConfig(**{**settings, **config}), deps, ProxyCallbacks(apply, **(callbacks or {})), credentials)
    running = RunningAgent(agent, credentials, fetch_page)
    if load:
        running.agent.load()
    return running


def snapshot(mark: str, *, secrets: tuple[SecretRef, ...] = (), trust_domain: str = TRUST_DOMAIN) -> Snapshot:
    """A snapshot that differs by its mark."""
    from meshd.protocol.snapshot.cluster import Cluster, Endpoint, EndpointGroup

    return Snapshot(
        clusters=(Cluster(f"outbound|9080||{mark}"), Cluster("outbound|9080||always")),
        endpoints=(EndpointGroup("outbound|9080||always", (Endpoint("10.0.0.9", 9080),)),),
        secrets=secrets,
        trust_domain=trust_domain,
    )


def mark_of(found: Snapshot) -> str:
    return next(cluster.name for cluster in found.clusters if not cluster.name.endswith("always")).rpartition("|")[2]


class FakeNodeAgent:
    """The machine's agent, in the control plane's mesh."""

    def __init__(
        self,
        control: RunningControl,
        clock: Callable[[], float],
        timers: Timers,
        nursery: trio.Nursery,
        uid: int = 1000,
    ) -> None:
        self.control = control
        self.uid = uid
        self.ring = FakeKeyring(clock())
        self.ring.change(bundles={TRUST_DOMAIN: control.authority.bundle})
        self.lend(RATINGS, REVIEWS)
        self.calls = 0
        self.away = False
        self.server = WorkloadApiServer(self.ring, timers, clock)
        self._nursery = nursery
        self._open: list[Connection] = []
        self.lender = NodeAgentSocket("/run/agent.sock", self._connect, timers)

    def lend(self, *names: str, ttl: float = 0.0) -> None:
        entries = tuple(Entry(name, name, Selectors(uids=(self.uid,))) for name in names)
        identities = {name: self.control.authority.make_identity(Subject(name), ttl) for name in names}
        self.ring.change(entries=entries, identities=identities)

    def go(self) -> None:
        """As when it is killed."""
        self.away = True
        for connection in self._open:
            connection.abort(ConnectionLost("it has gone"))

    async def _connect(self) -> Connection:
        self.calls += 1
        if self.away:
            raise ConnectionLost("connection refused")
        near, far = memory_pair()
        self._open.append(far)
        self._nursery.start_soon(self.server.serve_caller, far, FakeCaller())
        return near


def workload_identity(name: str, *nodes: str, user: str = "", account: str = "") -> NamedResource[WorkloadIdentity]:
    selectors = ProcessSelectors(users=(user or name,))
    return NamedResource(
        "WorkloadIdentity", "shop", name, WorkloadIdentity(account or name, nodes or ("*",), selectors)
    )


def fixed_response(status: int, body: bytes = b"", *, length: int | None = -1, **headers: str) -> Respond:
    async def respond(stream: ServerStream) -> None:
        block = Headers.of([(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()])
        if stream.request.path == b"/v1/config":
            # Without it, a proxy refuses the response before it looks at the content.
            block.add(FORMAT_HEADER, b"%d" % FORMAT)
        declared = len(body) if length == -1 else length
        if status == 304:
            declared = None
        await stream.respond(
            ResponseHead(status, block, length=declared), body, end=declared is None or declared == len(body)
        )

    return respond


def at_path(path: str, respond: Respond) -> Interfere:
    async def interfere(stream: ServerStream) -> bool:
        if not stream.request.path.startswith(path.encode()):
            return False
        while await stream.body.receive():
            pass
        await respond(stream)
        return True

    return interfere


Launch = Callable[..., RunningAgent]
"""The fixture ``launch``."""
