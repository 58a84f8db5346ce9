"""Saved copies of lists and keys."""

from __future__ import annotations

from meshd.policy.copies import MAX_UNUSED_TIME, SavedCopy

NOW = 1_800_000_000.0


def test_only_a_complete_copy_of_the_same_source_is_read(tmp_path):
    directory = str(tmp_path / "copies")
    SavedCopy(directory, "a").write(b"10.0.0.12", NOW)
    assert SavedCopy(directory, "a").read(9) == (b"10.0.0.12", NOW)
    assert SavedCopy(directory, "a").read(8) is None
    assert SavedCopy(directory, "b").read(9) is None
    (path,) = (tmp_path / "copies").iterdir()
    assert path.stat().st_mode & 0o077 == 0
    path.write_bytes(path.read_bytes()[:-1])
    assert SavedCopy(directory, "a").read(9) is None


def test_unused_copies_are_deleted(tmp_path):
    unused, used, new = (SavedCopy(str(tmp_path / "copies"), name) for name in "abc")
    for each in (unused, used):
        each.write(b"1", NOW)
    used.touch(NOW + MAX_UNUSED_TIME)
    new.write(b"1", NOW + MAX_UNUSED_TIME + 1)
    assert [each.read(1) is not None for each in (unused, used, new)] == [False, True, True]


def test_a_proxy_works_without_a_usable_directory(tmp_path):
    (tmp_path / "file").touch()
    for directory in ("", str(tmp_path / "file" / "copies")):
        copy = SavedCopy(directory, "a")
        copy.write(b"1", NOW)
        copy.touch(NOW)
        assert copy.read(1) is None
