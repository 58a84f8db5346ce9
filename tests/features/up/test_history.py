"""The lines that `meshd logs` has, and the output that counts as a question."""

import pytest

from meshd.features.up.history import MAX_LINES, MAX_SIZE, History, ends_with_question, unfinished_line
from meshd.features.up.output import MAX_BACKLOG, Backlog


@pytest.mark.parametrize(("size", "kept"), [(1, MAX_LINES), (MAX_SIZE // 10, 10)])
def test_a_busy_process_removes_only_its_own_lines(size, kept):
    history = History()
    history.add("quiet", "quiet", "first")
    for _ in range(kept + 5):
        history.add("busy", "busy", "x" * size)
    history.add("quiet", "meshd", "last")
    assert len(history.select({"busy"})) == kept
    assert [line.text for line in history.select({"quiet"})] == ["first", "last"]
    assert [line.author for line in history.select((), tail=2)] == ["busy", "meshd"]
    assert history.select((), tail=0) == []


def test_a_stalled_reader_has_a_bounded_backlog():
    backlog = Backlog()
    for text in ("a" * MAX_BACKLOG, "b", "c"):
        backlog.add(text)
    assert backlog.take() == ("a" * MAX_BACKLOG, True)
    backlog.add("d")
    assert backlog.take() == ("d", False)


@pytest.mark.parametrize(
    "output",
    [
        "-> next\r\n(Pdb) ",
        "Need to install:\r\n\x1b[1G\x1b[0JOk to proceed? (y) \x1b[20G",
        "Password:",
        "\x1b[36m?\x1b[0m Name of the migration",
        "Delete it? [y/N]\r\n",
        "Continue?\r\n",
    ],
)
def test_questions(output):
    assert ends_with_question(output)


@pytest.mark.parametrize(
    "output",
    ["", "Watching...", "Watching for changes... ", "Continue? y\r\ndone\r\n", "ready (2 ms)\r\n\x1b[0m", "\r 42 %"],
)
def test_a_watcher_asks_nothing(output):
    assert not ends_with_question(output)


def test_a_prompt_keeps_its_space_and_loses_its_control_sequences():
    assert unfinished_line("done\r\n\x1b[6n\x1b[1m(Pdb) ", colour=True) == "\x1b[1m(Pdb) \x1b[0m"
