"""One service, asked over a memory network: limits, tries, redirects, and what an error says."""

from __future__ import annotations

import ssl
import subprocess
import sys
from email.utils import formatdate
from pathlib import Path
from typing import Any

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.certs.spiffe.svid import Identity
from meshd.certs.tls.contexts import Credential
from meshd.certs.tls.peers import verify_names
from meshd.errors import ConfigError, ConnectionLost, TlsAlert
from meshd.net.clients.http import StreamingServiceClient
from meshd.net.clients.service import Limits, Service, ServiceError, Trust, to_service_error
from tests.support.builders.pki import RATINGS, REVIEWS, make_ca, tls_server
from tests.support.fakes.backends import FakeUpstream, answer, hang, pieces, reset
from tests.support.fakes.services import HOST, ServiceNetwork

SECRET = ("authorization", "Bearer secret")


@attrs.frozen
class Count:
    number: int


async def failed_get(remote: ServiceNetwork, message: str, **options: Any) -> ServiceError:
    with pytest.raises(ServiceError, match=message) as raised:
        await remote.client(**options).request("GET")
    return raised.value


async def test_a_request(remote: ServiceNetwork) -> None:
    client = remote.client("http://service/v1/", headers=(SECRET,))
    response = await client.request("PUT", "/x?y=z", headers=(("x-a", "b"),), body=b"hello")
    assert (response.status, response.body) == (200, b"upstream")
    (request,) = remote.upstream.requests
    assert (request.method, request.target, request.authority, request.body) == (
        b"PUT",
        b"/v1/x?y=z",
        b"service",
        b"hello",
    )
    assert request.headers.get(b"authorization") == b"Bearer secret"
    assert request.headers.get(b"accept-encoding") == b"identity"
    assert request.headers.get(b"x-a") == b"b"
    client.close()


async def test_a_url_without_a_path_is_asked_as_it_is(remote: ServiceNetwork) -> None:
    await remote.client("http://service/keys/").request("GET")
    assert remote.upstream.requests[0].target == b"/keys/"


async def test_questions_in_json(remote: ServiceNetwork) -> None:
    remote.upstream.default = answer(body=b'{"number": 5, "more": 1}')
    client = remote.client()
    assert await client.fetch_json(Count, "/count") == Count(5)
    assert await client.fetch_json(Count, "/count", body=b"{}") == Count(5)
    assert [request.method for request in remote.upstream.requests] == [b"GET", b"POST"]
    remote.upstream.default = answer(body=b'{"number": "5"}')
    with pytest.raises(ServiceError, match=r"the service sent an unexpected response.*: number: expected a whole"):
        await client.fetch_json(Count, "/count")


async def test_what_passes_is_tried_again_with_pauses(remote: ServiceNetwork, autojump_clock: MockClock) -> None:
    remote.upstream.script(reset(), answer(503), answer())
    assert (await remote.client().request("GET")).status == 200
    assert [request.at for request in remote.upstream.requests] == pytest.approx([0, 0.1, 0.3])
    assert autojump_clock.current_time() == pytest.approx(0.3)


async def test_only_so_often(remote: ServiceNetwork, autojump_clock: MockClock) -> None:
    remote.upstream.default = answer(503, b'{"message": "sealed"}')
    error = await failed_get(remote, r"^the service responded with status 503: sealed$", limits=Limits(tries=4))
    assert (error.status, len(remote.upstream.requests)) == (503, 4)


@pytest.mark.parametrize("status", [400, 403, 404, 500, 501])
async def test_what_stays_is_not_tried_again(remote: ServiceNetwork, status: int) -> None:
    remote.upstream.default = answer(status)
    await failed_get(remote, str(status))
    assert len(remote.upstream.requests) == 1


async def test_what_may_not_be_repeated(remote: ServiceNetwork, autojump_clock: MockClock) -> None:
    remote.upstream.script(reset())
    with pytest.raises(ServiceError, match="did not respond"):
        await remote.client().request("POST", body=b"x")
    assert len(remote.upstream.requests) == 1
    remote.upstream.script(reset())
    assert (await remote.client().request("POST", body=b"x", repeatable=True)).status == 200

    # Nobody was there, so nobody has seen it.
    late = FakeUpstream()
    remote.nursery.start_soon(later, remote, late)
    assert (await remote.client("http://service:81").request("POST", body=b"x")).status == 200
    assert len(late.requests) == 1
    assert autojump_clock.current_time() < 1


async def later(remote: ServiceNetwork, upstream: FakeUpstream) -> None:
    await trio.sleep(0.05)
    await remote.serve(upstream, 81)


async def test_the_service_says_when(remote: ServiceNetwork, autojump_clock: MockClock) -> None:
    remote.upstream.script(answer(429, headers=[(b"retry-after", b"5")]))
    assert (await remote.client().request("GET")).status == 200
    assert autojump_clock.current_time() == pytest.approx(6)
    date = formatdate(remote.context.wall_clock() + 10, usegmt=True).encode()
    remote.upstream.script(answer(503, headers=[(b"retry-after", date)]))
    await remote.client().request("GET")
    assert 6 + 8 < autojump_clock.current_time() <= 6 + 12


async def test_a_service_that_says_when_is_asked_as_long_as_there_is_time(
    remote: ServiceNetwork, autojump_clock: MockClock
) -> None:
    remote.upstream.default = answer(503, headers=[(b"retry-after", b"2")])
    await failed_get(remote, "retry in 2 s", limits=Limits(total=20))
    assert 12 < autojump_clock.current_time() < 20
    assert len(remote.upstream.requests) > Limits().tries


async def test_who_would_be_too_late_does_not_wait(remote: ServiceNetwork, autojump_clock: MockClock) -> None:
    remote.upstream.default = answer(503, headers=[(b"retry-after", b"60")])
    error = await failed_get(remote, "retry in 60 s")
    assert error.retry_after == 60
    assert autojump_clock.current_time() == 0


async def test_each_try_and_all_of_them_have_a_deadline(remote: ServiceNetwork, autojump_clock: MockClock) -> None:
    remote.upstream.default = hang()
    await failed_get(remote, "did not respond: timeout after 2 s", limits=Limits(answer=2, total=60, tries=2))
    assert autojump_clock.current_time() == pytest.approx(4.1)
    await failed_get(remote, "did not respond: timeout after 5 s", limits=Limits(answer=3, total=5))
    assert autojump_clock.current_time() == pytest.approx(9.1)


async def test_an_answer_that_trickles(remote: ServiceNetwork, autojump_clock: MockClock) -> None:
    remote.upstream.default = pieces([b"x"] * 100, gap=1)
    await failed_get(remote, "timeout after 15 s", limits=Limits(tries=1))
    assert autojump_clock.current_time() == pytest.approx(15)


async def test_an_answer_is_bounded_while_it_comes(remote: ServiceNetwork) -> None:
    remote.upstream.default = pieces([bytes(1000)] * 100)
    await failed_get(remote, "more than 5000 bytes, which is the limit", limits=Limits(body=5000))
    assert len(remote.upstream.requests) == 1


async def test_nothing_is_decompressed(remote: ServiceNetwork) -> None:
    remote.upstream.default = answer(headers=[(b"content-encoding", b"gzip")])
    await failed_get(remote, "content coding 'gzip'")


async def test_connections_are_bounded_and_kept(remote: ServiceNetwork, autojump_clock: MockClock) -> None:
    remote.upstream.default = answer(delay=1)
    client = remote.client(limits=Limits(connections=3))
    async with trio.open_nursery() as nursery:
        for _ in range(9):
            nursery.start_soon(client.request, "GET")
    assert autojump_clock.current_time() == pytest.approx(3)
    assert (remote.upstream.connections, len(remote.upstream.requests)) == (3, 9)


async def test_cancellation_closes_the_connection(remote: ServiceNetwork, autojump_clock: MockClock) -> None:
    remote.upstream.default = hang()
    with trio.move_on_after(1) as scope:
        await remote.client().request("GET")
    assert scope.cancelled_caught
    await trio.testing.wait_all_tasks_blocked()
    assert remote.upstream.open == 0
    assert remote.network.wires == ()


def redirect(location: str, status: int = 302) -> object:
    return answer(status, headers=[(b"location", location.encode())])


@pytest.mark.parametrize("location", ["/there?a", "there?a", "http://service/there?a#b", "http://SERVICE:80/there?a"])
async def test_redirects_within_the_service(remote: ServiceNetwork, location: str) -> None:
    remote.upstream.script(redirect(location))
    assert (await remote.client(headers=(SECRET,)).request("GET", "/here")).status == 200
    assert [request.target for request in remote.upstream.requests] == [b"/here", b"/there?a"]


@pytest.mark.parametrize(
    "location",
    [
        "http://other/",
        "//other/",
        "https://service/",
        "http://service:81/",
        "http://service.other/",
        "file:///x",
        "",
        "http://[/",
    ],
)
async def test_redirects_to_strangers_are_not_followed(remote: ServiceNetwork, location: str) -> None:
    other_servers = [FakeUpstream(), FakeUpstream(), FakeUpstream()]
    remote.names |= {"other": ("10.0.0.2",), "service.other": ("10.0.0.2",)}
    await remote.serve(other_servers[0], 80, "10.0.0.2")
    await remote.serve(other_servers[1], 81)
    await remote.serve(other_servers[2], 443)
    remote.upstream.script(redirect(location))
    hint = "and meshd does not follow redirects to other servers; if the service has moved there, configure that URL"
    await failed_get(remote, hint, headers=(SECRET,))
    assert not any(server.connections for server in other_servers)


async def test_redirects_of_what_changes_something_and_without_end(remote: ServiceNetwork) -> None:
    remote.upstream.default = redirect("/", 307)
    await failed_get(remote, "sent more than 3 redirects")
    assert len(remote.upstream.requests) == 4
    with pytest.raises(ServiceError, match="redirects to /, and meshd does not follow redirects to other servers"):
        await remote.client().request("POST", body=b"x")
    assert len(remote.upstream.requests) == 5


async def test_errors_say_who_what_and_what_mends_it(remote: ServiceNetwork, autojump_clock: MockClock) -> None:

    async def message(url: str = "http://service") -> str:
        with pytest.raises(ServiceError) as raised:
            await remote.client(url).request("GET")
        return str(raised.value)

    remote.names["cloud"] = ("169.254.169.254",)
    assert await message("http://service:81") == (
        "the service did not respond: 10.0.0.1:81: connection refused; check that it is running at this address"
    )
    assert await message("http://cloud/latest/meta-data") == (
        "the service has a forbidden address: cloud has the address 169.254.169.254, to which meshd never connects "
        "(link-local; most clouds serve instance credentials there); configure the real address of the service"
    )
    remote.upstream.default = answer(403, b"")
    assert (await message()).endswith("responded with status 403; check the credentials for this service")
    remote.upstream.default = answer(404, b"<html>")
    assert (await message()).endswith("responded with status 404; check the URL")
    remote.upstream.default = answer(400, b'{"errors": ["a\\u001b[1m", "b"], "mend": "do c"}')
    assert (await message()).endswith("status 400: a?[1m, b; do c")


@pytest.mark.parametrize(
    "url",
    [
        "service",
        "ftp://service/",
        "http://",
        "http://u:secret@service/",
        "http://u:secret@service:x/",
        "http://é/",
        "http://[::1",
    ],
)
def test_urls_that_cannot_be_used(url: str) -> None:
    with pytest.raises(ConfigError, match="URL") as raised:
        Service("x", url)
    assert "secret" not in str(raised.value)


def test_credentials_are_in_no_error_and_no_repr() -> None:
    with pytest.raises(ConfigError) as raised:
        Service("x", "http://x", (("authorization", "Bearer secret\n"),))
    assert "line break" in str(raised.value)
    assert "secret" not in str(raised.value) + repr(Service("x", "http://x", (SECRET,)))


async def test_a_kept_connection_that_died_costs_no_try(remote: ServiceNetwork) -> None:
    client = remote.client(limits=Limits(tries=1))
    await client.request("GET")
    remote.network.wires[0].client.abort(ConnectionLost("cut"))
    assert (await client.request("GET")).status == 200


@pytest.mark.slow
def test_only_a_structured_answer_loads_what_structures_it() -> None:
    """A sidecar may ask others, but cannot afford the library for that."""
    program = "import sys, meshd.net.clients; print(sorted({'cattrs', 'cryptography', 'yaml'} & set(sys.modules)))"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


# An answer that goes on: its lines, however they are cut, and its ends.


def client(remote: ServiceNetwork, **fields: Any) -> StreamingServiceClient:
    return StreamingServiceClient(Service("the service", "http://service/v1", **fields), remote.context)


async def test_lines_come_one_by_one(remote: ServiceNetwork, autojump_clock: MockClock) -> None:
    remote.upstream.script(pieces([b"fir", b"st\n\nsec", b"ond\nthird\nla", b"st"], gap=20.0))
    heard: list[tuple[float, bytes]] = []
    began = trio.current_time()

    def hear(line: bytes) -> None:
        heard.append((round(trio.current_time() - began), line))

    await client(remote).follow("/events", hear, duration=100.0, on_response=lambda: hear(b"(answered)"))
    assert heard == [(0, b"(answered)"), (20, b"first"), (40, b"second"), (40, b"third"), (80, b"last")]
    assert remote.upstream.requests[0].target == b"/v1/events"


@pytest.mark.parametrize(
    ("behaviour", "words", "after"),
    [
        (hang(), "did not respond: timeout after 15 s", 15),
        (answer(403, b'{"message": "not you"}'), "responded with status 403: not you", 0),
        (pieces([b"a\n"] * 9, gap=20.0), "did not end its response within 100 s", 100),
        (pieces([b"a\n", b"b"], cut=True), "did not respond", 0),
        (pieces([b"x" * 600] * 2), "more than 1000 bytes", 0),
    ],
    ids=["silent", "refusing", "endless", "cut", "long line"],
)
async def test_how_it_may_end(
    remote: ServiceNetwork, autojump_clock: MockClock, behaviour: Any, words: str, after: float
) -> None:
    remote.upstream.script(behaviour)
    began = trio.current_time()
    with pytest.raises(ServiceError, match=words):
        await client(remote, limits=Limits(body=1000)).follow("events", lambda _line: None, duration=100.0)
    assert round(trio.current_time() - began) == after


async def test_who_listens_may_end_it(remote: ServiceNetwork) -> None:
    remote.upstream.script(pieces([b"a\n"] * 3))

    def enough(line: bytes) -> None:
        raise ServiceError("the service", f"says {line!r}", status=410)

    with pytest.raises(ServiceError, match="says b'a'") as caught:
        await client(remote).follow("events", enough, duration=100.0)
    assert caught.value.status == 410


# TLS with a service: whom it is believed to be, and whom we are to it.


class Secured:
    """A service with a certificate; ``names`` are those it was asked for (SNI)."""

    def __init__(self, identity: Identity, client_roots: str = "") -> None:
        self.context = tls_server(identity)
        self.names: list[str | None] = []
        self.context.sni_callback = lambda _socket, name, _context: self.names.append(name)
        if client_roots:
            self.context.load_verify_locations(cadata=client_roots)
            self.context.verify_mode = ssl.CERT_REQUIRED
        self.upstream = FakeUpstream(context=lambda: self.context, verify=verify_names(()) if client_roots else None)


async def asked(remote: ServiceNetwork, trust: Trust, url: str = "https://service") -> str:
    try:
        response = await remote.client(url, trust=trust).request("GET")
    except ServiceError as error:
        return str(error)
    return str(response.status)


async def test_roots(remote: ServiceNetwork, ca: Any) -> None:
    secured = Secured(ca.issue(None, dns=("service",)))
    await remote.serve(secured.upstream, 443)
    assert await asked(remote, Trust(ca.root_pem)) == "200"
    assert secured.names == ["service"]
    for roots in (make_ca().root_pem, None):
        assert "did not prove its identity: the peer's certificate is refused" in await asked(remote, Trust(roots))


async def test_roots_in_a_file_are_those_of_now(remote: ServiceNetwork, ca: Any, tmp_path: Path) -> None:
    await remote.serve(Secured(ca.issue(None, dns=("service",))).upstream, 443)
    roots = tmp_path / "roots.pem"
    assert f"{roots}: cannot read the trusted root certificates: No such file" in await asked(remote, Trust(roots))
    roots.write_text("nothing")
    assert "no certificate among the trusted roots" in await asked(remote, Trust(roots))
    client = remote.client("https://service", trust=Trust(roots))
    roots.write_text(make_ca().root_pem)
    with pytest.raises(ServiceError, match="did not prove its identity"):
        await client.request("GET")
    roots.write_text(ca.root_pem)
    assert (await client.request("GET")).status == 200


async def test_the_host_name_is_checked(remote: ServiceNetwork, ca: Any) -> None:
    remote.names["alias"] = (HOST,)
    await remote.serve(Secured(ca.issue(None, dns=("service",))).upstream, 443)
    message = await asked(remote, Trust(ca.root_pem), "https://alias")
    assert "did not prove its identity" in message
    assert "alias" in message


async def test_an_address_is_checked_and_not_sent_as_a_name(remote: ServiceNetwork, ca: Any) -> None:
    secured = Secured(ca.issue(None, ips=(HOST,)))
    await remote.serve(secured.upstream, 443)
    assert await asked(remote, Trust(ca.root_pem), f"https://{HOST}") == "200"
    assert secured.names == [None]


async def test_a_service_of_the_mesh_has_an_identity(remote: ServiceNetwork, ca: Any) -> None:
    await remote.serve(Secured(ca.issue(REVIEWS)).upstream, 443)
    assert await asked(remote, Trust(ca.root_pem, spiffe_id=REVIEWS)) == "200"
    assert f"the peer is {REVIEWS}, expected {RATINGS}" in await asked(remote, Trust(ca.root_pem, spiffe_id=RATINGS))


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_a_client_certificate(remote: ServiceNetwork, ca: Any, version: ssl.TLSVersion) -> None:
    """Whether it is refused during the handshake or, as by TLS 1.3, after it, is the same to whoever reads of it."""
    secured = Secured(ca.issue(None, dns=("service",)), ca.root_pem)
    secured.context.maximum_version = version
    await remote.serve(secured.upstream, 443)
    own = ca.issue(None, dns=("me",))
    assert await asked(remote, Trust(ca.root_pem, credential=Credential(own.chain_pem, own.key_pem))) == "200"
    assert "check which client certificate it expects" in await asked(remote, Trust(ca.root_pem))
    assert len(secured.upstream.requests) == 1


async def test_a_service_without_tls(remote: ServiceNetwork, ca: Any) -> None:
    message = await asked(remote, Trust(ca.root_pem), "https://service:80")
    assert "check the scheme and the port of the URL" in message


@pytest.mark.parametrize(
    ("url", "hint"), [("http://nowhere", "check the host name, and the DNS"), ("http://silent", "no firewall blocks")]
)
async def test_the_hint_fits_the_failure_to_connect(
    remote: ServiceNetwork, autojump_clock: MockClock, url: str, hint: str
) -> None:
    remote.names["silent"] = ("10.0.0.9",)
    remote.network.silent.add("10.0.0.9")
    with pytest.raises(ServiceError, match=hint):
        await remote.client(url, limits=Limits(connect=1)).request("GET")


@pytest.mark.parametrize(
    ("name", "hint"),
    [
        ("certificate required", "client certificate"),
        ("protocol version", "TLS 1.2"),
        ("unrecognized name", "host name"),
    ],
)
def test_the_hint_fits_the_tls_alert(name: str, hint: str) -> None:
    assert hint in str(to_service_error(Service("the service", "https://service"), TlsAlert("alert", name)))
