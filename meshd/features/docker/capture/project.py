"""Finds problems in the way a Compose project uses ``deploy/compose.yaml``. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from meshd.features.docker.capture.containers import (
    COMPOSE_PROJECT,
    COMPOSE_SERVICE,
    ROLE,
    Summary,
    dependencies_of,
    is_labelled,
)
from meshd.features.docker.capture.plan import EngineState
from meshd.features.docker.capture.problems import READY_SERVICE
from meshd.text import first_names

COMPOSE_DIRECTORY: Final = "com.docker.compose.project.working_dir"
DEPENDENCY: Final = f"`depends_on: [{READY_SERVICE}]`"


def find_control_errors(state: EngineState, is_directory: Callable[[str], bool]) -> Iterator[str]:
    """Why the project's control plane cannot serve its policies. ``is_directory`` gets a path of the machine."""
    summaries = _summaries_of_project(state)
    controls = [each for each in summaries if each["Labels"].get(ROLE) == "control"]
    # Compose creates all containers of a command before it starts the first one.
    if summaries and not controls:
        yield f"the service mesh has no container: add {DEPENDENCY} to your services, or run `docker compose up -d mesh`"
    for control in controls:
        directory = control["Labels"].get(COMPOSE_DIRECTORY, "")
        sources = (each.get("Source") for each in control.get("Mounts") or ())
        if f"{directory}/deploy/mesh" in sources and is_directory(f"{directory}/mesh"):
            yield (
                "the policies in ./mesh have no effect, because the control plane reads ./deploy/mesh: "
                "write `include: [{path: deploy/compose.yaml, project_directory: .}]`"
            )


def find_missing_dependencies(state: EngineState) -> Iterator[str]:
    """The warning about services that Compose can start without the mesh."""
    labels = [each["Labels"] for each in _summaries_of_project(state) if COMPOSE_SERVICE in each["Labels"]]
    members = [each for each in labels if is_labelled(each)]
    services = {each[COMPOSE_SERVICE] for each in members}
    # A labelled dependency starts the mesh, or is in the warning itself.
    starters = {READY_SERVICE, *services, *(each[COMPOSE_SERVICE] for each in labels if each.get(ROLE) == "control")}
    with_mesh = {each[COMPOSE_SERVICE] for each in members if starters & dependencies_of(each).keys()}
    if missing := sorted(services - with_mesh):
        yield (
            f"{first_names(missing)}: `docker compose run` and `up {missing[0]}` do not start the mesh: "
            f"add {DEPENDENCY} to each labelled service, and create it without --no-deps"
        )


def find_other_meshes(state: EngineState) -> Iterator[str]:
    """The warning about further agents on this machine. Each has its own certificate authority."""
    labels = (each["Labels"] for each in state.summaries if each["State"] == "running")
    running = {each.get(COMPOSE_PROJECT, "") for each in labels if each.get(ROLE) == "agent"}
    if others := sorted(running - {state.project, ""}):
        kept = None if state.project is None else next(each for each in state.agents if each in running)
        yield (
            f"another mesh runs in the project {first_names(others)}, so calls to and from it have no mutual TLS, and "
            f"STRICT refuses them: one mesh serves all projects, so in {first_names(sorted(running - {kept, ''}))}, "
            f"run `docker compose down`, delete meshd's file from `include` and each `{READY_SERVICE}`, and run `up`"
        )


def _summaries_of_project(state: EngineState) -> list[Summary]:
    return [each for each in state.summaries if state.project and each["Labels"].get(COMPOSE_PROJECT) == state.project]
