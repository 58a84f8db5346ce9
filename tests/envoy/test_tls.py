"""Certificates and roots as Envoy's secrets, and servers that take them."""

from __future__ import annotations

import re
from functools import partial

import attrs
import pytest

from meshd.certs.spiffe.svid import SecretMaterial
from meshd.certs.tls.trust import TrustMaterial
from meshd.envoy.context import EnvoySockets
from meshd.envoy.sans import AcceptedIdentities, revoked_certificate_filters
from meshd.envoy.tls import (
    WORKLOAD,
    accepted_identities,
    certificate_of_client,
    downstream_socket,
    mesh_client_socket,
    names_of_mesh,
    roots_of_clients,
    roots_of_servers,
    secret,
    trust_source,
    web_client_socket,
)
from meshd.errors import ConfigError, IdentityError
from meshd.protocol.snapshot.cluster import Cluster, TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from tests.support.builders.envoy import access, policy
from tests.support.builders.pki import REVIEWS, make_ca, make_crl
from tests.support.servers.envoy import translated

CA = make_ca()
IDENTITY = CA.issue(REVIEWS)
ROOT = CA.root_pem.strip()
LIST = make_crl(CA)
SYSTEM_ROOT = make_ca("system").root_pem.strip()
HELD = {
    "file-root:/ca": SecretMaterial("file-root:/ca", "", ca_pem=ROOT),
    "file-crl:/l": SecretMaterial("file-crl:/l", "", crl_pem=LIST),
    "kubernetes://web": SecretMaterial("kubernetes://web", "1", IDENTITY.chain_pem, IDENTITY.key_pem),
    "kubernetes://web-cacert": SecretMaterial("kubernetes://web-cacert", "1", ca_pem=ROOT, crl_pem=LIST),
}


def test_every_secret_that_is_named_is_known() -> None:
    clients = DownstreamTls("kubernetes://web", "kubernetes://web-cacert", revocations="kubernetes://web-cacert")
    chains = (FilterChain("a", tls=clients), FilterChain("b", tls=DownstreamTls("kubernetes://web", "", False)))
    snapshot = Snapshot(
        listeners=tuple(Listener(chain.name, 80, Direction.GATEWAY, (chain,)) for chain in chains),
        clusters=(
            Cluster("mesh", tls=UpstreamTls(TlsMode.ISTIO_MUTUAL)),
            Cluster("a", tls=UpstreamTls(TlsMode.MUTUAL, client_certificate="/c", private_key="/k", revocations="/l")),
            Cluster("b", tls=UpstreamTls(TlsMode.SIMPLE, validation="kubernetes://web-cacert")),
        ),
    )
    names = translated(snapshot, "/run").secrets
    found = {name: secret(name, IDENTITY, HELD, system_trust=lambda: TrustMaterial(SYSTEM_ROOT)) for name in names}
    shown = {name: each["tls_certificate"] for name, each in found.items() if each and "tls_certificate" in each}
    judged = {name: each["validation_context"] for name, each in found.items() if each and "validation_context" in each}
    assert set(shown) == {"default", "kubernetes://web", "file-cert:/c~/k"}
    assert [shown["file-cert:/c~/k"][each]["filename"] for each in ("certificate_chain", "private_key")] == ["/c", "/k"]
    assert judged == {
        "ROOTCA": {"trusted_ca": {"inline_string": ROOT}},
        "file-root:system|file-crl:/l": {"trusted_ca": {"inline_string": SYSTEM_ROOT}, "crl": {"inline_string": LIST}},
        "kubernetes://web-cacert|servers": {"trusted_ca": {"inline_string": ROOT}, "crl": {"inline_string": LIST}},
        "kubernetes://web-cacert|clients": {"trusted_ca": {"inline_string": ROOT}, "crl": {"inline_string": LIST}},
    }


def test_what_is_not_here_lets_nobody_in() -> None:
    assert secret("default", None, HELD) is None
    assert secret("ROOTCA", None, HELD) is None
    with_system = partial(secret, identity=IDENTITY, secrets=HELD, system_trust=lambda: TrustMaterial(SYSTEM_ROOT))
    assert with_system("kubernetes://web|servers") is not None
    for name in ("gone|file-crl:/l", "gone|clients", "gone|servers", "web-cacert|kubernetes://gone", "web|clients"):
        with pytest.raises(IdentityError):
            with_system(f"kubernetes://{name}")
    with pytest.raises(IdentityError):
        secret("ROOTCA", attrs.evolve(IDENTITY, bundle_pem=""), {})


def test_a_root_that_was_renewed_with_its_key_stands_before_the_older_one() -> None:
    older = make_ca(key=CA.key, not_after=CA.certificate.not_valid_after_utc.timestamp() - 9).root_pem.strip()
    made = secret("ROOTCA", attrs.evolve(IDENTITY, bundle_pem=f"{older}\n{ROOT}"), {})
    assert made is not None
    assert made["validation_context"] == {"trusted_ca": {"inline_string": f"{ROOT}\n{older}"}}


def test_other_trust_domains_vouch_for_their_own() -> None:
    other = make_ca("other").root_pem
    federated = attrs.evolve(IDENTITY, foreign_pem=f"# spiffe://other.example\n{other}")
    made = secret("ROOTCA", federated, {}, trust_domains=("cluster.local", "old"))
    assert made is not None
    domains = made["validation_context"]["custom_validator_config"]["typed_config"]["trust_domains"]
    assert [each["name"] for each in domains] == ["cluster.local", "old", "other.example"]
    assert accepted_identities(federated).domains == ("other.example",)
    with pytest.raises(ConfigError, match="revocation lists"):
        secret("ROOTCA", attrs.evolve(federated, crl_pem="LIST"), {})
    with pytest.raises(ConfigError, match="revocation lists"):
        secret("ROOTCA|file-crl:/l", federated, HELD)


def test_the_mesh_s_lists_reach_as_far_as_they_can() -> None:
    between = CA.intermediate()
    identity = between.issue(REVIEWS)
    root, own = make_crl(CA), make_crl(between)
    for lists, leaves in ((root + own, None), (own, True)):
        made = secret("ROOTCA", attrs.evolve(identity, crl_pem=lists), {})
        assert made is not None
        assert made["validation_context"].get("only_verify_leaf_cert_crl") is leaves
    for lists in (root, make_crl(make_ca("other"))):
        with pytest.raises(ConfigError, match="up to the root"):
            secret("ROOTCA", attrs.evolve(identity, crl_pem=lists), {})


def test_a_gateway_with_a_certificate_of_its_own_takes_the_mesh_s_clients() -> None:
    snapshot = Snapshot(
        listeners=(Listener("a", 80, Direction.GATEWAY, (FilterChain("a", tls=DownstreamTls("kubernetes://web")),)),)
    )
    (name,) = translated(snapshot, "/run").secrets - {"default", "ROOTCA", "kubernetes://web"}
    made = secret(name, attrs.evolve(IDENTITY, foreign_pem="# spiffe://other.example\nX"), HELD)
    assert made is not None
    assert made["validation_context"] == {"trusted_ca": {"inline_string": ROOT}}, "and nobody else's"


def test_bans() -> None:
    assert accepted_identities(attrs.evolve(IDENTITY, banned=REVIEWS)).banned == {REVIEWS}
    single = accepted_identities(attrs.evolve(IDENTITY, banned="serial 1f"))
    assert (len(revoked_certificate_filters(single)), revoked_certificate_filters(AcceptedIdentities())) == (2, [])
    state, rbac = (each["typed_config"] for each in revoked_certificate_filters(single))
    serial = {"key": state["on_downstream_tls_handshake"][0]["object_key"], "string_match": {"exact": "1f"}}
    assert rbac["rules"] == access("DENY", banned=policy(principal={"filter_state": serial}))


def test_clients_that_envoy_cannot_tell_apart_are_refused() -> None:
    places = EnvoySockets("/run/envoy")
    for tls in (
        DownstreamTls(trust_anyone=True),
        DownstreamTls(trust_anyone=True, require_client_certificate=False),
        DownstreamTls("kubernetes://web", "kubernetes://web-cacert", trust_anyone=True),
        DownstreamTls(
            "kubernetes://web", "kubernetes://web-cacert", require_client_certificate=False, subject_alt_names=("a",)
        ),
    ):
        with pytest.raises(ConfigError, match="start this proxy without --envoy"):
            downstream_socket(tls, places)
    assert downstream_socket(DownstreamTls(trust_domains=("cluster.local",)), places)["typed_config"][
        "require_client_certificate"
    ]


SOCKETS, PEERS = EnvoySockets("/run/envoy"), AcceptedIdentities(("other",), frozenset({"spiffe://td/banned"}))
NAMES = ("spiffe://td/a", "spiffe://td/b", "spiffe://td/banned", "spiffe://other/a", "a.test", "b.test")


def verification(socket):
    """The secret with the roots of a transport socket, and the accepted ``NAMES``."""
    context = socket["typed_config"]["common_tls_context"]["combined_validation_context"]
    patterns = [
        {"exact": "{}", "suffix": ".*{}", "safe_regex": "{[regex]}"}[kind].format(value)
        for each in context["default_validation_context"].get("match_typed_subject_alt_names", ())
        for kind, value in each["matcher"].items()
    ]
    accepted = tuple(name for name in NAMES if re.fullmatch("|".join(patterns) or ".*", name))
    return context["validation_context_sds_secret_config"]["name"], accepted


@pytest.mark.parametrize(
    ("tls", "roots", "accepted"),
    [
        (DownstreamTls(), "ROOTCA", ()),
        (DownstreamTls(trust_domains=("td",), revocations="crl"), "ROOTCA|crl", NAMES[:2]),
        (DownstreamTls(trust_domains=("td",), subject_alt_names=NAMES[1:3]), "ROOTCA", NAMES[1:2]),
        (DownstreamTls(subject_alt_names=NAMES[2:3]), "ROOTCA", ()),
        (DownstreamTls("web", "ca", subject_alt_names=("a.test",)), "ca|clients", ("a.test",)),
        (DownstreamTls("web", "ca", require_client_certificate=False), "ca|clients", NAMES),
    ],
)
def test_accepted_clients(tls, roots, accepted):
    socket = downstream_socket(tls, SOCKETS, PEERS)
    assert verification(socket) == (roots, accepted)
    assert all(socket["typed_config"][f"disable_{each}_session_resumption"] for each in ("stateless", "stateful"))


def test_pinned_clients():
    tls = DownstreamTls("web", "ca", certificate_hashes=("ab",), key_hashes=("ff", "unreadable"))
    context = downstream_socket(tls, SOCKETS)["typed_config"]["common_tls_context"]["combined_validation_context"]
    expected = {"verify_certificate_hash": ["ab"], "verify_certificate_spki": ["/w==", "A" * 43 + "="]}
    assert context["default_validation_context"] == expected


@pytest.mark.parametrize(
    ("mode", "identities", "accepted"),
    [(TlsMode.AUTO, (), NAMES[:2]), (TlsMode.ISTIO_MUTUAL, (), (*NAMES[:2], NAMES[3])), (TlsMode.AUTO, NAMES[1:3], NAMES[1:2])],
)  # fmt: skip
def test_accepted_servers_in_the_mesh(mode, identities, accepted):
    socket = mesh_client_socket(UpstreamTls(mode, "name", trust_domains=("td",)), identities, (), SOCKETS, PEERS)
    assert verification(socket) == ("ROOTCA", accepted)
    assert (socket["typed_config"]["sni"], socket["typed_config"]["max_session_keys"]) == ("name", 0)


@pytest.mark.parametrize(
    ("settings", "service", "accepted", "verified_name"),
    [
        ({}, "a.test", NAMES, "a.test"),
        ({"sni": "b.test"}, "*.test", NAMES, "b.test"),
        ({}, "*.test", NAMES[4:], None),
        ({"subject_alt_names": ("b.test",)}, "a.test", ("b.test",), None),
    ],
)
def test_accepted_servers_outside_the_mesh(settings, service, accepted, verified_name):
    socket = web_client_socket(UpstreamTls(TlsMode.SIMPLE, ca_certificates="/ca", **settings), service, SOCKETS)
    roots, names = verification(socket)
    assert (secret(roots, None, HELD)["validation_context"], names) == (
        {"trusted_ca": {"inline_string": ROOT}},
        accepted,
    )
    assert (socket["typed_config"].get("auto_sni_san_validation") and socket["typed_config"]["sni"]) == verified_name


@pytest.mark.parametrize("version", ["TLSv1_2", "TLSv1_3"])
def test_versions_and_ciphers(version):
    settings = {"minimum_version": version, "cipher_suites": ("AES", "TLS_B"), "ecdh_curves": ("X25519",)}
    server = downstream_socket(DownstreamTls(maximum_version=version, **settings), SOCKETS)
    client = web_client_socket(UpstreamTls(TlsMode.SIMPLE, **settings), "", SOCKETS)
    assert "suffix" not in repr(client), "Envoy rejects an empty suffix"
    expected = {"tls_minimum_protocol_version": version, "cipher_suites": ["AES"], "ecdh_curves": ["X25519"]}
    for socket, maximum in ((server, version), (client, "TLSv1_3")):
        parameters = socket["typed_config"]["common_tls_context"]["tls_params"]
        assert parameters == expected | {"tls_maximum_protocol_version": maximum}


def test_each_side_presents_its_configured_certificate():
    for socket, names in (
        (downstream_socket(DownstreamTls("a", certificates=("b",)), SOCKETS), ["a", "b"]),
        (mesh_client_socket(UpstreamTls(TlsMode.AUTO), (), (), SOCKETS, PEERS), ["default"]),
        (web_client_socket(UpstreamTls(TlsMode.MUTUAL, credential="a"), "", SOCKETS), ["a"]),
        (web_client_socket(UpstreamTls(TlsMode.SIMPLE, credential="a"), "", SOCKETS), []),
    ):
        context = socket["typed_config"]["common_tls_context"]
        assert [each["name"] for each in context.get("tls_certificate_sds_secret_configs", ())] == names
    assert secret("kubernetes://gone", IDENTITY, HELD) is None, "the workload's certificate does not replace it"


def test_the_list_of_a_parent_is_never_ignored():
    signer = CA.intermediate("middle").intermediate("signer")
    identity = attrs.evolve(signer.issue(REVIEWS), crl_pem=make_crl(CA) + make_crl(signer))
    with pytest.raises(ConfigError, match="up to the root"):
        secret("ROOTCA", identity, {})


def test_only_tls_that_verifies_needs_roots():
    servers = (DownstreamTls("a", "", False, trust_domains=("b",)), DownstreamTls("a", "ca", False, trust_anyone=True))
    listeners = tuple(Listener("a", 80, Direction.GATEWAY, (FilterChain("a", tls=tls),)) for tls in (*servers, None))
    clusters = (Cluster("a"), Cluster("b", tls=UpstreamTls(TlsMode.DISABLE, trust_domains=("a",))))
    snapshot = Snapshot(listeners=listeners, clusters=clusters)
    assert (translated(snapshot, "/run").secrets, names_of_mesh(snapshot)[1:]) == ({"a"}, ("a", "b"))
    assert ["validation_context" in repr(downstream_socket(each, SOCKETS)) for each in servers] == [False, True]


@pytest.mark.parametrize("mode", [TlsMode.ISTIO_MUTUAL, TlsMode.AUTO])
def test_a_client_in_the_mesh_shows_the_certificate_of_its_workload(mode):
    assert certificate_of_client(UpstreamTls(mode)) == WORKLOAD


def test_envoy_gets_the_content_of_a_certificate_file_that_was_read() -> None:
    name = "file-cert:/c~/k"
    found = secret(name, None, {name: HELD["kubernetes://web"]})
    assert "inline_string" in found["tls_certificate"]["private_key"]
    assert trust_source(name) is None


def test_the_lists_among_the_system_s_roots_stay() -> None:
    found = secret("file-root:system|servers", None, {}, system_trust=lambda: TrustMaterial(ROOT, LIST))
    assert LIST in found["validation_context"]["trusted_ca"]["inline_string"]


@pytest.mark.parametrize(
    "settings", [{"cipher_suites": ("NO-SUCH",)}, {"cipher_suites": ("AESGCM:!AES",)}, {"ecdh_curves": ("P-1",)}]
)
def test_an_unusable_list_never_reaches_envoy(settings):
    with pytest.raises(ConfigError, match="Envoy"):
        downstream_socket(DownstreamTls(**settings), SOCKETS)


def test_an_unknown_suite_beside_a_known_one_is_omitted():
    known = ["ECDHE-RSA-AES128-GCM-SHA256", "ALL", "!SHA1"]
    socket = downstream_socket(DownstreamTls(cipher_suites=("NO-SUCH", *known)), SOCKETS)
    assert socket["typed_config"]["common_tls_context"]["tls_params"]["cipher_suites"] == known


def test_a_peer_that_is_not_verified_needs_no_roots():
    assert roots_of_servers(UpstreamTls(mode=TlsMode.DISABLE)) == ""
    assert roots_of_clients(DownstreamTls(certificate="site", validation="")) == ""
    assert roots_of_clients(DownstreamTls(certificate="site", validation="roots", trust_anyone=True)) == ""
