"""Runs meshd with the newest or the oldest libraries that ``pyproject.toml`` allows, without the lock file.

    python -m tools.libraries demo newest [WHEEL]      installs meshd as users do, and runs ``meshd demo --check``
    python -m tools.libraries tests oldest [ARGS...]   runs the fast tests; the arguments are those of pytest

The newest libraries run on the newest Python that ``pyproject.toml`` names, and the oldest on the oldest.
If PATH lacks that Python, micromamba installs it from conda-forge. The environments stay in ``build/libraries``.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterable
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).parents[1]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
PROGRAMS = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "meshd-ci"
"""``.ci/install`` keeps its programs of conda-forge there, too."""


def oldest_versions(dependencies: Iterable[str]) -> list[str]:
    """The dependencies with exactly their lower limits.

    Raises:
        ValueError: a dependency has no lower limit.
    """
    pins = []
    for requirement in map(Requirement, dependencies):
        limits = [each.version for each in requirement.specifier if each.operator == ">="]
        if not limits:
            raise ValueError(f"pyproject.toml: {requirement.name} needs a lower limit, such as >=1.0")
        marker = f"; {requirement.marker}" if requirement.marker else ""
        pins.append(f"{requirement.name}=={limits[0]}{marker}")
    return pins


def python_version(age: str) -> str:
    """The newest or the oldest version of Python that meshd supports."""
    minors = map(int, re.findall(r"Python :: 3\.(\d+)", "\n".join(PROJECT["classifiers"])))
    return f"3.{max(minors) if age == 'newest' else min(minors)}"


def find_python(version: str) -> Path:
    """A Python with this version. It is installed if necessary."""
    name = f"python{version}"
    prefix = PROGRAMS / name
    for directory in ("/usr/bin", *os.get_exec_path(), prefix / "bin"):
        python = shutil.which(name, path=directory)
        # pyenv also has commands for the versions that are not selected.
        if python and not subprocess.run([python, "-c", "import venv"], capture_output=True, check=False).returncode:
            return Path(python)
    if not shutil.which("micromamba"):
        sys.exit(f"{name} was not found: add it to PATH, or install micromamba")
    shutil.rmtree(prefix, ignore_errors=True)
    create = ["micromamba", "create", "--yes", "--quiet", "--channel", "conda-forge"]
    subprocess.run([*create, "--prefix", prefix, f"python={version}"], check=True)
    return prefix / "bin" / name


def create_environment(age: str) -> Path:
    """An empty virtual environment."""
    venv = ROOT / "build" / "libraries" / age
    subprocess.run([find_python(python_version(age)), "-m", "venv", "--clear", "--without-pip", venv], check=True)
    return venv


def install(venv: Path, *arguments: str) -> None:
    """Run ``pip install``. Python compiles only the modules that are used, which saves most of the time."""
    pip = [sys.executable, "-m", "pip", "--python", venv]
    subprocess.run([*pip, "install", "--quiet", "--no-compile", *arguments], check=True, cwd=ROOT)


def install_meshd(venv: Path, age: str, *arguments: str) -> None:
    """Install meshd with its libraries, and print their versions."""
    newest = ["--upgrade", "--upgrade-strategy=eager"]
    install(venv, *arguments, *(newest if age == "newest" else oldest_versions(PROJECT["dependencies"])))
    versions = subprocess.check_output([venv / "bin" / "meshd", "version"], text=True)
    print(versions, flush=True)
    # The demo would pass nevertheless, and nobody would notice the loss.
    if re.search(r"because its (probe|import)", versions):
        sys.exit(f"with the {age} libraries, a module of meshd/internals does not work: adapt it, or remove it")


def run_demo(age: str, source: Path) -> None:
    """Install a wheel or a checkout, and run the tour of the demo outside of the checkout."""
    venv = create_environment(age)
    install_meshd(venv, age, str(source.resolve()))
    with tempfile.TemporaryDirectory() as home:
        subprocess.run(
            [venv / "bin" / "meshd", "demo", "--check"], check=True, cwd=home, env=os.environ | {"HOME": home}
        )


def run_tests(age: str, arguments: list[str]) -> None:
    """Run the fast tests. ``pyproject.toml`` makes all warnings errors, and the variable does so in child processes."""
    venv = create_environment(age)
    # Some clients of the slow tests need newer libraries than meshd does, so pip cannot select both together.
    install(venv, "--constraint=constraints.txt", "--group=dev")
    install_meshd(venv, age, "--no-warn-conflicts", "--editable=.")
    variables = os.environ | {"PYTHONWARNINGS": "error::DeprecationWarning"}
    subprocess.run([venv / "bin" / "pytest", "-q", "-m", "not slow", *arguments], check=True, cwd=ROOT, env=variables)


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("check", choices=["demo", "tests"])
    parser.add_argument("age", choices=["newest", "oldest"])
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    # Otherwise each process would compile all modules again.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    try:
        if options.check == "demo":
            run_demo(options.age, Path(options.arguments[0]) if options.arguments else ROOT)
        else:
            run_tests(options.age, options.arguments)
    except subprocess.CalledProcessError as error:
        sys.exit(f"with the {options.age} libraries, this command has failed: {' '.join(map(str, error.cmd))}")


if __name__ == "__main__":
    main()
