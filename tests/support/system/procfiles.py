"""Projects that run with a real ``meshd up``."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.system.programs import Program, running

UP = ("up", "--port", "127.0.0.1:0")


def write_procfile(project: Path, **commands: str) -> None:
    project.mkdir(exist_ok=True)
    (project / "Procfile").write_text("".join(f"{name}: {command}\n" for name, command in commands.items()))


@contextmanager
def running_up(project: Path, *flags: str) -> Iterator[Program]:
    # A fork would not inherit the signals that the test ignores.
    with running(project, *UP, *flags, python=("-P",)) as up:
        try:
            yield up
        finally:
            print(up.text)  # noqa: T201 - pytest shows it when the test fails
            if up.process.poll() is None:
                up.stop()
