"""The annotation ``auth-type: basic``."""

from __future__ import annotations

from functools import partial

from meshd.policy.context import FilterContext
from meshd.policy.passwords.verifier import Verifier, credentials_of
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.request.exchange import Exchange, Reply


class BasicAuthentication:
    """Checks the requests of one location."""

    def __init__(self, location: NginxLocation, context: FilterContext) -> None:
        self._verifier = Verifier(location.resource, location.realm, location.passwords, context)
        self._read_secret = partial(context.secret, location.passwords)

    async def __call__(self, exchange: Exchange) -> Reply | None:
        verifier = self._verifier
        hashes = verifier.hashes_of_secret()
        if not hashes and not self._read_secret():
            return verifier.unavailable("its auth-secret is missing or has no users: create it")
        credentials = credentials_of(exchange)
        return verifier.challenge() if credentials is None else await verifier.check(credentials, hashes, exchange)
