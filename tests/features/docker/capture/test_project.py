import pytest

from meshd.features.docker.capture.containers import (
    COMPOSE_DEPENDENCIES,
    COMPOSE_PROJECT,
    COMPOSE_SERVICE,
    INJECT,
    ROLE,
)
from meshd.features.docker.capture.engine import refusal_of
from meshd.features.docker.capture.plan import EngineState
from meshd.features.docker.capture.project import (
    COMPOSE_DIRECTORY,
    find_control_errors,
    find_missing_dependencies,
    find_other_meshes,
)


def service(name, labels, source="/store/mesh"):
    common = {COMPOSE_PROJECT: "store", COMPOSE_SERVICE: name, COMPOSE_DIRECTORY: "/store"}
    return {"Labels": common | labels, "Mounts": [{"Source": source}]}


def member(name, *dependencies):
    listed = ",".join(f"{each}:service_started:false" for each in dependencies)
    return service(name, {INJECT: "true", COMPOSE_DEPENDENCIES: listed})


def state_of(*summaries):
    return EngineState(project="store", summaries=[service("mesh-agent", {ROLE: "agent"}), *summaries])


CONTROL = service("mesh", {ROLE: "control"})


def test_an_agent_without_its_control_plane_names_the_dependency():
    (error,) = find_control_errors(state_of(service("mesh", {ROLE: "control", COMPOSE_PROJECT: "other"})), bool)
    assert "depends_on: [mesh-ready]" in error
    assert not list(find_control_errors(state_of(CONTROL), bool))
    assert not list(find_control_errors(EngineState(project=None, summaries=[{"Labels": {}}]), bool))


def test_policies_that_a_short_include_loses_are_an_error():
    state = state_of(service("mesh", {ROLE: "control"}, "/store/deploy/mesh"))
    (error,) = find_control_errors(state, lambda path: path == "/store/mesh")
    assert "project_directory" in error
    assert not list(find_control_errors(state, lambda _: False))


@pytest.mark.parametrize(
    ("members", "names"),
    [
        ([member("web", "cache", "mesh-ready"), member("db", "mesh"), service("cache", {})], []),
        ([member("web", "db"), member("db")], ["db"]),
        ([member("web", "mesh-agent"), member("db", "cache")], ["db, web"]),
        ([member("web", "mesh-ready"), member("web")], []),
    ],
)
def test_services_that_start_no_mesh_are_named(members, names):
    assert [each.partition(":")[0] for each in find_missing_dependencies(state_of(CONTROL, *members))] == names


@pytest.mark.parametrize(
    ("agents", "project", "other", "removed"),
    [
        (["blog", "store"], "store", "blog", "store"),
        (["blog", "store"], "blog", "store", "store"),
        (["blog", "meshd"], "blog", "meshd", "blog"),
        (["blog"], None, "blog", "blog"),
        (["store", "store", "stopped"], "store", "", ""),
    ],
)
def test_a_second_mesh_is_named_with_the_one_to_remove(agents, project, other, removed):
    summaries = [
        service("mesh-agent", {ROLE: "agent", COMPOSE_PROJECT: each})
        | {"State": each if each == "stopped" else "running"}
        for each in agents
    ]
    text = "".join(find_other_meshes(EngineState(project=project, summaries=summaries)))
    assert (f"the project {other}," in text and f"so in {removed}," in text) if other else not text


def test_the_snap_package_is_refused_where_apparmor_confines_it():
    version, snap = {"ApiVersion": "1.51"}, {"DockerRootDir": "/var/snap/docker/common/var-lib-docker"}
    assert "snap" in refusal_of(version, snap | {"SecurityOptions": ["name=apparmor"]})
    assert not refusal_of(version, snap)
    assert not refusal_of(version, {"DockerRootDir": "/var/lib/docker", "SecurityOptions": ["name=apparmor"]})
