"""`make install`, without its downloads: `.ci/run` runs the whole command."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tomllib
from unittest.mock import patch

import pytest
from packaging.requirements import Requirement

from tests.support.system.paths import ROOT
from tests.support.system.programs import needs_linux
from tools import install
from tools.requirements import OPTIONAL, PROJECT, REQUIRED


@pytest.fixture
def prefix(tmp_path):
    return install.Prefix(tmp_path / "my home")


def write_program(file, text):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)
    file.chmod(0o755)


def filler(text, error=None):
    def fill(venv):
        write_program(venv / "bin" / "meshd", text)
        if error:
            raise error

    return fill


def installed(prefix):
    return sorted(each.read_text() for each in prefix.environments.glob("*/bin/meshd"))


@needs_linux
@pytest.mark.parametrize("error", [OSError, KeyboardInterrupt])
def test_a_failure_keeps_the_old_installation(prefix, error):
    prefix.install(filler("1"))
    with pytest.raises(error):
        prefix.install(filler("2", error))
    assert (prefix.command.read_text(), installed(prefix)) == ("1", ["1"])


@needs_linux
def test_an_upgrade_keeps_only_the_files_of_running_processes(prefix):
    prefix.install(filler("1"))
    command = ["sh", "-c", "echo; read line", prefix.command.resolve()]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        prefix.install(filler("2"))
        prefix.install(filler("3"))
    assert (prefix.command.read_text(), installed(prefix)) == ("3", ["1", "3"])
    prefix.uninstall()
    assert list(prefix.command.parents[1].glob("*/*")) == []


def test_two_runs_exclude_each_other(prefix):
    with pytest.raises(SystemExit, match="another installation"):
        prefix.install(lambda _: prefix.uninstall())


def test_another_command_is_never_deleted(prefix):
    write_program(prefix.command, "other")
    write_program(prefix.command.with_suffix(".old"), "backup")
    prefix.uninstall()
    prefix.install(filler("1"))
    assert {each.name: each.read_text() for each in prefix.command.parent.iterdir()} == {
        "meshd": "1",
        "meshd.old": "backup",
        "meshd.old1": "other",
    }


def test_the_environments_of_the_user_are_never_deleted(prefix):
    for name in ("venv", "venv-0.2"):
        filler(name)(prefix.environments / name)
    prefix.command.parent.mkdir()
    prefix.command.symlink_to(prefix.environments / "venv" / "bin" / "meshd")
    prefix.uninstall()
    assert (prefix.command.read_text(), installed(prefix)) == ("venv", ["venv", "venv-0.2"])


def test_an_upgrade_keeps_added_packages(prefix, tmp_path, monkeypatch):
    script = tmp_path / "venv.sh"
    write_program(script, '#!/bin/sh\nmkdir -p "$VENV"; cp -r "${0%/*}/bin" "$VENV"; echo "$*" >"$0.last"')
    for name in ("meshd", "python"):
        write_program(tmp_path / "bin" / name, """#!/bin/sh\necho '{"compiled": true}'""")
    monkeypatch.setattr(install, "VENV_SCRIPT", script)
    monkeypatch.setattr(install, "STOP_SIGNALS", ())
    monkeypatch.setattr(install, "is_in_use", lambda _: False)
    for arguments, last in (("--with a b", "--add a b"), ("", "--add a b"), ("--with", "--copy")):
        monkeypatch.setattr(sys, "argv", ["install", "--plain", *arguments.split()])
        with patch.dict(os.environ, PREFIX=str(prefix.command.parents[1])):
            install.main()
        assert (tmp_path / "venv.sh.last").read_text().strip() == last


def test_says_when_the_shell_would_not_find_the_command(prefix, tmp_path, monkeypatch):
    prefix.install(filler("1"))
    monkeypatch.setenv("PATH", str(tmp_path))
    assert "is not in PATH" in install.path_hint(prefix.command)
    monkeypatch.setenv("PATH", f"{tmp_path}:{prefix.command.parent}")
    assert not install.path_hint(prefix.command)
    write_program(tmp_path / "meshd", "other")
    assert "comes first" in install.path_hint(prefix.command)


@pytest.mark.parametrize(("end", "reason"), [("exit 1", "failed"), ("kill -9 $$", "memory"), (":", "failed")])
def test_a_failed_build_or_test_leaves_plain_python(tmp_path, monkeypatch, end, reason):
    packages = tmp_path / "lib" / "python3" / "site-packages"
    packages.mkdir(parents=True)
    write_program(tmp_path / "bin" / "python", f'#!/bin/sh\n: >"{packages}/meshd__mypyc.so"; {end}')
    write_program(tmp_path / "bin" / "meshd", "#!/bin/sh\nexit 1")
    monkeypatch.setattr(install, "VENV_SCRIPT", "true")
    assert reason in install.add_compiled_modules(tmp_path, install.MEMORY_PER_JOB)
    assert list(packages.iterdir()) == []


def test_little_memory_prevents_the_build(tmp_path):
    assert "there are 300 MB" in install.add_compiled_modules(tmp_path, 300_000_000)


@pytest.mark.slow
@pytest.mark.parametrize("library", ["pcre2", "trio"])
def test_only_a_required_library_stops_the_installation(tmp_path, library):
    pip = f'case "$*" in *{library}*) exit 1 ;; esac; echo "$* " >>"{tmp_path}/log"'
    write_program(tmp_path / "bin" / "uv", f"#!/bin/sh\n{pip}")
    write_program(tmp_path / "bin" / "python", f'#!/bin/sh\n[ "$1" != -m ] && exec "{sys.executable}" "$@"')
    variables = {"VENV": str(tmp_path), "PYTHON": sys.executable, "PATH": f"{tmp_path}/bin:{os.environ['PATH']}"}
    done = subprocess.run([install.VENV_SCRIPT, "--copy"], env=variables, capture_output=True, text=True, check=False)
    assert bool(done.returncode) == (library in REQUIRED), done.stderr
    if library in OPTIONAL:
        assert f"without the optional library {library}" in done.stderr
        assert {*REQUIRED, *OPTIONAL, "."} - set((tmp_path / "log").read_text().split()) == {library}


@pytest.mark.slow
def test_pip_needs_no_compiler_on_the_usual_systems():
    packages = tomllib.loads((ROOT / "uv.lock").read_text("utf-8"))["package"]
    wheels = {each["name"]: " ".join(wheel["url"] for wheel in each.get("wheels", ())) for each in packages}
    systems = {"x86_64": r"manylinux\S*x86_64", "aarch64": r"manylinux\S*aarch64", "arm64": r"macosx\S*arm64"}
    for library in map(Requirement, PROJECT["dependencies"]):
        for minor in range(11, 16):
            for machine, tag in systems.items():
                system = {"python_version": f"3.{minor}", "platform_machine": machine}
                has_wheel = bool(re.search(rf"-none-any|-(abi3|cp3{minor})-{tag}", wheels[library.name]))
                assert has_wheel == (not library.marker or library.marker.evaluate(system)), (library, system)
