"""A pipe gets each line whole, however its bytes arrive, and a terminal gets a prompt at once."""

import io
import os
from functools import partial

import pytest
import trio
import trio.testing

from meshd.features.up import output as output_module
from meshd.features.up.output import PARTIAL_LINE_DELAY, READ_SIZE, LineReader, Output, Style

PIPE = Style(is_plain=True, is_whole=True)


async def read_parts(output, parts, pause=0.0):
    ours, theirs = os.pipe()
    reader = LineReader(ours, partial(output.write, "api"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reader.run)
        for part in parts:
            os.write(theirs, part)
            await trio.testing.wait_all_tasks_blocked()
            await trio.sleep(pause)
        os.close(theirs)
    os.close(ours)


def split(data, size):
    return [data[start : start + size] for start in range(0, len(data), size)]


@pytest.mark.parametrize(
    ("line", "size", "pause"), [("ä" * READ_SIZE, 4095, 0), ('{"a": "ä  ö"}', 1, 2 * PARTIAL_LINE_DELAY)], ids=[1, 2]
)
async def test_a_pipe_gets_whole_lines(autojump_clock, line, size, pause):
    output, text = Output(io.StringIO(), ["api"], colour=False), f"first\n{line}\n\nlast\n"
    with output.follow({"api"}, PIPE) as backlog:
        await read_parts(output, split(text.encode(), size), pause)
    assert backlog.take() == (text, False)
    assert output.format_lines(output.history.select({"api"}), PIPE) == text


async def test_a_prompt_is_shown_before_its_line_ends(autojump_clock):
    stream = io.StringIO()
    output = Output(stream, ["api"], colour=False)
    await read_parts(output, [b"Name? ", b"\r\n", b"\r10 %", b"\r100 %\n", b"Age? "], 2 * PARTIAL_LINE_DELAY)
    assert stream.getvalue() == "api   | Name?\napi   | 100 %\napi   | Age?\n"
    assert [line.text for line in output.unfinished_lines(())] == ["Age?"]


async def test_an_endless_line_is_split_between_characters(autojump_clock, monkeypatch):
    monkeypatch.setattr(output_module, "MAX_LINE_SIZE", 10)
    output = Output(io.StringIO(), ["api"], colour=False)
    await read_parts(output, split(("€" * 30 + "\n").encode(), 2))
    assert [line.text for line in output.history.select(())] == ["€" * 11, "€" * 11, "€" * 8]
