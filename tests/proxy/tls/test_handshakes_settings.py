"""Which servers the settings of a DestinationRule accept, and which settings are reported before a handshake."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import attrs
import pytest

from meshd.certs.tls.contexts import Credential
from meshd.certs.tls.servers import gateway_server
from meshd.errors import MeshdError
from meshd.net.memory import memory_pair
from meshd.net.tls.connection import TlsConnection, wrap_client, wrap_server
from meshd.protocol.snapshot.cluster import TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.matches import MESH_ROOTS, WORKLOAD
from meshd.protocol.snapshot.root import ACME_CERTIFICATE, revocation_list_file, root_file
from meshd.proxy.tls import handshakes
from meshd.proxy.tls.handshakes import _mesh_context, check_client_settings, check_server_settings, connect
from tests.support.builders.pki import RATINGS, REVIEWS, make_crl
from tests.support.builders.snapshots import endpoint
from tests.support.builders.tls import (
    CA,
    MEMBER,
    OTHER_CA,
    FakeSecret,
    IdentityHolder,
    TlsListener,
    issue,
    needs_messages,
    secret_of,
    tls_client,
)
from tests.support.fakes.connections import both
from tests.support.mesh.engine import EPOCH

SERVER = issue(RATINGS, dns=["a.shop.test"])
FILES = {"chain": MEMBER.chain_pem, "key": MEMBER.key_pem}
SECRETS = {
    "roots": FakeSecret("", "", CA.pem),
    "own": secret_of(MEMBER),
    "own with roots": secret_of(MEMBER, ca_pem=CA.pem),
    "other roots": secret_of(MEMBER, ca_pem=OTHER_CA.pem),
    "revoked": FakeSecret("", "", CA.pem, make_crl(CA, SERVER, now=EPOCH, next_update=EPOCH + 60)),
    "empty": FakeSecret("", ""),
    "wrong key": FakeSecret(MEMBER.chain_pem, SERVER.key_pem),
    f"{ACME_CERTIFICATE}broken": FakeSecret(MEMBER.chain_pem, SERVER.key_pem),
    root_file("ca"): FakeSecret(ca_pem=CA.pem),
    root_file("chain"): FakeSecret(ca_pem=MEMBER.chain_pem),
    revocation_list_file("garbage"): FakeSecret(crl_pem="x"),
}
KEYS = attrs.evolve(TlsListener(DownstreamTls(), SECRETS).keys, read_file=FILES.__getitem__)
CONTEXT = gateway_server(KEYS.contexts, Credential(SERVER.chain_pem, SERVER.key_pem), alpn=("istio", "h2"))


async def handshake(tls: UpstreamTls, server_name: str, own_name: str = "", context: Any = CONTEXT) -> object:
    """The connection of the proxy to ``SERVER``, or the error."""
    near, far = memory_pair()
    target, mutual = endpoint("10.0.0.2:443", identity=RATINGS), tls.mode is TlsMode.ISTIO_MUTUAL
    names = {"alpn": ("istio", "h2"), "server_name": server_name, "own_name": own_name}

    async def be_client() -> object:
        try:
            return await connect(KEYS, near, tls, target, mutual=mutual, **names)
        except MeshdError:
            near.close()
            raise

    return (await both(be_client, lambda: wrap_server(far, context)))[0]


@pytest.mark.parametrize(
    ("settings", "names", "accepted"),
    [
        ({}, ["*.shop.test"], True),
        ({}, ["*.bank.test"], False),
        ({}, ["b.test", "a.shop.test"], True),
        ({}, ["b.test", "c.test"], False),
        ({"subject_alt_names": ("c.test",)}, ["b.test", "a.shop.test"], False),
        ({"subject_alt_names": ("c.test",), "insecure_skip_verify": True}, ["b.test"], True),
        ({"validation": "revoked"}, [""], False),
        ({"validation": "revoked", "insecure_skip_verify": True}, [""], True),
        ({"validation": "own with roots"}, [""], True),
        ({"validation": "other roots"}, [""], False),
        ({"mode": TlsMode.ISTIO_MUTUAL, "subject_alt_names": (REVIEWS,)}, [""], False),
    ],
)
async def test_accepted_servers(settings: dict[str, Any], names: list[str], accepted: bool) -> None:
    connection = await handshake(UpstreamTls(**{"mode": TlsMode.SIMPLE, "ca_certificates": "ca", **settings}), *names)
    assert isinstance(connection, TlsConnection) == accepted, connection
    assert not accepted or connection.ssl_object.selected_alpn_protocol() == "h2"


async def test_without_a_name_to_check_the_server_needs_no_dns_name() -> None:
    context = gateway_server(KEYS.contexts, Credential(MEMBER.chain_pem, MEMBER.key_pem))
    connection = await handshake(UpstreamTls(TlsMode.SIMPLE, ca_certificates="ca"), "", context=context)
    assert isinstance(connection, TlsConnection), connection


async def test_the_server_name_of_the_mesh_is_sent() -> None:
    connection = await handshake(UpstreamTls(TlsMode.ISTIO_MUTUAL), "outbound_.80_._.a")
    assert connection.ssl_object.server_hostname == "outbound_.80_._.a"


@pytest.mark.parametrize(
    ("mode", "settings", "reason"),
    [
        (TlsMode.ISTIO_MUTUAL, {"validation": "gone"}, ""),
        (TlsMode.SIMPLE, {"validation": "gone"}, "is missing"),
        (TlsMode.SIMPLE, {"validation": "gone", "insecure_skip_verify": True}, ""),
        (TlsMode.SIMPLE, {"validation": "empty"}, "no CA certificates"),
        (TlsMode.SIMPLE, {"validation": "own"}, ""),
        (TlsMode.SIMPLE, {"ca_certificates": "chain"}, "not of a CA"),
        (TlsMode.SIMPLE, {"revocations": "garbage"}, "no revocation list"),
        (TlsMode.MUTUAL, {"credential": "wrong key"}, "does not match"),
        (TlsMode.MUTUAL, {"client_certificate": "chain", "private_key": "key"}, ""),
    ],
)
def test_faults_of_client_settings(mode: TlsMode, settings: dict[str, Any], reason: str) -> None:
    fault = check_client_settings(KEYS, UpstreamTls(mode, **settings))
    assert reason in fault if reason else not fault


@pytest.mark.parametrize(
    ("tls", "is_reported"),
    [
        (DownstreamTls(WORKLOAD), False),
        (DownstreamTls(f"{ACME_CERTIFICATE}ordered", ""), False),
        (DownstreamTls(f"{ACME_CERTIFICATE}broken", ""), True),
        (DownstreamTls(WORKLOAD, MESH_ROOTS, revocations="gone"), True),
        (DownstreamTls("own", "gone"), True),
        (DownstreamTls("own", "gone", trust_anyone=True), False),
    ],
)
def test_faults_of_server_settings(tls: DownstreamTls, is_reported: bool) -> None:
    assert bool(check_server_settings(KEYS, tls)) == is_reported


@pytest.mark.parametrize(
    ("tls", "reason"),
    [
        (DownstreamTls("gone", "", require_client_certificate=False, certificates=("lost",)), "gone is missing"),
        (DownstreamTls("own", MESH_ROOTS), "or the mesh's trust bundle"),
        pytest.param(DownstreamTls("own", "gone", trust_anyone=True, revocations="gone"), "", marks=needs_messages),
    ],
)
async def test_a_server_without_its_secrets(tls: DownstreamTls, reason: str) -> None:
    _, served = await TlsListener(tls, SECRETS, IdentityHolder(None)).meet(tls_client(MEMBER))
    assert reason in str(served) if reason else isinstance(served, TlsConnection)


@pytest.mark.parametrize(
    ("tls", "identity"),
    [(DownstreamTls(trust_domains=("cluster.local",)), REVIEWS), (DownstreamTls("own", "roots"), "")],
)
async def test_only_the_own_certificate_of_a_workload_names_the_server(tls: DownstreamTls, identity: str) -> None:
    _, served = await TlsListener(tls, SECRETS).meet(tls_client(MEMBER))
    assert served.tls.local_uri == identity


@pytest.mark.parametrize("version", ["TLSv1_2", "TLSv1_3"])
def test_servers_get_their_versions_and_ciphers(version: str) -> None:
    cipher = "ECDHE-ECDSA-AES256-GCM-SHA384"
    tls = DownstreamTls("own", minimum_version=version, maximum_version=version, cipher_suites=(cipher,))
    for context in (handshakes._mesh_context(KEYS, tls), handshakes._gateway_context(KEYS, tls, "")):
        assert context.minimum_version.name == context.maximum_version.name == version
        assert [each["name"] for each in context.get_ciphers() if each["protocol"] != "TLSv1.3"] == [cipher]
    without_identity = attrs.evolve(KEYS, source=IdentityHolder(None))
    assert (without_identity.local_uri, without_identity.other_domains) == ("", ())


@pytest.mark.parametrize(("minimum", "accepted"), [("TLSv1_2", True), ("TLSv1_3", False)])
async def test_a_server_below_the_minimum_version_is_refused(minimum: str, accepted: bool) -> None:
    context = gateway_server(KEYS.contexts, Credential(SERVER.chain_pem, SERVER.key_pem), maximum_version="TLSv1_2")
    tls = UpstreamTls(TlsMode.SIMPLE, ca_certificates="ca", minimum_version=minimum)
    assert isinstance(await handshake(tls, "", context=context), TlsConnection) == accepted


@pytest.mark.parametrize("anyone", [False, pytest.param(True, marks=needs_messages)])
async def test_policies_get_the_requested_server_name(anyone: bool) -> None:
    (near, far), tls = memory_pair(), DownstreamTls("own", "roots", trust_anyone=anyone)
    _, served = await both(
        lambda: wrap_client(near, tls_client(MEMBER), server_hostname="a.test"),
        lambda: handshakes.accept(KEYS, far, tls, "a.test"),
    )
    assert served.tls.server_name == "a.test"


def test_a_chain_without_alpn_does_not_agree_to_http() -> None:
    keys = Mock()
    _mesh_context(keys, DownstreamTls(WORKLOAD, MESH_ROOTS, alpn=()))
    assert keys.contexts.mesh_server.call_args.kwargs["alpn"] == ()
