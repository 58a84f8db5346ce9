"""Only the named workloads call an external host, and only that host gets their key."""

from __future__ import annotations

import textwrap
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import attrs
import pytest
import trio

from meshd.analysis.analyzers.registry import analyze
from meshd.app.proxy.sources.compiler import MeshSecrets
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.secrets import KeyAccess, find_secret
from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.protocol.snapshot.formats import FIRST_FORMAT
from meshd.protocol.snapshot.packer import MIN_PACKED_CLUSTERS
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.documents import documents
from tests.support.builders.pki import REVIEWS, tls_server
from tests.support.builders.resources import static_service
from tests.support.builders.tls import CA, IdentityHolder, issue, openssl_hello, proxy_tls
from tests.support.fakes.backends import Answer, FakeUpstream, answer
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.intercepts import Laptop, open_shop

HOST, ADDRESS, OTHER = "api.pay.test", "10.0.0.7", "10.0.0.8"
KEY = "sk_first"
NAME = "credential://default/pay"
ENTRY = f"""
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {{name: pay, namespace: default}}
spec:
  hosts: [{HOST}]
  resolution: DNS
  ports: [{{number: 80, name: http, protocol: HTTP, targetPort: 443}}, {{number: 443, name: tls, protocol: TLS}}]
"""
TLS = "mode: SIMPLE, credentialName: 'configmap://default/ca'"
RULE = f"""
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {{name: pay, namespace: default}}
spec:
  host: {HOST}
  trafficPolicy: {{portLevelSettings: [{{port: {{number: 80}}, tls: {{{TLS}}}}}]}}
---
apiVersion: v1
kind: ConfigMap
metadata: {{name: ca, namespace: default}}
data:
  ca.crt: |
{textwrap.indent(CA.root_pem, "    ")}
"""
POLICY = f"""
apiVersion: meshd.dev/v1
kind: EgressPolicy
metadata: {{name: pay}}
spec:
  host: {HOST}
  serviceAccounts: [worker]
  keys: [{{header: Authorization, secret: pay, prefix: "Bearer "}}]
"""
SECRET = f"""
apiVersion: v1
kind: Secret
metadata: {{name: pay}}
stringData: {{credential: "{KEY}\\r\\n"}}
"""
API = f"{ENTRY}---{RULE}---{POLICY}---{SECRET}"
ISOLATION = """---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: default}
spec: {egress: [{hosts: [istio-system/*]}]}
"""
WORKER = ProxyAttributes(service_account="worker", labels=(("app", "worker"),))
IMPOSTOR = attrs.evolve(WORKER, service_account="web", name="worker")
SERVER = tls_server(issue(None, dns=[HOST]))


def routes(host: str, rule: str) -> str:
    spec = f"spec: {{hosts: [{host}], http: [{{{rule}}}]}}"
    return f"---\napiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: {{name: a}}\n{spec}\n"


def to(host: str) -> str:
    return f"route: [{{destination: {{host: {host}, port: {{number: 80}}}}}}]"


@attrs.frozen
class Caller:
    """A sidecar, the API, and a server without TLS that must never get the key."""

    running: RunningProxy
    secrets: MeshSecrets
    api: FakeUpstream
    other: FakeUpstream
    flow: MeshDataflow = attrs.field(factory=MeshDataflow)

    @classmethod
    async def start(cls, nursery: trio.Nursery, text: str = API, scope: ProxyAttributes = WORKER) -> Caller:
        network, secrets = MemoryNetwork(), MeshSecrets(scope)
        running = await RunningProxy.start(
            nursery,
            network=network,
            limits=ProxyLimits(endpoint_wait=15),
            resolver=StaticResolver({HOST: (ADDRESS,)}),
            tls=proxy_tls(IdentityHolder(issue(REVIEWS)), secrets),
            secret=lambda name: secrets[name].key_pem if name in secrets else "",
        )
        api = await running.upstream(f"{ADDRESS}:443", context=lambda: SERVER)
        caller = cls(running, secrets, api, await running.upstream(f"{OTHER}:80"))
        caller.load(text)
        return caller

    def load(self, text: str) -> None:
        self.secrets.mesh = Mesh.of((*documents(text), *documents(static_service("other.test", OTHER))))
        snapshot = compile_snapshot(self.secrets.mesh, self.secrets.scope, self.flow)
        assert KEY not in repr(snapshot)
        self.running.apply(snapshot)

    async def call(self, host: str = HOST, method: str = "GET", **more) -> Answer:
        target = "" if method == "CONNECT" else "/"
        return await self.running.client.request(
            self.running.address("virtualOutbound"), method, target, host=host, **more
        )

    async def send_captured(self, port: int, data: bytes) -> bytes:
        connection = await self.running.connect_captured(
            self.running.address("virtualOutbound"), Address(ADDRESS, port)
        )
        await connection.send(data)
        with suppress(MeshdError):
            return await connection.receive()
        return b""


def keys_at(server: FakeUpstream) -> list[bytes | None]:
    return [request.headers.get(b"authorization") for request in server.requests]


def reason_of(response: Answer) -> str:
    return response.headers.get(b"x-meshd-reason").decode()


def messages(text: str) -> str:
    return " ".join(each.message for each in analyze(documents(text)) if each.code in ("MD0380", "MD0381"))


async def test_the_key_replaces_the_clients_header_and_changes_on_an_open_connection(nursery, autojump_clock):
    caller = await Caller.start(nursery)
    await caller.call(headers=[(b"authorization", b"mine"), (b"authorization", b"too")])
    caller.load(API.replace(KEY, "sk_second"))
    await caller.call(HOST.upper())
    assert keys_at(caller.api) == [b"Bearer sk_first", b"Bearer sk_second"]
    assert caller.api.connections == 1
    await caller.running.log_writer.flush()
    assert HOST.encode() in caller.running.sink.data
    assert b"sk_" not in caller.running.sink.data
    assert not list(analyze(documents(API)))


@pytest.mark.parametrize(
    ("scope", "more", "reason"),
    [
        (IMPOSTOR, "", "does not allow"),
        (IMPOSTOR, ISOLATION, "does not allow"),
        (attrs.evolve(WORKER, namespace="shop"), "", "does not allow"),
        (attrs.evolve(WORKER, intercept=True), "", "--allow-intercepts"),
        (attrs.evolve(WORKER, envoy=True), "", "without --envoy"),
        (attrs.evolve(WORKER, reads=FIRST_FORMAT), "", "upgrade it"),
    ],
)
async def test_other_proxies_refuse_the_host(nursery, autojump_clock, scope, more, reason):
    caller = await Caller.start(nursery, API + more, scope)
    for host, method in (
        (HOST, "GET"),
        (f"{HOST}.:8080", "GET"),
        (f"{HOST}:443", "CONNECT"),
        (f"{HOST}.:8443", "CONNECT"),
    ):
        response = await caller.call(host, method)
        assert (response.status, reason in reason_of(response)) == (403, True)
    assert await caller.send_captured(443, openssl_hello(HOST)) == b""
    assert b" 403 " in await caller.send_captured(80, f"GET / HTTP/1.1\r\nhost: {HOST}\r\n\r\n".encode())
    assert caller.api.connections == 0
    assert NAME not in {secret.name for secret in caller.running.engine.config.snapshot.secrets}


@pytest.mark.parametrize(
    ("scope", "more", "name"), [(WORKER, "", HOST), (IMPOSTOR, ISOLATION, "other.test")], ids=range(2)
)
async def test_other_calls_with_their_own_tls_pass(nursery, autojump_clock, scope, more, name):
    caller = await Caller.start(nursery, API + more, scope)
    assert await caller.send_captured(443, openssl_hello(name))


@pytest.mark.parametrize(
    ("scope", "more", "gets_key"),
    [
        (WORKER, "", True),
        (IMPOSTOR, "", False),
        (attrs.evolve(WORKER, namespace="shop"), "", False),
        (attrs.evolve(WORKER, intercept=True), "", False),
        (attrs.evolve(WORKER, intercept=True), "  allowIntercepts: true\n", True),
        (attrs.evolve(IMPOSTOR, intercept=True), "  allowIntercepts: true\n", False),
    ],
)
def test_the_certificate_decides_who_can_fetch_the_key(scope, more, gets_key):
    mesh = Mesh.of(documents(API.replace(POLICY, POLICY + more)))
    secret = find_secret(mesh.secrets, scope, NAME, mesh.gateway_secrets, KeyAccess.NONE)
    assert (secret and secret.key) == (KEY if gets_key else None)
    assert (NAME in {each.name for each in compile_snapshot(mesh, scope).secrets}) == gets_key
    for name in ("kubernetes://pay", "entries://default/pay", "htpasswd-map://default/pay"):
        assert KEY not in getattr(find_secret(mesh.secrets, scope, name, mesh.gateway_secrets), "key", "")


@pytest.mark.parametrize(
    ("old", "new", "reason"),
    [
        (TLS, "mode: DISABLE", "has no TLS"),
        (TLS, "mode: ISTIO_MUTUAL", "has no TLS"),
        (TLS, "mode: SIMPLE, insecureSkipVerify: true", "insecureSkipVerify"),
        (TLS, f"{TLS}, sni: other.test", "another name"),
        (TLS, f"{TLS}, subjectAltNames: [{HOST}, other.test]", "another name"),
        (f"{ENTRY}---{RULE}", f"{ENTRY}---{RULE}".replace("default", "shop"), "must be in the namespace default"),
        (f"{ENTRY}---", "", "ServiceEntry"),
        (f"---{SECRET}", "", "Secret default/pay"),
        ("{credential:", "{token:", "Secret default/pay"),
        (KEY, "one\\r\\nx-two: 2", "Secret default/pay"),
    ],
    ids=range(10),
)
async def test_a_request_that_cannot_get_the_key_safely_is_refused_and_reported(
    nursery, autojump_clock, old, new, reason
):
    caller = await Caller.start(nursery)
    assert (await caller.call()).status == 200
    text = API.replace(old, new)
    caller.load(text)
    response = await caller.call()
    assert response.status in (403, 503)
    assert reason in reason_of(response)
    assert reason in messages(text)
    assert len(caller.api.requests) == caller.api.connections == 1


async def test_a_server_with_the_certificate_of_another_name_gets_no_request(nursery, autojump_clock):
    text = API.replace("resolution: DNS", f"resolution: STATIC\n  endpoints: [{{address: {OTHER}}}]")
    caller = await Caller.start(nursery, text)
    server = await caller.running.upstream(f"{OTHER}:443", context=lambda: tls_server(issue(None, dns=["other.test"])))
    assert (await caller.call()).status == 503
    assert trio.current_time() < 1, "the call does not wait for another instance"
    assert server.connections
    assert not server.requests


@pytest.mark.parametrize(
    ("more", "host", "method"),
    [
        (routes("other.test", to(HOST)), "other.test", "GET"),
        (routes(HOST, f"{to(HOST)}, rewrite: {{authority: other.test}}"), HOST, "GET"),
        ("", HOST, "TRACE"),
    ],
    ids=["route", "rewrite", "trace"],
)
async def test_no_key_for_another_host_header_or_an_echo(nursery, autojump_clock, more, host, method):
    caller = await Caller.start(nursery, API + more)
    assert (await caller.call(host, method)).status == 403
    assert not caller.api.requests


async def test_mirrors_routes_and_redirects_take_no_key_to_another_server(nursery, autojump_clock):
    caller = await Caller.start(nursery, API + routes(HOST, f"{to(HOST)}, mirror: {{host: other.test}}"))
    caller.api.script(answer(307, headers=[(b"location", b"http://other.test/")]))
    assert (await caller.call()).status == 307
    await caller.call("other.test")
    caller.load(API + routes(HOST, to("other.test")))
    await caller.call()
    caller.load(API + routes("other.test", f"{to('other.test')}, mirror: {{host: {HOST}, port: {{number: 80}}}}"))
    await caller.call("other.test")
    await trio.sleep(1)
    assert keys_at(caller.other) == [None] * 4
    assert keys_at(caller.api) == [b"Bearer sk_first"]


@pytest.mark.parametrize("account", ["edge", "other"])
def test_a_gateway_is_a_caller_like_any_other(account):
    gateway = """---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge}
spec: {selector: {istio: edge}, servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}]}
"""
    rule = routes(HOST, to(HOST)).replace("spec: {", "spec: {gateways: [edge], ")
    mesh = Mesh.of(documents(API.replace("[worker]", "[edge]") + gateway + rule))
    snapshot = compile_snapshot(mesh, ProxyAttributes("gateway", "default", account, labels=(("istio", "edge"),)))
    cluster = next(each for each in snapshot.clusters if each.service == HOST)
    has_endpoints = any(group.endpoints for group in snapshot.endpoints if group.cluster == cluster.name)
    has_key = NAME in {secret.name for secret in snapshot.secrets}
    assert has_endpoints == has_key == bool(cluster.secret_headers) == (account == "edge")


@asynccontextmanager
async def open_api(mesh) -> AsyncIterator[FakeUpstream]:
    now = mesh.wall_clock()
    server = tls_server(CA.issue(None, dns=[HOST], not_before=now - 3600, not_after=now + 3600))
    api = FakeUpstream(context=lambda: server)
    mesh.names[HOST] = (ADDRESS,)
    async with trio.open_nursery() as nursery:
        await nursery.start(api.run, mesh.network.machine(ADDRESS), Address(ADDRESS, 443))
        yield api
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_a_running_mesh_with_services_on_demand(mesh):
    others = "".join(static_service(f"s{number}.test", OTHER) for number in range(MIN_PACKED_CLUSTERS))
    mesh.service("worker")
    mesh.service("web")
    async with open_api(mesh) as api:
        for key in (KEY, "sk_second"):
            mesh.put(others + API.replace(KEY, key), "api.yaml")
            await mesh.settled()
            (await mesh.call("worker", f"GET http://{HOST}/")).expect(status=200)
            (await mesh.call("web", f"GET http://{HOST}/")).expect(status=403)
    assert keys_at(api) == [b"Bearer sk_first", b"Bearer sk_second"]


@pytest.mark.slow
async def test_a_running_intercept_gets_the_key_only_while_that_is_allowed(mesh):
    text = API.replace("default", "staging").replace("{name: pay}", "{name: pay, namespace: staging}")
    await open_shop(mesh)
    laptop = await Laptop(mesh, "alice").intercept("api")
    async with open_api(mesh) as api:
        for is_allowed in (False, True, False):
            mesh.put(text.replace("[worker]", f"[api]\n  allowIntercepts: {str(is_allowed).lower()}"), "api.yaml")
            await mesh.settled()
            await trio.sleep(5)
            (await laptop.call(f"GET http://{HOST}/")).expect(status=200 if is_allowed else 403)
            assert bool(laptop.sidecar.engine.runtime.read_secret("credential://staging/pay")) == is_allowed
    assert keys_at(api) == [b"Bearer sk_first"]


def test_a_policy_reaches_as_far_as_its_service_entry():
    mesh = Mesh.of(documents(API.replace("resolution:", "exportTo: [.]\n  resolution:")))
    process = compile_snapshot(mesh, attrs.evolve(WORKER, namespace="shop")).process
    assert process is None or not process.denied_hosts


def test_a_sidecar_that_hides_the_host_from_its_callers_is_reported():
    assert "Sidecar default/default hides" in messages(API + ISOLATION)
    assert "hides" in messages(API + ISOLATION + routes(HOST, to(HOST)))
    assert not messages(API + ISOLATION.replace("istio-system/*", f"default/{HOST}"))
    own = ISOLATION.replace("name: default", "name: own").replace("istio-system", ".")
    assert not messages(API + ISOLATION + own.replace("spec: {", "spec: {workloadSelector: {labels: {app: worker}}, "))
