"""Questions as plain data."""

from __future__ import annotations

import pytest

from meshd.analysis.explain.request import ExplainRequest, InvalidRequestSpec, RequestOptions
from meshd.policy.jwt.tokens import read_token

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
        assert ExplainRequest.of({"url": "x", "headers": headers}).told.headers == expected
    assert ExplainRequest.of({"url": "x", "alpn": ["h2", "http/1.1"]}).told.alpn == "h2,http/1.1"


def test_claims_are_a_token() -> None:
    for claims in ({"sub": "anna"}, '{"sub": "anna"}'):
        ((name, value),) = ExplainRequest.of({"url": "x", "claims": claims}).told.headers
        assert name == "authorization"
        assert read_token(value.removeprefix("Bearer ").encode()).claims == {"sub": "anna"}


@pytest.mark.parametrize(
    ("said", "message"),
    [
        ({}, "a call needs a url"),
        ({"url": "x", "headrs": []}, "did you mean 'headers'"),
        ({"url": "x", "zzz": 1}, "known are method, url, from"),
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
def test_no_question(said: dict[str, object], message: str) -> None:
    with pytest.raises(InvalidRequestSpec, match=message):
        ExplainRequest.of(said)
