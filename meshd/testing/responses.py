"""Responses as a test sees them, with their header fields, and the checks of what a test expects.

Tests in Python (``Answer.expect``) and the YAML tests of ``meshd test`` use this module.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import attrs

from meshd.net.http.headers import Headers
from meshd.protocol.snapshot.regex import full_match
from meshd.testing.logs import AccessRecord
from meshd.units import MILLISECONDS

MAX_TEXT_LENGTH = 200
"""Maximum characters of a text in a message."""
Fields = Mapping[str, str] | Iterable[tuple[str, str]]
"""Headers as a test writes them."""
MAX_SHOWN_BODY_SIZE = 80
"""Maximum bytes of a body in an error message."""


@attrs.frozen
class Mismatch:
    """One difference. ``field`` has the same name as in ``Answer``."""

    field: str
    expected: str
    got: str


@attrs.frozen
class TimeRange:
    """A span of seconds, its ends included."""

    at_least: float = 0.0
    at_most: float = math.inf

    @classmethod
    def about(cls, seconds: float) -> TimeRange:
        """This time, to the millisecond."""
        return cls(seconds - MILLISECONDS / 2, seconds + MILLISECONDS / 2)

    def holds(self, value: float) -> bool:
        """Whether the value is in the range."""
        return self.at_least <= value <= self.at_most

    def __str__(self) -> str:
        if self.at_most - self.at_least < 2 * MILLISECONDS:
            return f"{(self.at_least + self.at_most) / 2:.6g} s"
        if self.at_most == math.inf:
            return f"at least {self.at_least:.6g} s"
        if not self.at_least:
            return f"at most {self.at_most:.6g} s"
        return f"{self.at_least:.6g} to {self.at_most:.6g} s"


@attrs.frozen
class Text:
    """Conditions for a text. All of them must match. ``regex`` is RE2 and must match the whole text."""

    exact: str | None = None
    prefix: str | None = None
    suffix: str | None = None
    contains: str | None = None
    regex: str | None = None
    present: bool | None = None
    absent: bool | None = None

    def holds(self, value: str | None) -> bool:
        """Whether the value (None: it is absent) matches."""
        if value is None:
            return bool(self.absent) or self.present is False
        return not (
            self.absent
            or self.present is False
            or (self.exact is not None and value != self.exact)
            or (self.prefix is not None and not value.startswith(self.prefix))
            or (self.suffix is not None and not value.endswith(self.suffix))
            or (self.contains is not None and self.contains not in value)
            or (self.regex is not None and not full_match(self.regex)(value.encode()))
        )

    def __str__(self) -> str:
        if self.absent or self.present is False:
            return "none"
        words = {"prefix": "beginning with", "suffix": "ending in", "contains": "containing", "regex": "matching"}
        parts = [repr(self.exact)] if self.exact is not None else []
        parts += [f"{word} {getattr(self, name)!r}" for name, word in words.items() if getattr(self, name) is not None]
        return " and ".join(parts) or "any"


@attrs.frozen(kw_only=True)
class Expectation:
    """The expected values of one response. None (and no headers) is not checked."""

    status: tuple[int, ...] | None = None
    served_by: tuple[str, ...] | None = None
    """A workload (``reviews-v2``), or a service (``reviews``: any workload of it), or "" for the calling proxy."""
    hosts: tuple[str, ...] | None = None
    attempts: int | None = None
    flags: tuple[str, ...] | None = None
    took: TimeRange | None = None
    body: Text | None = None
    headers: tuple[tuple[str, Text], ...] = ()
    grpc_status: int | None = None
    mtls: bool | None = None

    def compare(self, answer: Answer, *, raw: bool = False) -> tuple[Mismatch, ...]:
        """The differences of a response. ``raw`` compares the body byte by byte."""
        return tuple(self._compare(answer, raw=raw))

    def _compare(self, answer: Answer, *, raw: bool) -> Iterator[Mismatch]:
        if self.status is not None and answer.status not in self.status:
            yield Mismatch("status", _format_alternatives(self.status), str(answer.status))
        if self.served_by is not None and not {answer.served_by, answer.service} & set(self.served_by):
            yield Mismatch(
                "served_by", _format_alternatives(self.served_by), answer.served_by or "the calling proxy itself"
            )
        if self.hosts is not None and answer.hosts != self.hosts:
            yield Mismatch("hosts", _format_list(self.hosts), _format_list(answer.hosts))
        if self.attempts is not None and answer.attempts != self.attempts:
            yield Mismatch("attempts", str(self.attempts), str(answer.attempts))
        if self.flags is not None and sorted(answer.flags) != sorted(self.flags):
            yield Mismatch("flags", _format_list(self.flags), _format_list(answer.flags))
        if self.took is not None and not self.took.holds(answer.took):
            yield Mismatch("took", str(self.took), f"{answer.took:g} s")
        if self.body is not None:
            body = answer.body.decode("latin-1" if raw else "utf-8", "replace")
            if not self.body.holds(body):
                yield Mismatch("body", _truncate(str(self.body)), _truncate(repr(body)))
        yield from compare_fields(self.headers, answer.headers)
        if self.grpc_status is not None and answer.grpc_status != self.grpc_status:
            yield Mismatch("grpc_status", str(self.grpc_status), str(answer.grpc_status))
        if self.mtls is not None and answer.mtls is not self.mtls:
            yield Mismatch("mtls", _format_bool(self.mtls), _format_bool(answer.mtls))


def compare_fields(
    expected: Sequence[tuple[str, Text]], fields: Mapping[str, str], what: str = "headers"
) -> Iterator[Mismatch]:
    """The differences between header fields."""
    for name, text in expected:
        value = fields.get(name)
        if not text.holds(value):
            yield Mismatch(f"{what}.{name}", _truncate(str(text)), "none" if value is None else _truncate(repr(value)))


def format_mismatches(mismatches: Sequence[Mismatch]) -> str:
    """The differences as a table, one per line."""
    width = max(len(each.field) for each in mismatches)
    return "\n".join(f"  {each.field.ljust(width)}  expected {each.expected}, got {each.got}" for each in mismatches)


def _format_alternatives(values: Sequence[object]) -> str:
    return " or ".join(str(value) or "the calling proxy itself" for value in values) or "none"


def _format_list(values: Sequence[str]) -> str:
    return ", ".join(values) or "none"


def _format_bool(value: bool) -> str:  # noqa: FBT001 - a value to show
    return "yes" if value else "no"


def _truncate(text: str) -> str:
    return text if len(text) <= MAX_TEXT_LENGTH else text[:MAX_TEXT_LENGTH] + "..."


class FieldView(Mapping[str, str]):
    """A message's header fields.

    Several values of one name are joined by ``, ``; ``all`` returns them separately.
    """

    __slots__ = ("all",)

    def __init__(self, headers: Headers | None = None) -> None:
        items = headers.items() if headers is not None else ()
        self.all: tuple[tuple[str, str], ...] = tuple(
            (name.decode("latin-1"), value.decode("latin-1")) for name, value in items
        )
        """(name in lower case, value) in order."""

    def __getitem__(self, name: str) -> str:
        values = self.get_all(name)
        if not values:
            raise KeyError(name)
        return ", ".join(values)

    def get_all(self, name: str) -> tuple[str, ...]:
        """All values of a name, in order."""
        lower_name = name.lower()
        return tuple(value for field, value in self.all if field == lower_name)

    def __iter__(self) -> Iterator[str]:
        return iter(dict.fromkeys(name for name, _ in self.all))

    def __len__(self) -> int:
        return len({name for name, _ in self.all})

    def __repr__(self) -> str:
        return repr(dict(self))


def headers_of(fields: Fields) -> Headers:
    """Header fields for a message."""
    items = fields.items() if isinstance(fields, Mapping) else fields
    return Headers.of([(name.lower().encode("latin-1"), value.encode("latin-1")) for name, value in items])


@attrs.frozen(repr=False)
class Answer:
    """A response as the application got it, with the data of its proxy (empty without a proxy)."""

    status: int
    headers: FieldView
    body: bytes
    took: float
    """Simulated seconds from the call to the last byte."""
    served_by: str = ""
    """The workload that responded (or its sidecar), as ``reviews-v2``; "" when it was the calling proxy itself."""
    record: AccessRecord | None = None
    hosts: tuple[str, ...] = ()
    """The workloads that got the request, one for each attempt, in order: ``("reviews-v2", "reviews-v1")``."""
    trailers: FieldView = attrs.field(factory=FieldView)
    request: str = ""
    """The request: ``GET http://reviews/``."""
    hint: str = ""
    """A possible error in the test itself, usually ""."""
    service: str = ""
    """The service of the workload in ``served_by``."""

    @property
    def text(self) -> str:
        """The body as text."""
        return self.body.decode()

    def json(self) -> Any:
        """The body, parsed as JSON."""
        return json.loads(self.body)

    @property
    def attempts(self) -> int:
        """The number of attempts of the calling proxy."""
        return self.record.attempts if self.record else 0

    @property
    def flags(self) -> tuple[str, ...]:
        """The calling proxy's response flags."""
        return self.record.flags if self.record else ()

    @property
    def detail(self) -> str:
        """The calling proxy's response code details."""
        return self.record.detail if self.record else ""

    @property
    def reason(self) -> str:
        """Why meshd itself sent the response: its ``x-meshd-reason``, or the reason of the calling proxy."""
        return self.headers.get("x-meshd-reason") or (self.record.reason if self.record else "")

    @property
    def cluster(self) -> str:
        """The cluster that the calling proxy selected."""
        return self.record.cluster if self.record else ""

    @property
    def route(self) -> str:
        """The name of the matched route."""
        return self.record.route if self.record else ""

    @property
    def mtls(self) -> bool:
        """Whether the calling proxy used mutual TLS for the endpoint."""
        return self.record is not None and self.record.upstream_mtls

    @property
    def grpc_status(self) -> int | None:
        """The gRPC status, None when there is none."""
        value = self.trailers.get("grpc-status") or self.headers.get("grpc-status") or ""
        return int(value) if value.isdecimal() else None

    def expect(
        self,
        *,
        status: int | Sequence[int] | None = None,
        served_by: str | Sequence[str] | None = None,
        hosts: Sequence[str] | None = None,
        attempts: int | None = None,
        flags: str | Sequence[str] | None = None,
        took: float | tuple[float, float] | None = None,
        body: str | bytes | None = None,
        headers: Mapping[str, str | None] | None = None,
        grpc_status: int | None = None,
        mtls: bool | None = None,
    ) -> Answer:
        """Compare the response with the expected values. Omitted values are not checked.

        Args:
            status: The status, or several allowed ones.
            served_by: The workload that responded, or several allowed ones.
            hosts: The workload of each attempt, in order.
            attempts: The number of attempts.
            flags: All response flags: ``"URX"``, ``("UT", "URX")``, ``()``.
            took: Simulated seconds to the millisecond, or (at least, at most).
            body: The whole body.
            headers: Required header fields, with None for those that must be absent.
            grpc_status: The gRPC status.
            mtls: Whether mutual TLS was used for the endpoint.

        Returns:
            The response itself.

        Raises:
            AssertionError: all differences, and a description of the response.
        """
        __tracebackhide__ = True
        expected = Expectation(
            status=_as_tuple(status),
            served_by=_as_tuple(served_by),
            hosts=None if hosts is None else tuple(hosts),
            attempts=attempts,
            flags=_as_tuple(flags),
            took=_as_time_range(took),
            body=None if body is None else Text(exact=body if isinstance(body, str) else body.decode("latin-1")),
            headers=tuple(
                (name, Text(absent=True) if value is None else Text(exact=value))
                for name, value in (headers or {}).items()
            ),
            grpc_status=grpc_status,
            mtls=mtls,
        )
        mismatches = expected.compare(self, raw=isinstance(body, bytes))
        if mismatches:
            raise AssertionError(self.report(mismatches))
        return self

    def report(self, mismatches: Sequence[Mismatch]) -> str:
        """The error message of a test for these differences."""
        return f"{self.request or 'the response'} has an unexpected result\n{format_mismatches(mismatches)}\n  but: {self.story()}"

    def story(self) -> str:
        """A description of the response in a sentence."""
        parts = [" ".join([str(self.status), *self.flags])]
        if self.served_by:
            parts.append(f"from {self.served_by}")
        elif self.record is not None:
            parts.append("from the calling proxy itself")
        parts.append(f"after {self.took:g} s")
        if self.attempts > 1 or len(self.hosts) > 1:
            tried = f" ({', '.join(self.hosts)})" if self.hosts else ""
            parts.append(f"in {self.attempts} attempt{'' if self.attempts == 1 else 's'}{tried}")
        reasons = "; ".join(part for part in (self.reason, self.hint) if part)
        return " ".join(parts) + (f": {reasons}" if reasons else "")

    def __repr__(self) -> str:
        body = self.body if len(self.body) <= MAX_SHOWN_BODY_SIZE else self.body[:MAX_SHOWN_BODY_SIZE] + b"..."
        return f"<Answer {self.story()}; body {body!r}>"


def _as_tuple(value: Any) -> tuple[Any, ...] | None:
    if value is None:
        return None
    return (value,) if isinstance(value, int | str) else tuple(value)


def _as_time_range(took: float | tuple[float, float] | None) -> TimeRange | None:
    if took is None:
        return None
    return TimeRange(*took) if isinstance(took, tuple) else TimeRange.about(took)
