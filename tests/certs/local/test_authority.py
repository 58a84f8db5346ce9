"""What clients accept from the root of the local CA."""

from __future__ import annotations

import ssl
import time
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.x509.oid import ExtendedKeyUsageOID

from meshd.certs.local.authority import LocalAuthority
from meshd.certs.x509.ca_keys import load_key
from meshd.certs.x509.crypto import load_certificates
from meshd.errors import IdentityError
from meshd.units import DAYS
from tests.support.builders import pki


def handshake(root: str, chain: str, key: str, host: str, directory: Path) -> None:
    """Raises SSLCertVerificationError if OpenSSL, with its strict rules, refuses the server."""
    (directory / "server.pem").write_text(chain + key)
    serving, calling = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    serving.load_cert_chain(directory / "server.pem")
    calling.load_verify_locations(cadata=root)
    calling.verify_flags |= ssl.VERIFY_X509_STRICT
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = calling.wrap_bio(to_client, to_server, server_hostname=host)
    for side in (client, serving.wrap_bio(to_server, to_client, server_side=True)):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()


@pytest.mark.parametrize(
    ("name", "host"), [("localhost", "localhost"), ("shop.test", "shop.test"), ("*.shop.localhost", "a.shop.localhost")]
)
def test_clients_accept_local_names(name: str, host: str, tmp_path: Path) -> None:
    now = time.time()
    authority = LocalAuthority.parse(LocalAuthority.create(now).encode())
    credential = authority.issue(name, now - DAYS, now + DAYS)
    handshake(authority.root_pem, credential.chain_pem, credential.key_pem, host, tmp_path)


@pytest.mark.parametrize("host", ["example.com", "localhost.com", "10.0.0.1", "::1"])
def test_its_key_cannot_impersonate_other_servers(host: str, tmp_path: Path) -> None:
    authority = LocalAuthority.create(time.time())
    thief = pki.TestCa(authority.root, authority.key, root_pem=authority.root_pem)
    forged = thief.issue(dns=[host]) if host[-1].isalpha() else thief.issue(ips=[host])
    with pytest.raises(ssl.SSLCertVerificationError, match="subtree violation"):
        handshake(authority.root_pem, forged.chain_pem, forged.key_pem, host, tmp_path)


def test_its_key_cannot_create_another_ca(tmp_path: Path) -> None:
    authority = LocalAuthority.create(time.time())
    thief = pki.TestCa(authority.root, authority.key, root_pem=authority.root_pem)
    forged = thief.intermediate().issue(dns=["shop.test"])
    with pytest.raises(ssl.SSLCertVerificationError, match="path length constraint exceeded"):
        handshake(authority.root_pem, forged.chain_pem, forged.key_pem, "shop.test", tmp_path)


def test_the_key_of_a_site_can_sign_nothing(tmp_path: Path) -> None:
    now = time.time()
    authority = LocalAuthority.create(now)
    site = authority.issue("shop.test", now - DAYS, now + DAYS)
    (certificate,) = load_certificates(site.chain_pem)
    thief = pki.TestCa(certificate, load_key(site.key_pem), site.chain_pem, authority.root_pem)
    forged = thief.issue(dns=["bank.test"])
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(authority.root_pem, forged.chain_pem, forged.key_pem, "bank.test", tmp_path)
    assert not certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    assert not certificate.extensions.get_extension_for_class(x509.KeyUsage).value.key_cert_sign


def test_root_and_sites_are_only_for_servers() -> None:
    authority = LocalAuthority.create(time.time())
    (site,) = load_certificates(authority.issue("shop.test", 0, DAYS).chain_pem)
    for certificate in (authority.root, site):
        purposes = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
        assert list(purposes) == [ExtendedKeyUsageOID.SERVER_AUTH]


def test_the_key_must_belong_to_the_root() -> None:
    first, second = LocalAuthority.create(0), LocalAuthority.create(0)
    with pytest.raises(IdentityError, match="does not belong"):
        LocalAuthority.parse(LocalAuthority(first.root, second.key).encode())
