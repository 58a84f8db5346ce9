"""No secret survives, and what is none stays readable."""

from __future__ import annotations

import json

import pytest

from meshd.masking import mask_data, mask_file

PEM = "-----BEGIN {0}PRIVATE KEY-----\nhush\nhush\n-----END {0}PRIVATE KEY-----"


@pytest.mark.parametrize(
    "text",
    [
        PEM.format(""),
        PEM.format("EC "),
        "-----BEGIN PRIVATE KEY-----\nhush and no end",
        "--token meshd1.hushhushhush",
        "credential meshdop1.anna.hushhushhush",
        "secret local.hush_hush-hushhush",
        "Authorization: Bearer hush",
        "authorization: Basic hush==",
        "cookie: a=1; session=hush; b=hush",
        '{"client_secret": "hush"}',
        "password: hush",
        "redis_password='hush'",
        "redis://user:hush@10.0.0.1/0",
        "GET /a?api_key=hush&b=c",
        "x-api-key=hush",
        'log {"msg": "x", "db-passwd":"hu\\"sh hush"}',
        "eyJhbGciOiJIUzI1NiJ9.hush.hush",
        "A" * 60 + "hush" + "A" * 60,
    ],
)
def test_a_text_loses_its_secrets(text: str) -> None:
    assert "hush" not in mask_file(text)
    assert "***" in mask_file(text)
    assert "hush" not in mask_file(json.dumps({"settings": text, "list": [text]}))


@pytest.mark.parametrize(
    "value",
    [
        {"token": "hush"},
        {"password": {"value": "hush"}},
        {"set": [["x-api-key", "hush"], ["authorization", "hush"]]},
        {"headers": [{"name": "x-api-key", "match": {"kind": "EXACT", "value": "hush"}}]},
        {"key": "request.headers[x-api-key]", "values": [{"value": "hush"}]},
        {"settings": '{"password": "hush", "hours": 3}'},
        {"headers": {"x-session": "hush"}},
    ],
)
def test_json_loses_what_a_secret_name_has(value: object) -> None:
    assert "hush" not in json.dumps(mask_data(value))


@pytest.mark.parametrize(
    "text",
    [
        "INFO node registered node=hello-v1.vm.29106 identity=spiffe://cluster.local/ns/default/sa/hello",
        "ca_hash=sha256:8e92ae26dbc00e4c62ddca8795297997a64f838fc31c3abf7684cdf75306948d",
        "-----BEGIN CERTIFICATE-----\n" + "A" * 200 + "\n-----END CERTIFICATE-----",
        "configuration applied version=6b65063d3c2f3e5f8f73db5e9502b019016fbf8f14a9da020fa2dc4ee8921517 listeners=2",
        'istio_requests_total{response_code="200",source_app="a"} 3',
    ],
)
def test_what_is_no_secret_stays(text: str) -> None:
    assert mask_file(text) == text


def test_a_configuration_stays_legible() -> None:
    listener = {"name": "0.0.0.0_80", "headers": [{"name": "end-user", "match": {"value": "jason"}}], "port": 80}
    assert mask_data(listener) == listener
    assert mask_data({"name": "x-api-key", "n": 3}) == {"name": "x-api-key", "n": 3}
