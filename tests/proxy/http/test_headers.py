"""The forwarding headers and request ids."""

from __future__ import annotations

import hashlib
import random
import ssl
import uuid
from urllib.parse import unquote

import attrs
import pytest

from meshd.net.abc import TlsInfo
from meshd.net.address import Address
from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.http.headers import ForwardingHeaders, RequestIds, _host_before, _scheme, client_cert_entry, has_login
from meshd.request.exchange import ConnectionInfo, Exchange

PEER = Address("203.0.113.9", 4711)
GATEWAY = HttpManager(use_remote_address=True, forward_client_cert="sanitize_set")
INBOUND = HttpManager()
OUTBOUND = HttpManager(forward_client_cert="always_forward")
REVIEWS, RATINGS = (f"spiffe://cluster.local/ns/default/sa/{name}" for name in ("reviews", "ratings"))
TLS = TlsInfo("TLSv1.3", "x", "h2", "", REVIEWS, b"DER", RATINGS)
ENTRY = f'By={RATINGS};Hash={hashlib.sha256(b"DER").hexdigest()};Subject="";URI={REVIEWS}'.encode()
COMPLETE = client_cert_entry(TLS, complete=True)


def introduced(http: HttpManager, headers=(), tls: TlsInfo | None = None) -> Exchange:
    info = ConnectionInfo(Direction.GATEWAY, PEER, PEER, 80)
    exchange = Exchange(info, RequestHead(b"GET", b"/", b"x", Headers.of(headers)), 0.0)
    ForwardingHeaders(http, PEER, tls, request_id=lambda: b"new-id").prepare(exchange, bytes)
    assert exchange.request_id == exchange.request.headers.get(b"x-request-id")
    return exchange


def find_client_id(http: HttpManager, headers) -> bytes | None:
    head = RequestHead(b"GET", b"/", b"x", Headers.of(headers))
    exchange = Exchange(ConnectionInfo(Direction.GATEWAY, PEER, PEER, 80), head, 0.0)
    return ForwardingHeaders(http, PEER, None, request_id=lambda: b"new-id").prepare(exchange, bytes)[1]


def introduce(http: HttpManager, headers=(), tls: TlsInfo | None = None) -> RequestHead:
    return introduced(http, headers, tls).request


def test_a_web_certificate_is_named_by_its_subject_and_dns_names():
    names = ("a.example.com", "*.example.com", "evil;URI=spiffe://x", "a\r\nb", "")
    tls = TlsInfo("", "", "", "", "", b"DER", peer_subject="CN=client1,O=Books", peer_dns=names)
    assert client_cert_entry(tls).decode() == (
        f'Hash={hashlib.sha256(b"DER").hexdigest()};Subject="CN=client1,O=Books";DNS=a.example.com;DNS=*.example.com'
    )


def test_a_stranger_s_word_is_not_taken():
    head = introduce(
        GATEWAY,
        [
            (b"x-envoy-internal", b"true"),
            (b"X-Envoy-Max-Retries", b"99"),
            (b"x-meshd-peer-metadata", b"w=admin"),
            (b"x-request-id", b"mine"),
            (b"x-forwarded-proto", b"https"),
            (b"x-forwarded-client-cert", b"By=spiffe://x;URI=spiffe://cluster.local/ns/admin/sa/root"),
            (b"x-forwarded-for", b"1.2.3.4"),
            (b"x-env", b"kept"),
        ],
    )
    assert dict(head.headers.items()) == {
        b"x-env": b"kept",
        b"x-request-id": b"new-id",
        b"x-forwarded-for": b"1.2.3.4,203.0.113.9",
        b"x-forwarded-proto": b"http",
        b"x-envoy-external-address": b"203.0.113.9",
    }
    assert head.scheme == b"http"


def test_a_gateway_with_tls_says_https():
    head = introduce(GATEWAY, [(b"x-forwarded-proto", b"http")], TlsInfo("", "", "", "", ""))
    assert head.headers.get(b"x-forwarded-proto") == b"https"
    assert head.scheme == b"https"


def test_inside_the_mesh_what_is_there_is_kept():
    head = introduce(
        INBOUND, [(b"x-request-id", b"mine"), (b"x-forwarded-proto", b"https"), (b"x-forwarded-for", b"9.9.9.9")], TLS
    )
    assert head.headers.get(b"x-request-id") == b"mine"
    assert head.headers.get(b"x-forwarded-for") == b"9.9.9.9"
    assert head.scheme == b"https"


@pytest.mark.parametrize("value", [b"ftp", b"", b"javascript"])
def test_a_strange_scheme_is_not_believed(value):
    assert introduce(INBOUND, [(b"x-forwarded-proto", value)]).scheme == b"http"


def test_an_id_is_made_when_there_is_none():
    assert introduce(OUTBOUND).headers.get(b"x-request-id") == b"new-id"


def test_a_gateway_adds_the_certificate_and_its_uri():
    tls = attrs.evolve(TLS, local_uri="", peer_uri="", peer_uris=("urn:app:a;b,c",), peer_dns=("a.example",))
    entry = client_cert_entry(tls, complete=True).decode()
    parts = dict(part.split("=", 1) for part in entry.split(";"))
    assert list(parts) == ["Hash", "Cert", "Subject", "URI", "DNS"]
    assert parts["URI"] == "urn:app:a%3Bb%2Cc"
    pem = unquote(parts["Cert"].strip('"'))
    assert ssl.PEM_cert_to_DER_cert(pem) == b"DER"
    without = client_cert_entry(attrs.evolve(tls, peer_uris=()), complete=True).decode()
    assert without.endswith(";URI=;DNS=a.example"), "Envoy keeps the key"


def test_the_client_certificate_as_istio_writes_it():
    assert client_cert_entry(TLS) == ENTRY
    assert client_cert_entry(None) == b""


def test_inbound_appends_what_the_connection_proved():
    head = introduce(INBOUND, [(b"x-forwarded-client-cert", b"By=a;URI=b")], TLS)
    assert head.headers.get_all(b"x-forwarded-client-cert") == [b"By=a;URI=b," + ENTRY]
    assert introduce(INBOUND, [], TLS).headers.get(b"x-forwarded-client-cert") == ENTRY


def test_a_gateway_sets_only_what_it_saw():
    head = introduce(GATEWAY, [(b"x-forwarded-client-cert", b"URI=forged")], TLS)
    assert head.headers.get_all(b"x-forwarded-client-cert") == [COMPLETE]


def test_metadata_is_taken_out():
    info = ConnectionInfo(Direction.INBOUND, PEER, PEER, 80)
    introduction = ForwardingHeaders(HttpManager(), PEER, None, request_id=lambda: b"new-id")
    for headers, sent in ([(b"X-Meshd-Peer-Metadata", b"w=a")], b"w=a"), ([(b"x-other", b"")], b""):
        exchange = Exchange(info, RequestHead(b"GET", b"/", b"x", Headers.of(headers)), 0.0)
        assert introduction.prepare(exchange, bytes)[0] == sent
        assert b"x-meshd-peer-metadata" not in exchange.request.headers


def test_a_stranger_with_nothing_to_take_out_gets_the_same_lines():
    head = introduce(GATEWAY, [(b"user-agent", b"curl")], TLS)
    assert dict(head.headers.items()) == {
        b"user-agent": b"curl",
        b"x-request-id": b"new-id",
        b"x-forwarded-for": b"203.0.113.9",
        b"x-envoy-external-address": b"203.0.113.9",
        b"x-forwarded-proto": b"https",
        b"x-forwarded-client-cert": COMPLETE,
    }


@pytest.mark.parametrize(
    ("edge", "hops", "forwarded", "host"),
    [
        # A gateway: the Nth from the right, before it appends its own; none for N = 0.
        (True, 0, b"1.1.1.1,2.2.2.2", ""),
        (True, 1, b"1.1.1.1,2.2.2.2", "2.2.2.2"),
        (True, 2, b"1.1.1.1, 2.2.2.2", "1.1.1.1"),
        (True, 3, b"1.1.1.1,2.2.2.2", ""),
        # Inside: one more to the right has been appended by whoever called us.
        (False, 0, b"1.1.1.1,2.2.2.2", "2.2.2.2"),
        (False, 1, b"1.1.1.1,2.2.2.2", "1.1.1.1"),
        (False, 2, b"1.1.1.1,2.2.2.2", ""),
        (False, 0, b"2001:db8::1", "2001:db8::1"),
        (False, 0, b"not an address", ""),
        (False, 0, b"", ""),
    ],
)
def test_trusted_hops_tell_whom_a_request_comes_from(edge, hops, forwarded, host):
    http = HttpManager(use_remote_address=edge, trusted_hops=hops)
    exchange = introduced(http, [(b"x-forwarded-for", forwarded)])
    assert exchange.remote_host == host
    if edge:
        assert exchange.request.headers.get(b"x-envoy-external-address") == (host or "203.0.113.9").encode()


def test_attempts_are_not_taken_from_a_request():
    assert b"x-envoy-attempt-count" not in introduce(INBOUND, [(b"x-envoy-attempt-count", b"7")]).headers


@pytest.mark.parametrize(
    ("forwarding", "shown", "kept"),
    [
        ("forward_only", TLS, b"values"),
        ("forward_only", None, None),
        ("forward_only", TlsInfo("TLSv1.3", "x", "h2", "", ""), None),
        ("forward_only", attrs.evolve(TLS, trusted=False), None),
        ("sanitize_set", attrs.evolve(TLS, trusted=False), ENTRY),
        ("always_forward", None, b"values"),
        ("sanitize", TLS, None),
        ("append_forward", None, None),
    ],
)
@pytest.mark.parametrize("untrusted", [True, False])
def test_who_may_speak_of_a_client_s_certificate(forwarding, shown, kept, untrusted):
    http = HttpManager(use_remote_address=untrusted, forward_client_cert=forwarding)
    head = introduce(http, [(b"x-forwarded-client-cert", b"values")], shown)
    expected = COMPLETE if untrusted and kept == ENTRY else kept
    assert head.headers.get(b"x-forwarded-client-cert") == expected


FAMILY = {
    b"x-forwarded-host": b"shop.example.com",
    b"x-forwarded-port": b"443",
    b"x-forwarded-prefix": b"/shop",
    b"x-real-ip": b"1.2.3.4",
    b"forwarded": b"for=1.2.3.4;proto=https",
}


@pytest.mark.parametrize("name", FAMILY)
def test_one_setting_says_who_may_speak_of_where_a_request_comes_from(name):
    """Each alone, too: some are not looked for where no other header of the family is."""
    line = (name.title(), FAMILY[name])
    assert name not in introduce(GATEWAY, [line]).headers
    behind_one = attrs.evolve(GATEWAY, trusted_hops=1)
    assert introduce(behind_one, [line]).headers.get(name) == FAMILY[name]
    assert introduce(INBOUND, [line]).headers.get(name) == FAMILY[name]


@pytest.mark.parametrize(
    ("values", "scheme"), [(b"https", b"https"), (b"http", b"http"), (b"ftp", b"http"), (b"", b"http"), (None, b"http")]
)
def test_a_trusted_proxy_says_how_it_was_called(values, scheme):
    lines = [(b"x-forwarded-for", b"1.2.3.4")] + ([(b"x-forwarded-proto", values)] if values is not None else [])
    head = introduce(attrs.evolve(GATEWAY, trusted_hops=1), lines)
    assert head.headers.get_all(b"x-forwarded-proto") == [scheme]
    assert head.scheme == scheme


def test_a_trusted_proxy_says_nothing_of_the_mesh():
    values = [
        (b"x-envoy-internal", b"true"),
        (b"x-meshd-peer-metadata", b"w=a"),
        (b"x-forwarded-client-cert", b"URI=x"),
    ]
    head = introduce(attrs.evolve(GATEWAY, trusted_hops=1), values)
    assert not {name for name, _ in values} & {name for name, _ in head.headers.items()}


def test_they_are_version_4_uuids_and_never_the_same():
    ids = RequestIds(random.Random(7).getrandbits)
    made = [ids.take().decode() for _ in range(1000)]
    assert len(set(made)) == 1000
    for text in made:
        parsed = uuid.UUID(text)
        assert str(parsed) == text
        assert parsed.version == 4
        assert parsed.variant == uuid.RFC_4122


def test_the_same_randomness_gives_the_same_ids():
    one, other = RequestIds(random.Random(7).getrandbits), RequestIds(random.Random(7).getrandbits)
    assert [one.take() for _ in range(300)] == [other.take() for _ in range(300)]


@pytest.mark.parametrize("http", [GATEWAY, INBOUND])
@pytest.mark.parametrize(
    ("name", "value", "client_id"),
    [
        (b"x-request-id", b"", b""),
        (b"x-meshd-login", b"7", b"7"),
        (b"x-meshd-login", b"", None),
        *((name, b"1", None) for name in (b"x-envoy-attempt-count", b"x-forwarded-for", b"x-real-ip")),
    ],
)
def test_behind_another_proxy_the_peer_is_not_the_client(http, name, value, client_id):
    assert find_client_id(http, [(name, value)]) == client_id
    assert b"x-meshd-login" not in introduce(http, [(name, value)]).headers


def test_a_login_is_found_in_any_line():
    lines = [(b"authorization", b"Basic a"), (b"authorization", b"NTLM a")]
    assert [has_login(Headers.of(each), b"authorization") for each in (lines[:1], lines)] == [False, True]


@pytest.mark.parametrize("direction", [Direction.INBOUND, Direction.OUTBOUND])
@pytest.mark.parametrize("name", [b"x-envoy-max-retries", b"x-other"])
def test_only_the_own_application_may_override_retries(direction, name):
    head = RequestHead(b"GET", b"/", b"x", Headers.of([(name, b"9")]))
    exchange = Exchange(ConnectionInfo(direction, PEER, PEER, 80), head, 0.0)
    _, _, overrides, _ = ForwardingHeaders(INBOUND, PEER, None, request_id=lambda: b"id").prepare(exchange, bytes)
    assert overrides == (direction is Direction.OUTBOUND and name != b"x-other")


@pytest.mark.parametrize("hops", [0, 1])
def test_a_gateway_appends_to_the_certificates_of_a_client_with_one(hops):
    http = attrs.evolve(GATEWAY, forward_client_cert="append_forward", trusted_hops=hops)
    head = introduce(http, [(b"x-forwarded-client-cert", b"By=a")], TLS)
    assert head.headers.get_all(b"x-forwarded-client-cert") == [b"By=a," + COMPLETE]


def test_a_trusted_proxy_is_not_the_client_and_may_name_the_request():
    http = attrs.evolve(GATEWAY, trusted_hops=1, keeps_request_id=True)
    assert [find_client_id(http, each) for each in ([], [(b"x-meshd-login", b"7")])] == [None, b"7"]
    assert introduced(http, [(b"x-request-id", b"mine")]).request_id == b"mine"


def test_inside_the_mesh_the_first_scheme_counts():
    assert introduce(INBOUND).headers.get(b"x-forwarded-proto") == b"http"
    assert introduce(INBOUND, [(b"x-forwarded-proto", b"HTTPS, http, http")]).scheme == b"https"
    assert introduce(INBOUND, [], TLS).scheme == introduce(INBOUND, [], TLS).headers.get(b"x-forwarded-proto")


def test_the_first_forwarded_scheme_counts_also_on_a_secure_connection():
    assert [_scheme(each, b"https") for each in (b"HTTP, https", b"ftp")] == [b"http", b"https"]


@pytest.mark.parametrize("http", [INBOUND, attrs.evolve(GATEWAY, trusted_hops=1)], ids=["sidecar", "gateway"])
@pytest.mark.parametrize(
    ("entry", "expected"),
    [
        (b"192.0.2.1:50123", "192.0.2.1"),
        (b"[2001:db8::1]:50123", "2001:db8::1"),
        (b"[2001:db8::1]", "2001:db8::1"),
        (b"2001:db8::1:80", "2001:db8::1:80"),
        (b"192.0.2.1:http", ""),
        (b"unknown:80", ""),
    ],
)
def test_a_forwarded_address_can_have_a_port(http, entry, expected):
    assert introduced(http, [(b"x-forwarded-for", b"10.0.0.1, " + entry)]).remote_host == expected


@pytest.mark.parametrize("entry", [b"[10.0.0.12", b"210.0.0.1]"])
def test_an_address_with_one_bracket_is_invalid(entry):
    assert _host_before(entry + b"," + entry, 1) == ""


@pytest.mark.parametrize("is_edge", [False, True])
def test_the_count_of_attempts_shows_that_the_client_is_a_proxy(is_edge):
    forwarding = ForwardingHeaders(
        HttpManager(use_remote_address=is_edge), PEER, None, request_id=lambda: b"a", identifies_caller=True
    )
    info = ConnectionInfo(Direction.GATEWAY, PEER, PEER, 80)
    for headers in ([], [(b"x-envoy-attempt-count", b"1")]):
        *_, overrides, _ = forwarding.prepare(
            Exchange(info, RequestHead(b"GET", b"/", b"x", Headers.of(headers)), 0.0), bytes
        )
        assert (forwarding.has_seen_proxy, overrides) == (bool(headers), False)


def test_by_default_the_application_does_not_learn_the_caller():
    tls = attrs.evolve(TlsInfo("", "", "", "", "", b"DER"), peer_uri="spiffe://a/b")
    assert b"x-meshd-caller" not in introduce(INBOUND, tls=tls).headers
