"""What a request costs when two workers share a gateway's port, against one.

Every worker has as many connections, so that each does the same work; all share
one processor, which costs two of them some changes from one to the other.
"""

from __future__ import annotations

import subprocess
import sys
from functools import partial

from benchmarks.figures import Figure, Goal, ratio, table
from benchmarks.lab import Lab, free_port
from benchmarks.load import Door, wrk
from benchmarks.pki import Pki
from benchmarks.targets import LISTENERS, backend, fill, meshd

CONNECTIONS = 32
COST = Goal(1.10, 1.05, least=True)


def cost(lab: Lab) -> list[Figure]:
    """CPU per request of two workers, over that of one."""
    told = subprocess.run([sys.executable, "-m", "meshd", "gateway", "--help"], check=True, capture_output=True)
    if b"--workers" not in told.stdout:
        lab.say("# workers: skipped, this meshd has none")
        return []
    Pki(lab.folder).issue("gateway")
    port = backend(lab)
    doors = {}
    for name, count in (("one", 1), ("two", 2)):
        ports = {listener: free_port() for listener in LISTENERS}
        config = fill("meshd.yaml", lab.folder, {"BACKEND": port})
        bound = [f"--port={number}=127.0.0.1:{ports[listener]}" for listener, number in LISTENERS.items()]
        state = f"--state={lab.folder / name}"
        command = meshd("gateway", "--config", config, "--workers", count, state, *bound)
        pid = lab.start(name, command, *ports.values())
        doors[name] = Door(f"http://127.0.0.1:{ports['http']}/", (pid,), options=(f"-c{CONNECTIONS * count}",))
    samples = lab.interleaved(
        doors, partial(wrk, connections=CONNECTIONS, seconds=lab.terms.seconds, script="varied.lua")
    )
    lab.say(table(f"one worker and two, {CONNECTIONS} connections each, changing headers", samples))
    share = ratio(samples, "one", "two")
    assert share is not None
    return [Figure("CPU per request, two workers", share, "x one worker's", COST)]
