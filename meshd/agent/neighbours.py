"""Lets the sidecars of one process use the equal parts of their snapshots together. Pure.

A digest names exactly one content, and a sidecar looks only for the digests of its own manifest. So it runs what it
would have downloaded and decoded itself. It still saves its own copy, and can restart without the others.

Nothing is stored here: a sidecar looks at the configurations of the others. So a part is freed with its last user.
"""

from __future__ import annotations

from collections.abc import Callable
from weakref import WeakSet

import attrs

from meshd.protocol.snapshot.codec import Codecs
from meshd.protocol.snapshot.decoder import DecodeMemo


@attrs.define(eq=False)
class HeldParts:
    """The parts of one sidecar's configuration. Only its ``ConfigPoller`` changes them."""

    memo: DecodeMemo
    """The decoded values."""
    encoded: dict[str, bytes] = attrs.field(factory=dict)


class Neighbours:
    """The configurations of all sidecars of a process."""

    def __init__(self, codecs: Codecs | None = None) -> None:
        self.codecs = codecs or Codecs()
        self._members: WeakSet[HeldParts] = WeakSet()

    def join(self) -> HeldParts:
        """The parts of a further sidecar. The others can use them as long as it keeps this object."""
        held = HeldParts(DecodeMemo(self.codecs))
        self._members.add(held)
        return held

    def memos_beside(self, own: HeldParts) -> list[DecodeMemo]:
        """What the other sidecars have decoded."""
        return [held.memo for held in self._members if held is not own]

    def parts_beside(self, own: HeldParts) -> Callable[[str], bytes | None]:
        """A function that finds a part of another sidecar by its digest."""
        others = [held for held in self._members if held is not own]

        def find_part(digest: str) -> bytes | None:
            for held in others:
                if (part := held.encoded.get(digest)) is not None:
                    return part
            return None

        return find_part
