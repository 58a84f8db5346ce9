"""``meshd graph`` and ``meshd top``: what they need to be told."""

from __future__ import annotations

from meshd.cli.graph.command import print_notes
from meshd.cli.top import command, load
from meshd.protocol.messages.operator import GraphResponse


def test_every_order_can_be_asked_for() -> None:
    assert tuple(load.ORDERS) == command.ORDERS


def test_an_empty_graph_says_which_calls_are_missing(capsys):
    print_notes(GraphResponse(0.0, 60.0, gaps=("the control plane two does not respond",)), ())
    assert "two does not respond" in capsys.readouterr().err
