"""Writes the next step for an incident: the command that lists its calls, and the setting for a long poll. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from typing import Final

from meshd.control.health.incidents.history import History
from meshd.control.health.incidents.measures import WAITS, Kind, Measure
from meshd.control.health.incidents.reasons import Reason
from meshd.control.health.incidents.text import short_name
from meshd.protocol.messages.long_polls import LONG_POLLS
from meshd.protocol.messages.reasons import GRPC_PREFIX, PROXY_PREFIX
from meshd.telemetry.calls.paths import PLACEHOLDER

MAX_TAPPED: Final = 3
MIN_POLL_TIME: Final = 500.0
"""Milliseconds. A route that is slow below this limit is no long poll."""
_STATUS_CLASSES: Final = {Kind.FAILED: "5xx", Kind.REJECTED: "4xx", Kind.REDIRECTED: "3xx"}


def tap_hint(history: History, services: Sequence[str], status: str, path: str) -> str:
    """Return the hint that lists calls at the proxies of these services, if they have any."""
    running = [service for service in services if history.instances.get(service) and not history.is_stopped(service)]
    words = [*(_tap_name(history, service) for service in running[:MAX_TAPPED]), "--since", "2m"]
    if status:
        words += ["--status", status]
    if (prefix := path.partition(PLACEHOLDER)[0]).strip("/"):
        words += ["--path", prefix]
    return f"`meshd tap --mesh {shlex.join(words)}` lists the calls, and `meshd why` explains one"


def _tap_name(history: History, service: str) -> str:
    name, namespace = short_name(history.node(service))
    return name if namespace in ("", "default") else f"{namespace}/{name}"


def status_of(kind: Kind, reason: Reason) -> str:
    """Return the status of the bad calls, or its class; "" if they have none in common."""
    if reason.word.startswith(GRPC_PREFIX):
        return ""
    status = reason.word.removeprefix(PROXY_PREFIX)
    return status if status.isdigit() else _STATUS_CLASSES.get(kind, "")


def long_poll_hint(measure: Measure, path: str) -> Iterator[str]:
    """Yield the setting with which an owner declares that these calls may wait."""
    if measure.kind in WAITS and (measure.kind is not Kind.SLOW or measure.limit_ms >= MIN_POLL_TIME):
        yield f"if they are long polls, declare them with `{LONG_POLLS}: {path or 'PATH'}`"
