"""Copies of replaced files are private and bounded."""

import pytest

from meshd.disk import copies
from meshd.disk.copies import keep_copies
from meshd.errors import DirectoryError
from tests.support.counting import calls
from tests.support.fakes.disk import disk_full


def test_copies_are_private_and_hidden_from_git(tmp_path):
    kept = keep_copies(tmp_path / "copies", {"a/b/secret.yaml": b"key", "c.yaml": b"c"}, 0)
    assert kept.name.startswith("19700101T000000")
    assert (kept / "a/b/secret.yaml").read_bytes() == b"key"
    assert not any(path.stat().st_mode & 0o077 for path in tmp_path.rglob("*"))
    assert (tmp_path / "copies/.gitignore").read_text() == "*\n"


@pytest.mark.parametrize(
    ("limit", "value", "left"), [("MAX_CHANGES", 2, 2), ("MAX_SIZE", 3 * copies.BLOCK_SIZE, 3), ("MAX_SIZE", 1, 1)]
)
def test_only_the_oldest_copies_are_removed(tmp_path, monkeypatch, limit, value, left):
    monkeypatch.setattr(copies, limit, value)
    # The clock is set back before the last change.
    kept = [keep_copies(tmp_path, {"a.yaml": b"a"}, now) for now in (10, 11, 12, 5)]
    assert [path for path in kept if path.exists()] == kept[-left:]


def test_a_full_disk_is_an_error(tmp_path, monkeypatch):
    monkeypatch.setattr("os.fsync", disk_full)
    with pytest.raises(DirectoryError, match=r"(?i)no space"):
        keep_copies(tmp_path, {"a.yaml": b"a"}, 0)


def test_earlier_copies_are_not_measured_again(tmp_path):
    def work(directory, files):
        keep_copies(directory, {f"{number}.yaml": b"a" for number in range(files)}, 0)
        return calls(lambda: keep_copies(directory, {"a.yaml": b"a"}, 1))

    assert work(tmp_path / "many", 30) < work(tmp_path / "some", 1) + 100
