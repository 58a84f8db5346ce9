"""Responds to a certificate authority that verifies a host of a gateway (HTTP-01, RFC 8555, section 8.3)."""

from __future__ import annotations

from meshd.net.http.headers import ResponseHead
from meshd.protocol.snapshot.filters import ChallengeResponses
from meshd.request.exchange import Exchange, Reply


class ChallengeResponder:
    """The head filter. All other requests continue unchanged."""

    __slots__ = ("_replies",)

    def __init__(self, specification: ChallengeResponses) -> None:
        self._replies = {
            path.encode(): Reply(
                200,
                text.encode(),
                ((b"content-type", b"application/octet-stream"),),
                detail="certificate_challenge",
                reason="the gateway responds to the CA's ACME challenge for this host",
            )
            for path, text in specification.responses
        }

    def request(self, exchange: Exchange) -> Reply | None:
        return self._replies.get(exchange.request.target)

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        pass
