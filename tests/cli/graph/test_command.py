"""``meshd graph`` and ``meshd top``: what they need to be told."""

from __future__ import annotations

from meshd.cli.top import command, load


def test_every_order_can_be_asked_for() -> None:
    assert tuple(load.ORDERS) == command.ORDERS
