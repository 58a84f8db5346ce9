"""Log lines: one an event, nothing can break out of its line."""

from __future__ import annotations

import io
import json
import logging
from collections.abc import Iterator

import pytest

from meshd.app.process import logs
from meshd.app.settings import Logging


@pytest.fixture(autouse=True)
def restored() -> Iterator[None]:
    root, ours = logging.getLogger(), logging.getLogger("meshd")
    handlers, level, our_level = root.handlers[:], root.level, ours.level
    yield
    root.handlers[:] = handlers
    root.setLevel(level)
    ours.setLevel(our_level)


def logged(format: str, message: str, level: str = "info", **extra: object) -> str:
    stream = io.StringIO()
    logs.set_up(Logging(format=format, level=level), stream)
    logging.getLogger("meshd.test").info(message, extra=extra)
    return stream.getvalue()


def test_text() -> None:
    line = logged("text", "listening", address="127.0.0.1:1", why="two words", none="")
    assert line.endswith(' INFO listening address=127.0.0.1:1 why="two words" none=""\n')


def test_text_stays_on_its_line() -> None:
    line = logged("text", "name\nfake line \x1b[2J", host="a\r\nb")
    assert line.count("\n") == 1
    assert "\x1b" not in line


def test_json() -> None:
    entry = json.loads(logged("json", "listening", address="x", message_id=7, time="not ours"))
    assert entry["message"] == "listening"
    assert entry["address"] == "x"
    assert entry["message_id"] == 7
    assert entry["level"] == "info"
    assert entry["time"] != "not ours"


def test_level() -> None:
    assert logged("text", "hidden", level="warning") == ""


def test_every_line_has_the_version_of_the_configuration() -> None:
    stream = io.StringIO()
    logs.set_up(Logging(format="json"), stream, always={"worker": 1})
    log = logging.getLogger("meshd.test")
    log.info("before there is any")
    logs.set_config_version("3f2a9c1b7e4d8812aa")
    log.info("configuration applied", extra={"version": "3f2a9c1b7e4d8812aa"})
    before, after = map(json.loads, stream.getvalue().splitlines())
    assert ("configuration" in before, before["worker"]) == (False, 1)
    assert (after["configuration"], after["version"]) == ("3f2a9c1b7e4d", "3f2a9c1b7e4d8812aa")
