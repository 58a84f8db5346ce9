"""Gets each Python of a release, with its headers, for each type of processor.

Nothing is installed on this machine. The packages of Debian or conda-forge are unpacked into a directory, and run from
there.
"""

from __future__ import annotations

import subprocess
import sys
import sysconfig
from pathlib import Path

import attrs

from tools.artefacts.architectures import Architecture

SUITES = {"3.11": "bookworm", "3.13": "trixie"}
"""The Pythons of Debian 12 and 13. The others come from conda-forge."""
OWN = f"{sys.version_info.major}.{sys.version_info.minor}"
KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
"""The apt of Ubuntu does not trust Debian's keys by itself."""


@attrs.frozen
class Python:
    """One Python that this machine can run."""

    command: tuple[str, ...]
    headers: Path


def apt_sources(suite: str) -> bytes:
    """The input of mmdebstrap for a release of Debian with its updates."""
    archives = (("debian", suite), ("debian", f"{suite}-updates"), ("debian-security", f"{suite}-security"))
    lines = (f"deb [signed-by={KEYRING}] http://deb.debian.org/{archive} {name} main\n" for archive, name in archives)
    return "".join(lines).encode()


def provider(version: str, architecture: Architecture) -> str:
    """The program that gets a Python; "" if the Python of this process is suitable."""
    has_headers = Path(sysconfig.get_path("include"), "Python.h").exists()
    if version == OWN + sys.abiflags and has_headers and not architecture.is_foreign:
        return ""
    return "mmdebstrap" if version in SUITES else "micromamba"


def get(version: str, architecture: Architecture, root: Path) -> Python:
    """A Python with this version. If necessary, it is unpacked into the new directory ``root``."""
    match provider(version, architecture):
        case "mmdebstrap":
            return _from_debian(version, architecture, root)
        case "micromamba":
            return _from_conda(version, architecture, root)
        case _:
            return Python((sys.executable,), Path(sysconfig.get_path("include")))


def _from_debian(version: str, architecture: Architecture, root: Path) -> Python:
    # Without root rights, the files that mmdebstrap writes into a directory belong to another user.
    archive, suite = Path(f"{root}.tar"), SUITES[version]
    options = ("--variant=extract", f"--architectures={architecture}", "--include=python3,libpython3-dev,libstdc++6")
    subprocess.run(["mmdebstrap", "--quiet", *options, suite, archive, "-"], input=apt_sources(suite), check=True)
    root.mkdir()
    subprocess.run(["tar", "--extract", "--file", archive, "--directory", root, "--exclude=./dev"], check=True)
    archive.unlink()
    # This Python needs its own C library.
    directories = [root / each / architecture.triplet for each in ("lib", "usr/lib")]
    loader = next(file for each in directories for file in each.glob("ld-linux*.so.*"))
    command = (str(loader), "--library-path", ":".join(map(str, directories)), str(root / "usr/bin/python3"))
    emulator = architecture.emulator if architecture.is_foreign else ()
    return Python((*emulator, *command), root / f"usr/include/python{version}")


def _from_conda(version: str, architecture: Architecture, root: Path) -> Python:
    create = ("micromamba", "create", "--yes", "--quiet", "--no-pyc", "--override-channels", "--channel=conda-forge")
    # The other builds, such as cp314t, have no GIL, and load other extension modules.
    package = f"python={version}.*=*_cp{version.replace('.', '')}" if version >= "3.13" else f"python={version}"
    subprocess.run([*create, f"--platform={architecture.conda}", "--prefix", root, package], check=True)
    # The C library is that of the cross compiler.
    emulator = (*architecture.emulator, "-L", f"/usr/{architecture.triplet}") if architecture.is_foreign else ()
    return Python((*emulator, str(root / f"bin/python{version}")), root / f"include/python{version}")
