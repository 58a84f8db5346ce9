"""Rollout: automatic canary releases of a service. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import Final

import attrs

from meshd.config.kinds.fields import Duration, Map, UInt32
from meshd.config.kinds.problems import Problem, error
from meshd.config.kinds.registry import MESHD, Kind
from meshd.config.validation import fields
from meshd.config.yaml.document import Document, Origin, Path
from meshd.durations import parse_duration
from meshd.errors import ConfigError
from meshd.protocol.messages.rollouts import ROLLOUT_LABEL

LABEL_PROBLEM: Final = "meshd.dev/rollout-problem"
"""The annotation of a label's Rollout with the reason why the value is not valid."""
MAX_STEPS: Final = 20
MIN_STEP_DURATION: Final = 1.0
MIN_CONFIRMATION: Final = 10.0
MAX_CONFIRMATION: Final = 30.0
"""The bounds in seconds for the step to 100 %. It needs two reports, and an overload shows quickly."""


@attrs.frozen
class Rollout:
    """Releases each new version of a service in steps, and promotes it or rolls it back.

    A version is a new image or configuration, or a new value of the label ``version``. A difference between versions
    counts only if it is too large for chance, so a small one needs many requests.
    """

    service: str = ""
    """A service of this namespace. By default, it has the name of the Rollout."""
    stable: str = ""
    """The version that keeps the traffic at first. You need it only if several versions run when you create the
    Rollout."""
    steps: tuple[UInt32, ...] = (10, 25, 50)
    """The percentages of requests that the new version gets. The first step warms it up, so its latency counts only
    afterwards."""
    stepDuration: Duration = Duration(60.0)
    """The shortest time of a step."""
    maxErrorIncrease: float = 1.0
    """The new version is rolled back if its error rate is higher by more than these percentage points."""
    maxLatencyFactor: float = 2.0
    """The new version is rolled back if its p50, p90 or p99 latency is more than this many times as high, and more than
    5 ms higher."""
    manualStart: bool = False
    """Whether a new version gets no requests until ``meshd rollout start``, so that testers can try it first."""
    versionCookie: bool = True
    """Whether gateways keep each browser with the version of its page during a release, by a cookie."""

    @property
    def percentages(self) -> tuple[int, ...]:
        """The steps without a final 100, which stands for the promotion."""
        return tuple(each for each in self.steps if each < 100)

    @property
    def confirmation_time(self) -> float:
        """The seconds of the step to 100 %."""
        return min(max(self.stepDuration, MIN_CONFIRMATION), MAX_CONFIRMATION)


def rollout_of_label(value: str, service: str) -> Rollout | None:
    """The Rollout that a value of ``ROLLOUT_LABEL`` asks for.

    Raises:
        ConfigError: the value is not valid.
    """
    if value.lower() in ("false", "no", "off"):
        return None
    if value.lower() in ("true", "yes", "on"):
        return Rollout(service)
    try:
        seconds = parse_duration(value)
    except ValueError:
        seconds = 0.0
    if seconds < MIN_STEP_DURATION:
        raise ConfigError(f"the label {ROLLOUT_LABEL} has the invalid value {value[:40]!r}")
    return Rollout(service, stepDuration=Duration(seconds))


def labelled_rollout(values: Iterable[str], namespace: str, service: str, origin: Origin) -> Document | None:
    """The Rollout of the first label that asks for one. Its name differs from that of a written one, which has priority."""
    for value in values:
        try:
            rollout, annotations = rollout_of_label(value, service), {}
        except ConfigError as problem:
            # A typing error must not release a version without a check.
            rollout, annotations = Rollout(service), {LABEL_PROBLEM: str(problem)}
        if rollout is not None:
            document = Document("Rollout", f"{MESHD}/v1", namespace, f"{service}.label", rollout, origin, derived=True)
            return attrs.evolve(document, annotations=Map(annotations))
    return None


def _validate(document: Document) -> Iterator[Problem]:
    rollout: Rollout = document.resource
    path: Path = ("spec",)
    if rollout.service:
        yield from fields.check_fqdn(rollout.service, (*path, "service"))
    yield from fields.check_count(rollout.steps, MAX_STEPS, (*path, "steps"), "steps")
    rises = all(before < after for before, after in pairwise((0, *rollout.steps, 101)))
    if not (rises and rollout.percentages):
        reason = "the steps must be increasing percentages that start between 1 and 99, such as [10, 25, 50]"
        yield error((*path, "steps"), reason)
    yield from fields.check_duration(rollout.stepDuration, (*path, "stepDuration"), minimum=MIN_STEP_DURATION)
    yield from fields.check_percent(rollout.maxErrorIncrease, (*path, "maxErrorIncrease"))
    if not rollout.maxLatencyFactor > 1:
        reason = "the factor must be above 1: with 2, the new version may take twice as long"
        yield error((*path, "maxLatencyFactor"), reason)


KINDS: Final = (Kind(MESHD, ("v1",), "Rollout", Rollout),)
VALIDATORS: Final = {Rollout: _validate}
