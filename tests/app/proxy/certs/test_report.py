"""A proxy reports the certificates that it serves from files, without their keys."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from meshd.app.pem import read_pem
from meshd.app.proxy.certs.files import FileSecrets
from meshd.app.proxy.certs.report import REFRESH_INTERVAL, FileCertificateReport
from meshd.certs.tls.contexts import TlsContexts
from meshd.protocol.messages.certs import CERTIFICATES_HEADER, MAX_CHAINS_LENGTH, FileCertificates
from meshd.protocol.messages.proxy import read
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.agent.client import IdentityHolder
from meshd.proxy.tls.handshakes import TlsKeys
from meshd.proxy.tls.provider import MeshTls
from tests.support.builders.pki import make_ca

NOW = 1_800_000_000.0
CA = make_ca("Example Root", not_before=NOW - 1e6, not_after=NOW + 1e8)


def snapshot(*certificates: str) -> Snapshot:
    chains = tuple(FilterChain(each, tls=DownstreamTls(each)) for each in certificates)
    return Snapshot("1", listeners=(Listener("door", 443, Direction.INBOUND, chains),))


def report_of(headers: tuple[tuple[bytes, bytes], ...]) -> FileCertificates:
    ((name, value),) = headers
    assert name == CERTIFICATES_HEADER
    assert len(value) < 2 * MAX_CHAINS_LENGTH
    return read(FileCertificates, value)


def tls() -> MeshTls:
    contexts = TlsContexts(IdentityHolder(None), wall_clock=lambda: NOW)
    return MeshTls(lambda: TlsKeys(contexts, IdentityHolder(None), FileSecrets({}), read_pem))


def put(directory: Path, name: str, chain: str, key: str) -> str:
    (directory / f"{name}.crt").write_text(chain)
    (directory / f"{name}.key").write_text(key)
    return f"file-cert:{directory}/{name}.crt~{directory}/{name}.key"


async def test_each_certificate_is_reported_once_with_its_problem(tmp_path: Path, autojump_clock: MockClock) -> None:
    one, two = (CA.issue(dns=("shop.example.com",), not_before=NOW - 1000, not_after=NOW + 1e7) for _ in range(2))
    good, bad = put(tmp_path, "good", one.chain_pem, one.key_pem), put(tmp_path, "bad", one.chain_pem, two.key_pem)
    missing = f"file-cert:{tmp_path}/missing.crt~{tmp_path}/missing.key"
    report = FileCertificateReport(tls())
    given = snapshot(good, good, bad, missing, "kubernetes://other", "default")
    rows = {each.name: each for each in report_of(report.headers(given)).rows}
    assert list(rows) == [good, bad, missing]
    assert (rows[good].chain, rows[good].problem) == (one.chain_pem, "")
    assert "private key does not match" in rows[bad].problem
    assert (rows[missing].chain, bool(rows[missing].problem)) == ("", True)
    assert "PRIVATE KEY" not in str(rows)

    assert report.headers(given) is report.headers(given), "polls may be frequent"
    put(tmp_path, "bad", two.chain_pem, two.key_pem)
    await trio.sleep(REFRESH_INTERVAL)
    assert {each.name: each.problem for each in report_of(report.headers(given)).rows}[bad] == ""


@pytest.mark.slow
async def test_there_is_no_header_without_files_and_never_a_too_large_one(tmp_path: Path) -> None:
    assert FileCertificateReport(tls()).headers(snapshot("kubernetes://other", "default")) == ()
    made = CA.issue(dns=("shop.example.com",), not_before=NOW - 1000, not_after=NOW + 1e7)
    long = made.chain_pem * 10
    names = [put(tmp_path, f"shop-{number}", long, made.key_pem) for number in range(40)]
    found = report_of(FileCertificateReport(tls()).headers(snapshot(*names)))
    assert (len(found.rows), found.more) == (32, 8)
