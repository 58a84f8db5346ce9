"""Keeps copies of the files that a change replaces or deletes in a directory store, if a user may have written them.

The history is not enough: it has a limit, and that of ``meshd up`` ends with the run.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from pathlib import Path, PurePosixPath
from typing import Final

import attrs

from meshd.config.kinds.problems import Level
from meshd.config.model.discovery.endpoints import ENDPOINT_KINDS
from meshd.config.model.findings import COPIES_KEPT, Finding
from meshd.config.yaml.document import Origin
from meshd.control.store.changes import Change, ConfigurationHistory
from meshd.control.store.layout import APPLIED_PREFIX
from meshd.control.store.plan import NotWritable, digest_of
from meshd.disk.copies import keep_copies
from meshd.errors import DirectoryError
from meshd.text import first_names

log = logging.getLogger(__name__)

HIDDEN_REPLACED_FILES: Final = ".replaced-files"
"""The copies in a control plane's state directory. That may be inside the store, which does not read hidden names."""
MAX_LISTED_FILES: Final = 10


@attrs.define(eq=False)
class ReplacedFiles:
    """The copies of one store."""

    directory: Path
    history: Callable[[], ConfigurationHistory]
    wall_clock: Callable[[], float]
    notes: tuple[Finding, ...] = attrs.field(default=(), init=False)
    """Where the copies of the last change are, if it has any."""

    def keep(self, texts: Mapping[str, bytes]) -> None:
        """Copy the texts that ``meshd apply`` has not written. It blocks.

        Raises:
            NotWritable: the copies cannot be written.
        """
        self.notes = ()
        applied = [change for change in self.history().changes if change.how == "apply"]
        by_hand = {name: text for name, text in texts.items() if not _is_applied(name, text, applied)}
        if not by_hand:
            return
        names = first_names(sorted(by_hand), MAX_LISTED_FILES)
        try:
            copies = keep_copies(self.directory, by_hand, self.wall_clock())
        except DirectoryError as error:
            raise NotWritable(f"nothing was changed, because no copy of {names} can be kept: {error}") from error
        log.info("files of the store were copied before a change", extra={"files": names, "directory": str(copies)})
        message = f"the previous content of {names} is in {copies}"
        self.notes = (Finding(COPIES_KEPT, Level.INFO, message, origin=Origin(min(by_hand))),)


def _is_applied(name: str, text: bytes, applied: list[Change]) -> bool:
    if not name.startswith(f"{APPLIED_PREFIX}/"):
        return False
    # Programs apply more instances than the history remembers. Their copies would displace all others.
    if PurePosixPath(name).name.partition("-")[0] in ENDPOINT_KINDS and b"#" not in text:
        return True
    digest = digest_of(text)
    for change in applied:
        before, after = change.texts.get(name, ("", ""))
        # A change also lists the edits by hand that came with it or after it.
        if before != after == digest and name not in change.files:
            return True
    return False
