"""What every build of meshd runs: a build hook of hatchling.

It adds the commit to source archives and wheels, so that ``meshd version`` can print it.

With ``MESHD_WHEEL_COMPILED=1``, a wheel also gets the compiled modules of ``tools/compiler.py``. A release has compiled
them already for several Pythons, and names their directory in ``MESHD_WHEEL_LIBRARY``. Without these variables, wheels
contain only Python.

If pip installs the source where a marker omits an optional library, the wheel requires that library if pip can build it
here. ``MESHD_WHEEL_OPTIONAL=0`` turns this off.
"""

from __future__ import annotations

import os
import re
import runpy
import subprocess
import sys
import sysconfig
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from packaging.requirements import Requirement

IS_COMPILED = os.environ.get("MESHD_WHEEL_COMPILED", "") not in {"", "0"}
LIBRARY = os.environ.get("MESHD_WHEEL_LIBRARY")
TRIES_OPTIONAL = "PIP_BUILD_TRACKER" in os.environ and os.environ.get("MESHD_WHEEL_OPTIONAL") != "0"


class BuildHook(BuildHookInterface):
    """Adds files that are not in the repository to an archive."""

    PLUGIN_NAME = "custom"

    def dependencies(self) -> list[str]:
        """The further packages that this build needs. mypy also reads the types of meshd's dependencies."""
        compiler = [*self.config["compiler"], *self.metadata.core.dependencies] if self.compiles else []
        return [*compiler, "pip"] if self._omitted_libraries() else compiler

    def _omitted_libraries(self) -> list[str]:
        requirements = map(Requirement, self.metadata.core.dependencies if TRIES_OPTIONAL else ())
        return [f"{each.name}{each.specifier}" for each in requirements if each.marker and not each.marker.evaluate()]

    def _compiler_problem(self) -> str:
        return runpy.run_path(str(Path(self.root, "tools", "requirements.py")))["compiler_problem"]()

    def _can_install(self, requirement: str) -> bool:
        """Whether pip finds or builds a wheel. It keeps the result in its cache."""
        options = ["--only-binary=:all:"] if self._compiler_problem() else []
        with TemporaryDirectory() as folder:
            command = [sys.executable, "-m", "pip", "wheel", "--no-deps", *options, requirement]
            return not subprocess.run(command, cwd=folder, check=False).returncode

    @property
    def compiles(self) -> bool:
        """Whether this build compiles modules."""
        return IS_COMPILED and self.target_name == "wheel"

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Called by hatchling before it collects the files."""
        build_data.setdefault("dependencies", []).extend(filter(self._can_install, self._omitted_libraries()))
        if version == "editable":
            return
        self._folder = TemporaryDirectory(prefix="meshd-build-")
        made = Path(self._folder.name)
        self._add_commit(made / "commit.txt", build_data)
        library = self._compile(made / "library") if self.compiles else LIBRARY
        if library and self.target_name == "wheel":
            build_data["force_include"] |= {str(file): file.name for file in sorted(Path(library).iterdir())}
            build_data["pure_python"] = False
            # Each Python can install the wheel, because one without a library of its own runs the source.
            build_data["tag"] = f"py3-none-{re.sub(r'[-.]', '_', sysconfig.get_platform())}"

    def _compile(self, target: Path) -> Path | None:
        if problem := self._compiler_problem():
            self.app.display_warning(f"{problem}: the wheel contains only Python")
            return None
        target.mkdir()
        subprocess.run([sys.executable, "-m", "tools.compiler", target], cwd=self.root, check=True)
        return target

    def _add_commit(self, file: Path, build_data: dict[str, Any]) -> None:
        root = Path(self.root)
        if (root / "meshd" / "commit.txt").exists():
            return  # A source archive has it already.
        commit = runpy.run_path(str(root / "meshd" / "cli" / "commit.py"))["find_commit"](root)
        if commit:
            file.write_text(f"{commit}\n", encoding="ascii")
            build_data["force_include"][str(file)] = "meshd/commit.txt"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Called by hatchling when the archive is complete."""
        del version, build_data, artifact_path
        if hasattr(self, "_folder"):
            self._folder.cleanup()
