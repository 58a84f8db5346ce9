"""Remembers how new the data from the control plane is, so that another control plane replaces none with older data."""

from __future__ import annotations

import re
from functools import partial
from typing import Final

import attrs

from meshd.certs.storage import Keystore, SavedOrigin
from meshd.net.http.headers import Headers
from meshd.net.writes import STATE_WRITES
from meshd.protocol.messages.proxy import STAMP_HEADER, UNCONFIRMED_HEADER

_STAMP: Final = re.compile(r"[ -~]{1,256}")


@attrs.define(eq=False)
class DataOrigin:
    """Shared by the loops of one agent. ``control/staleness/gate.py`` describes the rules."""

    is_unconfirmed: bool = False
    """Whether the last bundle had unconfirmed roots other than ours, so that its version must be fetched again."""
    _saved: SavedOrigin = attrs.field(default=SavedOrigin(), init=False)
    _keystore: Keystore | None = attrs.field(default=None, init=False)

    def load(self, keystore: Keystore | None) -> None:
        """Continue with the values of the last process, and save all changes."""
        self._keystore = keystore
        if keystore is not None:
            self._saved = keystore.load_origin()

    @property
    def extra_roots(self) -> str:
        """The trusted roots that come from the store, PEM."""
        return self._saved.extra_roots

    def headers(self) -> tuple[tuple[bytes, bytes], ...]:
        """Return the headers for a poll."""
        headers = []
        if _STAMP.fullmatch(self._saved.stamp):
            headers.append((STAMP_HEADER, self._saved.stamp.encode()))
        if self.is_unconfirmed:
            headers.append((UNCONFIRMED_HEADER, b"1"))
        return tuple(headers)

    def take_stamp(self, headers: Headers) -> None:
        """Take the stamp of a response, before its content. A stamp that is too new only delays a change."""
        stamp = (headers.get(STAMP_HEADER) or b"").decode("ascii", "replace")
        self._replace(attrs.evolve(self._saved, stamp=stamp))

    def take_extra_roots(self, roots: str) -> None:
        """Take the extra roots of a confirmed bundle."""
        self._replace(attrs.evolve(self._saved, extra_roots=roots))

    def _replace(self, saved: SavedOrigin) -> None:
        if saved != self._saved and self._keystore is not None:
            STATE_WRITES.submit((self._keystore, "origin"), partial(self._keystore.save_origin, saved))
        self._saved = saved
