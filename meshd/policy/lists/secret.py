"""The entries of an access list in a Secret. Pure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from meshd.errors import ConfigError
from meshd.policy.lists.parser import EntryType, SearchableList, read_list, run_all_steps

_MISSING: Final = "it is missing, has no key entries, or belongs to another namespace: see `meshd analyze`"


def read_secret_list(text: str, kind: EntryType) -> SearchableList:
    """Raises ``ConfigError`` for an invalid list, without its content."""
    return run_all_steps(read_list(text.encode("utf-8", "replace"), kind, quote_entries=False))


class SecretContent:
    """Always has the current version, because a proxy builds no new filters when only a secret changes."""

    name = "its Secret"

    def __init__(self, read: Callable[[], str], kind: EntryType) -> None:
        self._read = read
        self._kind = kind
        self._text = ""
        self._members: SearchableList | None = None
        self.problem = _MISSING

    @property
    def members(self) -> SearchableList | None:
        """None while the Secret is missing or invalid, so that no revoked key stays valid."""
        text = self._read()
        if text != self._text:
            self._text, self._members = text, None
            try:
                self._members = read_secret_list(text, self._kind)
            except ConfigError as error:
                self.problem = error.message if text else _MISSING
        return self._members
