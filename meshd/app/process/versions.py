"""The versions that a report of a bug needs. This module imports none of the libraries, because that may fail."""

from __future__ import annotations

import platform
import re
from importlib import metadata
from typing import Final

from meshd import __version__

DISTRIBUTION: Final = "meshd-service-mesh"


def program_version() -> str:
    """One line with the versions of meshd and Python, and the platform."""
    return f"meshd {__version__} (Python {platform.python_version()}, {platform.system()} {platform.machine()})"


def library_versions() -> dict[str, str]:
    """The version of each library that meshd requires, and of OpenSSL."""
    try:
        requirements = metadata.requires(DISTRIBUTION) or []
    except metadata.PackageNotFoundError:
        # A checkout can also run without an installation.
        requirements = sorted(each.name for each in metadata.distributions())
    names = [re.split(r"[^\w.-]", each)[0] for each in requirements]
    return {name: _installed_version(name) for name in names} | {"openssl": _openssl_version()}


def libraries_line() -> str:
    """The same as one line."""
    return "libraries: " + ", ".join(f"{name} {version}" for name, version in library_versions().items())


def _installed_version(name: str) -> str:
    try:
        return metadata.version(name)
    except metadata.PackageNotFoundError:
        return "missing"


def _openssl_version() -> str:
    try:
        import ssl
    except ImportError:
        return "missing"
    return ssl.OPENSSL_VERSION.split()[1]
