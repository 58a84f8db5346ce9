"""Commands that root runs on a machine with meshd's systemd units."""

from __future__ import annotations

import os
import pwd
import sys
from pathlib import Path

import pytest

from meshd.app.project import MARK
from meshd.cli.clients import meshes
from meshd.cli.commands import COMMANDS
from meshd.cli.sudo import HOME, OPERATOR_COMMANDS, RUNTIME, SYSTEMD_MARKER, ServiceUser, find_service_user
from tests.support.system.programs import run_command

MESHD = pwd.struct_passwd(("meshd", "x", 990, 991, "", str(HOME), "/usr/sbin/nologin"))


@pytest.fixture
def environ(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """Root has no mesh of its own."""
    for name in ("MESHD_RUNTIME_DIR", "XDG_STATE_HOME", "XDG_RUNTIME_DIR", "XDG_CONFIG_HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(pwd, "getpwnam", {"meshd": MESHD}.__getitem__)
    return {"HOME": str(tmp_path)}


def test_all_commands_exist() -> None:
    assert set(COMMANDS) >= OPERATOR_COMMANDS


def test_error_messages_know_the_same_directories() -> None:
    assert (meshes.RUNTIME, meshes.SYSTEMD_MARKER) == (RUNTIME, SYSTEMD_MARKER)


@pytest.mark.parametrize("words", [["token", "create"], ["check"], ["join", "https://a:15012#sha256:ab", "t"]])
def test_operators_use_the_mesh_of_the_services(environ: dict[str, str], tmp_path: Path, words: list[str]) -> None:
    user = find_service_user(words, environ, booted=tmp_path)
    assert user == ServiceUser("meshd", 990, 991)
    assert user.environment()["MESHD_RUNTIME_DIR"] == "/run/meshd"
    assert user.environment()["XDG_STATE_HOME"] == "/var/lib"


@pytest.mark.parametrize(
    "words", [[], ["sidecar", "--upstream", ":1"], ["token", "list", "--state=/x"], ["token", "--state", "/x"]]
)
def test_other_commands_run_as_root(environ: dict[str, str], tmp_path: Path, words: list[str]) -> None:
    assert find_service_user(words, environ, booted=tmp_path) is None


@pytest.mark.parametrize("name", ["MESHD_RUNTIME_DIR", "XDG_STATE_HOME"])
def test_a_variable_chooses_another_mesh(environ: dict[str, str], tmp_path: Path, name: str) -> None:
    assert find_service_user(["check"], {**environ, name: "/x"}, booted=tmp_path) is None


@pytest.mark.parametrize("flag", ["--start", "--upstream=:8080"])
def test_a_join_that_starts_a_unit_stays_root(environ: dict[str, str], tmp_path: Path, flag: str) -> None:
    assert find_service_user(["join", "URL", "TOKEN", flag], environ, booted=tmp_path) is None


def test_a_deployment_runs_docker_as_root(environ: dict[str, str], tmp_path: Path) -> None:
    assert find_service_user(["rollout", "deploy", "web"], environ, booted=tmp_path) is None


def test_in_a_project_only_a_flag_selects_the_services(environ, tmp_path, monkeypatch) -> None:
    (tmp_path / MARK).mkdir()
    monkeypatch.chdir(tmp_path)
    assert find_service_user(["apply", "-f", "a.yaml"], environ, booted=tmp_path) is None
    assert find_service_user(["apply", "--control=127.0.0.1"], environ, booted=tmp_path)
    assert find_service_user(["token", "list"], environ | {"MESHD_TOKEN_LIST_CONTROL": "localhost"}, booted=tmp_path)
    assert find_service_user(["join", "URL", "TOKEN"], environ, booted=tmp_path)


def test_root_has_an_own_mesh(environ: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / ".local/state/meshd/joined").mkdir(parents=True)
    assert find_service_user(["check"], environ, booted=tmp_path) is None


@pytest.mark.parametrize("users", [{}, {"meshd": pwd.struct_passwd((*MESHD[:5], "/home/meshd", "/bin/sh"))}])
def test_without_the_user_of_the_services(
    environ: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, users: dict[str, pwd.struct_passwd]
) -> None:
    monkeypatch.setattr(pwd, "getpwnam", users.__getitem__)
    assert find_service_user(["check"], environ, booted=tmp_path) is None


def test_without_systemd(environ: dict[str, str], tmp_path: Path) -> None:
    assert find_service_user(["check"], environ, booted=tmp_path / "none") is None


SCRIPT = """
import os, subprocess, sys
from pathlib import Path
from meshd.cli.sudo import ServiceUser, switch_user

home, private = map(Path, sys.argv[1:3])
switch_user(ServiceUser("nobody", int(sys.argv[3]), int(sys.argv[4]), home, home))
assert os.access(private / "route.yaml", os.R_OK)
print((private / "route.yaml").read_text())
print(subprocess.run(["cat", str(private / "route.yaml")], capture_output=True, text=True, check=True).stdout)
(home / "identity").write_text("key")
print(os.getuid(), os.geteuid(), os.environ["MESHD_RUNTIME_DIR"])
try:
    os.setuid(0)
except PermissionError:
    print("not root any more")
"""


@pytest.mark.slow
@pytest.mark.skipif(
    os.geteuid() != 0 or not sys.platform.startswith("linux"), reason="only root can become another user"
)
def test_it_opens_all_files_and_creates_those_of_the_service(tmp_path: Path) -> None:
    nobody = pwd.getpwnam("nobody")
    home, private = tmp_path / "home", tmp_path / "private"
    for directory in (home, private):
        directory.mkdir(mode=0o700)
    os.chown(home, nobody.pw_uid, nobody.pw_gid)
    (private / "route.yaml").write_text("kind: Gateway")
    (private / "route.yaml").chmod(0o600)
    command = [sys.executable, "-c", SCRIPT, str(home), str(private), str(nobody.pw_uid), str(nobody.pw_gid)]
    found = run_command(command)
    assert found.stderr == ""
    uid = nobody.pw_uid
    assert found.stdout.split("\n")[:-1] == ["kind: Gateway"] * 2 + [f"{uid} {uid} {home}", "not root any more"]
    made = (home / "identity").stat()
    assert (made.st_uid, made.st_gid, made.st_mode & 0o777) == (uid, nobody.pw_gid, 0o600)
