"""What signs changes while real programs run: no request fails."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshd.certs.x509.crypto import describe, key_to_pem
from tests.support.builders.pki import TestCa, make_ca
from tests.support.builders.resources import resource
from tests.support.fakes.authorities import FakeVault, VaultHandler
from tests.support.system.http import Load, ThreadedServer
from tests.support.system.programs import (
    FREE_PORTS,
    NO_SERVERS,
    Program,
    ca_hash,
    control_arguments,
    finished,
    outbound_address,
    running,
    running_control,
)

pytestmark = pytest.mark.slow

ONE_REQUEST = "{host: reviews, trafficPolicy: {connectionPool: {http: {maxRequestsPerConnection: 1}}}}"


@pytest.fixture
def server() -> Iterator[ThreadedServer]:
    with ThreadedServer(VaultHandler) as found:
        found.vault = FakeVault(time.time)
        yield found


def sidecar(home: Path, service: str, port: int) -> Program:
    return Program(
        home, "sidecar", "--upstream", f":{port}", "--service", service, *FREE_PORTS, *NO_SERVERS, forked=True
    )


@pytest.mark.long
def test_another_root_and_no_request_fails(tmp_path: Path, server: ThreadedServer) -> None:
    rule = resource("DestinationRule", "reviews", ONE_REQUEST)
    with running_control(tmp_path, "--certificate-ttl", "30s", config=rule) as control:
        old = ca_hash(control)
        reviews, page = (sidecar(tmp_path, name, server.server_port) for name in ("reviews", "page"))
        try:
            for each in (reviews, page):
                each.wait_for("INFO ready")
            time.sleep(1)
            # Each call is a new handshake, which costs milliseconds.
            with Load(outbound_address(page), pause=0.05, host="reviews") as load:
                code, text = finished(tmp_path, "ca", "rotate", "--all")
                assert (code, "the control plane runs the other steps" in text) == (0, True), text
                control.wait_for("the signing CA has changed")
                control.wait_for("an old root is no longer trusted")
                time.sleep(2)
        finally:
            for each in (page, reviews):
                each.stop()
        (root,) = json.loads(finished(tmp_path, "ca", "show", "-o", "json")[1])["roots"]
    assert root["hash"] != old
    assert len(load.good) > 100
    assert (load.failed, load.header_values("x-meshd-reason")) == ([], {""})


def put(directory: Path, ca: TestCa, root: TestCa) -> None:
    """As a mounted Secret ``cacerts`` of Istio's."""
    texts = {"ca-cert": ca.pem, "ca-key": key_to_pem(ca.key), "cert-chain": ca.chain_pem, "root-cert": root.pem}
    for name, text in texts.items():
        (directory / f"{name}.pem").write_text(text)


def test_files_of_ones_own_are_replaced(tmp_path: Path, server: ThreadedServer) -> None:
    (tmp_path / "cacerts").mkdir()
    first, second = make_ca("first"), make_ca("second")
    put(tmp_path / "cacerts", first.intermediate("mesh"), first)
    # The new root waits for a tenth of this lifetime. With a shorter one, a renewal could bring it to the sidecar.
    with running(tmp_path, *control_arguments(tmp_path), "--ca-dir", "cacerts", "--certificate-ttl", "90s") as control:
        assert ca_hash(control) == describe(first.pem)[0].pin
        with running(tmp_path, "sidecar", "--upstream", f":{server.server_port}", *FREE_PORTS, *NO_SERVERS) as program:
            program.wait_for("INFO ready")
            (tmp_path / "cacerts" / "ca-key.pem").write_text("half a fi")
            control.wait_for("the new signing CA cannot be used")
            put(tmp_path / "cacerts", second.intermediate("mesh"), second)
            control.wait_for("a CA with a new root will sign")
            program.wait_for("the trusted roots or the revocation lists have changed")
            control.wait_for(f"the signing CA has changed root={describe(second.pem)[0].pin}")
            assert program.stop() == 0
        assert control.stop() == 0


def test_vault(tmp_path: Path, server: ThreadedServer) -> None:
    (tmp_path / "token").write_text("hvs.given\n")
    flags = ("--vault", f"http://127.0.0.1:{server.server_port}/pki", "--vault-login", "token:token")
    server.vault.sealed = True
    with running(tmp_path, *control_arguments(tmp_path), *flags) as control:
        control.wait_for("no new intermediate certificate was signed.*Vault is sealed")
        server.vault.sealed = False
        assert ca_hash(control) == describe(server.vault.ca.pem)[0].pin
        assert "signer: vault, in http://127.0.0.1" in finished(tmp_path, "ca", "show")[1]
        assert finished(tmp_path, "ca", "rotate", "--all")[0] == 0
        control.wait_for("a new intermediate certificate was signed[^$]*a new intermediate certificate was signed")
        assert control.stop() == 0
    code, text = finished(tmp_path, *control_arguments(tmp_path / "new"), *flags[:2])
    assert code == 2, text
    assert "Vault needs a login: set --vault-login HOW, or the environment variable VAULT_TOKEN" in text
