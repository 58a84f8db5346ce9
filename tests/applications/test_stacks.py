"""The topologies of popular projects join one mesh with only ``meshd compose``: ``make test-applications``."""

from __future__ import annotations

import re
import shutil
import subprocess
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from meshd.protocol.messages.docker import REPORT_INTERVAL
from tests.applications.project import IMAGE
from tests.applications.topologies import STACKS
from tests.support.features import needs_features
from tests.support.servers import docker
from tests.support.system.pages import example
from tests.support.system.paths import DOCS

FILES = Path(__file__).with_name("stacks")
MESHD = "docker exec meshd-mesh-1 meshd"
COMMAND = f"docker compose --profile '*' config | docker run -i --rm {docker.IMAGE} compose"
NETWORK_FLAGS = "--opt com.docker.network.bridge.enable_icc=false --label meshd.dev/opened-by-agent=true"
"""The override file names them in its comment on an external network."""
MAX_CHECKS = 6


@pytest.fixture(scope="module")
def policies(engine):
    """The directory of the server's mesh, which runs for all stacks."""
    engine.run("mkdir -p meshd/mesh; cp deploy/compose.yaml meshd/; cd meshd; docker compose up --detach --wait")
    yield engine.directory / "meshd/mesh"
    engine.run("cd meshd; docker compose down --volumes")


@contextmanager
def started_project(engine, name, *, with_mesh):
    directory = engine.directory / name
    shutil.copytree(FILES, directory)
    shutil.copy(FILES / f"{name}.yaml", directory / "compose.yaml")
    engine.run(f"chmod -R a+rX {name}")
    try:
        if with_mesh:
            engine.run(f"cd {name}; {COMMAND} >compose.meshd.yaml")
            (directory / ".env").write_text("COMPOSE_FILE=compose.yaml:compose.meshd.yaml\n")
        engine.run(f"cd {name}; docker compose up --detach")
        yield
        restarts = "docker inspect --format '{{.Name}} {{.RestartCount}}' $(docker compose ps --all --quiet)"
        assert re.findall(r".* [1-9]\d*", engine.run(f"cd {name}; {restarts}")) == []
    except AssertionError as error:
        details = f"cd {name}; cat compose.meshd.yaml || true; docker compose logs --tail=8; {MESHD} check"
        error.add_note(engine.attempt(f"({details}) 2>&1").stdout)
        raise
    finally:
        engine.attempt(f"cd {name}; docker compose down --volumes")
        shutil.rmtree(directory)


@contextmanager
def started_stack(engine, stack, *, with_mesh):
    with ExitStack() as projects:
        projects.callback(engine.attempt, "docker network prune --force")
        engine.run(f"NETWORK_FLAGS='{NETWORK_FLAGS if with_mesh else ''}'; {stack.preparation}")
        for name in stack.projects or (stack.name,):
            projects.enter_context(started_project(engine, name, with_mesh=with_mesh))
        # Many projects have no health checks.
        for command, pattern in stack.visits.items():
            engine.until(f"cd {stack.name}; {command}", pattern)
        yield


def assert_visits(engine, stack):
    for command, pattern in stack.visits.items():
        assert re.search(pattern, engine.run(f"cd {stack.name}; {command}")), command


def call_of_outsider(stack):
    network, command = stack.private
    return f"docker run --rm --network {network} {IMAGE} {command}"


def assert_green_check(engine):
    """The agent's report must be about the running containers, so an earlier one does not count."""
    count = len(engine.run("docker ps --quiet --filter label=sidecar.istio.io/inject=true").split())
    for _ in range(MAX_CHECKS):
        done = engine.attempt(f"{MESHD} check --failure-threshold Warning")
        if done.returncode == 0 and f" {count} containers" in done.stdout:
            return
        time.sleep(REPORT_INTERVAL / 2)
    raise AssertionError(f"expected {count} containers, and no warning:\n{done.stdout}{done.stderr}")


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize(
    "stack", [pytest.param(each, id=each.name, marks=() if each.in_ci else pytest.mark.long) for each in STACKS]
)
def test_a_stack_works_with_the_one_command(engine, policies, stack):
    (policies / "strict.yaml").write_text(example("install/compose.md", "PeerAuthentication"))
    with started_stack(engine, stack, with_mesh=True):
        assert engine.attempt(call_of_outsider(stack)).returncode != 0
        assert_visits(engine, stack)
        assert_green_check(engine)
        (policies / "strict.yaml").unlink()
        engine.until(call_of_outsider(stack))
        assert_visits(engine, stack)


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("stack", STACKS, ids=lambda each: each.name)
def test_the_visits_have_the_same_results_without_the_label(engine, stack):
    with started_stack(engine, stack, with_mesh=False):
        engine.run(call_of_outsider(stack))


@needs_features("docker")
@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [pytest.param(each.name, marks=() if each.name == "wordpress" else pytest.mark.long) for each in STACKS]
)
@pytest.mark.parametrize("program", ["docker-compose", docker.UNPACKED / "debian-compose"], ids=["new", "old"])
def test_each_output_of_compose_gives_the_same_override(program, name, tmp_path):
    from meshd.features.docker.compose.override import make_override
    from meshd.features.docker.compose.project import read_project

    if not shutil.which(program):
        pytest.skip(f"needs {program}")
    file = tmp_path / "compose.meshd.yaml"
    file.touch()
    texts = set()
    # The first run reads an empty override file, as after the shell's `>`. The others read the result.
    for form in ("yaml", "yaml", "json"):
        flags = ("--file", FILES / f"{name}.yaml", "--file", file, "--profile", "*")
        config = subprocess.run([program, *flags, "config", "--format", form], stdout=subprocess.PIPE, check=True)
        file.write_text(make_override(read_project(config.stdout)).text)
        texts.add(file.read_text())
    assert len(texts) == 1
    assert b"sidecar.istio.io/inject" in config.stdout


def test_the_manual_lists_each_stack():
    page = (DOCS / "traffic/applications.md").read_text(encoding="utf-8")
    assert [each.title for each in STACKS if each.title not in page] == []
