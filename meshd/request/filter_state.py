"""State that filters keep when the configuration changes, and state that they share with the other workers of a proxy. Pure.

Each snapshot creates new filters. They find their earlier state by a key (the used part of a limit, fetched keys,
cached responses). Each snapshot has a ``FilterStateClaim`` on the state of its filters. State without any claim is
released.

A snapshot that is only being prepared must not change anything that runs. So a filter that finds existing state must
not change it, and keeps its settings in itself.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Any, Final, Protocol, TypeVar

import attrs

State = TypeVar("State")


@attrs.define(eq=False)
class _Entry:
    value: Any
    on_release: Callable[[Any], None] | None
    stays: bool
    drains: bool
    claims: int = 0

    def end(self) -> None:
        if self.on_release is not None:
            self.on_release(self.value)


class FilterStateStore:
    """The state of the filters of one proxy, by key."""

    def __init__(self) -> None:
        self._entries: dict[Hashable, _Entry] = {}

    def claim(self) -> FilterStateClaim:
        """Create the claim of one snapshot."""
        return FilterStateClaim(self)

    def pending_setup(self) -> str:
        """Describes an object whose ``wait_setup`` would wait; "" if there is none."""
        return self._first_description("pending_setup")

    def pending_load(self) -> str:
        """Describes a list or a key set whose first load has neither succeeded nor failed; "" if there is none."""
        return self._first_description("pending_load")

    def _first_description(self, method: str) -> str:
        for entry in self._entries.values():
            describe = getattr(entry.value, method, None)
            if describe is not None and (description := describe()):
                return str(description)
        return ""

    async def wait_setup(self) -> str:
        """Call ``wait_setup`` of all objects that have this method, and return the first problem, or ""."""
        for entry in tuple(self._entries.values()):
            wait_setup = getattr(entry.value, "wait_setup", None)
            if wait_setup is not None and (problem := await wait_setup()):
                return str(problem)
        return ""

    async def finish(self) -> None:
        """The proxy is about to end: call ``finish`` of all objects that have this method."""
        for entry in tuple(self._entries.values()):
            if (finish := getattr(entry.value, "finish", None)) is not None:
                await finish()

    def end(self) -> None:
        """The proxy has ended: release everything. The counted values can still be read (``FilterStateClaim.find``)."""
        entries, self._entries = self._entries, {}
        for entry in entries.values():
            if not entry.stays:
                entry.end()

    def __contains__(self, key: Hashable) -> bool:
        return key in self._entries


class FilterStateClaim:
    """The filter state of one snapshot. Created by ``FilterStateStore.claim``; ended by ``release``."""

    def __init__(self, store: FilterStateStore) -> None:
        self._store = store
        self._keys: list[Hashable] = []

    @property
    def empty(self) -> bool:
        """Whether no state was requested."""
        return not self._keys

    def find(
        self,
        key: Hashable,
        make: Callable[[], State],
        on_release: Callable[[State], None] | None = None,
        *,
        stays: bool = False,
        drains: bool = True,
    ) -> State:
        """The state for a key. If there is none, ``make`` creates it.

        Args:
            key: Identifies the state: the kind of the filter, the name of its resource, and the part. It must not
                contain values that may change while the state is kept.
            make: May raise ``ConfigError``, which rejects the snapshot.
            on_release: Called when no snapshot uses the state any more. It must be quick and never raise.
            stays: Whether the state is kept when the proxy ends. Then it is released only while the proxy continues.
            drains: Whether a replaced snapshot keeps the state for its running requests.
        """
        entries = self._store._entries
        entry = entries.get(key)
        if entry is None:
            entry = entries[key] = _Entry(make(), on_release, stays, drains)
        entry.claims += 1
        self._keys.append(key)
        state: State = entry.value
        return state

    def mark(self) -> int:
        """The number of keys requested so far: see ``since``."""
        return len(self._keys)

    def since(self, mark: int) -> tuple[Hashable, ...]:
        """The keys that were requested after a mark."""
        return tuple(self._keys[mark:])

    def share(self, keys: Iterable[Hashable]) -> None:
        """Claim the state of another snapshot's filters, because they are reused in this one."""
        for key in keys:
            self._store._entries[key].claims += 1
            self._keys.append(key)

    def release(self, *, draining: bool = False) -> None:
        """The snapshot is no longer used, or will never be. Idempotent. ``draining`` keeps the state that drains."""
        keys, self._keys = self._keys, []
        entries = self._store._entries
        for key in keys:
            entry = entries.get(key)
            if entry is None:
                continue  # The store has already ended.
            if draining and entry.drains:
                self._keys.append(key)
                continue
            entry.claims -= 1
            if not entry.claims:
                del entries[key]
                entry.end()


# The other processes of the same proxy, as far as filters need them.

Note = tuple[float, float, float, float, float]
"""Values that a process shares about one subject. The last number is the time at which the note expires."""
EMPTY_NOTE: Final[Note] = (0.0, 0.0, 0.0, 0.0, 0.0)


class Notes(Protocol):
    """Notes that the processes of a proxy write about the same subjects, and that all can read immediately."""

    @property
    def ahead(self) -> float:
        """Seconds to add to trio's time, which differs between processes, to get a common time."""
        ...

    def read(self, subject: int) -> Sequence[Note]:
        """The notes of all processes, beginning with this one. A subject is an integer from 1 to 2**52."""
        ...

    def write(self, subject: int, note: Note) -> float:
        """Replace the note of this process. Return the expiry of another subject's note that it displaces, or 0.0."""
        ...


class Processes(Protocol):
    """All processes of a proxy (``--workers``)."""

    @property
    def notes(self) -> Notes | None:
        """The notes of the processes; None when there is only one process."""
        ...

    def part_of(self, total: int) -> int:
        """Return the part of this process. The parts of all processes add up to the total."""
        ...


class OneProcess:
    """``Processes`` for a proxy with a single process."""

    notes = None

    def part_of(self, total: int) -> int:
        return total
