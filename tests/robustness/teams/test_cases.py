"""One team's mistake in a running mesh: ``meshd check`` names it, and the other team's changes still arrive."""

import pytest
import trio

from meshd.net.address import Address
from meshd.protocol.snapshot import encoder
from tests.robustness.failed_parts.mesh import open_failing_mesh
from tests.robustness.teams.team_b import DENY, TEAM_B, errors, statuses
from tests.support.builders.resources import gateway, http_gateway, resource

pytestmark = pytest.mark.slow

OWN_PORT = http_gateway("a", port=8081, namespace="team-a")
SECRET_NAME = gateway(
    r'{port: {number: 443, name: a, protocol: HTTPS}, hosts: [a.test], tls: {mode: SIMPLE, credentialName: "a\n"}}',
    "a",
    "team-a",
)


def page(name, size, paths):
    """A part of team b's host."""
    matches = [{"uri": {"prefix": f"/{name}/{each}/"}} for each in range(paths)]
    rule = {"match": matches, "directResponse": {"status": 200, "body": {"string": "x" * size}}}
    spec = {"hosts": ["b.test"], "gateways": ["default/shared"], "http": [rule]}
    return resource("VirtualService", name, spec, namespace="team-a")


@pytest.mark.parametrize(
    ("team_a", "error"),
    [
        (OWN_PORT, "Gateway team-a/a: not applied, so its traffic is refused: cannot listen on :8081"),
        (SECRET_NAME, r"Gateway team-a/a: a name or path cannot contain the control character \n"),
        (page("a", 500_000, 35), "VirtualService team-a/a: each match and host gets a copy of its rule"),
        (page("a", 10_000, 8) + page("c", 10_000, 4), "VirtualService team-a/a: host b.test refuses traffic"),
    ],
    ids=["port", "name", "size", "sum"],
)
async def test_only_the_mistake_fails(tmp_path, autojump_clock, monkeypatch, team_a, error):
    monkeypatch.setattr(encoder, "MAX_LEAF_SIZE", 100_000)
    async with open_failing_mesh(tmp_path) as mesh:
        mesh.documents = TEAM_B
        control, _, edge = await mesh.control("a"), await mesh.sidecar("web"), await mesh.gateway("edge")
        other = mesh.machines.network.machine(edge.ip).listen(Address("", 8081))
        control.put(TEAM_B + team_a + DENY)
        for step in (trio.lowlevel.checkpoint, edge.proxy.restart):
            await step()
            await trio.sleep(10)
            assert await statuses(edge, "/", "/closed") == [200, 403]
            assert error in await errors(control)
        if team_a is OWN_PORT:
            other.close()
            await trio.sleep(3)
            assert await statuses(edge, "/closed", port=8081) == [403]
        else:
            control.put(TEAM_B)
        await trio.sleep(10)
        assert await errors(control) == ""
