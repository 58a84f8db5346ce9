"""Where a control plane keeps its data. It notes this in its state directory, so that a backup needs no flags."""

from __future__ import annotations

import json
from contextlib import suppress
from pathlib import Path
from typing import Final

import attrs

from meshd.app.control.kubernetes.store import is_kubernetes
from meshd.app.control.store_url import is_etcd
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.protocol.snapshot.codec import cached_codec, read_json

LOCATION_FILE: Final = "store.json"


@attrs.frozen
class Location:
    """The values of ``--store``, of ``--state-key`` or ``--state-secret``, and of ``--applied``."""

    store: Path
    key: Path | ServiceAddress | None = None
    """None: the state is only in the state directory."""
    applied: Path | None = None

    @property
    def is_directory(self) -> bool:
        """Whether the configuration is in files."""
        return not (is_etcd(self.store) or is_kubernetes(self.store))

    def with_applied_of(self, other: Location | None) -> Location:
        """The same, with the ``--applied`` that another location has for this store, unless it has its own."""
        if self.applied is None and other is not None and other.store.absolute() == self.store.absolute():
            return attrs.evolve(self, applied=other.applied)
        return self

    def to_saved(self) -> SavedLocation:
        """The form for a file, with absolute paths."""
        store = str(self.store.absolute() if self.is_directory else self.store)
        if isinstance(self.key, ServiceAddress):
            return SavedLocation(store, state_secret=f"{self.key.namespace}/{self.key.name}")
        key = "" if self.key is None else str(self.key.absolute())
        return SavedLocation(store, state_key=key, applied=str(self.applied or ""))


@attrs.frozen
class SavedLocation:
    """A ``Location`` in a file."""

    store: str
    state_secret: str = ""
    state_key: str = ""
    applied: str = ""

    def to_location(self) -> Location:
        """The inverse of ``Location.to_saved``."""
        if self.state_secret:
            return Location(Path(self.store), ServiceAddress(*self.state_secret.split("/", 1)))
        key, applied = (Path(path) if path else None for path in (self.state_key, self.applied))
        return Location(Path(self.store), key, applied)


def write_location(state: Path, location: Location) -> None:
    """Note the location in a state directory. The control plane also works without this file."""
    text = json.dumps(cached_codec(SavedLocation).write(location.to_saved())).encode()
    with suppress(OSError):
        if files.read(state / LOCATION_FILE) != text:
            files.write(state / LOCATION_FILE, text)


def read_location(state: Path) -> Location | None:
    """The location of the last control plane with this state directory; None if it is unknown.

    Raises:
        ConfigError: the file is damaged.
    """
    text = files.read(state / LOCATION_FILE)
    try:
        return None if text is None else read_json(text, SavedLocation).to_location()
    except ConfigError as error:
        raise ConfigError(
            "the file is damaged: name the store with --store", origin=str(state / LOCATION_FILE)
        ) from error
