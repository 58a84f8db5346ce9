"""A change reaches its file, also after a full disk and at the end of the process."""

from unittest.mock import AsyncMock, MagicMock, Mock

import pytest
import trio

from meshd.control.autosave import RETRY_INTERVAL, SAVE_INTERVAL, save_json, save_on_change
from meshd.control.replicas.changes import Step
from meshd.control.state.files import UnreadableState, load_state


@pytest.mark.parametrize(("failures", "seconds"), [(0, SAVE_INTERVAL / 2), (2, 10 * RETRY_INTERVAL)])
async def test_a_change_is_written_until_that_succeeds(autojump_clock, failures, seconds):
    events, save = [trio.Event() for _ in range(20)], Mock(side_effect=[OSError("full")] * failures + [None])
    events[-1].set()
    with trio.move_on_after(seconds):
        await save_on_change(events.pop, lambda: save, "nodes")
    assert save.call_count == failures + 1


def test_only_a_missing_file_is_no_value(tmp_path):
    assert load_state(tmp_path / "a", int) is None
    save_json(tmp_path / "a", int, 1)
    assert load_state(tmp_path / "a", int) == 1
    with pytest.raises(UnreadableState, match="corrupt"):
        load_state(tmp_path / "a", str)
    (tmp_path / "a").write_text('{"number": 1, "of_a_later_release": 2}')
    assert load_state(tmp_path / "a", Step) == Step(1)


async def test_a_bug_and_a_change_during_the_write_cause_another_write(autojump_clock, nursery, expected_bugs):
    events = [trio.Event()]

    def change():
        events[-1].set()
        events.append(trio.Event())

    writes = [lambda: None, change, lambda: 1 / 0]
    nursery.start_soon(save_on_change, lambda: events[-1], writes.pop, "nodes")
    await trio.sleep(1)
    change()
    await trio.sleep(10)
    assert (writes, expected_bugs().count("saving the nodes")) == ([], 1)


@pytest.mark.parametrize("is_bug", [False, True])
async def test_a_failed_write_is_repeated_at_the_end(autojump_clock, monkeypatch, is_bug):
    contained = MagicMock()
    contained.__enter__.return_value.error = is_bug
    contained.__exit__.return_value = False
    monkeypatch.setattr("meshd.control.autosave.Contained", lambda *_: contained)
    monkeypatch.setattr("meshd.control.autosave.plan_restart", lambda *_: RETRY_INTERVAL)
    monkeypatch.setattr("meshd.control.autosave.run_write", AsyncMock(side_effect=None if is_bug else OSError("full")))
    events, save = [trio.Event(), trio.Event()], Mock()
    events[-1].set()
    with trio.move_on_after(1.5 * SAVE_INTERVAL):
        await save_on_change(events.pop, lambda: save, "nodes")
    save.assert_called_once()
