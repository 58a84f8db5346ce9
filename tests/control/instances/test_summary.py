"""``proxy-status``, ``describe`` and the console get the same words about instances."""

import json

import pytest

from meshd.cli.proxy_status.rows import instance_rows
from meshd.control.instances.instance import State
from meshd.control.instances.summary import instance_statuses, summarize
from meshd.protocol.messages.proxy import NodesResponse
from meshd.testing import Mesh
from tests.control.health.incidents.cluster import DB, NO_IMAGE, Cluster
from tests.support.builders.instances import instance

STOCK = "stock.default.svc.cluster.local"


@pytest.mark.parametrize(
    ("states", "level", "text"),
    [
        ("serving", "ok", "1 instance works"),
        ("serving running", "ok", "2 instances work"),
        ("serving starting stopped", "ok", "1 of 3 instances works"),
        ("serving serving failed", "warning", "2 of 3 instances work"),
        ("serving unknown", "warning", "1 of 2 instances works"),
        ("unknown failed", "warning", "state unknown"),
        ("starting stopped", "warning", "no instance is ready"),
        ("starting failed", "error", "no instance works"),
        ("silent silent", "error", "no instance works"),
        ("", "error", "no instance works"),
    ],
)
def test_the_summary_of_a_service(states, level, text):
    summary = summarize("web", [instance(state=State(state)) for state in states.split()])
    assert (summary.level, summary.text) == (level, text)


def test_a_crash_loop_is_a_problem_while_it_runs_and_a_standby_is_none():
    assert summarize("web", [instance(is_in_crash_loop=True)]).level == "warning"
    assert summarize("web", [instance(), instance(state=State.FAILED, may_be_standby=True)]).level == "ok"


async def test_a_pod_whose_proxy_has_never_started(mock_clock):
    db = Cluster(mock_clock)
    db.set_pods(db.pod(state=NO_IMAGE))
    expected = ("failed", "ImagePullBackOff in the container app")
    (node,) = db.activity.without_proxies(())
    assert [(each.name, each.text) for each in db.activity.summaries([node])] == [(DB, "no instance works")]
    assert [(row.state, row.reason, row.unmeasured) for row in db.activity.rows_of(DB)] == [(*expected, True)]
    (row,) = instance_rows(NodesResponse((), instances=instance_statuses(db.inventory.all())), ["db"])
    assert (row["name"], row["status"], row["health"]) == ("db-1.default", "NONE", "UNHEALTHY")
    assert (row["state"], row["state_reason"]) == expected
    assert [each.names for each in instance_statuses(db.inventory.all())] == [("db", "db-1")]


@pytest.mark.slow
async def test_killed_sidecars(mesh: Mesh):
    stock = await mesh.service("stock", v1=200, v2=200)
    await mesh.gateway()
    api, context = mesh.control.components.api, mesh.control.components.api_context

    async def describe(name):
        body = json.dumps({"describe": {"name": name}}).encode()
        return json.loads(await context.explainer().answer(body, api.list_nodes))

    async def answers():
        graph, description = json.loads((await api.graph.show(f"routes={STOCK}")).body), await describe("stock")
        states = sorted((row["state"], row.get("reason", "")) for row in graph["instances"])
        assert sorted((row["state"], row["reason"]) for row in description["instances"]) == states
        assert (
            sorted((row["state"], row["state_reason"]) for row in instance_rows(await api.list_nodes(), ["stock"]))
            == states
        )
        (summary,) = [each for each in graph["summaries"] if each["name"] == STOCK]
        assert (summary["text"] in description["surprises"]) == (summary["level"] != "ok")
        return summary["text"], [state for state, _ in states]

    await mesh.sleep(40)
    assert await answers() == ("2 instances work", ["serving", "serving"])
    assert [row["version"] for row in (await describe("default/stock-v2"))["instances"]] == ["v2"]
    assert [row["state"] for row in (await describe("istio-ingressgateway"))["instances"]] == ["serving"]
    await stock.workloads[0].sidecar.kill()
    await mesh.sleep(2)
    assert await answers() == ("1 of 2 instances works", ["serving", "unknown"])
    await stock.workloads[1].sidecar.kill()
    await mesh.sleep(60)
    assert await answers() == ("no instance works", ["silent", "silent"])
