"""What a gateway's server shows, and whom it lets in."""

from __future__ import annotations

import base64
import hashlib
import ssl
from functools import partial
from unittest.mock import AsyncMock

import attrs
import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.x509.oid import ExtendedKeyUsageOID

from meshd.certs.spiffe.federation import write_federated_roots
from meshd.certs.tls.contexts import Credential, TlsSettings
from meshd.certs.tls.pinning import read_leaf
from meshd.certs.tls.servers import gateway_server, mesh_server
from meshd.errors import MeshdError
from meshd.net.memory import memory_pair
from meshd.net.tls.connection import TlsConnection
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.matches import MESH_ROOTS, WORKLOAD
from meshd.protocol.snapshot.root import ACME_CERTIFICATE
from meshd.proxy.tls import handshakes
from meshd.proxy.tls.handshakes import accept, check_server_settings
from tests.support.builders.pki import RATINGS, REVIEWS, make_crl
from tests.support.builders.tls import (
    CA,
    MEMBER,
    OTHER_CA,
    FakeSecret,
    IdentityHolder,
    TlsListener,
    der,
    issue,
    needs_messages,
    secret_of,
    tls_client,
)
from tests.support.mesh.engine import EPOCH

RSA = rsa.generate_private_key(65537, 2048)


def shown_to(connection: object) -> bytes:
    assert isinstance(connection, TlsConnection), connection
    return connection.ssl_object.getpeercert(binary_form=True) or b""


@pytest.mark.parametrize(
    ("name", "ciphers", "wanted"),
    [
        ("shop.example", "ECDHE-RSA-AES128-GCM-SHA256", "old"),
        ("shop.example", "ECDHE-ECDSA-AES128-GCM-SHA256", "new"),
        ("a.other.example", "ECDHE-RSA-AES128-GCM-SHA256", "other"),
        ("a.other.example", "", "other"),
        ("nobody.example", "ECDHE-RSA-AES128-GCM-SHA256", "old"),
    ],
)
async def test_a_client_is_shown_the_certificate_that_suits_it(name: str, ciphers: str, wanted: str) -> None:
    """By the host that it asks for, then by the kinds of keys that it knows."""
    known = {
        "old": issue(None, dns=["shop.example"], key=RSA),
        "new": issue(None, dns=["shop.example"]),
        "other": issue(None, dns=["*.other.example"], key=RSA),
    }
    tls = DownstreamTls("old", "", require_client_certificate=False, certificates=("gone", "new", "other"))
    server = TlsListener(tls, {each: secret_of(identity) for each, identity in known.items()})
    met, _ = await server.meet(tls_client(ciphers=ciphers), name)
    assert shown_to(met) == der(known[wanted])


@pytest.mark.parametrize(("curve", "accepted"), [("prime256v1", True), ("secp384r1", True), ("secp521r1", False)])
async def test_a_client_uses_one_of_the_configured_curves(curve: str, accepted: bool) -> None:
    tls = DownstreamTls("own", "", require_client_certificate=False, ecdh_curves=("P-384", "P-256"))
    server = TlsListener(tls, {"own": secret_of(issue(None, dns=["shop.example"]))})
    context = tls_client()
    context.set_ecdh_curve(curve)
    met, _ = await server.meet(context)
    assert isinstance(met, TlsConnection) is accepted


async def test_a_client_without_tls_is_refused_before_the_choice_of_a_curve() -> None:
    tls = DownstreamTls("web", "", require_client_certificate=False, ecdh_curves=("P-384", "P-256"))
    near, far = memory_pair()
    await near.send(b"GET / HTTP/1.1\r\n\r\n")
    with pytest.raises(MeshdError):
        await accept(TlsListener(tls, {"web": WEB}).keys, far, tls, "")


def test_a_context_that_accepts_anyone_serves_no_other_listener() -> None:
    contexts, settings = TlsListener(DownstreamTls(), {}).keys.contexts, {"require_client_certificate": True}
    for make in (
        partial(gateway_server, contexts, Credential(WEB.certificate_pem, WEB.key_pem), client_roots_pem=CA.pem),
        partial(mesh_server, contexts, TlsSettings(), revocations_pem=""),
    ):
        lenient, strict = (make(anyone=each, **settings) for each in (True, False))
        assert (strict is lenient, strict.verify_mode) == (False, ssl.CERT_REQUIRED)


def spki(identity) -> str:
    key = x509.load_der_x509_certificate(der(identity)).public_key()
    plain = key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(plain).hexdigest()


PARTNER, REVOKED, OUTSIDER = (
    issue(None, dns=["a"], key=RSA),
    issue(None, dns=["b"]),
    issue(None, dns=["a"], ca=OTHER_CA),
)
LISTS = make_crl(CA, REVOKED, now=EPOCH, next_update=EPOCH + 60)
OLD_LISTS = make_crl(CA, REVOKED, now=EPOCH, next_update=EPOCH - 60)


@pytest.mark.parametrize(
    ("settings", "shown", "why"),
    [
        ({"certificate_hashes": (hashlib.sha256(der(PARTNER)).hexdigest(),)}, PARTNER, ""),
        (
            {"certificate_hashes": (hashlib.sha256(der(PARTNER)).hexdigest(),)},
            REVOKED,
            "neither its hash nor the hash of its key",
        ),
        ({"certificate_hashes": ("0" * 64,), "key_hashes": (spki(PARTNER),)}, PARTNER, ""),
        ({"key_hashes": (spki(PARTNER),)}, REVOKED, "neither its hash nor the hash of its key"),
        ({"key_hashes": (spki(OUTSIDER),)}, OUTSIDER, "unable to get local issuer"),
        ({"revocations": "lists"}, PARTNER, ""),
        ({"revocations": "lists"}, REVOKED, "has been revoked"),
        ({"revocations": "lists"}, OUTSIDER, "unable to get local issuer"),
        ({"revocations": "old"}, PARTNER, "the revocation list has been outdated"),
        ({"revocations": "gone"}, PARTNER, "the secret gone is missing"),
        ({"subject_alt_names": ("a",), "key_hashes": (spki(REVOKED),)}, REVOKED, "none of the names a"),
    ],
)
async def test_who_is_let_in(settings: dict[str, object], shown, why: str) -> None:
    web = secret_of(issue(None, dns=["shop.example"]), ca_pem=CA.root_pem)
    lists = {"lists": FakeSecret("", "", crl_pem=LISTS), "old": FakeSecret("", "", crl_pem=OLD_LISTS)}
    server = TlsListener(DownstreamTls("web", "web", **settings), {"web": web, **lists})  # type: ignore[arg-type]
    _, served = await server.meet(tls_client(shown))
    assert why in str(served) if why else isinstance(served, TlsConnection), served


WEB = secret_of(issue(None, dns=["shop.example"]), ca_pem=CA.root_pem)
CLIENTS = (tls_client(MEMBER), tls_client(issue(RATINGS, ca=OTHER_CA)), tls_client())


@pytest.mark.parametrize(
    ("names", "wanted", "accepted"),
    [
        ({"dns": ["*.shop.example"]}, "a.shop.example", True),
        ({"dns": ["*.shop.example"]}, "a.b.shop.example", False),
        ({"dns": ["*.shop.example"]}, "a.other.example", False),
        ({"dns": ["*.example"]}, "shop.example", False),
        ({"uris": ["spiffe://a/b"]}, "spiffe://a/b", True),
        ({"uris": ["spiffe://a/b"]}, "spiffe://a/B", False),
    ],
)
async def test_the_names_of_clients(names: dict[str, list[str]], wanted: str, accepted: bool) -> None:
    server = TlsListener(DownstreamTls("web", "web", subject_alt_names=(wanted,)), {"web": WEB})
    _, served = await server.meet(tls_client(issue(None, **names)))
    assert isinstance(served, TlsConnection) is accepted


@pytest.mark.parametrize("required", [False, True])
@pytest.mark.parametrize(
    "tls",
    [
        DownstreamTls("web", "web", subject_alt_names=(RATINGS,)),
        DownstreamTls("web", "web", key_hashes=(spki(MEMBER),)),
        DownstreamTls("web", MESH_ROOTS),
        DownstreamTls(WORKLOAD, "web"),
        DownstreamTls(trust_domains=("cluster.local",)),
        DownstreamTls(trust_domains=("cluster.local",), revocations="lists"),
    ],
    ids=["names", "hashes", "roots of the mesh", "own certificate", "mesh", "mesh with lists"],
)
async def test_an_optional_certificate_may_be_missing_but_not_wrong(tls: DownstreamTls, required: bool) -> None:
    own = IdentityHolder(attrs.evolve(issue(REVIEWS), banned="spiffe://cluster.local/other"))
    secrets = {"web": WEB, "lists": FakeSecret("", "", crl_pem=LISTS)}
    server = TlsListener(attrs.evolve(tls, require_client_certificate=required), secrets, own)
    served = [isinstance((await server.meet(each))[1], TlsConnection) for each in CLIENTS]
    assert served == [True, False, not required]


async def test_without_its_roots_a_server_accepts_no_client() -> None:
    _, served = await TlsListener(DownstreamTls("web", "gone", require_client_certificate=False), {"web": WEB}).meet(
        tls_client()
    )
    assert "the secret gone is missing" in str(served)


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@needs_messages
async def test_anyone_may_be_let_in_and_is_not_taken_for_somebody(version: ssl.TLSVersion) -> None:
    """Twice, as who came before must not vouch for those after."""
    tls = DownstreamTls("web", "web", require_client_certificate=False, trust_anyone=True, subject_alt_names=("a",))
    server = TlsListener(tls, {"web": secret_of(issue(None, dns=["shop.example"]), ca_pem=CA.root_pem)})
    for_servers = issue(None, dns=["a"], ca=OTHER_CA, usages=[ExtendedKeyUsageOID.SERVER_AUTH])
    for shown, vouched in (
        (PARTNER, True),
        (REVOKED, False),
        (OUTSIDER, False),
        (OUTSIDER, False),
        (for_servers, False),
    ):
        context = tls_client(shown)
        context.maximum_version = version
        _, served = await server.meet(context)
        assert isinstance(served, TlsConnection), served
        assert served.tls is not None
        assert (served.tls.peer_certificate, served.tls.trusted, served.tls.peer_uri) == (der(shown), vouched, "")
    _, served = await server.meet(tls_client())
    assert isinstance(served, TlsConnection), served
    server.tls = attrs.evolve(tls, require_client_certificate=True)
    assert "no certificate" in str((await server.meet(tls_client()))[1])


@needs_messages
async def test_the_meshs_own_clients_can_be_revoked_by_a_file_and_anyone_is_nobody() -> None:
    gone, good = issue(RATINGS), issue(RATINGS)
    crl = FakeSecret("", "", crl_pem=make_crl(CA, gone, now=EPOCH, next_update=EPOCH + 60))
    server = TlsListener(DownstreamTls(trust_domains=("cluster.local",), revocations="lists"), {"lists": crl})
    assert "has been revoked" in str((await server.meet(tls_client(gone)))[1])
    _, served = await server.meet(tls_client(good))
    assert isinstance(served, TlsConnection), served
    server.tls = DownstreamTls(trust_domains=("cluster.local",), trust_anyone=True)
    for shown, known in ((good, RATINGS), (issue(RATINGS, ca=OTHER_CA), "")):
        _, served = await server.meet(tls_client(shown))
        assert isinstance(served, TlsConnection), served
        assert served.tls is not None
        assert served.tls.peer_uri == known


@pytest.mark.parametrize("anyone", [False, True])
async def test_what_the_mesh_knows_of_its_peers_counts_beside_other_settings(anyone: bool) -> None:
    """Roots of another trust domain vouch for it alone, and who is banned is nobody, wherever lists or anybody are taken."""
    outsider = "spiffe://other.example/ns/a/sa/b"
    banned = issue("spiffe://cluster.local/ns/default/sa/stolen")
    known = attrs.evolve(
        issue(REVIEWS), foreign_pem=write_federated_roots({"other.example": OTHER_CA.pem}), banned=banned.spiffe_id
    )
    crl = FakeSecret("", "", crl_pem="".join(make_crl(ca, now=EPOCH, next_update=EPOCH + 60) for ca in (CA, OTHER_CA)))
    settings = {"trust_anyone": True} if anyone else {"revocations": "lists"}
    tls = DownstreamTls(trust_domains=("cluster.local", "other.example"), **settings)  # type: ignore[arg-type]
    server = TlsListener(tls, {"lists": crl}, IdentityHolder(known))
    old = CA.issue(RATINGS, not_before=EPOCH - 3600, not_after=EPOCH - 60)
    for shown, named in (
        (issue(RATINGS), RATINGS),
        (issue(outsider, ca=OTHER_CA), outsider),
        (issue(RATINGS, ca=OTHER_CA), ""),
        (issue(outsider), ""),
        (banned, ""),
        (old, ""),
    ):
        _, served = await server.meet(tls_client(shown))
        assert isinstance(served, TlsConnection) is (anyone or bool(named)), (shown.spiffe_id, served)
        if isinstance(served, TlsConnection):
            assert served.tls is not None
            assert (served.tls.peer_uri, served.tls.trusted) == (named, bool(named))


async def test_a_secret_is_renewed_while_connections_live() -> None:
    first, second = issue(None, dns=["shop.example"]), issue(None, dns=["shop.example"])
    server = TlsListener(DownstreamTls("web", "", require_client_certificate=False), {"web": secret_of(first)})
    old, served = await server.meet(tls_client())
    server.secrets["web"] = secret_of(second)
    new, _ = await server.meet(tls_client())
    assert (shown_to(old), shown_to(new)) == (der(first), der(second))
    assert isinstance(old, TlsConnection)
    assert isinstance(served, TlsConnection)
    async with trio.open_nursery() as ask_nursery:
        ask_nursery.start_soon(served.send, b"still here")
        assert await old.receive() == b"still here"


def test_what_cannot_work_is_said_beforehand() -> None:
    good, other = issue(None, dns=["a"]), issue(None, dns=["b"])
    broken = FakeSecret(good.chain_pem, other.key_pem)
    server = TlsListener(DownstreamTls("a", "", certificates=("b",)), {"a": secret_of(good), "b": broken})
    assert "does not match the certificate" in check_server_settings(server.keys, server.tls)
    server.tls = DownstreamTls("a", "r", revocations="r")
    server.secrets["r"] = FakeSecret("", "", CA.root_pem, CA.root_pem)
    assert "there is no revocation list" in check_server_settings(server.keys, server.tls)


def test_a_leaf_is_read_as_a_real_library_reads_it() -> None:
    for identity in (PARTNER, REVOKED):
        assert read_leaf(der(identity)).key_hash == spki(identity)
    assert read_leaf(der(issue(None, dns=["A.example", "*.b.example"], ips=["10.0.0.1"]))).hosts == (
        "a.example",
        "*.b.example",
    )
    assert read_leaf(der(PARTNER)).key_kind != read_leaf(der(REVOKED)).key_kind
    with pytest.raises(MeshdError):
        read_leaf(base64.b64decode("MAA="))


def test_a_missing_certificate_has_a_reason() -> None:
    secrets = {"web": WEB, f"{ACME_CERTIFICATE}b.test": WEB, "roots": FakeSecret("", "", CA.pem)}
    keys = TlsListener(DownstreamTls(), secrets, IdentityHolder(None)).keys
    assert keys.credential(f"{ACME_CERTIFICATE}b.test").key_pem == WEB.key_pem
    assert [bool(keys.missing(each)) for each in ("web", "gone", WORKLOAD)] == [False, True, True]
    for name, reason in (
        ("gone", "is missing"),
        ("roots", "has no certificate"),
        (f"{ACME_CERTIFICATE}a.test", "for a.test yet"),
    ):
        with pytest.raises(MeshdError, match=reason):
            keys.credential(name)


def test_secrets_without_roots_give_no_roots() -> None:
    keys = TlsListener(DownstreamTls(), {"web": WEB, "a": secret_of(MEMBER), "b": secret_of(MEMBER)}).keys
    assert keys.trust(DownstreamTls(validation="gone,web,a")).roots == CA.root_pem
    with pytest.raises(MeshdError, match="no CA certificates"):
        keys.trust(DownstreamTls(validation="a,b"))


@pytest.mark.parametrize(
    ("settings", "has_tls13"),
    [
        ({}, True),
        ({"maximum_version": "TLSv1_2"}, False),
        ({"validation": "ca", "ecdh_curves": ("P-256",)}, True),
        ({"validation": "ca"}, None),
        ({"trust_anyone": True}, None),
    ],
)
async def test_the_curves_of_clients_with_certificates_are_restricted_only_by_a_setting(
    monkeypatch, settings, has_tls13
):
    monkeypatch.setattr(handshakes, "inspect", AsyncMock())
    monkeypatch.setattr(handshakes, "curves_for_client", lambda *_, has_tls13: has_tls13)
    found = await handshakes._curves(None, attrs.evolve(DownstreamTls("web", ""), **settings))
    assert found == (() if has_tls13 is None else has_tls13)
