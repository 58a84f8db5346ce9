"""Writes the needed files of an earlier revision to another directory, as a checkout would leave them.

Git writes the changed files, and the others are copied from the working tree. A changed file that Git cannot write is
copied too, so that its findings do not count as new. Of the ignored files, only those in charts and kustomizations are
copied, such as the result of ``helm dependency build``. Others count as new, so that no finding in generated files is
hidden.
"""

from __future__ import annotations

import os
import shlex
import shutil
import tempfile
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import attrs

from meshd.analysis.comparison.git import SUBMODULE, SYMLINK, Git, GitEntry
from meshd.analysis.comparison.needs import Needs, is_in
from meshd.analysis.repository.documents import is_stored_form, mentions_resources
from meshd.analysis.repository.listing import TOOL_DIRECTORIES, read_bytes
from meshd.analysis.repository.skipped import SkipReason
from meshd.config.documents.files import LARGE_FILE_SIZE, YAML_SUFFIXES, begins_with_an_object, has_suffix
from meshd.config.yaml.parser import parse
from meshd.grouping import grouped

_ATTRIBUTES: Final = ".gitattributes"
_OUTSIDE_CHECKOUT: Final = SkipReason(
    "file",
    "it is outside the sparse checkout: add its directory with `git sparse-checkout add`, or name only directories "
    "that are checked out",
)
_PARTLY_FILTERED: Final = SkipReason(
    "file",
    "one of its two versions is encrypted or a pointer of Git LFS: run `git-crypt unlock`, or `git lfs install` and "
    "`git lfs pull` without GIT_LFS_SKIP_SMUDGE",
)


@attrs.frozen(eq=False)
class _Tree:
    """The earlier commit of the repository or of a submodule. ``prefix`` is its path with a slash, or ""."""

    git: Git
    commit: str
    prefix: str
    entries: Mapping[str, GitEntry]
    index: Mapping[str, GitEntry]
    changed: Collection[str]
    left_out: Collection[str]
    """The paths of both sides that are outside a sparse checkout."""

    @classmethod
    def read(cls, git: Git, commit: str, prefix: str) -> _Tree:
        entries = {path: entry for path, entry in git.tree(commit).items() if _is_safe(path)}
        if git.directory:
            return cls(git, commit, prefix, entries, {}, entries.keys(), ())
        index, left_out = git.index()
        left_out |= git.outside_sparse_checkout(entries.keys() - index.keys())
        changed = git.changed() | {entry.path for entry in {*entries.values()} ^ {*index.values()}}
        return cls(git, commit, prefix, entries, index, changed, left_out)

    @property
    def attributes(self) -> list[GitEntry] | None:
        """The files with its attributes; None if the working tree has the same."""
        if self.git.directory is None and not any(path.endswith(_ATTRIBUTES) for path in self.changed):
            return None
        return [entry for path, entry in self.entries.items() if path.rpartition("/")[2] == _ATTRIBUTES]


class _Item(NamedTuple):
    tree: _Tree
    entry: GitEntry


class Checkout:
    """Writes one revision. Its methods raise ``GitError`` and ``OSError``."""

    def __init__(self, root: Path, needs: Needs, target: Path) -> None:
        self._root = root
        self._needs = needs
        self.target = target
        self._trees: list[_Tree] = []
        self._remaining: dict[str, _Item] = {}
        self._links: dict[str, Path] = {}
        """The absolute path to which each link would lead in the working tree."""
        self.files: list[Path] = []
        """The written files."""
        self.ignored: list[str] = []
        """The paths of the ignored files that were copied."""
        self.unread: dict[str, SkipReason] = {}
        """The changed paths that cannot be compared."""

    def write(self, git: Git, commit: str) -> None:
        """Write the needed files of a commit. A further round is needed only if a file or a link names more."""
        self.target.mkdir(parents=True)
        # The analysis recognizes a repository by this name, and reads its remotes there.
        (self.target / ".git").symlink_to(self._root / ".git")
        self._add_tree(_Tree.read(git, commit, ""))
        while needed := [path for path, item in self._remaining.items() if self._is_needed(path, item.entry)]:
            for tree, entries in grouped(map(self._remaining.pop, needed)).items():
                self._write_entries(tree, entries)
        for tree in self._trees:
            self._copy_ignored(tree)
            self._check_new_submodules(tree)
            self._check_left_out(tree)
        _write_links(self._links, self._root, self.target)

    def _add_tree(self, tree: _Tree) -> None:
        self._trees.append(tree)
        self._needs.add_packages(tree.prefix + path for path in (*tree.entries, *tree.index))
        for path, entry in tree.entries.items():
            if path not in tree.left_out:
                self._remaining[tree.prefix + path] = _Item(tree, entry)

    def _is_needed(self, path: str, entry: GitEntry) -> bool:
        return self._needs.has_directory(path) if entry.mode in {SYMLINK, SUBMODULE} else self._needs.has_file(path)

    def _write_entries(self, tree: _Tree, entries: Sequence[GitEntry]) -> None:
        stored = [entry for entry in entries if entry.path in tree.changed and entry.mode != SUBMODULE]
        problems = _export(tree, stored, self.target / tree.prefix)
        links = [entry for entry in stored if entry.mode == SYMLINK and entry.path not in problems]
        link_texts = dict(zip(links, tree.git.link_targets(links), strict=True))
        for entry in entries:
            path = tree.prefix + entry.path
            current = self._root / path
            if entry.path in tree.changed and _is_partly_filtered(self.target / path, current):
                (self.target / path).unlink()
                problems[entry.path] = _PARTLY_FILTERED
            if entry.path in problems and self._may_have_been_configuration(path):
                self.unread[path] = problems[entry.path]
            if entry.mode == SUBMODULE:
                self._add_submodule(tree, entry)
            elif entry in link_texts:
                self._add_link(path, link_texts[entry])
            elif entry.mode == SYMLINK and current.is_symlink():
                self._add_link(path, str(current.readlink()))
            else:
                if entry.path not in tree.changed or entry.path in problems:
                    self._copy_file(path)
                self.files.append(self.target / path)
                self._needs.read(path, self.target / path)

    def _may_have_been_configuration(self, path: str) -> bool:
        """A JSON file that has the data of another program now is taken to have had such data before."""
        if not has_suffix(path, (".json",)) or is_in(path, self._needs.packages):
            return True
        return not read_bytes(self._root / path).strip() or begins_with_an_object(self._root / path)

    def _add_link(self, path: str, text: str) -> None:
        destination = Path(os.path.normpath((self._root / path).parent / text))
        self._links[path] = destination
        if destination.is_relative_to(self._root):
            inner = str(destination.relative_to(self._root))
            item = self._remaining.get(inner)
            self._needs.follow(path, inner, is_file=item is not None and item.entry.mode not in {SYMLINK, SUBMODULE})

    def _copy_file(self, path: str) -> None:
        source, target = self._root / path, self.target / path
        if not source.is_file():
            return
        is_large = source.stat().st_size > LARGE_FILE_SIZE
        is_data = is_large and not is_in(path, self._needs.packages) and not begins_with_an_object(source)
        if is_data or not os.access(source, os.R_OK):
            # The analysis does not read it either, and must give the same reason.
            _with_directory(target).symlink_to(source)
        else:
            shutil.copyfile(source, _with_directory(target))

    def _copy_ignored(self, tree: _Tree) -> None:
        packages = self._needs.packages
        for inner in tree.git.ignored() if packages and tree.index else ():
            path = tree.prefix + inner
            is_dependency = is_in(path, packages) and TOOL_DIRECTORIES.isdisjoint(path.split("/"))
            if is_dependency and inner not in tree.entries and self._needs.has_file(path):
                self._copy_file(path)
                self.ignored.append(path)

    def _add_submodule(self, tree: _Tree, entry: GitEntry) -> None:
        """One that is not initialized is empty on both sides."""
        path, current = tree.prefix + entry.path, tree.index.get(entry.path)
        is_changed = current != entry
        git = Git(self._root / path)
        if current is not None and current.mode == SUBMODULE:
            is_initialized = os.path.lexists(git.root / ".git")
            if is_changed and (not is_initialized or git.find_commit("HEAD") == entry.object_id):
                self.unread[path] = _not_updated(tree.git, entry.path)
            if not is_initialized:
                return
        elif directory := tree.git.former_submodule(tree.commit, entry.path):
            git = Git(self.target, directory)
        else:
            hint = f"run `git submodule update --init` once in a checkout of {tree.commit[:12]}"
            self.unread[path] = SkipReason("submodule", f"it was removed, and this clone never had its files: {hint}")
            return
        if git.fetch_commit(entry.object_id):
            self._add_tree(_Tree.read(git, entry.object_id, f"{path}/"))
            return
        hint = f"run `{git.command} fetch origin {entry.object_id}`"
        self.unread[path] = SkipReason("submodule", f"its earlier commit cannot be fetched: {hint}")
        if git.directory is None:
            self._add_tree(_Tree.read(git, "HEAD", f"{path}/"))

    def _check_new_submodules(self, tree: _Tree) -> None:
        for path in tree.changed:
            is_submodule = path in tree.index and tree.index[path].mode == SUBMODULE
            if is_submodule and not os.path.lexists(tree.git.root / path / ".git"):
                reason = _OUTSIDE_CHECKOUT if path in tree.left_out else _not_updated(tree.git, path)
                self.unread[tree.prefix + path] = reason

    def _check_left_out(self, tree: _Tree) -> None:
        """Outside a sparse checkout, resources may only move, and their comments may change."""
        paths = [path for path in tree.changed if path in tree.left_out and self._needs.has_file(tree.prefix + path)]
        if not paths:
            return
        now = attrs.evolve(tree, commit="HEAD", entries=tree.index)
        sides = [self._documents(side, paths) for side in (tree, now)]
        earlier, current = (Counter(text for texts in side.values() for text in texts) for side in sides)
        for side in sides:
            for path, texts in side.items():
                if any(earlier[text] != current[text] for text in texts):
                    self.unread[tree.prefix + path] = _OUTSIDE_CHECKOUT

    def _documents(self, tree: _Tree, paths: Iterable[str]) -> dict[str, list[str]]:
        """The content of those files that have resources or belong to a package."""
        directory = Path(tempfile.mkdtemp(dir=self.target.parent))
        entries = [tree.entries[path] for path in paths if path in tree.entries]
        problems = _export(tree, entries, directory)
        documents = {}
        for entry in entries:
            text = read_bytes(directory / entry.path)
            if entry.path in problems or entry.mode == SYMLINK:
                documents[entry.path] = [entry.object_id]
            elif mentions_resources(text) or is_in(tree.prefix + entry.path, self._needs.packages):
                parsed = parse(text)
                documents[entry.path] = [entry.object_id] if parsed.problems else [repr(e.value) for e in parsed.trees]
        return documents


def _export(tree: _Tree, entries: Sequence[GitEntry], target: Path) -> dict[str, SkipReason]:
    """Fetch files and links, and write the files. Return the problems by path."""
    if not entries:
        return {}
    git, attributes = tree.git, tree.attributes
    missing = git.fetch_files(tree.commit, (*entries, *(attributes or ())))
    if attributes is not None:
        attributes = [entry for entry in attributes if entry.object_id not in missing]
    files = [entry for entry in entries if entry.mode != SYMLINK and entry.object_id not in missing]
    problems = {
        path: SkipReason("file", f"Git cannot write its earlier version ({error}): repair the filter of this file")
        for path, error in git.export(files, target, attributes).items()
    }
    hint = f"run `{git.command} fetch --refetch` with access to the remote, or clone the repository again"
    not_stored = SkipReason("file", f"Git does not have its earlier version: {hint}")
    return problems | {entry.path: not_stored for entry in entries if entry.object_id in missing}


def _is_partly_filtered(*versions: Path) -> bool:
    """Whether only one version of a file is readable. Its resources would count as added or as removed."""
    is_yaml = all(has_suffix(file, YAML_SUFFIXES) and file.is_file() for file in versions)
    return is_yaml and len({is_stored_form(read_bytes(file)) for file in versions}) > 1


def _not_updated(git: Git, path: str) -> SkipReason:
    command = f"{git.command} submodule update --init --recursive -- {shlex.quote(path)}"
    return SkipReason("submodule", f"its new commit is not checked out: run `{command}`")


def _is_safe(path: str) -> bool:
    """Git refuses to check out these paths too, but a commit can have them."""
    return not path.startswith("/") and {"..", ".git"}.isdisjoint(path.lower().split("/"))


def _with_directory(file: Path) -> Path:
    file.parent.mkdir(parents=True, exist_ok=True)
    return file


def _write_links(links: Mapping[str, Path], root: Path, target: Path) -> None:
    """Links come after all files and directories, so that nothing is written through one of them."""
    for path in links:
        _with_directory(target / path)
    for path, destination in links.items():
        if os.path.lexists(target / path):
            continue
        if destination.is_relative_to(root):
            (target / path).symlink_to(target / destination.relative_to(root))
        else:
            (target / path).symlink_to(destination)


def earlier_path(git: Git, commit: str, path: str) -> str:
    """Where a commit has a file or a directory that has moved to ``path`` since then; else ``path`` itself."""
    for old, new in git.renames(commit):
        if new == path:
            return old
        inner = new.removeprefix(path)
        if new.startswith(f"{path}/") and old.endswith(inner):
            return old.removesuffix(inner)
    return path
