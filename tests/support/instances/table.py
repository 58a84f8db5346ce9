"""What each platform must report after each event, and whether all readers of the inventory agree with that.

Each case is a service with the name of its row, and with a Rollout.
"""

from __future__ import annotations

import json
import re
import time
from typing import Any, NamedTuple

from tests.support.builders.resources import resource

KUBERNETES, DOCKER, PROCESS = PLATFORMS = ("kubernetes", "docker", "process")


class Cell(NamedTuple):
    """Each instance of a service, some time after its event."""

    state: str
    crashes: int = 0
    reason: str = ""
    is_loop: bool = False
    """Whether it crashes again and again. ``crashes`` is then a minimum."""


GOOD, RESTARTED = Cell("serving"), Cell("serving", 1)
ROWS = {
    # The application exits once with the code 3, and is started again.
    "crash": (RESTARTED, RESTARTED, RESTARTED),
    # Only the kubelet restarts it. For a process, this is SIGKILL to the application.
    "oom-kill": (
        Cell("failed", 3, "OOMKilled with exit code 137", is_loop=True),
        Cell("failed", 1, "exited with code 137 (out of memory)"),
        Cell("failed", 1, "exited with code 137"),
    ),
    # A Deployment replaces its pod. Elsewhere, this is `docker stop` or SIGTERM, after which a process is not listed.
    "eviction": (GOOD, Cell("stopped", 0, "it was stopped"), Cell("gone", 0, "no instance runs")),
    "re-creation": (GOOD, GOOD, GOOD),
    # The machine loses its power, together with the control plane.
    "reboot": (GOOD, GOOD, GOOD),
    # A pod has ten minutes for its start.
    "never-ready": (
        Cell("starting", 0, "the readiness probe of the container app fails"),
        Cell("failed", 0, "its health check fails: exit code 1: no database"),
        Cell("failed", 0, "no application listens at"),
    ),
    # The kubelet and the node agent start the sidecar again.
    "killed-sidecar": (GOOD, GOOD, Cell("silent", 0, "has not reported since")),
    # Both instances get SIGKILL, the pods after each start. A process is killed together with its sidecar.
    "two-killed": (
        Cell("failed", 3, "Error with exit code 137", is_loop=True),
        Cell("failed", 1, "exited with code 137"),
        Cell("silent", 0, "has not reported since"),
    ),
}
TABLE = {platform: {case: row[n] for case, row in ROWS.items()} for n, platform in enumerate(PLATFORMS)}
REPLICAS = dict.fromkeys(ROWS, 1) | {"two-killed": 2}
SUMMARIES = {"serving": ("ok", "1 instance works"), "starting": ("warning", "no instance is ready")}


class Outputs(NamedTuple):
    """The JSON of the commands, and of the console's route for the page of one service."""

    rollouts: Any
    check: Any
    status: Any
    describe: Any
    console: Any


def host_of(case, namespace="default"):
    return f"{case}.{namespace}.svc.cluster.local"


def graph_path(host):
    return f"/debug/graph?seconds=60&routes={host}"


def rollouts(namespace="default"):
    return "\n---\n".join(resource("Rollout", case, "{}", namespace=namespace) for case in ROWS)


def disagreements(platform, host, cell, outputs):
    """Return what each reader has said that does not fit the cell."""
    case = host.partition(".")[0]
    count = 0 if cell.state == "gone" else REPLICAS[case]
    is_down = cell.state in ("failed", "silent")
    status = [row | {"reason": row["state_reason"]} for row in outputs.status if _names(case, row["name"])]
    restarts = _restarts(status)

    def lists(rows, count=count):
        is_right = all(row["state"] == cell.state and cell.reason in row.get("reason", "") for row in rows)
        # A reason may repeat the number of restarts.
        is_right &= all(
            {str(row.get("restarts"))} >= set(re.findall(r"(\d+) restart", row.get("reason", ""))) for row in rows
        )
        return is_right and len(rows) == count and _restarts(rows) == (restarts or [0] * count)

    if cell.is_loop:
        # The kubelet counts the last crash only at the next start.
        has_restarts = all(number >= cell.crashes - 1 for number in restarts)
    else:
        # Nobody has restarted an instance that stays down.
        has_restarts = set(restarts) <= {0 if is_down else cell.crashes}
    is_healthy = {row["health"] == "HEALTHY" for row in status} <= {cell.state == "serving"}
    # The map has the workload of a pod until somebody calls its service.
    names = (host, f"{host.split('.')[1]}/{case}")
    summary = sorted(
        {(each["level"], each["text"]) for each in outputs.console.get("summaries", ()) if each["name"] in names}
    )
    events = [each["text"] for each in outputs.console["events"] if each["text"].endswith(" restarted")]
    lines = [line for line in outputs.check if _names(case, json.dumps(line))]
    alarms = [line for line in lines if line["state"] != "ok"]
    incidents = [line for line in alarms if line["part"] == "incidents"]
    rollout = next(row for row in outputs.rollouts if row["name"] == case)
    rows, described = outputs.console["instances"], outputs.describe.get("instances", [])
    results = {
        "status": (lists(status, 0 if cell.state == "stopped" else count) and has_restarts and is_healthy, status),
        "describe": (lists(described), described),
        "console": (lists(rows) and (cell.is_loop or len(events) == sum(restarts)), (rows, events)),
        "summary": (
            summary == [SUMMARIES.get(cell.state, ("error", "no instance works"))] or not (count or summary),
            summary,
        ),
        "incidents": (_has_outage(incidents, cell, count) if is_down else not incidents, incidents),
        "check": (
            cell.reason in json.dumps(lines) and bool(alarms) == (cell.state not in ("serving", "starting")),
            lines,
        ),
        "Rollout": (_fits_rollout(rollout, cell, has_reason=is_down and platform == KUBERNETES), rollout),
    }
    return {reader: output for reader, (agrees, output) in results.items() if not agrees}


def _names(case, text):
    return re.search(rf"\b{case}[-.:]", text) is not None


def _restarts(rows):
    return sorted(row.get("restarts", 0) for row in rows)


def _has_outage(incidents, cell, count):
    text = json.dumps(incidents)
    is_outage = [line["state"] for line in incidents] == ["error"] and "no instance" in text
    return is_outage and text.count(cell.reason) == count and ("crash loop" in text) == cell.is_loop


def _fits_rollout(row, cell, *, has_reason):
    """No event begins a release. Only for pods, a Rollout repeats why its stable version does not run."""
    failing = row.get("failing", "")
    if row.get("stable") is None:
        return cell.state != "serving" and (cell.reason in row["message"] or not has_reason)
    has_release = row.get("canary") is not None
    return not has_release and (cell.reason in failing if has_reason else not failing)


def expect_agreement(platform, cases, run, *, console, namespace="default", timeout=400):
    """Ask a real control plane until all readers agree on each case.

    ``run`` returns the output of a command of meshd, and ``console`` that of a route.
    """
    deadline, waiting = time.monotonic() + timeout, dict.fromkeys(cases)
    while waiting:
        status = json.loads(run("status -o json"))
        for case in list(waiting):
            cell, host = TABLE[platform][case], host_of(case, namespace)
            states = {row["state"] for row in status if _names(case, row["name"])}
            # Each command needs a process, so the others are asked only when they can agree.
            if states <= {cell.state} or time.monotonic() > deadline:
                commands = ("rollout status", "check", "status", f"describe {case} -n {namespace}")
                outputs = (*(run(f"{command} -o json") for command in commands), console(graph_path(host)))
                waiting[case] = disagreements(platform, host, cell, Outputs(*map(json.loads, outputs)))
                if not waiting[case]:
                    del waiting[case]
        assert not waiting or time.monotonic() < deadline + 30, json.dumps(waiting, indent=1)
        time.sleep(5 * bool(waiting))
