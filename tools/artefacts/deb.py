"""Builds the Debian package. Its installation needs no network and no pip.

``deploy/debian`` has its maintainer scripts. The units are those of ``examples/systemd``.
"""

from __future__ import annotations

import lzma
import re
from collections.abc import Iterator
from hashlib import md5
from pathlib import Path

from tools.artefacts.archives import Member, directory, tar
from tools.artefacts.source import Release
from tools.artefacts.tree import PYTHONS, environment

NEXT_PYTHON = "3." + str(int(PYTHONS[-1].partition(".")[2]) + 1)
DIRECTORY = "usr/lib/meshd"
CONTROL = """\
Package: meshd
Version: {version}
Architecture: {architecture}
Maintainer: The meshd project
Installed-Size: {size}
Depends: python3 (>= {oldest}), python3 (<< {newest}), libc6 (>= 2.34), libgcc-s1, libstdc++6,
 systemd-standalone-sysusers | systemd
Recommends: ca-certificates
Suggests: iproute2, iptables, nftables
Section: net
Priority: optional
Description: service mesh in one Python program
 A small proxy beside each service encrypts all requests with mutual TLS,
 checks which service may call which, and routes, retries and limits requests.
 The configuration language is that of Istio.
"""
SETTINGS = """\
# The settings of meshd-{program}.service. Each flag of `meshd {program}` has a variable, for example:
# MESHD_{upper}_LOG_LEVEL=debug
"""


def debian_version(version: str) -> str:
    """The same version for dpkg, which sorts ``~~`` before ``~``, and ``~`` before the end of the version.

    So the order is the one of Python: ``0.2.0.dev1``, ``0.2.0rc1``, ``0.2.0``.
    """
    return re.sub(r"(a|b|rc)(?=\d)", r"~\1", version.replace(".dev", "~~dev"))


def unit(text: str) -> str:
    """A unit for this package, which has its own directories for the program."""
    text = text.replace("/usr/local/bin/meshd", "/usr/bin/meshd")
    return re.sub(
        r"^# The single file.*\n(CacheDirectory.*\n)+Environment=SHIV_ROOT=.*\n", "", text, flags=re.MULTILINE
    )


def contents(release: Release, packages: Path) -> Iterator[Member]:
    """The files of the package."""
    # The maintainer scripts copy `program` to a directory for each release: see postinst.
    yield from environment(packages, f"{DIRECTORY}/program", f"{DIRECTORY}/{release.identifier}")
    yield Member("usr/bin/meshd", link=f"/{DIRECTORY}/current/bin/meshd")
    for path in sorted((release.source / "examples/systemd").glob("meshd-*")):
        yield Member(f"usr/lib/systemd/system/{path.name}", unit(path.read_text("utf-8")).encode())
    yield Member("usr/lib/sysusers.d/meshd.conf", release.source / "examples/systemd/meshd.sysusers")
    yield Member("usr/share/python3/runtime.d/meshd.rtupdate", _script(release, "rtupdate"), 0o755)
    yield Member("usr/share/doc/meshd/copyright", release.source / "LICENSE")
    for program in ("control", "gateway"):
        yield Member(f"etc/meshd/{program}.env", SETTINGS.format(program=program, upper=program.upper()).encode())
    yield directory("etc/meshd/gateway")
    yield directory("etc/meshd/store")


def _script(release: Release, name: str) -> bytes:
    text = (release.source / "deploy/debian" / name).read_text(encoding="utf-8")
    return text.replace("@RELEASE@", release.identifier).encode()


def build(release: Release, packages: Path, target: Path) -> Path:
    """Write the package into a directory."""
    members = list(contents(release, packages))
    data = {each.name: _data(each) for each in members if each.data is not None}
    control = CONTROL.format(
        version=debian_version(release.version),
        architecture=release.architecture,
        size=sum(map(len, data.values())) // 1024,
        oldest=PYTHONS[0],
        newest=NEXT_PYTHON,
    )
    # dpkg's own format. `dpkg --verify meshd` finds changed files with it.
    digests = {name: md5(each, usedforsecurity=False).hexdigest() for name, each in data.items()}
    sums = "".join(f"{digest}  {name}\n" for name, digest in sorted(digests.items()))
    # dpkg keeps the changes of the administrator in these files.
    settings = "".join(f"/{name}\n" for name in sorted(data) if name.startswith("etc/"))
    about = [Member("control", control.encode()), Member("md5sums", sums.encode())]
    about += [Member("conffiles", settings.encode())]
    about += [Member(name, _script(release, name), 0o755) for name in ("postinst", "prerm", "postrm")]
    # The name has no ``~``, because some sites replace this character when a file is uploaded. dpkg ignores the name.
    path = target / f"meshd_{release.version}_{release.architecture}.deb"
    parts = {
        "debian-binary": b"2.0\n",
        "control.tar.xz": _compressed(tar(about, release.time, prefix="./")),
        "data.tar.xz": _compressed(tar(members, release.time, prefix="./")),
    }
    path.write_bytes(b"!<arch>\n" + b"".join(_ar_member(name, each, release.time) for name, each in parts.items()))
    return path


def _compressed(data: bytes) -> bytes:
    # The default preset makes the package a fifth smaller, and needs seven times longer.
    return lzma.compress(data, preset=1)


def _data(member: Member) -> bytes:
    return member.data.read_bytes() if isinstance(member.data, Path) else member.data or b""


def _ar_member(name: str, data: bytes, time: int) -> bytes:
    """A file in the format of ``ar``, which deb(5) describes."""
    header = f"{name:<16}{time:<12}{0:<6}{0:<6}{'100644':<8}{len(data):<10}`\n"
    return header.encode() + data + b"\n" * (len(data) % 2)
