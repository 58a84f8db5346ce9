"""`meshd cert` as its user has it: exit codes, one clear answer, data for programs."""

from __future__ import annotations

import json
import ssl
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshd.certs.storage import Keystore
from meshd.cli.cert.roots import local_mesh_roots
from meshd.control.audit import AuditLog
from meshd.control.ca.authority import open_authority
from meshd.errors import StartError
from tests.support.builders.pki import RATINGS, REVIEWS, make_ca
from tests.support.fakes.console import Console
from tests.support.system.commands import invoke

CA = make_ca()


@pytest.fixture
def files(tmp_path: Path) -> Path:
    mine = CA.issue(REVIEWS)
    for name, text in {"chain": mine.chain_pem, "roots": CA.pem, "other": make_ca("other").pem}.items():
        (tmp_path / f"{name}.pem").write_text(text)
    (tmp_path / "mixed.pem").write_text(mine.chain_pem + CA.issue(REVIEWS).key_pem)
    return tmp_path


def test_show(files: Path) -> None:
    result = invoke("cert", "show", files / "chain.pem")
    assert result.exit_code == 0
    assert result.stdout.startswith(f"{REVIEWS}\n  valid ")
    (shown,) = json.loads(invoke("cert", "show", "-", "-o", "json", input=(files / "chain.pem").read_text()).stdout)
    assert (shown["spiffe_id"], shown["authority"], shown["key"]) == (REVIEWS, False, "P-256")


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (["chain.pem", "--trust-bundle", "roots.pem"], 0, "is valid with the roots of roots.pem"),
        (["chain.pem", "--trust-bundle", "roots.pem", "--id", RATINGS], 1, f"expected {RATINGS}"),
        (
            ["chain.pem", "--trust-bundle", "other.pem"],
            1,
            "which is neither trusted here (the trusted roots are 'CN=other')",
        ),
        (
            ["mixed.pem", "--trust-bundle", "roots.pem"],
            1,
            "the private key in this file belongs to another certificate",
        ),
        (["chain.pem", "--trust-bundle", "roots.pem", "--id", RATINGS, "--name", "x"], 2, "not both"),
    ],
)
def test_verify(files: Path, monkeypatch: pytest.MonkeyPatch, arguments: list[str], code: int, message: str) -> None:
    monkeypatch.chdir(files)
    result = invoke("cert", "verify", *arguments)
    assert result.exit_code == code
    assert message in result.output


def test_a_web_server_is_believed_as_by_any_program_of_this_machine(
    files: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", str(files / "roots.pem"))
    (files / "web.pem").write_text(CA.issue(dns=["www.example.com"]).chain_pem)
    for host, code in (("www.example.com", 0), ("example.com", 1)):
        assert invoke("cert", "verify", files / "web.pem", "--name", host).exit_code == code


def test_a_hash_stands_for_a_root_that_is_there(files: Path) -> None:
    both = files / "both.pem"
    both.write_text((files / "chain.pem").read_text() + CA.pem)
    (root,) = json.loads(invoke("cert", "show", files / "roots.pem", "-o", "json").stdout)
    assert invoke("cert", "verify", both, "--ca-hash", root["pin"]).exit_code == 0
    result = invoke("cert", "verify", files / "chain.pem", "--ca-hash", root["pin"])
    assert isinstance(result.exception, StartError)
    assert result.exception.exit_code == 2
    assert "give the root certificate itself" in str(result.exception)


@pytest.mark.parametrize(("target", "code"), [("nothing.pem", 2), ("/etc/hostname", 1), ("127.0.0.1:0", 2)])
def test_what_cannot_be_looked_at(target: str, code: int) -> None:
    result = invoke("cert", "show", target)
    assert isinstance(result.exception, StartError)
    assert result.exception.exit_code == code


def test_a_proxys_directory_is_a_certificate_and_says_whom_it_trusts(home: Path) -> None:
    state = home / "sidecar" / "default.reviews"
    store = Keystore.open(state)
    store.save_identity(CA.issue(REVIEWS))
    assert invoke("cert", "show", state).stdout.startswith(REVIEWS)
    assert "is a directory" in str(invoke("cert", "show", home).exception)
    result = invoke("cert", "explain", "127.0.0.1:1", "-o", "json")
    store.close()
    answer = json.loads(result.stdout)
    assert (result.exit_code, answer["as"], answer["faults"][0]["code"]) == (1, REVIEWS, "unreachable")


def test_ban_and_unban_need_no_running_control_plane(home: Path) -> None:
    authority = open_authority(home / "control", "cluster.local", time.time)
    audit = AuditLog(home / "control" / "audit.log", time.time)
    audit.write("certificate_issued", identity=REVIEWS, serial="ab12", not_after=time.time() + 60, node="vm7")
    audit.close()
    result = invoke("cert", "ban", "default/reviews", "--reason", "stolen\nat night")
    assert f"identity {REVIEWS} is banned; certificates that are still valid: 1" in result.output
    assert "the audit log has no certificate" in invoke("cert", "ban", "--node", "vm8").output
    assert invoke("cert", "ban", "--node", "vm7").exit_code == 0
    assert authority.reload()
    assert authority.bundle.banned == f"{REVIEWS}\nserial ab12"
    assert local_mesh_roots().banned == authority.bundle.banned
    rows = json.loads(invoke("cert", "banned", "-o", "json").stdout)
    assert [(row["kind"], row["name"]) for row in rows] == [
        ("identity", REVIEWS),
        ("node", "vm8"),
        ("node", "vm7"),
    ]
    assert rows[0]["reason"] == "stolen at night"
    assert invoke("cert", "unban", REVIEWS).exit_code == 0
    again = invoke("cert", "unban", REVIEWS).exception
    assert isinstance(again, StartError)
    assert again.exit_code == 1
    assert invoke("cert", "ban").exit_code == 2


@pytest.fixture
def server(files: Path) -> Iterator[str]:
    """Somebody who shows reviews' certificate."""
    mine = CA.issue(REVIEWS)
    (files / "server.pem").write_text(mine.chain_pem + mine.key_pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files / "server.pem")
    with Console() as console:
        console.socket = context.wrap_socket(console.socket, server_side=True)
        yield str(console.address)


def test_a_server_is_as_good_as_a_file(files: Path, server: str) -> None:
    assert invoke("cert", "show", server).stdout.startswith(REVIEWS)
    result = invoke("cert", "verify", server, "--trust-bundle", files / "roots.pem")
    assert (result.exit_code, result.stdout.split()[0]) == (0, REVIEWS)


def test_a_server_without_tls_is_named() -> None:
    with Console() as console:
        result = invoke("cert", "show", console.address)
        assert "presented no certificate: the server uses plain HTTP at this port" in str(result.exception)


@pytest.mark.slow
def test_a_handshake_as_a_sidecar(files: Path, server: str) -> None:
    """It waits for a second whether the server has taken our certificate."""
    (files / "mine.pem").write_text((mine := CA.issue(RATINGS)).chain_pem + mine.key_pem)
    given = ["--cert", str(files / "mine.pem"), "--trust-bundle", str(files / "roots.pem"), "-o", "json"]
    result = invoke("cert", "explain", server, *given)
    assert (result.exit_code, json.loads(result.stdout)["as"]) == (0, RATINGS), result.output
    result = invoke("cert", "explain", server, *given, "--id", RATINGS)
    assert (result.exit_code, json.loads(result.stdout)["faults"][0]["code"]) == (1, "other-identity")
