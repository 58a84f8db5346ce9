"""One running demo for all tests that look at it or change its store."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path
from urllib.error import HTTPError

import pytest

from tests.features.up.demo.visitor import Browser, Demo, processes_in
from tests.support.system.programs import Waiting, running


@pytest.fixture(scope="package")
def demo(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Demo]:
    """After SIGINT it ends, and leaves neither processes nor files."""
    with running(tmp_path_factory.mktemp("demo"), "demo", "--visits", "0", "--port", "127.0.0.1:0") as program:
        directory = Path(program.wait_for(r"processes in (\S+) \.\.\.")[1])
        program.wait_for("Ctrl-C stops the demo")
        yield Demo(program, directory)
        assert processes_in(directory)
        program.signal(signal.SIGINT)
        assert program.wait() == 0
        assert "Traceback" not in program.text
        assert processes_in(directory) == []
        assert not directory.exists()


@pytest.fixture
def url(demo: Demo) -> str:
    return demo.program.wait_for(r"http://127\.0\.0\.1:\d+/productpage")[0]


@pytest.fixture
def store(demo: Demo, url: str) -> Iterator[Path]:
    """The store, with what a test put into it taken out afterwards."""
    directory = demo.directory / "store"
    before = set(directory.iterdir())
    yield directory
    added = set(directory.iterdir()) - before
    for path in added:
        path.unlink()
    if added:
        wait_unrestricted(url)


def wait_unrestricted(url: str) -> None:
    """The next test must not meet a limit or a denial of this one."""
    waiting = Waiting()
    while True:
        try:
            return Browser(url).until(lambda page: page.reviews != "none" and page.stars != "unavailable")
        except HTTPError as error:
            error.close()
            waiting.pause(str(error))
