"""The gRPC services of the node agent: the SPIFFE Workload API and Envoy's secret discovery service (SDS).

Statuses and messages are the same as SPIRE's, because clients depend on them. Each stream sends the present data
immediately, and all of it again after every change.

In a stream of SDS, Envoy and the node agent may send at any time. Two tasks record changes of the keyring and
messages from Envoy, and the stream's own task responds. Each response has a number. Envoy repeats the number when it
has accepted the response, or rejected it with a reason, which is logged. Messages about older responses are ignored,
as the protocol requires.

Source: Envoy's "xDS REST and gRPC protocol"; SPIRE's names and statuses.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import attrs
import trio
from google.protobuf.message import DecodeError

from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.workload_api import responses
from meshd.certs.workload_api.attestation import NO_IDENTITY, AttestedCaller, check_told
from meshd.certs.workload_api.identities import Entry, JwtIdentity, Keyring, KeyringSnapshot, TokenUnavailable
from meshd.certs.workload_api.messages import SECRETS, WORKLOAD
from meshd.certs.workload_api.responses import (
    Found,
    Issued,
    SecretRequest,
    answer,
    issued,
    parse_discovery_request,
    refused,
    secrets_for,
    with_own_hints,
)
from meshd.errors import IdentityError, MeshdError
from meshd.net.grpc.calls import Method, ServerCall
from meshd.net.grpc.wire import CallFailed, Code
from meshd.net.log_limit import LogLimit

# The methods of the SPIFFE Workload API.

SECONDS = 1.0
FIRST_CERTIFICATE = 20 * SECONDS
"""How long a caller waits for the first certificate of its entry."""
MOST_AUDIENCES = 32

Make = Callable[[KeyringSnapshot, Sequence[Issued]], bytes]


@attrs.frozen(eq=False)
class WorkloadApi:
    """The service. ``wall_clock`` returns seconds since the epoch."""

    keyring: Keyring
    wall_clock: Callable[[], float]

    def methods(self, guest: AttestedCaller) -> dict[str, Method]:
        """Return the methods for one caller."""
        streams: dict[str, Make] = {
            "FetchX509SVID": responses.x509_svids,
            "FetchX509Bundles": responses.x509_bundles,
            "FetchJWTBundles": responses.jwt_bundles,
        }
        found: dict[str, Method] = {name: partial(self._stream, guest, make) for name, make in streams.items()}
        found["FetchJWTSVID"] = partial(self._fetch_jwt, guest)
        # Every caller may use this method, because the keys are public.
        found["ValidateJWTSVID"] = self._validate_jwt
        return {f"/SpiffeWorkloadAPI/{name}": partial(_on_purpose, method) for name, method in found.items()}

    async def _stream(self, guest: AttestedCaller, make: Make, call: ServerCall) -> None:
        """Send the present data, and send it again after every change, until cancelled."""
        held, last = self.keyring.held, b""
        seen = await guest.recognize(held)
        while True:
            found = issued(held, seen.entries)
            if found and (message := make(held, found)) != last:
                await call.send(message)
                last = message
            # Do not report an expired certificate as removed: the caller sees its expiry itself.
            with trio.move_on_after(float("inf") if last else FIRST_CERTIFICATE) as scope:
                before, held = held, await self.keyring.wait_change(held)
            if scope.cancelled_caught:
                raise CallFailed(
                    Code.UNAVAILABLE,
                    "the agent has not received the certificate from the control plane yet; see the agent's log "
                    "for the reason",
                )
            if held.entries is not before.entries:
                seen = await guest.recognize(held, seen)

    async def _fetch_jwt(self, guest: AttestedCaller, call: ServerCall) -> None:
        request = await read_message(call, WORKLOAD.JWTSVIDRequest) or WORKLOAD.JWTSVIDRequest()
        audiences = tuple(dict.fromkeys(request.audience))
        if not audiences or not all(audiences):
            raise CallFailed(Code.INVALID_ARGUMENT, "audience must be specified")
        if len(audiences) > MOST_AUDIENCES:
            raise CallFailed(
                Code.INVALID_ARGUMENT, f"the request has {len(audiences)} audiences; the limit is {MOST_AUDIENCES}"
            )
        if request.spiffe_id:
            try:
                SpiffeId.parse(request.spiffe_id)
            except IdentityError as error:
                raise CallFailed(Code.INVALID_ARGUMENT, f"invalid requested SPIFFE ID: {error}") from error
        entries = with_own_hints((await guest.recognize(self.keyring.held)).entries)
        wanted = [each for each in entries if request.spiffe_id in ("", each.spiffe_id)]
        if not wanted:
            raise CallFailed(Code.PERMISSION_DENIED, NO_IDENTITY)
        tokens = [(entry, await self._token(entry, audiences)) for entry in wanted]
        await call.send(responses.jwt_svids(tokens))

    async def _token(self, entry: Entry, audiences: tuple[str, ...]) -> JwtIdentity:
        try:
            return await self.keyring.token(entry, audiences)
        except TokenUnavailable as error:
            raise CallFailed(Code.UNAVAILABLE, f"could not fetch JWT-SVID: {error}") from error
        except IdentityError as error:
            raise CallFailed(Code.PERMISSION_DENIED, f"could not fetch JWT-SVID: {error}") from error

    async def _validate_jwt(self, call: ServerCall) -> None:
        request = await read_message(call, WORKLOAD.ValidateJWTSVIDRequest) or WORKLOAD.ValidateJWTSVIDRequest()
        for name in ("audience", "svid"):
            if not getattr(request, name):
                raise CallFailed(Code.INVALID_ARGUMENT, f"{name} must be specified")
        held = self.keyring.held
        check_told(held)
        # Only few callers use it, and it loads the cryptographic functions.
        from meshd.certs.workload_api.validation import check_svid

        try:
            proven = check_svid(request.svid, request.audience, held.jwks, own=held.trust_domain, now=self.wall_clock())
        except IdentityError as error:
            raise CallFailed(Code.INVALID_ARGUMENT, str(error)) from error
        answer = WORKLOAD.ValidateJWTSVIDResponse(spiffe_id=proven.spiffe_id)
        answer.claims.update(proven.claims)
        await call.send(answer.SerializeToString())


async def _on_purpose(method: Method, call: ServerCall) -> None:
    """Reject requests without the security header. It proves that a program sent the request on purpose."""
    if call.request.headers.get_all(b"workload.spiffe.io") != [b"true"]:
        raise CallFailed(Code.INVALID_ARGUMENT, "security header missing from request")
    await method(call)


async def read_message(call: ServerCall, kind: Any) -> Any:
    """Read the next message of a call, with a class from ``messages``; None after the last one.

    Raises:
        CallFailed: it cannot be read.
    """
    data = await call.receive()
    if data is None:
        return None
    try:
        return kind.FromString(data)
    except DecodeError as error:
        raise CallFailed(Code.INVALID_ARGUMENT, "the message cannot be read") from error


# Envoy's secret discovery service (SDS): a stream with Envoy's certificate, its roots, and each renewal.

log = logging.getLogger(__name__)

SERVICE = "/envoy.service.secret.v3.SecretDiscoveryService"


@attrs.define(eq=False)
class Conversation:
    """The mutable state of a stream."""

    held: KeyringSnapshot
    wish: SecretRequest | None = None
    """The secrets that Envoy requests; None: no request yet."""
    sent: int = 0
    """The number of responses, which is also the number of the last one."""
    last: Found | None = None
    """The content of the last response; None: a new one is due."""
    ended: bool = False
    failure: MeshdError | None = None
    """Why the messages of Envoy cannot be read any more."""
    news: trio.Event = attrs.field(factory=trio.Event)

    def hear(self, request: Any) -> str:
        """Handle a message of Envoy. Return why it has rejected the last response, "" if it has not."""
        if self.sent and request.response_nonce != str(self.sent):
            return ""
        wish = parse_discovery_request(request)
        if self.wish is not None and not request.HasField("node"):
            # Envoy sends its node information only once.
            wish = attrs.evolve(wish, plain_roots=self.wish.plain_roots)
        if wish != self.wish:
            self.wish, self.last = wish, None
        if request.HasField("error_detail"):
            return str(request.error_detail.message) or "Envoy gives no reason"
        return ""


@attrs.frozen(eq=False)
class SecretDiscovery:
    """The service."""

    keyring: Keyring
    log_limit: LogLimit

    def methods(self, guest: AttestedCaller) -> dict[str, Method]:
        """Return the methods for one caller."""
        return {
            f"{SERVICE}/StreamSecrets": partial(self._stream, guest),
            f"{SERVICE}/FetchSecrets": partial(self._fetch, guest),
        }

    async def _fetch(self, guest: AttestedCaller, call: ServerCall) -> None:
        wish = parse_discovery_request(await read_message(call, SECRETS.DiscoveryRequest) or SECRETS.DiscoveryRequest())
        held = self.keyring.held
        found = _find(wish, held, (await guest.recognize(held)).entries)
        if not found:
            # Envoy rejects a response without the secret.
            raise CallFailed(Code.UNAVAILABLE, "the requested certificates and roots are not available yet")
        await call.send(answer(found))

    async def _stream(self, guest: AttestedCaller, call: ServerCall) -> None:
        conversation = Conversation(self.keyring.held)
        # Tasks that receive events for this one, and end with it.
        async with trio.open_nursery() as listeners:
            listeners.start_soon(self._watch, conversation)
            listeners.start_soon(self._listen, call, conversation)
            try:
                await self._answer(guest, call, conversation)
            except MeshdError as error:
                # Handle the error here, because the nursery would wrap it in a group.
                conversation.failure = error
            listeners.cancel_scope.cancel()
        if conversation.failure is not None:
            raise conversation.failure

    async def _answer(self, guest: AttestedCaller, call: ServerCall, conversation: Conversation) -> None:
        before = conversation.held
        seen = await guest.recognize(before)
        while not conversation.ended:
            conversation.news = trio.Event()
            held = conversation.held
            if held.entries is not before.entries:
                seen = await guest.recognize(held, seen)
            before = held
            if conversation.wish is not None:
                found = _find(conversation.wish, held, seen.entries)
                if found and found != conversation.last:
                    conversation.sent += 1
                    conversation.last = found
                    number = str(conversation.sent)
                    await call.send(answer(found, version=number, nonce=number))
            await conversation.news.wait()

    async def _watch(self, conversation: Conversation) -> None:
        while True:
            conversation.held = await self.keyring.wait_change(conversation.held)
            conversation.news.set()

    async def _listen(self, call: ServerCall, conversation: Conversation) -> None:
        try:
            while (request := await read_message(call, SECRETS.DiscoveryRequest)) is not None:
                if why := conversation.hear(request):
                    extra = {"names": ",".join(request.resource_names), "error": why}
                    self.log_limit.log(
                        log, logging.WARNING, "an Envoy has rejected its certificates or roots", extra=extra
                    )
                conversation.news.set()
        except MeshdError as error:
            conversation.failure = error
        conversation.ended = True
        conversation.news.set()


def _find(wish: SecretRequest, held: KeyringSnapshot, entries: Sequence[Entry]) -> Found:
    found = secrets_for(wish, held, issued(held, entries))
    if names := refused(wish, found, entries):
        raise CallFailed(Code.INVALID_ARGUMENT, f"workload is not authorized for the requested identities {names}")
    return found
