"""The arguments and files of ``meshd external``."""

from __future__ import annotations

import io
import json
from contextlib import nullcontext
from pathlib import Path

import pytest
import typer

from meshd.cli.external.client import Configuration, parse_host, read_ca_certificates, read_keys
from meshd.cli.external.plan import Plan
from meshd.errors import MeshdError
from tests.support.builders.tls import issue


@pytest.mark.parametrize(
    "content", [b"sk_1", b"\xef\xbb\xbfsk_1\r\n", "sk_1\r\n".encode("utf-16"), b"\n sk_1 \n\n", b"Bearer sk_1\n"]
)
def test_a_key_file_works_however_it_is_saved(tmp_path, monkeypatch, content):
    (tmp_path / "key").write_bytes(content)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(content)))
    assert [read_keys(file, ())[0].value for file in (tmp_path / "key", Path("-"))] == ["sk_1", "sk_1"]


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (b"\n", "is empty"),
        (b"sk_1\nsk_2", "several lines"),
        (b"sk_" * 3000, "more than 8000"),
        ("\u201csk_1\u201d".encode(), "not printable ASCII"),
        (b"sk_1\xff", "not text"),
    ],
    ids=range(5),
)
def test_an_error_names_the_cause_and_not_the_key(tmp_path, content, problem):
    (tmp_path / "key").write_bytes(content)
    with pytest.raises(MeshdError, match=problem) as raised:
        read_keys(None, [f"x-key={tmp_path}/key"])
    assert "sk_" not in str(raised.value)


def test_a_key_in_place_of_its_file_is_not_repeated():
    with pytest.raises(MeshdError, match=r"No such file.*in a container, write -") as raised:
        read_keys(Path("sk_1"), ())
    assert "sk_" not in str(raised.value)


@pytest.mark.parametrize("flag", ["x-key", "host=k", "content-length=k", "a b=k", "Authorization=k"])
def test_invalid_headers(flag):
    with pytest.raises(typer.BadParameter):
        read_keys(Path("k"), [flag])


def test_a_private_key_beside_the_ca_is_not_stored(tmp_path):
    identity = issue(None, dns=["a.test"])
    (tmp_path / "ca").write_text(identity.key_pem + identity.chain_pem)
    assert read_ca_certificates(tmp_path / "ca") == identity.chain_pem


def test_hosts():
    assert parse_host("https://API.pay.test.:8443/") == ("api.pay.test", 8443)
    assert parse_host("api.pay.test") == ("api.pay.test", 0)
    for text in (
        "a.test/v1",
        "a.test:80",
        "a.test:0",
        "a.test:655350",
        "*.a.test",
        "10.0.0.1",
        "web",
        "a.b.svc.cluster.local",
    ):
        with pytest.raises(typer.BadParameter):
            parse_host(text)


@pytest.mark.parametrize(("origin", "fails"), [("EgressPolicy default/a", True), ("EgressPolicy default/b", False)])
def test_a_change_fails_if_proxies_refuse_its_host(console, origin, fails):
    finding = {"code": "MD0254", "level": "Warning", "message": "Envoy cannot", "origin": origin}
    console.answers["/debug/findings"] = (200, json.dumps([finding]).encode())
    console.answers["/debug/nodes"] = (200, b'{"nodes": []}')
    with pytest.raises(MeshdError, match="Envoy cannot") if fails else nullcontext():
        Configuration(console.url, [], "").check_calls(Plan(policy="EgressPolicy default/a"))
