"""A Compose service as its file and the engine describe it, and whether it can run twice. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from pathlib import PurePosixPath
from typing import Any, Final, NamedTuple

import attrs

from meshd.errors import ConfigError
from meshd.features.docker.capture import containers
from meshd.features.docker.capture.containers import COMPOSE_SERVICE, Container
from meshd.features.docker.capture.project import COMPOSE_DIRECTORY
from meshd.features.rollouts.kinds import rollout_of_label

DEFAULT_TIMEOUT: Final = 1200.0
"""Seconds. Only a version that does not start, or that stays close to failing, needs so long."""
CONFIG_HASH: Final = "com.docker.compose.config-hash"
IMAGE_DIGEST: Final = "com.docker.compose.image"
FILE_LABELS: Final = {
    "--file": "com.docker.compose.project.config_files",
    "--env-file": "com.docker.compose.project.environment_file",
}
"""The labels in which Compose records the files of a container."""
NO_DATA_SUFFIXES: Final = (".sock", "/etc/localtime", "/etc/timezone")
"""Host paths that hold no data of the application, and that many projects mount without ``:ro``."""
FIXED_ADDRESSES: Final = ("ipv4_address", "ipv6_address", "mac_address")


class Build(NamedTuple):
    """What Compose compares to decide whether a container is up to date."""

    config_hash: str
    image: str


class Mount(NamedTuple):
    """A volume, or a path of the host."""

    source: str
    target: str
    is_writable: bool

    @property
    def is_anonymous(self) -> bool:
        """The engine gives such a volume 64 hexadecimal digits as its name."""
        return len(self.source) == 64 and set(self.source) <= set("0123456789abcdef")


@attrs.frozen(kw_only=True)
class Replica:
    """One container of a service."""

    container: Container
    state: str
    exit_code: int
    restarts: int
    created: float
    """In seconds since the epoch."""
    mounts: tuple[Mount, ...]

    @classmethod
    def of(cls, plain: Mapping[str, Any]) -> Replica:
        """Read one result of ``docker inspect``."""
        stored = (each for each in plain.get("Mounts") or () if each["Type"] in {"volume", "bind"})
        mounts = (Mount(each.get("Name") or each["Source"], each["Destination"], each["RW"]) for each in stored)
        return cls(
            container=Container.of(plain),
            state=plain["State"]["Status"],
            exit_code=plain["State"]["ExitCode"],
            restarts=plain["RestartCount"],
            created=datetime.fromisoformat(plain["Created"]).timestamp(),
            mounts=tuple(sorted(mounts)),
        )

    @property
    def id(self) -> str:
        return self.container.id

    @property
    def name(self) -> str:
        return self.container.name

    @property
    def service(self) -> str:
        return self.container.labels.get(COMPOSE_SERVICE, "")

    @property
    def mesh_name(self) -> tuple[str, str]:
        """Its service and its namespace in the mesh."""
        labels = self.container.labels
        return _mesh_name(labels, self.service, labels.get(containers.COMPOSE_PROJECT, ""))

    @property
    def build(self) -> Build:
        labels = self.container.labels
        return Build(labels.get(CONFIG_HASH, ""), labels.get(IMAGE_DIGEST) or self.container.image)

    @property
    def is_running(self) -> bool:
        return self.state == "running"

    @property
    def has_started(self) -> bool:
        return self.state != "created"


@attrs.frozen
class Service:
    """A service in the output of ``docker compose config --format json SERVICE``, which also has its dependencies."""

    name: str
    config: Mapping[str, Any] = attrs.field(repr=False)

    @property
    def project(self) -> str:
        return str(self.config["name"])

    @property
    def settings(self) -> Mapping[str, Any]:
        settings: Mapping[str, Any] = self.config["services"][self.name]
        return settings

    @property
    def labels(self) -> Mapping[str, str]:
        return self.settings.get("labels") or {}

    @property
    def image(self) -> str:
        return self.settings.get("image") or f"{self.project}-{self.name}"

    @property
    def scale(self) -> int | None:
        """The number of containers, if the file sets it."""
        deploy = self.settings.get("deploy") or {}
        scale: int | None = self.settings.get("scale", deploy.get("replicas"))
        return scale

    @property
    def dependencies(self) -> list[Service]:
        """The services with containers that it needs, also indirectly."""
        others = [Service(name, self.config) for name in self.config["services"] if name != self.name]
        return [each for each in others if each.scale != 0 and "provider" not in each.settings]

    @property
    def jobs(self) -> list[str]:
        """The dependencies that must complete before it starts, such as a migration."""
        dependencies = self.settings.get("depends_on") or {}
        return [name for name, each in dependencies.items() if each["condition"] == "service_completed_successfully"]

    @property
    def mounts(self) -> Iterator[Mount]:
        """An anonymous volume has no source."""
        for volume in self.settings.get("volumes") or ():
            source = volume.get("source", "")
            if volume["type"] == "volume" and source:
                source = self.config["volumes"][source].get("name", source)
            elif volume["type"] not in {"volume", "bind"}:
                source = volume["type"]
            yield Mount(source, str(PurePosixPath(volume["target"])), not volume.get("read_only"))

    @property
    def mesh_name(self) -> tuple[str, str]:
        """As in ``Replica``."""
        return _mesh_name(self.labels, self.name, self.project)

    def has_same_source(self, other: Service) -> bool:
        """Whether Compose builds both images from the same files."""
        return "build" in self.settings and self.settings["build"] == other.settings.get("build")


def _mesh_name(labels: Mapping[str, str], service: str, project: str) -> tuple[str, str]:
    name = labels.get(containers.SERVICE) or containers.default_name(service)
    return name, labels.get(containers.NAMESPACE) or containers.default_name(project)


def in_start_order(services: Sequence[Service]) -> list[Service]:
    """Return the services as given, but each after those that it depends on."""
    ordered: dict[str, Service] = {}

    def add(service: Service) -> None:
        needed = service.config["services"].keys() - {service.name}
        # Compose refuses a cycle.
        for other in services:
            if other.name in needed and other.name not in ordered:
                add(other)
        ordered.setdefault(service.name, service)

    for service in services:
        add(service)
    return list(ordered.values())


def wanted_count(service: Service, replicas: Sequence[Replica]) -> int:
    """Return the number of new containers. Without one in the file, an earlier ``--scale`` stays in force."""
    if service.scale is not None:
        return service.scale
    counts = Counter(each.build for each in replicas if each.has_started)
    return max(counts.values(), default=1)


def find_conflicts(service: Service, old: Sequence[Replica], others: Sequence[Replica]) -> Iterator[str]:
    """Yield why new containers cannot run beside the old ones. ``others``: those of the project's other services."""
    settings = service.settings
    if "container_name" in settings:
        yield "it has a fixed name: remove container_name"
    for port in settings.get("ports") or ():
        published = str(port.get("published") or 0)
        # The engine chooses a free port of a range.
        if published != "0" and "-" not in published:
            yield f"it has the fixed port {published}: publish it with the label {containers.HOST} instead"
            break
    mode = settings.get("network_mode", "")
    if mode.partition(":")[0] in {"host", "none", "service", "container"}:
        yield f"it has no network of its own: remove network_mode {mode}"
    networks = settings.get("networks") or {}
    for field in FIXED_ADDRESSES:
        if any(each and each.get(field) for each in (settings, *networks.values())):
            yield f"it has a fixed address: remove {field}"
    shared_networks = {f"container:{each.id}" for each in old}
    for other in others:
        if other.container.network_mode in shared_networks:
            yield f"{other.name} would lose its network: remove its network_mode"
    for replica in old:
        if not containers.is_labelled(replica.container.labels) or replica.mesh_name != service.mesh_name:
            yield f"{replica.name} is not an instance of the same service in the mesh: replace it once"
            break


def find_omitted_files(old: Replica, new: Replica, flags: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield each flag that the user may have forgotten, with a file that only the old container was created from."""
    given = {each.partition("=")[0] for each in flags}
    for flag, label in FILE_LABELS.items():
        # A pipeline may check out each release into another directory.
        names = {PurePosixPath(each).name for each in new.container.labels.get(label, "").split(",")}
        # Compose reads this one without a flag.
        names.add(".env")
        for path in old.container.labels.get(label, "").split(","):
            if path and flag not in given and PurePosixPath(path).name not in names:
                yield flag, path


def project_directory(flags: Sequence[str]) -> str:
    """Return the directory that Compose takes for the project, which may be relative."""
    # Of several files, the first one counts.
    values = dict(each.split("=", 1) for each in reversed(flags))
    return values.get("--project-directory") or str(PurePosixPath(values.get("--file", "")).parent)


def find_other_projects(service: Service, replicas: Sequence[Replica]) -> Iterator[tuple[str, str]]:
    """Yield the name and the directory of each other project in which a service of this name runs."""
    for replica in replicas:
        labels = replica.container.labels
        name, directory = labels.get(containers.COMPOSE_PROJECT, ""), labels.get(COMPOSE_DIRECTORY)
        if directory and replica.is_running and replica.service == service.name and name != service.project:
            yield name, directory


def default_timeout(service: Service) -> float:
    """Return the seconds for a deployment. A label with long steps needs more."""
    with suppress(ConfigError):
        if rollout := rollout_of_label(service.labels.get(containers.ROLLOUT, "false"), service.name):
            return max(DEFAULT_TIMEOUT, 2 * len(rollout.percentages) * rollout.stepDuration)
    return DEFAULT_TIMEOUT


def shared_volumes(service: Service, old: Sequence[Replica]) -> list[str]:
    """Return the volumes and paths that one version could write while the other one uses them."""
    shared = {each for each in service.settings.get("volumes_from") or () if not each.endswith(":ro")}
    old_mounts = {mount for each in old for mount in each.mounts}
    for mount in service.mounts:
        for old_mount in old_mounts:
            if _overlap(mount.source, old_mount.source) and (mount.is_writable or old_mount.is_writable):
                shared.add(mount.source)
    return sorted(each for each in shared if not each.endswith(NO_DATA_SUFFIXES))


def _overlap(first: str, second: str) -> bool:
    if not (first and second):
        return False
    return PurePosixPath(first).is_relative_to(second) or PurePosixPath(second).is_relative_to(first)


def anonymous_volumes(service: Service, old: Sequence[Replica]) -> list[str]:
    """Return the paths whose data ``docker compose up`` would pass on, and that a second container does not get."""
    anonymous = {mount.target for each in old for mount in each.mounts if mount.is_anonymous}
    replaced = {each.target for each in service.mounts if each.source}
    replaced.update(each.partition(":")[0] for each in service.settings.get("tmpfs") or ())
    return sorted(anonymous - replaced)


def find_dependents(service: Service, replicas: Sequence[Replica]) -> Iterator[tuple[Replica, bool]]:
    """Yield each running container that depends on a service, and whether that dependency has ``restart: true``."""
    for replica in replicas:
        for dependency in replica.container.labels.get(containers.COMPOSE_DEPENDENCIES, "").split(","):
            if replica.is_running and dependency.partition(":")[0] == service.name:
                yield replica, dependency.endswith(":true")


def find_direct_callers(old: Sequence[Replica], others: Sequence[Replica]) -> list[Replica]:
    """Return the containers for which the name of a service had the addresses of its old containers."""
    running = [each for each in others if each.is_running]
    if all(containers.has_rollout_label(each.container.labels) for each in old):
        # A sidecar answers with the virtual address.
        return [each for each in running if not containers.is_labelled(each.container.labels)]
    return running
