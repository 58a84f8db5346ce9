"""Reduces the status of a pod to the fields that say whether it works, and which build it runs. Pure.

``control/registry/pods.py`` reads them. The node writes all times in UTC and in one format, so they compare as text.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from meshd.config.kinds.pods import Fields, controller_reference, may_complete
from meshd.config.model.discovery.kubernetes import PROXY
from meshd.control.kubernetes.injection.selection import INIT, VALIDATION, find_container
from meshd.control.sources.kubernetes.kinds import MAX_MESSAGE_LENGTH
from meshd.protocol.messages.builds import (
    AFTER_READY,
    ID_LENGTH,
    POD_CONTENT,
    POD_CRASHES,
    POD_HELD,
    POD_PROBLEM,
    POD_REPLICA_SET,
    POD_UID,
    SINCE_START,
    TEMPLATE_HASH,
    epoch_seconds,
)

MAX_START_DELAY: Final = 600.0
"""Seconds after the start of the proxy. A later start of a container is not its first one after a reboot."""
_RESTART_OF_ALL: Final = "RestartingAllContainers"
"""The reason of every container, with exit code 137, after the exit of one has matched a ``RestartAllContainers`` rule."""
_STARTING_REASONS: Final = frozenset({None, "ContainerCreating", "PodInitializing", _RESTART_OF_ALL})
_UNKNOWN_ENDS: Final = frozenset({None, "Unknown", "ContainerStatusUnknown"})
"""The kubelet knows no reason for the end of a container in a power failure."""
_INJECTED: Final = frozenset({PROXY, INIT, VALIDATION})


class _Container(NamedTuple):
    """The status of a container."""

    fields: Fields
    is_init: bool = False
    """Also true for a native sidecar."""
    runs_once: bool = False

    @property
    def name(self) -> str:
        return str(self.fields.get("name"))

    @property
    def is_ready(self) -> bool:
        """An init container is ready once it has completed."""
        return bool(self.fields.get("ready"))

    @property
    def running_since(self) -> str:
        return str(self.state("running").get("startedAt") or "")

    @property
    def delays_others(self) -> bool:
        return self.is_init and not self.is_ready and (self.runs_once or not self.fields.get("started"))

    def state(self, name: str, of: str = "state") -> Fields:
        return (self.fields.get(of) or {}).get(name) or {}


def _read_container(status: Fields, spec: Fields, *, is_init: bool) -> _Container:
    name = str(status.get("name"))
    is_native_proxy = is_init and name == PROXY
    runs_once = not is_native_proxy and may_complete(find_container(spec, name), spec, is_init=is_init)
    return _Container(status, is_init, runs_once)


class _Pod:
    def __init__(self, metadata: Fields, spec: Fields, status: Fields) -> None:
        self.metadata, self.spec, self.status = metadata, spec, status
        self.conditions = {each.get("type"): each for each in status.get("conditions") or ()}
        self.containers = [
            *(_read_container(each, spec, is_init=True) for each in status.get("initContainerStatuses") or ()),
            *(_read_container(each, spec, is_init=False) for each in status.get("containerStatuses") or ()),
        ]
        self.proxy = next((each for each in self.containers if each.name == PROXY), _Container({}))
        self.is_deleted = bool(metadata.get("deletionTimestamp"))

    def condition(self, name: str, status: str) -> Fields:
        """Return the condition if it has this status."""
        condition = self.conditions.get(name, {})
        return condition if condition.get("status") == status else {}

    @property
    def unready_since(self) -> str:
        return str(self.conditions.get("Ready", {}).get("lastTransitionTime") or "")

    @property
    def eviction(self) -> Fields:
        return self.condition("DisruptionTarget", "True")


def status_fields(metadata: Fields, spec: Fields, status: Fields) -> dict[str, Any]:
    """Return the fields that the control plane adds to the status of a pod."""
    pod = _Pod(metadata, spec, status)
    crashes = [crash for container in pod.containers if (crash := _last_crash(pod, container))]
    problem = {} if pod.is_deleted else _problem(pod)
    fields: dict[str, Any] = {POD_CRASHES: crashes, POD_PROBLEM: problem}
    if crashes or problem:
        fields[POD_UID] = metadata.get("uid")
    if TEMPLATE_HASH in (metadata.get("labels") or {}):
        fields |= {POD_CONTENT: _content(pod), POD_REPLICA_SET: _replica_set(metadata), POD_HELD: _hold(pod)}
    return {name: value for name, value in fields.items() if value}


def _last_crash(pod: _Pod, container: _Container) -> dict[str, Any]:
    """The kubelet counts a crash only at the next start, which can be five minutes later."""
    restarts = int(container.fields.get("restartCount") or 0)
    end, number = container.state("terminated"), restarts + 1
    is_stopped = pod.is_deleted or pod.eviction or pod.status.get("reason")
    if is_stopped or not _is_crash(pod, container, end):
        end = container.state("terminated", "lastState")
        number = restarts + bool(container.state("waiting"))
    if not _is_crash(pod, container, end):
        return {}
    if end.get("reason") == _RESTART_OF_ALL:
        # The kubelet counts this restart at once, and also for the proxy.
        number = max(restarts, 1)
    elif container is not pod.proxy:
        number = _without_reboots(pod, number, end)
    fields = _describe(end) | {"container": container.name, "number": number, "restarts": restarts}
    if container.running_since and not pod.is_deleted:
        fields["runningSince"] = container.running_since
    return fields | {name: end[name] for name in ("exitCode", "startedAt", "finishedAt") if name in end}


def _without_reboots(pod: _Pod, number: int, end: Fields) -> int:
    """The kubelet also counts each reboot, which restarts the proxy too. The proxy may also have crashed alone."""
    delay = epoch_seconds(str(end.get("startedAt"))) - epoch_seconds(pod.proxy.running_since)
    has_crashed_before = bool(pod.proxy.running_since) and delay > MAX_START_DELAY
    fewest = min(number, 2) if has_crashed_before else 1
    return max(fewest, number - int(pod.proxy.fields.get("restartCount") or 0))


def _is_crash(pod: _Pod, container: _Container, end: Fields) -> bool:
    """A reboot of the node ends the sandbox of a pod with all its containers, whatever their exit codes say."""
    if end.get("reason") in _UNKNOWN_ENDS or (container.runs_once and not end.get("exitCode")):
        return False
    if end.get("reason") == _RESTART_OF_ALL:
        # The status does not say which container has exited, so this counts once, for the application.
        return container is next((each for each in pod.containers if not each.is_init and each is not pod.proxy), None)
    sandbox = pod.conditions.get("PodReadyToStartContainers")
    if sandbox is not None:
        return sandbox.get("status") == "True" and _ends_after(end, str(sandbox.get("lastTransitionTime") or ""))
    # Kubernetes before 1.29 has no such condition, but a reboot restarts the proxy first.
    has_proxy_restarted = container is not pod.proxy and pod.proxy.fields.get("restartCount")
    return not has_proxy_restarted or _ends_after(end, pod.proxy.running_since)


def _ends_after(end: Fields, moment: str) -> bool:
    return not end.get("finishedAt") or str(end["finishedAt"]) > moment


def _problem(pod: _Pod) -> dict[str, Any]:
    """Return why a pod is not ready. ``startingSince`` is set while that can be a normal part of a start."""
    is_ready = pod.condition("Ready", "True")
    # An eviction can be called off.
    if pod.eviction and not is_ready:
        return _describe(pod.eviction) | {"reason": "Evicted"}
    if pod.status.get("reason"):
        return _describe(pod.status)
    if is_ready:
        return {}
    for container in pod.containers:
        if failure := _container_failure(pod, container):
            return failure | {"container": container.name}
    return _delay(pod)


def _delay(pod: _Pod) -> dict[str, Any]:
    """Return what a pod waits for, if none of its containers has failed."""
    progress = max(_progress_times(pod), default="")
    start = {"startingSince": max(progress, pod.unready_since, str(pod.metadata.get("creationTimestamp") or ""))}
    if unscheduled := pod.condition("PodScheduled", "False"):
        gates = ", ".join(str(each.get("name")) for each in pod.spec.get("schedulingGates") or ())
        return _describe({**unscheduled, "message": gates or unscheduled.get("message")}) | start
    # A Rollout makes the probe of the proxy fail on purpose, so the other containers come first.
    unready = sorted((each for each in pod.containers if not each.is_ready), key=_blocking_order)
    if unready and not unready[0].running_since:
        state = unready[0].state("waiting") or unready[0].state("terminated")
        # Without a sandbox, the first container is not the cause.
        name = "" if pod.condition("PodReadyToStartContainers", "False") else unready[0].name
        return {"reason": str(state.get("reason") or "Waiting"), "container": name} | start
    problem = _running_problem(unready[0]) if unready else _describe(pod.conditions.get("Ready", {}))
    was_ready = progress and pod.unready_since > progress
    return problem | {"reason": problem["reason"] or "NotReady"} | ({} if was_ready else start)


def _blocking_order(container: _Container) -> tuple[bool, bool]:
    return not container.delays_others, container.name == PROXY and not container.delays_others


def _container_failure(pod: _Pod, container: _Container) -> dict[str, Any]:
    """The crash has the details of an exit. The message of ``CrashLoopBackOff`` has only the delay."""
    waiting = container.state("waiting")
    if _is_crash(pod, container, container.state("terminated")):
        return {"reason": "Terminated"}
    if waiting.get("reason") == "CrashLoopBackOff":
        return {"reason": waiting["reason"]}
    return {} if waiting.get("reason") in _STARTING_REASONS else _describe(waiting)


def _running_problem(container: _Container) -> dict[str, Any]:
    reason = "ReadinessProbe"
    if container.is_init and container.runs_once:
        reason = "Initializing"
    elif container.fields.get("started") is False:
        reason = "StartupProbe"
    return {"reason": reason, "container": container.name}


def _progress_times(pod: _Pod) -> Iterator[str]:
    for container in pod.containers:
        yield container.running_since or str(container.state("terminated").get("finishedAt") or "")


def _describe(state: Fields) -> dict[str, Any]:
    return {"reason": str(state.get("reason") or ""), "message": str(state.get("message") or "")[:MAX_MESSAGE_LENGTH]}


def _replica_set(metadata: Fields) -> str:
    owner = controller_reference(metadata)
    return str(owner.get("name")) if owner.get("kind") == "ReplicaSet" else ""


def _hold(pod: _Pod) -> str:
    proxy = pod.proxy
    others = [each for each in pod.containers if each is not proxy]
    is_application_ready = bool(others) and all(each.is_ready for each in others)
    if pod.is_deleted or not is_application_ready or proxy.is_ready or not proxy.fields.get("started"):
        return ""
    return AFTER_READY if pod.unready_since > proxy.running_since else SINCE_START


def _content(pod: _Pod) -> str:
    """A Rollout uses this to tell the restart of a Deployment from a new build with the same tag."""
    images = {each.name: each.fields.get("imageID") for each in pod.containers}
    # Other annotations and volumes differ between the pods of one template.
    annotations = pod.metadata.get("annotations") or {}
    content: list[object] = [{name: text for name, text in annotations.items() if "checksum" in name}]
    volumes = (_select(each, "configMap", "secret") for each in pod.spec.get("volumes") or ())
    content.extend(filter(None, volumes))
    for container in (*(pod.spec.get("containers") or ()), *(pod.spec.get("initContainers") or ())):
        settings = _select(container, "name", "command", "args", "env", "envFrom")
        if settings.get("name") in _INJECTED:
            continue
        if not (image := images.get(str(settings.get("name")))):
            return ""
        # Nodes may pull one image from different mirrors.
        content.append((str(image).rpartition("@")[2], settings))
    return hashlib.sha256(json.dumps(content, sort_keys=True).encode()).hexdigest()[:ID_LENGTH]


def _select(value: Fields, *names: str) -> dict[str, Any]:
    return {name: value[name] for name in names if name in value}
