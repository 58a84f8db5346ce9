"""Turns the result of an adapter into plain values, which can pass between processes. Pure.

A result is a return value, or an ``outcome.Error``.
"""

from __future__ import annotations

import inspect
import re

import outcome

from meshd.errors import MeshdError
from meshd.policy.adapter import Answer
from meshd.policy.adapters.code import describe_adapter_error, text_of
from meshd.policy.adapters.watchdog import AdapterTimeout

Verdict = tuple[int, bytes, tuple[tuple[bytes, bytes], ...]] | str | None
"""The status, text and headers of an answer, the reason of a failure, or None to continue."""

MAX_TEXT_SIZE = 64 * 1024
"""The maximum size of a response's text in bytes."""
_INVALID_IN_NAME = re.compile(rb"^$|[\x00-\x20:\x7f]")
_INVALID_IN_VALUE = re.compile(rb"[\0\r\n]")


def judge_request(result: object, origin: str, timeout: float) -> Verdict:
    """The verdict for the result of ``request``."""
    if result is None:
        return None
    if not isinstance(result, Answer) or not _is_status(result.status):
        return _describe(result, "None or an Answer with a status from 200 to 599", origin, timeout)
    try:
        headers = _encode_headers(result)
        text = result.text.encode("utf-8", "replace")[:MAX_TEXT_SIZE]
    except (AttributeError, UnicodeError):
        return "the text and the headers of its response must be strings"
    if any(_INVALID_IN_NAME.search(name) or _INVALID_IN_VALUE.search(value) for name, value in headers):
        return "a header of its response has a line break or another invalid character"
    return int(result.status), text, headers


def judge_response(result: object, origin: str, timeout: float) -> Verdict:
    """The verdict for the result of ``response``, which cannot answer."""
    if result is None:
        return None
    # Other values are harmless, such as that of ``headers.pop``.
    has_not_run = inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result)
    if has_not_run or isinstance(result, outcome.Error | Answer):
        return _describe(result, "None", origin, timeout)
    return None


def describe_timeout(timeout: float) -> str:
    """The verdict for a late call."""
    return f"it did not return within {timeout:g} s"


def _encode_headers(answer: Answer) -> tuple[tuple[bytes, bytes], ...]:
    headers: list[tuple[bytes, bytes]] = []
    for name, value in answer.headers.items():
        values = value if isinstance(value, list | tuple) else [value]
        headers += [(name.lower().encode("ascii"), each.encode()) for each in values]
    return tuple(headers)


def _describe(result: object, expected: str, origin: str, timeout: float) -> str:
    if inspect.iscoroutine(result):
        result.close()
        return "it returned a coroutine; use async def and await"
    if not isinstance(result, outcome.Error):
        return f"it returned {text_of(result, repr):.80}; expected {expected}"
    if isinstance(result.error, AdapterTimeout):
        return describe_timeout(timeout)
    if isinstance(result.error, MeshdError):
        return text_of(result.error)
    return f"it raised {describe_adapter_error(result.error, origin)}"


def _is_status(value: object) -> bool:
    return isinstance(value, int) and 200 <= value <= 599
