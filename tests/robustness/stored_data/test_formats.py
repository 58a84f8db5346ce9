"""The present programs open the files that the programs of each format have written. See README.md.

The expected values are in the ``facts.json`` of each archive. The programs run on one simulated machine, with the
recorded ports, and with a wall clock that continues from the time of the recording.
"""

from __future__ import annotations

import json
import ssl
import tarfile
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio

from meshd.app.control.program import ControlPlane
from meshd.app.control.settings import ControlSettings
from meshd.app.proxy.gateway import GatewayRole
from meshd.app.proxy.sidecar import SidecarRole
from meshd.app.proxy.start import ProxyProgram
from meshd.app.settings import (
    ControlAccess,
    GatewaySettings,
    ListenAddress,
    Logging,
    PortMap,
    ServiceBind,
    SidecarSettings,
    Workload,
)
from meshd.certs.x509.crypto import make_key_and_request
from meshd.config.yaml.parser import read_value
from meshd.control.state.check import StateCheck
from meshd.control.state.table import STATE_FILES
from meshd.net.address import Address
from meshd.net.clients.dialer import Dialer
from meshd.net.http.client import ClientResponse, ClientTls, HttpClient, Origin
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.net.timers import Timers
from meshd.protocol.snapshot.formats import FIRST_FORMAT
from meshd.testing.apps import AppEnvironment, FakeApp, respond
from meshd.testing.machines import Process, SimulatedMachine, make_seeded_random
from meshd.testing.processes import LOOPBACK, ProxyProcess
from meshd.units import DAYS
from tests.support.fakes.backends import FakeUpstream, answer
from tests.support.features import needs_all_features
from tests.support.system.commands import invoke

ARCHIVES = Path(__file__).with_name("archives")
NAMES = [path.name.removesuffix(".tar.xz") for path in ARCHIVES.glob("*.tar.xz")]
FORMATS = {name: int(name.partition("-")[0]) for name in NAMES}
FIRST_WITH_PACKS, FIRST_WITH_BACKUP, FIRST_WITH_GUARD, FIRST_WITH_LAST_KEYS = 4, 5, 9, 15
FAST_FORMATS = (1, 7, max(FORMATS.values()))
"""The oldest, the last without listeners of services, and the newest."""
WITHOUT_LAST_CALL = [str(number) for number in range(FIRST_WITH_BACKUP, 14)]
"""The archives of meshd up to 0.8.0, whose ``meshd backup`` left out the last line of the recorded calls."""
OFF = ListenAddress(None)


def for_each_format(first: int = 1) -> pytest.MarkDecorator:
    cases = []
    for name in sorted(NAMES):
        if FORMATS[name] >= first:
            marks = () if FORMATS[name] in FAST_FORMATS else pytest.mark.slow
            cases.append(pytest.param(name, marks=marks))
    return pytest.mark.parametrize("name", cases)


@attrs.frozen
class StoredData:
    """An unpacked archive."""

    name: str
    directory: Path
    facts: dict[str, Any]

    @property
    def guard(self) -> str:
        """The ID of the guarded change."""
        [file] = self.directory.glob("control/guards/*.json")
        return file.stem

    def address(self, name: str) -> Address:
        return Address(LOOPBACK, self.facts["ports"][name])

    def listen_address(self, name: str) -> ListenAddress:
        return ListenAddress(self.address(name), explicit=True)


@pytest.fixture
def data(name: str, tmp_path: Path) -> StoredData:
    with tarfile.open(ARCHIVES / f"{name}.tar.xz") as archive:
        # The files keep their modes. Python 3.11.2 has no argument for a filter, and later versions want one.
        archive.extraction_filter = lambda member, _path: member
        archive.extractall(tmp_path)
    return StoredData(name, tmp_path, json.loads((tmp_path / "facts.json").read_text()))


@attrs.frozen
class Machine:
    """Runs the programs with the stored data, and sends requests to them."""

    data: StoredData
    host: SimulatedMachine
    timers: Timers

    async def request(self, port: str, method: str, url: str, **options: Any) -> ClientResponse:
        """Send a request to a recorded port. The URL only gives the scheme, the host name and the path."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE

        async def connect(origin: Origin) -> Any:
            tls = ClientTls(context, server_name=origin.host) if origin.scheme == "https" else None
            return await Dialer(self.host.machine, self.host.resolver).connect(
                LOOPBACK, self.data.address(port).port, tls
            )

        with closing(HttpClient(connect, self.timers)) as client:
            return await client.request(method, url, timeout=30, **options)

    async def call_api(self, path: str, body: object = None, credential: str = "") -> ClientResponse:
        headers = [("authorization", f"Bearer {credential}")] if credential else []
        if body is None:
            return await self.request("api", "GET", f"https://control{path}", headers=headers)
        return await self.request(
            "api", "POST", f"https://control{path}", headers=headers, body=json.dumps(body).encode()
        )

    async def read_api(self, path: str, body: object = None) -> Any:
        """The response to a request of the stored operator."""
        response = await self.call_api(path, body, self.data.facts["credential"])
        assert response.status == 200, response.body
        return json.loads(response.body)

    async def read_console(self, path: str) -> Any:
        return json.loads((await self.request("console", "GET", f"http://localhost{path}")).body)

    async def join(self, token: str) -> dict[str, Any]:
        response = await self.call_api("/v1/certificates", {"csr": make_key_and_request().csr_pem}, token)
        return json.loads(response.body)

    async def start_control_plane(self, directory: Path) -> None:
        # A restore into another store writes these files to the directory `applied` inside it.
        applied = directory / "applied"
        settings = ControlSettings(
            store=directory / "store",
            applied=applied if applied.exists() else None,
            state=directory / "control",
            listen=self.data.listen_address("api"),
            console=self.data.listen_address("console"),
            advertise_locally=False,
        )
        process = Process("control", partial(ControlPlane, settings), self.host)
        process.start()
        await trio.sleep(5)
        assert process.failure is None
        ready = await self.request("console", "GET", "http://localhost/ready")
        assert ready.status == 200, ready.body

    def proxy_settings(self, name: str) -> dict[str, Any]:
        """The proxy has no join token, and nothing listens at the address of its control plane."""
        return {
            "state": self.data.directory / name,
            "control": ControlAccess(f"https://{self.data.address('api')}"),
            "logging": Logging(access_log="off"),
            **dict.fromkeys(("admin", "health", "stats"), OFF),
        }

    def start_sidecar(self, name: str, *, has_binds: bool = False) -> ProxyProcess:
        data = self.data
        binds = data.facts["binds"] if has_binds else {}
        settings = SidecarSettings(
            workload=Workload(service=name, service_account=name),
            upstream=data.address(name),
            inbound=data.listen_address(f"{name} inbound"),
            outbound=data.listen_address(f"{name} outbound"),
            binds=tuple(ServiceBind(f"{to}.test", port, data.address(f"bind {to}")) for to, port in binds.items()),
            **self.proxy_settings(name),
        )
        return self.start_proxy(name, ProxyProgram(settings, partial(SidecarRole, settings)))

    def start_gateway(self) -> ProxyProcess:
        name = "istio-ingressgateway"
        settings = GatewaySettings(
            workload=Workload("istio-system", name, name, (("istio", "ingressgateway"),)),
            ports=(PortMap(80, self.data.address("http")), PortMap(443, self.data.address("https"))),
            **self.proxy_settings("gateway"),
        )
        return self.start_proxy(name, ProxyProgram(settings, lambda deps, _status: GatewayRole(settings, deps)))

    def start_proxy(self, name: str, program: ProxyProgram[Any]) -> ProxyProcess:
        process = ProxyProcess(name, lambda _observer: program, self.host)
        process.start()
        return process

    def start_applications(self) -> None:
        for name in self.data.facts["applications"]:
            environment = AppEnvironment(self.host.nursery, self.host.machine, self.data.address(name), self.timers)
            response = respond(body=name.ljust(2000), headers={"content-type": "text/plain"})
            FakeApp(name, response, environment, None).start()

    async def start_external_api(self) -> FakeUpstream:
        certificate = self.data.directory / "payments.pem"
        certificate.write_text(self.data.facts["api_certificate"])
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate)
        api = FakeUpstream("payments", answer(body=b"payments"), context=lambda: context)
        await self.host.nursery.start(api.run, self.host.machine, self.data.address("payments"))
        return api

    async def repeat(self, call: dict[str, Any]) -> dict[str, Any]:
        """Send a recorded request again. Return the record with the new response."""
        response = await self.request(
            call["port"], "GET", call["url"], headers=[("accept-encoding", "gzip")], body=b"x" * call["body_size"]
        )
        route, encoding = (response.headers.get(name) for name in (b"route", b"content-encoding"))
        application = response.body.decode().strip() if response.status == 200 and not encoding else None
        return call | {
            "response": {
                "status": response.status,
                "application": application,
                "route": route and route.decode(),
                "encoding": encoding and encoding.decode(),
            }
        }


@asynccontextmanager
async def open_machine(data: StoredData, pause: float = 10) -> AsyncIterator[Machine]:
    network, timers = MemoryNetwork().machine("10.0.0.1"), Timers()
    offset = data.facts["time"] + pause - trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(timers.run)
        host = SimulatedMachine(
            network,
            StaticResolver(),
            "test",
            lambda: trio.current_time() + offset,
            partial(make_seeded_random, 0),
            nursery,
            network.listens,
        )
        yield Machine(data, host, timers)
        nursery.cancel_scope.cancel()


def pick(rows: list[dict[str, Any]], *names: str) -> list[tuple[Any, ...]]:
    return [tuple(row[name] for name in names) for row in rows]


async def check_tokens_and_roots(machine: Machine) -> None:
    facts = machine.data.facts
    joined = await machine.join(facts["unused_token"])
    assert joined["spiffe_id"] == "spiffe://cluster.local/ns/default/sa/late"
    assert joined["bundle"] == facts["root"] + facts.get("former_root", "")
    assert "used" in (await machine.join(facts["used_token"]))["message"]
    if "bans" in facts:
        assert "stolen" in (await machine.join(facts["banned_token"]))["message"]
    if "spiffe_bundle" in facts:
        bundle = await machine.read_api("/v1/spiffe-bundle")
        assert bundle["keys"] == facts["spiffe_bundle"]["keys"], "the roots and the keys for workload tokens"
        assert bundle["spiffe_sequence"] >= facts["spiffe_bundle"]["spiffe_sequence"]
    if "federated_root" in facts:
        # Its bundle endpoint is down.
        assert joined["foreign"] == "# spiffe://partner.test\n" + facts["federated_root"]


async def check_records(machine: Machine, *, is_restored: bool) -> None:
    facts = machine.data.facts
    if "credential" in facts:
        operator = await machine.read_api("/v1/operator")
        assert (operator["name"], operator["role"]) == ("alice", "editor")
    if "history" in facts:
        changes = (await machine.read_api("/v1/history"))["changes"]
        assert [(change["version"][:12], change["by"], change["how"]) for change in changes] == pick(
            facts["history"], "version", "by", "how"
        )
    if "quota" in facts:
        [quota] = (await machine.read_api("/v1/quotas", {"name": "default/reviews"}))["quotas"]
        assert pick(quota["used"], "used") == pick(facts["quota"][0]["used"], "used") != []
    if "team_quota" in facts:
        quotas = (await machine.read_api("/v1/quotas", {"name": "team/all"}))["quotas"]
        assert pick(quotas, "amount") == pick(facts["team_quota"], "amount") == [(1000,)]
    if "recorded_calls" in facts:
        calls = Counter(map(describe_call, (await machine.read_api("/v1/calls?seconds=3600"))["lines"]))
        recorded = Counter(map(describe_call, facts["recorded_calls"].splitlines()))
        missing = 1 if is_restored and machine.data.name in WITHOUT_LAST_CALL else 0
        assert calls <= recorded
        assert calls.total() == recorded.total() - missing > 0
    if "rollouts" in facts:
        rollouts = (await machine.read_api("/v1/rollouts"))["rollouts"]
        fields = ("name", "phase", "stable", "canary")
        assert pick(rollouts, *fields) == pick(facts["rollouts"], *fields) == [("shop", "failed", "v1", "v2")]
    if "local_ca" in facts:
        certificates = await machine.read_api("/v1/certificates")
        assert json.dumps(facts["local_ca"]) in json.dumps(certificates)
    # A restore forgets guards.
    if facts["format"] >= FIRST_WITH_GUARD and not is_restored:
        assert (await machine.read_api("/v1/guard", {"id": machine.data.guard, "seconds": 0}))["state"] == "watching"


def describe_call(line: str) -> str:
    record = json.loads(line)
    kind = record["kind"]
    return str([record["count"], *map(kind.get, ("caller", "service", "method", "path", "status"))])


async def check_proxies(machine: Machine, *, is_restored: bool) -> None:
    facts = machine.data.facts
    status = await machine.read_console("/debug/nodes")
    registered = {f"{node['name']}.{node['namespace']}" for node in status["nodes"]}
    assert registered >= {row["name"] for row in facts["proxies"] if row["service"] != "crashed"} != set()
    if facts["format"] == 1:
        # It saved neither removed services nor silent proxies.
        return
    assert "retired.default.svc.cluster.local" in status["gone"]
    if not is_restored:
        assert [silent["node"]["service"] for silent in status["silent"]] == ["crashed"]


def check_files(state: Path) -> None:
    """No file is unreadable, or was set aside."""
    check = StateCheck(state)
    assert check.find_unreadable(STATE_FILES) == []
    assert check.lines() == []


async def check_control_plane(data: StoredData, directory: Path) -> None:
    is_restored = directory != data.directory
    async with open_machine(data) as machine:
        await machine.start_control_plane(directory)
        await check_tokens_and_roots(machine)
        await check_records(machine, is_restored=is_restored)
        await check_proxies(machine, is_restored=is_restored)
    check_files(directory / "control")


def test_each_released_format_has_data() -> None:
    assert set(FORMATS.values()) >= set(range(1, FIRST_FORMAT + 1))


@needs_all_features
@for_each_format()
async def test_a_control_plane_starts_from_its_state(data: StoredData, autojump_clock: object) -> None:
    await check_control_plane(data, data.directory)


def restore(data: StoredData, backup: str) -> Path:
    target = data.directory / "restored"
    places = ("--store", target / "store", "--state", target / "control")
    result = invoke("restore", data.directory / backup, *places, "--keep-tokens")
    assert result.exit_code == 0, result.output
    return target


@pytest.fixture
def restored(data: StoredData) -> Path:
    return restore(data, "backup.tar.gz")


@needs_all_features
@for_each_format(FIRST_WITH_BACKUP)
async def test_a_control_plane_starts_from_a_backup(data: StoredData, restored: Path, autojump_clock: object) -> None:
    await check_control_plane(data, restored)


@for_each_format(FIRST_WITH_BACKUP)
def test_the_texts_in_the_backup_of_a_cluster_stay_texts(data: StoredData) -> None:
    [file] = restore(data, "cluster-backup.tar.gz").glob("store/**/*.yaml")
    assert read_value(file.read_bytes()) == data.facts["cluster_object"]


@needs_all_features
@for_each_format()
async def test_proxies_start_without_a_control_plane(data: StoredData, autojump_clock: object) -> None:
    async with open_machine(data) as machine:
        machine.start_applications()
        api = await machine.start_external_api() if "api_key" in data.facts else None
        proxies = (
            machine.start_sidecar("ratings", has_binds=True),
            machine.start_sidecar("reviews"),
            machine.start_gateway(),
        )
        for proxy in proxies:
            await proxy.ready()
        if data.facts["format"] == 1:
            # Its snapshot has the TCP rule of db-a, but its proxy did not apply such rules to a --bind.
            data.facts["calls"][0]["response"]["application"] = "db-new"
        for call in data.facts["calls"]:
            assert await machine.repeat(call) == call
    if api is not None:
        assert [request.headers.get(b"x-api-key") for request in api.requests] == [data.facts["api_key"].encode()]


@needs_all_features
@for_each_format(FIRST_WITH_LAST_KEYS)
async def test_a_sidecar_returns_with_its_expired_certificate(data: StoredData, autojump_clock: object) -> None:
    async with open_machine(data, pause=20 * DAYS) as machine:
        await machine.start_control_plane(data.directory)
        with trio.fail_after(60):
            await machine.start_sidecar("reviews").ready()


@for_each_format(FIRST_WITH_PACKS)
async def test_a_sidecar_starts_from_its_packs(data: StoredData, autojump_clock: object) -> None:
    assert "packs" in (data.directory / "large/manifest.json").read_text()
    async with open_machine(data) as machine:
        machine.start_applications()
        sidecar = machine.start_sidecar("large", has_binds=True)
        await sidecar.ready()
        for call in data.facts["large_calls"]:
            assert await machine.repeat(call) == call
