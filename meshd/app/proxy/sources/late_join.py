"""A proxy that starts before its control plane: it looks for one and joins as soon as it finds it."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping, Sequence

import attrs
import trio

from meshd.app.proxy.sources.abc import CurrentSecrets, Feed, PlainFeed
from meshd.certs.spiffe.svid import Identity, SecretMaterial
from meshd.errors import ConfigError, StartError
from meshd.net.log_limit import ProblemLog
from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport

logger = logging.getLogger(__name__)

SEARCH_INTERVAL = 1.0
"""Seconds between two checks for a control plane. Each one reads a small file."""

NO_CONTROL_PLANE = (
    "you have no running control plane on this machine yet; start one, or use another one with --control URL"
)


@attrs.define(eq=False)
class JoiningFeed:
    """A feed with a fixed snapshot, or none, until it finds a control plane and passes everything to that feed.

    It is its own identity and secret source, because other parts ask for these sources only once.
    """

    find: Callable[[], Feed | None]
    """Searches for a control plane; None: there is none."""
    plain: PlainFeed | None
    """The snapshot until then; None: no traffic."""
    timeout: float = math.inf
    """Seconds until it gives up."""
    timeout_error: StartError = attrs.field(factory=lambda: StartError(NO_CONTROL_PLANE))
    """The error message for this case."""
    _joined: Feed | None = attrs.field(default=None, init=False)

    @property
    def current(self) -> Identity | None:
        return self._joined.identity.current if self._joined is not None else None

    @property
    def identity(self) -> JoiningFeed:
        return self

    @property
    def secrets(self) -> Mapping[str, SecretMaterial]:
        return CurrentSecrets(lambda: self._joined.secrets if self._joined is not None else {})

    def begin(self) -> None:
        if self.plain is not None:
            self.plain.begin()

    async def run(self) -> None:
        """Search for a control plane, and then run its feed.

        Raises:
            StartError: there was no control plane in time.
        """
        end = trio.current_time() + self.timeout
        problems = ProblemLog(logger, "this proxy cannot join the mesh")
        while self._joined is None:
            if trio.current_time() >= end:
                raise self.timeout_error
            await trio.sleep(SEARCH_INTERVAL)
            try:
                self._joined = self.find()
            except (ConfigError, StartError) as error:
                problems.set(error)
        self._joined.begin()
        await self._joined.run()

    def waiting_for(self) -> str:
        if self._joined is not None:
            return self._joined.waiting_for()
        return NO_CONTROL_PLANE if self.plain is None else ""

    def reload(self) -> None:
        if self._joined is not None:
            self._joined.reload()

    async def leave(self) -> None:
        if self._joined is not None:
            await self._joined.leave()

    def close(self) -> None:
        if self._joined is not None:
            self._joined.close()

    async def request_leases(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> Sequence[Lease]:
        if self._joined is None:
            raise ConfigError(NO_CONTROL_PLANE)
        return await self._joined.request_leases(allowance, reports)
