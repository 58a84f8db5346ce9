"""Turns what an adapter returns or raises into a reply. All forms of adapters share this one failure rule."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable

import attrs
import outcome

from meshd.errors import MeshdError
from meshd.policy.adapter import Answer
from meshd.policy.adapters.loader import describe_adapter_error, text_of
from meshd.policy.adapters.watchdog import AdapterTimeout
from meshd.request.exchange import Reply
from meshd.telemetry.metrics.prometheus import Counter

MAX_TEXT_SIZE = 64 * 1024
"""The maximum size of a response's text in bytes."""
_INVALID_IN_NAME = re.compile(rb"^$|[\x00-\x20:\x7f]")
_INVALID_IN_VALUE = re.compile(rb"[\0\r\n]")


@attrs.frozen(eq=False)
class Results:
    """Judges and counts the results of one adapter. A result is a return value, or an ``outcome.Error``."""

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

    def of_request(self, result: object) -> Reply | None:
        """The reply for the result of ``request``; None lets the request continue."""
        if result is None:
            self.allowed.inc()
            return None
        if not isinstance(result, Answer) or not _is_status(result.status):
            return self.fail(self._describe(result, "None or an Answer with a status from 200 to 599"))
        try:
            headers = tuple((name.lower().encode("ascii"), value.encode()) for name, value in result.headers.items())
            text = result.text.encode("utf-8", "replace")[:MAX_TEXT_SIZE]
        except (AttributeError, UnicodeError):
            return self.fail("the text and the headers of its response must be strings")
        if any(_INVALID_IN_NAME.search(name) or _INVALID_IN_VALUE.search(value) for name, value in headers):
            return self.fail("a header of its response has a line break or another invalid character")
        self.answered.inc()
        reason = f"adapter {self.name} responded with {result.status}"
        return Reply(int(result.status), text, headers, detail=f"adapter_answered[{self.name}]", reason=reason)

    def of_response(self, result: object) -> Reply | None:
        """The reply that replaces a response, whose secrets a failed method may not have removed."""
        if result is None:
            return None
        # Other values are harmless, such as that of ``headers.pop``.
        has_not_run = inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result)
        if has_not_run or isinstance(result, outcome.Error | Answer):
            return self.fail(self._describe(result, "None"))
        return None

    def _describe(self, result: object, expected: str) -> str:
        if inspect.iscoroutine(result):
            result.close()
            return "it returned a coroutine; use async def and await"
        if not isinstance(result, outcome.Error):
            return f"it returned {text_of(result, repr):.80}; expected {expected}"
        if isinstance(result.error, AdapterTimeout):
            return f"it did not return within {self.timeout:g} s"
        if isinstance(result.error, MeshdError):
            return text_of(result.error)
        return f"it raised {describe_adapter_error(result.error, self.origin)}"


def _is_status(value: object) -> bool:
    return isinstance(value, int) and 200 <= value <= 599
