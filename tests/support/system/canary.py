"""Runs ``canary_scenario.py`` on a node or an engine."""

from __future__ import annotations

import shlex
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from tests.support.system import canary_scenario


@contextmanager
def canary_release(node, **variables):
    """Keep a release at its middle step under load, and expect its promotion afterwards. Yields the action ``check``."""
    program = ["env", *(f"{name}={value}" for name, value in variables.items()), sys.executable, "-I"]

    def run(*arguments):
        command = shlex.join([*program, canary_scenario.__file__, *arguments])
        done = node.attempt(command, timeout=canary_scenario.MAX_LOAD_TIME)
        assert done.returncode == 0, f"{done.stdout}{done.stderr}\n{node.state()}"

    run("begin")
    with ThreadPoolExecutor(1) as pool:
        load = pool.submit(run, "load")
        try:
            yield lambda *disturbance: run("check", *disturbance)
            run("finish")
        finally:
            run("stop")
    load.result()
