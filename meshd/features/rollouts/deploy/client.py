"""Finds the service and the control plane for the other ``rollout`` commands, as ``deploy`` would in this directory."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import attrs
import trio

from meshd.cli.clients.meshes import belongs_to_systemd, has_default_control_plane
from meshd.cli.clients.runner import run_async
from meshd.errors import ConfigError, MeshdError, StartError
from meshd.features.docker.capture.containers import COMPOSE_PROJECT, INJECT, ROLE
from meshd.features.docker.capture.project import COMPOSE_DIRECTORY
from meshd.features.rollouts.cli.client import RolloutClient, connect
from meshd.features.rollouts.deploy.docker import Docker, DockerError
from meshd.features.rollouts.deploy.mesh import ControlPlane, find_control
from meshd.features.rollouts.deploy.project import Replica
from meshd.protocol.messages.rollouts import RolloutRequest, RolloutRow

T = TypeVar("T")

COMPOSE_FILES: Final = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
"""Compose looks for these in the current directory and its parents."""


@attrs.frozen
class Target:
    """What the arguments of a command mean."""

    name: str
    namespace: str
    control: Replica | None = None
    """The container of the control plane; None for the one that other commands use."""


def run_with_client(command: Callable[[RolloutClient], T], name: str, namespace: str | None, url: str) -> T:
    """Run a command with the values of its argument, ``--namespace`` and ``--control``."""
    docker = Docker()
    has_control = bool(url or os.environ.get("MESHD_RUNTIME_DIR")) or belongs_to_systemd()
    has_control = has_control or has_default_control_plane()
    target = Target(name, namespace or "default")
    # Many users of these commands have no Docker, or no right to use it or to read the directory.
    with suppress(StartError, DockerError, OSError):
        if not has_control or may_have_project(Path.cwd(), os.environ):
            target = run_async(partial(find_target, docker, name, namespace, has_control=has_control))
    if target.control is not None and not url:
        return run_async(lambda: run_with_relay(command, docker, target))
    return command(connect(target.name, target.namespace, url))


def may_have_project(directory: Path, environ: Mapping[str, str]) -> bool:
    """Whether it is worth the time to ask Docker."""
    if environ.get("COMPOSE_FILE") or environ.get("COMPOSE_PROJECT_NAME"):
        return True
    paths = [parent / name for parent in (directory, *directory.parents) for name in COMPOSE_FILES]
    # The first one can name other files.
    paths += [directory / ".env", *directory.glob("*compose*.y*ml")]
    return any(map(os.path.isfile, paths))


async def find_target(docker: Docker, name: str, namespace: str | None, *, has_control: bool) -> Target:
    """Prefer a service of the project. ``has_control``: whether the user has a control plane outside Docker."""
    mesh = await docker.list_containers(ROLE)
    project = namespace or ""
    for replica in reversed(await _list_project(docker)):
        service, service_namespace = replica.mesh_name
        if namespace not in (None, service_namespace):
            continue
        project = replica.container.labels[COMPOSE_PROJECT]
        if name in (replica.service, service):
            return Target(service, service_namespace, find_control(project, mesh))
    if has_control:
        return Target(name, namespace or "default")
    return Target(name, namespace or "default", find_control(project, mesh))


async def _list_project(docker: Docker) -> list[Replica]:
    """Return the containers in the mesh that belong to the project of the current directory."""
    projects: dict[str, list[Replica]] = {}
    for replica in await docker.list_containers(INJECT):
        if project := replica.container.labels.get(COMPOSE_PROJECT):
            projects.setdefault(project, []).append(replica)
    if not projects:
        return []
    if chosen := os.environ.get("COMPOSE_PROJECT_NAME"):
        return projects.get(chosen, [])
    with suppress(DockerError):
        default = json.loads(await docker.run("compose", "config", "--format=json"))["name"]
        if default in projects:
            return projects[default]
    # The project was started with flags such as -p, or needs variables that only its deployment has.
    local = [replicas for replicas in projects.values() if _is_from_current_directory(replicas[-1])]
    return local[0] if len(local) == 1 else []


def _is_from_current_directory(replica: Replica) -> bool:
    directory = replica.container.labels.get(COMPOSE_DIRECTORY)
    return bool(directory and os.path.realpath(directory) == os.path.realpath(os.curdir))


async def run_with_relay(command: Callable[[RolloutClient], T], docker: Docker, target: Target) -> T:
    """Run a command with the control plane in a container."""
    control = ControlPlane.of(docker, target.control, "", target.namespace)

    def exchange(request: RolloutRequest | None) -> Sequence[RolloutRow]:
        try:
            state = trio.from_thread.run(control.send, request)
        except ConfigError as error:
            # These commands have the exit code 1 for a rejected request.
            raise MeshdError(str(error)) from error
        return sorted((*state.rollouts, *state.other_rollouts), key=lambda row: row.namespace)

    async with aclosing(control):
        return await trio.to_thread.run_sync(
            command, RolloutClient(target.name, target.namespace, exchange), abandon_on_cancel=True
        )
