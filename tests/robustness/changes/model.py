"""What the operator has intended at each time, and whether a proxy may have a given state.

A state is a set of facts, such as "the policy-3 exists", "/denied-7 is denied" or "account-1 is banned". A proxy may be
late and may skip states, but each of its facts must follow the operator's states in their order. So a fact of both the
old and the new state is never missing, and an old fact returns only after a rollback.
"""

from __future__ import annotations

from collections import defaultdict


class Timeline:
    """The intended states of one kind of facts."""

    def __init__(self) -> None:
        self._states: list[frozenset[str]] = []
        self._positions: dict[str, dict[str, int]] = defaultdict(dict)
        """The earliest state from which each fact of a proxy can come."""
        self._applied: dict[str, frozenset[str]] = {}
        self.checked = 0

    def intend(self, facts) -> None:
        """Call this before the first write of a change."""
        self._states.append(frozenset(facts))

    def check(self, proxy: str, facts, *, is_atomic: bool) -> list[str]:
        """Return the violations of a state that a proxy applies. After atomic changes, it must be one whole state."""
        facts, positions = frozenset(facts), self._positions[proxy]
        self._applied[proxy] = facts
        self.checked += 1
        violations = []
        for fact in sorted(facts.union(*self._states)):
            matches = [(fact in state) == (fact in facts) for state in self._states]
            if not _advance(positions, fact, matches):
                violations.append(f"{'returned' if fact in facts else 'missing'}: {fact} at {proxy}")
        if is_atomic and not _advance(positions, "", [state == facts for state in self._states]):
            violations.append(f"mixed or older state: {sorted(facts)} at {proxy}")
        return violations

    def lagging(self) -> list[str]:
        """Return the differences between each proxy and the last intended state."""
        last = self._states[-1]
        differences = {proxy: facts ^ last for proxy, facts in self._applied.items()}
        return [f"no progress: {sorted(facts)} at {proxy}" for proxy, facts in differences.items() if facts]


def _advance(positions: dict[str, int], name: str, matches: list[bool]) -> bool:
    start = positions.get(name, 0)
    if True not in matches[start:]:
        return False
    positions[name] = matches.index(True, start)
    return True
