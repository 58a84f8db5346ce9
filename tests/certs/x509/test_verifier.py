"""Each check of a chain agrees with real clients, also for several paths, copies and further certificates."""

from __future__ import annotations

import random
import shutil
import socket
import ssl
import threading
import time
from contextlib import suppress
from datetime import UTC, datetime

import attrs
import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.meshd.certificates import check_gateway_certificates
from meshd.certs.authority import CertificateAuthority
from meshd.certs.tls.contexts import Credential, TlsContexts, load_credential
from meshd.certs.tls.diagnosis import ExpectedCertificate, faults_of
from meshd.certs.tls.served import ServedCertificate, expiry_of, problems_of_certificate
from meshd.certs.x509.ca_keys import CaMaterial
from meshd.certs.x509.crypto import load_certificates
from meshd.certs.x509.paths import first_expiry
from meshd.errors import IdentityError
from tests.support.builders.documents import documents
from tests.support.builders.pki import DAY, make_ca
from tests.support.builders.resources import resource
from tests.support.builders.tls import IdentityHolder, handshake_sync
from tests.support.mesh.nginx import secret
from tests.support.system.programs import run_command

NOW = time.time()
VALID = {"not_before": NOW - DAY, "not_after": NOW + 90 * DAY}
EXPIRED = {"not_before": NOW - 9 * DAY, "not_after": NOW - DAY}
CAS = {name: make_ca(name, **VALID) for name in ("new", "old", "other")}


def add(name: str, subject: str, parent: str = "", times=VALID, **more) -> None:
    """A CA. It has the key of an earlier one with this subject."""
    key = CAS[subject].key if subject in CAS else None
    CAS[name] = make_ca(subject, parent=CAS.get(parent), **({"key": key} | times | more))


add("middle", "middle", "new")
add("low", "low", "middle")
add("cross", "new", "old")
add("expired-cross", "new", "old", EXPIRED)
add("back-cross", "old", "new")
add("expired-new", "new", times=EXPIRED)
add("expired-middle", "middle", "new", EXPIRED)
add("future-middle", "middle", "new", {"not_before": NOW + DAY, "not_after": NOW + 999 * DAY})
add("middle-by-other", "middle", "other")
add("namesake", "middle", "new", key=None)
add("narrow-middle", "middle", "new", path_length=0)
LEAVES = {name: CAS[name].issue(dns=["a.test"], **VALID) for name in ("new", "middle", "low")}
PEMS = {name: each.pem for name, each in CAS.items()} | {f"<{name}": each.chain_pem for name, each in LEAVES.items()}

# The file, in which <CA is a server's certificate of that CA; the client's roots; the findings without and with them.
CASES = [
    ("<middle middle", "new", "", ""),
    ("<middle middle cross", "old", "", ""),
    ("<middle middle expired-cross", "new", "MD0149", ""),
    ("<middle middle expired-cross", "old", "MD0149", "MD0149"),
    ("<middle middle expired-cross old", "new", "MD0149", ""),
    ("<middle middle expired-cross new", "new", "", ""),
    ("<middle middle cross back-cross", "new", "", ""),
    ("<middle middle expired-new", "expired-new new", "", ""),
    ("<middle expired-middle middle", "new", "", ""),
    ("<middle future-middle middle", "new", "", ""),
    ("<middle namesake middle", "new", "", ""),
    ("<middle middle middle-by-other", "new", "", ""),
    ("other new middle middle <middle", "new", "", ""),
    ("<low middle other low", "new", "", ""),
    ("<middle expired-middle", "new", "IST0161", "IST0161"),
    ("<middle expired-middle namesake", "new", "IST0161", "IST0161"),
    ("<low low expired-middle", "new", "MD0149", "MD0149"),
    ("<low low narrow-middle", "new", "MD0149", "MD0149"),
]
IDS = [f"{chain} for {roots}" for chain, roots, *_ in CASES]


def pem(names: str) -> str:
    return "".join(PEMS[each] for each in names.split())


def credential(names: str) -> Credential:
    return Credential(pem(names), LEAVES[names.partition("<")[2].split()[0]].key_pem)


def server(names: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    load_credential(context, credential(names))
    return context


def python_accepts(chain: str, roots: str) -> bool:
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    client.load_verify_locations(cadata=pem(roots))
    with suppress(ssl.SSLCertVerificationError):
        return bool(handshake_sync(client, server(chain), "a.test"))
    return False


def verify_faults(chain: str, roots: str) -> list[str]:
    ordered = " ".join(sorted(chain.split(), key=lambda each: each[0] != "<"))
    expected = ExpectedCertificate(now=NOW, roots=tuple(load_certificates(pem(roots))), host="a.test")
    return [each.code for each in faults_of(load_certificates(pem(ordered)), expected)]


def findings(chain: str, roots: str = "", neighbour: str = "") -> str:
    tls = {"mode": "SIMPLE", "credentialName": "site"}
    port = {"name": "https", "number": 443, "protocol": "HTTPS"}
    text = resource("Gateway", "edge", {"servers": [{"port": port, "hosts": ["a.test"], "tls": tls}]})
    text += secret("site", {"tls.crt": pem(chain), "tls.key": credential(chain).key_pem, "ca.crt": pem(roots)})
    text += secret("neighbour", {"tls.crt": pem(neighbour)})
    context = AnalyzerContext.of(documents(text), now=datetime.fromtimestamp(NOW, UTC))
    return " ".join(each.code for each in check_gateway_certificates(context))


def check_accepted(chain: str, roots: str) -> None:
    """Nothing calls a chain unusable that a client accepts, and a proxy accepts it too."""
    contexts = TlsContexts(IdentityHolder(None), wall_clock=time.time)
    assert contexts.fault_of(credential(chain)) == ""
    assert not any(each.fatal for each in problems_of_certificate(ServedCertificate(chain=pem(chain)), NOW))
    assert first_expiry(pem(chain), NOW) == expiry_of(pem(chain), NOW) > NOW
    handshake_sync(contexts.web_client(roots_pem=pem(roots)), server(chain), "a.test")


@pytest.mark.parametrize(("chain", "roots", "alone", "with_roots"), CASES, ids=IDS)
def test_the_checks_agree_with_python(chain: str, roots: str, alone: str, with_roots: str) -> None:
    assert (findings(chain), findings(chain, roots)) == (alone, with_roots)
    is_accepted = python_accepts(chain, roots)
    assert is_accepted == (not with_roots) == (not verify_faults(chain, roots))
    if is_accepted:
        check_accepted(chain, roots)


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("curl"), reason="curl is missing")
def test_curl_agrees(tmp_path) -> None:
    def respond(listener: socket.socket, context: ssl.SSLContext) -> None:
        with suppress(OSError), listener.accept()[0] as peer, context.wrap_socket(peer, server_side=True) as tls:
            tls.recv(4096)
            tls.sendall(b"HTTP/1.1 204 No Content\r\n\r\n")

    for chain, roots, _, problem in CASES:
        (tmp_path / "roots").write_text(pem(roots))
        with socket.create_server(("127.0.0.1", 0)) as listener:
            thread = threading.Thread(target=respond, args=(listener, server(chain)), daemon=True)
            thread.start()
            target = f"::127.0.0.1:{listener.getsockname()[1]}"
            options = ["--noproxy", "*", "--cacert", str(tmp_path / "roots"), "--connect-to", target]
            assert run_command(["curl", *options, "https://a.test/"]).returncode == (60 if problem else 0), chain
            thread.join()


@pytest.mark.long
def test_random_chains() -> None:
    rng, accepted = random.Random(1), 0
    for _ in range(1000):
        chain = " ".join((rng.choice(("<middle", "<low")), *rng.sample(list(CAS), rng.randrange(8))))
        roots = " ".join(rng.sample(("new", "old", "other"), rng.randint(1, 2)))
        is_accepted = python_accepts(chain, roots)
        assert is_accepted == (not verify_faults(chain, roots)), (chain, roots)
        if is_accepted:
            accepted += 1
            check_accepted(chain, roots)
    assert accepted > 100


@pytest.mark.parametrize(
    ("chain", "roots", "neighbour", "expected"),
    [
        ("<middle middle", "", "<middle middle expired-cross", ""),
        ("<middle middle", "old", "<middle middle cross", ""),
        ("<new", "", "<middle middle cross", ""),
        ("<middle middle", "new old cross", "", ""),
        ("<middle", "namesake", "", ""),
        ("<middle", "", "<middle middle", "MD0143"),
        ("<middle namesake", "", "<middle middle", "MD0143"),
        ("<low low", "middle new", "", "MD0143"),
    ],
)
def test_what_other_secrets_show(chain: str, roots: str, neighbour: str, expected: str) -> None:
    assert findings(chain, roots, neighbour) == expected
    assert python_accepts(chain, "new") == (not expected) or chain == "<middle"


def test_the_messages_of_verify() -> None:
    assert verify_faults("<low low narrow-middle", "new") == ["invalid-chain"]
    assert (
        verify_faults("<middle middle", "expired-new") == verify_faults("<middle expired-middle", "new") == ["expired"]
    )
    client = CAS["middle"].issue(dns=["a.test"], usages=[ExtendedKeyUsageOID.CLIENT_AUTH])
    chain = load_certificates(client.chain_pem + pem("expired-middle middle"))
    expected = ExpectedCertificate(now=NOW, roots=(CAS["new"].certificate,), host="a.test", purpose="client")
    assert faults_of(chain, expected) == ()
    assert [each.code for each in faults_of(chain, attrs.evolve(expected, purpose="server"))] == ["wrong-use"]


def test_the_name_of_a_root_shows_a_cross_signed_issuer() -> None:
    root = make_ca("Example Root", **VALID)
    leaf, copy = (
        root.issue(dns=["a.test"], **VALID),
        make_ca("Example Root", key=root.key, parent=CAS["old"], **EXPIRED),
    )
    [problem] = problems_of_certificate(ServedCertificate(chain=leaf.chain_pem + copy.pem), NOW)
    contexts = TlsContexts(IdentityHolder(None), wall_clock=time.time)
    assert (problem.fatal, contexts.fault_of(Credential(leaf.chain_pem + copy.pem, leaf.key_pem))) == (False, "")


@pytest.mark.parametrize(
    ("chain", "expected"),
    [
        ("new middle", "low middle"),
        ("expired-middle namesake middle new", "low middle"),
        ("middle-by-other middle new", "low middle"),
        ("middle expired-cross old expired-new new", "low middle"),
        ("middle cross new old", "low middle cross"),
        ("middle cross old", "low middle cross"),
        ("expired-middle new", "has expired"),
        ("narrow-middle new", "path length constraint exceeded"),
        ("namesake new", "whose certificate is missing"),
    ],
)
def test_the_chain_of_a_ca(chain: str, expected: str) -> None:
    material = CaMaterial(PEMS["low"], CAS["low"].key_pem, pem(chain))
    if not expected.startswith("low"):
        with pytest.raises(IdentityError, match=expected):
            CertificateAuthority(material, "cluster.local", time.time)
        return
    authority = CertificateAuthority(material, "cluster.local", time.time)
    assert authority._chain_pem == pem(expected)
    assert authority.not_after > NOW + 80 * DAY
