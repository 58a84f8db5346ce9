"""Saves the versions of a copy that is on disk too: the last valid content of a directory, or the shared state.

A control plane that starts without the source cannot confirm its copy by reading. With these versions, it still knows
that its own proxies have nothing newer.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs

from meshd.control.autosave import encode_json
from meshd.control.staleness.stamps import SavedVersions, SeenVersions
from meshd.control.state.files import load_or_set_aside
from meshd.disk import files

STORE_VERSIONS: Final = "store-versions.json"
STATE_VERSIONS: Final = "state-versions.json"


@attrs.define(eq=False)
class VersionFile:
    """The file of one copy. ``save_content`` writes the copy if necessary, and returns whether it is on disk."""

    path: Path
    save_content: Callable[[], bool] = lambda: True
    seen: SeenVersions = attrs.field(factory=SeenVersions, init=False)

    def load(self) -> None:
        """Continue with the versions of the last process."""
        if (saved := load_or_set_aside(self.path, SavedVersions)) is not None:
            self.seen.restore(saved)

    def save(self) -> bool:
        """Write the content first, because the file must name no newer version. Return whether the content is saved."""
        versions = self.seen.to_saved()
        if not self.save_content():
            return False
        # An older file only confirms less.
        with suppress(OSError):
            files.write(self.path, encode_json(SavedVersions, versions))
        return True
