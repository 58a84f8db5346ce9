"""Gateways in processes of their own that respond with a fixed text."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from tests.support.servers.envoy import envoy_path
from tests.support.system.load import under_load
from tests.support.system.programs import QUIET, Program, answering, gateway_port, running_gateway


def envoy_gateway(home: Path, *flags: str) -> AbstractContextManager[tuple[Program, str, str]]:
    return running_gateway(home, "--envoy", envoy_path(), "--workers", "2", *flags)


ONLY_HEALTH = ("--admin", "off", "--stats", "off")


def gateway_arguments(tmp_path: Path, text: str) -> tuple[str, ...]:
    config = tmp_path / f"{text}.yaml"
    config.write_text(answering(8080, text))
    return ("gateway", "--config", str(config), "--port", "8080=127.0.0.1:0", "--health", "127.0.0.1:0", *ONLY_HEALTH)


def addresses_of(program: Program) -> tuple[str, str]:
    """Traffic and health."""
    return (
        program.wait_for(r"ready .*listeners=0\.0\.0\.0_8080=(\S+)")[1],
        program.wait_for(r"ready .*health=(\S+)")[1],
    )


def take_over(folder: Path, first: Sequence[str], *followers: Sequence[str], lost: int = 0) -> None:
    """Gateways with these flags follow one another at one port, under load.

    Args:
        folder: Of the configuration.
        first: Flags of the first gateway.
        followers: Flags of each one that follows.
        lost: How many connections each change may reset.
    """
    config = folder / "ingress.yaml"
    config.write_text(answering(8080, "hello"))
    flags = ("gateway", "--config", str(config), "--port", "8080=127.0.0.1:0", *QUIET)
    programs = [Program(folder, *flags, *first, forked=True)]
    try:
        port = gateway_port(programs[0])
        with under_load(port) as tally:
            for more in followers:
                programs.append(Program(folder, *flags, "--takeover", *more, forked=True))
                assert gateway_port(programs[-1]) == port
                assert programs[-2].wait() == 0, programs[-2].text
                assert "took over" in programs[-1].text
        resets = [failure for failure in tally.failures if failure.endswith("Connection reset by peer")]
        assert tally.failures == resets[: lost * len(followers)]
        assert tally.statuses == {200}
        assert programs[-1].stop() == 0
        assert all("Traceback" not in program.text for program in programs)
    finally:
        for program in programs:
            program.kill()
