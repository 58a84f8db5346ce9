"""The annotations ``auth-tls-*``, with requests through a gateway."""

from __future__ import annotations

import ssl
from urllib.parse import unquote

import pytest
import trustme

from meshd.errors import MeshdError
from meshd.testing import Answer, Gateway
from tests.support.mesh.nginx import CA, TLS, certificate, ingress, seen, serve

ANN, BOB = (CA.issue_cert(f"{name}.test", common_name=name) for name in ("ann", "bob"))
STRANGER = trustme.CA().issue_cert("ann.test", common_name="ann")


async def call(gateway: Gateway, client: trustme.LeafCert | None, path: str = "/") -> Answer:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    CA.configure_trust(context)
    if client is not None:
        client.configure_cert(context)
    gateway._outsider._contexts = lambda *_: context
    return await gateway.call(f"GET https://a.test{path}", headers={"ssl-client-subject-dn": "CN=forged"})


async def started(mesh, **annotations: str) -> Gateway:
    given = {f"auth-tls-{name.replace('_', '-')}": value for name, value in annotations.items()}
    main = ingress({"auth-tls-secret": "default/site", **given}, tls=TLS)
    return await serve(mesh, certificate("site", "a.test"), main, ingress({"ssl-redirect": "false"}, "/b", name="b"))


@pytest.mark.slow
async def test_all_paths_of_the_host_need_a_certificate(mesh) -> None:
    gateway = await started(mesh, pass_certificate_to_upstream="true", match_cn="CN=ann")
    got = seen(await call(gateway, ANN))
    assert (got["ssl-client-verify"], got["ssl-client-subject-dn"][:7]) == ("SUCCESS", "CN=ann,")
    assert "Testing CA" in got["ssl-client-issuer-dn"]
    assert unquote(got["ssl-client-cert"]) == ANN.cert_chain_pems[0].bytes().decode()
    assert (await call(gateway, BOB)).status == 403
    assert (await call(gateway, None, "/b")).status == 400
    assert (await gateway.call("GET http://a.test/b")).status == 400
    with pytest.raises(MeshdError):
        await call(gateway, STRANGER)


@pytest.mark.slow
async def test_the_error_page(mesh) -> None:
    answer = await call(await started(mesh, error_page="https://help.test/"), None)
    assert (answer.status, answer.headers["location"]) == (302, "https://help.test/")


@pytest.mark.slow
async def test_optional_certificates(mesh) -> None:
    gateway = await started(mesh, verify_client="optional_no_ca")
    got = seen(await call(gateway, None))
    assert (got["ssl-client-verify"], got.get("ssl-client-subject-dn")) == ("NONE", None)
    assert seen(await call(gateway, ANN))["ssl-client-verify"] == "SUCCESS"
    assert seen(await call(gateway, STRANGER))["ssl-client-verify"].startswith("FAILED:")


@pytest.mark.parametrize(("depth", "status"), [("", 400), ("2", 200)])
async def test_the_length_of_the_chain(mesh, depth: str, status: int) -> None:
    gateway, first = await started(mesh, verify_depth=depth), CA.create_child_ca()
    assert (await call(gateway, first.issue_cert("a.test"))).status == 200
    assert (await call(gateway, first.create_child_ca().issue_cert("a.test"))).status == status
