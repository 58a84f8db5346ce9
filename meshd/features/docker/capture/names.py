"""Keeps the name of a project's directory from merging projects, granting rights or hiding a real host. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import attrs

from meshd.config.model.hosts import SYSTEM_NAMESPACES
from meshd.errors import ConfigError
from meshd.features.docker.capture.containers import (
    COMPOSE_PROJECT,
    NAMESPACE,
    Container,
    ContainerWorkload,
    Summary,
    default_name,
)

MAX_REMOVED_NAMES: Final = 1000
"""The removed services whose networks the Docker agent remembers."""
RENAME_HINT: Final = f"set another `name` in its Compose file, or the label {NAMESPACE}"


@attrs.frozen
class NamespaceOwner:
    """The project that has a namespace because of its name. ``my_app`` and ``my-app`` ask for the same one."""

    namespace: str
    project: str
    refused: tuple[str, ...] = ()
    """The containers of other projects. They stay refused while the owner is down, or they would get its identity."""


@attrs.frozen
class ServiceNetworks:
    """The last networks of a service."""

    name: str
    """``SERVICE.NAMESPACE``"""
    networks: tuple[str, ...]


@attrs.frozen
class NameHistory:
    """What the engine forgets when Compose replaces or removes containers."""

    owners: tuple[NamespaceOwner, ...] = ()
    services: tuple[ServiceNetworks, ...] = ()


def _implied_namespace(labels: Mapping[str, str]) -> str:
    return "" if labels.get(NAMESPACE) else default_name(labels.get(COMPOSE_PROJECT, ""))


def find_owners(before: NameHistory, labelled: Sequence[Summary]) -> dict[str, NamespaceOwner]:
    """The owner of each namespace that the labelled containers, the oldest first, ask for."""
    projects: defaultdict[str, dict[str, str]] = defaultdict(dict)
    for each in sorted(labelled, key=lambda each: each["State"] != "running"):
        if namespace := _implied_namespace(each["Labels"]):
            projects[namespace][each["Id"]] = each["Labels"][COMPOSE_PROJECT]
    known, owners = {each.namespace: each for each in before.owners}, {}
    for namespace, by_container in sorted(projects.items()):
        last = known.get(namespace, NamespaceOwner(namespace, ""))
        new = (project for identifier, project in by_container.items() if identifier not in last.refused)
        owner = last.project if last.project in by_container.values() else next(new, last.project)
        refused = sorted(identifier for identifier, project in by_container.items() if project != owner)
        owners[namespace] = NamespaceOwner(namespace, owner, tuple(refused))
    return owners


def check_namespace(container: Container, owners: Mapping[str, NamespaceOwner]) -> None:
    """Check the namespace that a container gets from its project.

    Raises:
        ConfigError: only a label can select that namespace.
    """
    namespace, project = _implied_namespace(container.labels), container.project
    if namespace in SYSTEM_NAMESPACES:
        raise ConfigError(f"its project {project} would get the rights of the namespace {namespace}: {RENAME_HINT}")
    if (owner := owners.get(namespace)) and owner.project != project:
        raise ConfigError(
            f"its project {project} would share the namespace {namespace} with the project {owner.project}: "
            f"{RENAME_HINT}; or remove that project, and create this container again"
        )


def find_networks(
    before: NameHistory, members: Iterable[tuple[Container, ContainerWorkload]]
) -> tuple[ServiceNetworks, ...]:
    """The networks of the present services, and of removed ones, whose names the control plane keeps."""
    present: defaultdict[str, set[str]] = defaultdict(set)
    for container, workload in members:
        present[workload.qualified_name].update(container.networks)
    removed = [each for each in before.services if each.name not in present][:MAX_REMOVED_NAMES]
    return (*(ServiceNetworks(name, tuple(sorted(present[name]))) for name in sorted(present)), *removed)


def unrelated_names(history: NameHistory, caller: Container, namespace: str) -> tuple[str, ...]:
    """The services of other projects that have no network in common with a caller."""
    apart = (each.name for each in history.services if caller.networks.keys().isdisjoint(each.networks))
    return tuple(name for name in apart if name.partition(".")[2] != namespace)
