"""The API as strangers, proxies and administrators meet it."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.agent.settings import AgentLimits
from meshd.certs.authority import Subject
from meshd.certs.spiffe.bundle import SpiffeBundle, read_bundle
from meshd.certs.spiffe.federation import FederatedTrust
from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.x509.ca_keys import MAX_CSR_SIZE
from meshd.certs.x509.crypto import describe
from meshd.control.api.context import ApiLimits
from meshd.control.api.listener import ServingLimits
from meshd.control.api.operator.pages import RESULTS_PATH
from meshd.control.api.operator.roles import Role
from meshd.control.api.requests import Caller, Refusal
from meshd.control.api.server import RESOURCE_PATHS, ControlApi, _cost_of, bearer_credential, read_body
from meshd.control.ca.acceptance import certificate_refusal
from meshd.control.ca.authority import open_authority
from meshd.control.ca.bans import Ban
from meshd.control.ca.bundle import BundleEndpoint
from meshd.control.ca.issuer import IssueRates
from meshd.control.graph.calls import RecordedCallsApi
from meshd.control.registry.proxies import NodeLimits
from meshd.control.staleness.gate import UNCONFIRMED
from meshd.errors import ConfigError, IdentityError
from meshd.net.address import Address
from meshd.net.backoff import Backoff
from meshd.net.http.headers import Headers, RequestHead
from meshd.net.http.server import serve_connection
from meshd.net.memory import memory_pair
from meshd.net.timers import Timers
from meshd.net.token_bucket import Rate
from meshd.protocol.messages.calls import ComparedNames
from meshd.protocol.messages.evaluation import TrafficRequest
from meshd.protocol.messages.operator import MAX_UPLOAD_SIZE, SentText
from meshd.protocol.messages.proxy import MAX_BATCH_PARTS, STALE_HEADER, CertificateRequest, SecretResponse, write
from meshd.protocol.snapshot.root import SecretRef
from tests.support.builders.pki import make_ca
from tests.support.mesh.control import LOCAL_SECRET, OPERATORS, RunningControl, WallClock, snapshot
from tests.support.mesh.control_client import (
    REGISTRATION,
    Client,
    ask_operators,
    audit_lines,
    identity_of,
    registered_client,
    request,
    start_control,
)
from tests.support.system.paths import DOCS


@pytest.fixture
def stranger(control: RunningControl) -> Client:
    return Client(control)


@pytest.fixture
def proxy(control: RunningControl) -> Client:
    return Client(control, identity_of(control))


async def test_the_bundle_is_for_everybody(stranger: Client, control: RunningControl) -> None:
    assert (await stranger.ask("GET", "/v1/bundle")).json["unconfirmed"] == ""
    control.authority.set_federated_trust(FederatedTrust())
    answer = await stranger.ask("GET", "/v1/bundle")
    assert answer.json == {"bundle": control.authority.bundle.pem, "trust_domain": "cluster.local"}
    etag = answer.headers.get(b"etag").decode()
    assert (await stranger.ask("GET", "/v1/bundle", if_none_match=etag)).status == 304


async def test_other_trust_domains_read_it_in_spiffes_format(control: RunningControl) -> None:
    async def fetch() -> SpiffeBundle:
        answer = await Client(control).ask("GET", "/v1/spiffe-bundle")
        assert [key["use"] for key in answer.json["keys"]][-1] == "jwt-svid"
        return read_bundle(answer.body)

    found = await fetch()
    assert found.roots == control.authority.bundle.roots
    assert found.sequence >= int(control.clock()) - 5
    assert await fetch() == found
    another = make_ca("another")
    assert control.authority.set_federated_trust(FederatedTrust((another.pem,)), is_saved=True)
    assert await fetch() == found, "the store may no longer have this root"
    control.authority.set_federated_trust(FederatedTrust((another.pem,)))
    news = await fetch()
    assert another.pem in news.roots
    assert news.sequence > found.sequence
    again = BundleEndpoint(control.state / "published-bundle.json", control.authority, control.jwt, lambda: 0.0)
    control.authority.set_federated_trust(FederatedTrust())
    (answer,) = [await handler(None) for handler in again.routes.values()]  # type: ignore[arg-type]
    assert read_bundle(answer.body).sequence == news.sequence + 1, "it never goes back"


async def test_a_certificate_for_a_token_is_audited(stranger: Client, control: RunningControl) -> None:
    bearer = "Bearer " + control.token()
    answer = await stranger.ask("POST", "/v1/certificates", request(), authorization=bearer, meshd_node="n1")
    assert answer.status == 200
    facts = describe(answer.json["chain"])[0]
    assert facts.spiffe_id == answer.json["spiffe_id"] == "spiffe://cluster.local/ns/default/sa/reviews"
    (line,) = audit_lines(control.state)
    assert line["event"] == "certificate_issued"
    assert line["identity"] == facts.spiffe_id
    assert line["serial"] == facts.serial
    assert str(line["by"]).startswith("token ")
    assert line["node"] == "n1"
    assert bearer[7:].rpartition(".")[2] not in json.dumps(line)


async def test_a_refusal_is_audited_without_the_token(stranger: Client, control: RunningControl) -> None:
    bearer = f"meshd1.{'0' * 16}.{'B' * 43}"
    answer = await stranger.ask("POST", "/v1/certificates", request(), authorization=f"Bearer {bearer}")
    assert (answer.status, answer.code) == (403, "identity_refused")
    (line,) = audit_lines(control.state)
    assert line["event"] == "certificate_refused"
    assert "B" * 43 not in json.dumps(line)


async def test_a_full_disk_puts_off_who_joins_and_does_not_refuse_him(control: RunningControl) -> None:
    stranger, bearer, asked = Client(control), f"Bearer {control.token()}", request()
    log = control.state / "audit.log"
    log.unlink()
    log.symlink_to("/dev/full")
    control.audit.reopen()
    answer = await stranger.ask("POST", "/v1/certificates", asked, authorization=bearer)
    assert (answer.status, answer.code) == (503, "not_written")
    log.unlink()
    control.audit.reopen()
    answer = await stranger.ask("POST", "/v1/certificates", asked, authorization=bearer)
    assert answer.status == 200, "the token is as good as before"


async def test_nothing_proven(control: RunningControl) -> None:
    answer = await Client(control).ask(
        "POST", "/v1/certificates", request(namespace="default", service_account="admin")
    )
    assert (answer.status, answer.code) == (401, "no_credential")
    assert "meshd token create" in answer.json["message"]


async def test_renewal_is_for_oneself_only(proxy: Client) -> None:
    answer = await proxy.ask("POST", "/v1/certificates", request())
    assert answer.json["spiffe_id"].endswith("/sa/reviews")
    answer = await proxy.ask("POST", "/v1/certificates", request(service_account="admin"))
    assert (answer.status, answer.code) == (403, "identity_refused")
    assert "the client certificate is for default/reviews" in answer.json["message"]


async def test_a_bad_request_does_not_use_the_token_up(stranger: Client, control: RunningControl) -> None:
    bearer = "Bearer " + control.token()
    for csr in ("", "x", "-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----\n"):
        answer = await stranger.ask("POST", "/v1/certificates", {"csr": csr}, authorization=bearer)
        assert (answer.status, answer.code) == (403, "identity_refused")
    assert (await stranger.ask("POST", "/v1/certificates", request(), authorization=bearer)).status == 200


async def test_the_local_credential_from_this_machine(control: RunningControl) -> None:
    local = Client(control)
    bearer = f"Bearer {LOCAL_SECRET}"
    for account in ("a", "b", "a"):
        body = request(namespace="shop", service_account=account)
        answer = await local.ask("POST", "/v1/certificates", body, authorization=bearer)
        assert answer.json["spiffe_id"] == f"spiffe://cluster.local/ns/shop/sa/{account}"
    assert [line["by"] for line in audit_lines(control.state)] == ["local"] * 3


async def test_the_local_credential_from_elsewhere_is_worth_nothing(control: RunningControl) -> None:
    asked = CertificateRequest(str(request()["csr"]))
    caller = Caller(Address("10.0.0.77", 5000), bearer=LOCAL_SECRET)
    with pytest.raises(Refusal, match="was not sent from this machine"):
        control.issuer.issue(caller, asked, trio.current_time())
    for host in ("127.0.0.1", "127.3.2.1", "::1", "::ffff:127.0.0.1"):
        control.issuer.issue(Caller(Address(host, 5000), bearer=LOCAL_SECRET), asked, trio.current_time())


async def test_a_wrong_local_credential(control: RunningControl) -> None:
    answer = await Client(control).ask("POST", "/v1/certificates", request(), authorization="Bearer local.wrong")
    assert answer.status == 403
    assert "The control plane may have been restarted" in answer.json["message"]


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "/v1/config"),
        ("PUT", "/v1/registration"),
        ("DELETE", "/v1/registration"),
        ("POST", "/v1/parts"),
        ("POST", "/v1/secrets"),
    ],
)
async def test_a_stranger_gets_nothing(control: RunningControl, method: str, path: str) -> None:
    answer = await Client(control).ask(method, path, meshd_node="n1", authorization=f"Bearer {control.token()}")
    assert (answer.status, answer.code) == (401, "certificate_required")


@pytest.mark.parametrize("node", ["", "../x", "a b", "x" * 300])
async def test_a_node_must_have_a_name(proxy: Client, node: str) -> None:
    headers = {"meshd_node": node} if node else {}
    answer = await proxy.ask("GET", "/v1/config", **headers)
    assert (answer.status, answer.code) == (400, "node_required")


async def test_not_registered(proxy: Client) -> None:
    answer = await proxy.ask("GET", "/v1/config", meshd_node="n1")
    assert (answer.status, answer.code) == (409, "unregistered")


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"{",
        b"[]",
        b"null",
        b'{"unknown": 1}',
        b'{"namespace": "bank"}',
        b'{"spiffe_id": "spiffe://cluster.local/ns/x/sa/y"}',
        b'{"inbound_port": "80"}',
        b'{"inbound_port": 70000}',
        b'{"inbound_port": true}',
        b'{"kind": "king"}',
        b'{"address": "a b"}',
        b'{"labels": {"a": "b"}}',
        b'{"labels": [["a b", "c"]]}',
        json.dumps({"labels": [[f"l{index}", "x"] for index in range(65)]}).encode(),
        b"[" * 50_000,
    ],
)
async def test_a_registration_is_read_strictly(proxy: Client, control: RunningControl, body: bytes) -> None:
    answer = await proxy.ask("PUT", "/v1/registration", body, meshd_node="n1")
    assert (answer.status, answer.code) == (400, "bad_request")
    assert len(control.nodes) == 0


async def test_who_a_node_is_comes_from_its_certificate(control: RunningControl) -> None:
    reviews, ratings = [await registered_client(control, each, "same-name") for each in ("reviews", "ratings")]
    assert len(control.nodes) == 2
    one = await reviews.ask("GET", "/v1/config", meshd_node="same-name")
    two = await ratings.ask("GET", "/v1/config", meshd_node="same-name")
    assert one.body != two.body
    await ratings.ask("DELETE", "/v1/registration", meshd_node="same-name")
    assert [node.key.spiffe_id for node in control.nodes] == ["spiffe://cluster.local/ns/default/sa/reviews"]


async def test_parts_of_others_do_not_exist(control: RunningControl) -> None:
    reviews, ratings = [await registered_client(control, each, "n1") for each in ("reviews", "ratings")]
    for proxy in (reviews, ratings):
        await proxy.ask("GET", "/v1/config", meshd_node="n1")
    mine, theirs = [control.publisher.current(node.scope) for node in control.nodes]
    assert mine is not None
    assert theirs is not None
    for digest in mine.parts:
        answer = await reviews.ask("POST", "/v1/parts", {"digests": [digest]}, meshd_node="n1")
        assert answer.body == mine.parts[digest] + b"\n"
    foreign = sorted(set(theirs.parts) - set(mine.parts))
    assert foreign
    for digest in [*foreign, "0" * 64]:
        answer = await reviews.ask("POST", "/v1/parts", {"digests": [digest]}, meshd_node="n1")
        assert (answer.status, answer.code) == (404, "no_part")
    both = [next(iter(mine.parts)), foreign[0]]
    assert (await reviews.ask("POST", "/v1/parts", {"digests": both}, meshd_node="n1")).status == 404
    many = ["0" * 64] * 513
    assert (await reviews.ask("POST", "/v1/parts", {"digests": many}, meshd_node="n1")).status == 400


async def test_secrets_are_for_those_whose_configuration_names_them(
    control: RunningControl, nursery: trio.Nursery
) -> None:
    name = "kubernetes://web"
    await control.restart(nursery, secrets=lambda _scope, asked: SecretResponse(asked, "v1", "CERT", "KEY"))
    control.publish(gateway=snapshot("g", secrets=(SecretRef(name, "v1"),)), reviews=snapshot("one"))
    gateway, reviews = [await registered_client(control, each, "n1") for each in ("gateway", "reviews")]
    assert (await gateway.ask("POST", "/v1/secrets", {"names": [name]}, meshd_node="n1")).json["key"] == "KEY"
    for proxy, names in ((reviews, [name]), (gateway, [name, name + "x"])):
        answer = await proxy.ask("POST", "/v1/secrets", {"names": names}, meshd_node="n1")
        assert (answer.status, answer.code) == (404, "no_secret")


async def test_the_rates_allow_what_many_proxies_send_at_their_start(
    control: RunningControl, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    limits = ApiLimits(per_caller=Rate(1.0, 3.0))
    await control.restart(nursery, limits=limits)
    gateway = Client(control, identity_of(control, "gateway"))
    for number in range(15):
        assert (await gateway.ask("PUT", "/v1/registration", REGISTRATION, meshd_node=f"n{number}")).status == 200
    statuses = [(await gateway.ask("GET", "/v1/config", meshd_node="other")).status for _ in range(2)]
    assert statuses == [409, 429]


async def test_conditional_and_waiting_polls(control: RunningControl, autojump_clock: MockClock) -> None:
    proxy = await registered_client(control, node="n1")
    first = await proxy.ask("GET", "/v1/config", meshd_node="n1", prefer="wait=30")
    assert first.status == 200
    etag = first.headers.get(b"etag").decode()
    began = trio.current_time()
    known = f'"{"0" * 64}", W/{etag}'
    assert (await proxy.ask("GET", "/v1/config", meshd_node="n1", if_none_match=known)).status == 304
    assert trio.current_time() == began
    answer = await proxy.ask("GET", "/v1/config", meshd_node="n1", if_none_match=etag, prefer="respond-async, wait=12")
    assert (answer.status, trio.current_time() - began) == (304, 12)
    # Longer than a control plane is willing to hold.
    began = trio.current_time()
    answer = await proxy.ask("GET", "/v1/config", meshd_node="n1", if_none_match=etag, prefer="wait=999999")
    assert (answer.status, trio.current_time() - began) == (304, 60)


async def test_before_the_store_is_read_a_poll_is_held_a_little(
    nursery: trio.Nursery, control: RunningControl, autojump_clock: MockClock
) -> None:
    await control.restart(nursery)
    proxy = await registered_client(control, node="n1")
    answer = await proxy.ask("GET", "/v1/config", meshd_node="n1")
    assert (answer.status, answer.code) == (503, "not_ready")
    assert answer.json["retry_after"] == 1

    async def soon() -> None:
        await trio.sleep(2)
        control.publish(reviews=snapshot("one"))

    nursery.start_soon(soon)
    began = trio.current_time()
    assert (await proxy.ask("GET", "/v1/config", meshd_node="n1")).status == 200
    assert trio.current_time() - began == 2


async def test_what_cannot_be_compiled_for_a_node(control: RunningControl) -> None:
    proxy = await registered_client(control, "unknown", node="n1")
    answer = await proxy.ask("GET", "/v1/config", meshd_node="n1")
    assert (answer.status, answer.code) == (503, "no_configuration")
    assert "nothing for unknown" in answer.json["message"]


async def test_draining_answers_waiting_polls(control: RunningControl, autojump_clock: MockClock) -> None:
    proxy = await registered_client(control, node="n1")
    first = await proxy.ask("GET", "/v1/config", meshd_node="n1")
    etag = first.headers.get(b"etag").decode()
    async with trio.open_nursery() as waiting:

        async def stop() -> None:
            await trio.sleep(5)
            control.api.drain()

        waiting.start_soon(stop)
        began = trio.current_time()
        answer = await proxy.ask("GET", "/v1/config", meshd_node="n1", if_none_match=etag, prefer="wait=30")
    assert (answer.status, trio.current_time() - began) == (304, 5)


@pytest.mark.slow
async def test_one_identity_cannot_take_all_polls(control: RunningControl, autojump_clock: MockClock) -> None:
    polling, statuses = control.api.polling, []
    polling._limits = attrs.evolve(polling._limits, max_waiting=9, max_waiting_per_node=9)

    async def poll(identity, etag) -> None:
        client = Client(control, identity)
        answer = await client.ask("GET", "/v1/config", meshd_node="n1", if_none_match=etag, prefer="wait=5")
        statuses.append(answer.status)

    async with trio.open_nursery() as polls:
        for account, count, waiting in (("reviews", 9, 8), ("ratings", 1, 9)):
            identity = identity_of(control, account)
            proxy = Client(control, identity)
            await proxy.ask("PUT", "/v1/registration", REGISTRATION, meshd_node="n1")
            etag = (await proxy.ask("GET", "/v1/config", meshd_node="n1")).headers.get(b"etag").decode()
            for _ in range(count):
                polls.start_soon(poll, identity, etag)
            await trio.sleep(1)
            assert polling.waiting == waiting
    assert statuses.count(429) == 1


async def test_polls_of_one_node_are_bounded(control: RunningControl, autojump_clock: MockClock) -> None:
    identity = identity_of(control)
    proxy = Client(control, identity)
    await proxy.ask("PUT", "/v1/registration", REGISTRATION, meshd_node="n1")
    etag = (await proxy.ask("GET", "/v1/config", meshd_node="n1")).headers.get(b"etag").decode()
    statuses: list[int] = []

    async def poll() -> None:
        answer = await Client(control, identity).ask(
            "GET", "/v1/config", meshd_node="n1", if_none_match=etag, prefer="wait=5"
        )
        statuses.append(answer.status)

    async with trio.open_nursery() as polls:
        for _ in range(6):
            polls.start_soon(poll)
    assert sorted(statuses) == [304] * 4 + [429] * 2
    assert control.api.polling.waiting == 0


@pytest.mark.parametrize(
    "status", [b"x", b"[]", b'{"applied": "v1"}', b'{"node": "a"}', b'{"reason": "' + b"x" * 600 + b'"}']
)
async def test_a_status_is_read_strictly(control: RunningControl, status: bytes) -> None:
    proxy = await registered_client(control, node="n1")
    answer = await proxy.ask("GET", "/v1/config", meshd_node="n1", meshd_status=status.decode())
    assert (answer.status, answer.code) == (400, "bad_request")


async def test_too_large_a_body(proxy: Client) -> None:
    for length in (70_000, 10**15, None):
        client = await proxy.channel._current_client()
        stream = client.open()
        headers = Headers.of([(b"meshd-node", b"n1")])
        head = RequestHead(b"PUT", b"/v1/registration", b"control", headers, length=length)
        await stream.send_head(head, b"x" * (20 if length else 66_000), end=False)
        assert (await stream.receive_head()).status == 413
        assert b'"too_large"' in await stream.body.receive()
        stream.finish()
    assert (await proxy.ask("PUT", "/v1/registration", REGISTRATION, meshd_node="n1")).status == 200


async def test_unknown_places(stranger: Client) -> None:
    for method, path, status in (
        ("GET", "/", 404),
        ("GET", "/v2/config", 404),
        ("GET", "/v1/parts", 405),
        ("DELETE", "/v1/bundle", 405),
        ("PUT", "/v1/certificates", 405),
        ("GET", "/v1/%2e%2e/config", 404),
    ):
        assert (await stranger.ask(method, path)).status == status, path


async def test_a_connection_without_tls_has_no_identity(control: RunningControl, nursery: trio.Nursery) -> None:
    near, far = memory_pair()
    nursery.start_soon(partial(serve_connection, far, control.api.handle, timers=Timers()))
    await near.send(b"GET /v1/config HTTP/1.1\r\nhost: a\r\n\r\n")
    assert (await near.receive()).startswith(b"HTTP/1.1 401 ")


async def test_rates_by_caller(nursery: trio.Nursery, control: RunningControl, autojump_clock: MockClock) -> None:
    await control.restart(nursery, limits=ApiLimits(per_caller=Rate(1.0, 3.0)))
    stranger, proxy = Client(control), Client(control, identity_of(control))
    statuses = [(await stranger.ask("GET", "/v1/bundle")).status for _ in range(4)]
    assert statuses == [200, 200, 200, 429]
    assert (await proxy.ask("GET", "/v1/bundle")).status == 200, "one caller's storm is not another's"
    statuses = [(await proxy.ask("GET", "/v1/bundle", meshd_node=name)).status for name in "abc"]
    assert statuses == [200, 200, 429], "a new node name must not give a new limit"
    await trio.sleep(1)
    assert (await stranger.ask("GET", "/v1/bundle")).status == 200
    assert (await proxy.ask("PUT", "/v1/registration", REGISTRATION, meshd_node="a")).status == 200
    assert (await proxy.ask("GET", "/v1/bundle", meshd_node="a")).status == 200, "a registered proxy has its own limit"
    peer = Client(control, identity_of(control, "control", namespace="meshd-system"))
    assert {(await peer.ask("GET", "/v1/bundle")).status for _ in range(4)} == {200}
    assert (await peer.ask("DELETE", "/v1/parts")).status == 405


async def test_guessing_tokens_is_slow(stranger: Client, autojump_clock: MockClock) -> None:
    guess = f"Bearer meshd1.{'0' * 16}.{'A' * 43}"
    tries = [(await stranger.ask("POST", "/v1/certificates", request(), authorization=guess)).status for _ in range(25)]
    assert tries == [403] * 20 + [429] * 5


@pytest.mark.slow
async def test_nodes_are_for_administrators(control: RunningControl, nursery: trio.Nursery) -> None:
    proxy = await registered_client(control, node="n1")
    assert (await proxy.ask("GET", "/v1/nodes")).code == "not_admin"
    assert (await Client(control).ask("GET", "/v1/nodes")).code == "not_admin"
    assert (await Client(control).ask("GET", "/v1/nodes", authorization="Bearer local.x")).code == "not_admin"
    answer = await Client(control).ask("GET", "/v1/nodes", authorization=f"Bearer {LOCAL_SECRET}")
    (row,) = answer.json["nodes"]
    assert row["name"] == "n1"
    assert row["status"] == "NEVER"
    assert row["published"]
    await control.restart(nursery, admins=frozenset({"spiffe://cluster.local/ns/ops/sa/admin"}))
    admin = Client(control, identity_of(control, "admin", namespace="ops"))
    assert (await admin.ask("GET", "/v1/nodes")).status == 200


async def test_a_connection_does_not_outlive_its_certificate(
    control: RunningControl, autojump_clock: MockClock
) -> None:
    proxy = Client(control, identity_of(control, ttl=60.0))
    assert (await proxy.ask("PUT", "/v1/registration", REGISTRATION, meshd_node="n1")).status == 200
    connection = proxy.channel._client
    assert connection is not None
    proxy.channel._contexts.identity = lambda: proxy.channel._opened_with  # type: ignore[method-assign, assignment, return-value]
    await trio.sleep(61)
    answer = await proxy.ask("GET", "/v1/config", meshd_node="n1")
    assert proxy.channel._client is connection
    assert (answer.status, answer.code) == (401, "certificate_expired")


async def test_a_certificate_of_another_ca(control: RunningControl, tmp_path: Path) -> None:
    other = open_authority(tmp_path / "other", "cluster.local", control.clock)
    identity = other.make_identity(Subject("spiffe://cluster.local/ns/default/sa/reviews"))
    foreign = Client(control, attrs.evolve(identity, bundle_pem=control.authority.bundle.pem))
    with pytest.raises(IdentityError, match="does not accept the certificate of this proxy"):
        await foreign.ask("GET", "/v1/config", meshd_node="n1")
    assert control.counted == []


async def test_a_certificate_of_another_trust_domain(control: RunningControl) -> None:
    identity = control.authority.make_identity(Subject("spiffe://other.example/ns/default/sa/reviews"))
    foreign = Client(control, identity)
    with pytest.raises(IdentityError):
        await foreign.ask("GET", "/v1/config", meshd_node="n1")
    assert control.counted == []


async def test_the_operators_port(control: RunningControl) -> None:
    assert await ask_operators(control, "/ready") == (200, b"ready\n")
    assert await ask_operators(control, "/metrics") == (200, b"meshd_up 1\n")
    status, body = await ask_operators(control, "/debug/statistics")
    assert status == 200
    assert json.loads(body)["publisher"]["generation"] == 1
    assert (await ask_operators(control, "/debug/nodes"))[1] == b'{"nodes":[]}'
    assert await ask_operators(control, "/debug/findings") == (200, b"[]")
    assert await ask_operators(control, "/debug/sources") == (200, b"[]")
    assert (await ask_operators(control, "/debug/secrets"))[0] == 404
    assert (await ask_operators(control, "/ready", method=b"POST"))[0] == 405


async def test_the_operators_port_is_not_lent_to_a_browser(control: RunningControl) -> None:
    """A page whose name points at 127.0.0.1 asks by its own name."""
    assert (await ask_operators(control, "/debug/nodes", b"evil.example:15014"))[0] == 421
    assert (await ask_operators(control, "/metrics", b"evil.example:15014"))[0] == 421
    assert (await ask_operators(control, "/debug/prometheus", b"10.0.0.7:15014"))[0] == 421
    # Probes and Prometheus call it by its address.
    assert (await ask_operators(control, "/ready", b"10.0.0.7:15014"))[0] != 421
    assert (await ask_operators(control, "/debug/nodes", b"10.0.0.7:15014"))[0] == 421
    assert (await ask_operators(control, "/debug/nodes", b"127.0.0.1:15014"))[0] == 200
    assert (await ask_operators(control, "/debug/nodes", b"[::1]:15014"))[0] == 200


async def test_a_private_console_answers_operators_only(tmp_path: Path, nursery: trio.Nursery) -> None:
    control = await start_control(tmp_path, nursery, private_console=True)
    _, credential = control.operators.add("alice", Role.VIEWER)
    assert (await ask_operators(control, "/debug/nodes"))[0] == 401
    assert (await ask_operators(control, "/debug/prometheus"))[0] == 401
    assert await ask_operators(control, "/debug/prometheus", credential=credential) == (200, b"[]")
    assert (await ask_operators(control, "/debug/nodes", credential="meshdop1.alice.x"))[0] == 401
    assert (await ask_operators(control, "/debug/nodes", b"mesh.example", credential=credential))[0] == 200
    for path in ("/ready", "/metrics"):
        assert (await ask_operators(control, path))[0] == 200


async def explain_backwards(body: bytes) -> bytes:
    if not body:
        raise ConfigError("there is no question")
    return body[::-1]


async def test_explanations_are_for_administrators(tmp_path: Path, nursery: trio.Nursery) -> None:
    control = await start_control(tmp_path, nursery, explain=explain_backwards)
    local = f"Bearer {LOCAL_SECRET}"
    stranger = Client(control)
    answer = await stranger.ask("POST", "/v1/explain", b"abc", authorization=local)
    assert (answer.status, answer.body) == (200, b"cba")
    assert answer.headers.get(b"cache-control") == b"no-store"
    refused = await Client(control, identity_of(control)).ask("POST", "/v1/explain", b"abc")
    assert (refused.status, refused.code) == (403, "not_admin")
    wrong = await stranger.ask("POST", "/v1/explain", b"", authorization=local)
    assert (wrong.status, wrong.code, wrong.json["message"]) == (400, "bad_request", "there is no question")


async def test_explanations_at_the_operators_port(tmp_path: Path, nursery: trio.Nursery) -> None:
    control = await start_control(tmp_path, nursery, explain=explain_backwards)
    assert await ask_operators(control, "/debug/explain", method=b"POST", body=b"abc") == (200, b"cba")
    assert (await ask_operators(control, "/debug/explain", method=b"POST"))[0] == 400
    assert (await ask_operators(control, "/debug/explain"))[0] == 404
    assert (await ask_operators(control, "/debug/explain", b"evil.example", method=b"POST", body=b"a"))[0] == 421


async def test_recorded_calls_at_the_operators_port(tmp_path: Path, nursery: trio.Nursery) -> None:
    """For the preview in the console, and for commands with the URL of the console."""

    async def evaluate(_calls: object, asked: TrafficRequest) -> bytes:
        return asked.files[0].text.encode()

    calls = RecordedCallsApi(None, WallClock(), lambda: None, ComparedNames, evaluate, lambda: 0.0)
    control = await start_control(tmp_path, nursery, calls=calls)
    asked = write(TrafficRequest(files=(SentText("a", "x" * 2_000_000),)))
    assert await ask_operators(control, "/debug/traffic", method=b"POST", body=asked) == (200, b"x" * 2_000_000)
    assert await ask_operators(control, "/debug/calls") == (200, b'{"lines":[]}')
    assert (await ask_operators(control, "/debug/calls?hours=1"))[0] == 400


async def test_pages_of_others_ask_nothing_at_the_operators_port(tmp_path: Path, nursery: trio.Nursery) -> None:
    control = await start_control(tmp_path, nursery, explain=explain_backwards)
    for origin, status in (
        (b"http://localhost:15014", 200),
        (b"http://evil.example", 403),
        (b"null", 403),
        (b"a://b://localhost", 403),
    ):
        asked = await ask_operators(control, "/debug/explain", method=b"POST", body=b"abc", origin=origin)
        assert asked[0] == status
    assert (await ask_operators(control, "/metrics", b"192.0.2.1", origin=b"http://192.0.2.1"))[0] == 403


async def test_the_console_comes_to_whoever_asks_and_what_it_shows_does_not(
    tmp_path: Path, nursery: trio.Nursery
) -> None:
    control = await start_control(tmp_path, nursery, private_console=True)
    for path in ("/", "/?from=a-bookmark", "/console/main.js"):
        status, body = await ask_operators(control, path, b"mesh.example")
        assert status == 200
        assert body
    assert await ask_operators(control, "/", method=b"HEAD") == (200, b"")
    assert (await ask_operators(control, "/", method=b"POST", body=b"a"))[0] == 401
    assert (await ask_operators(control, "/debug/nodes", b"mesh.example"))[0] == 421


async def test_what_else_viewers_may_ask(tmp_path: Path, nursery: trio.Nursery) -> None:
    async def service(query: Mapping[str, str]) -> bytes:
        return json.dumps(dict(query)).encode()

    control = await start_control(tmp_path, nursery, others={"/debug/service": service})
    asked = await ask_operators(control, "/debug/service?host=a%20b&namespace=")
    assert asked == (200, b'{"host": "a b"}')
    assert (await ask_operators(control, "/debug/service?" + "a=1&" * 30))[0] == 400
    assert (await ask_operators(control, "/debug/service", b"evil.example"))[0] == 421
    assert b"/debug/service, and (POST)" in (await ask_operators(control, "/debug/else"))[1]


async def test_an_operators_page_may_have_another_name(tmp_path: Path, nursery: trio.Nursery) -> None:
    control = await start_control(tmp_path, nursery, explain=explain_backwards)
    _, credential = control.operators.add("alice", Role.VIEWER)

    async def ask(origin: bytes, credential: str) -> int:
        name = b"mesh.example:15014"
        question = {"method": b"POST", "body": b"abc", "origin": origin, "credential": credential}
        return (await ask_operators(control, "/debug/explain", name, **question))[0]  # type: ignore[arg-type]

    assert await ask(b"http://mesh.example:15014", credential) == 200
    assert await ask(b"http://mesh.example:15014", "") == 421
    assert await ask(b"http://mesh.example:8080", credential) == 403
    assert await ask(b"http://evil.example", credential) == 403


def api_documentation() -> str:
    return "\n".join((DOCS / page).read_text() for page in ("reference/control-api.md", "develop/private-api.md"))


async def test_the_documentation_names_every_request(control: RunningControl) -> None:
    text = api_documentation()
    for method, path in control.api._by_path:
        assert f"`{method.decode()} {path}" in text, path


def test_the_documentation_has_the_limits_in_force() -> None:
    text = api_documentation()
    api, serving, nodes, issue, agent = ApiLimits(), ServingLimits(), NodeLimits(), IssueRates(), AgentLimits()
    rows = {
        "connections; of them without": f"{serving.max_connections:,}; {serving.max_anonymous:,}",
        "TLS handshake": f"{serving.handshake_timeout:.0f} s, {serving.http.header_timeout:.0f} s, {api.body_timeout:.0f} s",
        "idle connection": f"{serving.http.idle_timeout:.0f} s",
        "requests of a registered node": f"{api.per_caller.per_second:.0f} a second, {api.per_caller.burst:.0f} at once",
        "certificates asked for": f"{issue.per_caller.per_second:.0f} a second, {issue.per_caller.burst:.0f} at once",
        "refused attempts": f"{issue.failures.per_second:.0f} a second, {issue.failures.burst:.0f} at once",
        "waiting polls": f"{api.polls.max_waiting:,}; {api.polls.max_waiting_per_node}",
        "nodes; of one": f"{nodes.max_nodes:,}; {nodes.max_per_identity:,}",
        "body of a request": f"{api.max_body // 1024} KiB, {MAX_UPLOAD_SIZE // 1024**2} MiB, {MAX_CSR_SIZE // 1024} KiB",
        "batch of parts": f"{MAX_BATCH_PARTS}",
    }
    for start, limit in rows.items():
        (row,) = [line for line in text.splitlines() if line.startswith(f"| {start}")]
        assert limit in row, row
    waiting = agent.poll_wait + agent.request_timeout
    assert f"({waiting:.0f} s with a wait of {agent.poll_wait:.0f} s)" in text
    backoff = Backoff()
    assert f"from {backoff.first} s to {backoff.maximum:.0f} s" in text


async def raw_exchange(control: RunningControl, head: bytes) -> bytes:
    connection = await control.network.connect(OPERATORS)
    await connection.send(head + b"\r\nhost: localhost\r\nconnection: close\r\n\r\n")
    data = b""
    while piece := await connection.receive():
        data += piece
    return data


async def test_head_has_the_length_and_no_body(control: RunningControl) -> None:
    data = await raw_exchange(control, b"HEAD /ready HTTP/1.1")
    assert data.startswith(b"HTTP/1.1 200 OK\r\n")
    assert b"content-length: 6\r\n" in data
    assert data.endswith(b"\r\n\r\n")


async def test_no_content_has_no_length(proxy: Client) -> None:
    answer = await proxy.ask("DELETE", "/v1/registration", meshd_node="n1")
    assert answer.status == 204
    assert answer.headers.get(b"content-length") is None
    assert (await proxy.ask("PUT", "/v1/registration", REGISTRATION, meshd_node="n1")).status == 200


async def test_a_proxy_that_has_left_can_only_send_its_last_report(proxy: Client) -> None:
    await proxy.ask("PUT", "/v1/registration", REGISTRATION, meshd_node="n1")
    await proxy.ask("DELETE", "/v1/registration", meshd_node="n1")
    assert (await proxy.ask("GET", "/v1/config", meshd_node="n1")).code == "unregistered"
    assert (await proxy.ask("POST", "/v1/signals", {"seconds": 5.0, "seen": []}, meshd_node="n1")).status == 204


@pytest.mark.parametrize(("value", "credential"), [(b"bearer  a", "a"), (b"Basic a", "")])
def test_only_a_bearer_credential_counts(value: bytes, credential: str) -> None:
    assert bearer_credential(Headers.of([(b"authorization", value)])) == credential


async def test_a_poll_ends_with_its_connection(proxy: Client, control: RunningControl, autojump_clock) -> None:
    await proxy.ask("PUT", "/v1/registration", REGISTRATION, meshd_node="n1")
    etag = (await proxy.ask("GET", "/v1/config", meshd_node="n1")).headers.get(b"etag").decode()
    with trio.move_on_after(1):
        await proxy.ask("GET", "/v1/config", meshd_node="n1", if_none_match=etag, prefer="wait=30")
    await trio.sleep(5)
    assert control.api.polling.waiting == 0


async def test_the_right_to_read_a_secret_is_checked_for_each_request(
    control: RunningControl, nursery: trio.Nursery
) -> None:
    async def deny(*_):
        raise Refusal(403, "denied", "the account may not read Secrets")

    await control.restart(
        nursery, secrets=lambda _, name: SecretResponse(name, "v1", "CERT", "KEY"), check_secrets=deny
    )
    control.publish(gateway=snapshot("g", secrets=(SecretRef("web", "v1"),)))
    gateway = await registered_client(control, "gateway", "n1")
    assert (await gateway.ask("POST", "/v1/secrets", {"names": ["web"]}, meshd_node="n1")).code == "denied"


async def test_a_stale_control_plane_marks_its_roots_as_unconfirmed(control: RunningControl) -> None:
    control.authority.set_federated_trust(FederatedTrust())
    control.api.gate = SimpleNamespace(confirms_roots=lambda _: False, stale_source=bytes)
    assert (await Client(control).ask("GET", "/v1/bundle")).json.get("unconfirmed") is not None


async def test_the_gate_decides_about_polls(proxy: Client, control: RunningControl) -> None:
    refuse = AsyncMock(side_effect=Refusal(503, UNCONFIRMED, "stale"))
    control.api.gate = SimpleNamespace(poll=refuse, stale_source=lambda: b"store")
    assert (await proxy.ask("GET", "/v1/config")).code == UNCONFIRMED
    registered = await proxy.ask("PUT", "/v1/registration", REGISTRATION, meshd_node="n1")
    assert registered.headers.get(STALE_HEADER) == b"store"


async def test_a_refusal_closes_the_connection_only_if_a_new_one_can_help(
    proxy: Client, control: RunningControl
) -> None:
    for code, closes in ((UNCONFIRMED, True), ("certificate_expired", True), ("banned", False)):
        control.api.gate = SimpleNamespace(poll=AsyncMock(side_effect=Refusal(403, code, "no")), stale_source=bytes)
        await proxy.ask("GET", "/v1/config")
        connection = proxy.channel._client
        await proxy.ask("GET", "/v1/unknown")
        assert (proxy.channel._client is not connection) == closes, code


@pytest.mark.parametrize("wait", ["body", "agreement"])
async def test_a_ban_during_a_wait_refuses_the_request(control: RunningControl, monkeypatch, wait) -> None:
    identity = identity_of(control)

    def after_ban(function):
        async def call(*arguments, **options):
            control.authority.bans.add(
                Ban("serial", identity.serial, 1.0, serials={identity.serial: identity.not_after})
            )
            return await function(*arguments, **options)

        return call

    if wait == "body":
        monkeypatch.setattr("meshd.control.api.server.read_body", after_ban(read_body))
        sent = "PUT", "/v1/registration", REGISTRATION
    else:
        monkeypatch.setattr(control.authority.agreement, "settle", after_ban(control.authority.agreement.settle))
        sent = "POST", "/v1/certificates", request()
    assert (await Client(control, identity).ask(*sent, meshd_node="n1")).code == "banned"


async def test_only_resources_and_awaited_results_may_be_large(control: RunningControl) -> None:
    control.api.pages = SimpleNamespace(awaits=lambda _: True)
    owner = Caller(Address("/socket", 0))
    paths = "/v1/registration", RESULTS_PATH, min(RESOURCE_PATHS)
    assert [control.api._limits_for(each, owner).max_body > ApiLimits().max_body for each in paths] == [
        False,
        True,
        True,
    ]


@pytest.mark.parametrize(("registered", "path"), [(True, "/v1/config"), (False, "/v1/registration")])
def test_polls_and_anonymous_registrations_have_the_full_cost(registered, path) -> None:
    assert _cost_of(Caller(Address("10.0.0.1", 1), registered=registered), path) == 1.0


async def test_a_replica_gets_its_leases_from_the_whole_mesh(control: RunningControl) -> None:
    mesh = Mock(routes={})
    handler = ControlApi(control.api.context, control.api.gate, mesh)._by_path[b"POST", "/v1/leases"]
    assert handler.__self__.lend is mesh.lend


async def test_a_certificate_of_another_trust_domain_is_refused(control: RunningControl) -> None:
    caller = Caller(Address("10.0.0.1", 1), SpiffeId.parse("spiffe://other/ns/a/sa/b"), math.inf, chain=(b"root",))
    assert certificate_refusal(control.authority, caller).code == "other_mesh"


async def test_a_join_token_is_marked_outside_the_event_loop(
    stranger: Client, control: RunningControl, monkeypatch
) -> None:
    monkeypatch.setattr(
        control.authority.agreement, "settle", settle := AsyncMock(wraps=control.authority.agreement.settle)
    )
    assert (
        await stranger.ask("POST", "/v1/certificates", request(), authorization=f"Bearer {control.token()}")
    ).status == 200
    assert settle.call_args_list[0].kwargs == {"only_files": True}
