"""A canary release that continues while meshd is upgraded and rolled back. It runs on the machine of a test.

The service ``reviews`` runs as v1, v2 and v3, and names its version in each response. v1 is stable, v2 is rolled back,
and v3 stays at the second of three steps. The argument is one of ``ACTIONS``, and these variables describe the machine:

- ``MESHD``: the command line of meshd
- ``APPLY``: a shell command that applies the resource on its standard input
- ``NAMESPACE`` and ``URL``: those of the service
"""

import http.client
import json
import math
import os
import re
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path
from urllib.parse import urlsplit

STEPS = [10, 15, 50]
PERCENT = STEPS[1]
WINDOW = 150
"""The number of consecutive responses in which the share is checked."""
MAX_CANARY_RESPONSES = (WINDOW * PERCENT + 5 * math.sqrt(WINDOW * PERCENT * (100 - PERCENT))) / 100
PAUSE = 0.1
PATIENCE = 600
MAX_LOAD_TIME = 1800
NO_RESPONSE = "no response"

RESPONSES, CHECKED, STATE, STOP = (Path(f"canary.{each}") for each in ("responses", "checked", "state", "stop"))


def rollout(arguments):
    command = f"{os.environ['MESHD']} rollout {arguments} reviews --namespace {os.environ['NAMESPACE']} -o json"
    return subprocess.run(command, shell=True, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)


def until(arguments, pattern="", *, requests=0):
    """Repeat a command until the Rollout's message matches, and return its row. Send requests after each attempt."""
    deadline = time.monotonic() + PATIENCE
    while True:
        done = rollout(arguments)
        if done.returncode == 0:
            row = json.loads(done.stdout)
            if re.search(pattern, row["message"]):
                return row
        assert time.monotonic() < deadline, f"{arguments}: no {pattern!r} in {done.stdout}{done.stderr}"
        for _ in range(requests):
            request()
        time.sleep(3)


def apply(step_duration, steps):
    # On a busy machine, latency says nothing about a version.
    spec = {"stable": "v1", "steps": steps, "stepDuration": step_duration, "maxLatencyFactor": 1000}
    metadata = {"name": "reviews", "namespace": os.environ["NAMESPACE"]}
    resource = {"apiVersion": "meshd.dev/v1", "kind": "Rollout", "metadata": metadata, "spec": spec}
    subprocess.run(os.environ["APPLY"], shell=True, input=json.dumps(resource), text=True, check=True)


def request():
    """The version that has responded, or else the problem."""
    host = urlsplit(os.environ["URL"]).netloc
    connection = http.client.HTTPConnection("127.0.0.1" if host.endswith(".localhost") else host, timeout=300)
    try:
        connection.request("GET", "/", headers={"host": host})
        response = connection.getresponse()
        body = response.read().decode()
    except (OSError, http.client.HTTPException):
        return NO_RESPONSE
    finally:
        connection.close()
    version = re.search(r"\bv[123]\b", body)
    return version[0] if version and response.status == 200 else f"{response.status} {body!r}"


def state_of(row):
    """The start of the step shows that no other step or release has come in between."""
    inactive = [[each["version"], each["failed"]] for each in row["inactive"]]
    return [row["phase"], row["stable"], row["canary"], row["since"], inactive]


def new_responses(count):
    """Wait for this number of further responses. Return all since the last call."""
    wanted, deadline = len(RESPONSES.read_text().splitlines()) + count, time.monotonic() + PATIENCE
    while len(responses := RESPONSES.read_text().splitlines()) < wanted:
        assert time.monotonic() < deadline, "the load has stopped"
        time.sleep(1)
    start = int(CHECKED.read_text())
    CHECKED.write_text(str(len(responses)))
    sys.stderr.write(f"responses: {dict(Counter(responses[start:]))}\n")
    return responses[start:]


def begin():
    """Roll v2 back, and bring v3 to its second step."""
    # The last step needs many more requests than the others, so the release cannot pass it by accident.
    apply("1s", STEPS[:2])
    for command in ("retry --version v3", "retry --version v2", "abort --version v2", "retry --version v3"):
        until(command)
    until("status", f"v3 gets {PERCENT}%", requests=50)
    apply("1h", STEPS)
    STATE.write_text(json.dumps(state_of(until("status", "step 2 of 3"))))
    RESPONSES.touch()
    CHECKED.write_text("0")


def load():
    """Send at most ten requests a second until ``stop``."""
    deadline = time.monotonic() + MAX_LOAD_TIME
    with RESPONSES.open("a", buffering=1) as file:
        while not STOP.exists() and time.monotonic() < deadline:
            file.write(f"{request()}\n")
            time.sleep(PAUSE)


def check(disturbance=""):
    """Since the last check, the release has kept its step and shares, and no request has failed.

    After ``gateway-replaced``, connections may have failed. After ``instance-stopped``, the shares have followed the
    capacity for a while. After ``sidecars-replaced``, only the latest responses count.
    """
    row = until("status")
    assert state_of(row) == json.loads(STATE.read_text()), row
    responses = new_responses(WINDOW)
    if disturbance == "sidecars-replaced":
        responses = new_responses(WINDOW)
    if disturbance == "gateway-replaced":
        responses = [each for each in responses if each != NO_RESPONSE]
    assert set(responses) == {"v1", "v3"}, Counter(responses)
    if disturbance == "instance-stopped":
        responses = responses[-WINDOW:]
    counts = [responses[start : start + WINDOW].count("v3") for start in range(len(responses) - WINDOW + 1)]
    assert 0 < min(counts) <= max(counts) <= MAX_CANARY_RESPONSES, " ".join(responses)
    # The reports of the callers arrive.
    row = until("status", r"requests failed")
    assert (state_of(row), row["percent"]) == (json.loads(STATE.read_text()), PERCENT), row


def finish():
    """Let the release continue until its verdict."""
    apply("1s", STEPS)
    row = until("status", "promoted|rolled back")
    assert (row["phase"], row["stable"], row["cause"]) == ("promoted", "v3", "passed"), row
    assert set(new_responses(50)) == {"v1", "v3"}
    assert set(new_responses(50)) == {"v3"}


ACTIONS = {"begin": begin, "load": load, "check": check, "finish": finish, "stop": STOP.touch}

if __name__ == "__main__":
    ACTIONS[sys.argv[1]](*sys.argv[2:])
