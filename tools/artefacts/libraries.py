"""Compiles the request path once for each Python of a release, and for each type of processor.

mypyc always runs natively, because its C code is the same for all 64-bit processors. For another type of processor, a
cross compiler translates this code with the headers of that type's Python, and an emulator loads the result.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from pathlib import Path

import attrs

from meshd.internals.compiled import LIBRARY
from tools import compiler
from tools.artefacts import pythons
from tools.artefacts.architectures import GLIBC, NATIVE, Architecture
from tools.artefacts.tree import pip

IMPORT_ALL = """
import importlib, sys
from meshd.internals.compiled import FINDER
for module in FINDER.modules:
    importlib.import_module(module)
sys.exit(FINDER.problem() or 0)
"""


def check_glibc(library: Path) -> None:
    """Stop if a supported system could not load a library. It would run plain Python, and nobody would notice."""
    needed = [(2, int(minor)) for minor in re.findall(rb"\0GLIBC_2\.(\d+)", library.read_bytes())]
    if (newest := max(needed, default=GLIBC)) > GLIBC:
        raise SystemExit(f"{library.name} needs glibc 2.{newest[1]}, not 2.{GLIBC[1]}: build it on an older system")


@attrs.frozen
class Compiler:
    """Compiles the source of one release for one version of Python."""

    source: Path
    version: str
    python: pythons.Python
    """The Python that runs mypyc."""
    work: Path
    quick: bool

    @classmethod
    def install(cls, source: Path, version: str, work: Path, *, quick: bool = False) -> Compiler:
        """Get Python and mypyc. They are stored in the new directory ``work``."""
        work.mkdir()
        needed = compiler.settings(source)["compiler"]
        pip(work / "tools", version, NATIVE, "--constraint", str(source / "constraints.txt"), *needed)
        return cls(source, version, pythons.get(version, NATIVE, work / NATIVE.name), work, quick)

    def build(self, architecture: Architecture, packages: Path) -> None:
        """Add the compiled modules to the directory with meshd and its libraries, and check that they load."""
        python, environment = self.python, {}
        if architecture.is_foreign:
            python = pythons.get(self.version, architecture, self.work / architecture.name)
            environment = {"CC": f"{architecture.triplet}-gcc"}
        suffix = f".cpython-{self.version.replace('.', '')}-{architecture.triplet}.so"
        options = [f"--headers={python.headers}", f"--suffix={suffix}", *(["--quick"] if self.quick else [])]
        command = [*self.python.command, "-S", "-m", "tools.compiler", str(packages), *options]
        _run(command, self.source, PYTHONPATH=str(self.work / "tools"), **environment)
        check_glibc(packages / f"{LIBRARY}{suffix}")
        _run([*python.command, "-S", "-c", IMPORT_ALL], packages, PYTHONPATH="")


def copy(packages: Path, target: Path) -> None:
    """Copy the files that ``Compiler`` has added into a new directory."""
    target.mkdir()
    for path in packages.glob(f"{LIBRARY}.*"):
        shutil.copy(path, target)


def _run(command: list[str], directory: Path, **environment: str) -> None:
    # Python must write no bytecode into the files of the release.
    environment = os.environ | {"PYTHONHASHSEED": "0", "PYTHONDONTWRITEBYTECODE": "1"} | environment
    done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(f"{done.stdout}{done.stderr}the modules could not be compiled and loaded")
