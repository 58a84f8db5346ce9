"""A directory is changed as a whole or not at all, whatever happens."""

from __future__ import annotations

import errno
import json
import os
import subprocess
from pathlib import Path
from unittest.mock import Mock

import attrs
import pytest

from meshd.config.kinds.registry import GATEWAY_API, NETWORKING
from meshd.config.yaml.document import Key
from meshd.control.sources.files import inline
from meshd.control.store import directory as module
from meshd.control.store.directory import WritableDirectory
from meshd.control.store.layout import Layout
from meshd.control.store.plan import ABSENT_DIGEST, ConcurrentChange, NotWritable, digest_of, place_of
from meshd.disk import files as disk_files
from tests.support.fakes.disk import record_flushes
from tests.support.system.programs import needs_linux


@pytest.fixture
def folder(tmp_path: Path) -> WritableDirectory:
    (tmp_path / "mesh").mkdir()
    (tmp_path / "state").mkdir(mode=0o700)
    return WritableDirectory(Layout(tmp_path / "mesh"), tmp_path / "state", inline)


def files(folder: WritableDirectory) -> dict[str, bytes]:
    """Everything there is, hidden files too."""
    return {str(path.relative_to(folder.root)): path.read_bytes() for path in folder.root.rglob("*") if path.is_file()}


async def test_files_come_change_and_go_together(folder: WritableDirectory) -> None:
    (folder.root / "a.yaml").write_bytes(b"a")
    (folder.root / "b.yaml").write_bytes(b"b")
    expected = {"a.yaml": digest_of(b"a"), "b.yaml": digest_of(b"b"), "applied/x/c.yaml": ABSENT_DIGEST}
    await folder.replace({"a.yaml": b"A", "b.yaml": None, "applied/x/c.yaml": b"C"}, expected)
    assert files(folder) == {"a.yaml": b"A", "applied/x/c.yaml": b"C"}
    await folder.replace({"applied/x/c.yaml": None}, {"applied/x/c.yaml": digest_of(b"C")})
    assert sorted(path.name for path in folder.root.iterdir()) == ["a.yaml"]
    assert list(folder.state.iterdir()) == []


async def test_what_somebody_has_changed_meanwhile_is_his(folder: WritableDirectory) -> None:
    (folder.root / "a.yaml").write_bytes(b"by hand")
    with pytest.raises(ConcurrentChange, match=r"a\.yaml was changed at the same time"):
        await folder.replace({"b.yaml": b"B"}, {"a.yaml": digest_of(b"a"), "b.yaml": ABSENT_DIGEST})
    with pytest.raises(ConcurrentChange):
        await folder.replace({"a.yaml": b"A"}, {"a.yaml": ABSENT_DIGEST})
    assert files(folder) == {"a.yaml": b"by hand"}


async def test_a_full_disk_changes_nothing(folder: WritableDirectory, monkeypatch: pytest.MonkeyPatch) -> None:
    real = disk_files.write_temporary

    def full(path: Path, data: bytes, *, flush: bool = True, mode: int = 0o600) -> Path:
        if path.name == "b.yaml":
            raise OSError(errno.ENOSPC, "No space left on device")
        return real(path, data, flush=flush, mode=mode)

    monkeypatch.setattr(disk_files, "write_temporary", full)
    with pytest.raises(NotWritable, match=r"no space left on device.*Free space on its disk"):
        await folder.replace({"a.yaml": b"A", "b.yaml": b"B"}, {"a.yaml": ABSENT_DIGEST, "b.yaml": ABSENT_DIGEST})
    assert files(folder) == {}


@pytest.mark.parametrize("moved", [0, 1, 2])
async def test_a_change_that_was_cut_short_is_ended_by_whoever_comes_next(
    folder: WritableDirectory, monkeypatch: pytest.MonkeyPatch, moved: int
) -> None:
    """As after ``kill -9`` or a power cut between two files."""
    (folder.root / "a.yaml").write_bytes(b"a")
    (folder.root / "b.yaml").write_bytes(b"b")
    real, count = module._apply_move, 0

    def killed(move: module.Move) -> None:
        nonlocal count
        if count == moved:
            raise KeyboardInterrupt
        count += 1
        real(move)

    expected = {"a.yaml": digest_of(b"a"), "b.yaml": digest_of(b"b"), "c.yaml": ABSENT_DIGEST}
    monkeypatch.setattr(module, "_apply_move", killed)
    with pytest.raises(KeyboardInterrupt):
        await folder.replace({"a.yaml": b"A", "b.yaml": None, "c.yaml": b"C"}, expected)
    monkeypatch.setattr(module, "_apply_move", real)
    again = WritableDirectory(folder.layout, folder.state, inline)
    with again.unchanging():
        assert files(again) == {"a.yaml": b"A", "c.yaml": b"C"}
    with again.unchanging():
        assert files(again) == {"a.yaml": b"A", "c.yaml": b"C"}


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_change_that_was_reported_as_failed_is_never_completed(folder, monkeypatch, restarts):
    (folder.root / "a.yaml").write_bytes(b"a")
    broken = Mock(side_effect=OSError(errno.EIO, "input/output error"))

    def undo(_move):
        if not restarts:
            monkeypatch.setattr(disk_files, "write", broken)
        broken()

    monkeypatch.setattr(WritableDirectory, "_read_back", broken)
    monkeypatch.setattr(module, "_undo_move", undo)
    with pytest.raises(NotWritable):
        await folder.replace({"a.yaml": b"A"}, {"a.yaml": digest_of(b"a")})
    monkeypatch.undo()
    with (WritableDirectory(folder.layout, folder.state, inline) if restarts else folder).unchanging():
        assert files(folder) == {"a.yaml": b"a"}


def test_what_was_begun_and_not_noted_is_swept_up(folder: WritableDirectory) -> None:
    process = subprocess.Popen(["true"])
    process.wait()
    begun = folder.root / f"team/.a.yaml.{process.pid}.0123abcd"
    begun.parent.mkdir()
    begun.write_bytes(b"half of i")
    (folder.root / ".git").mkdir()
    (folder.root / ".git" / begun.name).write_bytes(b"x")
    with folder.unchanging():
        assert files(folder) == {f".git/{begun.name}": b"x"}


async def test_who_edits_a_file_before_a_change_is_ended_keeps_what_he_wrote(
    folder: WritableDirectory, monkeypatch: pytest.MonkeyPatch
) -> None:
    def killed(_: module.Move) -> None:
        raise KeyboardInterrupt

    real = module._apply_move
    monkeypatch.setattr(module, "_apply_move", killed)
    with pytest.raises(KeyboardInterrupt):
        await folder.replace({"a.yaml": b"A", "b.yaml": b"B"}, {"a.yaml": ABSENT_DIGEST, "b.yaml": ABSENT_DIGEST})
    monkeypatch.setattr(module, "_apply_move", real)
    (folder.root / "a.yaml").write_bytes(b"by hand")
    with WritableDirectory(folder.layout, folder.state, inline).unchanging():
        assert files(folder) == {"a.yaml": b"by hand", "b.yaml": b"B"}


async def test_rights_stay_and_a_secret_is_private(folder: WritableDirectory) -> None:
    (folder.root / "a.yaml").write_bytes(b"a")
    (folder.root / "a.yaml").chmod(0o640)
    texts = {"a.yaml": b"A", "b.yaml": b"B", "s.yaml": b"{kind: Secret, data: {a: Yg==}}"}
    await folder.replace(texts, {"a.yaml": digest_of(b"a"), "b.yaml": ABSENT_DIGEST, "s.yaml": ABSENT_DIGEST})
    umask = os.umask(0o022)
    os.umask(umask)
    modes = {name: (folder.root / name).stat().st_mode & 0o777 for name in texts}
    assert modes == {"a.yaml": 0o640, "b.yaml": 0o666 & ~umask, "s.yaml": 0o600}


async def test_a_link_stays_one(folder: WritableDirectory, tmp_path: Path) -> None:
    (tmp_path / "real.yaml").write_bytes(b"a")
    (folder.root / "a.yaml").symlink_to(tmp_path / "real.yaml")
    await folder.replace({"a.yaml": b"A"}, {"a.yaml": digest_of(b"a")})
    assert (folder.root / "a.yaml").is_symlink()
    assert (tmp_path / "real.yaml").read_bytes() == b"A"


def test_every_object_has_a_file_of_its_own(folder: WritableDirectory) -> None:
    keys = [
        Key(NETWORKING, "VirtualService", "default", "reviews"),
        Key(NETWORKING, "Gateway", "default", "web"),
        Key(GATEWAY_API, "Gateway", "default", "web"),
        Key("", "Namespace", "", "shop"),
        Key(NETWORKING, "VirtualService", "default", "a" * 253),
        Key(NETWORKING, "VirtualService", "default", "a" * 252 + "b"),
    ]
    names = [place_of(key) for key in keys]
    assert names[0] == "applied/default/VirtualService-reviews.yaml"
    assert names[3] == "applied/Namespace-shop.yaml"
    assert len({name.lower() for name in names}) == len(keys)
    assert all(len(Path(name).name) < 220 for name in names)


@pytest.mark.slow
def test_a_change_can_have_more_files_than_fit_in_a_small_journal(folder: WritableDirectory) -> None:
    long = "/".join(["x" * 200] * 15)
    moves = [
        {"file": str(folder.root / f"{number}" / long), "staged": "", "before": ABSENT_DIGEST} for number in range(1500)
    ]
    journal = folder.state / module.JOURNAL
    journal.write_text(json.dumps(moves))
    assert journal.stat().st_size > 4 * 1024 * 1024
    with folder.unchanging():
        assert not journal.exists()


@needs_linux
async def test_the_files_reach_the_disk_before_the_journal_and_their_names_before_its_end(folder, monkeypatch):
    flushed = record_flushes(monkeypatch)
    await folder.replace({"applied/x/a.yaml": b"A", "missing.yaml": None}, {})
    assert (flushed[0], flushed[2]) == (b"A", {module.JOURNAL})
    assert all({name} in flushed[3:] for name in ("applied", "x", "a.yaml"))


async def test_a_change_first_completes_the_previous_one(folder):
    (folder.root / ".staged").write_bytes(b"A")
    move = {"file": f"{folder.root}/a.yaml", "staged": f"{folder.root}/.staged", "before": ABSENT_DIGEST}
    (folder.state / module.JOURNAL).write_text(json.dumps([move]))
    await folder.replace({"b.yaml": b"B"}, {})
    assert files(folder) == {"a.yaml": b"A", "b.yaml": b"B"}
    assert list(map(folder.layout.name_of, folder.written)) == ["b.yaml"]


@pytest.mark.parametrize(
    ("name", "failure"), [("access", Mock(return_value=False)), ("chmod", Mock(side_effect=OSError))]
)
async def test_a_missing_right_changes_nothing(folder, monkeypatch, name, failure):
    before = {"a.yaml": b"a", "b.yaml": b"a"}
    await folder.replace(before, {})
    monkeypatch.setattr(os, name, failure)
    with pytest.raises(NotWritable):
        await folder.replace({"a.yaml": b"A", "b.yaml": None}, dict.fromkeys(before, digest_of(b"a")))
    assert files(folder) == before


async def test_no_file_outside_the_store_is_deleted(folder, tmp_path):
    (outside := tmp_path / "available").mkdir()
    (outside / "a.yaml").write_bytes(b"a")
    (folder.root / "a.yaml").symlink_to(outside / "a.yaml")
    (folder.root / "team").symlink_to(outside)
    await folder.replace({"a.yaml": None}, {"a.yaml": digest_of(b"a")})
    with pytest.raises(NotWritable, match="no file outside the store"):
        await folder.replace({"b.yaml": b"B", "team/a.yaml": None}, {"team/a.yaml": digest_of(b"a")})
    assert [each.name for each in folder.root.iterdir()] == ["team"]
    assert (outside / "a.yaml").read_bytes() == b"a"


async def test_two_names_of_a_file_cannot_get_different_texts(folder):
    (folder.root / "a.yaml").write_bytes(b"a")
    (folder.root / "b.yaml").symlink_to("a.yaml")
    before = files(folder)
    for texts in ({"a.yaml": b"A", "b.yaml": b"B"}, {"a.yaml": None}):
        with pytest.raises(ConcurrentChange, match="linked to another file"):
            await folder.replace(texts, dict.fromkeys(before, digest_of(b"a")))
        assert files(folder) == before


@pytest.mark.parametrize("crashes", [False, True])
async def test_a_mounted_file_undoes_the_change(folder, monkeypatch, crashes):
    before = dict.fromkeys(("a.yaml", "b.yaml", "mounted.yaml"), b"a")
    await folder.replace(before, {})
    replace, errors = Path.replace, [OSError(errno.EBUSY, "busy"), *[KeyboardInterrupt] * crashes]

    def refuse(path, target):
        if target.name == "mounted.yaml":
            raise errors.pop()
        return replace(path, target)

    monkeypatch.setattr(Path, "replace", refuse)
    texts = {"a.yaml": b"A", "b.yaml": None, "c.yaml": b"C", "mounted.yaml": b"M"}
    with pytest.raises(KeyboardInterrupt if crashes else NotWritable):
        await folder.replace(texts, dict.fromkeys(before, digest_of(b"a")))
    with folder.unchanging():
        assert files(folder) == before


@pytest.mark.parametrize("case", ["edited since", "not moved", "no saved file"])
def test_an_undo_deletes_only_a_file_that_the_change_has_created(folder, case):
    file, staged = folder.root / "a.yaml", folder.root / ".staged"
    file.write_bytes(b"edited" if case == "edited since" else b"new")
    if case == "not moved":
        staged.write_bytes(b"new")
    before = digest_of(b"old" if case == "no saved file" else None)
    move = module.Move(str(file), str(staged), before, after=digest_of(b"new"), is_given_up=True)
    (folder.state / module.JOURNAL).write_text(json.dumps([attrs.asdict(move)]))
    with folder.unchanging():
        assert file.exists()


def test_an_interrupted_change_is_completed_after_another_was_undone(folder):
    file = folder.root / "a.yaml"
    file.write_bytes(b"a")
    for is_given_up in (True, False):
        move = module.Move(str(file), "", digest_of(b"a"), is_given_up=is_given_up)
        (folder.state / module.JOURNAL).write_text(json.dumps([attrs.asdict(move)]))
        with folder.unchanging():
            assert file.exists() == is_given_up


def test_dangling_links_are_found_once_and_behind_links_but_not_if_hidden(folder, tmp_path):
    for directory in (tmp_path / "outside", folder.root / ".git"):
        directory.mkdir()
        for name in ("a.yaml", ".b.yaml"):
            (directory / name).symlink_to("missing")
    (folder.root / "team").symlink_to(tmp_path / "outside")
    (folder.root / "present.yaml").touch()
    for name in ("loop", "other loop"):
        (tmp_path / "outside" / name).symlink_to(".")
    assert list(folder.dangling_links()) == [Path("team/a.yaml")]


async def test_a_file_whose_mode_cannot_be_kept_is_not_replaced(folder, monkeypatch):
    (file := folder.root / "a.yaml").write_bytes(b"a")
    monkeypatch.setattr(Path, "chmod", Mock(side_effect=OSError(errno.EIO, "input/output error")))
    with pytest.raises(OSError, match="input/output"):
        module.write_staged(file, b"b", file.parent)


def test_a_link_is_saved_as_a_link_without_hard_links(folder, monkeypatch):
    (link := folder.root / "a.yaml").symlink_to("missing")
    monkeypatch.setattr(Path, "hardlink_to", Mock(side_effect=OSError))
    assert module._save(link, link.parent).readlink() == Path("missing")


async def test_nothing_is_written_below_a_lost_directory_and_the_reader_learns_of_the_rest(folder):
    folder._reader = reader = Mock(lost_directories=[str(folder.root / "team")])
    with pytest.raises(NotWritable, match="gone or unmounted"):
        await folder.replace({"a.yaml": b"a", "team/b.yaml": b"b"}, {})
    await folder.replace({"a.yaml": b"a"}, {})
    reader.note_written.assert_called_once_with({str(folder.root / "a.yaml"): digest_of(b"a")})


async def test_a_new_directory_must_not_be_read_under_the_name_of_a_link(folder):
    (folder.root / "alias").symlink_to("team")
    with pytest.raises(NotWritable, match="would be read as alias/a"):
        await folder.replace({"team/a.yaml": b"a"}, {})
    for texts in ({"team/a.yaml": None}, {"other/a.yaml": b"a"}, {"team/a.yaml": b"a", "alias/a.yaml": b"a"}):
        folder._check_new_directories(texts)


async def test_nothing_is_staged_if_an_expected_file_has_changed(folder, monkeypatch):
    monkeypatch.setattr(module, "_stage", None)
    with pytest.raises(ConcurrentChange):
        await folder.replace({"a.yaml": b"a"}, {"b.yaml": digest_of(b"b")})


async def test_a_link_is_deleted_before_its_target_and_the_end_is_flushed(folder, monkeypatch):
    (folder.root / "a.yaml").write_bytes(b"a")
    (folder.root / "b.yaml").symlink_to("a.yaml")
    flushed, names = {}, ("a.yaml", "b.yaml")
    monkeypatch.setattr(disk_files, "flush_directory", lambda path: flushed.update({path: [*path.iterdir()]}))
    await folder.replace(dict.fromkeys(names), dict.fromkeys(names, digest_of(b"a")))
    assert list(folder.root.iterdir()) == flushed[folder.state] == []


def test_a_loop_of_links_has_a_depth(folder):
    (link := folder.root / "a.yaml").symlink_to("a.yaml")
    assert module._link_depth(link) == module.MAX_LINK_DEPTH


async def test_a_file_without_a_saved_copy_is_not_changed(folder, monkeypatch):
    (file := folder.root / "a.yaml").write_bytes(b"a")
    with pytest.raises(FileNotFoundError):
        module._apply_move(module.Move(str(file), "", digest_of(b"a"), saved=str(folder.root / ".missing")))
    monkeypatch.setattr(module, "_save", Mock(side_effect=OSError(errno.ENOSPC, "no space")))
    with pytest.raises(NotWritable):
        await folder.replace({"a.yaml": b"b"}, {"a.yaml": digest_of(b"a")})
    assert files(folder) == {"a.yaml": b"a"}
