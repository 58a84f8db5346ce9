"""The directory with meshd and its libraries that the single file, the Debian package and the image contain.

Libraries with C code have one file for each version of Python. All of them are in this directory, so that one download
works with all of these versions.
"""

from __future__ import annotations

import csv
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib.metadata import Distribution, distributions
from pathlib import Path
from tempfile import TemporaryDirectory

from tools.artefacts.architectures import Architecture
from tools.artefacts.archives import Member, files_below

PYTHONS = ("3.11", "3.12", "3.13", "3.14")
"""The versions that a release supports: those of the classifiers in ``pyproject.toml``."""
FOR_ONE_PYTHON = re.compile(r"^Tag: cp3\d+-cp3\d+-", re.MULTILINE)
ABOUT_PIP = ("RECORD", "INSTALLER", "REQUESTED", "direct_url.json")
"""Files that describe one installation by pip. They contain paths of the build machine."""


def install(wheel: Path, constraints: Path, target: Path, architecture: Architecture) -> None:
    """Install a wheel and its dependencies into an empty directory, for all versions of Python."""
    # pip evaluates markers for the Python that runs it, so only the extra ensures the optional libraries.
    pip(target, PYTHONS[0], architecture, "--constraint", str(constraints), f"{wheel}[all]")
    found = [each for each in distributions(path=[str(target)]) if _tags(each) and FOR_ONE_PYTHON.search(_tags(each))]
    names = [f"{each.name}=={each.version}" for each in found]
    for python in PYTHONS[1:]:
        with TemporaryDirectory() as folder:
            pip(Path(folder), python, architecture, "--no-deps", *names)
            _add_extensions(Path(folder), target)
    # lupa has seven versions of Lua, and meshd uses one. The others would add 16 MB.
    for path in target.glob("lupa/lua*.so"):
        if not path.name.startswith("luajit21."):
            path.unlink()
    shutil.rmtree(target / "bin", ignore_errors=True)
    for path in target.glob("*.dist-info/*"):
        if path.name in ABOUT_PIP:
            path.unlink()


def pip(target: Path, python: str, architecture: Architecture, *arguments: str) -> None:
    """Install packages for a version of Python into a directory. The C library of this machine has no influence."""
    command = (sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--disable-pip-version-check")
    system = (f"--python-version={python}", *(f"--platform={each}" for each in architecture.wheel_platforms))
    subprocess.run([*command, "--only-binary=:all:", *system, "--target", str(target), *arguments], check=True)
    _remove_data_files(target, "pcre2")


def _remove_data_files(target: Path, name: str) -> None:
    """Remove what a wheel installs outside of its package. That of pcre2 has 28 MB of sources and manuals there."""
    for distribution in distributions(name=name, path=[str(target)]):
        for path, *_ in csv.reader((distribution.read_text("RECORD") or "").splitlines()):
            if path.startswith("../") and (file := target / path.rpartition("../")[2]).is_file():
                file.unlink()
                with suppress(OSError):
                    os.removedirs(file.parent)


def _tags(distribution: Distribution) -> str:
    return distribution.read_text("WHEEL") or ""


def _add_extensions(other: Path, target: Path) -> None:
    """Add the files that the libraries have only for another version of Python."""
    for path in sorted(other.rglob("*")):
        own = target / path.relative_to(other)
        if path.name == "WHEEL":
            own.write_text(
                own.read_text().rstrip() + "\n" + "".join(re.findall(r"^Tag: .*\n", path.read_text(), re.MULTILINE))
            )
        elif path.is_dir() or path.name in ABOUT_PIP or path.parent == other / "bin":
            continue
        elif not own.exists():
            own.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, own)
        elif own.read_bytes() != path.read_bytes():
            raise SystemExit(f"{path.relative_to(other)} is different in another version of Python")


def environment(packages: Path, prefix: str, final: str) -> Iterator[Member]:
    """A virtual environment that uses the Python of the system.

    Args:
        packages: The directory that ``install`` has filled.
        prefix: The directory of the environment in the archive.
        final: The directory from which the program runs.
    """
    start = f"#!/{final}/bin/python3\nfrom meshd.cli.main import main\n\nmain()\n"
    yield Member(f"{prefix}/bin/meshd", start.encode(), 0o755)
    yield Member(f"{prefix}/bin/python3", link="/usr/bin/python3")
    yield Member(f"{prefix}/pyvenv.cfg", b"home = /usr/bin\ninclude-system-site-packages = false\n")
    for python in PYTHONS:
        # Python searches lib/python3.N/site-packages. All versions use the same directory.
        yield Member(f"{prefix}/lib/python{python}", link=".")
    yield from files_below(packages, f"{prefix}/lib/site-packages")
