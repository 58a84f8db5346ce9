"""Quota alone."""

from __future__ import annotations

import pytest

from tests.config.validation.cases import said, text


def of(spec: str) -> list[str]:
    return said(text("Quota", f"{{{spec}}}", api="meshd.dev/v1"))


@pytest.mark.parametrize(
    "spec",
    [
        "amount: 1, per: hour",
        "amount: 10000, per: day, by: ['request.headers[x-api-key]', source.principal], timeZone: Europe/Berlin",
        "amount: 10, per: month, cost: 10, costHeader: X-Cost, failureModeDeny: true, quotaHeaders: true",
    ],
)
def test_good_quotas(spec: str) -> None:
    assert of(spec) == []


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ("amount: 1", 'the field "per" is missing'),
        ("per: day", 'the field "amount" is missing'),
        ("amount: 1, per: year", "it must be one of hour, day, week, month"),
        ("amount: 0, per: day", "the amount must be at least 1"),
        ("amount: 5, per: day, cost: 0", "the cost must be at least 1"),
        ("amount: 5, per: day, cost: 6", "the cost of a request is higher than the amount (5)"),
        ("amount: 5, per: day, costHeader: 'a b'", '"a b" is not a valid header name'),
        ("amount: 5, per: day, redis: 'redis://me:secret@db:6379'", "other users can read a password"),
        ("amount: 5, per: day, timeZone: Berlin", "write a name such as Europe/Berlin"),
        ("amount: 5, per: day, by: [source.pricipal]", 'did you mean "source.principal"?'),
        ("amount: 5, per: day, by: [header.x]", "a header is written request.headers[name]"),
        ("amount: 5, per: day, by: [source.ip, source.ip]", '"source.ip" is here twice'),
        (f"amount: 5, per: day, by: [{', '.join(['source.ip'] * 9)}]", "more than 8 attributes"),
    ],
)
def test_mistakes(spec: str, message: str) -> None:
    assert any(message in line for line in of(spec)), of(spec)
