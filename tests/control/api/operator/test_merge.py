"""The responses of several control planes become one."""

from __future__ import annotations

from meshd.control.api.operator.merge import merge_nodes, merge_waits
from meshd.protocol.messages.operator import RejectedPart, WaitingProxy, WaitResponse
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


def test_a_change_has_arrived_only_when_it_is_everywhere():
    done, late = WaitResponse("new", True, 2), WaitResponse("new", False, 1, (WaitingProxy("a", "STALE", ""),))
    assert merge_waits([done, done]) == WaitResponse("new", True, 4)
    assert merge_waits([done, late]) == WaitResponse("new", False, 3, late.waiting)
    assert not merge_waits([done, WaitResponse("old", True)]).done
    assert merge_waits([WaitResponse("new", True, errors=("a mistake",)), done]).errors == ("a mistake",)


def test_a_rejection_at_a_proxy_of_another_control_plane_counts():
    rejected = (RejectedPart("shop", "Adapter a/b", "the previous code remains active", fails_wait=True),)
    assert merge_waits([WaitResponse("new", True), WaitResponse("new", True, rejected=rejected)]).rejected == rejected
