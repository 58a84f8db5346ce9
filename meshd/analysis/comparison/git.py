"""Reads a Git repository with the user's ``git``. No command here writes to the working tree or the index."""

from __future__ import annotations

import contextlib
import io
import os
import re
import shlex
import shutil
import subprocess
import tempfile
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Final, NamedTuple

import attrs

from meshd.errors import MeshdError
from meshd.text import printable

SYMLINK: Final = "120000"
SUBMODULE: Final = "160000"
"""Git's modes of an entry, besides those of regular files."""

_HOOK_VARIABLES: Final = frozenset({"GIT_DIR", "GIT_WORK_TREE", "GIT_COMMON_DIR", "GIT_INDEX_FILE", "GIT_PREFIX"})
"""Git sets them for its hooks. They would override the repository of a path, such as that of a submodule."""
_OBJECT_ID: Final = re.compile(r"[0-9a-f]{40,64}")
_CONFIG_FILES: Final = tuple(f":(icase)*.{suffix}" for suffix in ("yaml", "yml", "json"))
_TEMPORARY_INDEX: Final = (
    *("core.splitIndex=false", "core.fsmonitor=", f"core.hooksPath={os.devnull}"),
    *("core.sparseCheckoutCone=false", "index.sparse=false"),
)
"""With these settings, a command with another index leaves nothing in the repository, and starts no hook."""
_ONLY_OBJECTS: Final = ("fetch.negotiationAlgorithm=noop", "gc.auto=0", "maintenance.auto=false")
_UNKNOWN_OPTION: Final = 129


class RevisionError(MeshdError):
    """The command line names no revision of one repository. The message says how to correct that."""


class GitError(MeshdError):
    """A command of Git has failed."""

    def __init__(self, message: str, status: int = 0) -> None:
        super().__init__(message)
        self.status = status


class GitEntry(NamedTuple):
    """A file, a symbolic link or a submodule. ``path`` begins at the root of the repository."""

    path: str
    mode: str
    object_id: str


@attrs.frozen(slots=False)
class Git:
    """One repository, by the real path of its working tree. Each method can raise ``GitError``."""

    root: Path
    directory: Path | None = None
    """Git's own directory, for a submodule that has no working tree any more."""

    @classmethod
    def of(cls, path: Path) -> Git:
        """The repository that contains a path.

        Raises:
            RevisionError: There is none.
        """
        real = Path(os.path.realpath(path))
        directory = next(parent for parent in (real, *real.parents) if parent.is_dir())
        try:
            root = cls(directory)._line("rev-parse", "--show-toplevel")
        except GitError as error:
            raise RevisionError(f"{printable(str(path))} must be in a Git repository: {error}") from error
        return cls(Path(os.path.realpath(root)))

    @property
    def command(self) -> str:
        """The beginning of a command for this repository, for messages."""
        if self.directory:
            return f"git --git-dir {shlex.quote(str(self.directory))} --work-tree ."
        return f"git -C {shlex.quote(str(self.root))}"

    def commit_of(self, revision: str) -> str:
        """The ID of a commit, branch or tag.

        Raises:
            RevisionError: The repository does not have it.
        """
        if commit := self.find_commit(revision):
            return commit
        problem = f"the Git repository {self.root} has no commit {revision!r}"
        if revision and not revision.strip("0"):
            raise RevisionError(f"{problem}: CI has no earlier commit here, so run this job only for pull requests")
        if ".." in revision:
            raise RevisionError(f'{problem}: name one commit instead of a range, such as "$(git merge-base A B)"')
        if self._is_shallow():
            raise RevisionError(
                f"{problem}, and is a shallow clone: run `{self.command} fetch --unshallow origin "
                "'+refs/heads/*:refs/remotes/origin/*'`, or clone it with its history (GitHub Actions: fetch-depth: 0; "
                "GitLab: GIT_DEPTH: 0)"
            )
        if not revision:
            raise RevisionError(f"{problem}: the value is empty; CI sets its variable only for pull requests")
        raise RevisionError(
            f"{problem}: name a commit, a tag or a branch such as origin/main, or run `{self.command} fetch` first"
        )

    def find_commit(self, revision: str) -> str:
        """The ID of a commit, branch or tag; "" if the repository does not have it."""
        # A suffix would become a part of a revision such as :/text, so this needs two steps.
        object_id = self._resolve(revision)
        return object_id and self._resolve(f"{object_id}^{{commit}}")

    def has_path(self, commit: str, path: str) -> bool:
        """Whether a commit has a file or a directory."""
        return path == "." or bool(self._resolve(f"{commit}:{path}"))

    def _resolve(self, revision: str) -> str:
        if revision.startswith("-"):
            return ""
        object_id = self._line("rev-parse", "--verify", "--quiet", revision, may_fail=True)
        return object_id if _OBJECT_ID.fullmatch(object_id) else ""

    def _is_shallow(self) -> bool:
        return self._line("rev-parse", "--is-shallow-repository") == "true"

    def tree(self, commit: str) -> dict[str, GitEntry]:
        """The entries of a commit, by their paths."""
        entries = {}
        for record in self._records("ls-tree", "-z", "-r", commit):
            fields, _, path = record.partition("\t")
            mode, _type, object_id = fields.split()
            entries[path] = GitEntry(path, mode, object_id)
        return entries

    def index(self) -> tuple[dict[str, GitEntry], set[str]]:
        """The entries of the index, and the paths of those that a sparse checkout leaves out."""
        entries, left_out = {}, set()
        for record in self._records("ls-files", "-z", "-t", "--stage"):
            fields, _, path = record.partition("\t")
            tag, mode, object_id, _stage = fields.split()
            entries[path] = GitEntry(path, mode, object_id)
            if tag == "S" and not os.path.lexists(self.root / path):
                left_out.add(path)
        return entries, left_out

    def ignored(self) -> list[str]:
        """The paths of the untracked files that Git ignores."""
        return self._records("ls-files", "-z", "--others", "--ignored", "--exclude-standard")

    def ignored_among(self, paths: Collection[str]) -> set[str]:
        """Those of some files and directories that Git ignores."""
        names = b"".join(os.fsencode(path) + b"\0" for path in paths)
        output = self._run("check-ignore", "-z", "--stdin", stdin=names, may_fail=True) if paths else b""
        return set(map(os.fsdecode, output.split(b"\0")[:-1]))

    def changed(self) -> set[str]:
        """The paths that may differ between the index and the working tree."""
        paths = set(self._records("diff-files", "-z", "--name-only", "--ignore-submodules"))
        # Some only have another time. To compare their content, Git needs their filters, which may fail.
        with contextlib.suppress(GitError):
            paths = paths and paths.intersection(self._records("ls-files", "-z", "--modified"))
        return paths

    def renames(self, commit: str) -> Iterator[tuple[str, str]]:
        """The old and the new path of each tracked YAML or JSON file that has moved since a commit."""
        flags = ("-z", "--name-status", "--find-renames", "--diff-filter=R")
        records = self._records("diff-index", *flags, commit, "--", *_CONFIG_FILES, may_fail=True)
        return zip(records[1::3], records[2::3], strict=True)

    def config_files(self) -> list[str]:
        """The paths of the YAML and JSON files that Git does not ignore."""
        return self._records("ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *_CONFIG_FILES)

    def outside_sparse_checkout(self, paths: Collection[str]) -> set[str]:
        """The paths that a checkout would leave out. Git decides that for empty files in a temporary repository."""
        if not paths or self._line("config", "--bool", "core.sparseCheckout", may_fail=True) != "true":
            return set()
        patterns = self.root / self._line("rev-parse", "--git-path", "info/sparse-checkout")
        if not patterns.is_file():
            return set()
        with tempfile.TemporaryDirectory(prefix="meshd-") as directory:
            trial = Git(Path(directory))
            trial._run("init", "--quiet", "--template=")
            (trial.root / ".git/info").mkdir()
            shutil.copyfile(patterns, trial.root / ".git/info/sparse-checkout")
            empty = trial._line("hash-object", "-w", "--stdin")
            index = str(trial.root / ".git/listed")
            trial._write_index((GitEntry(path, "100644", empty) for path in paths), {"GIT_INDEX_FILE": index})
            tree = trial._run("write-tree", variables={"GIT_INDEX_FILE": index}).decode().strip()
            trial._run("read-tree", "-m", "-u", tree, settings=(*_TEMPORARY_INDEX, "core.sparseCheckout=true"))
            return {path for path in paths if not (trial.root / path).exists()}

    def former_submodule(self, commit: str, path: str) -> Path | None:
        """Git's directory for a submodule of a commit, if it was ever initialized here."""
        records = self._records("config", "-z", "--list", f"--blob={commit}:.gitmodules", may_fail=True)
        for key, _, value in (record.partition("\n") for record in records):
            name = key.removeprefix("submodule.").removesuffix(".path")
            if key.endswith(".path") and value == path and ".." not in name:
                directory = self.root / self._line("rev-parse", "--git-path", f"modules/{name}")
                return directory if directory.is_dir() else None
        return None

    def fetch_commit(self, commit: str) -> bool:
        """Fetch a commit that is missing, as ``git submodule update`` does. Return whether it is there now."""
        if self.find_commit(commit):
            return True
        self._fetch("origin", [commit], *(["--depth=1"] if self._is_shallow() else []))
        return bool(self.find_commit(commit))

    def fetch_files(self, commit: str, entries: Iterable[GitEntry]) -> set[str]:
        """Fetch the missing content of some entries of a commit with one request. Return the IDs that stay missing.

        In a partial clone, each other command would start one fetch for each file.
        """
        wanted = {entry.object_id for entry in entries}
        missing = wanted and wanted & self._missing_objects(commit)
        for remote in self._promisor_remotes() if missing else ():
            self._fetch(remote, sorted(missing), "--filter=blob:none")
            missing &= self._missing_objects(commit)
            if not missing:
                break
        return missing

    def _missing_objects(self, commit: str) -> set[str]:
        lines = self._run("rev-list", "--objects", "--missing=print", f"{commit}^{{tree}}").split(b"\n")
        return {line[1:].decode(errors="replace") for line in lines if line.startswith(b"?")}

    def _promisor_remotes(self) -> list[str]:
        marked = (
            re.fullmatch(r"remote\.(.+)\.promisor", key) for key, value in self._config.items() if value == "true"
        )
        names = (self._config.get("extensions.partialclone"), *(match[1] for match in marked if match))
        return list(dict.fromkeys(filter(None, names)))

    def _fetch(self, remote: str, object_ids: Sequence[str], *flags: str) -> None:
        """The caller checks which objects have arrived."""
        command = ("fetch", "--quiet", "--no-tags", "--recurse-submodules=no", *flags)
        names = "".join(f"{object_id}\n" for object_id in object_ids).encode()
        try:
            self._run(*command, "--no-write-fetch-head", "--stdin", "--", remote, stdin=names, settings=_ONLY_OBJECTS)
        except GitError as error:
            if error.status == _UNKNOWN_OPTION:
                # Git has the last two options since 2.29.
                self._run(*command, "--", remote, *object_ids, may_fail=True)

    def link_targets(self, links: Sequence[GitEntry]) -> Iterator[str]:
        """The text of each symbolic link. None may be missing."""
        names = "".join(f"{link.object_id}\n" for link in links)
        output = io.BytesIO(self._run("cat-file", "--batch", stdin=names.encode()) if links else b"")
        for _ in links:
            size = int(output.readline().split()[-1])
            yield os.fsdecode(output.read(size))
            output.readline()

    def export(
        self, files: Sequence[GitEntry], target: Path, attributes: Sequence[GitEntry] | None = None
    ) -> dict[str, str]:
        """Write files as a checkout does, with Git's filters and conversions. Return the errors by path.

        Args:
            files: Regular files. None may be missing.
            target: The directory that stands for the root.
            attributes: The ``.gitattributes`` files to use instead of those of the working tree.
        """
        if not files:
            return {}
        # Git would write the stored content if a filter fails that is not required.
        drivers = (
            re.fullmatch(r"(filter\..+)\.(?:smudge|process)", key) for key, value in self._config.items() if value
        )
        settings = (*_TEMPORARY_INDEX, *(f"{driver[1]}.required=true" for driver in drivers if driver))
        with tempfile.TemporaryDirectory(prefix="meshd-") as directory:
            variables = {"GIT_INDEX_FILE": f"{directory}/index"}
            self._write_index((*files, *(attributes or ())), variables)
            if attributes is not None:
                # Git uses the attributes of the index only if the working tree has none.
                variables |= {"GIT_DIR": self._line("rev-parse", "--absolute-git-dir"), "GIT_WORK_TREE": directory}
            git = self if attributes is None else Git(Path(directory))

            def write(paths: Iterable[str]) -> str:
                names = b"".join(os.fsencode(path) + b"\0" for path in paths)
                command = ("checkout-index", "--force", f"--prefix={target}/", "-z", "--stdin")
                try:
                    git._run(*command, stdin=names, settings=settings, variables=variables)
                except GitError as error:
                    return str(error)
                return ""

            if not write(file.path for file in files):
                return {}
            # Git stops at the first error.
            errors = {file.path: write([file.path]) for file in files if not (target / file.path).exists()}
            return {path: error for path, error in errors.items() if error}

    def _write_index(self, entries: Iterable[GitEntry], variables: Mapping[str, str]) -> None:
        records = b"".join(os.fsencode(f"100644 {entry.object_id}\t{entry.path}\0") for entry in entries)
        self._run("update-index", "-z", "--index-info", stdin=records, settings=_TEMPORARY_INDEX, variables=variables)

    @cached_property
    def _config(self) -> dict[str, str]:
        records = (record.partition("\n") for record in self._records("config", "-z", "--list"))
        return {key: value for key, _, value in records}

    def _line(self, *arguments: str, may_fail: bool = False) -> str:
        return os.fsdecode(self._run(*arguments, may_fail=may_fail).removesuffix(b"\n"))

    def _records(self, *arguments: str, may_fail: bool = False) -> list[str]:
        return [os.fsdecode(record) for record in self._run(*arguments, may_fail=may_fail).split(b"\0")[:-1]]

    def _run(
        self,
        *arguments: str,
        stdin: bytes = b"",
        may_fail: bool = False,
        settings: Iterable[str] = (),
        variables: Mapping[str, str] | None = None,
    ) -> bytes:
        program = shutil.which("git")
        if program is None:
            raise GitError("git is not installed: install it, or add it to PATH")
        environment = {name: value for name, value in os.environ.items() if name not in _HOOK_VARIABLES}
        if self.directory:
            environment |= {"GIT_DIR": str(self.directory), "GIT_WORK_TREE": str(self.root)}
        environment |= variables or {}
        flags = [flag for setting in settings for flag in ("-c", setting)]
        command = [program, "-C", str(self.root), *flags, *arguments]
        result = subprocess.run(  # noqa: S603 - The arguments are a list, and no shell reads them.
            command, input=stdin, capture_output=True, env=environment, check=False
        )
        if not result.returncode:
            return result.stdout
        if may_fail:
            return b""
        errors = " ".join(result.stderr.decode(errors="replace").split())
        raise GitError(f"git {arguments[0]} failed: {printable(errors)}", result.returncode)
