"""No secret survives, and what is none stays readable."""

from __future__ import annotations

import json
import random
import string
import time
from urllib.parse import quote

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from meshd.masking import (
    CHANGED,
    HIDDEN,
    MAX_URL_DEPTH,
    has_hidden_secrets,
    is_secret_name,
    mask_data,
    mask_error,
    mask_file,
    mask_header,
    mask_output,
    mask_paths,
    mask_quotes,
    mask_request_url,
    mask_set_header,
    mask_target,
    mask_url,
    secrets_in,
)
from meshd.proxy.downstream.refusals import read_request_line
from meshd.telemetry.calls.paths import fold_path
from meshd.text import may_have_secret
from tests.support.builders.secrets import PATHS, PUBLIC_PATHS, markers_in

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
        {"default_source_code": {"inline_string": 'local token = "hush"'}},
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


@pytest.mark.parametrize(
    "name", ["PHPSESSID", "authCode", "x-goog-api-key", "password2", "SECRET_KEY_BASE", "--notify", "user[password]"]
)
def test_secret_names(name: str) -> None:
    assert is_secret_name(name)


@pytest.mark.parametrize(
    "name",
    ["author", "keyword", "design", "zip_code", "token_type", "--token-file", "x-auth-request-user", "idempotency-key"],
)
def test_names_that_only_look_secret(name: str) -> None:
    assert not is_secret_name(name)


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("/a?q=a+b&token=x&page=2", "/a?q=a+b&token=***&page=2"),
        ("/a?token=&page", "/a?token=&page"),
        ("/a?next=%2Fb%3Fpage%3D2", "/a?next=%2Fb%3Fpage%3D2"),
        ("/a?mail=ann@shop.test", "/a?mail=ann@shop.test"),
        ("https://shop.test/@ann", "https://shop.test/@ann"),
        ("redis://ann:p@ss@db/0", "redis://***@db/0"),
        ("/a?password=it's;x&b=1", "/a?password=***&b=1"),
        ('/a?token="x"&b=1', "/a?token=***&b=1"),
    ],
)
def test_a_url_loses_only_its_secrets(url: str, shown: str) -> None:
    assert mask_header(":path", url) == shown


def nested_url(url: str, depth: int) -> str:
    for _ in range(depth):
        url = f"/a?next={quote(url, safe='')}"
    return url


@pytest.mark.parametrize("depth", range(1, MAX_URL_DEPTH + 3))
@pytest.mark.parametrize("url", ["/b?token=hush", "redis://ann:hush@db"])
def test_a_secret_in_a_nested_url_is_masked_at_any_depth(url: str, depth: int) -> None:
    assert mask_url(nested_url(url, depth)) == "/a?next=***"


def test_a_url_without_secrets_is_masked_only_beyond_the_deepest_level() -> None:
    deepest = nested_url("/b?page=2", MAX_URL_DEPTH)
    assert mask_url(deepest) == deepest
    assert mask_url(nested_url(deepest, 1)) == "/a?next=***"


@pytest.mark.parametrize("value", ["west", "%REQ(authorization)%", "max-age=31536000; includeSubDomains", "v1.2.3-rc1"])
def test_an_ordinary_value_of_a_header_stays(value: str) -> None:
    assert mask_set_header("x-a", value) == value


@pytest.mark.parametrize(
    "script",
    [
        'handle:headers():add("x-api-key", "hush")',
        'if handle:headers():get("x-api-key") ~= "hush" then',
        'request.headers["x-token"] == "hush"',
        "proxy_set_header X-Api-Key hush;",
        'if ($http_x_api_key != "hush") { return 403; }',
        "curl --password hush",
    ],
)
def test_a_script_loses_the_values_of_secret_names(script: str) -> None:
    assert mask_data({"code": script}) == {"code": script.replace("hush", "***")}


@pytest.mark.parametrize(
    "value",
    [
        {"key": "request.auth.claims[group]", "values": ["admin"]},
        {"key": "request.auth.claims[token_use]", "values": ["access"]},
        {"key": "generic_key", "value": "reports"},
        {"settings": {"max_tokens": 4096, "tokensPerFill": 10}},
        {"default_source_code": {"inline_string": "return 1"}, "sourceCode": {"inlineString": "return 1"}},
        {"key": "request.headers[user-agent]", "values": ["curl*"]},
        {"by": "remote.ip", "entries": ["192.0.2.1"]},
        {"selector": {"matchLabels": {"auth": "on"}}},
        {"name": "auth", "match": {"path": {"kind": "prefix", "value": "/login"}}},
        {"credentialName": "web", "secret": "keys", "privateKey": "/etc/web.key"},
    ],
)
def test_references_and_public_conditions_stay(value: object) -> None:
    assert mask_data(value) == value


def test_a_secret_may_stay_within_a_name() -> None:
    message = "default/{0} {0}.test (here 'a, {1}', 'a\\n{1}') sets a={1}."
    masked = mask_quotes(message.format("frontend", "frontend"), ["frontend"], within_names=False)
    assert masked == message.format("frontend", "***")


def test_a_short_secret_is_masked_only_in_quotes() -> None:
    assert mask_quotes("the admin wrote 'admin' and \"other\"", ["admin"]) == "the admin wrote '***' and \"other\""


@pytest.mark.slow
@pytest.mark.parametrize(
    "part",
    [
        *("a=", "token=", 'token="', "?a=", "//a", "--a ", "' ", "cookie: ", "a_", "%253F"),
        *("a", "1", "aB", "a.", ";=", "#", " /", "a://", "/aaaaaaaaaaaaaa.", "/1111111111111111a", "1:AA", "%3Fa%3D"),
    ],
)
def test_a_long_text_of_a_client_takes_little_time(part: str) -> None:
    text = part * (60_000 // len(part))
    started = time.process_time()
    mask_target(f"/{text}".encode())
    mask_quotes(mask_url(mask_header("x-a", text)), ["a-long-secret"])
    assert time.process_time() - started < 1.0


FIELDS = st.sampled_from(
    [
        "by",
        "key",
        "name",
        "kind",
        "type",
        "value",
        "input",
        "typed_config",
        "users",
        "overrides",
        "set",
        "data",
        "token",
    ]
)
LEAVES = st.sampled_from([None, 1, True, "", "Password", "Secret", "--token", "request.headers[a]", "[1", '{"k": 1}'])


@given(st.recursive(LEAVES, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(FIELDS | st.just(1), inner)))
def test_invalid_resources_can_be_masked_and_keep_their_shape(value: object) -> None:
    masked = mask_data(value)
    if isinstance(value, dict | list):
        assert (type(masked), len(masked)) == (type(value), len(value))


PARTS = ["?", "&", ";", "#", "=", "a", "page", "token", "key", "@", "//", "eyJ", "abcdefgh", "%3d", "%3F", "%40", "'"]
PARTS += ["%22token%22%3A1"]


@given(st.lists(st.lists(st.sampled_from(PARTS), max_size=9).map("".join), max_size=5))
@example(["token=", "token=a"])
@example(["a=a", "a=%3Ftoken%3da", "a=//a@a", "a=eyJabcdefgh"])
def test_the_fast_path_for_targets_masks_the_same(queries: list[str]) -> None:
    for query in queries:
        assert mask_target(f"/?{query}".encode()).decode() == mask_request_url(f"/?{query}")


SEGMENT_PARTS = ["/", "/", ";", "#", "=", "-", ".", "a", "Xq7L", "3f9a1c7e", "reset", "sid", "%2F", "?", "&"]


@given(st.lists(st.sampled_from(SEGMENT_PARTS), max_size=14).map("".join))
@example("Xq7L-Xq7LXq7L-Xq7L")
@example("reset/3f9a1c7e3f9a1c7e")
def test_the_quick_check_misses_no_secret(path: str) -> None:
    target = f"/{path}"
    if not may_have_secret(target.encode()):
        assert mask_request_url(target) == target
    if "?" not in target:
        assert mask_target(target.encode()).decode() == mask_paths(target)


@pytest.mark.parametrize(
    ("target", "masked"),
    [
        ("/cart;jsessionid=8F2A/items;a=1?page=2", "/cart;jsessionid=***/items;a=1?page=2"),
        ("/s/k3j4h5g6f7d8s9a/download?token=a&page=2", "/s/***/download?token=***&page=2"),
        ("/email/verify/17/3f9a1c7e5b2d8f4a6c0e", "/email/verify/17/***"),
        ("/a?next=/s/k3j4h5g6f7d8s9a&page=2", "/a?next=***&page=2"),
        ("/a?next=/session&page=2", "/a?next=/session&page=2"),
        ("/surveyJobResultsByRegion", "/surveyJobResultsByRegion"),
    ],
)
def test_a_target_loses_only_its_secrets(target: str, masked: str) -> None:
    assert mask_target(target.encode()).decode() == masked


@pytest.mark.parametrize("path", PATHS)
def test_a_path_loses_its_secret_everywhere(path: str) -> None:
    assert not markers_in(mask_target(path.encode()))
    assert not markers_in(mask_header("location", f"https://shop.test{path}"))
    assert not markers_in(mask_request_url(f'no route for "GET {path}"'))
    assert not markers_in(fold_path(path))


@pytest.mark.parametrize("path", PUBLIC_PATHS)
def test_an_ordinary_path_stays(path: str) -> None:
    assert mask_header("referer", f"https://shop.test{path}") == f"https://shop.test{path}"
    assert mask_target(path.encode()) == path.encode()


def test_nearly_all_random_tokens_are_recognized() -> None:
    generator = random.Random(0)
    tokens = ["".join(generator.choices(string.ascii_letters + string.digits, k=20)) for _ in range(1000)]
    assert sum(token in mask_paths(f"/a/{token}") for token in tokens) <= 2


def test_the_url_of_an_issuer_stays_in_the_configuration() -> None:
    rule = {"issuer": "https://login.test/oauth2/aus1a2B3c4D5e6F7g8h9"}
    assert mask_data(rule) == rule


@pytest.mark.parametrize("data", [{"password": "$uperSecret1"}, {"name": "one", "type": "two", "value": "${THREE}"}])
def test_no_value_of_a_secret_or_of_a_list_of_keys_is_a_variable_or_a_setting(data):
    assert secrets_in({"kind": "Secret", "stringData": data}) == set(data.values())
    assert secrets_in({"by": "request.headers[x-key]", "entries": [*data.values()]}) == set(data.values())


def test_a_second_question_mark_does_not_hide_the_parameters_before_it():
    assert mask_target(b"/?page=1") == b"/?page=1"
    assert mask_target(b"/?token=hush&next=/b?page=1") == b"/?token=***&next=/b?page=1"


def test_a_message_loses_a_password_with_a_colon():
    assert mask_quotes("wrong password hush:hush:hush", ["ann:hush:hush:hush"]) == "wrong password ***"


def test_a_secret_that_contains_another_one_is_masked_whole():
    short, long = "hushhush", "hushhushandmore"
    assert mask_quotes(f"got {long}", [short, long]) == "got ***"
    assert mask_output(f"got {long}", {"OLD_TOKEN": short, "TOKEN": long}) == "got ***"


def test_an_error_loses_the_password_of_a_url_in_the_arguments():
    assert mask_error("invalid port hushhush", ["--store", "redis://ann:hushhush@db"]) == "invalid port ***"


@pytest.mark.parametrize("form", ["ann:hu/sh+1", "hu/sh+1", "hu%2Fsh%2B1", "YW5uOmh1L3NoKzE="])
def test_the_output_of_a_program_loses_only_the_secrets_of_its_variables(form):
    environment = {"CREDENTIAL": "ann:hu/sh+1", "TOKEN": "", "REGION": "west"}
    assert mask_output(f"ann in west sent {form}", environment) == "ann in west sent ***"


def test_the_users_of_a_password_keep_only_their_names():
    masked = mask_data({"kind": "Password", "spec": {"users": ["ann:hush:hush", "hush", 1234]}})
    assert masked["spec"]["users"] == ["ann:***", "***", "***"]


@pytest.mark.parametrize("mask", [HIDDEN, CHANGED])
def test_each_mask_in_a_resource_is_found(mask):
    assert has_hidden_secrets({"spec": {"values": [mask]}})


def test_the_record_of_a_refused_request_has_no_password_in_its_host():
    head = read_request_line(b"CONNECT ann:hush@a.test:80 HTTP/1.1\r\nhost: ann:hu/@sh@a.test\r\n\r\n")
    assert (head.target, head.authority) == (b"***@a.test:80", b"***@a.test")
