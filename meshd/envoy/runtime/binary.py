"""Finds the Envoy program of ``--envoy``, and builds its command line."""

from __future__ import annotations

import os
import re
import shutil
import subprocess

import attrs

from meshd.errors import StartError
from meshd.internals.switch import without_settings

MIN_ENVOY_VERSION = (1, 40)
"""The oldest supported release. meshd is tested with it, and older ones do not know some settings."""
VERSION_TIMEOUT = 10.0
"""Seconds for an Envoy to print its version."""
DRAIN_TIME = 590
"""Seconds for which connections may stay with a changed filter chain.

It is a little below Envoy's default of ten minutes, because a drain can begin some seconds after its cause.
"""
FLUSH_INTERVAL_MS = 1000
"""Milliseconds between writes of the access log.

Envoy's default of 10 s is too long for users who watch it.
"""
ENVOY_LEVELS = {"debug": "info", "info": "warning", "warning": "warning", "error": "warning", "critical": "warning"}
"""Envoy's log levels for those of meshd.

Its warnings are always needed, because they have the reasons of rejected configurations.
"""


@attrs.frozen
class EnvoyProgram:
    """An Envoy program."""

    path: str
    version: str


def find(named: str) -> EnvoyProgram:
    """Find the program of ``--envoy``.

    Args:
        named: Its path, or its name on PATH.

    Raises:
        StartError: it does not exist, is not an Envoy, or is too old.
    """
    path = shutil.which(named)
    if path is None:
        where = "is not an executable file" if "/" in named else "is not on PATH"
        raise StartError(f"--envoy {named}: it {where}; install Envoy (https://www.envoyproxy.io), or give its path")
    try:
        result = subprocess.run(  # noqa: S603 - what the user has named
            [path, "--version"],
            capture_output=True,
            text=True,
            timeout=VERSION_TIMEOUT,
            check=False,
            env=without_settings(os.environ),
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise StartError(f"--envoy {path}: it does not print its version: {error}") from error
    match = re.search(r"version: [^/\s]*/((\d+)\.(\d+)[^/\s]*)/", result.stdout)
    oldest = ".".join(map(str, MIN_ENVOY_VERSION))
    if match is None:
        raise StartError(f"--envoy {path}: this is not Envoy; pass the path of Envoy {oldest} or newer")
    if (int(match[2]), int(match[3])) < MIN_ENVOY_VERSION:
        raise StartError(f"--envoy {path}: this is Envoy {match[1]}, and meshd needs {oldest} or newer")
    return EnvoyProgram(path, match[1])


def command(program: EnvoyProgram, bootstrap: str, *, workers: int, level: str) -> list[str]:
    """The command line that starts it.

    Args:
        program: The Envoy.
        bootstrap: The path of the bootstrap file.
        workers: Number of worker threads.
        level: meshd's log level.
    """
    return [
        program.path,
        *("-c", bootstrap),
        *("--concurrency", str(workers)),
        "--disable-hot-restart",
        # Otherwise Envoy would run a filter of a patch without a misspelt field, such as its rules.
        "--reject-unknown-dynamic-fields",
        # Most Lua filters use a deprecated field, and Envoy would warn at each change.
        "--skip-deprecated-logs",
        # During a drain, Envoy closes connections with the next response, and not only with some random later one.
        *("--drain-strategy", "immediate"),
        *("--drain-time-s", str(DRAIN_TIME)),
        *("--file-flush-interval-msec", str(FLUSH_INTERVAL_MS)),
        *("-l", ENVOY_LEVELS[level]),
        *("--log-format", "%l %n %v"),
        "--log-format-escaped",
    ]
