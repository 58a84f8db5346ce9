"""One pod, container or process of a service, in the same terms for every platform. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from enum import StrEnum
from typing import TYPE_CHECKING, Final, NamedTuple

import attrs

from meshd.config.kinds.fields import Map
from meshd.control.instances.builds import Build

if TYPE_CHECKING:
    # `meshd check` would load the whole configuration language.
    from meshd.control.registry.status import NodeKey

MAX_CRASHES: Final = 30
"""The latest ones of an instance are kept."""


class Platform(StrEnum):
    """The owner of an instance."""

    KUBERNETES = "kubernetes"
    DOCKER = "docker"
    PROCESS = "process"
    """Only its sidecar knows about it."""
    ENDPOINT = "endpoint"
    """A file or a registry lists its address."""


class State(StrEnum):
    """What an instance does now. The values are part of the API."""

    SERVING = "serving"
    HELD = "held"
    """Its application is ready, but a Rollout keeps the pod unready."""
    RUNNING = "running"
    """Nothing tells whether it can serve: it may be a worker without a port, or its health check has no result yet."""
    STARTING = "starting"
    WAITING = "waiting"
    """It lacks something that may still come, such as a node."""
    UNKNOWN = "unknown"
    """Its proxy is not connected, but has time to return."""
    STOPPED = "stopped"
    """On purpose, or for an unknown reason."""
    SILENT = "silent"
    """Its proxy has stopped without unregistering, as after a power failure."""
    FAILED = "failed"


class InstanceId(NamedTuple):
    """A successor can have the same ID. It has another ``Instance.created``."""

    platform: Platform
    place: str
    name: str


@attrs.frozen
class Crash:
    """An end of the application that nobody has asked for. An eviction, a reboot or a new instance is none."""

    at: float
    reason: str = ""
    """In the words of its owner, such as "OOMKilled with exit code 137 in the container app"."""
    ready_since: float = 0.0
    """When the run that has ended was first seen ready; 0 if it never was."""


@attrs.frozen(kw_only=True)
class PodDetails:
    """What a Rollout needs to know only about a pod."""

    labels: Mapping[str, str] = Map()
    uid: str = ""
    """Known while it is not ready or has crashed."""
    has_proxy_container: bool = False
    """Whether it has the container of the injection. Only that can hold it."""
    portless_services: tuple[str, ...] = ()
    """The services whose named ports it lacks, so that it is no endpoint of them."""
    lacks_image: bool = False


@attrs.frozen(kw_only=True)
class Instance:
    """Times are seconds since the epoch, and 0 if they are unknown."""

    id: InstanceId
    title: str
    """Its name in a sentence, such as "pod web-1"."""
    namespace: str
    services: tuple[str, ...]
    """The hosts of all its services. Its faults are reported for the first."""
    workload: str
    """Its ID in the service graph."""
    build: Build
    state: State
    reason: str = ""
    """Why it does not serve, or why it is in a crash loop, in the words of its owner."""
    hint: str = ""
    """The next step for an operator."""
    since: float = 0.0
    """When this control plane has first seen the state, unless the owner knows an earlier time."""
    is_unhealthy: bool = False
    """Whether its own sidecar or node agent has found the failure."""
    may_be_standby: bool = False
    """Whether only a readiness probe fails. In some applications, only the leader is ready."""
    errors: tuple[str, ...] = ()
    """Wrong settings with which it may still serve, such as a misspelt label. Each text ends with its fix."""
    warnings: tuple[str, ...] = ()

    created: float = 0.0
    started: float = 0.0
    """The last start of its application."""
    first_started: float = 0.0
    """The first known start of its present version."""
    ready_since: float = 0.0
    """When it was first seen ready after ``started``."""
    restarts: int = 0
    """The count of its owner."""
    crashes: tuple[Crash, ...] = ()
    """The oldest first. A reader gives those that the owner still knows, and the inventory keeps the earlier ones."""
    is_in_crash_loop: bool = False
    """Also while it runs between two crashes."""
    loop_began: float = 0.0

    host: str = ""
    port: int = 0
    has_tunnel: bool = False
    """Whether callers reach it through a tunnel. Its ``host`` then means nothing to people."""
    machine: str = ""
    """The name of its machine, pod or container."""
    version: str = ""
    """As in telemetry."""
    pod: PodDetails = PodDetails()
    proxy: NodeKey | None = None
    """Its present or last proxy."""
    is_registered: bool = False
    """Whether that proxy has not unregistered. It may be silent."""
    is_gateway: bool = False
    is_in_mesh: bool = True
    """False if it is not meant to have a proxy. Its faults are then not reported."""
    is_missing: bool = False
    """Whether it is a pod that its controller wants, but has not created."""
    is_present: bool = True
    """False once it is stopped and its owner lists it no more. It stays for an hour, because its calls do."""

    @property
    def owner(self) -> str:
        """The service for which its faults are reported, or else its workload."""
        return self.services[0] if self.services else self.workload

    @property
    def is_pod(self) -> bool:
        return self.id.platform is Platform.KUBERNETES

    @property
    def has_build(self) -> bool:
        """False if only its label can tell its version, as with systemd."""
        return bool(self.build.id) or self.id.platform is Platform.DOCKER

    @property
    def exists(self) -> bool:
        """Whether it is an endpoint, or is about to become one."""
        if self.build.is_of_deployment:
            return self.state is not State.STOPPED
        if self.is_pod and self.build.id:
            # Only the pod tells its build, and that is not known yet.
            return False
        if self.state is State.SILENT or self.id.platform is Platform.PROCESS:
            return self.is_registered and self.port > 0
        return self.is_registered or self.is_ready or self.id.platform is Platform.ENDPOINT

    @property
    def is_ready(self) -> bool:
        """Whether its application can serve."""
        return self.state in (State.SERVING, State.HELD)

    @property
    def may_work(self) -> bool:
        """Whether it gets calls, and nothing says that they fail."""
        return self.state in (State.SERVING, State.RUNNING, State.UNKNOWN)

    @property
    def is_faulty(self) -> bool:
        return self.is_in_mesh and (self.is_in_crash_loop or self.state in (State.FAILED, State.SILENT))

    @property
    def has_problem(self) -> bool:
        """Whether it is faulty, waits or is stopped. The last two can explain failed calls."""
        explains_failures = self.state in (State.WAITING, State.STOPPED)
        return self.is_faulty or (explains_failures and self.is_in_mesh and self.is_present)

    @property
    def address(self) -> str:
        """Its host with the port of its sidecar; "" if it has none, as a gateway."""
        return f"tunnel from {self.machine}" if self.has_tunnel else address_text(self.host, self.port)

    @property
    def text(self) -> str:
        """A sentence about its state and its settings."""
        facts = filter(None, (self.reason, *self.errors, *self.warnings))
        return f"{self.title}: {'; '.join(facts) or self.state}"


def follow_instance(before: Instance | None, seen: Instance, now: float) -> Instance:
    """Return what a reader has seen, with the earlier facts that its owner no longer has."""
    if before is None or _is_successor(seen, before):
        before = attrs.evolve(seen, crashes=(), first_started=0.0, since=0.0)
    recorded_until = before.crashes[-1].at if before.crashes else -1.0
    crashes, ready_since = list(before.crashes), before.ready_since
    for crash in seen.crashes:
        if crash.at > recorded_until:
            crashes.append(attrs.evolve(crash, ready_since=ready_since if ready_since <= crash.at else 0.0))
            ready_since = 0.0
    if ready_since < seen.started:
        ready_since = 0.0
    if seen.is_ready and not ready_since:
        ready_since = max(now, seen.started)
    since = before.since if seen.state is before.state else 0.0
    first_started = before.first_started if seen.version == before.version else 0.0
    return attrs.evolve(
        seen,
        since=seen.since or since or now,
        created=seen.created or before.created,
        first_started=first_started or seen.started,
        ready_since=ready_since,
        # The status of a pod has no crash after a reboot.
        restarts=max(seen.restarts, before.restarts) if seen.is_pod else seen.restarts,
        crashes=tuple(crashes[-MAX_CRASHES:]),
    )


def _is_successor(seen: Instance, before: Instance) -> bool:
    if seen.created and before.created and seen.created != before.created:
        return True
    # Docker counts from 0 again when a user starts a container.
    return seen.id.platform is Platform.DOCKER and seen.restarts < before.restarts


def instance_texts(instances: Sequence[Instance]) -> list[str]:
    """Return a sentence about each instance. The missing pods of one controller share theirs."""
    return list(dict.fromkeys(instance.text for instance in instances))


def address_text(host: str, port: int) -> str:
    """Return a host, with its port if that is known."""
    if not (host and port):
        return host
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def short_names(instances: Sequence[Instance]) -> dict[InstanceId, str]:
    """Return the shortest names that tell the instances of a service from each other."""
    hosts = Counter(instance.host for instance in instances)
    names = {}
    for instance in instances:
        address = instance.address if hosts[instance.host] > 1 else instance.host
        names[instance.id] = address if address and not instance.has_tunnel else instance.id.name
    return names


def clock_text(moment: float) -> str:
    """Return the minute in UTC. The control plane does not know the time zone of the reader."""
    return datetime.fromtimestamp(moment, UTC).strftime("%H:%M")
