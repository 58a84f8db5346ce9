"""Earlier releases of meshd from the history of the repository, as programs that tests can start."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tarfile
from hashlib import sha256
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.support.system.paths import CACHE, locked
from tests.support.system.programs import output_of, run_command
from tools.artefacts.archives import Member, files_below, tar

ROOT = Path(__file__).parents[3]
PACKAGES = "opt/meshd/lib/site-packages"
LAST_COMMIT, LAST_VERSION = "45fcb2493", "0.9.0"
BUILD = """
import re, sys
from unittest.mock import Mock
from tools import release

def export(repository, source, original=release.export):
    exported = original(repository, source)
    # This script checks that the image has compiled modules.
    for path in source.glob("deploy/image/prepare"):
        path.write_text(re.sub(".*import FINDER.*", "", path.read_text()))
    return exported

release.export = export
release.libraries.Compiler = Mock()
sys.argv.append("--quick")
release.main()
"""
"""Runs the tools of a release without their compiler, which takes minutes and changes nothing about an upgrade."""


def released(commit: str, cache: Path) -> str:
    """The text of an executable ``meshd`` of an earlier release.

    The package is unpacked only once below ``cache``, so that Python also compiles it only once. The test is skipped
    if the clone does not contain the commit.
    """
    package = cache / commit
    if not package.exists():
        with TemporaryDirectory(dir=cache) as directory:
            unpack(commit, Path(directory), "meshd")
            # Another worker may have been faster.
            if not package.exists():
                (Path(directory) / "unpacked").rename(package)
    return f'#!/bin/sh\nPYTHONPATH={package} exec {sys.executable} -m meshd "$@"\n'


def built(commit: str, artefact: str) -> Path:
    """The directory with the ``deb`` or the ``image`` of an earlier release, built once with its own tools."""
    target = CACHE / f"release-{commit}-{artefact}"
    with locked(target):
        if (target / "SHA256SUMS").exists():
            return target
        shutil.rmtree(target, ignore_errors=True)
        with TemporaryDirectory() as clone:
            # This skips the test in a clone without the commit.
            unpack(commit, Path(clone), "LICENSE")
            source = Path(clone, "source")
            output_of(["git", "clone", "--quiet", "--shared", "--no-checkout", ROOT, source])
            output_of(["git", "checkout", "--quiet", commit], cwd=source)
            output_of([sys.executable, "-B", "-c", BUILD, "--only", artefact, "--output", target], cwd=source)
    return target


def unpack(commit: str, directory: Path, *paths: str) -> None:
    """Write some paths of a commit into ``directory``/unpacked, or skip the test."""
    if shutil.which("git") is None:
        pytest.skip("git is not installed: the earlier release cannot be taken from the history")
    tar = directory / "package.tar"
    command = ["git", "-C", str(ROOT), "archive", "--format=tar", "-o", str(tar), commit, *paths]
    result = run_command(command)
    if result.returncode != 0:
        pytest.skip(f"this clone does not contain the commit {commit}: {result.stderr.strip()}")
    # Python's own function needs a filter since 3.12, and has none in 3.11.2.
    (directory / "unpacked").mkdir()
    subprocess.run(["tar", "--extract", "--file", tar, "--directory", directory / "unpacked"], check=True)


def with_package(image: Path, package: Path, name: str) -> bytes:
    """The archive of an image with one more layer, which replaces the package ``meshd`` by plain Python."""
    with tarfile.open(image) as archive:
        files = {each.name: file.read() for each in archive if (file := archive.extractfile(each))}
    (manifest,) = json.loads(files["manifest.json"])
    layers = {path: files[path] for path in manifest["Layers"]}
    with TemporaryDirectory() as root:
        for data in layers.values():
            Path(root, "layer").write_bytes(data)
            subprocess.run(["tar", "--extract", "--file", "layer"], cwd=root, check=True)
        layer = _package_layer(Path(root), package)
    digest = sha256(layer).hexdigest()
    config = json.loads(files[manifest["Config"]])
    config["rootfs"]["diff_ids"].append(f"sha256:{digest}")
    config.pop("history", None)
    layers[digest] = layer
    changed = {"Config": "config.json", "RepoTags": [name], "Layers": list(layers)}
    added = {"config.json": json.dumps(config).encode(), "manifest.json": json.dumps([changed]).encode()}
    return tar((Member(path, data) for path, data in (layers | added).items()), 0)


def _package_layer(root: Path, package: Path) -> bytes:
    """A layer with the package and the bytecode of the image's Python. It hides the compiled modules."""
    packages = (root / PACKAGES).resolve()
    path = packages.relative_to(root.resolve())
    shutil.rmtree(packages / "meshd")
    shutil.copytree(package, packages / "meshd")
    compile_all = ["-m", "compileall", "-q", "--invalidation-mode=unchecked-hash", f"/{path}/meshd"]
    subprocess.run(["chroot", root, "/opt/meshd/bin/python3", *compile_all], check=True)
    hidden = [f".wh.{each.name}" for each in packages.glob("meshd__mypyc*")] + ["meshd/.wh..wh..opq"]
    return tar(
        [*(Member(f"{path}/{each}", b"") for each in hidden), *files_below(packages / "meshd", f"{path}/meshd")], 0
    )
