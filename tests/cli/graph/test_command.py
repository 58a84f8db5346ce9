"""``meshd graph`` and ``meshd top``: what they need to be told."""

from __future__ import annotations

import pytest

from meshd.cli.top import command, load
from tests.support.system.commands import invoke


def test_every_order_can_be_asked_for() -> None:
    assert tuple(load.ORDERS) == command.ORDERS


@pytest.mark.parametrize(
    ("arguments", "needs"),
    [
        (("graph", "--since", "2h"), "remembers one hour"),
        (("graph", "-o", "svg"), "is not valid: expected table, json, yaml, dot, mermaid"),
        (("graph", "--console", ":1", "--control", "https://h"), "not both"),
        (("top", "--sort", "name"), "is not valid: expected rate, errors, time"),
        (("top", "--since", "0"), "remembers one hour"),
    ],
)
def test_what_cannot_be_meant_is_said(arguments: tuple[str, ...], needs: str) -> None:
    result = invoke(*arguments)
    assert result.exit_code == 2
    assert needs in " ".join(result.output.replace("│", " ").split())
