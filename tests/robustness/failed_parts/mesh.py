"""A mesh with several control planes and with the servers around it, on simulated time, and the ways in which they fail."""

from __future__ import annotations

import json
import re
import ssl
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from random import Random

import attrs
import trio

from meshd.agent.node import NodeAgent
from meshd.agent.settings import AgentConfig, AgentDependencies
from meshd.app.control.program import ControlPlane
from meshd.app.control.settings import ControlSettings
from meshd.app.settings import ControlAccess, ListenAddress, Workload
from meshd.certs.x509.crypto import LocalKeyMaker
from meshd.control.health.verdict import build_verdict
from meshd.errors import DeadlineExceeded
from meshd.internals.scheduler import seeded_scheduler
from meshd.net.address import Address
from meshd.protocol.messages.health import Line
from meshd.testing.config import MemoryStore
from meshd.testing.machines import START_TIME, Clocks, Process, unplugged, wires_of
from meshd.testing.processes import ControlProcess
from meshd.testing.workloads import Machines, WorkloadSpec
from tests.support.builders.pki import DAY, make_ca
from tests.support.builders.tokens import Signer
from tests.support.fakes.backends import FakeUpstream, answer, grpc_answer
from tests.support.fakes.etcd import EtcdCluster
from tests.support.fakes.redis import fake_redis

FAULTS = ("dead", "hung", "cut off")
DEADLINE = 30
WITHIN_LIMIT = b"\x08\x01"
"""The response ``OK`` of a rate limit service."""
API_PORT = 15012
POLICIES = """
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    extensionProviders:
    - {name: authorizer, envoyExtAuthzHttp: {service: authorizer.example, port: 80}}
    - {name: collector, opentelemetry: {service: collector.example, port: 80, http: {path: /v1/traces}}}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: servers}
spec:
  hosts: [authorizer.example, collector.example, limits.example]
  resolution: DNS
  ports: [{number: 80, name: http, protocol: HTTP}, {number: 81, name: grpc, protocol: GRPC}]
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: mesh, namespace: istio-system}
spec: {tracing: [{providers: [{name: collector}], randomSamplingPercentage: 100}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: external}
spec: {action: CUSTOM, provider: {name: authorizer}, rules: [{to: [{operation: {paths: [/private]}}]}]}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: tokens, annotations: {galley.istio.io/analyze-suppress: "*"}}
spec: {jwtRules: [{issuer: "https://issuer.example", jwksUri: "http://issuer.example/keys"}]}
---
apiVersion: meshd.dev/v1
kind: RateLimit
metadata: {name: service}
spec:
  service:
    host: limits.example
    port: 81
    domain: shop
    descriptors: [{entries: [{key: generic_key, value: all}], to: [{operation: {paths: [/limited]}}]}]
---
apiVersion: meshd.dev/v1
kind: RateLimit
metadata: {name: redis}
spec:
  shared: true
  redis: redis.example:6379
  limits: [{requests: 1000, per: second, to: [{operation: {paths: [/unused]}}]}]
"""


class Control(ControlProcess):
    """A control plane on a machine of its own. Without ``store`` in the settings, it reads the mesh's documents."""

    def __init__(self, mesh: FailingMesh, name: str, ip: str, **settings) -> None:
        self.ip, self._mesh = ip, mesh
        self.state = settings.setdefault("state", mesh.directory / name)
        self._store = MemoryStore(mesh.clocks)
        self._store.put("mesh.yaml", mesh.documents)
        source = None if "store" in settings else self._store
        listen, console = ListenAddress(Address(ip, API_PORT), explicit=True), ListenAddress(None)
        made = ControlSettings(
            **{"store": Path("/nowhere"), **settings}, listen=listen, console=console, advertise_locally=False
        )
        Process.__init__(self, name, lambda: ControlPlane(made, source), mesh.machines.host(ip, name))

    def put(self, documents: str) -> None:
        self._store.put("mesh.yaml", documents)

    def access(self, service_account: str, namespace: str):
        urls = ",".join(f"https://{each.ip}:{API_PORT}" for each in self._mesh.controls)
        token = self.token(service_account, namespace=namespace)
        return ControlAccess(urls, token, self.components.authority.bundle.pem)

    async def check(self) -> list[Line]:
        """The problems that ``meshd check`` shows at this control plane."""
        facts = await self.components.api.health.local_facts()
        verdict = build_verdict(facts, complete=len(self._mesh.controls) == 1)
        return [line for line in verdict.lines if line.state != "ok"]

    async def failed_checks(self) -> set[str]:
        """The checks whose metric is not 0."""
        await self.components.check_metrics.update()
        page = b"".join(self.components.registry.render()).decode()
        return set(re.findall(r'^meshd_control_check_state\{check="(\w+)"\} [12]', page, re.MULTILINE))


class Server:
    """A fake server with the interface of a process. ``make`` returns an object with ``run(network, address)``."""

    def __init__(self, mesh: FailingMesh, ip: str, port: int, make) -> None:
        self.ip, self.address = ip, Address(ip, port)
        self._mesh, self._make = mesh, make
        self.start()

    def start(self) -> None:
        self._scope = scope = trio.CancelScope()

        async def run() -> None:
            with scope:
                await self._make().run(self._mesh.machines.network.machine(self.ip), self.address)

        self._mesh.nursery.start_soon(run)

    async def kill(self) -> None:
        self._scope.cancel()
        await trio.sleep(0.01)

    stop = kill


class AgentProgram:
    """A node agent without its socket for programs."""

    def __init__(self, config: AgentConfig) -> None:
        self._config, self._scope = config, trio.CancelScope()

    async def run(self, deps) -> None:
        dependencies = AgentDependencies(deps.network, deps.resolver, Random(1), LocalKeyMaker(), deps.wall_clock)
        self._agent = NodeAgent(self._config, dependencies)
        try:
            self._agent.load()
            with self._scope:
                await self._agent.run()
            await trio.sleep_forever()
        finally:
            self._agent.close()

    async def drain(self) -> None:
        self._scope.cancel()
        await self._agent.leave()


@attrs.frozen
class Part:
    """A part of the mesh, the check that reports it, and the words that name it."""

    process: object
    ip: str
    check: str
    name: str


class FailingMesh:
    def __init__(self, nursery: trio.Nursery, directory: Path) -> None:
        self.nursery, self.directory, self.clocks = nursery, directory, Clocks()
        self.machines = Machines(nursery, directory, 1, self.clocks, trio.lowlevel.checkpoint)
        self.controls: list[Control] = []
        self.documents = ""
        self.ca = make_ca(not_before=START_TIME - DAY, not_after=START_TIME + 3650 * DAY)
        self.roots = directory / "roots.pem"
        self.roots.write_text(self.ca.pem)
        self._servers = 0

    async def control(self, name: str, **settings) -> Control:
        control = Control(self, name, f"10.0.0.{ord(name[0])}", **settings)
        self.controls.append(control)
        control.start()
        await control.ready()
        return control

    def server(self, name: str, port: int, behaviour=None, *, tls: bool = False, make=None) -> Server:
        self._servers += 1
        ip = f"10.9.0.{self._servers}"
        self.machines.resolver.names[name] = (ip,)
        context = None
        if tls:
            identity = self.ca.issue(None, dns=(name,), not_before=START_TIME - DAY, not_after=START_TIME + DAY)
            file = self.directory / f"{name}.pem"
            file.write_text(identity.chain_pem + identity.key_pem)
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(file)
        return Server(
            self, ip, port, make or (lambda: FakeUpstream(name, behaviour, context=context and (lambda: context)))
        )

    async def sidecar(self, name: str, service: str = ""):
        service = service or name
        spec = WorkloadSpec(service, "default", service, (), 9080, True, (), True, "")
        workload = self.machines.workload(name, 200, spec, self.controls[0])
        await workload.sidecar.ready()
        return workload

    async def gateway(self, name: str):
        account = Workload("istio-system", name, name, (("istio", "ingressgateway"),))
        gateway = self.machines.gateway(account, name, {}, self.controls[0], tunnels=False)
        await gateway.proxy.ready()
        return gateway

    def agent(self, name: str) -> Part:
        first = self.controls[0]
        control, *others = (Address(each.ip, API_PORT) for each in self.controls)
        token, bundle = first.token("", namespace="", node=name), first.components.authority.bundle.pem
        config = AgentConfig(
            control, name, others=tuple(others), token=token, trust_bundle=bundle, state_dir=self.directory / name
        )
        process = Process(name, lambda: AgentProgram(config), self.machines.host("10.8.0.1", name))
        process.start()
        return Part(process, "10.8.0.1", "proxies", name)

    @asynccontextmanager
    async def fail(self, fault: str, *parts: Part):
        """Let parts fail within the block. A part that hangs still accepts connections."""
        network, hosts = self.machines.network, [part.ip for part in parts]
        if fault == "dead":
            for part in parts:
                await part.process.kill()
            yield
            for part in parts:
                part.process.start()
        elif fault == "cut off":
            with unplugged(network, hosts):
                yield
        else:
            network.on_wire = lambda wire: {wire.client.local.host, wire.server.local.host} & {*hosts} and wire.stall()
            for host in hosts:
                for wire in wires_of(network, host):
                    wire.stall()
            yield
            network.on_wire = None
            for wire in network.wires:
                wire.resume()

    async def expect_named(self, control: Control, *parts: Part, after: float = DEADLINE) -> None:
        """After 30 seconds, the command and the metrics show each part."""
        await trio.sleep(after)
        lines = await control.check()
        for part in parts:
            named = [line for line in lines if part.name in " ".join((line.text, *line.details))]
            assert part.check in {line.check for line in named}, (part.name, lines)
        assert {part.check for part in parts} <= await control.failed_checks()

    async def expect_recovery(self) -> None:
        """All running control planes are green within 30 seconds."""
        for _ in range(DEADLINE // 3):
            await trio.sleep(3)
            if not (problems := await self.problems()):
                return
        raise AssertionError(problems)

    async def problems(self) -> list[Line]:
        assert not any(each.failure for each in self.controls), [each.failure for each in self.controls]
        serving = [each for each in self.controls if each.running and each.program.started]
        return [line for control in serving for line in await control.check()]

    async def stay_green(self, seconds: float) -> None:
        deadline = trio.current_time() + seconds
        while trio.current_time() < deadline:
            problems = await self.problems()
            assert not problems, problems
            await trio.sleep(1)


@asynccontextmanager
async def open_failing_mesh(directory: Path):
    with seeded_scheduler(1):
        async with trio.open_nursery() as nursery:
            yield FailingMesh(nursery, directory)
            nursery.cancel_scope.cancel()


def part_of(control, name: str = "") -> Part:
    return Part(control, control.ip, "control_planes", name or f"{control.name}:{API_PORT}")


def start_etcd(mesh, monkeypatch):
    """Return the cluster, its three members, and the settings of a control plane that knows two of them."""
    names = ["etcd-1", "etcd-2", "etcd-3"]
    cluster = EtcdCluster([f"https://{name}:2379" for name in names])
    servers = [mesh.server(name, 2379, cluster.behave, tls=True) for name in names]
    monkeypatch.setenv("ETCDCTL_CACERT", str(mesh.roots))
    key = mesh.directory / "state.key"
    key.write_text("A" * 43 + "=")
    members = [Part(server, server.ip, "etcd_members", name) for name, server in zip(names, servers, strict=True)]
    return cluster, members, {"store": Path("etcd://etcd-1:2379,etcd-2:2379"), "state_key": key}


async def start_dependencies(mesh) -> list[Part]:
    """Start the services of the policies, and a mesh whose requests use all of them except Redis."""
    signer = Signer()
    servers = {
        "authorizer.example": mesh.server("authorizer.example", 80, answer(200)),
        "collector.example": mesh.server("collector.example", 80, answer(200, b"")),
        "limits.example": mesh.server("limits.example", 81, grpc_answer(WITHIN_LIMIT)),
        "issuer.example": mesh.server("issuer.example", 80, answer(200, signer.jwks.encode())),
        "redis.example": mesh.server("redis.example", 6379, make=lambda: fake_redis(None)),
    }
    mesh.documents = POLICIES
    await mesh.control("a")
    web = await mesh.sidecar("web")
    # A token with an unknown key makes the proxy ask its issuer.
    token = Signer(kid="next").token(iss="https://issuer.example", exp=mesh.clocks() + 3600)
    requests = [("/private", {}), ("/limited", {}), ("/", {"authorization": f"Bearer {token}"}), *[("/", {})] * 9]

    async def call(path: str, headers) -> None:
        with suppress(DeadlineExceeded):
            await web.call(f"GET http://web:9080{path}", headers=headers, timeout=4)

    async def call_regularly() -> None:
        while True:
            await trio.sleep(5)
            for each in requests:
                mesh.nursery.start_soon(call, *each)

    mesh.nursery.start_soon(call_regularly)
    return [Part(server, server.ip, "dependencies", name) for name, server in servers.items()]


def write_kubeconfig(mesh, name: str) -> Path:
    config = {
        "current-context": name,
        "clusters": [
            {"name": name, "cluster": {"server": f"https://{name}:6443", "certificate-authority": str(mesh.roots)}}
        ],
        "users": [{"name": name, "user": {"token": "secret"}}],
        "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
    }
    path = mesh.directory / f"{name}.json"
    path.write_text(json.dumps(config))
    return path
