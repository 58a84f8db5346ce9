"""The streams that Envoy keeps after a change of policies are reported only while they can exist."""

from __future__ import annotations

import pytest

from meshd.app.envoy.old_streams import OldStreams
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.envoy.runtime.binary import DRAIN_TIME
from tests.support.builders.documents import documents
from tests.support.builders.resources import http_gateway, ingress_policy
from tests.support.mesh.proxies import GATEWAY

LIST = ingress_policy("AccessList", "p", "entries: [192.0.2.1]")


@pytest.mark.parametrize(
    ("before", "after", "was_idle", "now", "is_reported"),
    [
        ("", LIST, False, 6, True),
        ("", LIST, False, 4, False),
        ("", LIST, True, 6, False),
        ("", LIST, False, DRAIN_TIME + 1, False),
        (LIST, LIST, False, 6, False),
        (LIST, "", False, 6, False),
    ],
    ids=["busy", "within the drain time", "idle", "closed", "unchanged", "removed"],
)
def test_the_report(before, after, was_idle, now, is_reported):
    streams = OldStreams()
    for text in (before, after):
        streams.adopt(compile_snapshot(Mesh.of(documents(http_gateway("door") + text)), GATEWAY), 0, 5)
    streams.observe(1, is_idle=was_idle)
    streams.observe(now, is_idle=False)
    assert bool(list(streams.differences())) == is_reported
