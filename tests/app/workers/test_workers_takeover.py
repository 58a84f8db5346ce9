"""A proxy with workers is followed by another one, and not one request fails."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.support.system.load import under_load
from tests.support.system.programs import Program, answering

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(300),
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux shares connections out among processes"),
]

QUIET = ("--admin", "off", "--stats", "off", "--health", "off", "--access-log", "off")


def port_of(program: Program) -> int:
    return int(program.wait_for(r"ready .*0\.0\.0\.0_8080=127\.0\.0\.1:(\d+)")[1])


def take_over(folder: Path, first: Sequence[str], *followers: Sequence[str], lost: int = 0) -> None:
    """Gateways with these flags follow one another at one port, under load.

    Args:
        folder: Of the configuration.
        first: Flags of the first gateway.
        followers: Flags of each one that follows.
        lost: How many connections each change may reset.
    """
    config = folder / "ingress.yaml"
    config.write_text(answering(8080).replace("TEXT", "hello"))
    flags = ("gateway", "--config", str(config), "--port", "8080=127.0.0.1:0", *QUIET)
    programs = [Program(folder, *flags, *first, forked=True)]
    try:
        port = port_of(programs[0])
        with under_load(port) as tally:
            for more in followers:
                programs.append(Program(folder, *flags, "--takeover", *more, forked=True))
                assert port_of(programs[-1]) == port
                assert programs[-2].wait() == 0, programs[-2].text
                assert "took over" in programs[-1].text
        resets = [failure for failure in tally.failures if failure.endswith("Connection reset by peer")]
        assert tally.failures == resets[: lost * len(followers)]
        assert tally.statuses == {200}
        assert programs[-1].stop() == 0
        assert all("Traceback" not in program.text for program in programs)
    finally:
        for program in programs:
            if program.process.poll() is None:
                program.process.kill()
            program.process.wait()


def test_workers_take_over(tmp_path: Path) -> None:
    # From one process to workers, from workers to as many, and to more.
    take_over(tmp_path, (), *(("--workers", workers) for workers in ("2", "2", "3")))
