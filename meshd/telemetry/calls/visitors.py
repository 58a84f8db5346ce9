"""Finds the outcomes that say more about one visitor than about a version. Pure.

Visitors who stay with a version are no random sample: a crawler or a forgotten tab brings all its errors to one
version. So once a visitor has an outcome far more often than any other, it counts only if the same
request works at the other version.

A visitor is an address with a user agent. Only a hash of them is kept, and it never leaves the proxy.
"""

from __future__ import annotations

import re
from collections import defaultdict
from typing import Final, NamedTuple

from meshd.caches import put_newest
from meshd.protocol.messages.outcomes import GOOD, REDIRECTED, REFUSED, REJECTED
from meshd.request.exchange import Exchange
from meshd.request.visitor import visitor_of

MAX_REMEMBERED: Final = 2_000
"""The visitors of one version and outcome, and as many paths. Any client can invent both."""
FREE_CALLS: Final = 2
"""Fewer than the bad calls in a row with which a route delays a release."""
MAX_LEAD: Final = 2
"""The factor by which a visitor may exceed the second one."""
MAX_MOVES: Final = 3
"""The changes of the version that a visitor who stays can have, because its requests end in any order."""
_HASHED_NAME: Final = re.compile(rb"[0-9]|[-.][\w-]{8}\.")
"""A path that can change with each build. A hash of Vite has eight characters, which may all be letters."""


class Visit(NamedTuple):
    """One request of a visitor."""

    visitor: int
    route: str
    path: bytes
    is_asset: bool = False
    """Whether a page has asked for it as a script or style sheet."""
    is_page: bool = False

    @classmethod
    def of(cls, exchange: Exchange, route: str) -> Visit:
        headers, path = exchange.request.headers, exchange.request.path
        visitor = hash(visitor_of(exchange))
        is_linked = b"referer" in headers and path.endswith((b".js", b".mjs", b".css"))
        is_asset = is_linked or headers.get(b"sec-fetch-dest") in (b"script", b"style")
        return cls(visitor, route, path, is_asset, is_page=b"text/html" in (headers.get(b"accept") or b""))


class _Ranking:
    """How often each visitor has had one outcome at one version."""

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}
        self._leader: int | None = None
        self._highest = 0
        self._second = 0

    def add(self, visitor: int) -> None:
        if visitor == self._leader:
            self._highest += 1
            put_newest(self._counts, visitor, self._highest, MAX_REMEMBERED)
            return
        count = put_newest(self._counts, visitor, self._counts.get(visitor, 0) + 1, MAX_REMEMBERED)
        if count > self._highest:
            self._leader, self._highest, self._second = visitor, count, self._highest
        else:
            self._second = max(self._second, count)

    def is_far_ahead(self, visitor: int) -> bool:
        return visitor == self._leader and self._highest > FREE_CALLS + MAX_LEAD * self._second


class _Version:
    """What the visitors of one version have got."""

    def __init__(self) -> None:
        self.rankings: defaultdict[str, _Ranking] = defaultdict(_Ranking)
        self.has_assets = False
        self._served: dict[int, None] = {}
        self._page_loads: dict[int, int] = {}
        self._missed_at: dict[int, int] = {}
        """For a visitor with a path: its page loads when it first missed that file."""

    def has_served(self, *subject: object) -> bool:
        """Whether a route, a route with a path, or either of them after a visitor, has worked."""
        return hash(subject) in self._served

    def note_missed(self, visit: Visit) -> bool:
        """Record a missing file. Return whether the visitor has also missed it before its last page load."""
        key, loads = hash((visit.visitor, visit.path)), self._page_loads.get(visit.visitor, 0)
        return put_newest(self._missed_at, key, self._missed_at.get(key, loads), MAX_REMEMBERED) != loads

    def note_served(self, visit: Visit) -> None:
        self.has_assets |= visit.is_asset
        if visit.is_page:
            put_newest(self._page_loads, visit.visitor, self._page_loads.get(visit.visitor, 0) + 1, MAX_REMEMBERED)
        for subject in ((visit.route,), (visit.route, visit.path)):
            put_newest(self._served, hash(subject), None, MAX_REMEMBERED)
            put_newest(self._served, hash((visit.visitor, *subject)), None, MAX_REMEMBERED)


class Visitors:
    """The visitors of one service during one release."""

    def __init__(self) -> None:
        self._versions: dict[str, _Version] = {}
        self._moves: dict[int, tuple[str, int]] = {}
        """The last version of each visitor, and how often it has changed."""

    def add(self, visit: Visit, version: str, outcome: str) -> None:
        """Record the first attempt of a request."""
        self._version(version).rankings[outcome].add(visit.visitor)
        if outcome in (GOOD, REDIRECTED):
            self.note_served(visit, version)
        last_version, moves = self._moves.get(visit.visitor, (version, 0))
        put_newest(self._moves, visit.visitor, (version, moves + (version != last_version)), MAX_REMEMBERED)

    def note_served(self, visit: Visit, version: str) -> None:
        """Record that any attempt of a request has worked."""
        self._version(version).note_served(visit)

    def _version(self, name: str) -> _Version:
        if name not in self._versions and len(self._versions) == 2:
            # A third version belongs to the next release.
            self._versions, self._moves = {}, {}
        if name not in self._versions:
            self._versions[name] = _Version()
        return self._versions[name]

    def _other(self, own: _Version) -> _Version:
        return next((candidate for candidate in self._versions.values() if candidate is not own), _Version())

    def is_from_old_tab(self, visit: Visit, version: str, outcome: str) -> bool:
        """Whether the outcome just added may be a missing file of a page from the other version.

        All tabs share the cookie, so they move together. A reload repairs an old tab, but not a broken build.
        """
        if outcome != REJECTED or not visit.is_asset or not _HASHED_NAME.search(visit.path):
            return False
        own = self._versions[version]
        is_repeated = own.note_missed(visit)
        if is_repeated or not own.has_assets:
            return False
        has_moved = 0 < self._moves[visit.visitor][1] <= MAX_MOVES
        return has_moved or self._other(own).has_served(visit.route, visit.path)

    def is_personal(self, visit: Visit, version: str, outcome: str) -> bool:
        """Whether the visitor may be the cause of the outcome just added, or of the duration of a good one."""
        own, visitor = self._versions[version], visit.visitor
        if visit.is_asset or not own.rankings[outcome].is_far_ahead(visitor):
            return False
        other = self._other(own)
        # A client without cookies, or many behind one address, are a sample of both versions.
        is_split = self._moves[visitor][1] > MAX_MOVES
        if outcome == GOOD:
            return not is_split
        # A status such as 404 depends on the exact path, while no path of a route should fail.
        subject = (visit.route, visit.path) if outcome in (REJECTED, REFUSED) else (visit.route,)
        if other.has_served(visitor, *subject) and (is_split or not other.rankings[outcome].is_far_ahead(visitor)):
            return False
        # A refusal depends on the visitor's credentials, so the successes of others prove nothing.
        is_broken_for_all = outcome != REFUSED and other.has_served(*subject) and not own.has_served(*subject)
        return not is_broken_for_all
