"""The ``rollout`` commands know the Compose project of the current directory."""

import pytest

from meshd.errors import MeshdError
from meshd.features.docker.capture.containers import COMPOSE_PROJECT, NAMESPACE, SERVICE
from meshd.features.docker.capture.project import COMPOSE_DIRECTORY
from meshd.features.rollouts.deploy.client import RolloutClient, Target, find_target, may_have_project, run_with_relay
from meshd.protocol.messages.rollouts import ABORT
from tests.support.fakes.deployments import Engine, FakeDocker, inspected, replica


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("COMPOSE_PROJECT_NAME", raising=False)


async def find(engine, name="web", namespace=None, *, has_control=True):
    """Return the Rollout, and whether the control plane is the container."""
    target = await find_target(FakeDocker(engine=engine), name, namespace, has_control=has_control)
    return f"{target.namespace}/{target.name}", target.control is not None


async def test_only_a_service_of_the_project_changes_the_defaults(autojump_clock):
    assert await find(Engine()) == await find(Engine(), namespace="shop") == ("shop/web", True)
    assert await find(Engine(labels={SERVICE: "front", NAMESPACE: "team"})) == ("team/front", True)
    assert await find(Engine(), namespace="blog") == ("blog/web", False)
    assert await find(Engine(), "cart") == ("default/cart", False)
    assert await find(Engine(), "cart", has_control=False) == ("default/cart", True)


async def test_a_project_with_another_name_must_be_the_only_one_of_the_directory(autojump_clock, tmp_path, monkeypatch):
    engine = Engine(0)
    for name, path, expected in (("far", "/", "default"), ("prod", tmp_path, "prod"), ("test", tmp_path, "default")):
        labels = {COMPOSE_PROJECT: name, COMPOSE_DIRECTORY: str(path)}
        engine.other_projects.append(inspected(f"{name}-web-1", "v1", labels=labels))
        assert (await find(engine))[0] == f"{expected}/web"
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", "test")
    assert (await find(engine))[0] == "test/web"


def test_docker_is_asked_only_near_a_compose_file(tmp_path):
    assert not may_have_project(tmp_path, {})
    assert may_have_project(tmp_path, {"COMPOSE_FILE": "site.yaml"})
    (tmp_path / "compose.yaml").touch()
    assert may_have_project(tmp_path / "source", {})


async def test_a_request_that_the_container_rejects_has_the_usual_exit_code():
    docker, target = FakeDocker(engine=Engine()), Target("web", "shop", replica())
    assert (await run_with_relay(RolloutClient.fetch, docker, target)).stable == "v1"
    with pytest.raises(MeshdError, match="no release") as raised:
        await run_with_relay(lambda client: client.send(ABORT, None), docker, target)
    assert raised.type is MeshdError
