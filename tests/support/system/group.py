"""``python -P group.py sidecar FLAGS + gateway FLAGS + ...`` runs these commands of meshd in one process."""

from __future__ import annotations

import sys
from functools import partial
from itertools import groupby
from unittest.mock import patch

import trio

from meshd.app.process import runtime
from meshd.app.proxy.group import SidecarGroup, SidecarOutput
from meshd.cli.main import run_command


class Proxies:
    """A ``Program``. ``programs`` has each proxy with the settings of its log."""

    def __init__(self, programs) -> None:
        self._programs = programs

    async def run(self, deps) -> None:
        group = SidecarGroup(deps)
        async with trio.open_nursery() as nursery:
            for number, (program, logging) in enumerate(self._programs):
                nursery.start_soon(self._run_proxy, group, str(number), program, logging)

    async def _run_proxy(self, group, name, program, logging) -> None:
        output = SidecarOutput(logging, partial(print, end="", file=sys.stderr, flush=True))
        if error := await group.run(name, program.run, output):
            raise error

    async def drain(self) -> None:
        async with trio.open_nursery() as nursery:
            for program, _ in self._programs:
                nursery.start_soon(program.drain)

    def reload(self) -> None:
        for program, _ in self._programs:
            program.reload()


def main() -> None:
    programs = []
    commands = [list(words) for is_separator, words in groupby(sys.argv[1:], "+".__eq__) if not is_separator]
    for command in commands:
        with patch("sys.argv", ["meshd", *command]), patch.object(runtime, "run", lambda *run: programs.append(run)):
            try:
                run_command()
            except SystemExit as end:
                if end.code:
                    raise
    runtime.run(Proxies(programs), programs[0][1])


if __name__ == "__main__":
    main()
