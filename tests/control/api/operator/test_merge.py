"""The responses of several control planes become one."""

from __future__ import annotations

from meshd.control.api.operator.merge import merge_health, merge_nodes, merge_waits
from meshd.protocol.messages.health import CONTROL, ERROR, OK, PROXIES, TRAFFIC, HealthResponse, Line
from meshd.protocol.messages.operator import WaitingProxy, WaitResponse
from meshd.protocol.messages.proxy import (
    AbsentNode,
    CertificateStatus,
    NodesResponse,
    NodeStatus,
    SilentNode,
    UnhealthyNode,
)


def row(name, status="SYNCED", last_seen=1.0):
    return NodeStatus(name, "shop", "web", "sidecar", "web", "", status, "", "", "", last_seen, 0.0, True, "")


def test_the_connected_control_plane_knows_a_proxy_best():
    before = NodesResponse(
        (row("a", "STALE", 9.0),),
        absent=(AbsentNode("a", "shop", "web", "gone"),),
        unhealthy=(UnhealthyNode("a", "shop", "web", "old news"),),
        silent=(SilentNode(row("b"), 1.0), SilentNode(row("c"), 1.0)),
        certificates=(CertificateStatus("Secret x", "ok", ("a",)),),
    )
    now = NodesResponse((row("a"), row("b")), certificates=(CertificateStatus("Secret x", "ok", ("b",)),))
    expected = NodesResponse(
        now.nodes, silent=before.silent[1:], certificates=(CertificateStatus("Secret x", "ok", ("a", "b")),)
    )
    assert merge_nodes([before, now]) == merge_nodes([now, before]) == expected


def test_a_problem_at_another_control_plane_replaces_the_good_line():
    common, requests = Line(CONTROL, ERROR, "the CA ends", check="ca"), Line(TRAFFIC, ERROR, "they fail")
    own = HealthResponse(0, (common, Line(PROXIES, OK, "all trust it", check="roots"), requests))
    other = HealthResponse(0, (common, Line(PROXIES, ERROR, "1 does not", check="roots"), requests), ("message",))
    merged = merge_health(own, {"b": other})
    assert [line.text for line in merged.lines] == ["the CA ends", "1 does not (at b)", "they fail"]
    assert merged.covered == ("message",)


def test_a_change_has_arrived_only_when_it_is_everywhere():
    done, late = WaitResponse("new", True, 2), WaitResponse("new", False, 1, (WaitingProxy("a", "STALE", ""),))
    assert merge_waits([done, done]) == WaitResponse("new", True, 4)
    assert merge_waits([done, late]) == WaitResponse("new", False, 3, late.waiting)
    assert not merge_waits([done, WaitResponse("old", True)]).done
    assert merge_waits([WaitResponse("new", True, errors=("a mistake",)), done]).errors == ("a mistake",)
