"""A keyring that a test fills, and callers over memory connections."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Sequence

import attrs
import trio

from meshd.certs.workload_api.attestation import Attestation, AttestedCaller
from meshd.certs.workload_api.identities import JwtIdentity, KeyringSnapshot, TokenUnavailable
from meshd.certs.workload_api.server import WorkloadApiServer
from meshd.certs.x509.roots import TrustBundle
from meshd.errors import IdentityError
from meshd.net.grpc.calls import ClientCall, MessageReader
from meshd.net.grpc.wire import CallFailed, Code, frame
from meshd.net.http.h2.client import H2ClientConnection, connect_h2
from meshd.net.http.headers import Headers, RequestHead
from meshd.net.http.limits import HttpLimits
from meshd.net.memory import memory_pair
from meshd.net.timers import Timers
from meshd.protocol.messages.node import Entry, Selectors
from tests.support.builders.pki import TestCa, make_ca
from tests.support.builders.tokens import Signer

OURS, PARTNER = "cluster.local", "partner.example"
ON_PURPOSE = ((b"workload.spiffe.io", b"true"),)
WEB, BATCH = "spiffe://cluster.local/ns/default/sa/web", "spiffe://cluster.local/ns/default/sa/batch"
ConnectCaller = Callable[[AttestedCaller], Awaitable[H2ClientConnection]]


class FakeKeyring:
    """A ``Keyring``: two services of one user, and a partner's roots."""

    def __init__(self, now: float) -> None:
        self.now = now
        self.ca: TestCa = make_ca()
        self.partner: TestCa = make_ca()
        self.signer = Signer("ES256", kid="ours")
        self.audiences: list[tuple[str, ...]] = []
        self.silent = False
        self._changed = trio.Event()
        entries = tuple(
            Entry(f"default/{name}", spiffe_id, Selectors(uids=(1000,)), hint=hint)
            for name, spiffe_id, hint in (("web", WEB, "outside"), ("web-batch", BATCH, ""))
        )
        self.snapshot = KeyringSnapshot(
            OURS,
            True,
            entries,
            {each.name: self.ca.issue(each.spiffe_id) for each in entries},
            {OURS: TrustBundle.of(OURS, self.ca.pem), PARTNER: TrustBundle.of(PARTNER, self.partner.pem)},
            {OURS: json.dumps({"keys": [{**self.signer.jwk, "use": "jwt-svid"}]})},
        )

    def change(self, **fields: object) -> None:
        """Hold something else."""
        self.snapshot = attrs.evolve(self.snapshot, **fields)  # type: ignore[arg-type]
        self._changed.set()
        self._changed = trio.Event()

    def renew(self, name: str) -> None:
        """Another certificate for an entry."""
        spiffe_id = next(each.spiffe_id for each in self.snapshot.entries if each.name == name)
        self.change(identities={**self.snapshot.identities, name: self.ca.issue(spiffe_id)})

    async def wait_change(self, seen: KeyringSnapshot) -> KeyringSnapshot:
        while self.snapshot is seen:
            await self._changed.wait()
        return self.snapshot

    async def token(self, entry: Entry, audiences: tuple[str, ...]) -> JwtIdentity:
        self.audiences.append(audiences)
        if self.silent:
            raise TokenUnavailable("nobody answers")
        if "nobody" in audiences:
            raise IdentityError("no audience")
        token = self.signer.token(sub=entry.spiffe_id, aud=list(audiences), exp=self.now + 300)
        return JwtIdentity(entry.spiffe_id, token, self.now, self.now + 300)


@attrs.define
class FakeCaller:
    """A ``AttestedCaller`` whose user is what a test says."""

    uid: int = 1000

    async def attest(self, held: KeyringSnapshot, before: Attestation | None = None) -> Attestation:
        found = tuple(each for each in held.entries if self.uid in each.selectors.uids)
        if not found:
            raise CallFailed(Code.PERMISSION_DENIED, "no identity issued")
        return Attestation(found)


async def connect_caller(
    server: WorkloadApiServer, timers: Timers, nursery: trio.Nursery, caller: AttestedCaller
) -> H2ClientConnection:
    """A connection to the agent."""
    near, far = memory_pair()
    nursery.start_soon(server.serve_caller, far, caller)
    return await connect_h2(near, nursery, timers=timers, limits=HttpLimits(stream_idle_timeout=0.0))


def call(client: H2ClientConnection, method: str, metadata: Sequence[tuple[bytes, bytes]] = ON_PURPOSE) -> ClientCall:
    """A call of the Workload API, not made yet."""
    return ClientCall(client.open(), f"/SpiffeWorkloadAPI/{method}", "localhost", metadata=metadata)


class StreamingCall:
    """A call in which both sides go on speaking."""

    def __init__(self, client: H2ClientConnection, method: str) -> None:
        self._stream = client.open()
        self._method = method
        self._messages: MessageReader | None = None
        self._begun = False

    async def say(self, message: bytes) -> None:
        if self._begun:
            await self._stream.send(frame(message))
            return
        self._begun = True
        headers = Headers.of([(b"content-type", b"application/grpc"), (b"te", b"trailers")])
        head = RequestHead(b"POST", self._method.encode(), b"localhost", headers, length=None)
        await self._stream.send_head(head, frame(message), end=False)

    async def hear(self) -> bytes | None:
        if self._messages is None:
            await self._stream.receive_head()
            self._messages = MessageReader(self._stream.body)
        return await self._messages.receive()

    @property
    def trailers(self) -> Headers | None:
        return self._stream.body.trailers

    def end(self) -> None:
        self._stream.finish()
