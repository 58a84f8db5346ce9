"""The states of a Rollout, each with only its own data. Pure values.

A release goes from ``Held`` through ``Comparing`` and ``Confirming`` to a result. Pods that are held skip
``Confirming``, because the others start only after the promotion. ``Replacing`` lasts until they have.
Times are seconds since the epoch. ``docs/reference/rollouts.md`` explains the same states.
"""

from __future__ import annotations

from typing import ClassVar

import attrs

from meshd.control.guards.verdict import Sample
from meshd.protocol.messages.rollouts import FAILED, HELD, PROGRESSING, PROMOTED, STABLE, UNDECIDED, UNJUDGED


@attrs.frozen
class Undecided:
    """The stable version is unknown, so all versions get requests."""

    phase: ClassVar[str] = UNDECIDED


@attrs.frozen
class Stable:
    """There is no verdict to show."""

    phase: ClassVar[str] = STABLE
    cause: str = ""
    reason: str = ""


@attrs.frozen
class Promoted:
    """The stable version has passed its release, or an operator has chosen it."""

    phase: ClassVar[str] = PROMOTED
    cause: str
    reason: str


@attrs.frozen
class Failed:
    """The last release was rolled back."""

    phase: ClassVar[str] = FAILED
    version: str
    cause: str
    reason: str


@attrs.frozen
class Unjudged:
    """A version has become stable without a verdict. The cause says whether its calls succeed, once that is known."""

    phase: ClassVar[str] = UNJUDGED
    cause: str = ""
    reason: str = "waiting for requests"
    absent: str | None = None
    """The old version, if its absence has ended the release. The release starts again when it is back."""


Result = Stable | Promoted | Failed | Unjudged


@attrs.frozen
class Postponement:
    """A failure that counts only if the services that the version calls stay as they are."""

    cause: str
    reason: str
    since: float
    """The start of the release that has failed."""
    hosts: tuple[str, ...]


@attrs.frozen
class Held:
    """A new version waits for ``meshd rollout start``, or for its second try."""

    phase: ClassVar[str] = HELD
    version: str
    postponement: Postponement | None = None


@attrs.frozen
class Run:
    """An instance since its last crash."""

    name: str
    version: str = ""
    restarts: int = 0
    counted_until: float = 0.0
    """Earlier crashes of the instance were counted, or are no part of the release."""
    has_served: bool = False


@attrs.frozen
class Doubt:
    """What speaks against a new version, for a control plane that has not seen it."""

    requests: int = 0
    """The requests without a bad sign that clear it."""
    setbacks: int = 0
    fault: str = ""
    runs: tuple[Run, ...] = ()
    """All three as in ``Crashes``."""


@attrs.frozen
class Comparing:
    """Both versions get requests."""

    phase: ClassVar[str] = PROGRESSING
    version: str
    started: float
    """It tells two releases of one version apart."""
    step: int = 0
    percent: int = 0
    capacity: int = 0
    """The highest capacity of the stable version in this release."""
    counts_from: float = 0.0
    """Reports that begin earlier may have the failures of an earlier attempt."""
    overloaded_at: int = 0
    """The capacity with which the new version was worse when it had all requests; 0 if that has not happened."""
    overload: str = ""
    """The figures of that."""


@attrs.frozen
class Confirming:
    """The new version has all requests, and can still lose them."""

    phase: ClassVar[str] = PROGRESSING
    percent: ClassVar[int] = 100
    version: str
    started: float
    proof: str
    """The result of the comparison."""
    expected: Sample
    """The calls of the step before."""
    overloaded_at: int = 0
    """As in ``Comparing``."""


Release = Held | Comparing | Confirming


@attrs.frozen
class Returning:
    """A formerly stable version is wanted again, and has no ready instance yet."""

    phase: ClassVar[str] = STABLE
    version: str


@attrs.frozen
class Replacing:
    """The requests move from one version to another as its instances become ready. Nothing is compared."""

    old: str
    new: str
    started: float
    result: Result
    """What operators see, and the state afterwards."""
    percent: int = 0
    capacity: int = 0
    """The capacity that the old version had."""
    completed: float = 0.0
    """When the share has reached 100 %."""

    @property
    def phase(self) -> str:
        return self.result.phase


State = Undecided | Result | Release | Returning | Replacing
