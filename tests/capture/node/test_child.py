"""Whatever happens in the child process for one pod, the node continues with the others."""

from __future__ import annotations

import os
import signal
import subprocess
from functools import partial

import pytest

from meshd.capture.node.child import CHILD_TIMEOUT, MAX_EXTRA_MEMORY, Child, ChildResult
from meshd.capture.node.daemon import MAX_NEW_CHILDREN, SLOW_POD_TIME, EventQueue, NodeCapture
from meshd.capture.node.schedule import Outcome
from meshd.errors import ConfigError
from tests.support.system.programs import until

# The threads of other tests do not matter to these children.
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")]


def refuse():
    raise ConfigError("a\nb\ud800" + "c" * 100_000)


@pytest.mark.parametrize(
    ("function", "text"),
    [
        (refuse, "a?b?ccc"),
        (lambda: int("1" * 5000), "ValueError"),
        (lambda: bytearray(2 * MAX_EXTRA_MEMORY), "MemoryError"),
        (lambda: os.kill(os.getpid(), signal.SIGKILL), "the child process was killed by signal 9"),
    ],
)
def test_a_failure_becomes_a_result(function, text):
    child = Child.start(function, 0)
    result = until(lambda: child.poll(0))
    assert (result.failed, result.text[: len(text)], child.has_ended) == (True, text, True)


def test_a_child_that_hangs_ends_with_its_programs():
    reader, writer = os.pipe()
    child = Child.start(partial(subprocess.call, ["sh", "-c", "echo; sleep 1000"], stdout=writer), 0)
    os.close(writer)
    with os.fdopen(reader, "rb") as output:
        output.readline()
        assert child.poll(CHILD_TIMEOUT - 1) is None
        assert child.poll(CHILD_TIMEOUT) == ChildResult("the child process did not finish within 30 s", failed=True)
        assert output.read() == b""
    until(lambda: child.poll(CHILD_TIMEOUT) is None and child.has_ended)


def test_bad_pods_get_one_event_each_and_the_others_their_rules(tmp_path):
    def serve(pod, _process):
        if pod != "web":
            signal.pause()
        (tmp_path / "rules").touch()
        return Outcome.INSTALLED

    def create_event(pod, reason):
        with (tmp_path / "events").open("a") as events:
            events.write(f"{pod}: {reason}\n")
        return ""

    bad = [f"bad-{number}" for number in range(MAX_NEW_CHILDREN)]
    capture = NodeCapture(serve, EventQueue(create_event))
    for pod in (*bad, "web"):
        capture.pods.add(pod, "7")
    capture.poll(0)
    until(lambda: capture.poll(SLOW_POD_TIME) or ("web", "7") not in capture.pods.due(SLOW_POD_TIME))
    assert (tmp_path / "rules").exists()

    # The pods fail, get another attempt, and fail again.
    for now in (CHILD_TIMEOUT, 2 * CHILD_TIMEOUT, 3 * CHILD_TIMEOUT):
        capture.poll(now)
        if now != 2 * CHILD_TIMEOUT:
            until(lambda now=now: capture.poll(now) or not (capture._children or capture.events._running))
    assert sorted((tmp_path / "events").read_text().splitlines()) == [
        f"{pod}: the child process did not finish within 30 s" for pod in bad
    ]
