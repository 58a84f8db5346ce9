"""A legal message arrives as it was sent, in all pairs of protocols, or the manual has the reason for the change."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.interop.legal_messages.differences import CHANGES, ENVOY, MESHD, REFUSALS, Seen
from tests.interop.legal_messages.messages import changes, generate
from tests.interop.legal_messages.proxies import through_envoy, through_meshd

MANUAL = Path(__file__).parents[2] / "docs/reference/differences-from-envoy.md"
MANY = [
    pytest.param(500, marks=pytest.mark.slow),
    pytest.param(10_000, marks=[pytest.mark.long, pytest.mark.timeout(900)]),
]


def cases(count):
    return [generate(number, client_http2=bool(number & 1), server_http2=bool(number & 2)) for number in range(count)]


def check(proxy, results):
    """Assert that each change has a reason. Returns the reasons that no case has needed."""
    allowed, refusals = ([each for each in known if proxy in each.proxies] for known in (CHANGES, REFUSALS))
    unused, unexplained = {each.manual for each in allowed + refusals}, []
    for result in results:
        case = result.case
        if result.request is None or isinstance(result.response, str):
            found = [(refusals, result, result.response)]
        else:
            pairs = ((case.request, result.request), (case.response, result.response))
            found = [(allowed, Seen(case, pair[0], change), change) for pair in pairs for change in changes(*pair)]
        for differences, subject, description in found:
            reason = next((each.manual for each in differences if each.explains(subject)), None)
            unused.discard(reason)
            if reason is None:
                unexplained.append(f"case {case.number}: {description!r:.400}")
    assert not unexplained, "\n".join(unexplained[:20])
    return unused


@pytest.mark.slow
def test_some_messages_through_meshd():
    check(MESHD, through_meshd(cases(24)))


@pytest.mark.parametrize("count", MANY)
def test_messages_through_meshd(count):
    assert not check(MESHD, through_meshd(cases(count)))


@pytest.mark.slow
def test_some_messages_through_envoy(tmp_path):
    check(ENVOY, through_envoy(cases(100), tmp_path))


@pytest.mark.long
@pytest.mark.timeout(900)
def test_messages_through_envoy(tmp_path):
    assert not check(ENVOY, through_envoy(cases(10_000), tmp_path))


def test_the_manual_has_each_difference():
    text = MANUAL.read_text()
    assert [each.manual for each in CHANGES + REFUSALS if f"| {each.manual}" not in text] == []
