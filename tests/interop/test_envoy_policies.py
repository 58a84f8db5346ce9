"""A real Envoy with the filters that ``envoy/`` writes, held against what our own proxy decides by the same snapshot."""

from __future__ import annotations

import random
import socket
import ssl
from collections.abc import Sequence
from pathlib import Path

import attrs
import pytest

from meshd.config.compiler.policies.authz import compile_authorization, policies_for
from meshd.config.model.mesh import Mesh
from meshd.envoy.filters.admission import plan_admission
from meshd.envoy.filters.chain import http_filters, network_filters
from meshd.envoy.filters.rbac import ConnectionOrigin
from meshd.envoy.values import Json
from meshd.net.address import Address
from meshd.net.http.headers import Headers, RequestHead
from meshd.policy.authz.attributes import account_pattern
from meshd.policy.authz.filter import ConnectionAuthorization, RequestAuthorization
from meshd.protocol.snapshot.filters import AccessList, AccessLists, Authorization, AuthorizationRule, Source
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.request.exchange import ConnectionInfo, Exchange, namespace_of
from tests.support.builders.documents import documents
from tests.support.builders.envoy import (
    ANSWER,
    FILTERS,
    ROUTER,
    http_listener,
    listener,
    static_cluster,
    tcp_listener,
    with_tls,
)
from tests.support.builders.exchanges import connection
from tests.support.builders.pki import TestCa, load_identity
from tests.support.builders.resources import resource
from tests.support.builders.snapshots import policy
from tests.support.servers.envoy import fail_on_difference, read_response, real_envoy
from tests.support.system.http import Handler, ThreadedServer

pytestmark = pytest.mark.slow

PORT = 9080

IDS = ("cluster.local/ns/default/sa/a", "cluster.local/ns/prod/sa/a", "old.td/ns/def/sa/ab", "cluster.local/other")
VALUES = {
    "principals": ("cluster.local/ns/default/sa/a", "cluster.local/ns/*", "*/sa/a", "*"),
    "namespaces": ("default", "def*", "*d", "p*d", "d*d", "*"),
    "serviceAccounts": ("a", "prod/a", "default/ab"),
    "ipBlocks": ("127.0.0.0/8", "127.0.0.2", "10.0.0.0/8", "::1", "0.0.0.0/0", "::/0"),
    "remoteIpBlocks": ("127.0.0.1", "10.0.0.0/8"),
    "ports": ("9080", "80"),
    "hosts": ("a.ex", "A.ex:80", "*.ex", "a*", "*"),
    "methods": ("GET", "POST", "P*", "*T", "*"),
    "paths": ("/a", "/a*", "*b", "/x/{*}", "/x/{**}/b", "*"),
    "request.headers[x-a]": ("a", "a*", "*a", "a,b", "*"),
    "request.headers[:path]": ("/a", "/a?q", "/a*"),
    "request.headers[:authority]": ("a.ex", "*.ex"),
    "request.headers[:method]": ("GET", "P*"),
    "request.headers[upgrade]": ("*",),
    "source.ip": ("127.0.0.0/8", "10.0.0.0/8"),
    "source.namespace": ("default", "*"),
    "source.principal": ("cluster.local/ns/default/sa/a", "*"),
    "source.serviceAccount": ("default/a",),
    "destination.ip": ("127.0.0.1", "10.0.0.0/8"),
    "destination.port": ("9080", "80"),
    "connection.sni": ("mesh", "m*", "*"),
}
SOURCES = tuple(VALUES)[:5]
OPERATIONS = tuple(VALUES)[5:9]
CONDITIONS = tuple(VALUES)[9:]

METHODS = (b"GET", b"POST", b"PUT")
TARGETS = (b"/a", b"/a?q", b"/ab", b"/x/b", b"/x/", b"/x/y/b", b"/")
HOSTS = (b"a.ex", b"A.EX", b"a.ex:80", b"b.ex:8080", b"c")
LINES = (
    b"",
    b"x-a: a\r\n",
    b"x-a: \r\n",
    b"x-a: ab\r\n",
    b"x-a: b, a\r\n",
    b"x-a: b\r\nx-a: a\r\n",
    b"x_a: a\r\n",
    b"x-http-method-override: POST\r\n",
    b"x-http-method-override: get\r\nx-http-method-override: PUT\r\n",
    b"x_http_method: DELETE\r\n",
)


def chosen(rng: random.Random, fields: Sequence[str]) -> Json:
    """One or two fields with values, or with their ``not`` twin, or with both."""
    made: Json = {}
    for field in rng.sample(fields, rng.choice((1, 1, 2))):
        twin = f"not{field[0].upper()}{field[1:]}"
        for name in rng.choice(((field,), (field,), (twin,), (field, twin))):
            made[name] = rng.sample(VALUES[field], min(len(VALUES[field]), rng.choice((1, 1, 2))))
    return made


def condition(rng: random.Random) -> Json:
    key = rng.choice(CONDITIONS)
    names = rng.choice((("values",), ("notValues",), ("values", "notValues")))
    return {"key": key, **{name: rng.sample(VALUES[key], 1) for name in names}}


def rule(rng: random.Random) -> Json:
    parts = rng.sample(("from", "to", "when"), rng.choice((1, 1, 2, 3)))
    made: Json = {}
    if "from" in parts:
        made["from"] = [{"source": chosen(rng, SOURCES)} for _ in range(rng.choice((1, 1, 2)))]
    if "to" in parts:
        made["to"] = [{"operation": chosen(rng, OPERATIONS)} for _ in range(rng.choice((1, 1, 2)))]
    if "when" in parts:
        made["when"] = [condition(rng) for _ in range(rng.choice((1, 1, 2)))]
    return made


def authorization(rng: random.Random, *, tcp: bool) -> tuple[Json, Authorization]:
    """One or two policies as a user would write them, and what a proxy gets of them."""
    written = [
        {"action": rng.choice(("ALLOW", "DENY")), "rules": [rule(rng) for _ in range(rng.choice((1, 2)))]}
        for _ in range(rng.choice((1, 1, 2)))
    ]
    text = "".join(resource("AuthorizationPolicy", f"p{number}", spec) for number, spec in enumerate(written))
    policies = Mesh.of(documents(text)).authorization_policies
    found = compile_authorization(
        policies_for(policies, "default", (), "istio-system"), ("cluster.local", "old.td"), tcp=tcp
    )
    assert found is not None
    return {"policies": written}, found


@attrs.frozen
class Client:
    """Somebody who asks, by TLS with an identity or without one."""

    principal: str
    context: ssl.SSLContext

    def connect(self, port: int) -> socket.socket:
        plain = socket.create_connection(("127.0.0.1", port), timeout=60)
        return self.context.wrap_socket(plain, server_hostname="mesh")


def client_of(ca: TestCa, principal: str) -> Client:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if principal:
        identity = ca.issue(f"spiffe://{principal}")
        load_identity(context, identity)
    return Client(principal, context)


@pytest.fixture(scope="module")
def clients(ca: TestCa) -> list[Client]:
    return [client_of(ca, principal) for principal in ("", *IDS)]


def secured(made: Json, ca: TestCa) -> Json:
    """With TLS that asks clients for a certificate."""
    server = ca.issue("spiffe://cluster.local/ns/default/sa/server", dns=["mesh"])
    return with_tls(made, server.chain_pem, server.key_pem, ca.root_pem)


def info_of(client: Client) -> ConnectionInfo:
    """The connection as our own proxy would see it."""
    return connection(
        peer=Address("127.0.0.1", 1),
        local=Address("127.0.0.1", 1),
        destination_port=PORT,
        principal=client.principal,
        namespace=namespace_of(client.principal),
        server_name="mesh",
    )


def test_requests_are_decided_as_by_our_own_proxy(ca: TestCa, clients: list[Client], tmp_path: Path) -> None:
    rng = random.Random(7)
    made = [authorization(rng, tcp=False) for _ in range(100)]
    listeners = []
    for number, (_, each) in enumerate(made):
        filters = [*http_filters((each,), (), fail_on_difference, origin=ConnectionOrigin(port=PORT)), ROUTER]
        listeners.append(secured(http_listener(str(number), ANSWER, http_filters=filters), ca))
    verdicts = set()
    with real_envoy(tmp_path, {"listeners": listeners}) as ports:
        for number, (written, each) in enumerate(made):
            judge = RequestAuthorization(each)
            for client in rng.sample(clients, 2):
                with client.connect(ports[str(number)]) as connected:
                    for _ in range(12):
                        method, target, host, lines = map(rng.choice, (METHODS, TARGETS, HOSTS, LINES))
                        connected.sendall(b"%b %b HTTP/1.1\r\nhost: %b\r\n%b\r\n" % (method, target, host, lines))
                        asked = Exchange(info_of(client), RequestHead(method, target, host, Headers(lines)), 0.0)
                        ours = judge.request(asked)
                        theirs = read_response(connected)[0]
                        assert theirs == (200 if ours is None else 403), (written, client.principal, asked.request)
                        verdicts.add(theirs)
    assert verdicts == {200, 403}


def test_connections_are_decided_as_by_our_own_proxy(ca: TestCa, clients: list[Client], tmp_path: Path) -> None:
    rng = random.Random(7)
    made = [authorization(rng, tcp=True) for _ in range(60)]
    listeners = []
    for number, (_, each) in enumerate(made):
        bare = listener(str(number), "echo", {"@type": f"{FILTERS}.network.echo.v3.Echo"})
        bare["filter_chains"][0]["filters"][:0] = network_filters(
            (each,), fail_on_difference, origin=ConnectionOrigin(port=PORT)
        )  # type: ignore[index]
        listeners.append(secured(bare, ca))
    verdicts = set()
    with real_envoy(tmp_path, {"listeners": listeners}) as ports:
        for number, (written, each) in enumerate(made):
            judge = ConnectionAuthorization(each)
            for client in clients:
                with client.connect(ports[str(number)]) as connected:
                    connected.sendall(b"x")
                    passes = judge.accept(info_of(client)) is None
                    assert said(connected) == (b"x" if passes else b""), (written, client.principal)
                    verdicts.add(passes)
    assert len(verdicts) == 2


def said(connected: socket.socket) -> bytes:
    """What comes; nothing when the connection was ended."""
    try:
        return connected.recv(10)
    except (ConnectionResetError, ssl.SSLEOFError):
        return b""


class Greeter(Handler):
    def handle(self) -> None:
        self.request.sendall(b"hello")


@pytest.mark.parametrize("tls", [False, True])
def test_only_allowed_clients_are_greeted(ca: TestCa, clients: list[Client], tmp_path: Path, tls: bool) -> None:
    rng = random.Random(8)
    policies = [authorization(rng, tcp=True) for _ in range(40)]
    addresses = tuple(f"100.100.{100 + number % 100}.{100 + number // 100}" for number in range(1000))
    long_list = AccessLists((AccessList("AccessList default/long", entries=addresses),))
    listeners = []
    for number, (_, spec) in enumerate(policies):
        specs = (spec, long_list) if number >= 38 else (spec,)
        guards = network_filters(specs, fail_on_difference, origin=ConnectionOrigin(port=PORT))
        admission = plan_admission(guards, port=PORT, tls=tls)
        assert not admission.waits_for_client
        proxy = tcp_listener(str(number), "server", **admission.proxy_settings)
        proxy["filter_chains"][0]["filters"][:0] = [*guards, *admission.filters]
        listeners.append(secured(proxy, ca) if tls else proxy)
    greetings = set()
    with (
        ThreadedServer(Greeter) as server,
        real_envoy(
            tmp_path, {"listeners": listeners, "clusters": [static_cluster("server", server.server_port)]}
        ) as ports,
    ):
        for number, (written, spec) in enumerate(policies):
            port = ports[str(number)]
            for client in clients if tls else clients[:1]:
                info = attrs.evolve(info_of(client), server_name="mesh" if tls else "")
                greeting = b"hello" if ConnectionAuthorization(spec).accept(info) is None else b""
                with client.connect(port) if tls else socket.create_connection(("127.0.0.1", port), 60) as connected:
                    assert said(connected) == greeting, f"{number} {written} {client.principal}"
                greetings.add(greeting)
    assert len(greetings) == 2


@pytest.mark.parametrize("action", ["allow", "deny"])
def test_a_long_service_account_decides_who_is_greeted(ca: TestCa, tmp_path: Path, action: str) -> None:
    namespace, name = "payments-production", "transaction-reconciliation-worker"
    source = Source(service_accounts=(StringMatch(MatchKind.REGEX, account_pattern(namespace, name)),))
    policies = (policy(AuthorizationRule((source,))),)
    spec = Authorization(allow=policies) if action == "allow" else Authorization(deny=policies)
    lists = AccessLists((AccessList("AccessList default/block", entries=("10.0.0.1",)),))
    guards = network_filters((spec, lists), fail_on_difference, origin=ConnectionOrigin(port=PORT))
    admission = plan_admission(guards, port=PORT, tls=True)
    assert not admission.waits_for_client
    proxy = tcp_listener("mail", "server", **admission.proxy_settings)
    proxy["filter_chains"][0]["filters"][:0] = [*guards, *admission.filters]
    matching = ("td/ns/{0}/sa/{1}", "td/x/ns/{0}/y/sa/{1}/z")
    others = ("", "td/ns/{0}/sa/{1}x", "td/ns/{0}x/sa/{1}", "td/sa/{1}/ns/{0}", "ns/{0}/sa/{1}", "td/a")
    with ThreadedServer(Greeter) as server:
        resources = {"listeners": [secured(proxy, ca)], "clusters": [static_cluster("server", server.server_port)]}
        with real_envoy(tmp_path, resources) as ports:
            for form in (*matching, *others):
                is_allowed = (form in matching) == (action == "allow")
                with client_of(ca, form.format(namespace, name)).connect(ports["mail"]) as connected:
                    assert bool(said(connected)) == is_allowed, form
