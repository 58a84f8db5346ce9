"""Nobody notices a new configuration or a new process: not one request fails, whatever client it is."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.system.load import Footprint, needs_proc, under_load
from tests.support.system.programs import (
    QUIET,
    Program,
    Waiting,
    answering,
    gateway_port,
    replace_file,
    running,
    running_control,
)

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600), needs_proc]

RELOADS = 20
WARM = 10
"""Reloads after which everything has been needed once (an even number: the same listeners)."""
FRESH = 2
"""Connections of the load that come and go."""
TAKEOVERS = 3


def configuration(number: int) -> str:
    """Another answer each time, and every other time one listener more."""
    text = answering(8080, f"answer {number}")
    more = '\n  - port: {number: 8081, name: more, protocol: HTTP}\n    hosts: ["*"]\n---'
    return text.replace("\n---", more, 1) if number % 2 else text


def gateway(*flags: str) -> tuple[str, ...]:
    return ("gateway", "--port", "8080=127.0.0.1:0", "--port", "8081=127.0.0.1:0", *QUIET, *flags)


def applied(program: Program) -> int:
    return len(re.findall("configuration applied", program.text))


def change(config: Path, program: Program, numbers: Iterator[int]) -> None:
    """Write one configuration after another, each when the one before is in force."""
    for number in numbers:
        before = applied(program)
        replace_file(config, configuration(number))
        waiting = Waiting()
        while applied(program) == before:
            waiting.pause(program.text[-2000:])


@pytest.mark.parametrize("controlled", [False, True], ids=["from files", "through a control plane"])
def test_reloads(tmp_path: Path, controlled: bool) -> None:
    config = tmp_path / "store/mesh.yaml"
    flags = gateway() if controlled else gateway("--config", str(config))
    with running_control(tmp_path, config=configuration(0)) as plane, running(tmp_path, *flags) as program:
        with under_load(gateway_port(program)) as tally:
            change(config, program, iter(range(1, WARM + 1)))
            before = [Footprint.of(each) for each in (program, plane)]
            change(config, program, iter(range(WARM + 1, WARM + RELOADS + 1)))
            for footprint in before:
                footprint.wait_back(spare=FRESH)
        assert tally.failures == []
        assert tally.statuses == {200}
        assert tally.answered > RELOADS
        assert program.stop() == 0


@pytest.mark.parametrize("controlled", [False, True], ids=["from files", "through a control plane"])
@pytest.mark.sample(1)
def test_takeovers(tmp_path: Path, controlled: bool) -> None:
    flags = gateway() if controlled else gateway("--config", "store")
    with running_control(tmp_path, config=configuration(0)), ExitStack() as stack:
        program = stack.enter_context(running(tmp_path, *flags))
        port = gateway_port(program)
        with under_load(port) as tally:
            for _ in range(TAKEOVERS):
                successor = stack.enter_context(running(tmp_path, *flags, "--takeover"))
                before, program = program, successor
                assert gateway_port(successor) == port
                assert before.wait() == 0, before.text
                successor.wait_for("took over")
        assert tally.failures == []
        assert tally.statuses == {200}
        assert program.stop() == 0
