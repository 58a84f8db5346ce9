"""Judges the recent requests to each service. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from meshd.control.health.lines import report
from meshd.protocol.messages.health import ERROR, OK, TRAFFIC, WARNING, Line
from meshd.text import format_count

RECENT_PERIOD: Final = 60.0
"""Older requests do not count, in seconds."""
SAMPLE_SIZE: Final = 20
"""With this number of requests, older ones do not count. So the result follows a change quickly."""
MIN_FAILURES: Final = 3
ERROR_THRESHOLD: Final = 0.9
WARNING_THRESHOLD: Final = 0.25
"""The shares of failed requests for an error and for a warning."""


@attrs.frozen
class RecentRequests:
    """The last requests to one service or workload."""

    target: str
    requests: int
    failed: int
    cause: str = ""
    refused: int = 0
    """The requests of callers in the mesh that got the status 401, 403 or 429."""
    external: bool = False
    """Whether the target is outside the mesh. Its failure is only a warning."""
    hanging: int = 0
    """The open requests without a response. They are not part of ``requests``."""
    has_success: bool = True
    """Whether a request had a good outcome (``outcomes.py``)."""
    service: str = ""
    """Its host, or the ID of a workload without a service."""

    @property
    def state(self) -> str:
        """``ok``, ``warning`` or ``error``, by the failed requests."""
        if self.failed < max(MIN_FAILURES, WARNING_THRESHOLD * self.requests):
            return OK
        return ERROR if self.failed >= ERROR_THRESHOLD * self.requests and not self.external else WARNING

    @property
    def failure_text(self) -> str:
        return f"{self.failed} of the last {self.requests} failed: {self.cause}"


def check_requests(targets: Sequence[RecentRequests], tap: str) -> Iterator[Line]:
    """Check whether requests succeed. ``tap``: the command that lists them."""
    for state, share in ((ERROR, "all or nearly all"), (WARNING, "many")):
        failing = [f"{each.target}: {each.failure_text}" for each in targets if each.state == state]
        text = f"{share} requests to {format_count(len(failing), 'service')} fail"
        hint = f"`{tap} --since 2m` lists them, and `meshd why` explains one"
        yield from report(TRAFFIC, state, text, failing, hint)
    refused = [each.target for each in targets if each.refused == each.requests >= MIN_FAILURES]
    text = f"all requests to {format_count(len(refused), 'service')} are refused with status 401, 403 or 429"
    yield from report(TRAFFIC, WARNING, text, refused, f"`{tap} --since 2m` shows the policy or the limit")
    unproven = [each for each in targets if not each.has_success]
    hanging = [each.target for each in unproven if each.hanging >= SAMPLE_SIZE and each.state == OK]
    text = f"the requests to {format_count(len(hanging), 'service')} get no response"
    yield from report(TRAFFIC, WARNING, text, hanging, "check the application, and give its routes a timeout")
    if refused or hanging or any(each.state != OK for each in targets):
        return
    if succeeding := len(targets) - len(unproven):
        yield Line(TRAFFIC, OK, f"the recent requests to {format_count(succeeding, 'service')} succeed")
    # A service may exist to redirect, and a scanner may be the only client of another.
    text = (
        f"no success was observed at {format_count(len(unproven), 'service')}, only redirects, errors or open requests"
    )
    for line in report(TRAFFIC, OK, text, (each.target for each in unproven), ""):
        yield attrs.evolve(line, unobserved=True)
