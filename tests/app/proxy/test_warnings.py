"""A sidecar says who gets to its application besides the mesh."""

from __future__ import annotations

import logging

import pytest

from meshd.testing import Mesh
from tests.support.builders.resources import resource


def reported(caplog: pytest.LogCaptureFixture) -> list[str]:
    messages = [record.getMessage() for record in caplog.records]
    caplog.clear()
    return [text for text in messages if "without being part of the mesh" in text or "from its own machine" in text]


@pytest.mark.slow
async def test_a_sidecar_says_whether_other_machines_get_in(mesh: Mesh, caplog: pytest.LogCaptureFixture) -> None:
    async def set_mode(mode: str) -> None:
        mesh.put(resource("PeerAuthentication", "default", {"mtls": {"mode": mode}}), "mtls.yaml")
        await mesh.settled()

    caplog.set_level(logging.INFO)
    await mesh.service("reviews")
    (line,) = reported(caplog)
    assert line.startswith("port 9080 accepts plaintext only from its own machine")
    await set_mode("PERMISSIVE")
    (line,) = reported(caplog)
    assert line.startswith("every client that can connect to port 15006 of this machine can use 127.0.0.1:9080, ")
    await set_mode("STRICT")
    await mesh.service("ratings")
    assert reported(caplog) == []
    await mesh.delete("mtls.yaml")
    assert len(reported(caplog)) == 2
