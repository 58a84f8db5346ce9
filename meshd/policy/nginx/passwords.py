"""Basic authentication (RFC 7617) with the hashes of an htpasswd file.

A hash is slow on purpose. So one thread computes the hashes, few requests may wait for it, and correct passwords are
remembered. Hashes and passwords never appear in a reason or a log.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import re
from functools import partial
from typing import Final, NamedTuple

import passlib.hash
import trio

from meshd.caches import put_or_reset
from meshd.net.shares import Slots
from meshd.optional import BCRYPT_LIBRARY, library_problem
from meshd.policy.context import FilterContext
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.request.exchange import Exchange, Reply

MAX_CREDENTIALS_SIZE: Final = 1024
"""Bytes of the header. The time for SHA-crypt grows with the square of the password's length."""
MAX_WAITING_REQUESTS: Final = 64
"""Requests of one process that wait for a hash. Further ones get the status 503."""
MAX_CACHED_PASSWORDS: Final = 4096
"""Correct passwords of one process."""

_BCRYPT: Final = re.compile(r"\$2[aby]\$(?:0[4-9]|1[0-4])\$.{53}")
"""The cost 14 needs about one second; htpasswd's default is 5."""
_BCRYPT_BYTES: Final = 72
_MANY_ROUNDS: Final = re.compile(r"\$[56]\$rounds=[0-9]{7}")
_HANDLERS: Final = (
    passlib.hash.apr_md5_crypt,
    passlib.hash.md5_crypt,
    passlib.hash.sha256_crypt,
    passlib.hash.sha512_crypt,
    passlib.hash.ldap_sha1,
    passlib.hash.ldap_salted_sha1,
    passlib.hash.des_crypt,
)


def verify(password: bytes, hashed: str) -> bool:
    """Whether a password has this hash. An invalid or too expensive hash matches no password."""
    try:
        if hashed.startswith("{PLAIN}"):
            return hmac.compare_digest(password, hashed.removeprefix("{PLAIN}").encode())
        if _BCRYPT.fullmatch(hashed):
            import bcrypt

            return bcrypt.checkpw(password[:_BCRYPT_BYTES], hashed.encode())
        handler = next((each for each in _HANDLERS if each.identify(hashed)), None)
        return handler is not None and not _MANY_ROUNDS.match(hashed) and bool(handler.verify(password, hashed))
    except ValueError:
        return False


class _Credentials(NamedTuple):
    user: str
    password: bytes


def _credentials(exchange: Exchange) -> _Credentials | None:
    scheme, _, encoded = (exchange.request.headers.get(b"authorization") or b"").partition(b" ")
    if scheme.lower() != b"basic" or len(encoded) > MAX_CREDENTIALS_SIZE:
        return None
    try:
        user, colon, password = base64.b64decode(encoded.strip(), validate=True).partition(b":")
    except binascii.Error:
        return None
    return _Credentials(user.decode(errors="replace"), password) if user and colon else None


class _Verifier:
    """The state of one process for all locations."""

    def __init__(self) -> None:
        self.thread = trio.CapacityLimiter(1)
        self.waiting = Slots(MAX_WAITING_REQUESTS)
        self.correct: dict[bytes, None] = {}


class BasicAuthentication:
    """Checks the requests of one location. It always uses the current version of the secret."""

    def __init__(self, location: NginxLocation, context: FilterContext) -> None:
        self._location = location
        self._context = context
        self._verifier: _Verifier = context.kept.find(("passwords",), _Verifier)
        self._turn = trio.Lock()
        """Only one request of each location waits for the thread, so the locations take turns."""
        self._text = ""
        self._hashes: dict[str, str] = {}

    def challenge(self) -> Reply:
        """The response to a request without a correct password."""
        location = self._location
        return Reply(
            401,
            b"Unauthorized",
            ((b"www-authenticate", f'Basic realm="{location.realm}"'.encode()),),
            detail="basic_auth_denied",
            reason=f"{location.resource} requires a user and a password of its auth-secret",
        )

    async def __call__(self, exchange: Exchange) -> Reply | None:
        text = self._context.secret(self._location.passwords)
        if not text:
            return self._unavailable("its auth-secret is missing or has no users: create it")
        if text != self._text:
            lines = (line.strip().split(":") for line in reversed(text.splitlines()) if not line.startswith("#"))
            self._text, self._hashes = text, {each[0]: each[1] for each in lines if len(each) > 1}
        credentials = _credentials(exchange)
        if credentials is None or credentials.user not in self._hashes:
            return self.challenge()
        hashed, password, verifier = self._hashes[credentials.user], credentials.password, self._verifier
        digest = hashlib.sha256(hashed.encode() + b":" + password).digest()
        if digest in verifier.correct:
            return None
        if _BCRYPT.fullmatch(hashed) and (problem := library_problem(BCRYPT_LIBRARY)):
            return self._unavailable(f"this user's hash {problem}")
        if not verifier.waiting.take(self._location.passwords):
            return self._unavailable("too many requests wait for this: try again later")
        try:
            async with self._turn, verifier.thread:
                correct = digest in verifier.correct or await self._context.in_thread(partial(verify, password, hashed))
        finally:
            verifier.waiting.release(self._location.passwords)
        if not correct:
            return self.challenge()
        put_or_reset(verifier.correct, digest, None, MAX_CACHED_PASSWORDS)
        return None

    def _unavailable(self, detail: str) -> Reply:
        reason = f"the gateway cannot check passwords for {self._location.resource}, because {detail}"
        return Reply(503, b"Service Unavailable", detail="basic_auth_unavailable", reason=reason)
