"""What every build of meshd runs: a build hook of hatchling.

It adds the commit to source archives and wheels, so that ``meshd version`` can print it.

With ``MESHD_WHEEL_COMPILED=1``, it also compiles modules to C extensions (``make wheel-compiled``). ``pyproject.toml``
has the list of the modules. Without this variable, wheels contain only Python.

The environment variable ``MESHD_WHEEL_OPTIMIZATION`` is the level for the C compiler (``-O``), ``2`` by default. With
``0`` the build needs half the time, and the modules are slower, which is enough for tests.
"""

from __future__ import annotations

import os
import runpy
import shutil
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

IS_COMPILED = os.environ.get("MESHD_WHEEL_COMPILED", "") not in {"", "0"}
ERROR_FUNCTIONS = ("CPy_AddTraceback", "CPy_AttributeError", "CPy_TypeError", "CPy_TypeErrorTraceback")
"""The functions of mypyc that its generated code calls after an error."""


def cold_error_paths(made: Path) -> tuple[str, ...]:
    """The compiler flags that move the code for errors out of each function.

    This code is a quarter of all code. Without it, a request needs fewer lines of the processor's cache.
    """
    header = made / "cold.h"
    declarations = (f"__typeof__({name}) {name} __attribute__((cold));" for name in ERROR_FUNCTIONS)
    header.write_text("\n".join(["#include <Python.h>", "#include <CPy.h>", *declarations, ""]), encoding="ascii")
    return "-include", str(header)


def compile_modules(modules: list[str], made: Path) -> None:
    """Write the extensions of these modules to the directory ``made/lib``."""
    # Only builds with compiled modules have these packages.
    from mypyc.build import mypycify
    from setuptools import Distribution, Extension
    from setuptools.command.build_ext import build_ext

    # Otherwise the extensions contain the name of this temporary directory, which is different in each build.
    same_paths = f"-ffile-prefix-map={made}=."
    # Only Python's loader needs symbols of the extensions. Without the others, a process starts faster.
    no_symbols = "-fvisibility=hidden"
    # Nobody can act on warnings about generated code, and the search for them takes a quarter of the time.
    no_warnings = "-w"
    # The result is the same. gcc needs less time if it writes no temporary files and collects its garbage less often.
    faster = ("-pipe", "--param=ggc-min-heapsize=262144")
    flags = (same_paths, no_symbols, no_warnings, *faster)
    cold = cold_error_paths(made)

    class ParallelCompiler(build_ext):
        """Compiles the files of an extension at the same time. The command of setuptools compiles one after the other."""

        def build_extension(self, ext: Extension) -> None:
            """Compile and link one extension."""
            # The small extension for each module only loads the shared one, and does not have the headers of mypyc.
            arguments = [*ext.extra_compile_args, *flags, *(cold if ext.include_dirs else ())]

            def compile_file(source: str) -> list[str]:
                return self.compiler.compile(
                    [source],
                    output_dir=self.build_temp,
                    include_dirs=ext.include_dirs,
                    extra_postargs=arguments,
                )

            # The largest files first, so that no long one remains at the end.
            sources = sorted(ext.sources, key=os.path.getsize, reverse=True)
            with ThreadPoolExecutor(os.cpu_count()) as pool:
                objects = [each for found in pool.map(compile_file, sources) for each in found]
            self.compiler.link_shared_object(objects, self.get_ext_fullpath(ext.name), build_temp=self.build_temp)

    extensions = mypycify(
        [f"{module.replace('.', '/')}.py" for module in modules],
        opt_level=os.environ.get("MESHD_WHEEL_OPTIMIZATION", "2"),
        debug_level="0",
        multi_file=True,
        target_dir=str(made / "c"),
        group_name="meshd",
    )
    command = ParallelCompiler(Distribution({"name": "meshd", "ext_modules": extensions}))
    command.build_lib, command.build_temp = str(made / "lib"), str(made / "objects")
    command.ensure_finalized()
    command.run()


class BuildHook(BuildHookInterface):
    """Adds files that are not in the repository to an archive."""

    PLUGIN_NAME = "custom"

    def dependencies(self) -> list[str]:
        """The packages that a build with compiled modules needs. mypy also reads the types of meshd's dependencies."""
        return [*self.config["compiler"], *self.metadata.core.dependencies] if self.compiles else []

    @property
    def compiles(self) -> bool:
        """Whether this build compiles modules."""
        return IS_COMPILED and self.target_name == "wheel"

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Called by hatchling before it collects the files."""
        if version == "editable":
            return
        self._folder = TemporaryDirectory(prefix="meshd-build-")
        made = Path(self._folder.name)
        self._add_commit(made / "commit.txt", build_data)
        if not self.compiles:
            return
        compiler = (sysconfig.get_config_var("CC") or "cc").split()[0]
        if shutil.which(compiler) is None:
            self.app.display_warning(f"there is no C compiler ({compiler}): the wheel contains only Python")
            return
        compile_modules(self.config["modules"], made)
        for file in (made / "lib").rglob("*.*"):
            build_data["force_include"][str(file)] = str(file.relative_to(made / "lib"))
        build_data["pure_python"] = False
        build_data["infer_tag"] = True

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
