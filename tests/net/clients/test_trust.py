"""TLS with a service: whom it is believed to be, and whom we are to it."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Any

import pytest

from meshd.certs.spiffe.svid import Identity
from meshd.certs.tls.contexts import Credential
from meshd.certs.tls.peers import verify_names
from meshd.net.clients import ServiceError, Trust
from tests.certs.pki import RATINGS, REVIEWS, make_ca
from tests.fakes import FakeUpstream
from tests.net.clients.conftest import HOST, Place


@pytest.fixture(scope="module")
def ca() -> Any:
    return make_ca()


class Secured:
    """A service with a certificate; ``names`` are those it was asked for (SNI)."""

    def __init__(self, tmp_path: Path, identity: Identity, client_roots: str = "") -> None:
        pem = tmp_path / "server.pem"
        pem.write_text(identity.chain_pem + identity.key_pem)
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(pem)
        self.names: list[str | None] = []
        self.context.sni_callback = lambda _socket, name, _context: self.names.append(name)
        if client_roots:
            self.context.load_verify_locations(cadata=client_roots)
            self.context.verify_mode = ssl.CERT_REQUIRED
        self.upstream = FakeUpstream(context=lambda: self.context, verify=verify_names(()) if client_roots else None)


async def asked(place: Place, trust: Trust, url: str = "https://service") -> str:
    try:
        response = await place.client(url, trust=trust).request("GET")
    except ServiceError as error:
        return str(error)
    return str(response.status)


async def test_roots(place: Place, ca: Any, tmp_path: Path) -> None:
    secured = Secured(tmp_path, ca.issue(None, dns=("service",)))
    await place.serve(secured.upstream, 443)
    assert await asked(place, Trust(ca.root_pem)) == "200"
    assert secured.names == ["service"]
    for roots in (make_ca().root_pem, None):
        assert "did not prove its identity: the peer's certificate is refused" in await asked(place, Trust(roots))


async def test_roots_in_a_file_are_those_of_now(place: Place, ca: Any, tmp_path: Path) -> None:
    await place.serve(Secured(tmp_path, ca.issue(None, dns=("service",))).upstream, 443)
    roots = tmp_path / "roots.pem"
    assert f"{roots}: cannot read the trusted root certificates: No such file" in await asked(place, Trust(roots))
    roots.write_text("nothing")
    assert "no certificate among the trusted roots" in await asked(place, Trust(roots))
    client = place.client("https://service", trust=Trust(roots))
    roots.write_text(make_ca().root_pem)
    with pytest.raises(ServiceError, match="did not prove its identity"):
        await client.request("GET")
    roots.write_text(ca.root_pem)
    assert (await client.request("GET")).status == 200


async def test_the_host_name_is_checked(place: Place, ca: Any, tmp_path: Path) -> None:
    place.names["alias"] = (HOST,)
    await place.serve(Secured(tmp_path, ca.issue(None, dns=("service",))).upstream, 443)
    said = await asked(place, Trust(ca.root_pem), "https://alias")
    assert "did not prove its identity" in said
    assert "alias" in said


async def test_an_address_is_checked_and_not_sent_as_a_name(place: Place, ca: Any, tmp_path: Path) -> None:
    secured = Secured(tmp_path, ca.issue(None, ips=(HOST,)))
    await place.serve(secured.upstream, 443)
    assert await asked(place, Trust(ca.root_pem), f"https://{HOST}") == "200"
    assert secured.names == [None]


async def test_a_service_of_the_mesh_has_an_identity(place: Place, ca: Any, tmp_path: Path) -> None:
    await place.serve(Secured(tmp_path, ca.issue(REVIEWS)).upstream, 443)
    assert await asked(place, Trust(ca.root_pem, spiffe_id=REVIEWS)) == "200"
    assert f"the peer is {REVIEWS}, expected {RATINGS}" in await asked(place, Trust(ca.root_pem, spiffe_id=RATINGS))


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_a_client_certificate(place: Place, ca: Any, tmp_path: Path, version: ssl.TLSVersion) -> None:
    """Whether it is refused during the handshake or, as by TLS 1.3, after it, is the same to whoever reads of it."""
    secured = Secured(tmp_path, ca.issue(None, dns=("service",)), ca.root_pem)
    secured.context.maximum_version = version
    await place.serve(secured.upstream, 443)
    own = ca.issue(None, dns=("me",))
    assert await asked(place, Trust(ca.root_pem, credential=Credential(own.chain_pem, own.key_pem))) == "200"
    assert "check which client certificate it expects" in await asked(place, Trust(ca.root_pem))
    assert len(secured.upstream.requests) == 1


async def test_a_service_without_tls(place: Place, ca: Any) -> None:
    said = await asked(place, Trust(ca.root_pem), "https://service:80")
    assert "check the scheme and the port of the URL" in said
