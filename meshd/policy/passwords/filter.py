"""The filter of the kind Password."""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import blake2b
from typing import Final, NamedTuple

import attrs
import trio

from meshd.htpasswd import read_hashes, skipped_entries
from meshd.policy.context import FilterContext, filter_step
from meshd.policy.cors import preflight_reply
from meshd.policy.https_redirect import https_redirect
from meshd.policy.limits.filter import NO_RETRY_HEADER, RESOURCE_EXHAUSTED
from meshd.policy.limits.rules import local_counter, seconds_to_wait
from meshd.policy.lists.loader import ListReader, keep_list
from meshd.policy.lists.parser import SearchableList, Steps, decode_list
from meshd.policy.passwords.verifier import Credentials, Verifier, client_address, credentials_of, remove_credentials
from meshd.protocol.snapshot.filters import Password, RateLimit
from meshd.protocol.snapshot.matches import Recorder
from meshd.request.exchange import Exchange, Next, Reply, Response

MAX_ATTEMPTS_PER_MINUTE: Final = 10
"""Different wrong passwords for one user from one address. It leaves room for typing errors."""


@attrs.frozen(eq=False)
class _PasswordFile(SearchableList):
    hashes: Mapping[str, str] = attrs.field(repr=False)


def _read_file(data: bytes) -> Steps[SearchableList]:
    text = decode_list(data)
    hashes = read_hashes(text)
    yield
    skipped = skipped_entries(text) or ("" if hashes else "it has no users")
    return _PasswordFile(hashes.__contains__, len(hashes), hashes, skipped=skipped)


class Checked(NamedTuple):
    """The state of a request that is in the scope of a Password."""

    forwards_header: bool


class PasswordFilter:
    """Lets only requests with a correct password pass."""

    def __init__(self, specification: Password, context: FilterContext) -> None:
        resource, file = specification.resource, specification.file
        self.resource = resource
        self._specification = specification
        self._verifier = Verifier(resource, specification.realm, specification.secret, context)
        limit = RateLimit(resource, 0, MAX_ATTEMPTS_PER_MINUTE, 60.0, MAX_ATTEMPTS_PER_MINUTE, by=("remote.ip",))
        self._attempts = local_counter(limit, ("wrong passwords", resource), context)
        once = attrs.evolve(limit, requests=1, burst=1)
        self._counted = local_counter(once, ("counted passwords", resource), context)
        """Has a full bucket for each password that one of the workers has counted in the last minute."""
        self._running: dict[bytes, trio.Event] = context.kept.find(("running passwords", resource), dict)
        """The passwords whose hash is being computed. Browsers send many requests with the same one at once."""
        self._file = None
        if file and context.surroundings is not None:
            self._file = keep_list(resource, file, 0.0, ListReader("htpasswd", _read_file), context)

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        reply = await self.check(exchange)
        return await next(exchange) if reply is None else reply

    async def check(self, exchange: Exchange) -> Reply | None:
        """None if the request may pass."""
        if (own_reply := https_redirect(exchange) or preflight_reply(exchange)) is not None:
            return own_reply
        verifier = self._verifier
        hashes = await self._hashes()
        if not hashes:
            problem = "its Secret is missing, has no users, or belongs to another namespace: see `meshd analyze`"
            if self._file is not None:
                problem = f"its file has no users: {self._file.problem or 'add one with `meshd password`'}"
            return verifier.unavailable(problem)
        credentials = self._take_credentials(exchange)
        if credentials is None:
            return verifier.challenge()
        return await self._attempt(credentials, hashes, exchange)

    async def may_have_user(self, user: str) -> bool:
        """Whether a user has an entry, or the entries are missing."""
        hashes = await self._hashes()
        return user in hashes or not hashes

    async def _hashes(self) -> Mapping[str, str]:
        if self._file is None:
            return self._verifier.hashes_of_secret()
        if not self._file.attempted.is_set():
            await self._file.wait_loaded()
        return self._file.members.hashes if isinstance(self._file.members, _PasswordFile) else {}

    async def _attempt(self, credentials: Credentials, hashes: Mapping[str, str], exchange: Exchange) -> Reply | None:
        key = blake2b(b"%b %b" % (client_address(exchange), credentials.user.encode()), digest_size=16).digest()
        digest = key + self._verifier.digest_of(credentials, hashes)
        while (ended := self._running.get(digest)) is not None:
            await ended.wait()
        # The limit precedes the cache, which would otherwise confirm a correct guess.
        if (reply := self._limit_reply(key, exchange)) is not None:
            return reply
        if self._verifier.is_remembered(credentials, hashes):
            return await self._verifier.check(credentials, hashes, exchange)
        # An attempt counts at its start, because a client can send many at once, or cancel those that take long.
        is_new = self._counted.left(digest, exchange) >= 1.0
        if is_new:
            self._counted.take(digest, exchange)
            self._attempts.take(key, exchange)
        ended = self._running[digest] = trio.Event()
        try:
            reply = await self._verifier.check(credentials, hashes, exchange)
        finally:
            del self._running[digest]
            ended.set()
        if is_new and reply is None:
            self._attempts.refund(key, exchange)
        return reply

    def _take_credentials(self, exchange: Exchange) -> Credentials | None:
        exchange.set_state(Checked(self._specification.forwards_header))
        credentials = credentials_of(exchange)
        if credentials is not None and not self._specification.forwards_header:
            remove_credentials(exchange, credentials)
        return credentials

    def _limit_reply(self, key: bytes, exchange: Exchange) -> Reply | None:
        left = self._attempts.left(key, exchange)
        if left >= 1.0:
            return None
        return Reply(
            429,
            b"too many wrong passwords",
            ((b"retry-after", b"%d" % max(1, seconds_to_wait(self._attempts, left))), NO_RETRY_HEADER),
            detail="basic_auth_limited",
            reason=f"{self._specification.resource} got too many wrong passwords for this user from this address",
            grpc_status=RESOURCE_EXHAUSTED,
        )

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Explanations have no hashes, so they cannot tell whether a password is correct."""
        if (own_reply := https_redirect(exchange) or preflight_reply(exchange)) is not None:
            return own_reply
        is_missing = self._take_credentials(exchange) is None
        reason = (
            "the request has no password" if is_missing else "a proxy checks the password; `meshd explain` does not"
        )
        record(filter_step("password", reason, self._specification.resource, is_uncertain=not is_missing))
        return self._verifier.challenge() if is_missing else None
