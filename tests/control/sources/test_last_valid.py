"""What was in force outlives the process, whatever happens to the files meanwhile."""

from __future__ import annotations

import hashlib
import itertools
import json
import os
import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest
import trio

from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.merge import apply_source_set, combine_sources
from meshd.config.documents.source import SourceLost, SourceSet, read_entries
from meshd.config.model.findings import LAST_GOOD_IN_FORCE
from meshd.config.yaml.loader import Loader
from meshd.control.sources.files import FileSource, ManualWatcher, inline, wait_until
from meshd.control.sources.last_valid import (
    INDEX,
    RECORD,
    LastValidResourceStore,
    ReaderRecord,
    _check_digest,
    may_lose_versions,
)
from meshd.control.sources.reader import FileReader
from tests.support.builders.resources import resource

POLICY = resource("AuthorizationPolicy", "NAME", '{action: ALLOW, rules: [{to: [{operation: {paths: ["PATH"]}}]}]}')


def policy(name: str = "p", path: str = "/a") -> str:
    return POLICY.replace("NAME", name).replace("PATH", path)


def broken(name: str = "p") -> str:
    return policy(name).replace("rules:", "rulez:")


class Life:
    """One life of a control plane: reads of a store, and what is in force after each."""

    def __init__(self, root: Path) -> None:
        self.memory = LastValidResourceStore(root / "state")
        store = DirectoryStore([root / "store"], Loader(), wall_clock=lambda: 0.0)
        self.reader = FileReader(store, itertools.count().__next__, memory=self.memory)
        self._good: object = {}
        self.codes: list[str] = []

    def read(self, *, save: bool = True) -> dict[str, str]:
        """The path each policy allows, by name."""
        while (sources := self.reader.read()).pending:
            pass
        settled = apply_source_set(self._good, sources)  # type: ignore[arg-type]
        if save:
            self.memory.save()
        self._good = settled.good
        merged = combine_sources([settled])
        self.codes = [finding.code for finding in merged.findings]
        return {
            each.name: each.resource.rules[0].to[0].operation.paths[0]
            for each in merged.documents
            if not each.stands_in
        }


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (tmp_path / "store").mkdir()
    return tmp_path


def write(root: Path, *texts: str, name: str = "f.yaml") -> None:
    (root / "store" / name).write_text("---".join(texts))


@pytest.mark.parametrize(
    "damage",
    [
        pytest.param(lambda root, text: write(root, text.replace("spec", "spek")), id="invalid"),
        pytest.param(lambda root, _: write(root, "a: ["), id="not YAML"),
        pytest.param(lambda root, text: write(root, text.replace("metadata", "metadat")), id="without a name"),
        pytest.param(lambda root, _: (root / "store").rename(root / "away"), id="lost"),
    ],
)
@pytest.mark.parametrize(
    "text", [policy(), resource("ServiceEntry", "s", "{hosts: [a.test]}")], ids=["policy", "other"]
)
async def test_a_new_resource_survives_a_crash_and_a_damaged_file(root, text, damage, nursery, autojump_clock):
    write(root, policy("other"), name="other.yaml")
    memory, watcher, published = LastValidResourceStore(root / "state"), ManualWatcher(), []
    store = DirectoryStore([root / "store"], Loader(), wall_clock=lambda: 0.0)
    reader = FileReader(store, trio.current_time, memory=memory)
    nursery.start_soon(FileSource(reader, lambda: watcher, run_sync=inline, after=memory.save).run, published.append)
    await wait_until(lambda: published)
    assert "other.yaml" in (root / "state" / INDEX).read_text()
    await trio.sleep(10)
    write(root, text)
    watcher.changed()
    await wait_until(lambda: len(published) == 2)
    damage(root, text)
    if text != policy():
        # Other kinds are saved later, but before their error is published.
        assert len(json.loads((root / "state" / INDEX).read_text())) == 1
        watcher.changed()
        await wait_until(lambda: len(published) == 3)
    restarted = Life(root).reader
    while (sources := restarted.read()).pending:
        pass
    assert "f.yaml" in [Path(each.file).name for each in sources.remembered]


def read_after_loss(root):
    life = Life(root)
    with pytest.raises(SourceLost, match=r"unreadable.*meshd accept-loss files"):
        life.read()
    assert life.reader.accept_loss()
    return life.read()


@pytest.mark.parametrize("name", [INDEX, RECORD])
def test_an_unreadable_record_is_not_taken_for_empty(root, name):
    write(root, policy())
    Life(root).read()
    write(root, "a: [")
    file = root / "state" / name
    content = file.read_bytes()
    file.write_text("damaged")
    life = Life(root)
    with pytest.raises(SourceLost):
        life.read()
    life.memory.save()
    assert file.read_text() == "damaged"
    file.write_bytes(content)
    assert life.read() == {"p": "/a"}


def test_an_unreadable_index_is_set_aside_with_its_copies(root):
    write(root, policy())
    Life(root).read()
    write(root, policy(path="/b"))
    (root / "state" / INDEX).write_text("damaged")
    assert Life(root).read() == Life(root).read() == {"p": "/b"}
    assert {"damaged", policy()} <= {each.read_text() for each in root.glob("state/.*.unreadable")}


def test_broken_while_nobody_looked(root: Path) -> None:
    write(root, policy())
    assert Life(root).read() == {"p": "/a"}
    write(root, broken())
    life = Life(root)
    assert life.read() == {"p": "/a"}
    assert LAST_GOOD_IN_FORCE in life.codes
    assert life.read() == {"p": "/a"}, "and it stays"
    assert Life(root).read() == {"p": "/a"}, "over any number of lives"


def test_broken_while_running(root: Path) -> None:
    write(root, policy())
    life = Life(root)
    life.read()
    write(root, policy(path="/newer"))
    assert life.read() == {"p": "/newer"}
    write(root, broken())
    assert life.read() == {"p": "/newer"}
    assert Life(root).read() == {"p": "/newer"}


def test_each_object_has_its_own_last_good_form(root: Path) -> None:
    write(root, policy("a"), policy("b"))
    life = Life(root)
    life.read()
    write(root, broken("a"), policy("b", "/second"))
    life.read()
    write(root, broken("a"), broken("b"))
    assert life.read() == {"a": "/a", "b": "/second"}
    assert Life(root).read() == {"a": "/a", "b": "/second"}


def test_a_file_that_is_no_yaml_any_more(root: Path) -> None:
    write(root, policy())
    Life(root).read()
    write(root, "a: [")
    assert Life(root).read() == {"p": "/a"}


@pytest.mark.skipif(os.geteuid() == 0, reason="root can read everything")
def test_a_file_that_cannot_be_read(root: Path) -> None:
    write(root, policy())
    Life(root).read()
    (root / "store" / "f.yaml").chmod(0)
    assert Life(root).read() == {"p": "/a"}


def test_what_was_removed_is_gone(root: Path) -> None:
    write(root, policy("a"), policy("b"))
    Life(root).read()
    write(root, policy("b"))
    assert Life(root).read() == {"b": "/a"}
    (root / "store" / "f.yaml").unlink()
    assert Life(root).read() == {}
    write(root, broken("a"), broken("b"))
    assert Life(root).read() == {}, "what was deleted does not come back by being broken"


def test_what_was_never_good_is_not_in_force(root: Path) -> None:
    write(root, broken())
    assert Life(root).read() == {}


def test_only_what_is_needed_is_kept(root: Path) -> None:
    life = Life(root)
    for number in range(5):
        write(root, policy(path=f"/{number}"))
        life.read()
    assert len(list((root / "state").iterdir())) == 3
    for path in (root / "state").iterdir():
        assert path.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize(
    "index",
    [
        b"",
        b"\xff",
        b"{}",
        b"[1]",
        b"[[1, 2, 3, 4]]",
        b"[" * 100_000,
        json.dumps([[["g", "k", "n", "x"], "f", "../../secret", 0]]).encode(),
        json.dumps([[["g"], "f", "0" * 64, 0]]).encode(),
        json.dumps([[["g", "k", "n", "x"], "f", "0" * 64, 0]]).encode(),
    ],
)
def test_garbage_is_worth_nothing(root: Path, index: bytes, caplog: pytest.LogCaptureFixture) -> None:
    write(root, policy())
    Life(root).read()
    (root / "state" / INDEX).write_bytes(index)
    assert Life(root).read() == {"p": "/a"}
    assert "Traceback" not in caplog.text


def test_a_copy_that_was_changed_is_read_as_strictly_as_any_file(root: Path) -> None:
    write(root, policy())
    Life(root).read()
    write(root, broken())
    for path in (root / "state").iterdir():
        if path.name not in (INDEX, RECORD):
            path.write_bytes(b"\xff")
    assert read_after_loss(root) == {}


def accepted_once(root: Path, text: str, key: list[str]) -> None:
    """What an earlier meshd left behind, whose rules let this text pass."""
    write(root, text)
    state = root / "state"
    state.mkdir(mode=0o700)
    digest = hashlib.sha256(text.encode()).hexdigest()
    (state / digest).write_text(text)
    (state / INDEX).write_text(json.dumps([[key, str(root / "store" / "f.yaml"), digest, 1.0]]))


def test_a_rule_that_came_since_takes_nothing_away(root: Path) -> None:
    text = policy().replace("[{to:", "[{from: [{source: {}}], to:")
    accepted_once(root, text, ["security.istio.io", "AuthorizationPolicy", "default", "p"])
    life = Life(root)
    assert life.read() == {"p": "/a"}
    assert {LAST_GOOD_IN_FORCE, "IST0106"} <= set(life.codes), "and it is told that it is refused now"
    assert life.read() == {"p": "/a"}
    assert Life(root).read() == {"p": "/a"}
    write(root, text.replace("/a", "/b"))
    assert Life(root).read() == {"p": "/a"}, "but nothing new comes past the rule"


def test_where_nothing_can_be_written(root: Path, caplog: pytest.LogCaptureFixture) -> None:
    (root / "state").write_text("a file")
    write(root, policy())
    life = Life(root)
    assert life.read() == {"p": "/a"}
    write(root, policy(path="/b"))
    assert life.read() == {"p": "/b"}
    assert caplog.text.count("cannot be stored for a restart") == 1


def test_what_a_full_disk_missed_is_kept_when_there_is_room(root: Path) -> None:
    (root / "state").write_text("a file")
    write(root, policy())
    life = Life(root)
    life.read()
    write(root, broken())
    life.read()
    (root / "state").unlink()
    life.read()
    assert Life(root).read() == {"p": "/a"}


@pytest.mark.parametrize("before", ["", "a: ["])
@pytest.mark.parametrize("damage", [broken(), "a: [", f"kind: 1\n---{broken()}"])
def test_a_version_between_two_saves_is_kept(root, before, damage):
    life = Life(root)
    for texts, save in (
        ((policy(), "\n" + before), True),
        ((policy(path="/newer"), "\n" + before), False),
        ((damage,), True),
    ):
        write(root, *texts)
        in_force = life.read(save=save)
    assert Life(root).read() == in_force
    assert before or in_force == {"p": "/newer"}


@pytest.mark.parametrize("restarts", [False, True])
def test_a_removed_file_leaves_no_version(root, restarts):
    life = Life(root)
    for text in (policy(), "a: ["):
        write(root, text)
        life.read()
    (root / "store/f.yaml").unlink()
    write(root, policy("q"), name="g.yaml")
    (Life(root) if restarts else life).read()
    write(root, broken())
    write(root, broken("q"), name="g.yaml")
    assert Life(root).read() == {"q": "/a"}


def test_lost_copies_are_written_again_and_one_missing_copy_loses_no_other(root):
    life = Life(root)
    for name in "pq":
        shutil.rmtree(root / "state", ignore_errors=True)
        write(root, policy(name), name=f"{name}.yaml")
        life.read()
    for name in "pq":
        write(root, broken(name), name=f"{name}.yaml")
    assert len(Life(root).read()) == 2
    min((root / "state").iterdir()).unlink()
    assert len(read_after_loss(root)) == 1


def test_a_version_that_returns_after_a_full_disk_is_stored_again(root):
    life = Life(root)
    (root / "state").touch()
    write(root, policy())
    life.read()
    (root / "state").unlink()
    for path in ("/a", "/other", "/a"):
        write(root, policy(path=path))
        life.read()
        assert life.memory.save()
    write(root, broken())
    assert Life(root).read() == {"p": "/a"}


def keep(memory, text):
    """The versions that a read restores. A text that begins with ``#`` is from a file that was not read completely."""
    found = SourceSet("a", read_entries(Loader(), text, "f"), (), ("f",) * text.startswith("#"))
    texts = {"f": (hashlib.sha256(text.encode()).hexdigest(), text.encode())} if "/a" in text else {}
    return memory.keep(found, texts, Loader()).remembered


@pytest.mark.parametrize(
    ("texts", "count"),
    [
        (("#", "#" + policy() + policy("q"), "#" + policy("q", "/a/b")), 2),
        ((policy(), "", "#"), 0),
        ((policy(), "#", ""), 0),
        (("kind: 1" + policy(),), 1),
        ((policy(path="/b"),), 0),
    ],
    ids=["partly read", "removed first", "removed last", "after an error", "without its text"],
)
def test_the_versions_of_an_uncertain_file(tmp_path, texts, count):
    memory = LastValidResourceStore(tmp_path)
    assert memory.save()
    for text in texts:
        keep(memory, text)
    memory.save()
    assert len(json.loads((tmp_path / INDEX).read_text())) == len(keep(LastValidResourceStore(tmp_path), "#")) == count
    assert not keep(LastValidResourceStore(tmp_path), "")


@pytest.mark.parametrize(("name", "text"), [(64 * "x", policy()), (64 * "0", broken())], ids=["no digest", "invalid"])
def test_a_wrong_copy_is_not_restored(tmp_path, name, text):
    (tmp_path / name).write_text(text)
    key = ["security.istio.io", "AuthorizationPolicy", "default", "p"]
    (tmp_path / INDEX).write_text(json.dumps([[key, "f", name, 0]]))
    assert not keep(LastValidResourceStore(tmp_path), "#")


def test_the_index_cannot_name_a_file_outside_the_state(root: Path) -> None:
    write(root, policy())
    Life(root).read()
    write(root, broken())
    assert Life(root).read(save=False) == {"p": "/a"}
    index = root / "state" / INDEX
    (copy,) = set(index.parent.iterdir()) - {index, index.with_name(RECORD)}
    copy.rename(root / copy.name)
    index.write_text(index.read_text().replace(copy.name, f"../{copy.name}"))
    assert read_after_loss(root) == {}


def test_an_unreadable_index_is_set_aside_once(root):
    write(root, policy())
    Life(root).read()
    (root / "state" / INDEX).write_text("damaged")
    life = Life(root)
    for path in ("/a", "/other"):
        write(root, policy(path=path))
        assert life.read() == {"p": path}
    assert [each.read_text() for each in (root / "state").glob(f".{INDEX}*.unreadable")] == ["damaged"]


def test_a_copy_that_this_release_cannot_convert_is_not_put_in_force(root):
    text = policy().replace("ALLOW", "[]")
    accepted_once(root, text, ["security.istio.io", "AuthorizationPolicy", "default", "p"])
    assert Life(root).read() == {}


def test_another_definition_takes_over_although_a_third_file_is_invalid(root):
    write(root, policy(), name="z.yaml")
    write(root, policy(path="/b"), name="b.yaml")
    life = Life(root)
    assert life.read() == {"p": "/a"}
    (root / "store/z.yaml").unlink()
    write(root, "a: [", name="c.yaml")
    assert life.read() == {"p": "/b"}


def test_a_path_with_the_length_of_a_digest_is_refused():
    with pytest.raises(ValueError, match="not a digest"):
        _check_digest("../" + "a" * 61)


def test_a_reading_that_keeps_other_resources_may_lose_versions():
    (entry,) = read_entries(Loader(), policy(), "a.yaml")
    assert may_lose_versions(SourceSet("", ()), SourceSet("", (), kept={(entry.key, "a.yaml"): ""}))
    assert may_lose_versions(SourceSet("", (), kept={(entry.key, "a.yaml"): ""}), SourceSet("", ()))


def test_a_record_is_saved_without_a_change_of_the_index(root):
    write(root, policy())
    (life := Life(root)).read()
    (root / "state" / RECORD).unlink()
    life.memory.record = ReaderRecord()
    assert life.memory.save()
    assert (root / "state" / RECORD).exists()


def test_a_failed_save_is_repeated_without_another_change(root, monkeypatch):
    write(root, policy())
    (life := Life(root)).read()
    write(root, policy(path="/other"))
    life.read(save=False)
    with monkeypatch.context() as patch:
        patch.setattr("meshd.disk.files.write_all", Mock(side_effect=OSError("full")))
        assert not life.memory.save()
    assert life.memory.save()


def test_a_new_version_beside_an_invalid_copy_is_saved(root):
    life = Life(root)
    for texts in ([policy()], [policy(path="/b"), broken()]):
        write(root, *texts)
        in_force = life.read()
    write(root, broken())
    assert Life(root).read() == in_force == {"p": "/b"}
