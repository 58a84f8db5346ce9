"""Roots and revocation lists have the same effect from each source, in each form, and with both data planes."""

from __future__ import annotations

import re
import ssl
import textwrap
import time

import attrs
import pytest

from meshd.app.envoy.translation import SecretTranslator
from meshd.app.proxy.certs.files import FileSecrets
from meshd.certs.spiffe.svid import SecretMaterial
from meshd.certs.tls.clients import client_tls
from meshd.certs.tls.contexts import Credential, TlsContexts
from meshd.certs.tls.servers import gateway_server
from meshd.certs.tls.system import system_trust
from meshd.certs.tls.trust import TrustMaterial, read_trust
from meshd.certs.tls.trust_source import TrustSource
from meshd.certs.x509.details import subject_and_issuer
from meshd.certs.x509.roots import TrustBundle
from meshd.envoy.sans import AcceptedIdentities, Withdrawal
from meshd.envoy.tls import roots_of_clients, secret
from meshd.envoy.withdrawals import MAX_ISSUERS_LENGTH, MAX_SERIALS, client_state_filters, with_refusals
from meshd.errors import IdentityError
from meshd.net.clients.service import Trust
from meshd.net.tls.connection import TlsConnection
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, HttpManager
from meshd.protocol.snapshot.root import revocation_list_file, root_file
from tests.support.builders.pki import make_ca, make_crl
from tests.support.builders.tls import (
    CA,
    OTHER_CA,
    FakeSecret,
    IdentityHolder,
    TlsListener,
    der,
    handshake,
    issue,
    tls_client,
    web_secret,
)
from tests.support.mesh.engine import EPOCH

ANN, BOB = issue(None, dns=["ann"]), issue(None, dns=["bob"])
EMPTY_LIST, LIST = make_crl(CA, now=EPOCH), make_crl(CA, BOB, now=EPOCH)
WEB = web_secret("shop.example")
FORMS = {
    "plain": str.encode,
    "Notepad": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "PowerShell": lambda text: text.encode("utf-16"),
    "comments": lambda text: text.replace("-----BEGIN", "# Zürich\n-----BEGIN").encode("latin-1"),
    "indented": lambda text: textwrap.indent(text, "  ").encode(),
    "joined lines": lambda text: text.replace("-----\n-----", "-" * 10).encode(),
}


@pytest.mark.parametrize("form", FORMS)
def test_each_form_of_a_file_has_the_same_content(tmp_path, monkeypatch, form):
    file = tmp_path / "ca.pem"
    file.write_bytes(FORMS[form](CA.pem + LIST))
    assert TrustSource(root_file(str(file))).read(FileSecrets({})) == TrustMaterial(CA.pem, LIST)
    monkeypatch.setenv("SSL_CERT_FILE", str(file))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    assert system_trust() == TrustMaterial(CA.pem.strip(), LIST)


def test_the_directory_of_the_environment(tmp_path, monkeypatch):
    for name, text in {"0123abcd.0": CA.pem, "0123abcd.r0": LIST, "not-hashed.pem": OTHER_CA.pem}.items():
        (tmp_path / name).write_text(text)
    monkeypatch.setenv("SSL_CERT_FILE", "/dev/null")
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    assert system_trust() == TrustMaterial(CA.pem.strip(), LIST)


@pytest.mark.parametrize(
    ("roots", "lists", "further_lists"),
    [(CA.pem + LIST, "", ""), (LIST + CA.pem, EMPTY_LIST, ""), (CA.pem, LIST, ""), (CA.pem, LIST, EMPTY_LIST)],
    ids=["in ca.crt", "in ca.crt, beside ca.crl", "in ca.crl", "in ca.crl, beside caCrl"],
)
async def test_a_list_for_clients_applies_wherever_it_stands(roots, lists, further_lists):
    file = revocation_list_file("list")
    secrets = {"web": WEB, "ca": FakeSecret(ca_pem=roots, crl_pem=lists), file: FakeSecret(crl_pem=further_lists)}
    listener = TlsListener(DownstreamTls("web", "ca", revocations=file if further_lists else ""), secrets)
    assert isinstance((await listener.meet(tls_client(ANN)))[1], TlsConnection)
    assert "revoked" in str((await listener.meet(tls_client(BOB)))[1])
    for_envoy = secret(roots_of_clients(listener.tls), None, secrets)["validation_context"]
    assert LIST in for_envoy["crl"]["inline_string"]


@pytest.mark.parametrize("source", ["file", "environment"])
async def test_a_list_applies_to_external_services(tmp_path, monkeypatch, source):
    ca = make_ca()
    good, revoked = ca.issue(dns=["etcd"]), ca.issue(dns=["etcd"])
    file = tmp_path / "ca.pem"
    file.write_text(ca.pem + make_crl(ca, revoked), encoding="utf-16")
    if source == "environment":
        monkeypatch.setenv("SSL_CERT_FILE", str(file))
    client = client_tls(Trust(roots=file if source == "file" else None), (), time.time)().context

    async def connect(identity):
        contexts = TlsContexts(IdentityHolder(), wall_clock=time.time)
        server = gateway_server(contexts, Credential(identity.chain_pem, identity.key_pem))
        return (await handshake(client, server, hostname="etcd"))[0]

    assert isinstance(await connect(good), TlsConnection)
    assert "revoked" in str(await connect(revoked))


def test_a_truncated_list_among_the_roots_is_an_error():
    with pytest.raises(IdentityError, match="truncated"):
        read_trust(CA.pem + LIST[:100])


def test_a_certificate_among_the_lists_is_not_trusted():
    assert read_trust(CA.pem, LIST + OTHER_CA.pem) == TrustMaterial(CA.pem, LIST)


def test_an_intermediate_among_the_roots_can_be_revoked():
    middle = CA.intermediate()
    chain = [der(issue(None, middle, dns=["ann"])), der(middle)]
    own_list = make_crl(middle, now=EPOCH)
    read_trust(middle.pem + CA.pem, own_list).check(chain, EPOCH)
    revoked = attrs.evolve(ANN, serial=f"{middle.certificate.serial_number:x}")
    with pytest.raises(IdentityError, match="a CA above it has been revoked"):
        read_trust(middle.pem + CA.pem, own_list + make_crl(CA, revoked, now=EPOCH)).check(chain, EPOCH)


def test_envoy_gets_a_new_secret_only_if_trust_is_withdrawn():
    chain = FilterChain("a", tls=DownstreamTls("web", "ca"))
    names, translator = {roots_of_clients(chain.tls)}, SecretTranslator()
    for text, expected in (
        (CA.pem, ["ca|clients"]),
        (CA.pem + OTHER_CA.pem + EMPTY_LIST, ["ca|clients"]),
        (CA.pem + OTHER_CA.pem + LIST, ["ca|clients#1"]),
        (CA.pem + OTHER_CA.pem + make_crl(CA, BOB, now=EPOCH + 1), ["ca|clients#1"]),
        (CA.pem + LIST, ["ca|clients#2"]),
        ("", []),
        (CA.pem, ["ca|clients#3"]),
    ):
        resources = translator.translate(names, None, {"ca": SecretMaterial("ca", "", ca_pem=text)})
        assert [name for _, name in resources] == expected


@pytest.mark.parametrize(
    ("later", "refused"),
    [(CA.pem + OTHER_CA.pem + LIST, {"bob"}), (CA.pem, {"eve"}), ("", {"ann", "bob", "eve"})],
    ids=["revoked", "removed CA", "no CA"],
)
def test_envoy_s_routes_refuse_the_former_clients(later, refused):
    chain = FilterChain("a", tls=DownstreamTls("web", "ca"))
    names, translator = {roots_of_clients(chain.tls)}, SecretTranslator()
    for text in (CA.pem + OTHER_CA.pem, later):
        translator.translate(names, None, {"ca": SecretMaterial("ca", "", ca_pem=text)})
    peers = AcceptedIdentities(withdrawals=translator.withdrawals)
    (route,) = with_refusals({"virtual_hosts": [{}]}, [chain], peers)["virtual_hosts"][0]["routes"]

    def is_refused(identity, generation):
        state = {
            "generation": generation,
            "serials": identity.serial,
            "issuer": subject_and_issuer(der(identity))[1].decode(),
        }
        return all(
            re.fullmatch(each["string_match"]["safe_regex"]["regex"], state[each["key"].rpartition(".")[2]])
            for each in route["match"]["filter_state"][1:]
        )

    clients = {"ann": ANN, "bob": BOB, "eve": issue(None, OTHER_CA, dns=["eve"])}
    assert {name for name, each in clients.items() if is_refused(each, "0")} == refused
    assert not any(is_refused(each, "1") for each in clients.values())


def test_lists_without_roots_refuse_only_what_they_name():
    trust = TrustMaterial(lists=LIST)
    trust.check([der(ANN), ssl.PEM_cert_to_DER_cert(CA.pem)], EPOCH)
    with pytest.raises(IdentityError, match="revoked"):
        trust.check([der(BOB), ssl.PEM_cert_to_DER_cert(CA.pem)], EPOCH)


@pytest.mark.parametrize(
    "fields",
    [{"serials": frozenset(range(MAX_SERIALS + 1))}, {"remaining_issuers": frozenset({"a" * MAX_ISSUERS_LENGTH, "b"})}],
)
def test_envoy_refuses_all_former_clients_if_the_expression_would_be_too_large(fields):
    chain = FilterChain("a", tls=DownstreamTls("web", "ca"))
    peers = AcceptedIdentities(withdrawals={roots_of_clients(chain.tls): Withdrawal(**fields)})
    (route,) = with_refusals({"virtual_hosts": [{}]}, [FilterChain("plain"), chain], peers)["virtual_hosts"][0][
        "routes"
    ]
    assert route["match"]["filter_state"][-1]["string_match"] == {"safe_regex": {"regex": ".+"}}


def test_envoy_records_the_clients_of_http_chains_with_an_operator_s_roots():
    chain, peers = FilterChain("a", tls=DownstreamTls("web", "ca"), http=HttpManager("a")), AcceptedIdentities()
    (recorder,) = client_state_filters(chain, peers)
    # A client without a certificate must have no state, or it would be refused too.
    for entry in recorder["typed_config"]["on_downstream_tls_handshake"]:
        assert entry["skip_if_empty"] is entry["format_string"]["omit_empty_values"] is True
    for change in ({"http": None}, {"tls": DownstreamTls()}):
        assert client_state_filters(attrs.evolve(chain, **change), peers) == []


def test_one_of_several_secrets_is_enough():
    secrets = {"a": SecretMaterial("a", "", ANN.chain_pem, crl_pem=LIST), "b": SecretMaterial("b", "")}
    trust = TrustSource("a,b", "a,b", is_for_servers=True).read(secrets)
    assert (bool(trust.roots), bool(trust.lists)) == (False, True)


def test_a_stale_store_does_not_keep_a_root_that_the_mesh_has_removed():
    bundle = TrustBundle("cluster.local", roots=(CA.pem,), is_confirmed=False)
    assert bundle.without_unconfirmed(CA.pem + OTHER_CA.pem).roots == (CA.pem,)
