"""Builds all files of a release from the current commit, into ``dist/VERSION``: ``make release``.

The same commit gives the same bytes, on a machine with the same versions of Python, the C compiler and Debian's packages.
``--only`` selects artefacts, for example ``--only wheel,deb``. ``--add`` keeps the other files of an earlier run.

The image, the Debian package, the single file and the compiled wheel exist once for each type of processor, and contain
compiled modules. The last three have them for each supported Python. ``--architectures`` and ``--pythons`` select fewer.
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory

import attrs
from packaging.version import Version

from tools import manual
from tools.artefacts import deb, image, libraries, notes, pythons, sbom, tree
from tools.artefacts.architectures import ARCHITECTURES, NATIVE, Architecture
from tools.artefacts.archives import files_below, gzipped, tar
from tools.artefacts.source import Release, commit_time, export, git

ROOT = Path(__file__).parents[1]
SUMS = "SHA256SUMS"
SAME_AFTER_UPLOAD = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
"""GitHub replaces other characters in the names of uploaded files."""
ONLY_FOR_TESTS = "ONLY-FOR-TESTS.txt"
"""The file that marks the result of ``--quick``."""


@attrs.define
class Build:
    """One run for one type of processor. Each method writes one artefact."""

    release: Release
    target: Path
    packages: Path
    """The directory with meshd and its libraries."""

    def source(self) -> None:
        """The source archive."""
        self._hatchling("sdist")

    def wheel(self) -> None:
        """The wheel that contains only Python."""
        self._hatchling("wheel")

    def compiled(self) -> None:
        """The wheel with compiled modules."""
        with TemporaryDirectory() as folder:
            library, built = Path(folder, "library"), Path(folder, "built")
            libraries.copy(self.packages, library)
            self._hatchling("wheel", target=built, MESHD_WHEEL_LIBRARY=str(library), **self._platform)
            # Names the oldest glibc with which the modules work, in the name of the file.
            self._run("auditwheel", "repair", "--patcher=none", "--wheel-dir", self.target, *built.iterdir())

    def file(self) -> None:
        """The single file."""
        path = self.target / f"meshd-{self.release.version}-linux-{self.release.architecture}"
        options = ["--compile-pyc", "--compressed", "--reproducible", "--extend-pythonpath", "-c", "meshd", "-p"]
        self._run(
            "tools.artefacts.single_file",
            *options,
            "/usr/bin/env python3",
            "--site-packages",
            self.packages,
            "-o",
            path,
            **self._platform,
        )

    def deb(self) -> None:
        """The Debian package."""
        deb.build(self.release, self.packages, self.target)

    def image(self) -> None:
        """The container image, and the file that adds it to a Compose project."""
        shutil.copy(self.release.source / "deploy/compose.yaml", self.target)
        image.build(self.release, self.packages, self.target)

    def chart(self) -> None:
        """The Helm chart, and an example for it."""
        shutil.copy(self.release.source / "examples/kubernetes/hello.yaml", self.target)
        data = tar(files_below(self.release.source / "deploy/chart", "meshd"), self.release.time)
        (self.target / f"meshd-chart-{self.release.version}.tgz").write_bytes(gzipped(data))

    def manual(self) -> None:
        """The manual as a site."""
        name = f"meshd-manual-{self.release.version}"
        with TemporaryDirectory() as folder:
            manual.build(self.release.source / "docs", Path(folder, name))
            data = tar(files_below(Path(folder, name), name), self.release.time)
        (self.target / f"{name}.tar.gz").write_bytes(gzipped(data))

    def sbom(self) -> None:
        """The software bill of materials."""
        releases = (attrs.evolve(self.release, architecture=each) for each in {NATIVE, *ARCHITECTURES.values()})
        paths = (image.file(each, self.target) for each in releases)
        system = {package for path in paths if path.exists() for package in image.debian_packages(path)}
        text = sbom.document(self.release, self.packages, sorted(system, key=attrs.astuple))
        (self.target / f"meshd-{self.release.version}.cdx.json").write_text(text, encoding="utf-8")

    def install_packages(self) -> None:
        """Install meshd and its libraries for the artefacts that contain them."""
        with TemporaryDirectory() as folder:
            self._hatchling("wheel", target=Path(folder))
            (wheel,) = Path(folder).glob("*.whl")
            tree.install(wheel, self.release.source / "constraints.txt", self.packages, self.release.architecture)

    @property
    def _platform(self) -> dict[str, str]:
        """Python's variable for cross builds, which sets the result of ``sysconfig.get_platform``."""
        return {"_PYTHON_HOST_PLATFORM": f"linux-{self.release.architecture.machine}"}

    def _hatchling(self, kind: str, target: Path | None = None, **environment: str) -> None:
        self._run("hatchling", "build", "-t", kind, "-d", target or self.target, **environment)

    def _run(self, module: str, *arguments: str | Path, **environment: str) -> None:
        # Python must write no bytecode into the exported source.
        fixed = {"SOURCE_DATE_EPOCH": str(self.release.time), "PYTHONHASHSEED": "0", "PYTHONDONTWRITEBYTECODE": "1"}
        fixed |= {"MESHD_WHEEL_COMPILED": "", "MESHD_WHEEL_LIBRARY": ""}
        command = (sys.executable, "-m", module, *arguments)
        done = subprocess.run(
            command,
            cwd=self.release.source,
            env=os.environ | fixed | environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        if done.returncode:
            raise SystemExit(f"{done.stdout}{shlex.join(map(str, command))} failed")


ARTEFACTS: dict[str, Callable[[Build], None]] = {
    "source": Build.source,
    "wheel": Build.wheel,
    "compiled": Build.compiled,
    "file": Build.file,
    "deb": Build.deb,
    "image": Build.image,
    "chart": Build.chart,
    "manual": Build.manual,
    # After the image, because it also lists the image's packages.
    "sbom": Build.sbom,
}
FOR_ANY_PYTHON = {"compiled", "file", "deb"}
FOR_ONE_ARCHITECTURE = {*FOR_ANY_PYTHON, "image"}


def compiled_versions(names: list[str], selected: Iterable[str]) -> list[str]:
    """The versions of Python for which these artefacts contain compiled modules."""
    needed = {"image": (image.PYTHON,), **dict.fromkeys(FOR_ANY_PYTHON, tuple(selected))}
    return sorted({version for name in names for version in needed.get(name, ())})


def missing_programs(names: list[str], versions: list[str], architectures: list[Architecture]) -> list[str]:
    """What these artefacts need, and this machine does not have: Debian's packages, and micromamba."""
    if not versions:
        return []
    found: dict[str, object] = {"gcc": shutil.which("cc")}
    for each in architectures:
        if each.is_foreign:
            found[f"gcc-{each.triplet.replace('_', '-')}"] = shutil.which(f"{each.triplet}-gcc")
            found[f"libc6-dev-{each}-cross"] = Path("/usr", each.triplet, "include/stdio.h").exists()
            found["qemu-user-static"] = shutil.which(each.emulator[0])
    providers = {pythons.provider(version, each) for version in versions for each in (NATIVE, *architectures)}
    if "image" in names or "mmdebstrap" in providers:
        found["mmdebstrap"] = shutil.which("mmdebstrap")
        found["debian-archive-keyring"] = pythons.KEYRING.exists()
        # mmdebstrap needs it without root rights.
        found["uidmap"] = os.geteuid() == 0 or shutil.which("newuidmap")
    if "micromamba" in providers:
        found["micromamba"] = shutil.which("micromamba")
    return [name for name, is_there in found.items() if not is_there]


def installation_hint(missing: list[str]) -> str:
    """How to get the result of ``missing_programs``."""
    lines = []
    if packages := [name for name in missing if name != "micromamba"]:
        lines.append(f"programs are missing: sudo apt-get install {' '.join(packages)}")
    if "micromamba" in missing:
        lines.append(
            "micromamba is missing, which gets the Pythons that Debian does not have: install it from conda-forge, "
            f"or omit these Pythons with --pythons {','.join(pythons.SUITES)}"
        )
    return "\n".join(lines)


def build(
    target: Path, names: list[str], versions: list[str], architectures: list[Architecture], *, quick: bool
) -> Release:
    """Build the artefacts with these names, with compiled modules for these versions of Python."""

    def write(run: Build, selected: set[str], prefix: str = "") -> None:
        for name, make in ARTEFACTS.items():
            if name in selected:
                print(prefix + (make.__doc__ or name).rstrip("."), flush=True)
                make(run)

    def write_for_architecture(run: Build) -> None:
        architecture = run.release.architecture
        print(f"{architecture}: meshd and its libraries", flush=True)
        run.install_packages()
        for compiler in compilers:
            print(f"{architecture}: The compiled modules for Python {compiler.version}", flush=True)
            compiler.build(architecture, run.packages)
        write(run, FOR_ONE_ARCHITECTURE & set(names), f"{architecture}: ")

    with TemporaryDirectory(prefix="meshd-release-") as folder:
        source = Path(folder, "source")
        source.mkdir()
        release = export(ROOT, source)
        compilers = []
        for version in versions:
            print(f"Python {version} and mypyc", flush=True)
            compilers.append(libraries.Compiler.install(source, version, Path(folder, version), quick=quick))
        runs = [
            Build(attrs.evolve(release, architecture=each), target, Path(folder, each.name)) for each in architectures
        ]
        if versions:
            # The C compiler uses all processors, but the other steps use only one.
            with ThreadPoolExecutor(len(runs)) as pool:
                list(pool.map(write_for_architecture, runs))
        elif "sbom" in names:
            runs[0].install_packages()
        write(runs[0], set(names) - FOR_ONE_ARCHITECTURE)
        return attrs.evolve(release, source=ROOT)


def write_sums(target: Path, time: int) -> str:
    """Write and return the checksums of all files, in the format of ``sha256sum``. All files get the time of the commit."""
    files = [path for path in sorted(target.iterdir()) if path.name != SUMS]
    for path in files:
        if not SAME_AFTER_UPLOAD.fullmatch(path.name):
            raise SystemExit(f"{path.name}: GitHub would rename this file, and its checksum would name another file")
        os.utime(path, (time, time))
    text = "".join(f"{sha256(path.read_bytes()).hexdigest()}  {path.name}\n" for path in files)
    (target / SUMS).write_text(text, encoding="ascii")
    return text


def release_notes(changelog: str, version: str, origin: str, *, is_complete: bool) -> str:
    """The text of the release page; "" if the commit is no release. Then only some files or those for tests are built."""
    if not notes.has_unreleased(changelog):
        return notes.text(changelog, version, origin)
    if is_complete:
        raise SystemExit(
            f"CHANGELOG.md has changes under Unreleased, which the notes of {version} would omit: "
            "move them to the section of this version or of a new one. For your own use, select files with --only"
        )
    return ""


def clear(target: Path) -> None:
    """Delete the files of an earlier run. A directory with other files is probably a wrong value of ``--output``."""
    is_own = (ROOT / "dist").resolve() in target.resolve().parents or (target / SUMS).exists()
    if not is_own and target.exists() and any(target.iterdir()):
        raise SystemExit(f"{target} contains other files: use a new directory")
    shutil.rmtree(target, ignore_errors=True)


def check_commit(target: Path, time: int) -> None:
    """Stop if files of an earlier run are from another commit."""
    for path in sorted(target.glob("*")):
        if path.name != SUMS and int(path.stat().st_mtime) != time:
            raise SystemExit(f"{path} is from another commit: build all files again, without --add")


def plain_pythons(compiled: list[str]) -> str:
    """The sentence about the Pythons without compiled modules; "" if there are none."""
    plain = " and ".join(version for version in tree.PYTHONS if version not in compiled)
    return plain and f"The Debian package, the single file and the wheels have no compiled modules for Python {plain}."


def summary(release: Release, target: Path, sums: str, plain: str = "", *, has_notes: bool = True) -> str:
    """What the owner of the project sees at the end."""
    lines = [f"\nmeshd {release.version}, commit {release.commit}\n"]
    for line in sums.splitlines():
        digest, name = line.split("  ")
        lines.append(f"{(target / name).stat().st_size / 1e6:8.1f} MB  {digest}  {name}")
    if plain:
        lines.append(f"\n{plain} To add them, name each Python in --pythons.")
    folder = os.path.relpath(target)
    if (target / ONLY_FOR_TESTS).exists():
        return "\n".join([*lines, f"\nThe files are in {folder}. They are not optimized: do not publish them."])
    if not has_notes:
        return "\n".join([*lines, f"\nThe files are in {folder}. They have unreleased changes: do not publish them."])
    command = f"gh release create v{release.version} --target {release.commit} --title 'meshd {release.version}'"
    if Version(release.version).is_prerelease:
        # Otherwise GitHub shows it as the latest release.
        command += " --prerelease"
    lines.append(f"\nThe files are in {folder}. This command publishes them:\n")
    lines.append(f"  {command} --notes-file {folder}.notes.md {folder}/*")
    return "\n".join(lines)


def some_of(choices: Iterable[str]) -> Callable[[str], list[str]]:
    """The type of a flag with a list of these words."""

    def parse(text: str) -> list[str]:
        if unknown := set(text.split(",")) - set(choices):
            raise argparse.ArgumentTypeError(f"unknown: {', '.join(sorted(unknown))}; use some of {','.join(choices)}")
        return [each for each in choices if each in text.split(",")]

    return parse


def parse_arguments(arguments: list[str]) -> argparse.Namespace:
    """The command line, with its defaults."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    for flag, choices in (("--only", ARTEFACTS), ("--architectures", ARCHITECTURES), ("--pythons", tree.PYTHONS)):
        parser.add_argument(flag, type=some_of(choices), help=f"some of {','.join(choices)}")
    parser.add_argument("--add", action="store_true", help="keep the files of an earlier run")
    parser.add_argument("--output", type=Path, help="the directory for the files, instead of dist/VERSION")
    parser.add_argument(
        "--quick",
        action="store_true",
        help="only for tests: do not optimize; the defaults are this machine's architecture, and this Python and Debian's",
    )
    given = parser.parse_args(arguments)
    if given.architectures:
        given.architectures = [ARCHITECTURES[name] for name in given.architectures]
    else:
        given.architectures = [NATIVE] if given.quick else list(ARCHITECTURES.values())
    for_tests = [each for each in tree.PYTHONS if each in {pythons.OWN, *pythons.SUITES}]
    given.pythons = given.pythons or (for_tests if given.quick else list(tree.PYTHONS))
    return given


def main() -> None:
    """Build, and print the files with their sizes and checksums, and the next command."""
    given = parse_arguments(sys.argv[1:])
    names = given.only or list(ARTEFACTS)
    versions = compiled_versions(names, given.pythons)
    if missing := missing_programs(names, versions, given.architectures):
        raise SystemExit(installation_hint(missing))
    if git(ROOT, "status", "--porcelain"):
        raise SystemExit("the checkout has changes that are not committed; a release contains only commits")
    from meshd import __version__

    target = given.output or ROOT / "dist" / __version__
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    origin = git(ROOT, "config", "--default=", "--get", "remote.origin.url").strip()
    text = release_notes(changelog, __version__, origin, is_complete=not (given.quick or given.only))
    # Archives contain the modes of directories.
    os.umask(0o022)
    if given.add:
        check_commit(target, commit_time(ROOT, "HEAD"))
        if "image" in names and any(target.glob("*.cdx.json")):
            names.append("sbom")  # It lists the packages of the earlier image.
    else:
        clear(target)
    target.mkdir(parents=True, exist_ok=True)
    if given.quick:
        (target / ONLY_FOR_TESTS).write_text("The compiled modules of these files are not optimized.\n", "ascii")
    release = build(target.resolve(), names, versions, given.architectures, quick=given.quick)
    plain = plain_pythons(versions) if FOR_ANY_PYTHON & set(names) else ""
    page = target.with_name(f"{target.name}.notes.md")
    page.unlink(missing_ok=True)
    if text:
        page.write_text(f"{text}\n{plain}".strip() + "\n", encoding="utf-8")
    print(summary(release, target, write_sums(target, release.time), plain, has_notes=bool(text)))


if __name__ == "__main__":
    main()
