"""Who may use the admin interface, the console and the pages with metrics."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager
from functools import partial
from unittest.mock import Mock

import attrs
import pytest
import trio

from meshd.app.agent.admin import admin_server
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.proxy.sidecar import SidecarRole
from meshd.app.proxy.start import open_proxy
from meshd.app.settings import ListenAddress, Logging, SidecarSettings
from meshd.control.api.operator.roles import Role
from meshd.net.access import FORWARDING_HEADERS, OVERFLOW_USER, OWNER_HEADER, Client, PortAccess, TrustedUsers
from meshd.net.address import Address
from meshd.net.http.headers import Headers
from meshd.net.log_limit import LogLimit
from meshd.net.memory import MemoryNetwork
from meshd.net.socket_owners import SocketOwner
from meshd.net.timers import Timers
from meshd.protocol.messages.admin import SCRAPE_QUERY
from meshd.testing import open_mesh
from meshd.testing.processes import CONSOLE
from tests.support.fakes.backends import FakeClient
from tests.support.fakes.process import memory_dependencies
from tests.support.mesh.control import OPERATORS
from tests.support.mesh.control_client import start_control

MESHD, GROUP, MEMBER, OTHER = 54320, 54330, 54321, 54322
USERS = [(MESHD, True), (0, True), (MEMBER, True), (OTHER, False), (None, False)]
ADMIN, AGENT = Address("127.0.0.1", 15000), Address("127.0.0.1", 15020)
HOST, PRIVATE_HOST, PUBLIC_CLIENT = "198.51.100.1", "10.0.0.1", "203.0.113.9"
STATS = "/stats/prometheus"


def access_of(owner, *, sees_all_users=True, is_marked=False, **fields):
    """The rules of a machine on which all clients belong to this user."""
    groups = {MEMBER: [100, GROUP], OVERFLOW_USER: [GROUP]}
    users = TrustedUsers(MESHD, GROUP, lambda user: groups.get(user, [100]), sees_all_users)
    find_owner = Mock(return_value=SocketOwner(owner, is_forwarded=is_marked))
    return PortAccess(users, log_limit=LogLimit(Timers()), find_owner=find_owner, **fields)


def explicit(text):
    return ListenAddress(None if text == "off" else Address.parse(text), explicit=True)


def bearer(credential):
    return [(b"authorization", f"Bearer {credential}".encode())]


@pytest.fixture
def sidecar(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("MESHD_RUNTIME_DIR", str(tmp_path / "run"))

    @asynccontextmanager
    async def run(access, client="", **flags):
        """Yields a function that sends a request from the address ``client``, and the servers."""
        network = MemoryNetwork()
        settings = SidecarSettings(upstream=Address("127.0.0.1", 8080), logging=Logging(access_log="off"), **flags)
        deps = memory_dependencies(network, port_access=access)
        with open_proxy(settings, deps, partial(SidecarRole, settings)) as proxy:
            async with trio.open_nursery() as nursery:
                await nursery.start(proxy.servers.run)
                source = Mock(connect=partial(network.connect, source=client))
                yield partial(FakeClient(source, nursery).request, host="localhost"), proxy.servers
                nursery.cancel_scope.cancel()

    return run


@pytest.mark.parametrize("http2", [False, True])
@pytest.mark.parametrize("address", [ADMIN, AGENT])
@pytest.mark.parametrize(("owner", "is_trusted"), USERS)
async def test_who_can_stop_a_proxy(sidecar, address, owner, is_trusted, http2):
    async with sidecar(access_of(owner), istio_agent=explicit(str(AGENT))) as (request, servers):
        response = await request(address, "POST", "/quitquitquit", http2=http2)
        assert response.status == (200 if is_trusted else 403)
        assert servers.quit_requested.is_set() == is_trusted


async def test_another_user_gets_only_readiness_and_metrics(sidecar, caplog):
    caplog.set_level("INFO")
    access = access_of(OTHER)
    async with sidecar(access) as (request, servers):
        paths = ["/", *servers._servers["admin"]._routes]
        responses = {path: await request(ADMIN, "GET", path) for path in paths}
    assert {path for path in paths if responses[path].status != 403} == {"/ready", "/stats", STATS}
    hint = f"sudo usermod -aG {GROUP} {OTHER}"
    assert hint in responses["/requests"].body.decode()
    assert hint in next(each.reason for each in caplog.records if each.message == "a request was refused")
    assert access.find_owner.call_count == 1


@pytest.mark.parametrize(("sees_all_users", "status"), [(True, 200), (False, 403)])
async def test_a_user_namespace_shows_all_other_users_as_nobody(sidecar, sees_all_users, status):
    async with sidecar(access_of(OVERFLOW_USER, sees_all_users=sees_all_users)) as (request, _):
        assert (await request(ADMIN, "GET", "/listeners")).status == status


@pytest.mark.parametrize(("known", "sent", "status"), [("abc", "abc", 200), ("abc", "ab", 403), ("", "", 403)])
async def test_the_credential_of_the_admin_interface(sidecar, known, sent, status):
    access = access_of(None, admin_credential=known)
    async with sidecar(access, PUBLIC_CLIENT, admin=explicit(":15000")) as (request, _):
        for path in ("/listeners", STATS):
            assert (await request(Address(HOST, 15000), "GET", path, headers=bearer(sent))).status == status


PLACES = {
    "machine": partial(access_of, MESHD),
    "container": PortAccess,
    "pod": partial(PortAccess, is_in_pod=True),
}
PROXIES = [*({"headers": [(name, b"a")]} for name in FORWARDING_HEADERS), {"is_marked": True}]


def through(place, *, headers=(), is_marked=False):
    """The rules of a place whose clients come through a proxy, and the headers that this adds."""
    return attrs.evolve(PLACES[place](), find_owner=lambda *_: SocketOwner(MESHD, is_forwarded=is_marked)), list(
        headers
    )


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("proxy", [PROXIES[2], PROXIES[-1]], ids=["header", "mark"])
async def test_a_route_publishes_no_port_of_a_proxy(sidecar, place, proxy):
    access, headers = through(place, **proxy)
    async with sidecar(access, istio_agent=explicit(str(AGENT))) as (request, servers):
        for address, path in ((ADMIN, "/requests"), (ADMIN, STATS), (Address("127.0.0.1", 15090), STATS)):
            assert (await request(address, "GET", path, headers=headers)).status == 403
        for address in (ADMIN, AGENT):
            assert b"a proxy has forwarded" in (await request(address, "POST", "/quitquitquit", headers=headers)).body
        assert not servers.quit_requested.is_set()


@pytest.mark.parametrize("proxy", PROXIES)
async def test_no_proxy_makes_a_client_local(proxy):
    access, headers = through("pod", **proxy)
    client = Client(access, Mock(peer=Address("127.0.0.1", 1), local=ADMIN))
    assert not client.is_local(Headers.of(headers))
    assert await client.check_user(Headers.of(headers)) is not None


@pytest.mark.parametrize("place", PLACES)
async def test_a_route_does_not_publish_the_console(tmp_path, nursery, place):
    access, headers = through(place, **PROXIES[2])
    control = await start_control(tmp_path, nursery, port_access=access)
    get = partial(FakeClient(control.network).get, OPERATORS, "/debug/nodes", host="localhost")
    assert [(await get(headers=each)).status for each in (headers, [])] == [401, 200]


async def test_prometheus_can_have_a_sidecar(sidecar):
    access, headers = through("pod", headers=[(b"x-forwarded-proto", b"http")], is_marked=True)
    async with sidecar(access, PRIVATE_HOST) as (request, _):
        assert (await request(Address(PRIVATE_HOST, 15090), "GET", STATS, headers=headers)).status == 200


@pytest.mark.parametrize(
    ("known", "sent", "client", "is_marked", "status"),
    [
        ("abc", "abc", "", False, 200),
        ("abc", "ab", "", False, 403),
        ("", "", "", False, 403),
        ("abc", "abc", "10.1.2.3", False, 403),
        ("abc", "abc", "", True, 403),
    ],
)
async def test_the_secret_of_the_owner(sidecar, known, sent, client, is_marked, status):
    access = access_of(None, owner_secret=known, is_marked=is_marked)
    address = Address(HOST, 15000) if client else ADMIN
    async with sidecar(access, client, admin=explicit(":15000")) as (request, _):
        response = await request(address, "GET", "/listeners", headers=[(OWNER_HEADER.encode(), sent.encode())])
    assert response.status == status


@pytest.mark.parametrize(("owner", "status"), [(MESHD, 200), (OTHER, 403)])
async def test_who_sees_the_entries_of_a_node_agent(nursery, owner, status):
    network, agent = MemoryNetwork(), Mock(node="web-1", snapshot=Mock(entries=()))
    await nursery.start(admin_server(agent, Mock(), Timers(), access_of(owner)).serve, network.listen(ADMIN))
    assert (await FakeClient(network).get(ADMIN, "/entries", host="localhost")).status == status


@pytest.mark.parametrize(
    ("client", "status"),
    [
        *((each, 200) for each in ("127.0.0.1", "::1", HOST, "10.1.2.3", "172.31.0.1", "192.168.0.1", "100.127.0.1")),
        *((each, 200) for each in ("fd00::1", "192.0.2.77")),
        *((each, 403) for each in (PUBLIC_CLIENT, "172.32.0.1", "100.128.0.1", "2001:db8::1", "fe80::1%eth0")),
    ],
)
async def test_which_addresses_get_metrics(sidecar, client, status):
    async with sidecar(PortAccess(own_networks=lambda: ["192.0.2.2/24"]), client) as (request, _):
        response = await request(Address(HOST, 15090), "GET", STATS)
    assert response.status == status
    assert (b"--stats" in response.body) == (status == 403)


@pytest.mark.parametrize(
    ("stats", "open_ports"),
    [
        (ListenAddress.default("", 15090), set()),
        (ListenAddress(Address("", 15090), fixed=True), set()),
        (explicit("off"), set()),
        (explicit(f"{PRIVATE_HOST}:15090"), set()),
        (explicit(f"{HOST}:15090"), {15021, 15090}),
        (explicit(":15090"), {15021, 15090}),
    ],
)
async def test_only_the_address_of_the_flag_is_open_to_public_clients(sidecar, stats, open_ports):
    is_listening = stats.address is not None and stats.address.host != PRIVATE_HOST
    async with sidecar(PortAccess(), PUBLIC_CLIENT, stats=stats, app_metrics="8080/metrics") as (request, _):
        for port in (15021, 15090) if is_listening else (15021,):
            assert (await request(Address(HOST, port), "GET", STATS)).status == (200 if port in open_ports else 403)


async def test_a_relayed_scrape_includes_the_application(sidecar):
    async with sidecar(PortAccess(), app_metrics="8080/metrics") as (_, servers):
        assert b"the metrics at port 8080" in b"".join(await servers.fetch_page(STATS, SCRAPE_QUERY))


@pytest.mark.parametrize(("client", "has_reason"), [("10.1.2.3", True), (PUBLIC_CLIENT, False)])
async def test_a_public_client_does_not_learn_why_a_proxy_is_not_ready(sidecar, client, has_reason):
    async with sidecar(PortAccess(), client) as (request, _):
        response = await request(Address(HOST, 15021), "GET", "/healthz/application")
    assert response.status == 503
    assert (response.body != b"not ready\n") == has_reason


@pytest.mark.parametrize(("owner", "is_trusted"), USERS)
async def test_who_can_use_the_console(tmp_path, nursery, owner, is_trusted):
    access = access_of(owner)
    control = await start_control(tmp_path, nursery, port_access=access)
    get = partial(FakeClient(control.network).get, OPERATORS, host="localhost")
    for path in ("/debug/nodes", "/debug/statistics"):
        response = await get(path)
        assert response.status == (200 if is_trusted else 401)
        assert is_trusted or "meshd operator add" in json.loads(response.body)["mend"]
    assert access.find_owner.call_count == 1
    for path in ("/", "/ready", "/metrics"):
        assert (await get(path)).status == 200
    assert (await get("/debug/nodes", headers=bearer(control.operators.add("anna", Role.VIEWER)[1]))).status == 200


async def test_the_log_says_how_a_user_gets_to_the_console(tmp_path, nursery, caplog):
    caplog.set_level("INFO")
    control = await start_control(tmp_path, nursery, port_access=access_of(OTHER))
    assert (await FakeClient(control.network).get(OPERATORS, "/debug/nodes", host="localhost")).status == 401
    (reason,) = (each.reason for each in caplog.records if each.message == "a request was refused")
    assert f"sudo usermod -aG {GROUP} {OTHER}" in reason


async def test_check_reports_a_prometheus_without_a_credential(monkeypatch, autojump_clock):
    access = access_of(OTHER)
    monkeypatch.setattr("meshd.testing.machines.ProcessDependencies", partial(ProcessDependencies, port_access=access))
    async with open_mesh() as mesh:

        async def get(path, user):
            access.find_owner.return_value = SocketOwner(user)
            return await FakeClient(mesh.network.machine(CONSOLE.host)).get(CONSOLE, path, host="localhost")

        for attempts, is_reported in ((1, False), (4, True), (0, False)):
            await trio.sleep(100)
            for _ in range(attempts):
                await trio.sleep(15)
                refusal = await get("/debug/prometheus", OTHER)
                assert (refusal.status, b"sudo meshd prometheus" in refusal.body) == (401, True)
            assert (b"Prometheus gets no list" in (await get("/debug/health", MESHD)).body) == is_reported


async def test_a_whole_control_plane_checks_each_connection_once(monkeypatch, autojump_clock):
    access = access_of(None)
    monkeypatch.setattr("meshd.testing.machines.ProcessDependencies", partial(ProcessDependencies, port_access=access))
    async with open_mesh() as mesh:
        client = FakeClient(mesh.network)
        for _ in range(2):
            assert (await client.get(CONSOLE, "/debug/nodes", host="localhost")).status == 401
    assert access.find_owner.call_count == 1


@pytest.mark.parametrize(("client", "metrics_status"), [("10.1.2.3", 200), (PUBLIC_CLIENT, 401)])
async def test_what_another_machine_gets_from_the_console(tmp_path, nursery, client, metrics_status):
    control = await start_control(tmp_path, nursery, port_access=access_of(None), operators=Address("", 15014))
    get = partial(FakeClient(control.network.machine(client)).get, Address(HOST, 15014), host="localhost")
    credential = bearer(control.operators.add("prometheus", Role.VIEWER)[1])
    for path, status in {"/ready": 200, "/metrics": metrics_status, "/debug/prometheus": 401}.items():
        assert (await get(path)).status == status
        assert (await get(path, headers=credential)).status == 200
