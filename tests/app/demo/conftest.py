"""One running demo for all tests that look at it or change its store."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path

import attrs
import pytest

from tests.support.system.programs import Program, running


@attrs.frozen
class Demo:
    """A running demo, and the directory of its processes."""

    program: Program
    directory: Path


def left_of(directory: Path) -> list[str]:
    """Command lines of processes that name a directory."""
    found = []
    for process in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            command = process.read_text().replace("\0", " ")
        except OSError:
            continue
        if str(directory) in command:
            found.append(command)
    return found


@pytest.fixture(scope="package")
def demo(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Demo]:
    """After SIGINT it ends, and leaves neither processes nor files."""
    with running(tmp_path_factory.mktemp("demo"), "demo", "--visits", "0", "--port", "127.0.0.1:0") as program:
        directory = Path(program.wait_for(r"processes in (\S+) \.\.\.")[1])
        program.wait_for("Ctrl-C ends the demo")
        yield Demo(program, directory)
        assert left_of(directory)
        program.signal(signal.SIGINT)
        assert program.wait() == 0
        assert "Traceback" not in program.text
        assert left_of(directory) == []
        assert not directory.exists()


@pytest.fixture
def url(demo: Demo) -> str:
    return demo.program.wait_for(r"http://127\.0\.0\.1:\d+/productpage")[0]


@pytest.fixture
def store(demo: Demo) -> Iterator[Path]:
    """The store, with what a test put into it taken out afterwards."""
    directory = demo.directory / "store"
    before = set(directory.iterdir())
    yield directory
    for path in set(directory.iterdir()) - before:
        path.unlink()
