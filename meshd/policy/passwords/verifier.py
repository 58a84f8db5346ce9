"""Basic authentication (RFC 7617) with the hashes of an htpasswd file.

A hash is slow on purpose. So one thread computes the hashes, and the results are remembered. Resources take turns for
the thread, and so do the client addresses of each resource. An unknown user takes the same steps as a wrong password,
so that the response time reveals no user names. Hashes and passwords never appear in a reason or a log.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import hmac
import re
from collections.abc import Mapping
from contextlib import ExitStack
from functools import partial
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

import passlib.hash
import trio

from meshd.caches import put_or_reset
from meshd.htpasswd import BCRYPT, MAX_BCRYPT_PASSWORD_SIZE, hash_problem, read_hashes
from meshd.net.shares import Slots
from meshd.optional import BCRYPT_LIBRARY, library_problem
from meshd.policy.context import FilterContext
from meshd.policy.limits.attributes import reader_of
from meshd.request.exchange import Exchange, Reply

MAX_CREDENTIALS_SIZE: Final = 1024
"""Bytes of the header. The time for SHA-crypt grows with the square of the password's length."""
MAX_WAITING_REQUESTS: Final = 512
"""Requests of one process that wait for a hash: 30 s with the hashes of `meshd password`. Further ones get 503."""
MAX_WAITING_PER_RESOURCE: Final = 384
"""Less than a resource's share of the process, so that its busiest address is refused before the others."""
MAX_CACHED_PASSWORDS: Final = 4096
"""Correct passwords of one process, and as many wrong ones."""

client_address: Final = reader_of("remote.ip")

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
    """The content of the header ``authorization``, even after its removal; None if it is missing or invalid."""
    if (removed := exchange.get_state(Credentials)) is not None:
        return removed
    scheme, _, encoded = (exchange.request.headers.get(b"authorization") or b"").partition(b" ")
    if scheme.lower() != b"basic" or len(encoded) > MAX_CREDENTIALS_SIZE:
        return None
    try:
        user, colon, password = base64.b64decode(encoded.strip(), validate=True).partition(b":")
    except binascii.Error:
        return None
    return Credentials(user.decode(errors="replace"), password) if user and colon else None


def remove_credentials(exchange: Exchange, credentials: Credentials) -> None:
    """Hide the header from the application. Later checks still get its content."""
    exchange.set_state(credentials)
    exchange.request.headers.remove(b"authorization")


def _hash_to_compute(user: str, hashes: Mapping[str, str]) -> str:
    """The user's hash. An unknown name always gets that of the same other user, because hashes differ in their cost."""
    candidates = list(hashes.values())
    # Clients do not know the key, so they cannot predict the choice.
    choice = hmac.digest(candidates[0].encode(), user.encode(), "sha256")
    return hashes.get(user, candidates[int.from_bytes(choice) % len(candidates)])


class _ProcessState:
    """The state of one process for all verifiers."""

    def __init__(self) -> None:
        self.thread = trio.CapacityLimiter(1)
        self.waiting = Slots(MAX_WAITING_REQUESTS)
        self.correct: dict[bytes, None] = {}
        self.wrong: dict[bytes, None] = {}
        """Separate from ``correct``, so that guesses displace no login."""

    def has_result(self, digest: bytes) -> bool:
        return digest in self.correct or digest in self.wrong


class _Queue:
    """The requests of one resource that wait for the thread."""

    def __init__(self) -> None:
        self.waiting = Slots(MAX_WAITING_PER_RESOURCE)
        self.turn = trio.Lock()
        """Only one request of each resource waits for the thread."""
        self.address_turns: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()
        """Only one request of each address waits for ``turn``."""


class Verifier:
    """Checks the passwords for one resource."""

    def __init__(self, resource: str, realm: str, secret: str, context: FilterContext) -> None:
        self._resource = resource
        self._realm = realm
        self._secret = secret
        self._context = context
        self._process: _ProcessState = context.kept.find(("passwords",), _ProcessState)
        self._queue: _Queue = context.kept.find(("password queue", resource), _Queue)
        self._text = ""
        self._hashes: dict[str, str] = {}

    def hashes_of_secret(self) -> Mapping[str, str]:
        """The users in the current version of the secret."""
        text = self._context.secret(self._secret)
        if text != self._text:
            self._text, self._hashes = text, read_hashes(text)
        return self._hashes

    def digest_of(self, credentials: Credentials, hashes: Mapping[str, str]) -> bytes:
        """Identifies one attempt against the user's current hash.

        A result that two lists of users shared would show that neither has the name.
        """
        entry = f"{self._secret or self._resource}:{credentials.user}:{hashes.get(credentials.user, '')}:"
        return hashlib.sha256(entry.encode() + credentials.password).digest()

    def is_remembered(self, credentials: Credentials, hashes: Mapping[str, str]) -> bool:
        """Whether the password is known to be correct, or known to be wrong."""
        return self._process.has_result(self.digest_of(credentials, hashes))

    async def check(self, credentials: Credentials, hashes: Mapping[str, str], exchange: Exchange) -> Reply | None:
        """None if the password is correct."""
        digest = self.digest_of(credentials, hashes)
        if hashes and not self._process.has_result(digest):
            problem = await self._compute(credentials, hashes, client_address(exchange).decode())
            if problem:
                return self.unavailable(problem)
        if digest in self._process.correct:
            return None
        if credentials.user not in hashes:
            return self.challenge()
        return self.challenge(hash_problem(credentials.user, hashes[credentials.user]))

    async def _compute(self, credentials: Credentials, hashes: Mapping[str, str], address: str) -> str:
        """Compute the hash, and remember the result. Returns why this is impossible, or ""."""
        process, queue = self._process, self._queue
        digest = self.digest_of(credentials, hashes)
        hashed = _hash_to_compute(credentials.user, hashes)
        if BCRYPT.fullmatch(hashed) and (problem := library_problem(BCRYPT_LIBRARY)):
            return f"this user's hash {problem}"
        with ExitStack() as taken:
            for slots, holder in ((queue.waiting, address), (process.waiting, self._secret or self._resource)):
                if not slots.take(holder):
                    return "too many password checks are pending: try again later"
                taken.callback(slots.release, holder)
            async with queue.address_turns.setdefault(address, trio.Lock()), queue.turn, process.thread:
                if process.has_result(digest):
                    return ""
                matches = await self._context.in_thread(partial(verify, credentials.password, hashed))
                results = process.correct if matches and credentials.user in hashes else process.wrong
                put_or_reset(results, digest, None, MAX_CACHED_PASSWORDS)
        return ""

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
