"""Runs meshd's commands in the process of the test."""

from __future__ import annotations

from functools import cache
from typing import Any

from typer.testing import CliRunner, Result

from meshd.cli.commands import build_application

_application = cache(build_application)


def invoke(*arguments: object, **options: Any) -> Result:
    """The result has the output, the exit code, and the exception that ended the command."""
    return CliRunner().invoke(_application(arguments[:1]), [str(each) for each in arguments], **options)
