"""``meshd tap`` and ``meshd why``: what they need to be told."""

from __future__ import annotations

import pytest

from tests.support.system.commands import invoke


@pytest.mark.parametrize(
    ("arguments", "needs"),
    [
        (("tap", "--status", "good"), "expected a status such as 503, or a class such as 5xx"),
        (("tap", "--since", "soon"), "is not a duration"),
        (("tap", "-o", "xml"), "is not valid: expected table, json"),
        (("why", " "), "give the ID of a request"),
    ],
)
def test_what_cannot_be_meant_is_said(arguments: tuple[str, ...], needs: str) -> None:
    result = invoke(*arguments)
    assert result.exit_code == 2
    assert needs in " ".join(result.output.split())
