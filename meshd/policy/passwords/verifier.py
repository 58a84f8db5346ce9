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
from collections.abc import Mapping
from functools import partial
from typing import Final, NamedTuple

import passlib.hash
import trio

from meshd.caches import put_or_reset
from meshd.htpasswd import BCRYPT, MAX_BCRYPT_PASSWORD_SIZE, hash_problem, read_hashes
from meshd.net.shares import Slots
from meshd.optional import BCRYPT_LIBRARY, library_problem
from meshd.policy.context import FilterContext
from meshd.request.exchange import Exchange, Reply

MAX_CREDENTIALS_SIZE: Final = 1024
"""Bytes of the header. The time for SHA-crypt grows with the square of the password's length."""
MAX_WAITING_REQUESTS: Final = 64
"""Requests of one process that wait for a hash. Further ones get the status 503."""
MAX_CACHED_PASSWORDS: Final = 4096
"""Correct passwords of one process."""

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
        if BCRYPT.fullmatch(hashed):
            import bcrypt

            return bcrypt.checkpw(password[:MAX_BCRYPT_PASSWORD_SIZE], hashed.encode())
        handler = next((each for each in _HANDLERS if each.identify(hashed)), None)
        return handler is not None and not _MANY_ROUNDS.match(hashed) and bool(handler.verify(password, hashed))
    except ValueError:
        return False


class Credentials(NamedTuple):
    """What a client has sent."""

    user: str
    password: bytes


def credentials_of(exchange: Exchange) -> Credentials | None:
    """The content of the header ``authorization``; None if it is missing or invalid."""
    scheme, _, encoded = (exchange.request.headers.get(b"authorization") or b"").partition(b" ")
    if scheme.lower() != b"basic" or len(encoded) > MAX_CREDENTIALS_SIZE:
        return None
    try:
        user, colon, password = base64.b64decode(encoded.strip(), validate=True).partition(b":")
    except binascii.Error:
        return None
    return Credentials(user.decode(errors="replace"), password) if user and colon else None


def digest_of(credentials: Credentials, hashes: Mapping[str, str]) -> bytes:
    """Identifies one attempt against the user's current hash."""
    return hashlib.sha256(hashes.get(credentials.user, "").encode() + b":" + credentials.password).digest()


class _ProcessState:
    """The state of one process for all verifiers."""

    def __init__(self) -> None:
        self.thread = trio.CapacityLimiter(1)
        self.waiting = Slots(MAX_WAITING_REQUESTS)
        self.correct: dict[bytes, None] = {}


class Verifier:
    """Checks the passwords for one resource."""

    def __init__(self, resource: str, realm: str, secret: str, context: FilterContext) -> None:
        self._resource = resource
        self._realm = realm
        self._secret = secret
        self._context = context
        self._process: _ProcessState = context.kept.find(("passwords",), _ProcessState)
        self._turn = trio.Lock()
        """Only one request of each verifier waits for the thread, so the verifiers take turns."""
        self._text = ""
        self._hashes: dict[str, str] = {}

    def hashes_of_secret(self) -> Mapping[str, str]:
        """The users in the current version of the secret."""
        text = self._context.secret(self._secret)
        if text != self._text:
            self._text, self._hashes = text, read_hashes(text)
        return self._hashes

    def is_remembered(self, credentials: Credentials, hashes: Mapping[str, str]) -> bool:
        """Whether the password is known to be correct."""
        return digest_of(credentials, hashes) in self._process.correct

    async def check(self, credentials: Credentials, hashes: Mapping[str, str]) -> Reply | None:
        """None if the password is correct."""
        if credentials.user not in hashes:
            return self.challenge()
        hashed, password, process = hashes[credentials.user], credentials.password, self._process
        digest = digest_of(credentials, hashes)
        if digest in process.correct:
            return None
        if BCRYPT.fullmatch(hashed) and (problem := library_problem(BCRYPT_LIBRARY)):
            return self.unavailable(f"this user's hash {problem}")
        if not process.waiting.take(self._secret or self._resource):
            return self.unavailable("too many password checks are pending: try again later")
        try:
            async with self._turn, process.thread:
                correct = digest in process.correct or await self._context.in_thread(partial(verify, password, hashed))
        finally:
            process.waiting.release(self._secret or self._resource)
        if not correct:
            return self.challenge(hash_problem(credentials.user, hashed))
        put_or_reset(process.correct, digest, None, MAX_CACHED_PASSWORDS)
        return None

    def challenge(self, problem: str = "") -> Reply:
        """The response to a request without a correct password."""
        return Reply(
            401,
            b"Unauthorized",
            ((b"www-authenticate", f'Basic realm="{self._realm}"'.encode()),),
            detail="basic_auth_denied",
            reason=f"{self._resource} requires a user and a password{problem and f', but {problem}'}",
        )

    def unavailable(self, problem: str) -> Reply:
        """The response if no decision is possible."""
        reason = f"the proxy cannot check passwords for {self._resource}, because {problem}"
        return Reply(503, b"Service Unavailable", detail="basic_auth_unavailable", reason=reason)
