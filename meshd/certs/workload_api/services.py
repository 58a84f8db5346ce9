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
from meshd.certs.workload_api.attestation import NO_IDENTITY, AttestedCaller, check_ready
from meshd.certs.workload_api.identities import JwtIdentity, Keyring, KeyringSnapshot, TokenUnavailable
from meshd.certs.workload_api.messages import SECRETS, WORKLOAD
from meshd.certs.workload_api.responses import (
    IssuedIdentity,
    SecretRequest,
    SecretsByName,
    discovery_response,
    drop_duplicate_hints,
    issued_identities,
    parse_discovery_request,
    refused_names,
    secrets_for,
)
from meshd.errors import IdentityError, MeshdError
from meshd.net.grpc.calls import Method, ServerCall
from meshd.net.grpc.wire import CallFailed, Code
from meshd.net.log_limit import LogLimit
from meshd.protocol.messages.node import MAX_AUDIENCES, Entry
from meshd.units import SECONDS

log = logging.getLogger(__name__)
FIRST_CERTIFICATE_TIMEOUT = 20 * SECONDS
"""How long a caller waits for the first certificate of its entry."""

MakeResponse = Callable[[KeyringSnapshot, Sequence[IssuedIdentity]], bytes]


@attrs.frozen(eq=False)
class WorkloadApi:
    """The SPIFFE Workload API. ``wall_clock`` returns seconds since the epoch."""

    keyring: Keyring
    wall_clock: Callable[[], float]

    def methods(self, caller: AttestedCaller) -> dict[str, Method]:
        """Return the methods for one caller."""
        streams: dict[str, MakeResponse] = {
            "FetchX509SVID": responses.x509_svids,
            "FetchX509Bundles": responses.x509_bundles,
            "FetchJWTBundles": responses.jwt_bundles,
        }
        methods: dict[str, Method] = {name: partial(self._stream, caller, make) for name, make in streams.items()}
        methods["FetchJWTSVID"] = partial(self._fetch_jwt, caller)
        # Every caller may use this method, because the keys are public.
        methods["ValidateJWTSVID"] = self._validate_jwt
        return {
            f"/SpiffeWorkloadAPI/{name}": partial(_require_security_header, method) for name, method in methods.items()
        }

    async def _stream(self, caller: AttestedCaller, make: MakeResponse, call: ServerCall) -> None:
        """Send the present data, and send it again after every change, until cancelled."""
        snapshot, last = self.keyring.snapshot, b""
        attestation = await caller.attest(snapshot)
        while True:
            identities = issued_identities(snapshot, attestation.entries)
            if identities and (message := make(snapshot, identities)) != last:
                await call.send(message)
                last = message
            # Do not report an expired certificate as removed: the caller sees its expiry itself.
            with trio.move_on_after(float("inf") if last else FIRST_CERTIFICATE_TIMEOUT) as scope:
                before, snapshot = snapshot, await self.keyring.wait_change(snapshot)
            if scope.cancelled_caught:
                raise CallFailed(
                    Code.UNAVAILABLE,
                    "the agent has not received the certificate from the control plane yet; see the agent's log "
                    "for the reason",
                )
            if snapshot.entries is not before.entries:
                attestation = await caller.attest(snapshot, attestation)

    async def _fetch_jwt(self, caller: AttestedCaller, call: ServerCall) -> None:
        request = await read_message(call, WORKLOAD.JWTSVIDRequest) or WORKLOAD.JWTSVIDRequest()
        audiences = tuple(dict.fromkeys(request.audience))
        if not audiences or not all(audiences):
            raise CallFailed(Code.INVALID_ARGUMENT, "audience must be specified")
        if len(audiences) > MAX_AUDIENCES:
            raise CallFailed(
                Code.INVALID_ARGUMENT, f"the request has {len(audiences)} audiences; the limit is {MAX_AUDIENCES}"
            )
        if request.spiffe_id:
            try:
                SpiffeId.parse(request.spiffe_id)
            except IdentityError as error:
                raise CallFailed(Code.INVALID_ARGUMENT, f"invalid requested SPIFFE ID: {error}") from error
        entries = drop_duplicate_hints((await caller.attest(self.keyring.snapshot)).entries)
        matching = [each for each in entries if request.spiffe_id in ("", each.spiffe_id)]
        if not matching:
            raise CallFailed(Code.PERMISSION_DENIED, NO_IDENTITY)
        tokens = [(entry, await self._token(entry, audiences)) for entry in matching]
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
        snapshot = self.keyring.snapshot
        check_ready(snapshot)
        # Only few callers use it, and it loads the cryptographic functions.
        from meshd.certs.workload_api.validation import check_svid

        try:
            svid = check_svid(
                request.svid, request.audience, snapshot.jwks, local_domain=snapshot.trust_domain, now=self.wall_clock()
            )
        except IdentityError as error:
            raise CallFailed(Code.INVALID_ARGUMENT, str(error)) from error
        response = WORKLOAD.ValidateJWTSVIDResponse(spiffe_id=svid.spiffe_id)
        response.claims.update(svid.claims)
        await call.send(response.SerializeToString())


async def _require_security_header(method: Method, call: ServerCall) -> None:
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


SERVICE = "/envoy.service.secret.v3.SecretDiscoveryService"


@attrs.define(eq=False)
class SdsStream:
    """The mutable state of a stream."""

    snapshot: KeyringSnapshot
    requested: SecretRequest | None = None
    """The secrets that Envoy requests; None: no request yet."""
    sent: int = 0
    """The number of responses, which is also the number of the last one."""
    last: SecretsByName | None = None
    """The content of the last response; None: a new one is due."""
    ended: bool = False
    failure: MeshdError | None = None
    """Why the messages of Envoy cannot be read any more."""
    changed: trio.Event = attrs.field(factory=trio.Event)

    def handle(self, request: Any) -> str:
        """Handle a message of Envoy. Return why it has rejected the last response, "" if it has not."""
        if self.sent and request.response_nonce != str(self.sent):
            return ""
        requested = parse_discovery_request(request)
        if self.requested is not None and not request.HasField("node"):
            # Envoy sends its node information only once.
            requested = attrs.evolve(requested, plain_roots=self.requested.plain_roots)
        if requested != self.requested:
            self.requested, self.last = requested, None
        if request.HasField("error_detail"):
            return str(request.error_detail.message) or "Envoy gives no reason"
        return ""


@attrs.frozen(eq=False)
class SecretDiscovery:
    """Envoy's secret discovery service."""

    keyring: Keyring
    log_limit: LogLimit

    def methods(self, caller: AttestedCaller) -> dict[str, Method]:
        """Return the methods for one caller."""
        return {
            f"{SERVICE}/StreamSecrets": partial(self._stream, caller),
            f"{SERVICE}/FetchSecrets": partial(self._fetch, caller),
        }

    async def _fetch(self, caller: AttestedCaller, call: ServerCall) -> None:
        requested = parse_discovery_request(
            await read_message(call, SECRETS.DiscoveryRequest) or SECRETS.DiscoveryRequest()
        )
        snapshot = self.keyring.snapshot
        secrets = _find_secrets(requested, snapshot, (await caller.attest(snapshot)).entries)
        if not secrets:
            # Envoy rejects a response without the secret.
            raise CallFailed(Code.UNAVAILABLE, "the requested certificates and roots are not available yet")
        await call.send(discovery_response(secrets))

    async def _stream(self, caller: AttestedCaller, call: ServerCall) -> None:
        stream = SdsStream(self.keyring.snapshot)
        # Tasks that receive events for this one, and end with it.
        async with trio.open_nursery() as listeners:
            listeners.start_soon(self._watch, stream)
            listeners.start_soon(self._listen, call, stream)
            try:
                await self._answer(caller, call, stream)
            except MeshdError as error:
                # Handle the error here, because the nursery would wrap it in a group.
                stream.failure = error
            listeners.cancel_scope.cancel()
        if stream.failure is not None:
            raise stream.failure

    async def _answer(self, caller: AttestedCaller, call: ServerCall, stream: SdsStream) -> None:
        before = stream.snapshot
        attestation = await caller.attest(before)
        while not stream.ended:
            stream.changed = trio.Event()
            snapshot = stream.snapshot
            if snapshot.entries is not before.entries:
                attestation = await caller.attest(snapshot, attestation)
            before = snapshot
            if stream.requested is not None:
                secrets = _find_secrets(stream.requested, snapshot, attestation.entries)
                if secrets and secrets != stream.last:
                    stream.sent += 1
                    stream.last = secrets
                    number = str(stream.sent)
                    await call.send(discovery_response(secrets, version=number, nonce=number))
            await stream.changed.wait()

    async def _watch(self, stream: SdsStream) -> None:
        while True:
            stream.snapshot = await self.keyring.wait_change(stream.snapshot)
            stream.changed.set()

    async def _listen(self, call: ServerCall, stream: SdsStream) -> None:
        try:
            while (request := await read_message(call, SECRETS.DiscoveryRequest)) is not None:
                if reason := stream.handle(request):
                    extra = {"names": ",".join(request.resource_names), "error": reason}
                    self.log_limit.log(
                        log, logging.WARNING, "an Envoy has rejected its certificates or roots", extra=extra
                    )
                stream.changed.set()
        except MeshdError as error:
            stream.failure = error
        stream.ended = True
        stream.changed.set()


def _find_secrets(requested: SecretRequest, snapshot: KeyringSnapshot, entries: Sequence[Entry]) -> SecretsByName:
    secrets = secrets_for(requested, snapshot, issued_identities(snapshot, entries))
    if names := refused_names(requested, secrets, entries):
        raise CallFailed(Code.INVALID_ARGUMENT, f"workload is not authorized for the requested identities {names}")
    return secrets
