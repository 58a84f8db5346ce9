"""Compiles the request path once for each Python of a release.

The Pythons of Debian need not be installed: their packages are unpacked into a directory, and run from there. The C
compiler is always that of this machine.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from tempfile import TemporaryDirectory

import attrs

from meshd.internals.compiled import LIBRARY
from tools import compiler
from tools.artefacts.tree import PYTHONS, pip

SUITES = {"3.11": "bookworm", "3.13": "trixie"}
"""The Pythons of Debian 12 and 13."""
OWN = f"{sys.version_info.major}.{sys.version_info.minor}"
GLIBC = (2, 34)
"""The oldest glibc that a release supports."""
ABOUT = """
import os, sys, sysconfig
print("%d.%d" % sys.version_info[:2] + sys.abiflags, os.path.exists(sysconfig.get_path("include") + "/Python.h"))
"""
IMPORT_ALL = """
import importlib, sys
from meshd.internals.compiled import FINDER
for module in FINDER.modules:
    importlib.import_module(module)
sys.exit(FINDER.problem() or 0)
"""


def apt_sources(suite: str) -> bytes:
    """The input of mmdebstrap for a release of Debian with its updates."""
    archives = (("debian", suite), ("debian", f"{suite}-updates"), ("debian-security", f"{suite}-security"))
    return "".join(f"deb http://deb.debian.org/{archive} {name} main\n" for archive, name in archives).encode()


def installed_pythons(programs: Iterable[str]) -> dict[str, str]:
    """These programs by their versions. A later one replaces an earlier one."""
    found = {}
    for program in programs:
        if (path := shutil.which(program)) is None:
            raise SystemExit(f"{program}: there is no such program")
        about = subprocess.run([path, "-c", ABOUT], capture_output=True, text=True, check=False).stdout
        version, _, has_headers = about.strip().partition(" ")
        if version not in PYTHONS:
            raise SystemExit(f"{program} is not one of the Pythons of a release: {', '.join(PYTHONS)}")
        if has_headers != "True":
            raise SystemExit(f"{program} has no headers: sudo apt-get install python{version}-dev")
        found[version] = str(Path(path).absolute())
    return found


def unpack_python(suite: str, root: Path) -> list[str]:
    """Unpack the Python of a release of Debian, and return the command that starts it with its own C library."""
    # Without root rights, the files that mmdebstrap writes into a directory belong to another user.
    archive = root.with_suffix(".tar")
    options = ("--quiet", "--variant=extract", "--include=python3,libpython3-dev,libstdc++6")
    subprocess.run(["mmdebstrap", *options, suite, archive, "-"], input=apt_sources(suite), check=True)
    root.mkdir()
    subprocess.run(["tar", "--extract", "--file", archive, "--directory", root, "--exclude=./dev"], check=True)
    directories = [*root.glob("lib/*-linux-gnu"), *root.glob("usr/lib/*-linux-gnu")]
    loader = next(file for each in directories for file in each.glob("ld-linux*.so.*"))
    return [str(loader), "--library-path", ":".join(map(str, directories)), str(root / "usr/bin/python3")]


def check_glibc(library: Path) -> None:
    """Stop if a supported system could not load a library. It would run plain Python, and nobody would notice."""
    needed = [(2, int(minor)) for minor in re.findall(rb"\0GLIBC_2\.(\d+)", library.read_bytes())]
    if (newest := max(needed, default=GLIBC)) > GLIBC:
        raise SystemExit(f"{library.name} needs glibc 2.{newest[1]}, not 2.{GLIBC[1]}: build it on an older system")


@attrs.frozen
class Libraries:
    """Compiles the source of one release."""

    source: Path
    packages: Path
    """The directory with meshd and its libraries. mypyc reads their types."""
    installed: dict[str, str]
    """The Pythons of this machine, by their versions."""
    quick: bool = False

    def build(self, version: str, target: Path) -> None:
        """Write the files for one Python into a new directory, and add them to ``packages``."""
        target.mkdir(parents=True)
        with TemporaryDirectory(prefix="meshd-python-") as folder:
            work = Path(folder)
            program = self.installed.get(version)
            python = [program] if program else unpack_python(SUITES[version], work / "root")
            options = ("--only-binary=:all:", f"--python-version={version}", "--constraint")
            needed = compiler.settings(self.source)["compiler"]
            pip(work / "tools", *options, str(self.source / "constraints.txt"), *needed)
            command = [*python, "-S", "-m", "tools.compiler", str(target), *(["--quick"] if self.quick else [])]
            _run(command, self.source, work / "tools", self.packages)
            for library in target.glob(f"{LIBRARY}.*.so"):
                check_glibc(library)
            shutil.copytree(target, self.packages, dirs_exist_ok=True)
            _run([*python, "-S", "-c", IMPORT_ALL], self.packages)


def _run(command: list[str], directory: Path, *path: Path) -> None:
    # Python must write no bytecode into the files of the release.
    fixed = {"PYTHONPATH": ":".join(map(str, path)), "PYTHONHASHSEED": "0", "PYTHONDONTWRITEBYTECODE": "1"}
    done = subprocess.run(command, cwd=directory, env=os.environ | fixed, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(f"{done.stdout}{done.stderr}the modules could not be compiled and loaded")
