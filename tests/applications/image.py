"""The file system of an image with applications from Debian, which keep their default settings."""

from __future__ import annotations

import subprocess
from hashlib import sha256

from tests.support.servers.docker import UNPACKED
from tests.support.system.paths import locked
from tools.artefacts.pythons import apt_sources

SUITE = "trixie"
TOOLS = ("busybox", "curl", "netbase", "procps", "python3")
PATH = "/usr/lib/postgresql/17/bin:/usr/lib/rabbitmq/bin:/usr/sbin:/usr/bin"


def root_archive(packages):
    """A tar archive with these packages. The first call builds it, which takes minutes."""
    names = ",".join(sorted({*TOOLS, *packages}))
    archive = UNPACKED.with_name(f"applications-{SUITE}-{sha256(names.encode()).hexdigest()[:12]}.tar")
    with locked(archive):
        if archive.exists():
            return archive
        incomplete = archive.with_suffix(".part.tar")
        options = ["--quiet", "--variant=essential", "--dpkgopt=force-unsafe-io", f"--include={names}"]
        options += ["--dpkgopt=path-exclude=/usr/share/locale/*"]
        subprocess.run(["mmdebstrap", *options, SUITE, incomplete, "-"], input=apt_sources(SUITE), check=True)
        incomplete.rename(archive)
    return archive
