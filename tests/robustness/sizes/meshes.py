"""A control plane, backends and an HTTPS issuer in the test's process, with proxies in memory or as real processes."""

from __future__ import annotations

import itertools
import json
import random
import time
from collections import defaultdict
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import trio

from meshd.app.control.program import ControlPlane
from meshd.app.control.settings import ControlSettings
from meshd.app.envoy.translation import SnapshotTranslator
from meshd.app.proxy.gateway import GatewayRole
from meshd.app.proxy.sidecar import SidecarRole
from meshd.app.proxy.start import ProxyProgram
from meshd.app.settings import (
    ControlAccess,
    GatewaySettings,
    ListenAddress,
    Logging,
    PortMap,
    SidecarSettings,
    Workload,
)
from meshd.control.ca.tokens import TokenStore
from meshd.envoy.context import EnvoyLimits, EnvoySockets
from meshd.envoy.runtime.admin import EnvoyAdmin
from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.net.http.headers import Headers, ResponseHead
from meshd.net.http.server import serve_connection
from meshd.net.memory import StaticResolver
from meshd.net.tls.connection import wrap_server
from meshd.testing.config import MemoryStore
from meshd.testing.machines import Process, SimulatedMachine
from tests.robustness.sizes.model import BACKENDS, EXTRA, HTTP, HTTPS, INBOUND, OUTBOUND, ROOT
from tests.support.builders.pki import make_ca, tls_server
from tests.support.builders.tokens import Signer
from tests.support.servers.envoy import envoy_path
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE, QUIET, Program, resident_kib

LOOPBACK = "127.0.0.1"


class Mesh:
    """A subclass starts and stops the proxies. They must trust the file ``issuer-ca.pem``."""

    def __init__(self, mode, home, deps, nursery):
        self.mode, self.home, self.deps, self.nursery = mode, home, deps, nursery
        self.store = MemoryStore(time.time)
        self.ca, self.signer = make_ca(), Signer()
        (home / "issuer-ca.pem").write_text(self.ca.pem)
        self.released = trio.Event()
        """Ends the responses to ``/hold``."""
        self.proxies = {}
        self.backend_ports = [self._serve(partial(self._respond, number)) for number in range(BACKENDS)]
        self.server_port = self._serve(partial(self._respond, 0))
        issuer_port = self._serve(self._send_keys, tls_server(self.ca.issue(dns=["localhost"])))
        self.keys_url = f"https://localhost:{issuer_port}/keys"
        self._starts = itertools.count()
        self._api = self._new_address()
        settings = ControlSettings(
            store=home / "unused",
            state=home / "control",
            listen=ListenAddress(self._api, explicit=True),
            console=ListenAddress(self._new_address(), explicit=True),
            advertise_locally=False,
        )
        self.control = ControlPlane(settings, self.store)
        nursery.start_soon(self.control.run, deps)

    def _new_address(self):
        return Address(LOOPBACK, free_port())

    def _serve(self, handle, tls=None):
        listener = self.deps.network.listen(self._new_address())

        async def serve(connection):
            with suppress(MeshdError):
                if tls is not None:
                    connection = await wrap_server(connection, tls)
                await serve_connection(connection, handle, timers=self.deps.timers)

        async def accept():
            try:
                while True:
                    self.nursery.start_soon(serve, await listener.accept())
            finally:
                listener.close()

        self.nursery.start_soon(accept)
        return listener.address.port

    async def _respond(self, number, stream):
        head = ResponseHead(200, Headers.of([(b"x-backend", b"%d" % number)]), length=2)
        if stream.request.path == b"/hold":
            await stream.respond(head, b"o", end=False)
            await self.released.wait()
            await stream.send(b"k", end=True)
        else:
            await stream.respond(head, b"ok", end=True)

    async def _send_keys(self, stream):
        body = self.signer.jwks.encode()
        await stream.respond(ResponseHead(200, Headers(), length=len(body)), body, end=True)

    def start_gateway(self, name):
        """Returns its addresses by the ports of the model."""
        workload = Workload(ROOT, name, name, (("guarded", "yes"), ("istio", "ingressgateway")))
        return self._start(workload, (HTTP, HTTPS, EXTRA))

    def start_sidecar(self, name):
        return self._start(Workload("default", name, name, (("guarded", "yes"),)), (INBOUND, OUTBOUND))

    def _start(self, workload, ports):
        state = self.control.settings.state
        _, token = TokenStore(state / "tokens", time.time).create(workload.namespace, workload.service, ttl=600)
        access = ControlAccess(f"https://{self._api}", token, (state / "ca/root.pem").read_text())
        addresses = {port: self._new_address() for port in ports}
        directory = self.home / f"{workload.service}-{next(self._starts)}"
        self.proxies[workload.service] = self._start_proxy(workload, addresses, access, directory)
        return addresses

    async def wait_applied(self):
        """Wait until each proxy has confirmed the current configuration, as ``meshd wait`` does."""
        with trio.move_on_after(PATIENCE):
            while reason := self._pending_reason():  # noqa: ASYNC110 - other processes set no event
                await trio.sleep(0.03)
        assert not reason, reason

    def _pending_reason(self):
        if not (self.control.started and self.store.clean and self.control.pipeline.settled):
            return "the control plane has not published"
        components = self.control.components
        nodes = components.nodes.rows(components.api.polling.version_of)
        if len(nodes) != len(self.proxies) or not all(map(self._is_ready, self.proxies.values())):
            return f"not all proxies are ready: {nodes}"
        for node in nodes:
            assert node.status != "REFUSED", node
            if not node.healthy or not node.applied or node.applied != node.published:
                return str(node)
        return ""


def _create_translator():
    return SnapshotTranslator(EnvoySockets("/sockets"), EnvoyLimits(), "")


class MemoryMesh(Mesh):
    """The mode ``workers`` needs ``run_workers_in_memory``.

    Envoy cannot run in memory. In its mode, engines answer, and each translation must equal that of a new translator.
    """

    def __init__(self, mode, home, deps, nursery):
        super().__init__(mode, home, deps, nursery)
        self._translators = defaultdict(_create_translator)

    async def wait_applied(self):
        await super().wait_applied()
        if self.mode != "envoy":
            return
        for name in self.proxies.keys() & {"gateway", "client"}:
            process = self.proxies[name]
            parts = process.program.proxy.parts
            engine = parts.engine
            inputs = (engine.config.snapshot, engine.addresses, parts.credentials.identity.current)
            running, new = self._translators[name], _create_translator()
            resources = running.translate(*inputs)
            # Workloads are numbered in the order of their arrival.
            new.translator._names = dict(running.translator._names)
            assert resources == new.translate(*inputs), name

    def _start_proxy(self, workload, addresses, access, directory):
        options = {"workload": workload, "control": access, "state": directory, "logging": Logging(access_log="off")}
        options |= dict.fromkeys(("admin", "health", "stats"), ListenAddress(None))
        options["workers"] = 2 if self.mode == "workers" else 1
        if HTTP in addresses:
            settings = GatewaySettings(ports=tuple(itertools.starmap(PortMap, addresses.items())), **options)
            proxy = ProxyProgram(settings, lambda deps, _status: GatewayRole(settings, deps))
        else:
            settings = SidecarSettings(
                upstream=Address(LOOPBACK, self.server_port),
                inbound=ListenAddress(addresses[INBOUND], explicit=True),
                outbound=ListenAddress(addresses[OUTBOUND], explicit=True),
                **options,
            )
            proxy = ProxyProgram(settings, partial(SidecarRole, settings))
        resolver = StaticResolver()
        resolver.names["localhost"] = (LOOPBACK,)
        machine = SimulatedMachine(self.deps.network, resolver, directory.name, time.time, random.Random, self.nursery)
        process = Process(directory.name, lambda: proxy, machine)
        process.start()
        return process

    def _is_ready(self, process):
        return process.program.started and process.program.proxy.parts.status.accepts_traffic.is_set()

    async def stop(self, name):
        await self.proxies.pop(name).stop()


class ProcessMesh(Mesh):
    python = ()
    """Flags for the interpreters of the proxies."""

    def _start_proxy(self, workload, addresses, access, directory):
        if HTTP in addresses:
            flags = ["gateway", *(f"--port={port}={address}" for port, address in addresses.items())]
        else:
            flags = ["sidecar", f"--inbound={addresses[INBOUND]}", f"--outbound={addresses[OUTBOUND]}"]
            flags += [f"--upstream=:{self.server_port}", f"--service={workload.service}"]
        flags += [f"--service-account={workload.service}", f"--namespace={workload.namespace}"]
        flags += [f"--label={key}={value}" for key, value in workload.labels]
        flags += [
            f"--control={access.url}",
            f"--token={access.token}",
            f"--trust-bundle={self.home}/control/ca/root.pem",
        ]
        if self.mode != "default":
            flags += ["--workers", "2"]
        if self.mode == "envoy":
            flags += ["--envoy", envoy_path()]
        directory.mkdir()
        return Program(directory, *flags, *QUIET, "--drain-timeout=1", python=self.python)

    def _is_ready(self, program):
        assert program.process.poll() is None, program.text
        with program.output.open("rb") as log:
            return any(b"INFO ready" in line for line in log)

    async def stop(self, name):
        assert await trio.to_thread.run_sync(self.proxies[name].stop) == 0
        del self.proxies[name]

    def close(self):
        for program in self.proxies.values():
            program.kill()

    async def measure_memory(self):
        """The KiB of each process by its name, which contains its ID."""
        sizes = {}
        has_envoy = self.mode == "envoy"
        for name, program in self.proxies.items():
            pid = program.process.pid
            # The resident memory of Envoy's supervisor rises and falls by a tenth, also without any change.
            sizes[f"{name} ({pid})"] = peak_kib(pid) if has_envoy else resident_kib(pid)
            for child in children_of(pid):
                size = await self._envoy_heap_kib(child) if has_envoy else resident_kib(child)
                sizes[f"{name}, {self.mode.removesuffix('s')} ({child})"] = size
        return sizes

    async def _envoy_heap_kib(self, pid):
        """Envoy's allocator keeps freed pages, so its resident memory does not fall when a listener ends."""
        with closing(EnvoyAdmin(admin_socket_of(pid), self.deps.network, self.deps.timers)) as admin:
            response = await admin.get("/memory")
        return int(json.loads(response.body)["allocated"]) // 1024


def admin_socket_of(envoy_pid):
    arguments = Path(f"/proc/{envoy_pid}/cmdline").read_text().split("\0")
    bootstrap = json.loads(Path(arguments[arguments.index("-c") + 1]).read_text())
    return bootstrap["admin"]["address"]["pipe"]["path"]


def peak_kib(pid):
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0])


def children_of(pid):
    children = []
    for file in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            if int(file.read_text().rpartition(")")[2].split()[1]) == pid:
                children.append(int(file.parent.name))
    return sorted(children)
