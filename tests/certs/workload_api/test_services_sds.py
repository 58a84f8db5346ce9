"""Secrets for an Envoy: by which names, again at each renewal, and what Envoy says of them."""

from __future__ import annotations

import logging
from typing import Any

import pytest
from trio.testing import wait_all_tasks_blocked

from meshd.certs.workload_api.messages import SECRETS
from meshd.certs.workload_api.services import SERVICE
from meshd.net.grpc.calls import ClientCall, ask
from meshd.net.grpc.wire import CallFailed, Code
from meshd.net.http.h2.client import H2ClientConnection
from tests.certs.workload_api.conftest import Visit
from tests.certs.workload_api.rig import BATCH, OURS, PARTNER, WEB, Ring, Talk, Visitor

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
    return read(await ask(ClientCall(client.open(), f"{SERVICE}/FetchSecrets", "localhost"), message))


async def test_the_names_that_envoys_of_spire_ask_by(ring: Ring, client: H2ClientConnection) -> None:
    found = await fetch(client, request("default", "ROOTCA", "ALL", BATCH, PARTNER_ID))
    identities = ring.held.identities
    for name, entry in (("default", "default/web"), (BATCH, "default/web-batch")):
        certificate = found[name].tls_certificate
        assert certificate.certificate_chain.inline_bytes.decode() == identities[entry].chain_pem
        assert certificate.private_key.inline_bytes.decode() == identities[entry].key_pem
    assert [domains(found[name]) for name in ("ROOTCA", "ALL", PARTNER_ID)] == [[OURS], [OURS, PARTNER], [PARTNER]]
    assert set(await fetch(client, request())) - {""} == {WEB, BATCH, OURS_ID, PARTNER_ID}


async def test_roots_for_an_envoy_that_wants_no_validator(ring: Ring, client: H2ClientConnection) -> None:
    for plain in (True, "true"):
        found = await fetch(client, request("ROOTCA", plain=plain))
        assert found["ROOTCA"].validation_context.trusted_ca.inline_bytes.decode() == ring.held.bundles[OURS].pem
    assert domains((await fetch(client, request("ROOTCA", plain=False)))["ROOTCA"]) == [OURS]
    with pytest.raises(CallFailed, match="not authorized"):
        await fetch(client, request("ALL", plain=True))


async def test_a_name_of_somebody_else(client: H2ClientConnection, visiting: Visit) -> None:
    with pytest.raises(CallFailed) as caught:
        await fetch(client, request("default", "spiffe://cluster.local/ns/default/sa/bank"))
    assert caught.value.code is Code.INVALID_ARGUMENT
    assert "sa/bank" in caught.value.message
    with pytest.raises(CallFailed, match="no identity issued"):
        await fetch(await visiting(Visitor(uid=7)), request("default"))


async def test_a_certificate_that_is_not_there_yet(ring: Ring, client: H2ClientConnection) -> None:
    ring.change(identities={})
    with pytest.raises(CallFailed, match="not available yet") as caught:
        await fetch(client, request("default"))
    assert caught.value.code is Code.UNAVAILABLE


async def test_a_stream_tells_each_renewal_once(ring: Ring, client: H2ClientConnection) -> None:
    talk = Talk(client, f"{SERVICE}/StreamSecrets")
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
    talk = Talk(client, f"{SERVICE}/StreamSecrets")
    await talk.say(request("default"))
    first = read(await talk.hear())
    with caplog.at_level(logging.WARNING):
        await talk.say(request("default", nonce=first[""], error="it is blue"))
        await wait_all_tasks_blocked()
    (record,) = caplog.records
    assert (record.message, record.error) == ("an Envoy has rejected its certificates or roots", "it is blue")  # type: ignore[attr-defined]
    talk.end()


async def test_a_stream_ends_with_the_entry(ring: Ring, client: H2ClientConnection) -> None:
    talk = Talk(client, f"{SERVICE}/StreamSecrets")
    await talk.say(request("default"))
    await talk.hear()
    ring.change(entries=())
    assert await talk.hear() is None
    trailers = talk.trailers
    assert trailers is not None
    assert trailers.get(b"grpc-status") == b"%d" % Code.PERMISSION_DENIED
