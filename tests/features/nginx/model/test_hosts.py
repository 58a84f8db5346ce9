"""The annotations that the controller copies from one Ingress to its whole host."""

from __future__ import annotations

import pytest

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from tests.support.builders.documents import documents
from tests.support.mesh.nginx import SETTING, TLS, backend, certificate, config_map, ingress, secret
from tests.support.mesh.proxies import GATEWAY, SERVICES, start_proxy

HTTPS = {"backend-protocol": "HTTPS"}
VERIFIED = {"proxy-ssl-secret": "default/site", "proxy-ssl-verify": "on", "proxy-ssl-name": "b.test"}
CANARY = {"canary": "true"}
OFF = {"auth-tls-secret": "ca", "auth-tls-verify-client": "off"}
WILDCARD = ingress(name="wild", host="*.test", tls=[{"hosts": ["*.test"], "secretName": "site"}])
SECRETS = certificate("site", "a.test") + secret("roots", {"ca.crt": "a"})


def site(older: dict[str, str], younger: dict[str, str], **spec) -> str:
    path = "/a" if "canary" in younger else "/longer"
    return ingress(older, "/a", name="a") + ingress(younger, path, name="b", **spec)


def mesh_of(text: str) -> Mesh:
    return Mesh.of((*SERVICES, *documents(SETTING + SECRETS + text)))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (site(HTTPS, VERIFIED), ("site", "site-cacert", "b.test")),
        (site(HTTPS, VERIFIED | CANARY), ("site", "site-cacert", "b.test")),
        (site(HTTPS, VERIFIED) + config_map({"proxy-ssl-location-only": "true"}), ("", "")),
        (site(HTTPS, VERIFIED, host="other.test"), ("", "")),
        (site({"backend-protocol": "GRPCS"}, VERIFIED), ("", "")),
        (site(VERIFIED, HTTPS | {"proxy-ssl-secret": "roots"}), ("site", "")),
        (
            site(VERIFIED, HTTPS | {"proxy-ssl-secret": "roots", "proxy-ssl-verify": "on"}),
            ("site", "roots-cacert", "b.test"),
        ),
        (site({"auth-url": "https://login.test/"}, VERIFIED), ("site", "site-cacert", "b.test")),
    ],
    ids=["shared", "canary", "not shared", "other host", "gRPC", "own secret", "own roots", "login"],
)
def test_the_tls_settings_for_backends(text: str, expected: tuple[str, ...]) -> None:
    clusters = compile_snapshot(mesh_of(text), GATEWAY).clusters
    [tls] = (each.tls for each in clusters if "|nginx-" in each.name)
    assert (*(each.rpartition("/")[2] for each in (tls.credential, tls.validation)), *tls.subject_alt_names) == expected
    assert tls.insecure_skip_verify == (not tls.validation)


CASES = {
    "verification without a name": (site(HTTPS, VERIFIED | {"proxy-ssl-name": ""}), {"/a": 403, "/longer": 200}, True),
    "unsupported secret": (site(HTTPS, {"proxy-ssl-secret": "other/site"}), {"/a": 403}, True),
    "certificates of a canary": (site({}, CANARY | {"auth-tls-secret": "ca"}), {"/a": 400}, False),
    "unsupported certificates of a canary": (site({}, CANARY | {"auth-tls-secret": "other/ca"}), {"/a": 403}, True),
    "forbidden canary": (
        config_map({}) + site({}, CANARY | {"canary-weight": "100", "server-snippet": "# a"}, to="login"),
        {"/a": 200},
        True,
    ),
    "certificates off and on": (site(OFF, {"auth-tls-secret": "ca"}), {"/a": 400}, True),
    "aliases": (site({"server-alias": "b.test"}, {"server-alias": "c.test"}), {"b.test/a": 200, "c.test/a": 404}, True),
    "default backend": (site({}, {}, defaultBackend=backend("web")), {"/other": 404}, True),
    "certificate of a wildcard": (ingress() + WILDCARD, {"/": 308}, False),
    "certificate without a host": (ingress(host="", tls=TLS), {"/": 200}, False),
    "only a default backend": (
        ingress({"permanent-redirect": "https://b.test/", "app-root": "/a"}, rules=None, defaultBackend=backend("web")),
        {"/": 200},
        False,
    ),
    "ImplementationSpecific": (
        ingress({}, "~/public") + ingress({"denylist-source-range": "0.0.0.0/0"}, name="rest"),
        {"/public": 200, "/public/a": 200, "/publication": 403},
        False,
    ),
}


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize(("text", "statuses", "has_finding"), CASES.values(), ids=CASES)
async def test_statuses(nursery, autojump_clock, text: str, statuses: dict[str, int], has_finding) -> None:
    proxy = await start_proxy(nursery, SETTING + text, GATEWAY)
    for url, status in statuses.items():
        host, _, path = url.partition("/")
        assert await proxy.status(f"/{path}", host=host or "a.test") == status, url
    assert any(mesh_of(text).nginx.unsupported.values()) == has_finding


async def test_the_root_of_the_longest_path_counts(nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, SETTING + site({"app-root": "/a"}, {"app-root": "/longer"}), GATEWAY)
    response = await proxy.client.request(proxy.address(80), "GET", "/", host="a.test")
    assert response.headers.get(b"location") == b"http://a.test/longer"


async def test_a_client_forges_no_certificate_while_verification_is_off(nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, SETTING + site(OFF, {}), GATEWAY)
    forged = {"ssl-client-verify": "SUCCESS", "ssl-client-subject-dn": "CN=ann"}
    assert await proxy.status("/longer", forged) == 200
    assert [proxy.received(each) for each in forged] == ["NONE", None]


@pytest.mark.parametrize(
    ("annotations", "key", "expected"),
    [
        ({}, "http-snippet", {"HIGH"}),
        ({}, "server-snippet", {"HIGH"}),
        ({"ssl-ciphers": "AESGCM"}, "http-snippet", {"HIGH", "AESGCM"}),
        ({"server-snippet": "ssl_ciphers AESGCM;"}, "http-snippet", {"HIGH", "AESGCM"}),
    ],
)
def test_ciphers_of_snippets(annotations: dict[str, str], key: str, expected: set[str]) -> None:
    settings = config_map({key: "ssl_ciphers HIGH;", "allow-snippet-annotations": "true"})
    mesh = mesh_of(settings + ingress(annotations, tls=TLS))
    chains = [each for listener in compile_snapshot(mesh, GATEWAY).listeners for each in listener.every_chain]
    assert {each.tls.cipher_suites[0] for each in chains if each.tls} == expected
    assert not any((*mesh.nginx.unsupported.values(), *mesh.nginx.controller_unsupported.values()))


async def test_no_client_chooses_or_predicts_the_request_id(nursery, autojump_clock) -> None:
    snippet = {"configuration-snippet": "proxy_set_header x-nonce $request_id;"}
    proxy, nonces = await start_proxy(nursery, SETTING + ingress(snippet), GATEWAY), []
    for sent in ("", "", "chosen"):
        await proxy.status("/", {"x-request-id": sent} if sent else {})
        nonces.append(proxy.received("x-nonce"))
        assert proxy.received("x-request-id") == (sent or nonces[-1])
    assert len({each[16:] for each in nonces if len(each) == 32}) == 3
