"""Who may call with the identity of a sidecar, at its outbound port and its bound ports."""

from __future__ import annotations

import errno
import json
import os
import socket
from contextlib import ExitStack, closing, suppress

import attrs
import pytest
import trio

from meshd.app.envoy.translation import SnapshotTranslator
from meshd.app.proxy.binds import with_binds
from meshd.app.proxy.sources.plain import plain_snapshot
from meshd.app.proxy.users import open_outbound_users
from meshd.app.settings import AUTO_UPSTREAM, GatewaySettings, ServiceBind, SidecarSettings
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.envoy.context import EnvoyLimits, EnvoySockets
from meshd.envoy.resources import LISTENERS
from meshd.envoy.runtime.outbound import OutboundServer
from meshd.errors import ConnectionLost, ProblemKind
from meshd.net import linux
from meshd.net.access import OVERFLOW_USER, PortAccess, TrustedUsers
from meshd.net.address import Address
from meshd.net.owners import process_problems
from meshd.net.socket_owners import SocketOwner, SocketOwners, find_listening_user
from meshd.protocol.snapshot.cluster import Peer
from meshd.proxy.addresses import Binding, Bindings
from meshd.proxy.downstream.users import ALLOWED_TTL, OutboundUsers, UserSettings
from tests.support.builders.documents import documents
from tests.support.builders.tls import IdentityHolder, proxy_tls
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.undeclared import CALLER, IDENTITIES, SERVICE, Sidecars, service
from tests.support.system.programs import needs_linux

MESHD, GROUP, MEMBER, APPLICATION, NAMED, OTHER = range(54320, 54326)
UPSTREAM, OUTBOUND, BOUND = (Address("127.0.0.1", port) for port in (8080, 15001, 9001))
TRUSTED = TrustedUsers(MESHD, GROUP, find_groups=lambda user: [GROUP] if user == MEMBER else [])
REQUEST = b"GET / HTTP/1.1\r\nHost: web.test:3128\r\n\r\n"
CONNECT = b"CONNECT web.test:3128 HTTP/1.1\r\nHost: web.test:3128\r\n\r\n"


class Machine(Sidecars):
    """The caller's sidecar checks users. Each client belongs to ``owner``."""

    async def open(self, nursery, owner, *, protocol="", bound=BOUND, units=(), trusted=TRUSTED, **settings):
        await self.start(nursery, service(protocol))
        self.owner, self.listeners, self.problems = owner, {UPSTREAM: APPLICATION}, []
        users = attrs.evolve(UserSettings("shop", (UPSTREAM,), (str(NAMED),)), **settings)
        self.machine = self.network.machine("10.0.0.4")
        snapshot = compile_snapshot(Mesh.of(documents(service(protocol))), CALLER)
        self.sidecar = await RunningProxy.start(
            nursery,
            with_binds(snapshot, [ServiceBind("web.test", 3128, bound)]),
            network=self.machine,
            tls=proxy_tls(IdentityHolder(IDENTITIES[0])),
            bindings=Bindings((("virtualOutbound", Binding(OUTBOUND)), ("bind_web.test_3128", Binding(bound)))),
            outbound_users=OutboundUsers(users, trusted, lambda *_: self.owner, self.listeners.get, units),
            report_problem=self.problems.append,
        )
        return self

    async def calls(self, address=OUTBOUND, data=REQUEST, connection=None):
        """Whether the service gets anything. ``response`` is what the client gets."""
        connection = connection or await self.machine.connect(address)
        received = await self.send(data, connection)
        self.response = b""
        with suppress(ConnectionLost):
            self.response = connection.receive_nowait() or b""
        return bool(received)


@pytest.fixture(autouse=True)
def lookups_without_threads(monkeypatch):
    """The virtual clock would not wait for a thread."""

    async def run_sync(function, *arguments, **_):
        return function(*arguments)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_sync)


async def test_which_users_may_call(nursery, autojump_clock):
    machine = await Machine().open(nursery, None)
    for owner, is_allowed in [
        *((SocketOwner(user), True) for user in (0, MESHD, MEMBER, APPLICATION, NAMED)),
        *((SocketOwner(user, is_forwarded=True), user == NAMED) for user in (0, MESHD, MEMBER, APPLICATION, NAMED)),
        (SocketOwner(OTHER), False),
        (SocketOwner(None), False),
        (None, False),
    ]:
        machine.owner = owner
        assert [await machine.calls(), await machine.calls(BOUND), await machine.calls(BOUND, b"\0")] == [
            is_allowed
        ] * 3


async def test_a_refusal_names_its_cause_and_the_flag(nursery, autojump_clock, caplog):
    caplog.set_level("INFO")
    machine = await Machine().open(nursery, SocketOwner(OTHER))
    (await machine.machine.connect(OUTBOUND)).close()
    await trio.sleep(1)
    assert not machine.problems, "a script may wait for the port"
    assert not await machine.calls(data=CONNECT + REQUEST)
    hint = f"--outbound-user {OTHER}"
    assert machine.response.startswith(b"HTTP/1.1 403 ")
    assert hint in machine.response.decode()
    assert hint in next(each.detail for each in caplog.records if each.message == "connection refused")
    assert [(each.kind, hint in each.text) for each in machine.problems] == [(ProblemKind.REFUSED_CLIENT, True)]


async def test_the_application_stays_known_until_another_user_listens(nursery, autojump_clock):
    machine = await Machine().open(nursery, SocketOwner(APPLICATION))
    assert await machine.calls()
    for listeners, is_allowed in (({}, True), ({UPSTREAM: OTHER}, False)):
        machine.listeners.clear()
        machine.listeners.update(listeners)
        await trio.sleep(ALLOWED_TTL)
        assert await machine.calls() == is_allowed


async def test_a_listener_does_not_stand_for_an_application_on_another_machine(nursery, autojump_clock):
    remote = Address("203.0.113.1", 8080)
    machine = await Machine().open(nursery, SocketOwner(OTHER), application=(remote,))
    machine.listeners[remote] = OTHER
    assert not await machine.calls()


@pytest.mark.parametrize(("name", "is_allowed"), [("shop", True), ("cron", False)])
async def test_the_unit_of_the_service_needs_no_listener(nursery, autojump_clock, tmp_path, name, is_allowed):
    (unit := tmp_path / f"{name}.service").mkdir()
    machine = await Machine().open(nursery, SocketOwner(OTHER, unit.stat().st_ino), units=(tmp_path,), service=name)
    assert await machine.calls() == is_allowed
    machine.owner = SocketOwner(OTHER, tmp_path.stat().st_ino)
    assert not await machine.calls()


async def test_a_user_namespace_does_not_make_all_users_the_application(nursery, autojump_clock):
    hidden = attrs.evolve(TRUSTED, sees_all_users=False)
    machine = await Machine().open(nursery, SocketOwner(OVERFLOW_USER), trusted=hidden)
    machine.listeners[UPSTREAM] = OVERFLOW_USER
    assert not await machine.calls()


async def test_captured_connections_and_opened_ports_serve_their_clients(nursery, autojump_clock):
    opened = Address("10.0.0.4", 9001)
    machine = await Machine().open(nursery, None, bound=opened)
    assert await machine.calls(connection=await machine.network.machine("10.0.0.9").connect(opened))
    assert not await machine.calls(opened)
    machine.owner = SocketOwner(OTHER)
    assert await machine.calls(connection=await machine.sidecar.connect_captured(OUTBOUND, SERVICE))


def head(host, *lines, target="/"):
    return "\r\n".join([f"POST {target} HTTP/1.1", f"Host: {host}", *lines, "Content-Length: 0", "", ""]).encode()


FOREIGN = "Origin: https://evil.example"


@pytest.mark.parametrize("protocol", ["HTTP", ""])
async def test_a_bound_port_refuses_the_pages_of_other_sites(nursery, autojump_clock, protocol):
    machine = await Machine().open(nursery, SocketOwner(MESHD), protocol=protocol)
    for data in (
        head("evil.example:9001"),
        head("EVIL.example.:9001", "X-Forwarded-For: 127.0.0.1"),
        head("127.0.0.1.evil.example:9001"),
        head("127.0.0.1:9001", FOREIGN),
        head("127.0.0.1:9001", "Origin: http://127.evil.example"),
        head("localhost:9001", "Origin: null"),
        # Where the protocol is detected, the sidecar forwards such requests as TCP.
        head("evil.example:9001", "Connection: upgrade", "Upgrade: tcp"),
        head("evil.example:9001", target="/" + "a" * 70_000),
        head("127.0.0.1:9001", FOREIGN, *["A: b"] * 200),
    ):
        assert not await machine.calls(BOUND, data), data[:100]
    assert {each.kind for each in machine.problems} == {ProblemKind.REFUSED_CLIENT}


async def test_a_bound_port_serves_programs_local_pages_and_proxies(nursery, autojump_clock):
    machine = await Machine().open(nursery, SocketOwner(MESHD))
    for data in (
        *map(head, ("127.0.0.1:9001", "[::1]:9001", "localhost:9001", "web:9001", "web.test:9001")),
        head("localhost:9001", "Origin: http://127.0.0.1:3000"),
        head("127.0.0.1:9001", "Origin: http://shop.localhost:15080"),
        head("shop.example.com", FOREIGN),
        head("127.0.0.1:9001", FOREIGN, "X-Forwarded-For: 203.0.113.9"),
    ):
        assert await machine.calls(BOUND, data), data


def unchecked_reports():
    return [part for kind, part in process_problems().current() if kind == ProblemKind.UNCHECKED_USERS]


@needs_linux
@pytest.mark.parametrize(
    ("settings", "users", "application", "is_reported"),
    [
        (SidecarSettings(upstream=UPSTREAM), TRUSTED, (UPSTREAM,), False),
        (SidecarSettings(upstream=Address("localhost", 8080)), TRUSTED, (UPSTREAM, Address("::1", 8080)), False),
        (SidecarSettings(upstream=AUTO_UPSTREAM, finds_upstream=True), TRUSTED, (), False),
        (SidecarSettings(envoy="envoy"), TRUSTED, (), False),
        (SidecarSettings(envoy="envoy", outbound_users=("*",)), TRUSTED, None, False),
        (SidecarSettings(envoy="envoy"), None, None, False),
        (GatewaySettings(), TRUSTED, None, False),
    ],
)
async def test_which_proxies_check_users(settings, users, application, is_reported):
    with ExitStack() as cleanup:
        check = open_outbound_users(settings, PortAccess(users), cleanup)
    assert (check and check.settings.application, bool(unchecked_reports())) == (application, is_reported)


async def test_a_kernel_without_owners_locks_nobody_out(monkeypatch):
    def refuse():
        raise OSError(errno.EPROTONOSUPPORT, "Protocol not supported")

    monkeypatch.setattr(linux, "open_sock_diag", refuse)
    assert open_outbound_users(SidecarSettings(), PortAccess(TRUSTED), ExitStack()) is None
    assert unchecked_reports()


@needs_linux
@pytest.mark.parametrize("is_forwarded", [False, True])
def test_the_kernel_tells_the_owner(is_forwarded):
    with closing(SocketOwners()) as owners, socket.create_server(("127.0.0.1", 0)) as listener:
        server = Address(*listener.getsockname())
        assert find_listening_user(server) == os.geteuid()
        with socket.socket() as sock:
            if is_forwarded:
                linux.mark_forwarded(sock)
            sock.connect(listener.getsockname())
            client = Address(*sock.getsockname())
            owner = owners.find(client, server)
            assert (owner.user, owner.is_forwarded) == (os.geteuid(), is_forwarded)
            assert owners.find(server, Address("127.0.0.1", 1)) is None, "a listener is no client"
        # The socket ends completely once the server has acknowledged its end.
        with listener.accept()[0] as accepted:
            accepted.sendall(b"a")
        assert (owners.find(client, server) or SocketOwner(None)).user is None
    assert find_listening_user(server) is None


@pytest.mark.parametrize(("user", "is_allowed"), [(MESHD, True), (OTHER, False)])
async def test_envoy_gets_the_same_decision(nursery, autojump_clock, user, is_allowed):
    machine = await Machine().open(nursery, SocketOwner(user))
    server = OutboundServer(machine.sidecar.engine.deps)
    assert await server.admits(Address("127.0.0.1", 40000), Address("127.0.0.1", 15001)) == is_allowed
    assert bool(machine.problems) != is_allowed


@pytest.mark.parametrize("checks_users", [False, True])
def test_envoy_asks_about_direct_connections(checks_users):
    snapshot = plain_snapshot(UPSTREAM, Peer(), "http")
    addresses = {listener.name: Address("127.0.0.1", listener.port) for listener in snapshot.listeners}
    translator = SnapshotTranslator(EnvoySockets("/run"), EnvoyLimits(), "", checks_users)
    for listener in json.loads(translator.translate(snapshot, addresses, None).others[LISTENERS].body)["resources"]:
        chains = [*listener["filter_chains"], *filter(None, [listener.get("default_filter_chain")])]
        port = listener["address"]["socket_address"]["port_value"]
        direct = [
            chain for chain in chains if chain.get("filter_chain_match", {}).get("destination_port", port) == port
        ]
        asks = any("meshd_user" in str(chain["filters"][:2]) for chain in direct)
        assert asks == (checks_users and listener["traffic_direction"] == "OUTBOUND")
