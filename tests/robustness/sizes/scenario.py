"""Sends requests to a mesh during and after each change, and checks the answers."""

from __future__ import annotations

import itertools
import logging
import math
import random
import ssl
from contextlib import AsyncExitStack, asynccontextmanager, closing
from functools import partial

import trio

from meshd.errors import MeshdError
from meshd.net.http.client import HttpClient
from meshd.net.tls.connection import wrap_client
from tests.robustness.sizes.model import (
    BUSY,
    EXTRA,
    HTTP,
    HTTPS,
    INBOUND,
    OUTBOUND,
    STABLE,
    TOKEN_ANSWERS,
    Answer,
    Model,
    Probe,
)
from tests.support.system.programs import PATIENCE

BUSY_PROBES = (Probe(HTTP, BUSY.host), Probe(OUTBOUND, BUSY.host))
HELD_PROBES = (*BUSY_PROBES, Probe(HTTPS, STABLE.host), Probe(OUTBOUND, "server"), Probe(HTTP, "server.example"))


class Client:
    """Calls a gateway and a sidecar. ``server`` is the service that gets the probes for this host."""

    def __init__(self, mesh, addresses, *, server="server", keeps_connections=False):
        self._deps, self._addresses, self._server = mesh.deps, addresses, server
        self._has_envoy = mesh.mode == "envoy"
        self._keeps_connections = keeps_connections
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.load_verify_locations(cadata=mesh.ca.pem)
        self._signer = mesh.signer
        self._clients = {}
        self._certificate = ""
        self.log_in("anna")

    def log_in(self, user):
        self._token = self._signer.token(sub=user)

    async def _connect(self, port, origin):
        connection = await self._deps.network.connect(self._addresses[port])
        if port == HTTPS:
            connection = await wrap_client(connection, self._tls, server_hostname=origin.host)
            self._certificate = dict(itertools.chain(*connection.ssl_object.getpeercert()["subject"]))["commonName"]
        return connection

    def stream(self, probe, timeout=PATIENCE):
        if self._has_envoy and probe.host == "server" and probe.path.startswith(("/private/app", "/limited/app")):
            # Envoy applies a changed policy only to new connections, and the client's sidecar may have old ones.
            probe = probe._replace(port=INBOUND)
        if probe.port not in self._clients:
            self._clients[probe.port] = HttpClient(partial(self._connect, probe.port), self._deps.timers)
        host = self._server if probe.host == "server" else probe.host
        headers = [("authorization", f"Bearer {self._token}")] if probe.has_token else []
        # The client would repeat a GET whose connection has failed.
        return self._clients[probe.port].stream("POST", f"http://{host}{probe.path}", headers=headers, timeout=timeout)

    async def send(self, probe):
        """Returns the answer and the body, or None and the error."""
        try:
            async with self.stream(probe) as stream:
                response = await stream.read(4096)
        except MeshdError as error:
            return None, repr(error)
        finally:
            if not self._keeps_connections:
                self.close()
        if response.status != 200:
            return Answer(response.status), response.body
        backend, edition = ((response.headers.get(name) or b"").decode() for name in (b"x-backend", b"x-edition"))
        return Answer(200, backend, edition, self._certificate if probe.port == HTTPS else ""), response.body

    def close(self):
        for client in self._clients.values():
            client.close()


class Scenario:
    """A gateway and two sidecars. ``failures`` has each wrong answer."""

    def __init__(self, mesh, seed, *, rarity=1):
        self.mesh, self.rng = mesh, random.Random(seed)
        self.model = Model(self.rng, mesh.store, mesh.ca, mesh.backend_ports, rarity=rarity)
        self.failures = []
        self.steps = ["start"]
        self.steady_requests = 0
        self._applied = {}
        self._used_limits = set()
        self._last_answers = {}

    async def start(self, size):
        mesh = self.mesh
        self.model.begin(mesh.keys_url, mesh.server_port)
        self.model.resize(size)
        await mesh.wait_applied()
        inbound = mesh.start_sidecar("server")[INBOUND]
        self._addresses = mesh.start_gateway("gateway") | mesh.start_sidecar("client") | {INBOUND: inbound}
        self._client = Client(mesh, self._addresses)
        await self._wait_joined(self._client)
        self._applied = dict(self.model.services)

    async def _wait_joined(self, client):
        """The control plane publishes a new endpoint a moment after its registration."""
        await self.mesh.wait_applied()
        with trio.move_on_after(PATIENCE):
            while (await client.send(Probe(OUTBOUND, "server")))[0] != Answer(200, "0"):  # noqa: ASYNC110
                await trio.sleep(0.05)
        await self.mesh.wait_applied()

    def _fail(self, problem):
        self.failures.append(f"step {len(self.steps) - 1} ({self.steps[-1]}): {problem}")
        logging.getLogger(__name__).error("%s", self.failures[-1])

    async def _expect(self, client, answers, subject):
        for probe, expected in answers.items():
            answer, body = await client.send(probe)
            if answer != expected:
                self._fail(f"{subject}: {probe} gets {answer} {body!r}, not {expected}")

    async def check_change(self, description):
        """Check the changed services and another one, once the proxies have confirmed the model's last change."""
        self.steps.append(description)
        await self.mesh.wait_applied()
        before, services = self._applied, dict(self.model.services)
        answers = TOKEN_ANSWERS | self.rng.choice([STABLE, *services.values()]).answers()
        for name, service in (before | services).items():
            if name not in services:
                answers = service.answers_after_removal() | answers
            elif service != before.get(name):
                answers = service.answers() | answers
        if self.model.has_extra_port:
            answers[Probe(EXTRA, "any")] = Answer(204)
        self._client.log_in(f"user{len(self.steps)}")
        await self._expect(self._client, answers, "running proxy")
        if not self.model.has_extra_port:
            await self._wait_closed(EXTRA)
        await self._check_limits()
        self._applied, self._last_answers = services, answers

    async def _wait_closed(self, port):
        with trio.fail_after(PATIENCE):
            while (await self._client.send(Probe(port, "any")))[0] is not None:  # noqa: ASYNC110 - it drains
                await trio.sleep(0.05)

    async def _check_limits(self):
        await self._expect(self._client, dict.fromkeys(BUSY_PROBES, Answer(503)), "circuit breaker")
        for service in (STABLE, *self.model.services.values()):
            if not service.limit:
                continue
            path = service.limited_path
            allowed = {
                Probe(HTTP, STABLE.host, path): Answer(200, "0", "1"),
                Probe(OUTBOUND, "server", path): Answer(200, "0"),
            }
            if path not in self._used_limits:
                self._used_limits.add(path)
                await self._expect(self._client, allowed, "new rate limit")
            await self._expect(self._client, dict.fromkeys(allowed, Answer(429)), "used rate limit")

    async def check_all_services(self):
        for service in self.model.services.values():
            await self._expect(self._client, service.answers(), "running proxy")

    async def compare_with_new_proxies(self):
        """Proxies without any state must give the answers of the last check. The sidecar is its own server."""
        addresses = self.mesh.start_gateway("new-gateway") | self.mesh.start_sidecar("new-sidecar")
        client = Client(self.mesh, addresses, server="new-sidecar")
        await self._wait_joined(client)
        await self._expect(client, self._last_answers, "new proxy")
        await self.mesh.stop("new-gateway")
        await self.mesh.stop("new-sidecar")
        await self.mesh.wait_applied()

    @asynccontextmanager
    async def hold_requests(self):
        """Responses on untouched routes begin before the block, and must end completely after it."""
        self.mesh.released = trio.Event()
        async with AsyncExitStack() as stack:
            client = stack.enter_context(closing(Client(self.mesh, self._addresses)))
            responses = {}
            for probe in HELD_PROBES:
                responses[probe] = await stack.enter_async_context(
                    client.stream(probe._replace(path="/hold"), math.inf)
                )
                assert responses[probe].status == 200, (probe, await responses[probe].receive())
            yield
            self.mesh.released.set()
            for probe, response in responses.items():
                try:
                    assert (await response.read(2)).body == b"ok"
                except MeshdError as error:
                    self._fail(f"the open request {probe} has ended: {error}")

    @asynccontextmanager
    async def send_steadily(self, pause):
        """One client keeps its connections to services that never change, and one connects to any untouched service."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._call_stable, pause)
            nursery.start_soon(self._call_untouched, pause)
            yield
            nursery.cancel_scope.cancel()

    async def _call_stable(self, pause):
        with closing(Client(self.mesh, self._addresses, keeps_connections=True)) as client:
            for probe, expected in itertools.cycle((STABLE.answers() | TOKEN_ANSWERS).items()):
                await self._expect(client, {probe: expected}, "steady request")
                self.steady_requests += 1
                await trio.sleep(pause)

    async def _call_untouched(self, pause):
        # The number of these requests depends on the machine, and must not influence the changes.
        rng, client = random.Random(0), Client(self.mesh, self._addresses)
        while True:
            service = rng.choice(list(self._applied.values()))
            probe, expected = rng.choice(list(service.answers().items()))
            answer, body = await client.send(probe)
            if self.model.services.get(service.name) is service:
                self.steady_requests += 1
                if answer != expected:
                    self._fail(f"untouched service: {probe} gets {answer} {body!r}, not {expected}")
            await trio.sleep(pause)
