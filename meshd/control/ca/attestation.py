"""Node attestation: a node agent proves which machine it runs on, and gets a join token for that machine.

Every node agent therefore joins in the same way: with a token that can be used once. The routes of this module give
the token, without an operator, to agents that send one of these proofs:

- a certificate that the machine already has, issued by an authority that the
  control plane was configured with, and a challenge signed with its key;
- a Kubernetes service account token, projected into the agent's pod and
  confirmed by the API server that the control plane was configured with;
- the credential of this control plane's own user, sent from this machine.
"""

from __future__ import annotations

import hashlib
import hmac
import math
import secrets
from collections.abc import Awaitable, Callable
from typing import NamedTuple

import attrs
import trio

from meshd.certs.spiffe import x509pop
from meshd.control.api.requests import Refusal, Request, Response, Routes, uncached_response
from meshd.control.audit import AuditLog
from meshd.control.ca.issuer import Issuer
from meshd.control.ca.tokens import TokenStore
from meshd.control.replicas.agreement import Agreement
from meshd.errors import IdentityError
from meshd.net.token_bucket import Buckets, Rate
from meshd.protocol.messages.node import Challenge, JoinRequest, JoinToken
from meshd.protocol.messages.proxy import is_name, read, write
from meshd.units import MINUTES

CHALLENGE_TTL = 1 * MINUTES
TOKEN_TTL = 1 * MINUTES
"""The agent uses the token immediately."""
JOIN_RATE = Rate(1.0, 20.0)
"""Attempts by peer address. Source: SPIRE's attestation limit of 1/s per address."""
PRUNE_INTERVAL = 60 * MINUTES
"""Time between two removals of expired tokens."""
JOIN_TOKEN_HINT = "join with a token instead: `meshd token create --node NAME`"  # noqa: S105 - not a secret


@attrs.frozen
class KubernetesNode:
    """The node and pod of a service account token."""

    node: str
    pod: str
    """``namespace/name``."""


NodeTokenReview = Callable[[str], Awaitable[KubernetesNode]]
"""Asks Kubernetes for the owner of a service account token. Raises IdentityError if the token is invalid."""


@attrs.frozen
class AttestationMethods:
    """The accepted proofs, in addition to the local credential."""

    roots: str = ""
    """Authorities that issue certificates for machines, PEM; "" if there are none."""
    review: NodeTokenReview | None = None


class _ProvenNode(NamedTuple):
    name: str
    proof: str


@attrs.define(eq=False, repr=False)
class NodeAttestation:
    """The handlers that give join tokens to machines with a proof."""

    _issuer: Issuer
    _tokens: TokenStore
    _audit: AuditLog
    _wall_clock: Callable[[], float]
    _methods: AttestationMethods
    _agreement: Agreement
    _secret: bytes = attrs.field(factory=lambda: secrets.token_bytes(32), init=False)
    """The key that signs challenges. They are not stored, so unknown clients cannot fill the memory."""
    _attempts: Buckets = attrs.field(factory=lambda: Buckets(JOIN_RATE), init=False)
    _pruned_at: float = attrs.field(default=-math.inf, init=False)

    @property
    def routes(self) -> Routes:
        return {(b"POST", "/v1/node/challenge"): self.challenge, (b"POST", "/v1/node/join"): self.join}

    async def challenge(self, _: Request) -> Response:
        """``POST /v1/node/challenge``."""
        text = f"{int(self._wall_clock() + CHALLENGE_TTL)}.{secrets.token_hex(16)}"
        return uncached_response(write(Challenge(f"{text}.{self._mac(text)}")))

    async def join(self, request: Request) -> Response:
        """``POST /v1/node/join``."""
        caller = request.caller
        message = read(JoinRequest, request.body)
        if wait := self._attempts.take(caller.peer.host, trio.current_time()):
            raise Refusal(429, "too_many_requests", "too many join attempts from this address", retry_after=wait)
        peer = str(caller.peer)
        try:
            node, by = await self._prove(request, message)
            prune = self._is_time_to_prune()

            def create_token() -> str:
                self._audit.write("node_proven", node=node, by=by, peer=peer)
                return self._tokens.create("", "", ttl=TOKEN_TTL, node=node, prune=prune)[1]

            token = await self._agreement.settle(create_token, only_files=True)
        except IdentityError as error:
            self._audit.write("node_refused", node=message.node, peer=peer, why=str(error))
            raise Refusal(403, "identity_refused", str(error), hint=JOIN_TOKEN_HINT) from error
        return uncached_response(write(JoinToken(node, token)))

    def _is_time_to_prune(self) -> bool:
        """Limits the removal of expired tokens, for example when a thousand machines join together."""
        now = trio.current_time()
        if now < self._pruned_at + PRUNE_INTERVAL:
            return False
        self._pruned_at = now
        return True

    async def _prove(self, request: Request, message: JoinRequest) -> _ProvenNode:
        if message.certificate:
            return self._by_certificate(message)
        if message.service_account_token:
            return await self._by_kubernetes(message)
        if not self._issuer.is_local(request.caller):
            raise IdentityError("the request does not prove which machine it comes from")
        if not is_name(message.node):
            raise IdentityError(f"{message.node[:80]!r} is not a valid machine name: set the name with --node")
        return _ProvenNode(message.node, "local")

    def _by_certificate(self, message: JoinRequest) -> _ProvenNode:
        if not self._methods.roots:
            raise IdentityError(
                "this control plane accepts no machine certificates (configure it with meshd control --node-ca FILE)"
            )
        text, _, mac = message.challenge.rpartition(".")
        expiry = text.partition(".")[0]
        now = self._wall_clock()
        is_authentic = message.challenge.isascii() and hmac.compare_digest(mac, self._mac(text))
        if not is_authentic or int(expiry) < now:
            raise IdentityError("the challenge has expired, or another control plane issued it: request a new one")
        proven = x509pop.verify(message.certificate, self._methods.roots, message.challenge, message.signature, now)
        by = f"certificate {proven.fingerprint}"
        names = [each for each in proven.names if is_name(each)]
        if message.node in names:
            return _ProvenNode(message.node, by)
        shown = ", ".join(names[:8])
        if message.node or not names:
            raise IdentityError(f"the machine's certificate is for {shown or 'no name'}, not for {message.node[:80]!r}")
        return _ProvenNode(names[0], by)

    async def _by_kubernetes(self, message: JoinRequest) -> _ProvenNode:
        if self._methods.review is None:
            raise IdentityError(
                "this control plane accepts no Kubernetes tokens (configure it with meshd control "
                "--node-kubernetes FILE)"
            )
        found = await self._methods.review(message.service_account_token)
        if message.node not in ("", found.node):
            raise IdentityError(f"the pod {found.pod} runs on {found.node}, not on {message.node[:80]!r}")
        return _ProvenNode(found.node, f"pod {found.pod}")

    def _mac(self, text: str) -> str:
        return hmac.new(self._secret, text.encode(), hashlib.sha256).hexdigest()
