"""Saves the versions that a directory store has had, beside its last valid content.

A control plane that starts with a lost directory cannot confirm its copy by reading. With these versions, it still
knows that its own proxies have nothing newer.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs

from meshd.certs import files
from meshd.control.autosave import encode_json
from meshd.control.staleness.stamps import SavedVersions, SeenVersions
from meshd.control.state.files import load_or_set_aside

FILE: Final = "store-versions.json"


@attrs.define(eq=False)
class VersionFile:
    """The file of one state directory. ``save_content`` returns whether the last valid content is on disk."""

    path: Path
    save_content: Callable[[], bool]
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
