"""The services, workloads, gateways and outside clients of a test's mesh, and the machines on which they run."""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable, Generator, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import attrs
import trio

from meshd.agent.shared_parts import SharedParts
from meshd.app.proxy.gateway import GatewayRole
from meshd.app.proxy.role import Role
from meshd.app.proxy.sidecar import SidecarRole
from meshd.app.proxy.start import ProxyProgram
from meshd.app.settings import GatewaySettings, ListenAddress, Logging, PortMap, ServiceBind, SidecarSettings
from meshd.app.settings import Workload as Account
from meshd.certs.credentials import IdentityHolder
from meshd.certs.local.names import is_own_machine
from meshd.certs.tls.contexts import TlsContexts
from meshd.config.kinds.conversion import suggestion
from meshd.net.abc import Connection
from meshd.net.address import Address
from meshd.net.memory import MemoryMachine, MemoryNetwork, StaticResolver
from meshd.net.timers import Timers
from meshd.protocol.snapshot.tunnels import tunnel_host
from meshd.telemetry.observers import Observer
from meshd.testing.apps import AppEnvironment, FakeApp, Received, Script, as_bytes
from meshd.testing.authority import WebAuthority
from meshd.testing.client import CALL_TIMEOUT, Call, Client, MeshView, UnknownWorkload
from meshd.testing.logs import MIRROR_HEADER, AccessRecord, Journal
from meshd.testing.machines import Clocks, SimulatedMachine, make_seeded_random
from meshd.testing.processes import (
    INBOUND_PORT,
    LOOPBACK,
    OUTBOUND,
    ControlProcess,
    ProxyProcess,
)
from meshd.testing.responses import Answer, Fields

DEFAULT_PORTS = {"http": 80, "https": 443}

WaitReady = Callable[[], Awaitable[None]]
"""Waits until all workloads are ready and run the current configuration. Returns at once when they already do."""


class Workload:
    """A running instance of a service: a machine with an application and usually a sidecar.

    Created by ``Mesh.service``.
    """

    def __init__(self, name: str, address: Address, client: Client, ready: WaitReady) -> None:
        """Create a workload. The mesh sets ``app`` and ``sidecar`` afterwards.

        Args:
            name: Its name, as ``reviews-v2``.
            address: The address of the application for other machines.
            client: Sends the application's requests.
            ready: Awaited before each request.
        """
        self.name = name
        self.address = address
        self.app: FakeApp
        self.sidecar: ProxyProcess | None = None
        self.binds: dict[str, ServiceBind] = {}
        """The local ports for other services, by the name in the test: ``db:5432``."""
        self._client = client
        self._ready = ready

    @property
    def ip(self) -> str:
        """The address of its machine."""
        return self.address.host

    @property
    def inbound(self) -> Address:
        """The address where its sidecar accepts requests from the mesh."""
        return Address(self.ip, INBOUND_PORT)

    @property
    def proxy(self) -> ProxyProcess:
        """Its sidecar.

        Raises:
            RuntimeError: it has no sidecar.
        """
        if self.sidecar is None:
            raise RuntimeError(f"{self.name} has no sidecar")
        return self.sidecar

    @property
    def requests(self) -> list[Received]:
        """The requests that its application received, in order."""
        return self.app.requests

    async def call(
        self,
        request: str,
        url: str = "",
        *,
        headers: Fields = (),
        body: bytes | str = b"",
        timeout: float = CALL_TIMEOUT,  # noqa: ASYNC109 - virtual seconds of an application that gives up
        protocol: str = "http",
    ) -> Answer:
        """Send a request from its application through its sidecar: ``await workload.call("GET http://reviews/")``.

        Args:
            request: Method and URL, with a service as the host; or only the method.
            url: The URL, when ``request`` is only the method.
            headers: Header fields.
            body: The body.
            timeout: The application's time limit in simulated seconds.
            protocol: ``http``, ``h2``, or ``grpc`` (``h2`` with the header fields of gRPC).

        Raises:
            DeadlineExceeded: there was no response within ``timeout``.
            MeshdError: the connection to the sidecar failed or was refused.
            ValueError: the request is not valid.
        """
        call = Call.of(request, url, headers=headers, body=as_bytes(body), timeout=timeout, protocol=protocol)
        if call.url.startswith("https:"):
            raise ValueError(f"{call.url}: applications use plain HTTP for their sidecar, which adds TLS: use http://")
        await self._ready()
        return await self._client.send(call, OUTBOUND, self.proxy.records)

    async def connect(self, service: str) -> Connection:
        """Open a TCP connection from its application through its sidecar: ``await workload.connect("db:5432")``.

        Args:
            service: A service from ``binds`` of ``Mesh.service``, which has a local port.

        Raises:
            KeyError: there is no local port for this service.
            MeshdError: the connection to the sidecar was refused.
        """
        bind = self.binds.get(service)
        if bind is None:
            hint = suggestion(service, self.binds) if self.binds else ""
            raise UnknownWorkload(
                f"{self.name} has no local port for {service!r}{hint}: mesh.service(..., binds=[{service!r}])"
            )
        await self._ready()
        return await self._client.connect(bind.address)

    def __repr__(self) -> str:
        return f"<Workload {self.name} {self.address}>"


class Service:
    """A service of the mesh, with its workloads in order. Created by ``Mesh.service``.

    It joins the mesh in the background. Each call waits for this; ``await`` the service to wait without a call.
    """

    def __init__(self, name: str, namespace: str, workloads: tuple[Workload, ...], ready: WaitReady) -> None:
        self.name = name
        self.namespace = namespace
        self.workloads = workloads
        self._ready = ready

    def __await__(self) -> Generator[Any, None, Service]:
        """Wait until it has joined and all proxies have its endpoints."""
        yield from self._ready().__await__()
        return self

    def __iter__(self) -> Iterator[Workload]:
        return iter(self.workloads)

    def __getitem__(self, version: str) -> Workload:
        """The workload of a version: ``reviews["v2"]``."""
        name = f"{self.name}-{version}"
        for workload in self.workloads:
            if workload.name in (name, version):
                return workload
        names = [workload.name for workload in self.workloads]
        raise UnknownWorkload(f"{self.name} has no version {version!r}{suggestion(name, names)}")

    @property
    def workload(self) -> Workload:
        """The first workload."""
        return self.workloads[0]

    @property
    def app(self) -> FakeApp:
        """The application of the first workload."""
        return self.workload.app

    @property
    def sidecar(self) -> ProxyProcess:
        """The sidecar of the first workload."""
        return self.workload.proxy

    @property
    def requests(self) -> list[Received]:
        """The requests that all its applications received, ordered by time."""
        return sorted((each for workload in self for each in workload.requests), key=lambda each: each.at)

    def behave(self, script: Script) -> None:
        """Set the responses of all its applications from now on."""
        for workload in self:
            workload.app.behave(script)

    def __repr__(self) -> str:
        return f"<Service {self.namespace}/{self.name} {[each.name for each in self]}>"


class Outsider:
    """A machine without a sidecar: a browser, or another external client. Created by ``Mesh.outsider``."""

    def __init__(
        self, ip: str, client: Client, contexts: Callable[[str, str], ssl.SSLContext], ready: WaitReady
    ) -> None:
        self.ip = ip
        self._client = client
        self._contexts = contexts
        self._ready = ready

    async def call(
        self,
        request: str,
        url: str = "",
        *,
        to: Address | Workload | Gateway | None = None,
        headers: Fields = (),
        body: bytes | str = b"",
        timeout: float = CALL_TIMEOUT,  # noqa: ASYNC109 - virtual seconds of a client that gives up
        protocol: str = "http",
        trust: str = "",
    ) -> Answer:
        """Send a request directly to an address.

        Args:
            request: Method and URL, with the value of the Host header as the host; or only the method.
            url: The URL, when ``request`` is only the method.
            to: The destination: an address, a gateway (at the URL's port), or a workload (at its application's port,
                without its sidecar). None uses the host of the URL, which must then be an IP address.
            headers: Header fields.
            body: The body.
            timeout: The client's time limit in simulated seconds.
            protocol: ``http``, ``h2`` or ``grpc``.
            trust: For ``https``: the trusted root certificates, as PEM. The default trusts automatic certificates.

        Raises:
            DeadlineExceeded: there was no response within ``timeout``.
            MeshdError: the connection failed or was refused.
            ValueError: the request is not valid.
        """
        more = {"headers": headers, "body": as_bytes(body), "timeout": timeout, "protocol": protocol}
        call = Call.of(request, url, **more)
        parts = urlsplit(call.url)
        port = parts.port or DEFAULT_PORTS.get(parts.scheme, 80)
        if parts.scheme == "https":
            call = attrs.evolve(call, context=self._contexts(trust, "http/1.1" if protocol == "http" else "h2"))
        await self._ready()
        match to:
            case Gateway():
                return await self._client.send(call, Address(to.ip, to.ports.get(port, port)), to.proxy.records)
            case Workload():
                return await self._client.send(call, to.address)
        return await self._client.send(call, to or Address(parts.hostname or "", port))


class Gateway:
    """A gateway of the mesh. Created by ``Mesh.gateway``. It joins in the background, like a ``Service``."""

    def __init__(
        self, name: str, ip: str, proxy: ProxyProcess, ports: Mapping[int, int], clients: tuple[Outsider, Outsider]
    ) -> None:
        self.name = name
        self.ip = ip
        self.proxy = proxy
        self.ports = ports
        """The port where it listens, by the port of the Gateway server. Only for ports that differ."""
        self._outsider, self._local_client = clients

    def __await__(self) -> Generator[Any, None, Gateway]:
        """Wait until it is ready and runs the current configuration."""
        yield from self._outsider._ready().__await__()
        return self

    async def call(
        self,
        request: str,
        url: str = "",
        *,
        headers: Fields = (),
        body: bytes | str = b"",
        timeout: float = CALL_TIMEOUT,  # noqa: ASYNC109 - as Outsider.call
        protocol: str = "http",
        trust: str = "",
    ) -> Answer:
        """Send a request from outside the mesh, as ``Outsider.call``. The URL has the port of the Gateway server.

        A request for ``localhost``, or a name below it, comes from the gateway's own machine.
        """
        is_local = is_own_machine(urlsplit(Call.of(request, url).url).hostname or "")
        return await (self._local_client if is_local else self._outsider).call(
            request, url, to=self, headers=headers, body=body, timeout=timeout, protocol=protocol, trust=trust
        )

    def __repr__(self) -> str:
        return f"<Gateway {self.name} {self.ip}>"


@attrs.frozen
class WorkloadSpec:
    """The settings of a workload.

    ``account`` is its service account. ``labels`` are all its labels except ``app``. ``port`` is the port of its
    application. ``binds`` are the services (``db:5432``) that it connects to.
    """

    service: str
    namespace: str
    account: str
    labels: tuple[tuple[str, str], ...]
    port: int
    http: bool = True
    binds: tuple[str, ...] = ()
    sidecar: bool = True
    group: str = ""
    tunnel: bool = False


TUNNEL_PORT = 15009
FIRST_BIND_PORT = 20_000
"""The local port of a workload's first bind."""
MAX_SEPARATE_MACHINES = 5
"""Their proxies download and store their whole configuration. Later ones share it, or a mesh would cost workloads times services."""


def bind_of(text: str, port: int) -> ServiceBind:
    """A local port for ``db:5432``.

    Raises:
        ValueError: the text is not valid.
    """
    host, _, number = text.rpartition(":")
    if not host or not number.isdecimal():
        raise ValueError(f"{text!r} is not valid: expected SERVICE:PORT, as in db:5432")
    return ServiceBind(host, int(number), Address(LOOPBACK, port))


def _tunnel_host(workload: Workload) -> str:
    """The address that a workload would have with a tunnel; "" unless its sidecar runs."""
    sidecar = workload.sidecar
    if sidecar is None or not sidecar.running or sidecar.identity is None:
        return ""
    *_, namespace, _, account = sidecar.identity.spiffe_id.split("/")
    return tunnel_host(namespace, account, sidecar.status.node)


class Machines:
    """All machines. Created by the mesh."""

    def __init__(
        self,
        nursery: trio.Nursery,
        directory: Path,
        seed: int,
        clocks: Clocks,
        ready: WaitReady,
        *,
        adapters: Path | None = None,
    ) -> None:
        """Start without any machine.

        Args:
            nursery: The nursery for their tasks.
            directory: The parent of the state directories.
            seed: The seed of all random decisions.
            clocks: The system clocks of the machines.
            ready: Awaited before each request from one of them.

            adapters: The directory with the Python files of Adapters.
        """
        self.network = MemoryNetwork()
        self.resolver = StaticResolver()
        self.journal = Journal()
        self.web_authority = WebAuthority()
        self.adapters = adapters
        self.sidecar_role: type[SidecarRole] = SidecarRole
        self._nursery = nursery
        self._directory = directory
        self._seed = seed
        self._clocks = clocks
        self._ready = ready
        self._timers = Timers()
        nursery.start_soon(self._timers.run)
        self._view = MeshView(nursery, self._timers, self._name_of, self.journal, self._busy)
        self._by_ip: dict[str, tuple[Workload, str]] = {}
        self._machines = 0
        self._outsiders = 0
        self._shared_parts = SharedParts()

    def host(self, ip: str, hostname: str) -> SimulatedMachine:
        """The environment of a process on a machine."""
        make_rng = partial(make_seeded_random, self._seed)
        machine = self.network.machine(ip)
        shared = self._shared_parts if self._machines > MAX_SEPARATE_MACHINES else None
        return SimulatedMachine(
            machine, self.resolver, hostname, self._clocks.of(ip), make_rng, self._nursery, machine.listens, shared
        )

    def workload(self, name: str, script: Script, spec: WorkloadSpec, control: ControlProcess) -> Workload:
        """Add a machine with an application and its sidecar, and start both."""
        ip, machine = self._machine()
        workload = Workload(name, Address(ip, spec.port), Client(machine, self._view), self._ready)
        address = Address(LOOPBACK if spec.sidecar else "", spec.port)
        environment = AppEnvironment(self._nursery, machine, address, self._timers, spec.http)
        workload.app = FakeApp(name, script, environment, workload.call)
        self._by_ip[ip] = workload, spec.service
        workload.app.start()
        if spec.sidecar:
            workload.sidecar = self._sidecar(workload, spec, control)
            workload.sidecar.start()
        else:
            workload.app.on_request = partial(self._note_request, name)
        return workload

    def _sidecar(self, workload: Workload, spec: WorkloadSpec, control: ControlProcess) -> ProxyProcess:
        workload.binds = {bind: bind_of(bind, FIRST_BIND_PORT + n) for n, bind in enumerate(spec.binds)}
        name = f"{workload.name}.{spec.namespace}"

        settings = SidecarSettings(
            upstream=Address(LOOPBACK, spec.port),
            inbound=ListenAddress(Address(LOOPBACK if spec.tunnel else "", INBOUND_PORT), explicit=True),
            outbound=ListenAddress(OUTBOUND, explicit=True),
            advertise=None if spec.tunnel else Address(workload.ip, 0),
            tunnel=spec.tunnel,
            binds=tuple(workload.binds.values()),
            workload=Account(spec.namespace, spec.account, spec.service, spec.labels, spec.group),
            state=self._directory / name,
            adapters=self.adapters,
            lists=self.adapters,
            logging=Logging(access_log="off"),
        )

        def program(observer: Observer) -> ProxyProgram[Role]:
            # Every start needs a new join token.
            proxy_settings = attrs.evolve(settings, control=control.access(spec.account, spec.namespace))
            return ProxyProgram(proxy_settings, partial(self.sidecar_role, proxy_settings), (observer,))

        note = partial(self._note_record, workload.name)
        return ProxyProcess(name, program, self.host(workload.ip, workload.name), note)

    def gateway(
        self, account: Account, node: str, ports: Mapping[int, int], control: ControlProcess, *, tunnels: bool
    ) -> Gateway:
        """Add a machine with a gateway, and start it."""
        ip, _ = self._machine()
        settings = GatewaySettings(
            ports=tuple(PortMap(port, Address("", bound)) for port, bound in ports.items()),
            tunnels=Address(ip, TUNNEL_PORT) if tunnels else None,
            advertise=ip,
            workload=account,
            state=self._directory / node,
            adapters=self.adapters,
            lists=self.adapters,
            logging=Logging(access_log="off"),
        )

        def program(observer: Observer) -> ProxyProgram[Role]:
            proxy_settings = attrs.evolve(settings, control=control.access(account.service_account, account.namespace))
            return ProxyProgram(proxy_settings, lambda deps, _status: GatewayRole(proxy_settings, deps), (observer,))

        gateway = Gateway(
            account.service,
            ip,
            ProxyProcess(node, program, self.host(ip, node)),
            dict(ports),
            (self.outsider(), self._client_at(ip)),
        )
        gateway.proxy.start()
        return gateway

    def outsider(self) -> Outsider:
        """Add a machine outside of the mesh, with its own address."""
        self._outsiders += 1
        return self._client_at(f"203.0.113.{self._outsiders}")

    def _client_at(self, ip: str) -> Outsider:
        contexts = TlsContexts(IdentityHolder(), wall_clock=self._clocks)

        def trusting(roots: str, alpn: str) -> ssl.SSLContext:
            return contexts.web_client(alpn=(alpn,), roots_pem=roots or self.web_authority.root_pem)

        return Outsider(ip, Client(self.network.machine(ip), self._view), trusting, self._ready)

    def _machine(self) -> tuple[str, MemoryMachine]:
        self._machines += 1
        ip = f"10.0.{1 + self._machines // 250}.{self._machines % 250 + 1}"
        return ip, self.network.machine(ip)

    def _name_of(self, endpoint: str) -> tuple[str, str]:
        host = Address.parse(endpoint).host.partition("%")[0]
        workload = self._by_ip.get(host) or next(
            (each for each in self._by_ip.values() if _tunnel_host(each[0]) == host), None
        )
        return (workload[0].name, workload[1]) if workload is not None else ("", "")

    def _busy(self) -> str:
        return "; ".join(
            f"{workload.name} has not responded to {received.method} {received.path} yet"
            for workload, _ in self._by_ip.values()
            for received in workload.app.unanswered
        )

    def _note_record(self, workload: str, record: AccessRecord) -> None:
        if record.direction == "inbound" and not record.mirrored:
            self.journal.arrived(record.request_id, record.at, workload)

    def _note_request(self, workload: str, received: Received) -> None:
        if MIRROR_HEADER not in received.headers:
            self.journal.arrived(received.headers.get("x-request-id", ""), received.at, workload)
