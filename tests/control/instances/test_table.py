"""The table of ``tests/support/instances/table.py`` on virtual time."""

import json
from functools import partial

import pytest

from meshd.cli.proxy_status.rows import instance_rows
from meshd.control.api.operator.roles import Role
from meshd.net.http.client import HttpClient, connect_plain
from meshd.net.timers import Timers
from meshd.protocol.messages.proxy import NodesResponse, read
from meshd.testing.processes import CONSOLE, CONTROL_HOST
from tests.support.instances.platforms import SIMULATIONS
from tests.support.instances.table import (
    KUBERNETES,
    PLATFORMS,
    REPLICAS,
    ROWS,
    TABLE,
    Cell,
    Outputs,
    disagreements,
    graph_path,
    host_of,
)

pytestmark = pytest.mark.slow
each_cell = pytest.mark.parametrize(("name", "case"), [(name, case) for name in PLATFORMS for case in ROWS])


async def ask(mesh, path, question=None):
    client = HttpClient(partial(connect_plain, mesh.network.machine(CONTROL_HOST)), Timers())
    method, body = ("GET", b"") if question is None else ("POST", json.dumps(question).encode())
    _, credential = mesh.control.components.api_context.access.operators.add("reader", Role.VIEWER)
    headers = [("authorization", f"Bearer {credential}")]
    answer = await client.request(method, f"http://{CONSOLE}{path}", headers=headers, body=body, timeout=30.0)
    client.close()
    assert answer.status == 200, answer.body
    return json.loads(answer.body)


async def read_outputs(mesh, case):
    nodes = read(NodesResponse, json.dumps(await ask(mesh, "/debug/nodes")).encode())
    return Outputs(
        rollouts=(await ask(mesh, "/debug/rollouts"))["rollouts"],
        check=(await ask(mesh, "/debug/verdict"))["lines"],
        status=instance_rows(nodes, ()),
        describe=await ask(mesh, "/debug/describe", {"describe": {"name": case}}),
        console=await ask(mesh, graph_path(host_of(case))),
    )


async def expect(mesh, name, case, cell):
    found = disagreements(name, host_of(case), cell, await read_outputs(mesh, case))
    assert not found, json.dumps(found)


async def wait(platform, seconds, *, calls=0):
    for _ in range(seconds // 5):
        await platform.publish()
        for _ in range(calls):
            await platform.mesh.call("caller", f"GET http://{platform.service}:9080/")
        await platform.mesh.sleep(5)


async def play(platform, case, version, *, calls=0):
    """Add the instances of a case, let them serve, and cause its event."""
    instances = [await platform.add(version, is_ready=case != "never-ready") for _ in range(REPLICAS[case])]
    await wait(platform, 30, calls=calls)
    if case != "never-ready":
        for instance in instances:
            await getattr(instance, case.replace("-", "_"))()
    await wait(platform, 70, calls=calls)


def crashes_of(mesh, case):
    return {len(each.crashes) for each in mesh.control.components.api_context.inventory.of(host_of(case))}


@each_cell
async def test_all_readers_agree(mesh, name, case):
    platform, cell = SIMULATIONS[name](mesh, case), TABLE[name][case]
    await platform.start()
    await play(platform, case, "v1")
    await expect(mesh, name, case, cell)
    assert crashes_of(mesh, case) <= {cell.crashes}

    if (name, cell.state) == (KUBERNETES, "starting"):
        await mesh.sleep(600)
        await expect(mesh, name, case, Cell("failed", 0, cell.reason))


@each_cell
@pytest.mark.sample(6)
async def test_only_a_crash_counts_against_a_new_version(mesh, name, case):
    platform, cell = SIMULATIONS[name](mesh, case), TABLE[name][case]
    await platform.start()
    await mesh.service("caller")
    await platform.add("v1")
    await wait(platform, 10)
    await play(platform, case, "v2", calls=15)
    (row,) = (await ask(mesh, "/debug/rollouts"))["rollouts"]
    assert (row["stable"], row.get("cause") == "crashes") == ("v1", cell.crashes > 0), row
    if cell.crashes:
        assert f"exit code {3 if case == 'crash' else 137}" in row["message"]
