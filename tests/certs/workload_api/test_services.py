"""The Workload API as its clients see it: what comes, when it comes again, and how calls are refused."""

from __future__ import annotations

import json
import logging
from typing import Any

import attrs
import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_der_private_key
from trio.testing import MockClock, wait_all_tasks_blocked

from meshd.certs.workload_api.messages import SECRETS, WORKLOAD
from meshd.certs.workload_api.services import SERVICE
from meshd.net.grpc.calls import ClientCall, call_unary
from meshd.net.grpc.wire import CallFailed, Code
from meshd.net.http.h2.client import H2ClientConnection
from tests.support.fakes.workload_api import (
    BATCH,
    OURS,
    PARTNER,
    WEB,
    ConnectCaller,
    FakeCaller,
    FakeKeyring,
    StreamingCall,
    call,
)


async def refusal(client: H2ClientConnection, method: str, message: bytes = b"", **options: object) -> tuple[Code, str]:
    with pytest.raises(CallFailed) as caught:
        await call_unary(call(client, method, **options), message)  # type: ignore[arg-type]
    return caught.value.code, caught.value.message


async def test_certificates_come_at_once_and_again_when_one_is_renewed(
    ring: FakeKeyring, client: H2ClientConnection
) -> None:
    with call(client, "FetchX509SVID") as stream:
        await stream.send(b"")
        answer = WORKLOAD.X509SVIDResponse.FromString(await stream.receive())
        web, batch = answer.svids
        assert [(each.spiffe_id, each.hint) for each in answer.svids] == [(WEB, "outside"), (BATCH, "")]
        leaf = x509.load_der_x509_certificate(web.x509_svid)
        assert load_der_private_key(web.x509_svid_key, None).public_key() == leaf.public_key()
        assert x509.load_der_x509_certificate(web.bundle) == ring.ca.certificate
        assert list(answer.federated_bundles) == [f"spiffe://{PARTNER}"]

        ring.renew("default/web")
        again = WORKLOAD.X509SVIDResponse.FromString(await stream.receive())
        assert again.svids[0].x509_svid != web.x509_svid
        assert again.svids[1] == batch


async def test_nothing_is_said_when_nothing_of_it_has_changed(ring: FakeKeyring, client: H2ClientConnection) -> None:
    with call(client, "FetchX509Bundles") as stream:
        await stream.send(b"")
        bundles = WORKLOAD.X509BundlesResponse.FromString(await stream.receive()).bundles
        assert sorted(bundles) == [f"spiffe://{OURS}", f"spiffe://{PARTNER}"]
        ring.renew("default/web")
        await wait_all_tasks_blocked()
        ring.change(bundles={OURS: ring.snapshot.bundles[OURS]})
        assert list(WORKLOAD.X509BundlesResponse.FromString(await stream.receive()).bundles) == [f"spiffe://{OURS}"]


async def test_who_loses_its_entry_is_told(ring: FakeKeyring, client: H2ClientConnection) -> None:
    with call(client, "FetchX509SVID") as stream:
        await stream.send(b"")
        await stream.receive()
        ring.change(entries=())
        with pytest.raises(CallFailed) as caught:
            await stream.receive()
    assert (caught.value.code, caught.value.message) == (Code.PERMISSION_DENIED, "no identity issued")


async def test_a_certificate_that_has_not_come_yet_is_waited_for(
    ring: FakeKeyring, client: H2ClientConnection, autojump_clock: MockClock
) -> None:
    identities = ring.snapshot.identities
    ring.change(identities={})
    with call(client, "FetchX509SVID") as stream:
        await stream.send(b"")
        await wait_all_tasks_blocked()
        ring.change(identities=identities)
        assert await stream.receive()
        # One that has expired takes nothing away.
        ring.change(identities={})
        with trio.move_on_after(1000):
            await stream.receive()
            raise AssertionError("something was said")
    assert (await refusal(client, "FetchX509SVID"))[0] is Code.UNAVAILABLE


@pytest.mark.parametrize("method", ["FetchX509SVID", "FetchX509Bundles", "FetchJWTBundles", "FetchJWTSVID"])
async def test_who_has_no_identity_gets_nothing(connect: ConnectCaller, method: str) -> None:
    client = await connect(FakeCaller(uid=7))
    request = WORKLOAD.JWTSVIDRequest(audience=["x"]).SerializeToString() if method == "FetchJWTSVID" else b""
    assert await refusal(client, method, request) == (Code.PERMISSION_DENIED, "no identity issued")


async def test_a_call_that_was_not_meant_is_refused(client: H2ClientConnection) -> None:
    for metadata in ((), ((b"workload.spiffe.io", b"True"),), ((b"workload.spiffe.io", b"true"),) * 2):
        found = await refusal(client, "FetchX509SVID", metadata=metadata)
        assert found == (Code.INVALID_ARGUMENT, "security header missing from request")


async def test_methods_that_are_not_offered(client: H2ClientConnection) -> None:
    assert (await refusal(client, "FetchWITSVID"))[0] is Code.UNIMPLEMENTED


def test_a_hint_leads_to_one_identity(ring: FakeKeyring) -> None:
    from meshd.certs.workload_api.responses import issued_identities

    entries = tuple(attrs.evolve(each, hint="same") for each in ring.snapshot.entries)
    assert [each.entry.name for each in issued_identities(ring.snapshot, entries)] == ["default/web"]


async def fetch_jwt(client: H2ClientConnection, *audience: str, spiffe_id: str = "") -> list[tuple[str, str]]:
    request = WORKLOAD.JWTSVIDRequest(audience=audience, spiffe_id=spiffe_id).SerializeToString()
    answer = WORKLOAD.JWTSVIDResponse.FromString(await call_unary(call(client, "FetchJWTSVID"), request))
    return [(each.spiffe_id, each.svid) for each in answer.svids]


async def test_tokens_for_all_identities_or_for_one(ring: FakeKeyring, client: H2ClientConnection) -> None:
    assert [name for name, _ in await fetch_jwt(client, "shop", "shop", "bank")] == [WEB, BATCH]
    assert ring.audiences == [("shop", "bank")] * 2
    assert [name for name, _ in await fetch_jwt(client, "shop", spiffe_id=BATCH)] == [BATCH]


@pytest.mark.parametrize(
    ("audience", "spiffe_id", "code", "words"),
    [
        ([], "", Code.INVALID_ARGUMENT, "audience must be specified"),
        (["shop", ""], "", Code.INVALID_ARGUMENT, "audience must be specified"),
        (list("abcdefghijklmnopqrstuvwxyzABCDEFGHIJ"), "", Code.INVALID_ARGUMENT, "limit is 32"),
        (["shop"], "web", Code.INVALID_ARGUMENT, "invalid requested SPIFFE ID"),
        (["shop"], "spiffe://cluster.local/ns/default/sa/other", Code.PERMISSION_DENIED, "no identity issued"),
        (["nobody"], "", Code.PERMISSION_DENIED, "could not fetch JWT-SVID: no audience"),
    ],
)
async def test_tokens_that_are_refused(
    client: H2ClientConnection, audience: list[str], spiffe_id: str, code: Code, words: str
) -> None:
    request = WORKLOAD.JWTSVIDRequest(audience=audience, spiffe_id=spiffe_id).SerializeToString()
    found = await refusal(client, "FetchJWTSVID", request)
    assert found[0] is code
    assert words in found[1]


async def test_tokens_while_the_control_plane_is_silent(ring: FakeKeyring, client: H2ClientConnection) -> None:
    ring.silent = True
    request = WORKLOAD.JWTSVIDRequest(audience=["shop"]).SerializeToString()
    assert (await refusal(client, "FetchJWTSVID", request))[0] is Code.UNAVAILABLE


async def test_a_message_that_cannot_be_read(client: H2ClientConnection) -> None:
    assert (await refusal(client, "FetchJWTSVID", b"\xff"))[0] is Code.INVALID_ARGUMENT


async def test_keys_for_tokens(ring: FakeKeyring, client: H2ClientConnection) -> None:
    with call(client, "FetchJWTBundles") as stream:
        await stream.send(b"")
        answer = WORKLOAD.JWTBundlesResponse.FromString(await stream.receive())
    assert json.loads(answer.bundles[f"spiffe://{OURS}"])["keys"][0]["kid"] == "ours"


async def test_a_token_is_judged_for_anybody(ring: FakeKeyring, connect: ConnectCaller) -> None:
    client = await connect(FakeCaller(uid=7))
    token = ring.signer.token(sub=WEB, aud="shop", exp=ring.now + 60, team="one")
    request = WORKLOAD.ValidateJWTSVIDRequest(audience="shop", svid=token).SerializeToString()
    answer = WORKLOAD.ValidateJWTSVIDResponse.FromString(await call_unary(call(client, "ValidateJWTSVID"), request))
    assert answer.spiffe_id == WEB
    assert (answer.claims["aud"][0], answer.claims["team"]) == ("shop", "one")
    for empty in ("audience", "svid"):
        request = WORKLOAD.ValidateJWTSVIDRequest(**{"audience": "shop", "svid": token, empty: ""})
        found = await refusal(client, "ValidateJWTSVID", request.SerializeToString())
        assert found == (Code.INVALID_ARGUMENT, f"{empty} must be specified")


# Secrets for an Envoy: by which names, again at each renewal, and what Envoy says of them.


OURS_ID, PARTNER_ID = f"spiffe://{OURS}", f"spiffe://{PARTNER}"


def request(*names: str, nonce: str = "", error: str = "", plain: object = None) -> bytes:
    made = SECRETS.DiscoveryRequest(resource_names=names, response_nonce=nonce, version_info=nonce)
    if plain is not None:
        made.node.metadata.update({"disable_spiffe_cert_validation": plain})
    if error:
        made.error_detail.message = error
    return bytes(made.SerializeToString())


def read(answer: bytes | None) -> dict[str, Any]:
    assert answer is not None
    response = SECRETS.DiscoveryResponse.FromString(answer)
    assert response.type_url == "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret"
    secrets = [SECRETS.Secret.FromString(each.value) for each in response.resources]
    return {each.name: each for each in secrets} | {"": response.nonce}


def domains(secret: Any) -> list[str]:
    """For which trust domains a secret has roots."""
    config = secret.validation_context.custom_validator_config
    assert config.name == "envoy.tls.cert_validator.spiffe"
    return [each.name for each in SECRETS.SpiffeValidator.FromString(config.typed_config.value).trust_domains]


async def fetch(client: H2ClientConnection, message: bytes) -> dict[str, Any]:
    return read(await call_unary(ClientCall(client.open(), f"{SERVICE}/FetchSecrets", "localhost"), message))


async def test_the_names_that_envoys_of_spire_ask_by(ring: FakeKeyring, client: H2ClientConnection) -> None:
    found = await fetch(client, request("default", "ROOTCA", "ALL", BATCH, PARTNER_ID))
    identities = ring.snapshot.identities
    for name, entry in (("default", "default/web"), (BATCH, "default/web-batch")):
        certificate = found[name].tls_certificate
        assert certificate.certificate_chain.inline_bytes.decode() == identities[entry].chain_pem
        assert certificate.private_key.inline_bytes.decode() == identities[entry].key_pem
    assert [domains(found[name]) for name in ("ROOTCA", "ALL", PARTNER_ID)] == [[OURS], [OURS, PARTNER], [PARTNER]]
    assert set(await fetch(client, request())) - {""} == {WEB, BATCH, OURS_ID, PARTNER_ID}


async def test_roots_for_an_envoy_that_wants_no_validator(ring: FakeKeyring, client: H2ClientConnection) -> None:
    for plain in (True, "true"):
        found = await fetch(client, request("ROOTCA", plain=plain))
        assert found["ROOTCA"].validation_context.trusted_ca.inline_bytes.decode() == ring.snapshot.bundles[OURS].pem
    assert domains((await fetch(client, request("ROOTCA", plain=False)))["ROOTCA"]) == [OURS]
    with pytest.raises(CallFailed, match="not authorized"):
        await fetch(client, request("ALL", plain=True))


async def test_a_name_of_somebody_else(client: H2ClientConnection, connect: ConnectCaller) -> None:
    with pytest.raises(CallFailed) as caught:
        await fetch(client, request("default", "spiffe://cluster.local/ns/default/sa/bank"))
    assert caught.value.code is Code.INVALID_ARGUMENT
    assert "sa/bank" in caught.value.message
    with pytest.raises(CallFailed, match="no identity issued"):
        await fetch(await connect(FakeCaller(uid=7)), request("default"))


async def test_a_certificate_that_is_not_there_yet(ring: FakeKeyring, client: H2ClientConnection) -> None:
    ring.change(identities={})
    with pytest.raises(CallFailed, match="not available yet") as caught:
        await fetch(client, request("default"))
    assert caught.value.code is Code.UNAVAILABLE


async def test_a_stream_tells_each_renewal_once(ring: FakeKeyring, client: H2ClientConnection) -> None:
    talk = StreamingCall(client, f"{SERVICE}/StreamSecrets")
    await talk.say(request("default", plain=True))
    first = read(await talk.hear())
    await talk.say(request("default", nonce=first[""]))
    # Neither its confirmation nor a renewal of something else is a reason to say it again.
    ring.renew("default/web-batch")
    await wait_all_tasks_blocked()
    ring.renew("default/web")
    second = read(await talk.hear())
    assert second["default"] != first["default"]
    assert second[""] != first[""]
    # What is said of the first answer now is out of date.
    await talk.say(request("default", "ROOTCA", nonce=first[""]))
    await wait_all_tasks_blocked()
    await talk.say(request("ROOTCA", nonce=second[""]))
    third = read(await talk.hear())
    assert set(third) == {"", "ROOTCA"}
    # It has introduced itself once.
    assert third["ROOTCA"].validation_context.trusted_ca.inline_bytes
    talk.end()


async def test_what_envoy_does_not_take_is_logged(client: H2ClientConnection, caplog: pytest.LogCaptureFixture) -> None:
    talk = StreamingCall(client, f"{SERVICE}/StreamSecrets")
    await talk.say(request("default"))
    first = read(await talk.hear())
    with caplog.at_level(logging.WARNING):
        await talk.say(request("default", nonce=first[""], error="it is blue"))
        await wait_all_tasks_blocked()
    (record,) = caplog.records
    assert (record.message, record.error) == ("an Envoy has rejected its certificates or roots", "it is blue")  # type: ignore[attr-defined]
    talk.end()


async def test_a_stream_ends_with_the_entry(ring: FakeKeyring, client: H2ClientConnection) -> None:
    talk = StreamingCall(client, f"{SERVICE}/StreamSecrets")
    await talk.say(request("default"))
    await talk.hear()
    ring.change(entries=())
    assert await talk.hear() is None
    trailers = talk.trailers
    assert trailers is not None
    assert trailers.get(b"grpc-status") == b"%d" % Code.PERMISSION_DENIED
