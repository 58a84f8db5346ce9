"""Certificates and roots as Envoy's secrets, and servers that take them."""

from __future__ import annotations

import attrs
import pytest

from meshd.certs.spiffe.svid import SecretMaterial
from meshd.errors import ConfigError
from meshd.protocol.snapshot.cluster import Cluster, TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.envoy.context import EnvoySockets
from meshd.proxy.envoy.sans import AcceptedIdentities, revoked_certificate_filters
from meshd.proxy.envoy.tls import SYSTEM_ROOTS_FILE, accepted_identities, downstream_socket, secret, secrets_of
from tests.support.builders.pki import REVIEWS, make_ca, make_crl

CA = make_ca()
IDENTITY = CA.issue(REVIEWS)
ROOT = CA.root_pem.strip()
HELD = {
    "kubernetes://web": SecretMaterial("kubernetes://web", "1", IDENTITY.chain_pem, IDENTITY.key_pem),
    "kubernetes://web-cacert": SecretMaterial("kubernetes://web-cacert", "1", ca_pem=ROOT, crl_pem="LIST"),
}


def test_every_secret_that_is_named_is_known() -> None:
    clients = DownstreamTls("kubernetes://web", "kubernetes://web-cacert", revocations="kubernetes://web-cacert")
    chains = (FilterChain("a", tls=clients), FilterChain("b", tls=DownstreamTls("kubernetes://web", "", False)))
    snapshot = Snapshot(
        listeners=(Listener("a", 80, Direction.GATEWAY, chains),),
        clusters=(
            Cluster("a", tls=UpstreamTls(TlsMode.MUTUAL, client_certificate="/c", private_key="/k", revocations="/l")),
            Cluster("b", tls=UpstreamTls(TlsMode.SIMPLE, validation="kubernetes://web-cacert")),
        ),
    )
    names = secrets_of(snapshot)
    found = {name: secret(name, IDENTITY, HELD) for name in names}
    shown = {name: each["tls_certificate"] for name, each in found.items() if each and "tls_certificate" in each}
    judged = {name: each["validation_context"] for name, each in found.items() if each and "validation_context" in each}
    assert set(shown) == {"default", "kubernetes://web", "file-cert:/c~/k"}
    assert shown["file-cert:/c~/k"]["private_key"] == {"filename": "/k"}
    assert judged == {
        "ROOTCA": {"trusted_ca": {"inline_string": ROOT}},
        "file-root:system|file-crl:/l": {"trusted_ca": {"filename": SYSTEM_ROOTS_FILE}, "crl": {"filename": "/l"}},
        "kubernetes://web-cacert|servers": {"trusted_ca": {"inline_string": f"{ROOT}\nLIST"}},
        "kubernetes://web-cacert|kubernetes://web-cacert": {
            "trusted_ca": {"inline_string": ROOT},
            "crl": {"inline_string": "LIST"},
        },
    }


def test_what_is_not_here_lets_nobody_in() -> None:
    assert secret("default", None, HELD) is None
    assert secret("ROOTCA", None, HELD) is None
    assert secret("kubernetes://gone|clients", IDENTITY, HELD) is None
    assert secret("kubernetes://web-cacert|kubernetes://gone", IDENTITY, HELD) is None, "the lists are missing"
    assert secret("kubernetes://web|clients", IDENTITY, HELD) is None, "the system's authorities are not for clients"
    assert secret("kubernetes://web|servers", IDENTITY, HELD) is not None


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
        secret("ROOTCA|file-crl:/l", federated, {})


def test_the_mesh_s_lists_reach_as_far_as_they_can() -> None:
    between = CA.intermediate()
    identity = between.issue(REVIEWS)
    root, own = make_crl(CA), make_crl(between)
    for lists, leaves in ((root + own, None), (own, True)):
        made = secret("ROOTCA", attrs.evolve(identity, crl_pem=lists), {})
        assert made is not None
        assert made["validation_context"].get("only_verify_leaf_cert_crl") is leaves
    with pytest.raises(ConfigError, match="up to the root"):
        secret("ROOTCA", attrs.evolve(identity, crl_pem=root), {})


def test_a_gateway_with_a_certificate_of_its_own_takes_the_mesh_s_clients() -> None:
    snapshot = Snapshot(
        listeners=(Listener("a", 80, Direction.GATEWAY, (FilterChain("a", tls=DownstreamTls("kubernetes://web")),)),)
    )
    (name,) = secrets_of(snapshot) - {"default", "ROOTCA", "kubernetes://web"}
    made = secret(name, attrs.evolve(IDENTITY, foreign_pem="# spiffe://other.example\nX"), HELD)
    assert made is not None
    assert made["validation_context"] == {"trusted_ca": {"inline_string": ROOT}}, "and nobody else's"


def test_bans() -> None:
    assert accepted_identities(attrs.evolve(IDENTITY, banned=REVIEWS)).banned == {REVIEWS}
    single = accepted_identities(attrs.evolve(IDENTITY, banned="serial 1f"))
    assert (len(revoked_certificate_filters(single)), revoked_certificate_filters(AcceptedIdentities())) == (2, [])


def test_clients_that_envoy_cannot_tell_apart_are_refused() -> None:
    places = EnvoySockets("/run/envoy")
    for tls in (
        DownstreamTls(trust_anyone=True),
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
