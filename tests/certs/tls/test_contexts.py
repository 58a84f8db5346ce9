"""Contexts: what they let in, what they keep, and when they are made anew."""

from __future__ import annotations

import os
import ssl
import time
from pathlib import Path
from unittest.mock import Mock

import attrs
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from meshd.certs.spiffe.federation import write_banned
from meshd.certs.spiffe.svid import Identity
from meshd.certs.tls import contexts as contexts_module
from meshd.certs.tls.contexts import (
    NO_CHECK_TIME,
    Credential,
    TlsContexts,
    TlsSettings,
    mesh_context,
    new_context,
    secret_file,
)
from meshd.certs.tls.peers import _matches, verify_names, verify_spiffe
from meshd.certs.tls.pinning import covers
from meshd.certs.tls.servers import gateway_server
from meshd.certs.tls.trust import read_trust
from meshd.errors import ConfigError, IdentityError, MeshdError
from meshd.internals.tls_chain import has_chains
from meshd.net.memory import memory_pair
from meshd.net.tls.connection import TlsConnection, wrap_server
from tests.support.builders.pki import (
    DAY,
    HOUR,
    RATINGS,
    REVIEWS,
    _builder,
    _key_usage,
    encrypted_key,
    key_to_pem,
    make_ca,
    make_crl,
    to_pem,
)
from tests.support.builders.tls import CA, OTHER_CA, IdentityHolder, handshake, handshake_error, issue, needs_chains
from tests.support.fakes.connections import both
from tests.support.fakes.process import ManualClock
from tests.support.mesh.engine import EPOCH
from tests.support.system.programs import needs_linux


@pytest.fixture
def clock():
    return ManualClock(time.time())


def server_of(contexts, identity, **settings):
    return gateway_server(contexts, Credential(identity.chain_pem, identity.key_pem), **settings)


@pytest.fixture
def contexts(clock):
    """Of a proxy without an identity."""
    return TlsContexts(IdentityHolder(), wall_clock=clock)


def test_each_setting_that_decides_about_peers_has_its_own_context(ca, contexts):
    one, other = (Credential(each.chain_pem, each.key_pem) for each in (ca.issue(REVIEWS), ca.issue(RATINGS)))
    roots, crl = ca.root_pem + make_ca().root_pem, make_crl(ca)

    def server(credential=one, **more):
        return gateway_server(contexts, credential, **{"client_roots_pem": ca.root_pem, **more})

    def client(**more):
        return contexts.web_client(**{"roots_pem": ca.root_pem, **more})

    servers = [{"client_roots_pem": roots}, {"require_client_certificate": True}, {"revocations_pem": crl}]
    clients = [{"roots_pem": roots}, {"verify_host": False}, {"insecure_skip_verify": True}, {"crl_pem": crl}]
    for make, changes in ((server, servers), (client, clients)):
        first = make()
        for change in (*changes, {"credential": other}, {"minimum_version": "TLSv1_3"}):
            assert make(**change) is not first, change
        assert make() is first


def test_a_context_is_kept_until_the_identity_is_swapped(ca, clock):
    source = IdentityHolder(ca.issue(REVIEWS))
    contexts = TlsContexts(source, wall_clock=clock)
    first = contexts.mesh_server(alpn=("h2",))
    assert contexts.mesh_server(alpn=("h2",)) is first
    assert contexts.mesh_server(alpn=("http/1.1",)) is not first
    assert contexts.mesh_client(alpn=("h2",)) is not first
    source.current = ca.issue(REVIEWS)
    assert contexts.mesh_server(alpn=("h2",)) is not first


def test_equal_serial_with_new_roots_is_a_new_context(ca, clock):
    source = IdentityHolder(ca.issue(REVIEWS))
    contexts = TlsContexts(source, wall_clock=clock)
    first = contexts.mesh_client()
    source.current = attrs.evolve(source.current, bundle_pem=ca.root_pem + make_ca("next").root_pem)
    second = contexts.mesh_client()
    assert second is not first
    assert len(first.get_ca_certs()) == 1
    assert len(second.get_ca_certs()) == 2


def test_without_an_identity_nothing_is_served(contexts):
    for use in (contexts.identity, contexts.mesh_server, contexts.mesh_client):
        with pytest.raises(IdentityError, match="has not received a certificate"):
            use()


def test_an_expired_identity_is_never_served(ca, clock):
    contexts = TlsContexts(IdentityHolder(ca.issue(REVIEWS, not_after=clock.now + 10)), wall_clock=clock)
    contexts.mesh_server()
    clock.now += 11
    with pytest.raises(IdentityError, match=r"expired at .* UTC and could not be renewed"):
        contexts.mesh_server()


async def test_times_are_judged_by_the_given_clock(ca, clock):
    """The machine's clock says that these certificates are of the future, or the past."""
    clock.now += 1000 * DAY
    late_ca = make_ca(not_before=clock.now - DAY)
    contexts = TlsContexts(IdentityHolder(late_ca.issue(REVIEWS, not_before=clock.now - HOUR)), wall_clock=clock)
    client, server = await handshake(contexts.mesh_client(), contexts.mesh_server())
    assert isinstance(client, TlsConnection), client
    assert isinstance(server, TlsConnection), server


@pytest.mark.parametrize(
    ("start", "end", "fault"), [(-DAY, -1, "certificate has expired"), (HOUR, DAY, "certificate is not yet valid")]
)
async def test_a_peer_out_of_its_time_is_refused(ca, clock, start, end, fault):
    good = mesh_context(ca.issue(REVIEWS), server=True, wall_clock=clock)
    other = ca.issue(RATINGS, not_before=clock.now + start, not_after=clock.now + end)
    assert fault in await handshake_error(mesh_context(other, server=False), good)
    # And by the machine's clock, when no other was given.
    assert fault in await handshake_error(
        mesh_context(other, server=False), mesh_context(ca.issue(REVIEWS), server=True)
    )


async def test_an_authority_out_of_its_time_is_refused(clock):
    """Every link of the chain is judged."""
    root = make_ca(not_after=clock.now + 100 * DAY)
    middle = root.intermediate("short")
    context = mesh_context(middle.issue(REVIEWS, not_after=clock.now + 90 * DAY), server=True, wall_clock=clock)
    peer = mesh_context(middle.issue(RATINGS, not_after=clock.now + 90 * DAY), server=False)
    client, server = await handshake(peer, context)
    assert isinstance(server, TlsConnection), (client, server)
    clock.now += 40 * DAY  # the intermediate lives 30 days
    assert "expired" in await handshake_error(peer, context)


async def test_a_root_renewed_with_its_key_may_be_there_twice(clock):
    old = make_ca(not_before=clock.now - 60 * DAY, not_after=clock.now - DAY)
    new = make_ca(key=old.key)
    for bundle in (old.root_pem + new.root_pem, new.root_pem + old.root_pem):
        identity = new.issue(REVIEWS, bundle_pem=bundle)
        context = mesh_context(identity, server=True, wall_clock=clock)
        client, server = await handshake(mesh_context(identity, server=False, wall_clock=clock), context)
        assert isinstance(client, TlsConnection), (client, server)


@needs_chains
async def test_an_intermediate_is_followed_to_the_root(ca, clock):
    source = IdentityHolder(ca.intermediate().issue(REVIEWS))
    contexts = TlsContexts(source, wall_clock=clock)
    other = mesh_context(ca.issue(RATINGS), server=False, wall_clock=clock)
    client, _ = await handshake(other, contexts.mesh_server(), verify=verify_spiffe(ids=[REVIEWS]))
    assert isinstance(client, TlsConnection), client


@pytest.mark.parametrize(
    ("make", "fault"),
    [
        (lambda ca: ca.issue(dns=["reviews"]), "0 URI names"),
        (lambda ca: ca.issue(REVIEWS, uris=[RATINGS]), "2 URI names"),
        (lambda ca: ca.issue("spiffe://cluster.local/ns/../sa/x"), "dot segment"),
        (lambda ca: ca.issue("https://cluster.local/x"), "not a valid SPIFFE ID"),
        (lambda ca: ca.issue("spiffe://cluster.local"), "not a workload"),
        (lambda ca: ca.issue("spiffe://elsewhere/ns/default/sa/x"), "expected a workload of cluster.local"),
        (lambda ca: ca.issue(REVIEWS, is_ca=True, common_name="x"), "belongs to a CA, not to a workload"),
        (lambda ca: ca.issue(REVIEWS, digital_signature=False), ""),
        (lambda ca: ca.issue(REVIEWS, usages=[ExtendedKeyUsageOID.SERVER_AUTH]), "purpose"),
        (lambda ca: ca.issue(REVIEWS, key=rsa.generate_private_key(65537, 1024)), ""),
        (lambda ca: make_ca("other").issue(REVIEWS, bundle_pem=ca.root_pem), "local issuer"),
    ],
)
async def test_a_client_that_proves_no_identity_is_refused(ca, clock, make, fault):
    contexts = TlsContexts(IdentityHolder(ca.issue(RATINGS)), wall_clock=clock)
    try:
        peer = mesh_context(make(ca), server=False)
    except IdentityError:
        assert fault == ""  # OpenSSL does not even load a key as short as this
        return
    message = await handshake_error(
        peer, contexts.mesh_server(), server_verify=verify_spiffe(trust_domains=["cluster.local"])
    )
    assert fault in message


async def test_nothing_allowed_means_nobody(ca, clock):
    contexts = TlsContexts(IdentityHolder(ca.issue(REVIEWS)), wall_clock=clock)
    message = await handshake_error(contexts.mesh_client(), contexts.mesh_server(), verify=verify_spiffe())
    assert message == f"the peer is {REVIEWS}, expected a workload of no peer (the list is empty)"


async def test_the_agent_of_a_machine_is_no_workload(ca, clock):
    contexts = TlsContexts(IdentityHolder(ca.issue("spiffe://cluster.local/meshd/node/web-1")), wall_clock=clock)
    asked = contexts.mesh_client(), contexts.mesh_server()
    message = await handshake_error(*asked, server_verify=verify_spiffe(trust_domains=["cluster.local"]))
    assert message.endswith("a node agent, expected a workload")
    await handshake(*asked, server_verify=verify_spiffe(trust_domains=["cluster.local"], machines=True))


async def test_a_client_certificate_may_be_optional(ca, clock):
    contexts = TlsContexts(IdentityHolder(ca.issue(REVIEWS)), wall_clock=clock)
    outsider = contexts.web_client(roots_pem=ca.root_pem, verify_host=False)
    server = contexts.mesh_server(require_client_certificate=False)
    verify = verify_spiffe(trust_domains=["cluster.local"], optional=True)
    _, served = await handshake(outsider, server, server_verify=verify)
    assert isinstance(served, TlsConnection)
    assert served.tls.peer_uri == ""
    _, served = await handshake(contexts.mesh_client(), server, server_verify=verify)
    assert served.tls.peer_uri == REVIEWS
    assert "no certificate" in await handshake_error(outsider, contexts.mesh_server(), server_verify=verify)


@pytest.mark.parametrize("version", ["TLSv1_2", "TLSv1_3"])
async def test_both_versions_with_forward_secrecy(ca, clock, version):
    contexts = TlsContexts(IdentityHolder(ca.issue(REVIEWS)), wall_clock=clock)
    server = contexts.mesh_server(minimum_version=version, maximum_version=version)
    client, served = await handshake(contexts.mesh_client(), server)
    assert client.tls.version.replace(".", "_") == version
    assert served.tls.cipher.startswith(("ECDHE", "TLS_"))
    assert all(cipher["aead"] for cipher in server.get_ciphers())


async def test_no_ticket_is_given_to_a_client_with_a_certificate(ca, clock):
    contexts = TlsContexts(IdentityHolder(ca.issue(REVIEWS)), wall_clock=clock)
    for context in (contexts.mesh_server(), mesh_context(ca.issue(REVIEWS), server=True)):
        client, _ = await handshake(contexts.mesh_client(), context)
        session = client.ssl_object.session
        assert session is None or not session.has_ticket


@pytest.mark.parametrize("others", [(), ("another root",), ("meshd test root",)])
async def test_a_workload_sends_its_own_root_only(ca, clock, others):
    """As OpenSSL does when it builds the chain itself. A second root may have the same name."""
    identity = ca.issue(REVIEWS)
    identity = attrs.evolve(identity, bundle_pem="".join(make_ca(name).pem for name in others) + identity.bundle_pem)
    contexts = TlsContexts(IdentityHolder(identity), wall_clock=clock)
    for end in await handshake(contexts.mesh_client(), contexts.mesh_server()):
        sent = [link.public_bytes() for link in end.ssl_object._sslobj.get_unverified_chain()]
        assert sent == [identity.chain_pem, ca.pem]


async def test_a_gateway_resumes_sessions_until_its_certificate_changes(ca, contexts):
    client_context = contexts.web_client(roots_pem=ca.root_pem, verify_host=False)
    session = None

    async def resumes(identity: Identity) -> bool:
        nonlocal session
        client_end, server_end = memory_pair()
        client = TlsConnection(client_end, client_context, server_side=False, server_hostname=None)
        if session is not None:
            client.ssl_object.session = session
        server_context = server_of(contexts, identity)
        _, server = await both(client.do_handshake, lambda: wrap_server(server_end, server_context))
        await server.send(b"welcome")
        assert await client.receive() == b"welcome"
        session = client.ssl_object.session
        return server.ssl_object.session_reused

    old, new = ca.issue(dns=["shop.example"]), ca.issue(dns=["shop.example"])
    assert [await resumes(each) for each in (old, old, old, new, new)] == [False, True, True, False, True]


async def test_a_gateway_serves_by_name(ca, contexts):
    identity = ca.issue(dns=["bookinfo.example.com"])
    credential = Credential(identity.chain_pem, identity.key_pem)
    server = gateway_server(contexts, credential, alpn=("h2", "http/1.1"))
    assert gateway_server(contexts, credential, alpn=("h2", "http/1.1")) is server
    client = contexts.web_client(roots_pem=ca.root_pem, alpn=("h2",))
    connection, _ = await handshake(client, server, hostname="bookinfo.example.com")
    assert connection.tls.alpn == "h2"
    assert "Hostname mismatch" in await handshake_error(client, server, hostname="other.example.com")
    anyone = contexts.web_client(roots_pem=ca.root_pem, insecure_skip_verify=True)
    connection, _ = await handshake(anyone, server, hostname="other.example.com")
    assert isinstance(connection, TlsConnection)
    assert connection.tls.peer_certificate == b""


async def test_a_gateway_learns_what_a_client_s_certificate_says(ca, contexts):
    identity = ca.issue(dns=["bookinfo.example.com"])
    server = server_of(contexts, identity, client_roots_pem=ca.root_pem, require_client_certificate=True)
    own = ca.issue(dns=["client.example.com"], common_name='client "1"')
    client = contexts.web_client(roots_pem=ca.root_pem, credential=Credential(own.chain_pem, own.key_pem))
    _, served = await handshake(client, server, hostname="bookinfo.example.com")
    assert served.tls.peer_subject == 'CN=client \\"1\\"'
    assert served.tls.peer_dns == ("client.example.com",)


async def test_the_system_s_roots_do_not_know_a_private_authority(ca, contexts):
    identity = ca.issue(dns=["example.com"])
    server = server_of(contexts, identity)
    assert "local issuer" in await handshake_error(contexts.web_client(), server, hostname="example.com")


@pytest.mark.slow
async def test_mutual_at_a_gateway(ca, contexts):
    web = ca.issue(dns=["example.com"])
    server = server_of(contexts, web, client_roots_pem=ca.root_pem, require_client_certificate=True)
    partner = ca.issue(dns=["partner.example", "*.partner.example"])
    client = contexts.web_client(roots_pem=ca.root_pem, credential=Credential(partner.chain_pem, partner.key_pem))
    for names in ((), ["Partner.example"], ["other", "a.partner.example"]):
        _, served = await handshake(client, server, hostname="example.com", server_verify=verify_names(names))
        assert isinstance(served, TlsConnection), served
        assert served.tls.peer_uri == ""
    for names in (["other"], ["a.b.partner.example"]):
        message = await handshake_error(client, server, hostname="example.com", server_verify=verify_names(names))
        assert "none of the names" in message
    without = contexts.web_client(roots_pem=ca.root_pem)
    assert "no certificate" in await handshake_error(without, server, hostname="example.com")
    optional = server_of(contexts, web, client_roots_pem=ca.root_pem)
    _, served = await handshake(
        without, optional, hostname="example.com", server_verify=verify_names(["x"], optional=True)
    )
    assert isinstance(served, TlsConnection)
    assert "no verified certificate" in await handshake_error(
        without, optional, hostname="example.com", server_verify=verify_names(["x"])
    )


async def test_a_resumed_session_ends_with_its_certificate(ca, clock):
    """TLS 1.2 resumes by session id, which ``ssl`` cannot switch off."""
    contexts = TlsContexts(IdentityHolder(ca.issue(REVIEWS)), wall_clock=clock)
    server = contexts.mesh_server(maximum_version="TLSv1_2")
    client_context = contexts.mesh_client()
    client, _ = await handshake(client_context, server)
    session = client.ssl_object.session

    async def again():
        client_end, server_end = memory_pair()
        resumed = TlsConnection(client_end, client_context, server_side=False, server_hostname=None)
        resumed.ssl_object.session = session
        return await both(
            resumed.do_handshake,
            lambda: wrap_server(server_end, server, verify=verify_spiffe(ids=[REVIEWS])),
        )

    _, served = await again()
    assert isinstance(served, TlsConnection), served
    assert served.ssl_object.session_reused
    assert served.tls.peer_uri == REVIEWS
    clock.now += 2 * DAY
    _, served = await again()
    assert isinstance(served, IdentityError)


@pytest.mark.parametrize(
    "use",
    [
        lambda contexts, good: gateway_server(contexts, Credential("", good.key_pem)),
        lambda contexts, good: gateway_server(contexts, Credential(good.chain_pem, "")),
        lambda contexts, good: gateway_server(contexts, Credential(good.chain_pem, key_to_pem(make_ca().key))),
        lambda contexts, good: gateway_server(
            contexts, Credential("-----BEGIN CERTIFICATE-----\nxx\n-----END CERTIFICATE-----", good.key_pem)
        ),
        lambda contexts, good: server_of(contexts, good, require_client_certificate=True),
        lambda contexts, good: contexts.web_client(roots_pem="nothing"),
        lambda contexts, good: contexts.web_client(
            roots_pem="-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
        ),
        lambda contexts, good: server_of(contexts, good, maximum_version="TLSv1_1"),
        lambda contexts, good: server_of(contexts, good, cipher_suites=("TLS_AES_128_GCM_SHA256", "NO-SUCH")),
        lambda contexts, good: server_of(contexts, good, minimum_version="TLSv1_3", maximum_version="TLSv1_2"),
    ],
)
def test_what_cannot_be_used_is_a_configuration_error(ca, use, contexts):
    with pytest.raises(ConfigError) as caught:
        use(contexts, ca.issue(dns=["x"]))
    assert "PRIVATE KEY" not in str(caught.value)


def test_an_old_minimum_version_does_not_exclude_newer_clients(ca, contexts):
    good = ca.issue(dns=["x"])
    context = server_of(contexts, good, minimum_version="TLSv1_0")
    assert context.minimum_version is ssl.TLSVersion.TLSv1_2


def test_an_encrypted_key_asks_nobody(ca, contexts):
    identity = ca.issue(dns=["x"])
    with pytest.raises(ConfigError, match="is encrypted: provide it without"):
        gateway_server(contexts, Credential(identity.chain_pem, encrypted_key(identity.key_pem)))


def test_chosen_suites_are_the_only_ones_below_1_3(ca, contexts):
    identity = ca.issue(dns=["x"])
    suites = ("TLS_AES_128_GCM_SHA256", "ECDHE-ECDSA-AES128-GCM-SHA256", "NO-SUCH", "!aNULL")
    context = server_of(contexts, identity, cipher_suites=suites)
    below = [cipher["name"] for cipher in context.get_ciphers() if cipher["protocol"] != "TLSv1.3"]
    assert below == ["ECDHE-ECDSA-AES128-GCM-SHA256"]
    assert context.security_level == 2


def test_a_broken_identity_says_so(ca):
    identity = ca.issue(REVIEWS)
    for broken in (
        attrs.evolve(identity, bundle_pem=""),
        attrs.evolve(identity, key_pem=key_to_pem(make_ca().key)),
        attrs.evolve(identity, chain_pem="x"),
    ):
        with pytest.raises(IdentityError, match=f"the identity {REVIEWS} cannot be used"):
            mesh_context(broken, TlsSettings(), server=True)


def test_kept_contexts_are_bounded(ca, monkeypatch, contexts):
    monkeypatch.setattr(contexts_module, "MAX_CACHED_CONTEXTS", 3)
    for number in range(10):
        contexts.web_client(roots_pem=ca.root_pem, alpn=(str(number),))
    assert len(contexts._other_contexts) == 3


@needs_linux
def test_keys_leave_no_file_behind(ca, clock, monkeypatch, tmp_path):
    """Also where there is no memfd."""
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    seen: list[int] = []
    real = os.unlink

    def unlink(path, **kwargs) -> None:
        seen.append(Path(path).stat().st_mode & 0o777)
        real(path, **kwargs)

    monkeypatch.setattr(os, "unlink", unlink)
    monkeypatch.delattr(os, "memfd_create", raising=False)
    before = len(list(Path("/proc/self/fd").iterdir()))
    mesh_context(ca.issue(REVIEWS), server=True)
    with pytest.raises(MeshdError):
        mesh_context(attrs.evolve(ca.issue(REVIEWS), key_pem=ca.key_pem), server=True)
    assert seen == [0o600, 0o600]
    assert list(tmp_path.iterdir()) == []
    assert len(list(Path("/proc/self/fd").iterdir())) == before


def test_public_authorities_are_not_trusted_in_the_mesh(ca):
    context = mesh_context(ca.issue(REVIEWS), server=False)
    assert len(context.get_ca_certs()) == 1
    assert context.verify_mode == ssl.CERT_REQUIRED


async def test_an_authority_that_was_given_is_believed_whoever_signed_it(ca, clock, contexts):
    middle = ca.intermediate()
    server = TlsContexts(IdentityHolder(middle.issue(REVIEWS)), wall_clock=clock).mesh_server(
        require_client_certificate=False
    )
    for roots, believed in ((middle.pem, True), (ca.intermediate("another").pem, False)):
        client = contexts.web_client(roots_pem=roots, verify_host=False)
        if believed:
            met, _ = await handshake(client, server)
            assert isinstance(met, TlsConnection), met
        else:
            assert "unable to get local issuer" in await handshake_error(client, server)


async def test_who_is_no_authority_signs_nobody(ca, clock):
    """Key usage alone does for some releases of OpenSSL."""
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "no authority")])
    key = ec.generate_private_key(ec.SECP256R1())
    builder = _builder(name, ca.certificate.subject, key, clock.now - DAY, clock.now + DAY)
    signer = builder.add_extension(_key_usage(ca=True), critical=True).sign(ca.key, hashes.SHA256())
    fake = attrs.evolve(ca, certificate=signer, key=key, chain_pem=to_pem(signer))
    server = mesh_context(fake.issue(REVIEWS), server=True, wall_clock=clock)
    client = mesh_context(ca.issue(RATINGS), server=False, wall_clock=clock)
    message = await handshake_error(client, server)
    assert "its issuer is not a CA" in message or "invalid CA certificate" in message


@pytest.mark.parametrize(
    ("wanted", "carried"),
    [
        ("fe80::1", True),
        ("FE80:0:0:0:0:0:0:1", True),
        ("fe80::1%eth0", True),
        ("fe80::2", False),
        ("api.example.com.", True),
        ("API.example.com", True),
        ("<invalid>", False),
    ],
)
async def test_names_are_compared_by_what_they_mean(ca, wanted, carried, contexts):
    web = ca.issue(dns=["api.example.com"], ips=["fe80::1"])
    server = server_of(contexts, web)
    client = contexts.web_client(roots_pem=ca.root_pem, verify_host=False)
    if carried:
        met, _ = await handshake(client, server, verify=verify_names([wanted]))
        assert isinstance(met, TlsConnection), met
    else:
        assert "none of the names" in await handshake_error(client, server, verify=verify_names([wanted]))


def test_an_address_that_cannot_be_read_is_nobodys():
    """Python shows a broken one as ``<invalid>``."""
    assert not _matches("IP Address", "<invalid>", frozenset({"<invalid>", "x"}))


async def test_a_server_that_signed_for_itself_can_be_pinned(clock, contexts):
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "printer")])
    own = _builder(name, name, key, clock.now - DAY, clock.now + DAY)
    own = own.add_extension(x509.SubjectAlternativeName([x509.DNSName("printer")]), critical=False)
    pem = to_pem(own.sign(key, hashes.SHA256()))
    assert contexts.fault_of_roots(pem) == ""
    server = gateway_server(contexts, Credential(pem, key_to_pem(key)))
    met, _ = await handshake(contexts.web_client(roots_pem=pem), server, hostname="printer")
    assert isinstance(met, TlsConnection), met


@pytest.mark.parametrize(("outdated", "revoked"), [(True, False), (False, True)])
async def test_the_lists_of_the_mesh_refuse_only_what_they_contain(ca, clock, outdated, revoked):
    peer = ca.issue(RATINGS)
    lists = make_crl(ca, *[peer] * revoked, next_update=clock.now + (-HOUR if outdated else HOUR))
    server = mesh_context(attrs.evolve(ca.issue(REVIEWS), crl_pem=lists), server=True, wall_clock=clock)
    _, served = await handshake(mesh_context(peer, server=False), server)
    assert isinstance(served, TlsConnection) != revoked


async def test_the_system_s_roots_are_the_default(ca, tmp_path, monkeypatch, contexts):
    (tmp_path / "roots").write_text(ca.pem)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "roots"))
    web = ca.issue(dns=["x"])
    server = server_of(contexts, web)
    client, _ = await handshake(contexts.web_client(), server, hostname="x")
    assert isinstance(client, TlsConnection), client


def test_without_a_maximum_version_the_newest_is_used():
    context = contexts_module.new_context(TlsSettings(maximum_version=""), server=True)
    assert context.maximum_version is ssl.TLSVersion.MAXIMUM_SUPPORTED


def test_a_gateway_that_requests_certificates_gives_no_tickets(ca, contexts):
    web = ca.issue(dns=["x"])
    for settings in ({"client_roots_pem": ca.pem}, {"anyone": True}):
        context = server_of(contexts, web, **settings)
        assert (context.num_tickets, bool(context.options & ssl.OP_NO_TICKET)) == (0, True)


def test_the_defaults_of_a_server_in_the_mesh(ca) -> None:
    context = TlsContexts(IdentityHolder(ca.issue(REVIEWS)), wall_clock=time.time).mesh_server(alpn=())
    assert (context.verify_mode, context.num_tickets) == (ssl.CERT_REQUIRED, 0)
    assert context.options & ssl.OP_NO_RENEGOTIATION
    assert context.verify_flags & ssl.VERIFY_X509_PARTIAL_CHAIN
    assert all(each["aead"] for each in context.get_ciphers())
    assert new_context(TlsSettings(minimum_version="TLSv1_3"), server=True).minimum_version == ssl.TLSVersion.TLSv1_3


@pytest.mark.parametrize(("clock", "is_checked"), [(time.time, True), (float, False)])
def test_without_chains_openssl_checks_the_real_time(ca, monkeypatch, clock, is_checked) -> None:
    monkeypatch.setattr("meshd.certs.tls.contexts.has_chains", lambda: False)
    context = TlsContexts(IdentityHolder(identity := ca.issue(REVIEWS)), wall_clock=clock).mesh_server(alpn=())
    assert (not context.verify_flags & NO_CHECK_TIME, identity.chain_pem in context.chain_pem) == (is_checked, True)


@pytest.mark.skipif(not hasattr(os, "memfd_create"), reason="only Linux has files in memory")
@pytest.mark.parametrize("has_proc", [False, True])
def test_a_key_stays_in_memory_if_that_is_possible(monkeypatch, has_proc: bool) -> None:
    monkeypatch.setattr(Path, "exists", lambda _path, **_: has_proc)
    with secret_file("key") as path:
        assert path.startswith("/proc/") == has_proc


async def test_a_known_certificate_is_checked_in_every_handshake(ca, clock):
    client = mesh_context(ca.issue(RATINGS), server=False, wall_clock=clock)
    reviews = mesh_context(ca.issue(REVIEWS, not_after=clock.now + 60), server=True)

    async def connect(server, expected):
        return (await handshake(client, server, verify=verify_spiffe(ids=[expected])))[0]

    first = (await connect(reviews, REVIEWS)).tls
    assert (await connect(reviews, REVIEWS)).tls is first
    assert f"expected {RATINGS}" in str(await connect(reviews, RATINGS))
    assert f"expected {REVIEWS}" in str(await connect(mesh_context(ca.issue(RATINGS), server=True), REVIEWS))
    renewed = await connect(mesh_context(ca.issue(REVIEWS), server=True), REVIEWS)
    assert renewed.tls.peer_certificate != first.peer_certificate
    clock.now += 120
    assert "has expired" in str(await connect(reviews, REVIEWS))


def test_only_dns_names_ignore_the_case():
    assert not _matches("URI", "spiffe://a/ns/b/sa/Admin", frozenset({"spiffe://a/ns/b/sa/admin"}))


def test_a_context_of_the_previous_identity_stays_outdated():
    holder = IdentityHolder(issue(REVIEWS))
    contexts = TlsContexts(holder, wall_clock=lambda: EPOCH)
    old = contexts.mesh_server(alpn=())
    holder.current = attrs.evolve(holder.current, bundle_pem=CA.pem + OTHER_CA.pem)
    assert contexts.is_current(contexts.mesh_server(alpn=()))
    assert not contexts.is_current(old)


def test_one_name_is_enough_for_a_wildcard_host():
    assert covers(["b.test", "www.a.test"], "*.a.test")


def test_a_client_that_verifies_nothing_needs_no_valid_roots(contexts):
    assert contexts.web_client(roots_pem="missing", insecure_skip_verify=True).verify_mode == ssl.CERT_NONE


def test_without_roots_a_client_asks_openssl_for_its_defaults(contexts, monkeypatch):
    monkeypatch.setattr(ssl.SSLContext, "load_default_certs", load := Mock())
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    contexts.web_client()
    load.assert_called_once_with(ssl.Purpose.SERVER_AUTH)


def test_openssl_leaves_the_times_of_a_mesh_to_meshd(ca):
    context = TlsContexts(IdentityHolder(ca.issue(REVIEWS)), wall_clock=time.time).mesh_server()
    assert bool(context.verify_flags & NO_CHECK_TIME) == has_chains()


def test_an_expired_root_is_not_loaded_beside_a_valid_one(ca, clock, contexts):
    expired = ca.issue(dns=["old"], not_after=clock.now + 10)
    clock.now += 11
    assert contexts.web_client(roots_pem=ca.root_pem + expired.chain_pem).cert_store_stats()["x509"] == 1


def test_a_block_without_a_certificate_is_no_root():
    with pytest.raises(IdentityError, match="not PEM certificates"):
        read_trust(ssl.DER_cert_to_PEM_cert(b"\x30\x03\x02\x01\x01"))


def test_only_suites_of_1_3_leave_the_others_as_they_are(ca, contexts):
    identity = ca.issue(dns=["x"])
    context = server_of(contexts, identity, cipher_suites=("TLS_AES_128_GCM_SHA256",))
    assert context.get_ciphers() == server_of(contexts, identity).get_ciphers()


@pytest.mark.parametrize("banned", [RATINGS, REVIEWS])
async def test_a_ban_needs_no_foreign_roots(ca, banned):
    server = mesh_context(attrs.evolve(ca.issue(REVIEWS), banned=write_banned([banned], [])), server=True)
    _, served = await handshake(mesh_context(ca.issue(RATINGS), server=False), server)
    assert isinstance(served, TlsConnection) == (banned != RATINGS)


def test_without_a_wall_clock_openssl_checks_the_times(ca):
    assert not mesh_context(ca.issue(REVIEWS), server=True).verify_flags & NO_CHECK_TIME


async def test_an_intermediate_can_be_trusted_without_its_root(ca):
    issuer = ca.intermediate("issuer")
    server = mesh_context(attrs.evolve(issuer.issue(REVIEWS), bundle_pem=issuer.pem), server=True)
    _, served = await handshake(mesh_context(issuer.issue(RATINGS), server=False), server)
    assert isinstance(served, TlsConnection)
