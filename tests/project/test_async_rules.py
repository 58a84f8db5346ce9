"""What `make lint` holds of Trio's rules: an example of each that is found, and what is left alone."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest


def broken(*arguments: Any) -> Any:
    # The library behind it takes a second to load, and every worker would load it to find the tests.
    from tools.async_rules import broken

    return broken(*arguments)


WRONG = {
    "ASYNC101": """
def each():
    with trio.CancelScope():
        yield 1
""",
    "ASYNC102": """
async def close():
    try:
        pass
    finally:
        await trio.sleep(1)
""",
    "ASYNC103": """
async def swallow():
    try:
        await trio.sleep(1)
    except BaseException:
        pass
""",
    "ASYNC104": """
async def swallow():
    try:
        await trio.sleep(1)
    except trio.Cancelled:
        return
""",
    "ASYNC119": """
async def each():
    with open("a"):
        yield 1
""",
}

RIGHT = """
import contextlib
import trio

@contextlib.asynccontextmanager
async def opened():
    async with trio.open_nursery() as nursery:
        yield nursery

def outer():
    with trio.CancelScope():
        def inner():
            yield 1
    yield 2
"""


@pytest.mark.parametrize("rule", WRONG)
@pytest.mark.slow
def test_what_is_wrong_is_found(rule: str) -> None:
    assert any(rule in each for each in broken(f"import trio\n{WRONG[rule]}"))


@pytest.mark.slow
def test_the_rest_is_left_alone() -> None:
    assert broken(RIGHT) == []


def test_the_one_that_ruff_has(tmp_path: Path) -> None:
    source = "import trio\n\n\nasync def wait():\n    with trio.move_on_after(1):\n        pass\n"
    (tmp_path / "a.py").write_text(source)
    ruff = Path(sys.executable).with_name("ruff")
    config = Path(__file__).parents[2] / "pyproject.toml"
    done = subprocess.run(
        [ruff, "check", "--no-cache", "--config", config, "a.py"], cwd=tmp_path, capture_output=True, check=False
    )
    assert b"ASYNC100" in done.stdout
