"""A proxy that starts before its control plane: it looks for one and joins as soon as it finds it."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterator, Mapping, Sequence

import attrs
import trio

from meshd.app.proxy.sources.abc import Feed, PlainFeed
from meshd.certs.spiffe.svid import Identity, Secret
from meshd.errors import ConfigError, StartError
from meshd.protocol.snapshot.limits import Allowance, Ask, Lease

logger = logging.getLogger(__name__)

LOOK = 1.0
"""Seconds between two checks for a control plane. Each one reads a small file."""

NOBODY_YET = "you have no running control plane on this machine yet; start one, or use another one with --control URL"


@attrs.define(eq=False)
class JoiningFeed:
    """Before there is a control plane, this feed has a fixed snapshot, or none.

    Afterwards it has the control plane's.

    It is its own identity and secret source, because other parts ask for these sources only once.
    """

    find: Callable[[], Feed | None]
    """Searches for a control plane; None: there is none."""
    plain: PlainFeed | None
    """The snapshot until then; None: no traffic."""
    patience: float = math.inf
    """Seconds until it gives up."""
    in_vain: StartError = attrs.field(factory=lambda: StartError(NOBODY_YET))
    """The error message for this case."""
    _joined: Feed | None = attrs.field(default=None, init=False)

    @property
    def current(self) -> Identity | None:
        """See ``IdentitySource``."""
        return self._joined.identity.current if self._joined is not None else None

    @property
    def identity(self) -> JoiningFeed:
        """See ``Feed``."""
        return self

    @property
    def secrets(self) -> Mapping[str, Secret]:
        """See ``Feed``."""
        return SecretsOf(self)

    @property
    def joined(self) -> Feed | None:
        """The control plane's feed, once there is one."""
        return self._joined

    def begin(self) -> None:
        """See ``Feed``."""
        if self.plain is not None:
            self.plain.begin()

    async def run(self) -> None:
        """See ``Feed``.

        Raises:
            StartError: there was no control plane in time.
        """
        end = trio.current_time() + self.patience
        told = ""
        while self._joined is None:
            if trio.current_time() >= end:
                raise self.in_vain
            await trio.sleep(LOOK)
            try:
                self._joined = self.find()
            except (ConfigError, StartError) as error:
                if str(error) != told:
                    logger.warning("this proxy cannot join the mesh", extra={"error": str(error)})
                told = str(error)
        self._joined.begin()
        await self._joined.run()

    def waiting_for(self) -> str:
        """See ``Feed``."""
        if self._joined is not None:
            return self._joined.waiting_for()
        return NOBODY_YET if self.plain is None else ""

    def reload(self) -> None:
        """See ``Feed``."""
        if self._joined is not None:
            self._joined.reload()

    async def leave(self) -> None:
        """See ``Feed``."""
        if self._joined is not None:
            await self._joined.leave()

    def close(self) -> None:
        """See ``Feed``."""
        if self._joined is not None:
            self._joined.close()

    async def ask(self, allowance: Allowance, asks: Sequence[Ask]) -> Sequence[Lease]:
        """See ``Feed``."""
        if self._joined is None:
            raise ConfigError(NOBODY_YET)
        return await self._joined.ask(allowance, asks)


@attrs.frozen(eq=False)
class SecretsOf(Mapping[str, Secret]):
    """The current secrets of a feed."""

    feed: JoiningFeed

    def _now(self) -> Mapping[str, Secret]:
        return self.feed.joined.secrets if self.feed.joined is not None else {}

    def __getitem__(self, name: str) -> Secret:
        return self._now()[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._now())

    def __len__(self) -> int:
        return len(self._now())
