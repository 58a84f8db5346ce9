"""How long a server asks its clients to wait."""

from __future__ import annotations

import pytest

from meshd.net.http.headers import Headers
from meshd.net.http.retry_after import retry_after

NEW_YEAR = 1767225600


@pytest.mark.parametrize(
    ("value", "date", "seconds"),
    [
        (b"7", b"", 7),
        (b" 7 ", b"", 7),
        (b"-1", b"", 0),
        (b"soon", b"", 0),
        (b"", b"", 0),
        (b"Thu, 01 Jan 2026 00:00:30 GMT", b"", 30),
        (b"Thu, 01 Jan 2026 00:00:30 GMT", b"Thu, 01 Jan 2026 00:00:10 GMT", 20),
        (b"Thu, 01 Jan 2026 00:00:30 GMT", b"Thu, 01 Jan 2026 00:01:00 GMT", 0),
        (b"Thu, 01 Jan 0000 00:00:00 GMT", b"", 0),
    ],
)
def test_a_number_or_a_date(value: bytes, date: bytes, seconds: float) -> None:
    fields = [(b"retry-after", value), *([(b"date", date)] if date else [])]
    assert retry_after(Headers.of(fields), NEW_YEAR) == seconds


def test_without_any_clock() -> None:
    assert retry_after(Headers.of([(b"retry-after", b"Thu, 01 Jan 2026 00:00:30 GMT")])) == 0
