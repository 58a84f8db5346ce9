"""Publishes the trust bundle of the mesh for other trust domains, in SPIFFE's format.

The sequence number of the bundle only increases, also after a restart. The last number is stored in the state
directory.
"""

from __future__ import annotations

import hashlib
import json
import logging
from collections.abc import Callable
from pathlib import Path

import attrs

from meshd.certs.spiffe.bundle import write_bundle
from meshd.control.api.requests import JSON, Request, Response, Routes
from meshd.control.autosave import save_json
from meshd.control.ca.authority import Authority
from meshd.control.ca.jwt import JwtAuthority
from meshd.control.state.files import load_or_set_aside

log = logging.getLogger(__name__)


@attrs.frozen
class SavedSequence:
    """The last published bundle, and its number."""

    version: str
    sequence: int


@attrs.define(eq=False)
class BundleEndpoint:
    """The handler of the bundle endpoint."""

    path: Path
    """The file with the sequence number."""
    authority: Authority
    tokens: JwtAuthority
    wall_clock: Callable[[], float]
    _last: SavedSequence = attrs.field(default=SavedSequence("", 0), init=False)

    @property
    def routes(self) -> Routes:
        return {(b"GET", "/v1/spiffe-bundle"): self.answer}

    async def answer(self, _: Request) -> Response:
        """``GET /v1/spiffe-bundle``: for every client."""
        roots, keys = self.authority.bundle.without_unconfirmed().roots, self.tokens.jwks
        version = hashlib.sha256("".join([*sorted(roots), keys]).encode()).hexdigest()
        if version != self._last.version:
            self._assign_sequence(version)
        tokens = [{**key, "use": "jwt-svid"} for key in json.loads(keys)["keys"]]
        return Response(200, write_bundle(roots, self._last.sequence, tokens=tokens), (JSON,))

    def _assign_sequence(self, version: str) -> None:
        self._last = load_or_set_aside(self.path, SavedSequence) or self._last
        if self._last.version != version:
            # The clock keeps the numbers of control planes with separate directories nearly equal.
            self._last = SavedSequence(version, max(self._last.sequence + 1, int(self.wall_clock())))
            try:
                save_json(self.path, SavedSequence, self._last)
            except OSError as error:
                log.warning(
                    "the sequence number of the published trust bundle cannot be stored",
                    extra={"error": error.strerror},
                )
