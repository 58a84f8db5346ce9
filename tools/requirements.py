"""What an installation needs. It uses only the standard library, because it runs before anything is installed.

``python tools/requirements.py required`` (or ``optional``) prints the names of these libraries.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import sys
import sysconfig
import tomllib
from collections.abc import Iterable
from pathlib import Path

PROJECT = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text("utf-8"))["project"]


def names(requirements: Iterable[str]) -> list[str]:
    """The names of the packages, without versions and markers."""
    return [re.split(r"[^\w.-]", each)[0] for each in requirements]


OPTIONAL = names(PROJECT["optional-dependencies"]["all"])
REQUIRED = [name for name in names(PROJECT["dependencies"]) if name not in OPTIONAL]


def compiler_problem() -> str:
    """Why C code cannot be compiled for this Python; "" if it can."""
    compiler = shlex.split(os.environ.get("CC") or "cc")[0]
    if shutil.which(compiler) is None:
        return f"the C compiler {compiler} was not found (on Debian: apt-get install gcc python3-dev)"
    if not Path(sysconfig.get_path("include"), "Python.h").exists():
        return "Python's headers were not found (on Debian: apt-get install python3-dev)"
    return ""


if __name__ == "__main__":
    print(*{"required": REQUIRED, "optional": OPTIONAL}[sys.argv[1]])
