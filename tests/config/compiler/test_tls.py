"""The TLS settings of listeners and clusters, and their references to Secrets."""

from __future__ import annotations

import pytest

from meshd.config.compiler.http import ConnectionSettings, TlsDefaults
from meshd.config.compiler.tls import (
    OWN_CERTIFICATE,
    PLAIN_WORKLOADS,
    credential,
    downstream_tls,
    plaintext_reason,
    secret_names_of_listeners,
    secret_refs,
    web_tls,
    with_revocation_lists,
)
from meshd.config.documents.source import read_entries
from meshd.config.kinds.fields import Map
from meshd.config.kinds.kubernetes import Secret
from meshd.config.kinds.mesh.config import MeshConfig, TLSConfig
from meshd.config.kinds.mesh.config import TLSProtocol as LeastVersion
from meshd.config.kinds.networking.destination_rule import ClientTLSmode, ClientTLSSettings
from meshd.config.kinds.networking.proxies import ServerTLSmode, ServerTLSSettings, TLSCertificate, TLSProtocol
from meshd.config.model.mesh import Mesh
from meshd.config.model.secrets import version
from meshd.protocol.snapshot.cluster import Cluster, TlsMode
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import SecretRef
from tests.support.builders.compiled import GATEWAY, cluster, compiled
from tests.support.builders.documents import LOADER, documents
from tests.support.builders.resources import http_gateway, joined, mesh_config, resource

FILES = {"serverCertificate": "/c", "privateKey": "/k", "caCertificates": "/ca"}


def of(**settings: object) -> DownstreamTls:
    return downstream_tls(ServerTLSSettings(**settings), ("t.org", "old.org"), http=True)  # type: ignore[arg-type]


def test_simple() -> None:
    assert of(mode=ServerTLSmode.SIMPLE, credentialName="x") == DownstreamTls(
        "kubernetes://x", "", require_client_certificate=False
    )
    assert of(mode=ServerTLSmode.SIMPLE, **FILES).certificate == "file-cert:/c~/k"


@pytest.mark.parametrize(
    ("settings", "roots"),
    [
        ({"credentialName": "x"}, "kubernetes://x-cacert"),
        ({"credentialName": "x", "caCertCredentialName": "y"}, "kubernetes://y"),
        (FILES, "file-root:/ca"),
        ({"credentialName": OWN_CERTIFICATE}, "ROOTCA"),
        ({"tlsCertificates": (TLSCertificate("/c", "/k"), TLSCertificate("/d", "/l", "/ca"))}, "file-root:/ca"),
    ],
)
def test_mutual(settings: dict[str, str], roots: str) -> None:
    found = of(mode=ServerTLSmode.MUTUAL, subjectAltNames=("a",), **settings)
    assert (found.validation, found.require_client_certificate, found.subject_alt_names) == (roots, True, ("a",))
    optional = of(mode=ServerTLSmode.OPTIONAL_MUTUAL, **settings)
    assert (optional.validation, optional.require_client_certificate) == (roots, False)
    for listed in ({"subjectAltNames": ("a",)}, {"verifyCertificateHash": ("0" * 64,)}):
        assert of(mode=ServerTLSmode.OPTIONAL_MUTUAL, **settings, **listed).require_client_certificate
        anyone = of(mode=ServerTLSmode.OPTIONAL_MUTUAL, insecureSkipVerify=True, **settings, **listed)
        assert (anyone.require_client_certificate, anyone.trust_anyone) == (False, True)


def test_istio_mutual_is_the_meshs_own() -> None:
    found = of(mode=ServerTLSmode.ISTIO_MUTUAL)
    assert (found.certificate, found.validation, found.trust_domains) == ("default", "ROOTCA", ("t.org", "old.org"))
    assert found.require_client_certificate


def test_versions_and_ciphers() -> None:
    found = of(mode=ServerTLSmode.SIMPLE, minProtocolVersion=TLSProtocol.TLSV1_3, cipherSuites=("AES",), **FILES)
    assert (found.minimum_version, found.maximum_version, found.cipher_suites) == ("TLSv1_3", "TLSv1_3", ("AES",))
    assert of(mode=ServerTLSmode.SIMPLE, **FILES).minimum_version == "TLSv1_2"
    oldest = of(mode=ServerTLSmode.SIMPLE, minProtocolVersion=TLSProtocol.TLSV1_0, **FILES)
    assert oldest.minimum_version == "TLSv1_0"


def test_curves() -> None:
    config = MeshConfig(tlsDefaults=TLSConfig(ecdhCurves=("X25519", "x", "X25519")))
    connection_settings = ConnectionSettings.of(config)

    def made(*curves: str, mode: ServerTLSmode = ServerTLSmode.SIMPLE) -> tuple[str, ...]:
        settings = ServerTLSSettings(mode=mode, ecdhCurves=curves, credentialName="c")
        return downstream_tls(settings, ("t",), http=True, connection_settings=connection_settings).ecdh_curves

    assert made() == ("X25519",)
    assert made("P-256", "no", "P-384") == ("P-256", "P-384")
    assert made("no") == ("no",), "no connection uses other curves"
    assert made("P-256", mode=ServerTLSmode.ISTIO_MUTUAL) == ()


def test_bytes_have_no_application_protocol() -> None:
    settings = ServerTLSSettings(mode=ServerTLSmode.SIMPLE, credentialName="x")
    assert downstream_tls(settings, ("t",), http=False).alpn == ()


def test_of_several_certificates_the_first() -> None:
    found = of(mode=ServerTLSmode.SIMPLE, credentialNames=("one", "two"))
    assert (found.certificate, found.certificates) == ("kubernetes://one", ("kubernetes://two",))
    files = (TLSCertificate("/c", "/k", "/ca"), TLSCertificate("/d", "/l"))
    found = of(mode=ServerTLSmode.MUTUAL, tlsCertificates=files)
    assert (found.certificate, found.validation) == ("file-cert:/c~/k", "file-root:/ca")


def test_the_meshs_defaults() -> None:
    config = MeshConfig(
        meshMTLS=TLSConfig(LeastVersion.TLSV1_3, cipherSuites=("ECDHE",)),
        tlsDefaults=TLSConfig(LeastVersion.TLSV1_3, cipherSuites=("AESGCM",)),
    )
    connection_settings = ConnectionSettings.of(config)

    def made(**settings: object) -> tuple[str, tuple[str, ...]]:
        found = downstream_tls(
            ServerTLSSettings(**settings), ("t",), http=True, connection_settings=connection_settings
        )  # type: ignore[arg-type]
        return found.minimum_version, found.cipher_suites

    assert made(mode=ServerTLSmode.ISTIO_MUTUAL) == ("TLSv1_3", ("ECDHE",))
    assert made(mode=ServerTLSmode.SIMPLE, **FILES) == ("TLSv1_3", ("AESGCM",))
    own = {"minProtocolVersion": TLSProtocol.TLSV1_2, "cipherSuites": ("CHACHA20",)}
    assert made(mode=ServerTLSmode.SIMPLE, **own, **FILES) == ("TLSv1_2", ("CHACHA20",))


TEXT = joined(
    resource("Service", "pay", "{ports: [{port: 443, name: secure}, {port: 444, name: other}]}", namespace="shop"),
    """
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: pay, namespace: shop}
spec:
  hosts: [pay.example]
  gateways: [edge]
  http:
  - match: [{port: 80}]
    route: [{destination: {host: pay, port: {number: 443}}, weight: 50}, {destination: {host: pay, port: {number: 444}}, weight: 50}]
""",
    http_gateway("edge", namespace="shop"),
)


def policy(name: str, section: str = "") -> str:
    target = f"group: '', kind: Service, name: pay{f', sectionName: {section}' if section else ''}"
    spec = f"{{targetRefs: [{{{target}}}], validation: {{hostname: {name}.example, wellKnownCACertificates: System}}}}"
    return resource("BackendTLSPolicy", name, spec, namespace="shop")


def rule(policy: str, namespace: str = "shop") -> str:
    spec = f"{{host: pay.shop.svc.cluster.local, trafficPolicy: {{{policy}}}}}"
    return resource("DestinationRule", "pay", spec, namespace=namespace)


def clusters(text: str) -> dict[int, Cluster]:
    found = compiled(documents(TEXT + text), GATEWAY).clusters
    return {each.port: each for each in found if each.service.startswith("pay.")}


@pytest.mark.parametrize(
    ("text", "names"),
    [
        (policy("a"), ("a.example", "a.example")),
        (policy("a", "secure"), ("a.example", "")),
        (policy("a") + policy("b", "secure"), ("b.example", "a.example")),
        (policy("a") + rule("loadBalancer: {simple: RANDOM}"), ("a.example", "a.example")),
        (policy("a") + rule("loadBalancer: {simple: RANDOM}", "istio-system"), ("a.example", "a.example")),
        (policy("a") + rule("tls: {mode: SIMPLE, sni: mine}"), ("mine", "mine")),
        (
            policy("a") + rule("portLevelSettings: [{port: {number: 443}, tls: {mode: SIMPLE, sni: m}}]"),
            ("m", "a.example"),
        ),
        (policy("a") + rule("portLevelSettings: [{port: {number: 443}}]"), ("a.example", "a.example")),
    ],
)
def test_a_users_rule_counts_more_where_it_speaks_of_tls(text: str, names: tuple[str, str]) -> None:
    found = clusters(text)
    simple = {
        port: each.tls for port, each in found.items() if each.tls is not None and each.tls.mode is TlsMode.SIMPLE
    }
    assert tuple(simple[port].sni if port in simple else "" for port in (443, 444)) == names
    if "RANDOM" in text:
        assert found[443].balancing.value == "RANDOM"


def test_the_reason_names_who_says_it() -> None:
    found = clusters(policy("a") + rule("loadBalancer: {simple: RANDOM}"))[443]
    assert found.tls_reason == "BackendTLSPolicy shop/a says SIMPLE"
    assert found.rules == ("DestinationRule shop/pay", "BackendTLSPolicy shop/a")


SERVICE = resource("Service", "web", "{ports: [{port: 80, name: http}]}")
CONFIG = mesh_config("enableAutoMtls: false")


def peers(mode: str, namespace: str = "default", more: str = "") -> str:
    return resource("PeerAuthentication", "p", f"{{{more} mtls: {{mode: {mode}}}}}", namespace=namespace)


def client_rule(mode: str, more: str = "") -> str:
    return resource("DestinationRule", "web", f"{{host: web, trafficPolicy: {{tls: {{mode: {mode}{more}}}}}}}")


def web(*more: str) -> Cluster:
    return cluster(compiled(SERVICE + "".join(more)), "outbound|80||web.default.svc.cluster.local")


def mode_and_reason(found: Cluster) -> tuple[str, str]:
    return (found.tls.mode.value if found.tls is not None else "plaintext", found.tls_reason)


def test_automatic_is_the_ordinary_thing_and_needs_no_reason() -> None:
    assert mode_and_reason(web()) == ("AUTO", "")
    assert mode_and_reason(web(peers("STRICT"))) == ("AUTO", "")
    assert mode_and_reason(web(peers("PERMISSIVE", "istio-system"))) == ("AUTO", "")


@pytest.mark.parametrize(
    ("more", "why"),
    [
        (CONFIG, "enableAutoMtls"),
        (peers("DISABLE"), "PeerAuthentication"),
        (peers("DISABLE", "istio-system"), "PeerAuthentication"),
    ],
)
def test_why_it_is_plaintext(more: str, why: str) -> None:
    mode, reason = mode_and_reason(web(more))
    assert mode == "plaintext"
    assert why in reason


def test_a_policy_for_some_workloads_says_nothing_of_a_service() -> None:
    assert mode_and_reason(web(peers("DISABLE", more="selector: {matchLabels: {app: web}},"))) == ("AUTO", "")
    assert mode_and_reason(web(peers("DISABLE", "istio-system") + peers("STRICT"))) == ("AUTO", "")


@pytest.mark.parametrize("mode", ["DISABLE", "ISTIO_MUTUAL", "SIMPLE"])
def test_a_rule_decides_whatever_else_is_said(mode: str) -> None:
    found = web(CONFIG, peers("DISABLE"), client_rule(mode))
    expected = "plaintext" if mode == "DISABLE" else mode
    assert mode_and_reason(found) == (expected, f"DestinationRule default/web says {mode}")
    assert found.rules == ("DestinationRule default/web",)


ENTRY = resource(
    "ServiceEntry",
    "e",
    "{hosts: [e.example.com], location: %s, resolution: NONE, ports: [{number: 80, name: http}], endpoints: [%s]}",
)


@pytest.mark.parametrize(
    ("location", "endpoints", "mode"),
    [
        ("MESH_EXTERNAL", "{address: 10.0.0.1, serviceAccount: a}", "plaintext"),
        ("MESH_INTERNAL", "", "plaintext"),
        ("MESH_INTERNAL", "{address: 10.0.0.1, serviceAccount: a}", "AUTO"),
        ("MESH_INTERNAL", "{address: 10.0.0.1, serviceAccount: a}, {address: 10.0.0.2}", "plaintext"),
    ],
)
def test_where_the_client_chooses_the_endpoint_all_of_them_must_speak_it(
    location: str, endpoints: str, mode: str
) -> None:
    found = cluster(compiled(ENTRY % (location, endpoints)), "outbound|80||e.example.com")
    assert mode_and_reason(found)[0] == mode
    assert bool(found.tls_reason) == (mode == "plaintext")


@pytest.mark.slow
def test_the_trust_domains_of_the_mesh() -> None:
    aliases = CONFIG.replace("enableAutoMtls: false", "trustDomainAliases: [old.example.org]")
    found = web(aliases)
    assert found.tls is not None
    assert found.tls.mode is TlsMode.AUTO
    assert found.tls.trust_domains == ("cluster.local", "old.example.org")


ONE = Secret(data=Map({"tls.crt": "YQ==", "tls.key": "Yg=="}))
TWO = Secret(data=Map({"tls.crt": "YQ==", "tls.key": "Yw=="}))


def test_a_version_changes_with_the_content_alone() -> None:
    again = Secret(data=Map({"tls.key": "Yg==", "tls.crt": "YQ=="}))
    assert version(ONE) == version(again)
    assert version(ONE) != version(TWO)
    assert version(Secret(stringData=ONE.data)) != version(ONE)


def test_references() -> None:
    secrets = {("gw", "a"): ONE, ("other", "b"): TWO}
    names = {"kubernetes://a", "kubernetes://a-cacert", "kubernetes://b", "default", "ROOTCA", "", "file-root:/ca"}
    assert secret_refs(names, "gw", secrets) == (
        SecretRef("file-root:/ca", ""),
        SecretRef("kubernetes://a", version(ONE)),
        SecretRef("kubernetes://a-cacert", version(ONE)),
        SecretRef("kubernetes://b", ""),
    )


def test_credentials_keep_a_scheme_they_have() -> None:
    assert credential("a") == "kubernetes://a"
    assert credential("kubernetes://a") == "kubernetes://a"


def test_the_revocation_lists_of_a_server() -> None:
    for mode in (ServerTLSmode.MUTUAL, ServerTLSmode.ISTIO_MUTUAL):
        tls = of(mode=mode, caCrl="/l", cipherSuites=("AES",), verifyCertificateSpki=("YQ!==",), **FILES)
        assert (tls.revocations, tls.cipher_suites, tls.key_hashes) == ("file-crl:/l", ("AES",), ("YQ!==",))
        assert not of(mode=mode, **FILES).revocations
    secrets = {("gw", "a"): Secret(data=Map({"ca.crl": "YQ=="}))}
    for names in ({"credentialName": "a"}, {"credentialNames": ("a",)}):
        tls = of(mode=ServerTLSmode.MUTUAL, caCrl="/l", **names)
        assert with_revocation_lists(tls, secrets, "gw").revocations == "kubernetes://a-cacert"
    for lists in ("", "file-crl:/l"):
        tls = DownstreamTls("a", "kubernetes://b,kubernetes://a", revocations=lists)
        assert with_revocation_lists(tls, secrets, "gw").revocations == (lists or tls.validation)


def test_simple_tls_ignores_the_settings_for_clients() -> None:
    lists = dict.fromkeys(("subjectAltNames", "verifyCertificateHash", "verifyCertificateSpki"), ("ab",))
    for more in (lists, {"insecureSkipVerify": True, "caCrl": "/l"}):
        assert of(mode=ServerTLSmode.SIMPLE, **FILES, **more) == of(mode=ServerTLSmode.SIMPLE, **FILES)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ("ISTIO_MUTUAL, subjectAltNames: [a]", {"subject_alt_names": ("a",), "sni": "outbound_.80_._.web.default.svc.cluster.local"}),
        ("ISTIO_MUTUAL, sni: a", {"sni": "a"}),
        ("MUTUAL, clientCertificate: /c, privateKey: /k", {"mode": TlsMode.MUTUAL}),
        ("SIMPLE, clientCertificate: /c, privateKey: /k", {"client_certificate": "", "private_key": ""}),
        ("MUTUAL, credentialName: 'configmap://a/b'", {"validation": "configmap://a/b-cacert", "credential": ""}),
    ],
)  # fmt: skip
def test_the_settings_of_a_client(settings, expected) -> None:
    tls = web(client_rule(settings)).tls
    assert {name: getattr(tls, name) for name in expected} == expected


def test_a_secret_without_a_list_does_not_require_one():
    secret = "{apiVersion: v1, kind: Secret, metadata: {name: ca}, stringData: {ca.crt: a}}"
    tls = DownstreamTls("web", "kubernetes://ca")
    assert with_revocation_lists(tls, Mesh.of(documents(secret)).secrets, "default") == tls


def test_a_listener_needs_the_secrets_of_its_chains():
    chains = (FilterChain("plain"), FilterChain("tls", tls=DownstreamTls("site", "clients")))
    assert secret_names_of_listeners([Listener("a", 443, Direction.GATEWAY, chains)]) >= {"site", "clients"}


def test_a_passthrough_service_without_known_workloads_gets_plain_text() -> None:
    assert plaintext_reason((), "default", ()) == PLAIN_WORKLOADS


def test_a_client_that_skips_verification_waits_for_no_roots() -> None:
    settings = ClientTLSSettings(mode=ClientTLSmode.MUTUAL, credentialName="a", caCrl="/crl", insecureSkipVerify=True)
    tls = web_tls(settings, (), TlsDefaults(), credentials=True)
    assert (tls.credential, tls.validation, tls.revocations) == ("kubernetes://a", "", "")


def test_a_config_map_has_no_client_certificate() -> None:
    settings = ClientTLSSettings(mode=ClientTLSmode.MUTUAL, credentialName="configmap://a/b")
    tls = web_tls(settings, (), TlsDefaults(), credentials=True)
    assert (tls.credential, tls.validation) == ("", "configmap://a/b-cacert")


@pytest.mark.parametrize("http", [True, False])
def test_alpn_protocols_replace_the_default(*, http: bool) -> None:
    def offered(mode: ServerTLSmode, *protocols: str) -> tuple[str, ...]:
        settings = ServerTLSSettings(mode=mode, alpnProtocols=protocols, credentialName="c")
        return downstream_tls(settings, ("t",), http=http).alpn

    assert offered(ServerTLSmode.SIMPLE, "http/1.1", "h2") == ("http/1.1", "h2")
    assert offered(ServerTLSmode.MUTUAL, "postgresql") == ("postgresql",)
    assert offered(ServerTLSmode.ISTIO_MUTUAL, "x") == offered(ServerTLSmode.ISTIO_MUTUAL)


@pytest.mark.parametrize(
    ("name", "credentials", "validation"),
    [
        ("roots", True, "kubernetes://roots-cacert"),
        ("roots", False, ""),
        ("configmap://a/roots", False, "configmap://a/roots-cacert"),
    ],
)
def test_the_cas_can_have_a_credential_of_their_own(name, credentials, validation) -> None:
    settings = ClientTLSSettings(mode=ClientTLSmode.MUTUAL, credentialName="client", caCertCredentialName=name)
    tls = web_tls(settings, (), TlsDefaults(), credentials=credentials)
    assert (tls.validation, tls.credential) == (validation, "kubernetes://client" if credentials else "")


@pytest.mark.parametrize(
    ("more", "problem"),
    [
        ("roots, caCrl: /crl", "caCrl has no effect with caCertCredentialName"),
        ("roots, insecureSkipVerify: true", "caCertCredentialName has no effect with insecureSkipVerify"),
        ("'configmap://other/roots'", "is in another namespace"),
        ("'kubernetes-gateway://other/roots'", "is in another namespace"),
        ("roots", "sidecars ignore caCertCredentialName"),
    ],
)
def test_a_credential_for_cas_that_cannot_work_is_reported(more, problem) -> None:
    (entry,) = read_entries(LOADER, client_rule("SIMPLE", f", caCertCredentialName: {more}").encode(), "rule.yaml")
    assert any(problem in finding.message for finding in entry.findings)
