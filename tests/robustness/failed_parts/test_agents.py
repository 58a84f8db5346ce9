"""A node agent of an older release talks to only one control plane, so the end of its requests may be no failure."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio

from meshd.control.api.proxy.nodes import NodeAgentApi
from meshd.control.registry.status import absent_agents
from meshd.net.http.headers import Headers
from meshd.protocol.messages.proxy import FORMAT_HEADER


@pytest.mark.parametrize(
    ("headers", "stays", "is_reported"),
    [([], [600], False), ([], [300, 600], False), ([], [300], True), ([(FORMAT_HEADER, b"5")], [600], True)],
    ids=["it returns", "it returns from its second stay", "it dies", "the present release dies"],
)
async def test_an_old_agent_returns_to_its_first_control_plane(headers, stays, is_reported, autojump_clock) -> None:
    authority = SimpleNamespace(
        trust_domain="cluster.local",
        bans=SimpleNamespace(check=lambda *_, **__: None),
        federated_trust=SimpleNamespace(tokens=()),
        version_for=lambda _: "1",
    )
    api = NodeAgentApi(
        authority, SimpleNamespace(jwks=""), None, identities=tuple, changed=trio.Event, wall_clock=trio.current_time
    )
    caller = SimpleNamespace(spiffe=SimpleNamespace(node="m"), certificate_expiry=1e9, peer=SimpleNamespace(host="h"))
    for stay in stays:
        for _ in range(stay // 10):
            await api.entries(SimpleNamespace(caller=caller, headers=Headers.of(headers)))
            await trio.sleep(10)
        await trio.sleep(60)
    assert bool(list(absent_agents(api.rows(), trio.current_time()))) is is_reported
