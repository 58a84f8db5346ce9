"""A call as people write it, with what a client would do about the rest."""

from __future__ import annotations

import pytest

from meshd.analysis.explain.request import Call, ExplainRequest, InvalidRequestSpec, Protocol, RequestOptions, Tls
from meshd.certs.jwt.tokens import read_token


def test_what_a_url_says() -> None:
    call = Call.of("GET", "http://reviews:9080/a?x=1")
    assert (call.authority, call.host, call.port, call.target) == ("reviews:9080", "reviews", 9080, "/a?x=1")
    assert (call.protocol, call.tls, call.sni, call.alpn, call.address) == (Protocol.HTTP, Tls.PLAINTEXT, "", (), "")
    assert call.application_protocols == ("http/1.1",)
    assert call.url == "http://reviews:9080/a?x=1"


@pytest.mark.parametrize(
    ("url", "port", "tls", "sni"),
    [
        ("reviews", 80, Tls.PLAINTEXT, ""),
        ("//reviews/x", 80, Tls.PLAINTEXT, ""),
        ("https://Shop.example.com/x", 443, Tls.TLS, "Shop.example.com"),
        ("https://10.0.0.1/", 443, Tls.TLS, ""),
        ("https://[::1]:8443/", 8443, Tls.TLS, ""),
        ("tcp://db:5432", 5432, Tls.PLAINTEXT, ""),
    ],
)
def test_schemes_and_ports(url: str, port: int, tls: Tls, sni: str) -> None:
    call = Call.of("GET", url)
    assert (call.port, call.tls, call.sni) == (port, tls, sni)


@pytest.mark.parametrize(
    ("url", "address", "expected"),
    [
        ("http://reviews/", "10.0.0.1:8080", ("10.0.0.1", 8080)),
        ("http://reviews/", "10.0.0.1", ("10.0.0.1", 80)),
        ("http://reviews/", ":8080", ("", 8080)),
        ("http://reviews/", "[2001:db8::1]:8080", ("2001:db8::1", 8080)),
        ("http://reviews/", "2001:db8::1", ("2001:db8::1", 80)),
        ("http://10.0.0.2:81/", "", ("10.0.0.2", 81)),
        ("http://10.0.0.2:81/", ":82", ("10.0.0.2", 82)),
        ("tcp://db", "10.0.0.1:5432", ("10.0.0.1", 5432)),
    ],
)
def test_where_the_client_connects_to(url: str, address: str, expected: tuple[str, int]) -> None:
    call = Call.of("GET", url, RequestOptions(address=address))
    assert (call.address, call.port) == expected


def test_the_host_header_is_the_authority() -> None:
    call = Call.of(
        "GET", "https://10.0.0.1/", RequestOptions(headers=(("Host", "shop.example.com"), ("End-User", " jason ")))
    )
    assert (call.authority, call.sni, call.headers) == (
        "shop.example.com",
        "shop.example.com",
        (("end-user", "jason"),),
    )
    assert Call.of("GET", "http://x/", RequestOptions(headers=((":authority", "y:81"),))).authority == "y:81"


@pytest.mark.parametrize(
    ("tls", "protocol", "alpn"),
    [
        ("tls", "http", ("http/1.1",)),
        ("tls", "http2", ("h2",)),
        ("tls", "tcp", ()),
        ("mtls", "http", ("istio-http/1.1", "istio", "http/1.1")),
        ("mtls", "http2", ("istio-h2", "istio", "h2")),
        ("mtls", "tcp", ("istio-peer-exchange", "istio")),
    ],
)
def test_what_tls_offers(tls: str, protocol: str, alpn: tuple[str, ...]) -> None:
    assert Call.of("GET", "http://x/", RequestOptions(tls=tls, protocol=protocol)).application_protocols == alpn
    assert Call.of("GET", "http://x/", RequestOptions(tls=tls, protocol=protocol, alpn="a, b")).alpn == ("a", "b")


def test_a_server_name_means_tls() -> None:
    assert Call.of("GET", "http://x/", RequestOptions(sni="y")).tls is Tls.TLS


def test_mesh_clients_send_no_server_name_unless_it_is_said() -> None:
    assert Call.of("GET", "https://x/", RequestOptions(tls="mtls", peer="spiffe://td/ns/a/sa/b")).sni == ""
    assert Call.of("GET", "http://x/", RequestOptions(tls="mtls")).sni == ""


def test_a_browser_with_a_certificate_is_a_browser() -> None:
    call = Call.of("GET", "https://shop.example.com/", RequestOptions(tls="mtls"))
    assert (call.sni, call.alpn) == ("shop.example.com", ("http/1.1",))


def test_what_could_not_stand_in_a_request_line_is_encoded() -> None:
    assert Call.of("GET", "http://x/a b?c d=ü%20#f").target == "/a%20b?c%20d=%C3%BC%20"


@pytest.mark.parametrize("url", ["http://a b/", "http://", "http://x:0/", "http://x:99999/", "http://x:y/"])
def test_no_url(url: str) -> None:
    with pytest.raises(InvalidRequestSpec, match=r"is not a (valid|complete) URL"):
        Call.of("GET", url)


def test_a_header_cannot_smuggle_a_line() -> None:
    with pytest.raises(InvalidRequestSpec, match="line break or NUL"):
        Call.of("GET", "http://x/", RequestOptions(headers=(("a", "b\r\nc: d"),)))


WHOLE = ExplainRequest(
    "POST",
    "https://shop.example.com/",
    "",
    "ingressgateway",
    "gateway",
    (("istio", "ingressgateway"),),
    "istio-system",
    "10.0.0.1",
    RequestOptions(
        (("end-user", "jason"),), ":443", "http2", "mtls", "x", "h2,istio", "spiffe://td/ns/a/sa/b", "192.0.2.1"
    ),
)


@pytest.mark.parametrize(
    "question", [WHOLE, ExplainRequest(url="http://reviews/"), ExplainRequest(url="x", sender="a/b")]
)
def test_there_and_back_again(question: ExplainRequest) -> None:
    assert ExplainRequest.of(question.to_data()) == question


def test_headers_in_each_form() -> None:
    expected = (("a", "1"), ("b", "x: y"))
    for headers in ({"a": 1, "b": "x: y"}, ["a: 1", "b: x: y"], [{"a": 1}, "b: x: y"]):
        assert ExplainRequest.of({"url": "x", "headers": headers}).options.headers == expected
    assert ExplainRequest.of({"url": "x", "alpn": ["h2", "http/1.1"]}).options.alpn == "h2,http/1.1"


def test_claims_are_a_token() -> None:
    for claims in ({"sub": "anna"}, '{"sub": "anna"}'):
        ((name, value),) = ExplainRequest.of({"url": "x", "claims": claims}).options.headers
        assert name == "authorization"
        assert read_token(value.removeprefix("Bearer ").encode()).claims == {"sub": "anna"}


@pytest.mark.parametrize(
    ("result", "message"),
    [
        ({}, "a call needs a url"),
        ({"url": "x", "headrs": []}, "did you mean 'headers'"),
        ({"url": "x", "zzz": 1}, "the options are method, url, from"),
        ({"url": ["x"]}, "url: expected text"),
        ({"url": "x", "headers": {"a": True}}, "put it in quotes"),
        ({"url": "x", "headers": [["a"]]}, "expected text"),
        ({"url": "x", "labels": "app"}, "expected KEY=VALUE"),
        ({"url": "x", "labels": 5}, "expected a mapping or a list"),
        ({"url": "http://a/\ud800"}, "contains an invalid character"),
        ({"url": "x", "headers": {"a": "\udcff"}}, "contains an invalid character"),
        ({"url": "x", "claims": "sub=anna"}, "claims: expected JSON"),
        ({"url": "x", "claims": [1]}, "claims: expected JSON"),
        ({"url": "x", "tls": "tls", "sni": "\ud800"}, "contains an invalid character"),
    ],
)
def test_no_question(result: dict[str, object], message: str) -> None:
    with pytest.raises(InvalidRequestSpec, match=message):
        ExplainRequest.of(result)
