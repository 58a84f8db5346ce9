"""When a changed file is read again."""

import os
from unittest.mock import Mock

import pytest

from meshd.reloader import COMPLETE, EDIT, REMOVAL, Reloader, classify_pem, last_line


@pytest.fixture
def file(tmp_path):
    (tmp_path / "file").write_text("old")
    return tmp_path / "file"


def follow(file, change=REMOVAL, **options):
    reloader = Reloader((str(file),), lambda *_: change, **options)
    reloader.active = reloader.poll(0, file.read_text)
    assert (reloader.active, reloader.has_changed()) == ("old", False)
    return reloader


def test_a_change_is_returned_once_after_its_quiet_time(file):
    reloader = follow(file)
    file.write_text("o")
    results = [(reloader.poll(now, file.read_text), reloader.delay) for now in (20, 22, 23, 30)]
    assert results == [(None, 3), (None, 1), ("o", 0), (None, 0)]


def test_a_file_that_keeps_changing_is_returned_at_the_limit(file):
    reloader = follow(file)
    for now in range(20, 31):
        file.write_text("x" * now)
        assert bool(reloader.poll(now, file.read_text)) == (now == 30)


def test_a_copy_with_the_same_size_and_time_is_a_change(file):
    reloader, copy = follow(file, EDIT), file.with_name("copy")
    copy.write_text("new")
    os.utime(copy, ns=(0, file.stat().st_mtime_ns))
    copy.replace(file)
    assert [reloader.poll(now, file.read_text) for now in (1, 2)] == [None, "new"]


def test_a_copy_into_the_same_file_with_the_same_size_and_time_is_a_change(file):
    reloader, before = follow(file, EDIT), file.stat()
    # The clock of a file system advances in steps of several milliseconds.
    while file.stat().st_ctime_ns == before.st_ctime_ns:
        file.write_text("new")
        os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert [reloader.poll(now, file.read_text) for now in (1, 2)] == [None, "new"]


def test_a_file_that_is_truncated_during_the_last_read_waits_again(file):
    def truncate_and_read():
        file.write_text("")
        return file.read_text()

    reloader = follow(file)
    file.write_text("o")
    assert [reloader.poll(0, file.read_text), reloader.poll(3, truncate_and_read)] == [None, None]


@pytest.mark.parametrize(("age", "delay"), [(-100, 3), (1, 2), (4, 0)])
def test_a_rare_caller_waits_from_the_time_of_the_file(file, age, delay):
    reloader = follow(file, uses_file_times=True)
    file.write_text("o")
    reloader.poll(file.stat().st_ctime + age, file.read_text)
    assert reloader.delay == pytest.approx(delay, abs=0.001)


@pytest.mark.parametrize("error", [OSError, ValueError])
def test_only_a_read_error_is_tried_again(file, error):
    reloader = follow(file)
    file.write_text("o")
    with pytest.raises(error):
        reloader.poll(0, Mock(side_effect=error))
    assert reloader.has_changed() == (error is OSError)


def test_a_missing_file_fails_each_time_but_changes_once(file):
    reloader = follow(file)
    file.unlink()
    for now in range(2):
        with pytest.raises(FileNotFoundError):
            reloader.poll(now, file.read_text)
        assert not reloader.has_changed()


@pytest.mark.parametrize("line_end", [b"\n", b"\r", b"\r\n"])
def test_the_last_line(line_end):
    assert last_line(line_end.join([b"a", b"b", b"c", b" ", b""])) == b"c"


def test_a_period_has_a_change_if_one_of_the_files_has(file):
    reloader, changed = Reloader((f"{file}.missing", str(file)), Mock()), file.stat().st_ctime_ns
    periods = [(0, changed - 1), (changed, changed), (changed + 1, 2 * changed)]
    assert [reloader.has_changed_between(*period) for period in periods] == [False, True, False]


def test_one_missing_file_of_two_changes_once(file):
    reloader = Reloader((f"{file}.missing", str(file)), Mock())
    with pytest.raises(FileNotFoundError):
        reloader.poll(0, Mock(side_effect=FileNotFoundError))
    assert not reloader.has_changed()


@pytest.mark.parametrize(
    ("stamps", "uses_file_times", "delay"),
    [([(1e9,), (9e9,)], True, 2), ([(1e9,), ()], True, 3), ([(1e9,), (9e9,)], False, 3)],
)
def test_the_wait_for_two_files_begins_at_the_later_change(monkeypatch, stamps, uses_file_times, delay):
    monkeypatch.setattr("meshd.reloader._read_stamp", dict(zip("ab", stamps, strict=True)).get)
    reloader = Reloader(("a", "b"), lambda *_: REMOVAL, uses_file_times=uses_file_times)
    reloader.active = "old"
    assert (reloader.poll(10, lambda: "new"), reloader.delay) == (None, delay)


def test_only_a_pem_file_with_fewer_blocks_waits():
    block = "-----END CERTIFICATE-----\n"
    assert [classify_pem(2 * block, count * block) for count in (1, 2, 3)] == [REMOVAL, COMPLETE, COMPLETE]
