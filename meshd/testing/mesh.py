"""A whole mesh in one process, on virtual time.

::

    async def test_reviews(mesh):
        mesh.load("virtual-service.yaml")
        mesh.service("reviews", v1=b"one", v2=[503, 503, b"two"])
        mesh.service("productpage")
        answer = await mesh.call("productpage", "GET http://reviews/")
        answer.expect(status=200, served_by="reviews-v1")

Only the network, the clock and the applications are simulated. The control plane with its CA, tokens and HTTPS API is
real. So are the agents, which join, poll and renew certificates, and the engines with mutual TLS. Each workload has
its own machine.
"""

from __future__ import annotations

import inspect
import traceback
from collections.abc import Coroutine, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from itertools import count
from pathlib import Path
from typing import Any

import attrs
import trio

from meshd.app.proxy.sidecar import SidecarRole
from meshd.app.settings import Workload as Account
from meshd.config.model.findings import Finding
from meshd.disk import bounded
from meshd.net import clock_jumps
from meshd.net.memory import Wire
from meshd.protocol.snapshot.root import Snapshot
from meshd.testing import topology
from meshd.testing.apps import DEFAULT_RESPONSE, Script
from meshd.testing.client import CALL_TIMEOUT, Call, UnknownWorkload
from meshd.testing.config import MemoryStore, Settling, raise_for_findings, read_yaml_files, yaml_files
from meshd.testing.machines import Clocks, unplugged, wires_of
from meshd.testing.processes import CONTROL_HOST, ControlProcess, ProxyProcess
from meshd.testing.responses import Answer, Fields
from meshd.testing.workloads import Gateway, Machines, Outsider, Service, Workload, WorkloadSpec
from meshd.units import HOURS

TUNNEL_REPORT_DELAY = 0.2
REGISTRATION_DELAY = 0.03
"""Seconds until a registration is part of the configuration (``control/registry/proxies.py`` waits 0.02)."""
POLL_INTERVAL = 0.01
"""Seconds between two checks."""


class PendingCalls:
    """The calls of one mesh."""

    def __init__(self) -> None:
        self._calls: list[tuple[Coroutine[Any, Any, Any], str]] = []

    def note(self, call: Coroutine[Any, Any, Any], place: str) -> None:
        """Remember a call until it starts."""
        self._calls = [*self._waiting(), (call, place)]

    def forgotten(self) -> tuple[str, ...]:
        """The positions of all calls that have not started. They are closed, and will never start."""
        unstarted = self._waiting()
        for call, _ in unstarted:
            call.close()
        return tuple(place for _, place in unstarted)

    def _waiting(self) -> list[tuple[Coroutine[Any, Any, Any], str]]:
        return [each for each in self._calls if inspect.getcoroutinestate(each[0]) == inspect.CORO_CREATED]


@attrs.frozen
class Settings:
    """The options of a mesh: see ``open_mesh``."""

    seed: int = 1
    trust_domain: str = "cluster.local"
    certificate_ttl: float = 24 * HOURS
    beside: Path | None = None
    """An additional directory for relative paths: the test's own."""


class _PodSidecarRole(SidecarRole):
    """A sidecar that accepts plaintext as one with traffic capture does."""

    def adapt(self, snapshot: Snapshot) -> Snapshot:
        listeners = (each.map_chains(lambda chain: attrs.evolve(chain, local_only=None)) for each in snapshot.listeners)
        return super().adapt(attrs.evolve(snapshot, listeners=tuple(listeners)))


class Mesh:
    """A mesh inside a test. Created by ``open_mesh``.

    Attributes:
        seed: The seed of all random decisions.
        directory: The parent of the state directories.
        control: The control plane.
        network: The network with all machines.
        clocks: The system clocks of the machines. They can be wrong, and can jump.
        names: Additional DNS names: ``mesh.names["db.example.com"] = ("10.9.9.9",)``.
        store: The configuration.
    """

    def __init__(self, nursery: trio.Nursery, directory: Path, settings: Settings) -> None:
        self.seed = settings.seed
        self.directory = directory
        self._settings = settings
        self._opened = trio.current_time()
        self.clocks = clocks = Clocks()
        # This sum jumps with the clock of each machine.
        nursery.start_soon(clock_jumps.watch, lambda: clocks() + sum(clocks.off.values()))
        self._machines = Machines(nursery, directory, settings.seed, self.clocks, self._wait, adapters=settings.beside)
        self.network = self._machines.network
        self.names = self._machines.resolver.names
        self.services: dict[str, Service] = {}
        self.gateways: list[Gateway] = []
        self._joining: list[ProxyProcess] = []
        self._unsettled = False
        self._registration_delay = REGISTRATION_DELAY
        self._file_names = (f"applied-{number}.yaml" for number in count(1))
        self._calls = PendingCalls()
        self.store = MemoryStore(self.wall_clock, without_certificate=None)
        self.store.before_publish = self._issue_certificates
        self.control = ControlProcess(
            self.store,
            directory / "control",
            self._machines.host(CONTROL_HOST, "control"),
            trust_domain=settings.trust_domain,
            certificate_ttl=settings.certificate_ttl,
        )

    # Time.

    def now(self) -> float:
        """Seconds since the mesh was opened."""
        return trio.current_time() - self._opened

    def wall_clock(self) -> float:
        """Seconds since 1970, as in certificates and logs of this mesh."""
        return self.clocks()

    async def sleep(self, seconds: float) -> None:
        """Let simulated time pass. It takes only the real time of the work in it."""
        await trio.sleep(seconds)

    # Configuration.

    def load(self, *paths: str | Path) -> Settling:
        """Add files, or directories of them, to the store.

        A file with the same name is replaced. Every proxy runs the change before the next call. ``await`` the result
        to wait for this now.

        Args:
            paths: YAML files and directories. Relative ones start from the working directory, or else from the test's
                own.

        Raises:
            ConfigError: a resource was rejected. The others are active.
            FileNotFoundError: there is no such file.
        """
        files = read_yaml_files(paths, self._settings.beside)
        return self._put((str(path), text) for path, text in files)

    def apply(self, *documents: str | Path) -> Settling:
        """Add YAML texts (or files, as ``load``) to the store.

        Raises:
            ConfigError: as ``load``.
        """
        texts: list[tuple[str, str | bytes]] = []
        for each in documents:
            if isinstance(each, Path):
                texts += [(str(path), text) for path, text in read_yaml_files((each,), self._settings.beside)]
            else:
                texts.append((next(self._file_names), each))
        return self._put(texts)

    def put(self, document: str | Path, name: str = "") -> tuple[Finding, ...]:
        """Add resources to the store without waiting. Returns the errors."""
        if isinstance(document, Path):
            paths = yaml_files(document)
            return tuple(each for path in paths for each in self.store.put(name or str(path), bounded.read_file(path)))
        return self.store.put(name or next(self._file_names), document)

    def delete(self, name: str | Path) -> Settling:
        """Remove a file from the store.

        Raises:
            KeyError: there is no file with this name.
        """
        self.store.remove(str(name))
        self._unsettled = True
        return Settling(self._wait)

    async def settled(self, timeout: float = 60.0) -> None:  # noqa: ASYNC109 - virtual seconds, said in the message
        """Wait until all workloads are ready, and every running proxy has applied or rejected the current configuration.

        Raises:
            MeshdError: a proxy could not start.
            RuntimeError: this did not happen within ``timeout`` seconds; the message has the reason.
        """
        while self._joining:
            joining = self._joining[0]
            await joining.ready()
            if joining in self._joining:
                # Several calls can wait for the same proxy.
                self._joining.remove(joining)
        with trio.move_on_after(timeout):
            await trio.sleep(self._registration_delay)
            while self.control.unsettled(self.proxies):  # noqa: ASYNC110 - looking costs nothing on virtual time
                await trio.sleep(POLL_INTERVAL)
            self._unsettled = False
            return
        raise RuntimeError(f"not settled within {timeout:g} seconds: {self.control.unsettled(self.proxies)}")

    # Workloads and gateways.

    @property
    def workloads(self) -> list[Workload]:
        """All workloads, in the order of their creation."""
        return [workload for service in self.services.values() for workload in service]

    @property
    def proxies(self) -> list[ProxyProcess]:
        """All sidecars and gateways."""
        sidecars = [workload.sidecar for workload in self.workloads if workload.sidecar is not None]
        return [*sidecars, *(gateway.proxy for gateway in self.gateways)]

    def workload(self, name: str) -> Workload:
        """A workload by its name (``reviews-v2``), or the first workload of a service (``reviews``).

        Raises:
            KeyError: there is no such workload.
        """
        workload = topology.find_workload(name, self.services)
        if workload is None:
            raise UnknownWorkload(topology.unknown_workload_error(name, self.services, self.gateways))
        return workload

    def service(
        self,
        name: str,
        behaviour: Script = DEFAULT_RESPONSE,
        *,
        versions: Mapping[str, Script] | None = None,
        namespace: str = "default",
        account: str = "",
        labels: Mapping[str, str] | None = None,
        port: int = 0,
        protocol: str = "http",
        binds: Sequence[str] = (),
        sidecar: bool = True,
        group: str = "",
        tunnel: bool = False,
        **by_version: Script,
    ) -> Service:
        """Add a service. Each version gets a machine with an application, and a sidecar that joins the mesh.

        Example: ``mesh.service("reviews", v1=200, v2=[503, 200])``. ``testing/apps.py`` describes the
        behaviours. It joins in the background. Each call waits for this, and so does ``await mesh.service(...)``.

        Args:
            name: The name of the service. Others call it with ``http://NAME/``.
            behaviour: The responses of a service without versions. By default, the body is the name of the workload.
            versions: The same as ``by_version``, for versions that are not Python names: ``versions={"2.0": 200}``.
            namespace: Its namespace.
            account: Its service account. The default is the name of the service.
            labels: Additional labels.
            port: The port of the applications. The default is that of the Service in the store, or else 9080.
            protocol: The protocol of the service's port, unless a Service in the store declares the port: ``http``,
                ``http2``, ``grpc`` or ``tcp``.
            binds: Services for ``Workload.connect``: ``("db:5432",)``. The sidecar opens a local port for each, as
                with ``meshd sidecar --bind``.
            sidecar: False creates machines without a sidecar. The mesh knows them only if the configuration has them.
            group: Its WorkloadGroup, as in ``meshd sidecar --group``.
            tunnel: Its sidecars accept no connections, as with ``meshd sidecar --tunnel``. See ``gateway``.
            by_version: The behaviour of each workload, by its label ``version``.
        """
        scripts = topology.version_scripts(name, behaviour, versions, by_version, self.service)
        declared = self.store.declarations.find(name, namespace)
        spec = WorkloadSpec(
            name,
            namespace,
            account or declared.account or name,
            tuple(sorted({**declared.labels, **(labels or {})}.items())),
            port or declared.port or topology.PORT,
            protocol != "tcp",
            tuple(binds),
            sidecar,
            group,
            tunnel,
        )
        topology.check_service(spec, scripts, protocol, self.services)
        if protocol != "http" and not declared.known:
            self.store.put(f"service/{namespace}/{name}", topology.service_document(spec, protocol))
        added = tuple(
            self._machines.workload(
                topology.workload_name(name, version),
                script,
                topology.as_version(spec, version),
                self.control,
            )
            for version, script in scripts.items()
        )
        service = Service(name, namespace, added, self._wait)
        self.services[name if name not in self.services else f"{name}.{namespace}"] = service
        self._joining += [workload.proxy for workload in added if sidecar]
        self._unsettled = True
        return service

    def populate(self) -> list[Service]:
        """Add all Services of the store that the test has not added yet.

        The versions come from the Deployments that the Service selects, or else from the subsets of its
        DestinationRule. Without both, there is one workload without a version. Responses have its name.
        """
        declarations = topology.declared_services(self.store.declarations, self.services)
        return [
            self.service(each.name, versions=dict.fromkeys(each.versions, DEFAULT_RESPONSE), namespace=each.namespace)
            for each in declarations
        ]

    def gateway(
        self,
        name: str = "istio-ingressgateway",
        *,
        namespace: str = "istio-system",
        account: str = "",
        labels: Mapping[str, str] | None = None,
        ports: Mapping[int, int] | None = None,
        tunnels: bool = False,
    ) -> Gateway:
        """Add a gateway. It joins in the background, like a service.

        Args:
            name: The name of its workload.
            namespace: Its namespace.
            account: Its service account. The default is its name.
            labels: The labels for the selectors of Gateways. The default is ``istio: ingressgateway``.
            ports: The port where it listens, by the port of the Gateway server. Only for ports that differ.
            tunnels: It takes the tunnels of services, as with ``meshd gateway --tunnels``.
        """
        sorted_labels = tuple(sorted((labels or {"istio": "ingressgateway"}).items()))
        node = f"{name}-{len(self.gateways) + 1}"
        workload = Account(namespace, account or name, name, sorted_labels)
        gateway = self._machines.gateway(workload, node, ports or {}, self.control, tunnels=tunnels)
        if tunnels:
            # Callers learn of an open tunnel only after its gateway has reported it.
            self._registration_delay = REGISTRATION_DELAY + TUNNEL_REPORT_DELAY
        self.gateways.append(gateway)
        self._joining.append(gateway.proxy)
        self._unsettled = True
        return gateway

    def accept_plaintext(self) -> None:
        """Let the sidecars that start from now on accept plaintext from all machines by default, as those of pods do."""
        self._machines.sidecar_role = _PodSidecarRole

    def outsider(self) -> Outsider:
        """Add a machine outside of the mesh, with its own address."""
        return self._machines.outsider()

    def call(
        self,
        caller: str | Workload | Gateway,
        request: str,
        url: str = "",
        *,
        headers: Fields = (),
        body: bytes | str = b"",
        timeout: float = CALL_TIMEOUT,
        protocol: str = "http",
    ) -> Coroutine[Any, Any, Answer]:
        """Send a request: ``await mesh.call("productpage", "GET http://reviews/", headers={"end-user": "jason"})``.

        Args:
            caller: A service or workload, whose application sends the request through its sidecar; or a gateway,
                which gets the request from outside the mesh.
            request: Method and URL; or only the method.
            url: The URL, when ``request`` is only the method.
            headers: Header fields.
            body: The body.
            timeout: The caller's time limit in simulated seconds.
            protocol: ``http``, ``h2`` or ``grpc``.

        Raises:
            KeyError: there is no such caller.
            DeadlineExceeded: there was no response within ``timeout``.
            MeshdError: the connection to the proxy failed or was refused.
            ValueError: the request is not valid.
        """
        line = Call.of(request, url, protocol=protocol).line
        more = {"headers": headers, "body": body, "timeout": timeout, "protocol": protocol}
        calling = self._call(self._caller(caller), line, more)
        frame = traceback.extract_stack(limit=2)[0]
        self._calls.note(calling, f"{frame.filename}:{frame.lineno}: mesh.call(..., {line!r})")
        return calling

    async def _call(self, caller: Workload | Gateway, line: str, more: Mapping[str, Any]) -> Answer:
        answer = await caller.call(line, **more)
        hint = topology.no_destination_hint(line, answer, self.services, self.store.documents)
        return attrs.evolve(answer, hint=hint) if hint else answer

    def _caller(self, caller: str | Workload | Gateway) -> Workload | Gateway:
        if not isinstance(caller, str):
            return caller
        source = topology.find_workload(caller, self.services) or next(
            (each for each in self.gateways if each.name == caller), None
        )
        if source is None and (declared := topology.caller_service(caller, self.store.declarations, self.services)):
            # The configuration declares this service. A caller needs no behaviour, so it is added automatically.
            source = self.service(declared.name, namespace=declared.namespace).workload
        if source is None:
            raise UnknownWorkload(topology.unknown_workload_error(caller, self.services, self.gateways))
        return source

    def forgotten(self) -> tuple[str, ...]:
        """The positions of all calls without ``await``. They were never sent, and are now closed."""
        return self._calls.forgotten()

    # Network failures.

    def wires(self, host: str = "") -> tuple[Wire, ...]:
        """The open connections, of all machines or of one. A test can cut, stall or slow them down."""
        return wires_of(self.network, host)

    def unplugged(self, *hosts: str) -> AbstractContextManager[None]:
        """Disconnect machines from the network within the block: no packet arrives, and no connection is refused."""
        return unplugged(self.network, hosts)

    def _issue_certificates(self) -> None:
        """Do the work of ``--acme``, unless the control plane has this flag."""
        if self.control.running and self.control.program.started and self.control.program.settings.acme is None:
            certificates = self._machines.web_authority.certificates_for(self.store.documents)
            if certificates is not None:
                self.control.program.pipeline.on_certificates(certificates)

    async def _wait(self) -> None:
        if self._unsettled:
            await self.settled()

    def _put(self, texts: Iterable[tuple[str, str | bytes]]) -> Settling:
        findings = [finding for name, text in texts for finding in self.store.put(name, text)]
        self._unsettled = True
        raise_for_findings(findings)
        return Settling(self._wait)
