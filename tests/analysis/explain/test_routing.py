"""Explanations know that a connection made to one server is no way into another."""

from __future__ import annotations

import attrs

from meshd.analysis.explain.decision import Verdict
from meshd.analysis.explain.request import Call, RequestOptions
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.route import DirectResponse
from tests.support.builders.compiled import decide
from tests.support.builders.snapshots import HTTPS_LISTENER, assemble, route, table


def test_the_reason_is_told():
    snapshot = assemble(
        (HTTPS_LISTENER,), (table(route(DirectResponse(200, "in")), name="t"),), (), {"c": ["10.0.0.1:1"]}
    )
    call = Call.of("GET", "https://admin.example.com/", RequestOptions(sni="www.example.com"))
    decision = decide(snapshot, Direction.GATEWAY, attrs.evolve(call))
    assert (decision.verdict, decision.status) == (Verdict.NO_ROUTE, 421)
    assert "belongs to locked" in decision.reason
