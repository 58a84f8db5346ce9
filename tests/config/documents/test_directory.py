"""A directory of YAML: what is read, what is passed over, and what cannot be read."""

from __future__ import annotations

import os
import sys
import textwrap
from collections.abc import Callable
from pathlib import Path

import pytest

from meshd.config.documents.directory import DirectoryLimits, DirectoryStore
from meshd.config.documents.source import SourceSet
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.parser import Limits
from tests.support.builders.documents import load_paths
from tests.support.system.programs import run_command


def namespace(name: str) -> str:
    return f"apiVersion: v1\nkind: Namespace\nmetadata: {{name: {name}}}\n"


class CountingLoader(Loader):
    """Notes which files it had to read."""

    def __init__(self, limits: Limits | None = None) -> None:
        super().__init__(limits if limits is not None else Limits())
        self.read: list[str] = []

    def load(self, source: bytes | str, file: str, lines_before: int = 0) -> tuple[object, ...]:  # type: ignore[override]
        self.read.append(Path(file).name)
        return super().load(source, file, lines_before)


def later() -> float:
    """A wall clock by which no file is fresh."""
    return 1e12


def store(*paths: Path, wall_clock: Callable[[], float] = later, **others: object) -> DirectoryStore:
    return DirectoryStore(paths, Loader(), wall_clock=wall_clock, **others)  # type: ignore[arg-type]


def names(found: SourceSet) -> list[str]:
    return [entry.document.name for entry in found.entries if entry.document is not None]


def messages(found: SourceSet) -> list[str]:
    return [str(finding) for finding in found.findings]


def test_all_yaml_in_all_subdirectories(tmp_path: Path) -> None:
    (tmp_path / "sub" / "deeper").mkdir(parents=True)
    (tmp_path / "a.yaml").write_text(namespace("a"))
    (tmp_path / "sub" / "b.yml").write_text(namespace("b") + "---\n" + namespace("c"))
    (tmp_path / "sub" / "deeper" / "d.json").write_text(
        '{"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "d"}}'
    )
    found = store(tmp_path).read()
    assert names(found) == ["a", "b", "c", "d"]
    assert (found.findings, found.uncertain) == ((), ())
    assert str(found.entries[1].document and found.entries[1].document.origin) == f"{tmp_path}/sub/b.yml:1:1"


@pytest.mark.parametrize(
    "name",
    [".#a.yaml", "#a.yaml#", "a.yaml~", "a.yaml.swp", "a.yaml.tmp", "README.md", "4913", ".git/a.yaml"],
)
def test_what_is_passed_over(tmp_path: Path, name: str) -> None:
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).write_text(namespace("a"))
    assert store(tmp_path).read() == SourceSet("files")


@pytest.mark.parametrize("is_notified", [False, True])
@pytest.mark.parametrize("name", ["a.yaml.txt", ".a.yaml", "a"])
def test_a_skipped_file_is_named_until_it_is_renamed(tmp_path: Path, name: str, is_notified: bool) -> None:
    directory, skipped, renamed = store(tmp_path), tmp_path / name, tmp_path / "a.YAML"

    def read() -> tuple[list[str], list[tuple[str, str]]]:
        if is_notified:
            directory.expect([str(skipped), str(renamed)])
        found = directory.read()
        return names(found), [(each.code, each.origin.file) for each in found.findings]

    assert read() == ([], [])
    skipped.write_text(namespace("a"))
    assert read() == read() == ([], [("MD0072", str(skipped))])
    skipped.rename(renamed)
    assert read() == (["a"], [])


def test_a_file_that_was_named_is_read_whatever_it_is_called(tmp_path: Path) -> None:
    (tmp_path / "config").write_text(namespace("a"))
    assert names(store(tmp_path / "config").read()) == ["a"]


def test_only_what_changed_is_read_again(tmp_path: Path) -> None:
    loader = CountingLoader()
    for name in ("a", "b"):
        (tmp_path / f"{name}.yaml").write_text(namespace(name))
    directory = DirectoryStore([tmp_path], loader, wall_clock=later)
    first = directory.read()
    assert loader.read == ["a.yaml", "b.yaml"]
    second = directory.read()
    assert loader.read == ["a.yaml", "b.yaml"]
    assert second == first
    (tmp_path / "b.yaml").write_text(namespace("longer"))
    third = directory.read()
    assert loader.read == ["a.yaml", "b.yaml", "b.yaml"]
    assert third.entries[0] is first.entries[0]
    assert names(third) == ["a", "longer"]


def test_a_fresh_file_is_compared_by_content(tmp_path: Path) -> None:
    file = tmp_path / "a.yaml"
    file.write_text(namespace("a"))
    status = file.stat()
    clock = [status.st_mtime + 0.5]
    directory = store(tmp_path, wall_clock=lambda: clock[0])
    assert names(directory.read()) == ["a"]
    with file.open("r+") as stream:  # the same size, time and inode
        stream.write(namespace("b"))
    os.utime(file, ns=(status.st_atime_ns, status.st_mtime_ns))
    assert names(directory.read()) == ["b"]


def test_the_time_of_a_file_decides_nothing(tmp_path: Path) -> None:
    for name, time in (("a.yaml", 9), ("b.yaml", 5)):
        (tmp_path / name).write_text(namespace("a"))
        os.utime(tmp_path / name, (time, time))
    documents, [finding] = load_paths([tmp_path])
    assert [document.origin.file for document in documents] == [f"{tmp_path}/b.yaml"]
    assert "has the later file name" in finding.message
    directory = store(tmp_path)
    before = directory.read()
    os.utime(tmp_path / "a.yaml", (7, 7))
    assert directory.read() == before


def test_what_a_directory_holds_beside_configuration(tmp_path: Path) -> None:
    file = tmp_path / "values.yaml"
    file.write_text("replicas: 1\n")
    found = store(tmp_path).read()
    assert [(each.code, each.level) for entry in found.entries for each in entry.findings] == [("MD0067", "Info")]
    assert found.uncertain == (str(file),), "an object may have been there"
    named = store(file).read()
    assert [each.level for entry in named.entries for each in entry.findings] == ["Error"]


def test_deleted_and_moved(tmp_path: Path) -> None:
    file = tmp_path / "a.yaml"
    file.write_text(namespace("a"))
    directory = store(tmp_path)
    directory.read()
    file.rename(tmp_path / "b.yaml")
    assert [entry.file for entry in directory.read().entries] == [f"{tmp_path}/b.yaml"]
    (tmp_path / "b.yaml").unlink()
    assert directory.read() == SourceSet("files")


def test_loops_of_links_end(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(namespace("a"))
    (tmp_path / "loop").symlink_to(tmp_path, target_is_directory=True)
    (tmp_path / "self.yaml").symlink_to(tmp_path / "self.yaml")
    found = store(tmp_path).read()
    assert names(found) == ["a"]
    assert len(found.findings) == 1
    assert f"{tmp_path}/self.yaml: error MD0007: cannot be read: too many levels of symbolic links" in messages(found)


def test_links_are_followed(tmp_path: Path) -> None:
    data = tmp_path / "..2024"  # as Kubernetes mounts a ConfigMap
    data.mkdir()
    (data / "a.yaml").write_text(namespace("a"))
    (tmp_path / "..data").symlink_to(data)
    (tmp_path / "a.yaml").symlink_to(tmp_path / "..data" / "a.yaml")
    assert names(store(tmp_path).read()) == ["a"]


def test_a_link_to_nowhere(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").symlink_to(tmp_path / "gone")
    (tmp_path / "b").symlink_to(tmp_path / "gone")
    found = store(tmp_path).read()
    assert messages(found) == [f"{tmp_path}/a.yaml: error MD0007: cannot be read: there is no such file or directory"]
    assert found.uncertain == (f"{tmp_path}/a.yaml",)


def test_what_is_not_a_file(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe.yaml")
    expected = [f"{tmp_path}/pipe.yaml: error MD0007: cannot be read: this is not a regular file"]
    assert messages(store(tmp_path).read()) == expected
    assert messages(store(tmp_path / "pipe.yaml").read()) == expected


def test_a_missing_path(tmp_path: Path) -> None:
    missing = tmp_path / "none"
    found = store(missing).read()
    assert messages(found) == [f"{missing}: error MD0007: cannot be read: there is no such file or directory"]
    assert found.uncertain == (str(missing), f"{missing}/")


def test_a_large_file_may_begin_with_anything(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshd.config.documents.directory.LARGE_FILE_SIZE", 1000)
    (tmp_path / "a.yaml").write_text(f"# {'x' * 70_000}\n{namespace('a')}")
    assert names(store(tmp_path).read()) == ["a"]


@pytest.mark.slow
def test_large_files_are_read_only_if_they_are_configuration(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(namespace("a"))
    (tmp_path / "big.yaml").write_text("apiVersion: " + "x" * 70_000_000)
    (tmp_path / "data.json").write_text("[" + "1," * 5_000_000 + "1]")
    loader = CountingLoader()
    found = DirectoryStore([tmp_path], loader, wall_clock=later).read()
    assert loader.read == ["a.yaml"]
    assert names(found) == ["a"]
    assert messages(found) == [
        (
            f"{tmp_path}/big.yaml:1:1: error MD0001: the file has 70000012 bytes, but the limit is 67108864; "
            "split it into several files"
        ),
        # Nobody said that it was configuration.
        (
            f"{tmp_path}/data.json:1:1: info MD0067: the file has 10000003 bytes and does not begin with a resource, "
            "so it is not read"
        ),
    ]
    assert found.uncertain == (f"{tmp_path}/big.yaml", f"{tmp_path}/data.json")


@pytest.mark.slow
def test_five_megabytes_of_configuration_are_read(tmp_path: Path) -> None:
    (tmp_path / "big.yaml").write_text(f"{namespace('a')}# {'x' * 5_000_000}\n")
    assert names(store(tmp_path).read()) == ["a"]


def test_the_size_of_a_file_is_a_setting(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(namespace("a"))
    found = DirectoryStore([tmp_path], Loader(Limits(max_bytes=10)), wall_clock=later).read()
    assert "but the limit is 10" in messages(found)[0]


def test_the_number_of_files_is_bounded(tmp_path: Path) -> None:
    for name in "abc":
        (tmp_path / f"{name}.yaml").write_text(namespace(name))
    found = store(tmp_path, limits=DirectoryLimits(max_files=2)).read()
    assert names(found) == ["a", "b"]
    assert messages(found) == ["error MD0007: cannot be read: there are more than 2 files"]
    assert found.uncertain == (f"{tmp_path}/c.yaml",)


def test_the_depth_of_directories_is_bounded(tmp_path: Path) -> None:
    deep = tmp_path / "a" / "b"
    deep.mkdir(parents=True)
    (deep / "x.yaml").write_text(namespace("x"))
    found = store(tmp_path, limits=DirectoryLimits(max_levels=1)).read()
    assert names(found) == []
    assert messages(found) == [f"{deep}: error MD0007: cannot be read: this is more than 1 directories deep"]
    assert found.uncertain == (f"{deep}/",)


def test_a_mistake_makes_its_file_unsure(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(namespace("a") + "---\nkind: [\n")
    (tmp_path / "b.yaml").write_text("apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: {name: x}\n")
    found = store(tmp_path).read()
    assert names(found) == ["a"]
    assert found.uncertain == (f"{tmp_path}/a.yaml",)


UNREADABLE = """
    import os
    from meshd.config.yaml.loader import Loader
    from meshd.config.documents.directory import DirectoryStore
    loader = Loader()
    loader.load(b"a: 1", "warm")  # whatever is imported late is imported while it can be
    if os.getuid() == 0:
        os.setgid(65534)
        os.setuid(65534)
    found = DirectoryStore(["."], loader, wall_clock=lambda: 1e12).read()
    for finding in found.findings:
        print(finding)
    print(found.uncertain)
    print([entry.document.name for entry in found.entries if entry.document])
"""


@pytest.mark.slow
def test_what_may_not_be_read(tmp_path: Path) -> None:
    """In a process without root's rights, which would read everything."""
    root = tmp_path / "store"
    root.mkdir(mode=0o755)
    (root / "good.yaml").write_text(namespace("good"))
    (root / "locked.yaml").write_text(namespace("locked"))
    (root / "closed").mkdir()
    (root / "closed" / "x.yaml").write_text(namespace("x"))
    (root / "locked.yaml").chmod(0)
    (root / "closed").chmod(0)
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[3])}
    try:
        result = run_command([sys.executable, "-c", textwrap.dedent(UNREADABLE)], env=environment, cwd=root)
    finally:
        (root / "closed").chmod(0o755)
    assert result.stderr == ""
    hint = "cannot be read: permission denied; give the user that runs meshd read permission"
    assert result.stdout.splitlines() == [
        f"closed: error MD0007: {hint}",
        f"locked.yaml: error MD0007: {hint}",
        "('closed', 'closed/', 'locked.yaml')",
        "['good']",
    ]


def test_load_paths(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(namespace("prod"))
    (tmp_path / "b.yaml").write_text("kind: [")
    documents, findings = load_paths([tmp_path])
    assert [str(each) for each in documents] == ["Namespace prod"]
    assert [finding.code for finding in findings] == ["MD0001"]
    documents, findings = load_paths([tmp_path / "a.yaml", str(tmp_path / "none.yaml")])
    assert len(documents) == 1
    assert str(findings[0]) == (
        f"{tmp_path}/none.yaml: error MD0007: cannot be read: there is no such file or directory"
    )


@pytest.mark.parametrize("paths", [[], ["."]])
def test_load_paths_never_fails(paths: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert load_paths(paths) == ((), ())


def test_a_copy_that_keeps_its_time_and_size_is_read(tmp_path: Path) -> None:
    file = tmp_path / "a.yaml"
    file.write_text(namespace("a"))
    directory, status = store(tmp_path), file.stat()
    directory.read()
    file.write_text(namespace("b"))
    while file.stat().st_ctime_ns == status.st_ctime_ns or file.stat().st_mtime_ns != status.st_mtime_ns:
        os.utime(file, ns=(status.st_atime_ns, status.st_mtime_ns))
    assert names(directory.read()) == ["b"]
