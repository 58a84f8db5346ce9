"""The files of a release: the same bytes each time, and the formats that other programs read."""

from __future__ import annotations

import io
import json
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
from hashlib import sha256
from itertools import pairwise
from pathlib import Path

import attrs
import pytest
import yaml
from packaging.version import Version

from meshd import __version__
from tests.support.system.debian import RELEASE, packages
from tests.support.system.paths import ROOT
from tools import chart, release, versions
from tools.artefacts import deb, image, libraries, notes, pythons, sbom, tree
from tools.artefacts.architectures import ARCHITECTURES, NATIVE
from tools.artefacts.archives import Member, directory, files_below, tar

__all__ = ["packages"]

(FOREIGN, *_) = (each for each in ARCHITECTURES.values() if each.is_foreign)


def test_an_archive_depends_only_on_its_contents(tmp_path: Path) -> None:
    made = []
    for mode, order in ((0o644, 1), (0o600, -1)):
        folder = tmp_path / str(mode)
        folder.mkdir()
        for name in ("a", "b")[::order]:
            (folder / name).write_text(name)
            (folder / name).chmod(mode)
            os.utime(folder / name, (mode, mode))
        made.append(tar([*files_below(folder, "x/y"), directory("x/z", 0o700, 5)][::order], 1000))
    assert made[0] == made[1]
    with tarfile.open(fileobj=io.BytesIO(made[0])) as archive:
        found = [(each.name, each.mode, each.uid, each.mtime) for each in archive]
    # A directory comes before its files.
    assert found[:2] == [("x", 0o755, 0, 1000), ("x/y", 0o755, 0, 1000)]
    assert found[2:] == [("x/y/a", 0o644, 0, 1000), ("x/y/b", 0o644, 0, 1000), ("x/z", 0o700, 5, 1000)]


# In the order of Python.
VERSIONS = (
    "0.1.0",
    "0.2.0.dev3",
    "0.2.0a1",
    "0.2.0rc1.dev1",
    "0.2.0rc1",
    "0.2.0rc2",
    "0.2.0rc10",
    "0.2.0",
    "0.2.0.post1",
)


@pytest.mark.skipif(shutil.which("dpkg") is None, reason="needs dpkg (Debian)")
def test_debian_sorts_versions_as_python_does() -> None:
    assert sorted(VERSIONS, key=Version) == list(VERSIONS)
    for older, newer in pairwise(map(deb.debian_version, VERSIONS)):
        command = ["dpkg", "--compare-versions", older, "lt", newer]
        assert subprocess.run(command, check=False).returncode == 0, (older, newer)


def test_helm_reads_the_version_of_the_chart() -> None:
    assert [versions.chart_version(each) for each in ("0.2.0", "0.2.0rc10")] == ["0.2.0", "0.2.0-rc.10"]


def test_the_package_has_its_own_directories_and_replaces_sidecars() -> None:
    for path in (ROOT / "examples/systemd").glob("meshd-*"):
        text = deb.unit(path.read_text("utf-8"))
        assert "/usr/local" not in text
        assert "SHIV_ROOT" not in text
        if path.name == "meshd-sidecar@.service":
            command = "/usr/bin/meshd sidecar --drain-timeout 20"
            assert f"\nExecStart={command}\n" in text
            assert f"\nExecReload=/bin/sh -c 'WATCHDOG_USEC=60000000 exec {command} --takeover --detach'\n" in text
            assert text.count("ExecReload=") == text.count("NotifyAccess=all") == 1


@pytest.mark.skipif(shutil.which("dpkg-deb") is None, reason="needs dpkg-deb (Debian)")
def test_dpkg_reads_the_package(packages: Path, tmp_path: Path) -> None:
    first = deb.build(RELEASE, packages, tmp_path)
    assert first.name.startswith("meshd_0.2.0rc1_")
    data = first.read_bytes()
    assert deb.build(RELEASE, packages, tmp_path).read_bytes() == data

    def output(*arguments: str) -> str:
        return subprocess.run(["dpkg-deb", *arguments], capture_output=True, text=True, check=True).stdout

    assert output("--field", str(first), "Version") == "0.2.0~rc1\n"
    assert "python3 (>= 3.11), python3 (<< 3.15)" in output("--field", str(first), "Depends")
    assert output("--info", str(first), "conffiles") == "/etc/meshd/control.env\n/etc/meshd/gateway.env\n"
    assert "./usr/lib/meshd/program/lib/site-packages/meshd/cli/main.py" in output("--contents", str(first))
    for name, architecture in ARCHITECTURES.items():
        path = deb.build(attrs.evolve(RELEASE, architecture=architecture), packages, tmp_path)
        assert path.name.endswith(f"_{name}.deb")
        assert output("--field", str(path), "Architecture") == f"{name}\n"


def test_container_engines_find_each_part_of_the_image(tmp_path: Path) -> None:
    layers = [tar([Member("a", b"1")], 0), tar([Member("b", b"2")], 0)]
    archive = tar(image._layout(attrs.evolve(RELEASE, architecture=ARCHITECTURES["arm64"]), layers), 0)
    files = {}
    with tarfile.open(fileobj=io.BytesIO(archive)) as opened:
        for info in opened:
            if info.isfile():
                files[info.name] = opened.extractfile(info).read()  # type: ignore[union-attr]

    def follow(described: dict[str, object]) -> bytes:
        data = files[f"blobs/{str(described['digest']).replace(':', '/')}"]
        assert len(data) == described["size"]
        assert f"sha256:{sha256(data).hexdigest()}" == described["digest"]
        return data

    entry, second = json.loads(files["index.json"])["manifests"]
    assert second == entry | {"annotations": {"io.containerd.image.name": "meshd.invalid/meshd:0.2.0rc1"}}
    manifest = json.loads(follow(entry))
    configuration = json.loads(follow(manifest["config"]))
    assert configuration["rootfs"]["diff_ids"] == [f"sha256:{sha256(each).hexdigest()}" for each in layers]
    assert configuration["config"]["User"] == "65532:65532"
    assert configuration["architecture"] == "arm64"
    (for_docker,) = json.loads(files["manifest.json"])
    assert for_docker["RepoTags"] == ["meshd:0.2.0rc1", "meshd.invalid/meshd:0.2.0rc1"]
    assert [sha256(follow(each)).hexdigest() for each in manifest["layers"]] == [
        Path(name).name for name in for_docker["Layers"]
    ]


def test_compose_pulls_no_image_of_meshd_from_a_public_registry() -> None:
    text = (release.ROOT / "deploy/compose.yaml").read_text(encoding="utf-8")
    for service in yaml.safe_load(text)["services"].values():
        assert service["image"].startswith(f"${{MESHD_IMAGE:-{image.REPOSITORY}:")
        assert service["pull_policy"] == "missing"


def test_the_dockerfile_gives_the_settings_of_the_released_image() -> None:
    final_stage = (release.ROOT / "Dockerfile").read_text(encoding="utf-8").partition("FROM scratch\n")[2]
    settings = image.configuration(RELEASE, [])["config"]
    check = settings["Healthcheck"]
    interval, timeout, start = (check[name] // 10**9 for name in ("Interval", "Timeout", "StartPeriod"))
    assert final_stage.splitlines() == [
        "COPY --from=build /image /",
        f"ENV {' '.join(settings['Env'])}",
        f"USER {settings['User']}",
        f"VOLUME {' '.join(settings['Volumes'])}",
        f"HEALTHCHECK --interval={interval}s --timeout={timeout}s --start-period={start}s CMD {json.dumps(check['Test'][1:])}",
        f"ENTRYPOINT {json.dumps(settings['Entrypoint'])}",
        f"CMD {json.dumps(settings['Cmd'])}",
    ]


def test_the_bill_of_materials_has_versions_licences_and_dependencies(packages: Path) -> None:
    status = b"Package: libstdc++6\nStatus: install ok installed\nVersion: 1:5+b1\n"
    layers = [tar([Member(image.STATUS, status)], 0), tar([], 0)]
    (packages / "image.tar").write_bytes(tar(image._layout(RELEASE, layers), 0))
    system = image.debian_packages(packages / "image.tar")
    value = json.loads(sbom.document(RELEASE, packages, system))
    assert value["metadata"]["component"]["licenses"] == [{"expression": "Apache-2.0"}]
    linked = value["components"].pop(1)
    assert f"mypy=={linked['version']}" in (ROOT / "constraints.txt").read_text().split()
    assert [(each["name"], each["version"]) for each in value["components"]] == [
        ("shop", "1.0"),
        ("libstdc++6", "1:5+b1"),
    ]
    # Package URLs encode special characters, except the colon.
    assert value["components"][1]["purl"] == "pkg:deb/debian/libstdc%2B%2B6@1:5%2Bb1?distro=trixie"
    assert value["components"][0]["licenses"] == [{"license": {"name": "MIT"}}]
    assert value["dependencies"][0]["dependsOn"] == [linked["bom-ref"], "pkg:pypi/shop@1.0"]


CHANGELOG = """# Changelog

## Unreleased

### Added

## 0.2.0 - 2026-12-01

- [New](docs/x.md#steps), [old](https://example.com) and [first](#010).

## 0.1.0

First.

## 0.0.1
"""


def test_the_notes_are_the_section_of_the_changelog() -> None:
    assert notes.text(CHANGELOG, "0.1.0") == "First.\n"
    assert notes.text(CHANGELOG, "0.1.0.dev0") == notes.text(CHANGELOG, "0.1.0rc1") == "First.\n"
    for version in ("0.3.0", "0.2", "0.0.1"):
        with pytest.raises(SystemExit, match=f"no section for version {version}"):
            notes.text(CHANGELOG, version)


@pytest.mark.parametrize("origin", ["https://github.com/a/b", "git@github.com:a/b.git", "https://u:p@github.com/a/b/"])
def test_the_links_of_the_notes_lead_to_the_files_of_the_tag(origin: str) -> None:
    tag = "https://github.com/a/b/blob/v0.2.0rc1"
    expected = f"- [New]({tag}/docs/x.md#steps), [old](https://example.com) and [first]({tag}/CHANGELOG.md#010).\n"
    assert notes.text(CHANGELOG, "0.2.0rc1", origin) == expected


@pytest.mark.parametrize("origin", ["", "/srv/meshd.git", "https://example.com/a/b", "https://notgithub.com/a/b"])
def test_without_github_the_notes_name_the_linked_files(origin: str) -> None:
    expected = "- New (`docs/x.md#steps`), [old](https://example.com) and first (`CHANGELOG.md#010`).\n"
    assert notes.text(CHANGELOG, "0.2.0", origin) == expected


def test_unreleased_changes_stop_a_release_but_no_build_for_own_use(tmp_path: Path) -> None:
    assert release.release_notes(CHANGELOG, "0.1.0", "", is_complete=True) == "First.\n"
    changed = CHANGELOG.replace("### Added\n", "### Added\n\n- A change.\n")
    with pytest.raises(SystemExit, match="changes under Unreleased"):
        release.release_notes(changed, "0.1.0", "", is_complete=True)
    for version in ("0.1.0", "9.0.0"):
        assert release.release_notes(changed, version, "", is_complete=False) == ""
    assert "gh release" not in release.summary(RELEASE, tmp_path, "", has_notes=False)


def test_the_changelog_has_a_section_for_this_version() -> None:
    changelog = (ROOT / "CHANGELOG.md").read_text("utf-8")
    assert notes.has_unreleased(changelog) or notes.text(changelog, __version__)


def test_a_new_release_replaces_only_an_earlier_one(tmp_path: Path) -> None:
    (tmp_path / "letter").write_text("")
    with pytest.raises(SystemExit, match="contains other files"):
        release.clear(tmp_path)
    assert (tmp_path / "letter").exists()
    (tmp_path / "letter").rename(tmp_path / "meshd.deb")
    release.write_sums(tmp_path, 1000)
    release.clear(tmp_path)
    assert not tmp_path.exists()
    release.clear(tmp_path)


def test_a_build_names_the_missing_programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(pythons, "KEYRING", tmp_path)
    monkeypatch.setattr(pythons, "OWN", "3.10")
    assert release.missing_programs(["chart"], [], [FOREIGN]) == []
    for name in ("image", "deb"):
        assert release.missing_programs([name], ["3.13"], [NATIVE]) == ["gcc", "mmdebstrap", "uidmap"]
    assert release.missing_programs(["compiled"], ["3.12"], [NATIVE]) == ["gcc", "micromamba"]
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    assert release.missing_programs(["image"], ["3.13"], [NATIVE]) == ["gcc", "mmdebstrap"]
    hint = release.installation_hint(release.missing_programs(["deb"], ["3.12"], [FOREIGN]))
    for_debian, for_conda = hint.splitlines()
    assert re.search(r"apt-get install gcc gcc-(aarch64|x86-64)-linux-gnu .*qemu-user-static$", for_debian)
    assert for_conda.endswith("--pythons 3.11,3.13")


def test_each_file_gets_the_modules_for_its_pythons() -> None:
    assert release.compiled_versions(["wheel", "chart", "sbom"], ["3.14"]) == []
    assert release.compiled_versions(["image"], ["3.14"]) == ["3.13"]
    assert release.compiled_versions(["deb", "image"], ["3.11"]) == ["3.11", "3.13"]
    for name in ("compiled", "file", "deb"):
        assert release.compiled_versions([name], ["3.12", "3.14"]) == ["3.12", "3.14"]


def test_a_release_is_for_all_machines_and_a_quick_build_for_this_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pythons, "OWN", "3.12")

    def selected(*arguments: str):
        given = release.parse_arguments(list(arguments))
        return [each.name for each in given.architectures], given.pythons

    assert selected() == (["amd64", "arm64"], list(tree.PYTHONS))
    assert selected("--quick") == ([NATIVE.name], ["3.11", "3.12", "3.13"])
    assert selected("--quick", "--architectures=arm64", "--pythons=3.14") == (["arm64"], ["3.14"])
    for flag in ("--only", "--architectures", "--pythons"):
        with pytest.raises(SystemExit):
            selected(flag, "3.10")


def test_the_python_of_this_process_compiles_only_for_itself(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pythons, "OWN", "3.14")
    monkeypatch.setattr(sys, "abiflags", "")
    monkeypatch.setattr(sysconfig, "get_path", lambda _name: str(tmp_path))
    assert pythons.provider("3.14", NATIVE) == "micromamba"
    (tmp_path / "Python.h").touch()
    assert pythons.get("3.14", NATIVE, tmp_path / "root") == pythons.Python((sys.executable,), tmp_path)
    assert pythons.provider("3.14", FOREIGN) == "micromamba"
    assert pythons.provider("3.13", NATIVE) == "mmdebstrap"
    monkeypatch.setattr(sys, "abiflags", "t")
    assert pythons.provider("3.14", NATIVE) == "micromamba"


def test_a_release_names_the_pythons_without_compiled_modules(tmp_path: Path) -> None:
    assert release.plain_pythons(["3.11", "3.12", "3.13", "3.14"]) == ""
    plain = release.plain_pythons(["3.11", "3.13"])
    assert "no compiled modules for Python 3.12 and 3.14." in release.summary(RELEASE, tmp_path, "", plain)


def test_files_without_optimization_get_no_command_that_publishes_them(tmp_path: Path) -> None:
    assert "gh release" in release.summary(RELEASE, tmp_path, "")
    (tmp_path / release.ONLY_FOR_TESTS).touch()
    assert "gh release" not in release.summary(RELEASE, tmp_path, "")


def test_a_library_that_needs_a_newer_glibc_stops_the_release(tmp_path: Path) -> None:
    library = tmp_path / "library.so"
    library.write_bytes(b"\0GLIBC_2.2.5\0GLIBC_2.4\0GLIBC_2.34\0")
    libraries.check_glibc(library)
    library.write_bytes(b"\0GLIBC_2.4\0GLIBC_2.38\0")
    with pytest.raises(SystemExit, match=r"needs glibc 2\.38"):
        libraries.check_glibc(library)


def test_a_release_contains_files_of_one_commit_only(tmp_path: Path) -> None:
    (tmp_path / "meshd.deb").write_text("")
    release.write_sums(tmp_path, 1000)
    release.check_commit(tmp_path, 1000)
    with pytest.raises(SystemExit, match="another commit"):
        release.check_commit(tmp_path, 1001)


def test_the_names_of_files_stay_the_same_after_an_upload(tmp_path: Path) -> None:
    (tmp_path / "meshd_0.2.0~rc1_amd64.deb").write_text("")
    with pytest.raises(SystemExit, match="rename this file"):
        release.write_sums(tmp_path, 1000)


def test_github_shows_a_release_candidate_not_as_the_latest_release(tmp_path: Path) -> None:
    assert "--prerelease" in release.summary(RELEASE, tmp_path, "")
    assert "--prerelease" not in release.summary(attrs.evolve(RELEASE, version="0.2.0"), tmp_path, "")


def test_all_copies_have_the_version_of_the_program() -> None:
    version = __version__.partition(".dev")[0]
    about = yaml.safe_load((chart.CHART / "Chart.yaml").read_text("utf-8"))
    assert about["appVersion"] == version, "run make version"
    assert about["version"] == versions.chart_version(version), "run make version"
    named = versions.named_versions()
    assert {chart.CHART / "values.yaml", ROOT / "docs/install/packages.md"} <= named.keys()
    assert [path for path, found in named.items() if found != {version}] == [], "run make version"
