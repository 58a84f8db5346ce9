"""Reads and writes the resources of a mesh in a Kubernetes cluster, as the files of a backup."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import attrs
import trio

from meshd.app.control.backup.archive import Files
from meshd.app.control.backup.directory import read_stable
from meshd.app.control.backup.undo import UndoLog
from meshd.app.control.kubernetes.remotes import CLUSTER_IDS
from meshd.config.yaml.document import Key
from meshd.config.yaml.parser import read_value
from meshd.config.yaml.writer import to_yaml
from meshd.control.sources.kubernetes.cache import Objects
from meshd.control.sources.kubernetes.client import CONFLICT, MISSING, ApiServer, fetch_optional, list_objects
from meshd.control.sources.kubernetes.conversion import is_of_mesh, text_of, user_written_content
from meshd.control.sources.kubernetes.identity import ClusterIdentity
from meshd.control.sources.kubernetes.kinds import (
    POLICY_GROUPS,
    WATCHED_KINDS,
    Family,
    Resource,
    collection_path,
)
from meshd.control.sources.kubernetes.source import discover_resources
from meshd.control.state.files import source_file
from meshd.control.store.kubernetes.writer import ObjectClient
from meshd.control.store.plan import digest_of, place_of
from meshd.errors import ConfigError
from meshd.net.clients.service import ServiceError
from meshd.text import first_names
from meshd.units import SECONDS

MESH_KINDS: Final = tuple(kind for kind in WATCHED_KINDS if is_of_mesh(kind.group))
NAMESPACES: Final = Resource("", "v1", "namespaces", "Namespace")
MESH_CONFIG: Final = Resource("", "v1", "configmaps", "ConfigMap", fields="metadata.name=istio")
SERVER_ERROR: Final = 500
READY_TIMEOUT: Final = 120 * SECONDS


async def running_control_planes(server: ApiServer, namespace: str) -> list[str]:
    """The names of the pods of the chart's control plane."""
    pods = Resource("", "v1", "pods", "Pod", namespace, labels="app=meshd-control")
    return [pod["metadata"]["name"] async for pod in list_objects(server, pods)]


async def create_namespace(server: ApiServer, namespace: Mapping[str, Any]) -> None:
    """Create a namespace, unless it exists."""
    if await fetch_optional(server, f"api/v1/namespaces/{quote(namespace['metadata']['name'], safe='')}") is None:
        await server.exchange("POST", "api/v1/namespaces", namespace)


def _key_of(resource: Resource, value: Mapping[str, Any]) -> Key:
    metadata = value["metadata"]
    return Key(resource.group, resource.kind, metadata.get("namespace", ""), metadata["name"])


def _file_of(resource: Resource, value: Mapping[str, Any]) -> tuple[str, bytes]:
    return place_of(_key_of(resource, value)), to_yaml(user_written_content(value), ordered=True).encode()


def _read_object(name: str, text: bytes) -> Any:
    try:
        return read_value(text)
    except ConfigError as error:
        raise ConfigError(str(error), origin=name) from error


def _is_namespace(name: str) -> bool:
    return name.count("/") == 1 and name.partition("/")[2].startswith("Namespace-")


@attrs.frozen
class ClusterConfiguration:
    """The resources of the mesh, its ConfigMap, and their namespaces. Methods raise ServiceError.

    A cluster has other owners than the mesh, such as Helm. So a restore deletes no object, and changes no namespace.
    """

    server: ApiServer
    place: str = "the cluster"

    async def _resources(self) -> dict[Family, Resource]:
        return {each.family: each for each in (*await discover_resources(self.server, MESH_KINDS), MESH_CONFIG)}

    async def _wait_ready(self) -> None:
        """A server that has just started leaves out some types."""
        deadline = trio.current_time() + READY_TIMEOUT
        while True:
            try:
                return await self.server.wait_ready()
            except ServiceError as error:
                if error.status != SERVER_ERROR or trio.current_time() > deadline:
                    raise
            await trio.sleep(1 * SECONDS)

    async def read(self) -> Files:
        """One file for each object. Objects that a controller creates from others are left out."""
        await self._wait_ready()
        resources = await self._resources()

        async def read_once() -> Files:
            objects = [
                (resource, value)
                for resource in resources.values()
                async for value in list_objects(self.server, resource)
                if not value["metadata"].get("ownerReferences")
            ]
            used = {value["metadata"].get("namespace") for _, value in objects}
            objects += [
                (NAMESPACES, value)
                async for value in list_objects(self.server, NAMESPACES)
                if value["metadata"]["name"] in used
            ]
            return dict(_file_of(*each) for each in objects)

        return await read_stable(read_once, self.place)

    async def check_kinds(self, in_force: Iterable[Key]) -> None:
        """Raises ConfigError if the server does not know the kinds of these resources, as in a new cluster."""
        resources = await self._resources()
        if missing := {
            key.kind for key in in_force if is_of_mesh(key.group) and (key.group, key.kind) not in resources
        }:
            raise ConfigError(
                f"the cluster has lost the CRDs of {first_names(sorted(missing))}, and with them active resources: "
                "install the chart, and restore them from an earlier backup"
            )

    async def check_identity(self, state: Path) -> None:
        """Raises SourceLost if the control plane of a state directory has read another cluster, with more objects."""
        identity = ClusterIdentity(Objects("kubernetes"), source_file(state / CLUSTER_IDS, "store"))
        await identity.admit(self.server, await discover_resources(self.server, WATCHED_KINDS))

    def select(self, wanted: Files, present: Files) -> dict[str, bytes | None]:
        """The changes after which the store has all wanted files."""
        changed = {name: text for name, text in wanted.items() if present.get(name) != text}
        namespaces = {_read_object(name, text)["metadata"].get("namespace") for name, text in changed.items()}
        return {
            name: text
            for name, text in changed.items()
            if not _is_namespace(name)
            or (name not in present and _read_object(name, text)["metadata"]["name"] in namespaces)
        }

    async def check_writable(self, changes: Mapping[str, bytes | None]) -> list[str]:
        """Let the server check each object. Return the names of those that it cannot accept yet."""
        resources, postponed = await self._resources(), []
        for name, value in _objects(changes):
            try:
                if not _is_namespace(name) and not await self._send(resources, value, "?dryRun=All"):
                    postponed.append(name)
            except ServiceError as error:
                # The webhook of the control plane may need the restored state. A missing namespace is created later.
                if error.status >= SERVER_ERROR:
                    postponed.append(name)
                elif error.status != MISSING:
                    raise
        return postponed

    async def write(self, changes: Mapping[str, bytes | None], _present: Files, undo_log: UndoLog) -> None:
        """Create or replace the objects. A new namespace stays after a failure, because others may use it already."""
        resources = await self._resources()
        for name, value in _objects(changes):
            if _is_namespace(name):
                await create_namespace(self.server, value)
                continue
            if (resource := resources.get(_family_of(value))) is None:
                raise ServiceError("the API server", f"does not serve the kind of {name} any more", temporary=True)
            client = ObjectClient(self.server, resource, _key_of(resource, value))
            undo_log.add(partial(_put_back, client, next(iter(await client.fetch()), None)))
            await self._send(resources, value, "")

    async def _send(self, resources: Mapping[Family, Resource], value: Mapping[str, Any], query: str) -> bool:
        """Create or replace an object. Return False if the server does not know its type."""
        resource, metadata = resources.get(_family_of(value)), value["metadata"]
        if resource is None:
            return False
        path = collection_path(value["apiVersion"], metadata.get("namespace", ""), resource.name)
        try:
            await self.server.exchange("POST", path + query, value)
        except ServiceError as error:
            if error.status != CONFLICT:
                raise
            path += f"/{quote(metadata['name'], safe='')}"
            old = (await self.server.exchange("GET", path))["metadata"]
            kept = {name: old[name] for name in ("resourceVersion", "finalizers", "ownerReferences") if name in old}
            await self.server.exchange("PUT", path + query, {**value, "metadata": metadata | kept})
        return True


async def _put_back(client: ObjectClient, before: Mapping[str, Any] | None) -> None:
    for value in await client.fetch():
        if before is None or text_of(value) != text_of(before):
            await client.undo(before, digest_of(text_of(value)))


def _family_of(value: Mapping[str, Any]) -> Family:
    return value["apiVersion"].rpartition("/")[0], value["kind"]


def _objects(changes: Mapping[str, bytes | None]) -> Iterable[tuple[str, Any]]:
    """Namespaces come first, and then the policies, so that no route is open without them."""
    objects = [(name, _read_object(name, text)) for name, text in changes.items() if text is not None]
    return sorted(objects, key=lambda each: (not _is_namespace(each[0]), not _is_policy(each[1])))


def _is_policy(value: Mapping[str, Any]) -> bool:
    return _family_of(value)[0] in POLICY_GROUPS
