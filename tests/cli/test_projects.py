"""In a project of `meshd up`, no command uses another mesh unless it is named."""

import json
import select
import shutil
import socket
from pathlib import Path

import pytest
import typer

from meshd.app.paths import DEMO_LINK
from meshd.cli.commands import build_application
from meshd.control import discovery
from tests.support.features import needs_features
from tests.support.system.forked_commands import Forked
from tests.support.system.programs import (
    FREE_PORTS,
    PATIENCE,
    QUIET,
    answering,
    environment,
    finished,
    needs_linux,
    running_control,
)

pytestmark = [pytest.mark.slow, needs_linux]

FILE = ("-f", "door.yaml")
IDENTITY = "spiffe://cluster.local/ns/default/sa/shop"
FINDS_A_MESH = {
    **dict.fromkeys(("get", "history", "rollback", "wait", "analyze", "check", "proxy-status", "tap", "top"), ()),
    **dict.fromkeys(("graph", "quota", "publish", "rollout status", "notify test", "token list", "operator list"), ()),
    **dict.fromkeys(("cert banned", "cert list", "cert retry", "cert fetch", "ca show"), ()),
    **{f"propose {each}": () for each in ("policies", "sidecars", "timeouts", "outlier-detection")},
    **{f"propose {each}": () for each in ("record", "status", "enforce")},
    **{f"rollout {each}": ("shop",) for each in ("start", "promote", "abort", "retry")},
    **dict.fromkeys(("describe", "forget", "token create", "operator add", "operator remove"), ("shop",)),
    **dict.fromkeys(("apply", "diff", "delete"), FILE),
    **dict.fromkeys(("cert ban", "cert unban"), (IDENTITY,)),
    **dict.fromkeys(("restart", "logs", "attach"), ("web",)),
    "cert verify": ("root.pem",),
    "edit": ("vs", "shop"),
    "unpublish": ("shop.test",),
    **dict.fromkeys(("external add", "external remove"), ("api.test",)),
    "external list": (),
    "accept-loss": ("files",),
    "proxy-config": ("routes", "shop"),
    "explain": ("GET", "http://shop/", "--from", "web"),
    "why": ("0123456789abcdef",),
    "token revoke": ("abcdef",),
    "ca rotate": ("prepare",),
    "prometheus": ("prometheus",),
    "backup": ("new.tar.gz",),
    "restore": ("backup.tar.gz",),
    "bug-report": ("--dry-run",),
    "sidecar": ("--service", "shop", *FREE_PORTS, *QUIET),
    "run": ("--service", "shop", *FREE_PORTS, *QUIET, "--", "true"),
    "intercept": ("shop", "--", "true"),
    "gateway": QUIET,
    "agent": (),
}
"""The arguments with which each command chooses a mesh by itself."""
FINDS_NO_MESH = {
    # These start a mesh, or their arguments name one.
    *("demo", "up", "control", "join", "login", "logout", "reload", "state load", "state save", "state mirror"),
    # These work with files, or with the network of this machine.
    *("init", "test", "schema", "password", "compose", "inject", "create-remote-secret", "convert", "eval"),
    *("completion", "version", "cert show", "capture install", "capture node", "capture wait", "capture remove"),
    # The argument names the server. The roots are those of `cert verify`.
    "cert explain",
    # It stops only the mesh of its directory.
    "down",
    # All projects share the local CA.
    "cert local-ca",
    # The Compose file names the mesh.
    "rollout deploy",
}


def leaves(command, words=()):
    if not hasattr(command, "commands"):
        yield " ".join(words)
    for name, each in getattr(command, "commands", {}).items():
        yield from leaves(each, (*words, name))


def test_each_command_is_classified():
    assert set(leaves(typer.main.get_command(build_application()))) == {*FINDS_A_MESH, *FINDS_NO_MESH}


def content_of(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def run_in(directory, home, *arguments):
    log, variables = directory / "output", environment(home)
    if arguments[:2] == ("cert", "fetch"):
        # The command would otherwise find the agent of ``other_mesh``.
        del variables["SPIFFE_ENDPOINT_SOCKET"]
    with log.open("wb") as output:
        command = Forked(arguments, variables, directory, output)
    try:
        return command.wait(PATIENCE), log.read_text()
    finally:
        command.kill()


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    """A user's home with a default state directory, and a project whose mesh has ended."""
    from meshd.features.up.project import mark_project

    home, project = tmp_path_factory.mktemp("home"), tmp_path_factory.mktemp("project")
    with running_control(home):
        assert finished(home, "backup", str(project / "backup.tar.gz"))[0] == 0
    shutil.copytree(home / "state", home / ".local/state/meshd/control", ignore=shutil.ignore_patterns("*.sock"))
    shutil.copy(home / "state/signing-root.pem", project / "root.pem")
    (project / "door.yaml").write_text(answering(8080))
    mark_project(project, environment(home))
    return home, project


@pytest.fixture
def other_mesh(machine):
    """One socket as the user's control plane, as the demo, and as the last login."""
    home, project = machine
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket(socket.AF_UNIX) as agent:
        address = f"127.0.0.1:{server.getsockname()[1]}"
        url, roots, state = f"https://{address}", (project / "root.pem").read_text(), home / ".local/state/meshd"
        descriptor = discovery.make_descriptor(
            url, "cluster.local", roots, "secret", console=address, state=str(state / "control")
        )
        for runtime in (home / "run", home / "demo"):
            discovery.write(runtime, descriptor)
        (home / "run" / DEMO_LINK).unlink(missing_ok=True)
        (home / "run" / DEMO_LINK).symlink_to(home / "demo")
        (home / "run/agent.sock").unlink(missing_ok=True)
        agent.bind(str(home / "run/agent.sock"))
        (state / "logins").mkdir(exist_ok=True)
        login = {"url": url, "trust_domain": "cluster.local", "bundle": roots, "secret": "secret"}
        (state / "logins/last.json").write_text(json.dumps(login))
        yield server


@needs_features("up")
@pytest.mark.parametrize("command", FINDS_A_MESH)
def test_no_command_uses_another_mesh(command, machine, other_mesh):
    home, project = machine
    before = content_of(home / ".local")
    code, output = run_in(project, home, *command.split(), *FINDS_A_MESH[command])
    assert "`meshd up`" in output
    assert "project" in output
    assert code != 0 or command == "bug-report"
    assert not select.select([other_mesh], [], [], 0)[0], "it has connected"
    assert content_of(home / ".local") == before


@needs_features("up")
def test_the_flag_of_the_error_selects_the_other_mesh(tmp_path: Path):
    from meshd.features.up.project import mark_project

    project = tmp_path / "shop"
    project.mkdir()
    mark_project(project, environment(tmp_path))
    with running_control(tmp_path):
        code, output = run_in(project, tmp_path, "token", "create", "shop")
        assert code == 69
        flag = output.partition(" add ")[2].split()[:2]
        assert run_in(project, tmp_path, "token", "create", "shop", *flag)[0] == 0
        assert run_in(project, tmp_path, "operator", "list", "--state", str(tmp_path / "state"))[0] == 0
