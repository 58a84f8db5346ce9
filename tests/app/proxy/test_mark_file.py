"""The mark of an intercept outlasts its run."""

import pytest

from meshd.app.proxy.mark_file import Mark, hold_mark
from meshd.errors import StartError


def run(path, *, renew=False) -> Mark:
    with hold_mark(path, renew=renew) as mark:
        return mark


def test_the_mark_stays_until_a_new_one_is_wanted(tmp_path):
    path = tmp_path / "marks" / "api"
    first = run(path)
    assert (run(path), first.problem, path.stat().st_mode & 0o777) == (first, "", 0o600)
    second = run(path, renew=True)
    assert first != second == run(path)
    path.write_text("damaged")
    assert second != run(path) == run(path)


def test_a_second_run_at_the_same_time_has_its_own_mark(tmp_path):
    path = tmp_path / "marks" / "api"
    with hold_mark(path, renew=False) as first:
        second = run(path)
        assert (second.value != first.value, "another `meshd intercept`" in second.problem) == (True, True)
        with pytest.raises(StartError, match="cannot replace the mark"):
            run(path, renew=True)
    assert run(path) == first


def test_it_works_without_a_state_directory(tmp_path):
    (tmp_path / "file").touch()
    mark = run(tmp_path / "file" / "marks" / "api")
    assert (len(mark.value), "file" in mark.problem) == (32, True)
