"""The Workload API as its clients see it: what comes, when it comes again, and how calls are refused."""

from __future__ import annotations

import json

import attrs
import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_der_private_key
from trio.testing import MockClock, wait_all_tasks_blocked

from meshd.certs.workload_api.messages import WORKLOAD
from meshd.net.grpc.calls import ask
from meshd.net.grpc.wire import CallFailed, Code
from meshd.net.http.h2.client import H2ClientConnection
from tests.certs.workload_api.conftest import Visit
from tests.certs.workload_api.rig import BATCH, OURS, PARTNER, WEB, Ring, Visitor, call


async def refusal(client: H2ClientConnection, method: str, message: bytes = b"", **options: object) -> tuple[Code, str]:
    with pytest.raises(CallFailed) as caught:
        await ask(call(client, method, **options), message)  # type: ignore[arg-type]
    return caught.value.code, caught.value.message


async def test_certificates_come_at_once_and_again_when_one_is_renewed(ring: Ring, client: H2ClientConnection) -> None:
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


async def test_nothing_is_said_when_nothing_of_it_has_changed(ring: Ring, client: H2ClientConnection) -> None:
    with call(client, "FetchX509Bundles") as stream:
        await stream.send(b"")
        bundles = WORKLOAD.X509BundlesResponse.FromString(await stream.receive()).bundles
        assert sorted(bundles) == [f"spiffe://{OURS}", f"spiffe://{PARTNER}"]
        ring.renew("default/web")
        await wait_all_tasks_blocked()
        ring.change(bundles={OURS: ring.held.bundles[OURS]})
        assert list(WORKLOAD.X509BundlesResponse.FromString(await stream.receive()).bundles) == [f"spiffe://{OURS}"]


async def test_who_loses_its_entry_is_told(ring: Ring, client: H2ClientConnection) -> None:
    with call(client, "FetchX509SVID") as stream:
        await stream.send(b"")
        await stream.receive()
        ring.change(entries=())
        with pytest.raises(CallFailed) as caught:
            await stream.receive()
    assert (caught.value.code, caught.value.message) == (Code.PERMISSION_DENIED, "no identity issued")


async def test_a_certificate_that_has_not_come_yet_is_waited_for(
    ring: Ring, client: H2ClientConnection, autojump_clock: MockClock
) -> None:
    identities = ring.held.identities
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
async def test_who_has_no_identity_gets_nothing(visiting: Visit, method: str) -> None:
    client = await visiting(Visitor(uid=7))
    request = WORKLOAD.JWTSVIDRequest(audience=["x"]).SerializeToString() if method == "FetchJWTSVID" else b""
    assert await refusal(client, method, request) == (Code.PERMISSION_DENIED, "no identity issued")


async def test_a_call_that_was_not_meant_is_refused(client: H2ClientConnection) -> None:
    for metadata in ((), ((b"workload.spiffe.io", b"True"),), ((b"workload.spiffe.io", b"true"),) * 2):
        found = await refusal(client, "FetchX509SVID", metadata=metadata)
        assert found == (Code.INVALID_ARGUMENT, "security header missing from request")


async def test_methods_that_are_not_offered(client: H2ClientConnection) -> None:
    assert (await refusal(client, "FetchWITSVID"))[0] is Code.UNIMPLEMENTED


def test_a_hint_leads_to_one_identity(ring: Ring) -> None:
    from meshd.certs.workload_api.responses import issued

    entries = tuple(attrs.evolve(each, hint="same") for each in ring.held.entries)
    assert [each.entry.name for each in issued(ring.held, entries)] == ["default/web"]


async def fetch_jwt(client: H2ClientConnection, *audience: str, spiffe_id: str = "") -> list[tuple[str, str]]:
    request = WORKLOAD.JWTSVIDRequest(audience=audience, spiffe_id=spiffe_id).SerializeToString()
    answer = WORKLOAD.JWTSVIDResponse.FromString(await ask(call(client, "FetchJWTSVID"), request))
    return [(each.spiffe_id, each.svid) for each in answer.svids]


async def test_tokens_for_all_identities_or_for_one(ring: Ring, client: H2ClientConnection) -> None:
    assert [name for name, _ in await fetch_jwt(client, "shop", "shop", "bank")] == [WEB, BATCH]
    assert ring.audiences == [("shop", "bank")] * 2
    assert [name for name, _ in await fetch_jwt(client, "shop", spiffe_id=BATCH)] == [BATCH]


@pytest.mark.parametrize(
    ("audience", "spiffe_id", "code", "words"),
    [
        ([], "", Code.INVALID_ARGUMENT, "audience must be specified"),
        ([""], "", Code.INVALID_ARGUMENT, "audience must be specified"),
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


async def test_tokens_while_the_control_plane_is_silent(ring: Ring, client: H2ClientConnection) -> None:
    ring.silent = True
    request = WORKLOAD.JWTSVIDRequest(audience=["shop"]).SerializeToString()
    assert (await refusal(client, "FetchJWTSVID", request))[0] is Code.UNAVAILABLE


async def test_a_message_that_cannot_be_read(client: H2ClientConnection) -> None:
    assert (await refusal(client, "FetchJWTSVID", b"\xff"))[0] is Code.INVALID_ARGUMENT


async def test_keys_for_tokens(ring: Ring, client: H2ClientConnection) -> None:
    with call(client, "FetchJWTBundles") as stream:
        await stream.send(b"")
        answer = WORKLOAD.JWTBundlesResponse.FromString(await stream.receive())
    assert json.loads(answer.bundles[f"spiffe://{OURS}"])["keys"][0]["kid"] == "ours"


async def test_a_token_is_judged_for_anybody(ring: Ring, visiting: Visit) -> None:
    client = await visiting(Visitor(uid=7))
    token = ring.signer.token(sub=WEB, aud="shop", exp=ring.now + 60, team="one")
    request = WORKLOAD.ValidateJWTSVIDRequest(audience="shop", svid=token).SerializeToString()
    answer = WORKLOAD.ValidateJWTSVIDResponse.FromString(await ask(call(client, "ValidateJWTSVID"), request))
    assert answer.spiffe_id == WEB
    assert (answer.claims["aud"][0], answer.claims["team"]) == ("shop", "one")
    for empty in ("audience", "svid"):
        request = WORKLOAD.ValidateJWTSVIDRequest(**{"audience": "shop", "svid": token, empty: ""})
        found = await refusal(client, "ValidateJWTSVID", request.SerializeToString())
        assert found == (Code.INVALID_ARGUMENT, f"{empty} must be specified")
