"""Turns the verdict of an adapter into a reply. All forms of adapters share this one failure rule."""

from __future__ import annotations

from collections.abc import Callable

import attrs

from meshd.policy.adapters.verdicts import Verdict
from meshd.request.exchange import Reply
from meshd.telemetry.metrics.prometheus import Counter


@attrs.frozen(eq=False)
class Results:
    """Counts the verdicts of one adapter, and creates their replies."""

    name: str
    """The name of the adapter, such as ``shop/hours``."""
    origin: str
    timeout: float
    fail_open: bool
    log_failure: Callable[[str], None]
    allowed: Counter
    answered: Counter
    failures: Counter
    seconds: Counter

    def fail(self, reason: str) -> Reply | None:
        """The reply if the adapter failed; None if it fails open."""
        self.failures.inc()
        self.log_failure(reason)
        if self.fail_open:
            return None
        return Reply(
            500, b"policy error", detail=f"adapter_failed[{self.name}]", reason=f"adapter {self.name}: {reason}"
        )

    def is_answer(self, reply: Reply) -> bool:
        """Whether the adapter chose this reply."""
        return reply.detail.startswith("adapter_answered")

    def of_request(self, verdict: Verdict) -> Reply | None:
        """The reply after ``request``; None lets the request continue."""
        if verdict is None:
            self.allowed.inc()
            return None
        if isinstance(verdict, str):
            return self.fail(verdict)
        status, text, headers = verdict
        self.answered.inc()
        reason = f"adapter {self.name} responded with {status}"
        return Reply(status, text, headers, detail=f"adapter_answered[{self.name}]", reason=reason)

    def of_response(self, verdict: Verdict) -> Reply | None:
        """The reply that replaces a response, whose secrets a failed method may not have removed."""
        return self.fail(verdict) if isinstance(verdict, str) else None
