"""Compiles the modules that ``pyproject.toml`` lists, for the Python that runs this program.

``python -m tools.compiler DIRECTORY`` writes the files that ``meshd/internals/compiled.py`` loads. They belong beside the package
``meshd``. The variable ``CC`` selects the C compiler. The flags do not depend on how this Python was built.
For another type of processor, name a cross compiler, and give ``--headers`` and ``--suffix`` of the same version of Python.
"""

from __future__ import annotations

import argparse
import io
import os
import shlex
import subprocess
import sys
import sysconfig
import tomllib
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager, redirect_stdout
from importlib.machinery import EXTENSION_SUFFIXES
from importlib.metadata import distribution
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from meshd.internals.compiled import INDEX_SUFFIX, LIBRARY, checksum, entry_name

ERROR_FUNCTIONS = ("CPy_AddTraceback", "CPy_AttributeError", "CPy_TypeError", "CPy_TypeErrorTraceback")
"""The functions of mypyc that its generated code calls after an error."""
FLAGS = (
    # Those of Debian's Python.
    "-fPIC",
    "-DNDEBUG",
    "-fwrapv",
    "-fstack-protector-strong",
    # On ARM, gcc would multiply and add without rounding in between, so results would differ from those of plain Python.
    "-ffp-contract=off",
    # Only Python's loader needs symbols of the library. Without the others, a process starts faster.
    "-fvisibility=hidden",
    # Nobody can act on warnings about generated code, and the search for them takes a quarter of the time.
    "-w",
    # The result is the same. gcc needs less time if it writes no temporary files and collects its garbage less often.
    "-pipe",
    "--param=ggc-min-heapsize=262144",
)

QUICK_FLAGS = ("-DNDEBUG", "-Dalways_inline=noinline")
"""Without optimization, the assertions and inline functions of Python's headers need a third of the time."""
OPTIMIZING_FLAGS = (
    # The library is optimized as a whole, so that small functions of mypyc and of other modules are inlined.
    "-flto=auto",
    # A request calls thousands of Python's functions. Each call then needs one jump less.
    "-fno-plt",
)
REPORT_INTERVAL = 30
LINKING_FLAGS = ("-bundle", "-undefined", "dynamic_lookup") if sys.platform == "darwin" else ("-shared", "-Wl,-O1")


def settings(source: Path) -> dict[str, Any]:
    """The lists ``modules`` and ``compiler`` of ``pyproject.toml``."""
    return tomllib.loads((source / "pyproject.toml").read_text("utf-8"))["tool"]["hatch"]["build"]["hooks"]["custom"]


def cold_error_paths(work: Path) -> tuple[str, ...]:
    """The compiler flags that move the code for errors out of each function.

    This code is a quarter of all code. Without it, a request needs fewer lines of the processor's cache.
    """
    declarations = (f"__typeof__({name}) {name} __attribute__((cold));" for name in ERROR_FUNCTIONS)
    (work / "cold.h").write_text("\n".join(["#include <Python.h>", "#include <CPy.h>", *declarations, ""]), "ascii")
    return "-include", "cold.h"


def entries(work: Path, loaders: dict[str, str]) -> str:
    """Write one C file with the functions that Python calls to import each module, and return its name.

    mypyc plans a small library for each of them. One file is complete or absent, and a process loads it faster.

    Args:
        work: The directory for the file.
        loaders: The C file that mypyc has written for each module.
    """
    lines = []
    for module, file in loaders.items():
        function, entry = f"PyInit_{module.rpartition('.')[2]}", entry_name(module)
        lines += [f"#define {function} PyInit_{entry}", f"#define PyInit___init__ unused_{entry}"]
        lines += [Path(file).read_text("utf-8"), f"#undef {function}", "#undef PyInit___init__", ""]
    (work / "entries.c").write_text("\n".join(lines), "utf-8")
    return "entries.c"


def header_flags(directories: list[str], python: Path) -> list[str]:
    """The compiler flags for these headers and those of Python. The library must not contain their paths."""
    flags = [flag for each in (*directories, python) for flag in (f"-I{each}", f"-ffile-prefix-map={each}=.")]
    # Debian has a part of Python's headers in the parent directory. The headers of the C library must be the compiler's.
    return [*flags, "-idirafter", str(python.parent)]


@contextmanager
def output_after_failure() -> Iterator[None]:
    """Hide what is printed, unless the block fails. Users cannot act on mypyc's warnings."""
    output = io.StringIO()
    try:
        with redirect_stdout(output):
            yield
    except BaseException:
        print(output.getvalue(), end="")
        raise


def limit_jobs(limit: int | None) -> int:
    """Use at most this many CPUs, and return their number. gcc's linker starts one job for each CPU that it may use."""
    if sys.platform != "linux":
        return len(range(os.cpu_count() or 1)[:limit])
    cpus = sorted(os.sched_getaffinity(0))[:limit]
    os.sched_setaffinity(0, cpus)
    return len(cpus)


def compile_modules(
    modules: list[str],
    target: Path,
    python_headers: Path,
    suffix: str,
    *,
    optimize: bool,
    jobs: int,
    report: Callable[[str], None],
) -> None:
    """Write the library and its index into a directory. The modules are below the current directory."""
    # mypyc reads the first suffix when it is imported, and writes it into ``__file__`` of each module.
    EXTENSION_SUFFIXES.insert(0, suffix)
    # Only builds with compiled modules have this package.
    from mypyc.build import mypycify

    # mypy reads the types of meshd's libraries, which a release has in the target directory. They may be for another
    # processor, so mypy's own imports above must not find them.
    sys.path.append(str(target.resolve()))
    library = target.resolve() / f"{LIBRARY}{suffix}"
    with TemporaryDirectory(prefix="meshd-compiler-") as folder:
        work = Path(folder)
        report(f"translating {len(modules)} modules to C")
        with output_after_failure():
            shared, *loaders = mypycify(
                # Type errors of other modules, which differ between versions of Python, must not stop the build.
                [
                    "--follow-imports=silent",
                    f"--cache-dir={os.devnull}",
                    *(f"{module.replace('.', '/')}.py" for module in modules),
                ],
                opt_level="2" if optimize else "0",
                debug_level="0",
                # Several files are faster only if the optimization needs more time than the headers.
                multi_file=optimize,
                target_dir=folder,
                group_name="meshd",
            )
        headers = header_flags(["." if each == folder else each for each in shared.include_dirs], python_headers)
        flags = (*FLAGS, *shared.extra_compile_args, *(OPTIMIZING_FLAGS if optimize else QUICK_FLAGS))
        compiling = (*flags, *headers, *cold_error_paths(work))
        sources = [os.path.relpath(each, work) for each in shared.sources]
        sources.append(entries(work, {each.name: each.sources[0] for each in loaders}))
        # The largest files first, so that no long one remains at the end.
        sources.sort(key=lambda source: (work / source).stat().st_size, reverse=True)

        def run(*arguments: str | Path) -> None:
            # gcc writes the paths of temporary files into a Makefile, so they must have no spaces.
            variables = os.environ | {"TMPDIR": "."}
            subprocess.run(
                [*shlex.split(os.environ.get("CC") or "cc"), *arguments], cwd=work, env=variables, check=True
            )

        with ThreadPoolExecutor(jobs) as pool:
            results = pool.map(lambda source: run(*compiling, "-c", source, "-o", f"{source}.o"), sources)
            for count, _ in enumerate(results, 1):
                if count % 10 == 0:
                    report(f"compiled {count} of {len(sources)} files")
            report("optimizing and linking, which takes three times as long")
            linking = pool.submit(run, *flags, *LINKING_FLAGS, *(f"{source}.o" for source in sources), "-o", library)
            while wait([linking], timeout=REPORT_INTERVAL).not_done:
                report("still optimizing")
            linking.result()
    lines = (checksum(str(library), modules), *modules, "")
    Path(f"{library}{INDEX_SUFFIX}").write_text("\n".join(lines), "ascii")
    # The library contains mypyc's functions for the run time.
    licence = distribution("mypy").read_text("licenses/LICENSE")
    assert licence is not None
    (target / f"{LIBRARY}.LICENSE").write_text(licence, "utf-8")


def main() -> None:
    """Compile the source in the current directory."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("directory", type=Path)
    parser.add_argument("--quick", action="store_true", help="do not optimize, which is enough for tests")
    parser.add_argument("--headers", type=Path, default=sysconfig.get_path("include"), help="the directory of Python.h")
    parser.add_argument("--suffix", default=EXTENSION_SUFFIXES[0], help="the end of the names of extension modules")
    parser.add_argument("--max-jobs", type=int, help="use at most this many CPUs, to save memory")
    parser.add_argument("--progress", action="store_true", help="print each step")
    given = parser.parse_args()

    def report(step: str) -> None:
        if given.progress:
            print(f"    {step}", flush=True)

    modules = settings(Path.cwd())["modules"]
    try:
        compile_modules(
            modules,
            given.directory,
            given.headers,
            given.suffix,
            optimize=not given.quick,
            jobs=limit_jobs(given.max_jobs),
            report=report,
        )
    except subprocess.CalledProcessError as error:
        sys.exit(f"{error.cmd[0]} failed with the exit code {error.returncode}")


if __name__ == "__main__":
    main()
