"""Builds the container image without a container engine: an archive with an OCI image layout.

The image has two layers: Debian's packages from ``mmdebstrap``, and meshd. ``docker load``, ``podman load`` and ``ctr
images import`` read the archive.

``python -m tools.artefacts.image DIRECTORY`` writes the same files into a directory. The Dockerfile uses this, so that
both ways give the same image.
"""

from __future__ import annotations

import io
import json
import os
import re
import shlex
import subprocess
import sys
import tarfile
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import attrs

from meshd import __version__
from tools.artefacts.archives import Member, directory, gzipped, tar
from tools.artefacts.libraries import Compiler
from tools.artefacts.pythons import SUITES, apt_sources
from tools.artefacts.source import Release
from tools.artefacts.tree import environment, install

PYTHON = "3.13"
DEBIAN = SUITES[PYTHON]
# A shell and coreutils are for the commands of the chart and of compose.yaml, and iptables and iproute2 for
# `meshd capture`. nftables is for the agent of Docker. tar and gzip are for the backup in Kubernetes.
# RE2 and protobuf need libstdc++.
PACKAGES = "base-files,dash,coreutils,tar,gzip,python3,ca-certificates,iptables,nftables,iproute2,libstdc++6"
REPOSITORY = "meshd.invalid/meshd"
"""An engine without the image asks Docker Hub for the name ``meshd``. No registry can have this one (RFC 6761)."""
PROGRAM = "opt/meshd"
USER = 65532
"""The user exists by number alone, so that an orchestrator sees that it is not root."""
STATUS = "var/lib/dpkg/status"
"""dpkg's list of the packages."""
UNUSED = re.compile(
    r"(boot|dev|home|media|mnt|proc|srv|sys|run|tmp|var/(cache|lib/apt|log|tmp)|etc/(apt|hostname|resolv\.conf|fstab))(/|$)"
    r"|usr/share/(?!ca-certificates|doc|python3|zoneinfo|iptables)[^/]+/."
    r"|usr/share/doc/.*(?<!/copyright)$"
    r"|usr/lib/python3\.\d+/(test|idlelib|pydoc_data|turtledemo|ensurepip)/"
    r"|usr/lib/[^/]+/(gconv|perl-base|systemd)/"
    r"|usr/(bin/perl|lib/[^/]+/perl)"
)
"""Files of Debian's packages that no program of the image uses."""
FOR_OTHER_PYTHON = re.compile(rf"\.cpython-(?!{PYTHON.replace('.', '')}-)\d+-")


@attrs.frozen
class Package:
    """One of Debian's packages in the image."""

    name: str
    version: str


def build(release: Release, packages: Path, target: Path) -> Path:
    """Write the archive into a directory."""
    path = file(release, target)
    path.write_bytes(tar(_layout(release, layers(release, packages)), release.time))
    return path


def layers(release: Release, packages: Path) -> tuple[bytes, bytes]:
    """The two layers of the image, as tar archives."""
    with TemporaryDirectory() as folder:
        program = Path(folder, "program.tar")
        files = (each for each in environment(packages, PROGRAM, PROGRAM) if not FOR_OTHER_PYTHON.search(each.name))
        program.write_bytes(tar(files, release.time))
        root = Path(folder, "root.tar")
        # Without root rights, mmdebstrap runs the hooks as another user, who cannot read our files. So it unpacks the
        # program itself, and gets the text of the script and not its path.
        prepare = (release.source / "deploy/image/prepare").read_text(encoding="utf-8").strip()
        emulator = " ".join(release.architecture.emulator) if release.architecture.is_foreign else ""
        subprocess.run(
            [
                "mmdebstrap",
                "--quiet",
                "--variant=extract",
                f"--architectures={release.architecture}",
                f"--include={PACKAGES}",
                f"--extract-hook=tar-in {shlex.quote(str(program))} /",
                f"--extract-hook={prepare}",
                DEBIAN,
                root,
                "-",
            ],
            input=apt_sources(DEBIAN),
            env=os.environ | {"SOURCE_DATE_EPOCH": str(release.time), "EMULATOR": emulator},
            check=True,
        )
        members = list(_members(root))
    is_own = [each.name.startswith(f"{PROGRAM}/") for each in members]
    system = [each for each, own in zip(members, is_own, strict=True) if not own]
    meshd = [each for each, own in zip(members, is_own, strict=True) if own]
    return tar((*system, *_directories()), release.time), tar((*meshd, *_programs(release)), release.time)


def file(release: Release, target: Path) -> Path:
    """The path of the archive in a directory."""
    return target / f"meshd-{release.version}-image-{release.architecture}.tar"


def debian_packages(image: Path) -> tuple[Package, ...]:
    """Debian's packages in an archive that ``build`` has written."""

    def read(archive: tarfile.TarFile, name: str) -> bytes:
        opened = archive.extractfile(name)
        assert opened is not None
        return opened.read()

    with tarfile.open(image) as archive:
        system, _ = json.loads(read(archive, "manifest.json"))[0]["Layers"]
        with tarfile.open(fileobj=io.BytesIO(read(archive, system))) as layer:
            status = read(layer, STATUS).decode()
    found = re.findall(r"^Package: (\S+)$.*?^Version: (\S+)$", status, re.MULTILINE | re.DOTALL)
    return tuple(Package(*each) for each in sorted(found))


def _members(root: Path) -> Iterator[Member]:
    with tarfile.open(root) as archive:
        for info in archive:
            name = info.name.removeprefix("./").strip("/")
            if not name or name == "." or UNUSED.match(name):
                continue
            # No program of the image needs the rights of its file's owner.
            mode = info.mode & 0o1777
            if info.issym():
                yield Member(name, link=info.linkname)
            elif info.isdir():
                yield directory(name, mode, info.uid)
            elif file := archive.extractfile(info):  # Hard links also have contents.
                yield Member(name, file.read(), mode, owner=info.uid)


def _directories() -> Iterator[Member]:
    for name in ("dev", "etc", "proc", "sys", "home"):
        yield directory(name)
    for name in ("tmp", "var/tmp"):
        yield directory(name, 0o1777)
    # A new volume gets the owner of the directory at which it is mounted. /tokens is for join tokens.
    for name in ("var/lib/meshd", "run/meshd", "tokens"):
        yield directory(name, 0o700, USER)


def _programs(release: Release) -> Iterator[Member]:
    yield Member(f"{PROGRAM}/ready.py", release.source / "examples/containers/ready.py")
    for name in ("pilot-agent", "meshd-export"):
        yield Member(f"{PROGRAM}/bin/{name}", (release.source / "deploy/image" / name).read_bytes(), 0o755)
    yield Member(f"{PROGRAM}/bin/python", link="python3")


def _layout(release: Release, archives: Iterable[bytes]) -> Iterator[Member]:
    """The files of the archive: the layers, their descriptions, and an index for each kind of program."""
    blobs: list[bytes] = []

    def stored(data: bytes, kind: str) -> dict[str, Any]:
        blobs.append(data)
        return {"mediaType": kind, "digest": f"sha256:{sha256(data).hexdigest()}", "size": len(data)}

    plain = list(archives)
    of_layers = [stored(gzipped(each), "application/vnd.oci.image.layer.v1.tar+gzip") for each in plain]
    description = stored(
        _json(configuration(release, [f"sha256:{sha256(each).hexdigest()}" for each in plain])),
        "application/vnd.oci.image.config.v1+json",
    )
    kind = "application/vnd.oci.image.manifest.v1+json"
    manifest = {"schemaVersion": 2, "mediaType": kind, "config": description, "layers": of_layers}
    # Kubernetes and the Compose files of earlier releases use the short name.
    name, full_name = f"meshd:{release.version}", f"{REPOSITORY}:{release.version}"
    names = {
        "io.containerd.image.name": f"docker.io/library/{name}",
        "org.opencontainers.image.ref.name": release.version,
    }
    entry = stored(_json(manifest), kind)
    entries = [entry | {"annotations": each} for each in (names, {"io.containerd.image.name": full_name})]
    index = {"schemaVersion": 2, "manifests": entries}
    for blob in blobs:
        yield Member(f"blobs/sha256/{sha256(blob).hexdigest()}", blob)
    yield Member("oci-layout", _json({"imageLayoutVersion": "1.0.0"}))
    yield Member("index.json", _json(index))
    # Docker before version 25 reads only this file.
    own = {"Config": _path(description), "RepoTags": [name, full_name], "Layers": [_path(each) for each in of_layers]}
    yield Member("manifest.json", _json([own]))


def configuration(release: Release, digests: list[str]) -> dict[str, Any]:
    """What the container engine reads. The Dockerfile has the same values.

    ``MESHD_RUNTIME_DIR`` is not set, so meshd uses the volume ``/var/lib/meshd``, also in a read-only container.
    """
    second = 1_000_000_000
    check = ["CMD", "python3", f"/{PROGRAM}/ready.py"]
    return {
        "architecture": release.architecture.name,
        "os": "linux",
        "created": datetime.fromtimestamp(release.time, UTC).strftime("%Y-%m-%dT%H:%M:%SZ"),
        "config": {
            "User": f"{USER}:{USER}",
            "Env": [f"PATH=/{PROGRAM}/bin:/usr/sbin:/usr/bin", "XDG_STATE_HOME=/var/lib", "MESHD_CONTAINER=true"],
            "Entrypoint": ["meshd"],
            "Cmd": ["--help"],
            "WorkingDir": "/",
            "Volumes": {"/var/lib/meshd": {}},
            "Healthcheck": {
                "Test": check,
                "Interval": 10 * second,
                "Timeout": 3 * second,
                "StartPeriod": 20 * second,
            },
            "Labels": {
                "org.opencontainers.image.title": "meshd",
                "org.opencontainers.image.version": release.version,
                "org.opencontainers.image.revision": release.commit,
                "org.opencontainers.image.licenses": "Apache-2.0",
            },
        },
        "rootfs": {"type": "layers", "diff_ids": digests},
        "history": [{"created_by": f"mmdebstrap {DEBIAN}"}, {"created_by": "make release"}],
    }


def _path(described: dict[str, Any]) -> str:
    return f"blobs/{described['digest'].replace(':', '/')}"


def _json(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":"), sort_keys=True).encode()


def main() -> None:
    """Write the files of the image into a directory, from the source in the current directory."""
    root = Path(sys.argv[1])
    root.mkdir()
    release = Release(Path.cwd(), __version__, "", int(Path("pyproject.toml").stat().st_mtime))
    with TemporaryDirectory() as folder:
        packages = Path(folder, "packages")
        install(release.source, release.source / "constraints.txt", packages, release.architecture)
        Compiler.install(release.source, PYTHON, Path(folder, "compiler")).build(release.architecture, packages)
        for layer in layers(release, packages):
            subprocess.run(["tar", "--extract", "--numeric-owner", "--directory", root], input=layer, check=True)


if __name__ == "__main__":
    main()
