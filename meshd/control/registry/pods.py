"""Finds the pod of a registered proxy, decides which labels the proxy has, and says why a pod does not run. Pure.

The arguments of a container never change, but the labels of its pod do. So the pod decides, and the registered labels
count only until the pod is known. Source: Istio's ``SetWorkloadLabels``.

A proxy can only be in a pod of its own namespace and service account, which come from its certificate.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Final

import attrs

from meshd.config.documents.source import ListedClusters
from meshd.config.kinds.fields import Labels, look_up, look_up_list, look_up_text
from meshd.config.kinds.pods import has_ended
from meshd.config.model.discovery.kubernetes import service_account_of
from meshd.config.model.discovery.localities import CLUSTER, NETWORK, NODE
from meshd.config.yaml.document import Document
from meshd.control.kubernetes.injection.selection import STATUS
from meshd.control.sources.kubernetes.events import PodEvent
from meshd.control.sources.sidecars.workloads import Workload
from meshd.incremental.persistent import SortedMap, difference, update_groups
from meshd.protocol.messages.builds import POD_CRASHES, POD_PROBLEM, epoch_seconds
from meshd.protocol.messages.proxy import WORKLOAD_NAME
from meshd.text import mask_unprintable

INJECTED_LABELS: Final = frozenset({NODE, WORKLOAD_NAME, CLUSTER, NETWORK})
"""The labels that the injection gives to a proxy, but not to its pod."""
_IMAGE_REASONS: Final = frozenset(
    {
        "ErrImagePull",
        "ImagePullBackOff",
        "ErrImageNeverPull",
        "InvalidImageName",
        "ImageInspectError",
        "RegistryUnavailable",
        "SignatureValidationFailed",
    }
)
"""Source: the kubelet's ``images/types.go``, and the errors of the container runtime interface."""
_RUNNING_TEXTS: Final = {
    "ReadinessProbe": "the readiness probe of the container {} fails",
    "StartupProbe": "the startup probe of the container {} has not succeeded",
    "Initializing": "the init container {} still runs",
}
_COMPLETE_REASONS: Final = frozenset({"Unschedulable", "SchedulingGated", "ReadinessGatesNotReady", "Initializing"})
"""The reasons of a start to which no event adds anything."""
_STOP_EXIT_CODES: Final = (0, 137, 143)
"""Those of an application that the kubelet has stopped. The status of its pod does not say why."""
MAX_HOSTNAME_LENGTH: Final = 63
"""The kubelet cuts longer names of pods."""

Key = tuple[str, str, str]
"""A namespace, a service account, and an address or a hostname."""


@attrs.frozen
class PodProblem:
    """What Kubernetes says about a pod that is not ready, or about a crash. Times are seconds since the epoch."""

    reason: str
    """Such as ``ImagePullBackOff``, ``CrashLoopBackOff``, ``OOMKilled``, ``Unschedulable`` or ``Evicted``."""
    message: str = ""
    container: str = ""
    """"" if the problem concerns the whole pod."""
    exit_code: int | None = None
    end_reason: str = ""
    """With ``CrashLoopBackOff``, why the container has last ended."""
    number: int = 0
    """How often the container has crashed, including this time."""
    restarts: int = 0
    started: float = 0.0
    finished: float = 0.0
    """The start and the end of the run that has crashed."""
    running_since: float = 0.0
    """0 unless the container runs again."""
    starting_since: float | None = None
    """Set if this can be a normal part of a start: when the pod has last made progress."""

    @property
    def is_about_image(self) -> bool:
        return self.reason in _IMAGE_REASONS

    @property
    def is_about_probe(self) -> bool:
        return self.reason in ("ReadinessProbe", "StartupProbe")

    @property
    def needs_events(self) -> bool:
        """Whether only an event can have the cause."""
        if self.exit_code is not None:
            return self.exit_code in _STOP_EXIT_CODES and "OOMKilled" not in (self.reason, self.end_reason)
        is_open = self.starting_since is not None or self.is_about_probe or self.reason == "NotReady"
        return is_open and self.reason not in _COMPLETE_REASONS

    def explain(self, events: Sequence[PodEvent] | None) -> str:
        """Return the text with the cause from the pod's events. ``events``: the oldest first; None if they are unknown."""
        if events is None and self.exit_code is not None:
            return f"{self}; its events show whether a failed liveness probe has stopped it"
        event = next(filter(self._is_explained_by, reversed(events or ())), None)
        if event is not None:
            return f"{self}: {mask_unprintable(' '.join(event.text.split()))}"
        return f"{self}; the reason is in its events" if events is None else str(self)

    def _is_explained_by(self, event: PodEvent) -> bool:
        is_own = event.container in (self.container, "")
        if self.exit_code is not None:
            return is_own and event.at >= self.started and event.stops_container
        if self.is_about_probe:
            return is_own and event.probe == self.reason.removesuffix("Probe")
        # An earlier event is about a step that the pod has passed.
        return (is_own or not self.container) and event.at >= (self.starting_since or 0.0)

    def __str__(self) -> str:
        if template := _RUNNING_TEXTS.get(self.reason):
            return mask_unprintable(template.format(self.container))
        text = self.reason
        if self.end_reason:
            text += f" after {self.end_reason}"
        if self.exit_code is not None:
            text += f" with exit code {self.exit_code}"
        if self.container:
            text += f" in the container {self.container}"
        if self.message:
            text += f" ({self.message})"
        return mask_unprintable(" ".join(text.split()))


def problem_of(pod: Document) -> PodProblem | None:
    """Return why a pod is not ready; None if it is, or is being deleted."""
    if POD_PROBLEM not in pod.status:
        return None
    problem = _read_problem(pod.status[POD_PROBLEM])
    crash = next((each for each in last_crashes_of(pod) if each.container == problem.container), None)
    if crash is not None and problem.reason == "CrashLoopBackOff":
        return attrs.evolve(crash, reason=problem.reason, end_reason=crash.reason)
    return crash if crash is not None and problem.reason == "Terminated" else problem


def last_crashes_of(pod: Document) -> list[PodProblem]:
    """Return the last crash of each container, also of the proxy, with the oldest first."""
    crashes = map(_read_problem, look_up_list(pod.status, POD_CRASHES))
    return sorted(crashes, key=lambda crash: crash.finished)


def _read_problem(fields: object) -> PodProblem:
    def number(name: str) -> int | None:
        value = look_up(fields, name)
        return value if isinstance(value, int) else None

    def moment(name: str) -> float:
        return epoch_seconds(look_up_text(fields, name))

    return PodProblem(
        look_up_text(fields, "reason"),
        message=look_up_text(fields, "message"),
        container=look_up_text(fields, "container"),
        exit_code=number("exitCode"),
        number=number("number") or 0,
        restarts=number("restarts") or 0,
        started=moment("startedAt"),
        finished=moment("finishedAt"),
        running_since=moment("runningSince"),
        starting_since=None if look_up(fields, "startingSince") is None else moment("startingSince"),
    )


@attrs.frozen
class PodLabels:
    """The labels of a proxy's pod."""

    labels: Labels
    lost: frozenset[str]
    """The names of registered labels that the pod no longer has."""
    address: str
    """The proxy's address. With another address, the proxy runs in another pod."""

    def without_lost(self, workload: Workload) -> Workload:
        """The workload without the labels that its pod has lost."""
        if not self.lost:
            return workload
        labels = tuple(each for each in workload.registration.labels if each[0] not in self.lost)
        return attrs.evolve(workload, registration=attrs.evolve(workload.registration, labels=labels))

    def of_proxy(self, workload: Workload) -> tuple[tuple[str, str], ...]:
        """The labels by which policies select the proxy."""
        return tuple({**dict(self.without_lost(workload).labels), **self.labels}.items())


@attrs.frozen(eq=False)
class PodIndex:
    """The running pods by address and by hostname."""

    documents: Sequence[Document] = ()
    """All resources."""
    home: str = ""
    """The name of the control plane's cluster."""
    by_address: SortedMap[Key, tuple[Document, ...]] = attrs.field(factory=SortedMap)
    by_hostname: SortedMap[Key, tuple[Document, ...]] = attrs.field(factory=SortedMap)

    def updated(self, documents: Sequence[Document], home: str) -> PodIndex:
        """The index after a change to these resources. The mappings stay the same objects if no pod has changed."""
        removed, added = (
            [each for each in side if each.kind == "Pod" and not has_ended(each.status)]
            for side in difference(self.documents, documents)
        )
        by_address = update_groups(
            self.by_address, _index_entries(removed, _addresses), _index_entries(added, _addresses)
        )
        by_hostname = update_groups(
            self.by_hostname, _index_entries(removed, _hostnames), _index_entries(added, _hostnames)
        )
        return PodIndex(documents, home, by_address, by_hostname)

    def has_same_pods(self, other: PodIndex) -> bool:
        """Whether ``updated`` has found no change between the two."""
        return self.home == other.home and self.by_address is other.by_address and self.by_hostname is other.by_hostname

    def labels_of(self, workload: Workload, before: PodLabels | None) -> PodLabels | None:
        """The labels of a proxy's pod; None if it has none. ``before``: the previous result for this proxy."""
        registration = workload.registration
        if before is not None and before.address != registration.address:
            before = None
        pod = self.pod_of(workload)
        if pod is None:
            # A proxy may still serve after its pod was deleted, and must keep its policies.
            return before
        registered = {name for name, _ in registration.labels} - INJECTED_LABELS
        if STATUS not in pod.annotations:
            # The user has started this proxy, perhaps with labels that the pod never had.
            registered &= set() if before is None else {*before.labels, *before.lost}
        return PodLabels(pod.labels, frozenset(registered - pod.labels.keys()), registration.address)

    def has(self, workload: Workload) -> bool:
        """Whether a proxy's pod is running. The address is no proof, because another pod may have got it."""
        at_address = self._at(workload, self.by_address, workload.registration.address)
        # The hostname of a node may differ from its name.
        return bool(self._named(workload)) or any(pod.resource.get("spec", "hostNetwork") for pod in at_address)

    def lacks(self, workload: Workload, listed: ListedClusters) -> bool:
        """Whether the proxy was injected, and the listed pods of its cluster do not include its pod."""
        if not listed.names or not is_injected(workload):
            return False
        cluster = dict(workload.registration.labels).get(CLUSTER, "")
        # A proxy that names no cluster may be in any of them.
        is_known = cluster in {name or self.home for name in listed.names} if cluster else listed.complete
        return is_known and not self.has(workload)

    def _at(self, workload: Workload, index: Mapping[Key, Sequence[Document]], host: str) -> list[Document]:
        cluster = dict(workload.registration.labels).get(CLUSTER, "")
        pods = index.get((workload.namespace, workload.service_account, host), ())
        in_cluster = [pod for pod in pods if (pod.cluster or self.home) == (cluster or self.home)]
        # A proxy need not name its cluster, nor the control plane its own.
        return in_cluster or [pod for pod in pods if not cluster or not (pod.cluster or self.home)]

    def _named(self, workload: Workload) -> list[Document]:
        hostname, index = _hostname(workload), self.by_hostname
        # With ``setHostnameAsFQDN``, the hostname also has a domain.
        return self._at(workload, index, hostname) or self._at(workload, index, hostname.partition(".")[0])

    def pod_of(self, workload: Workload) -> Document | None:
        """The pod in which a proxy runs."""
        registration = workload.registration
        named = self._named(workload)
        pods = self._at(workload, self.by_address, registration.address)
        if len(pods) > 1:
            pods = [pod for pod in pods if pod in named]
        elif not pods:
            # Gateways register no address, and a sidecar may register before the kubelet has reported the address.
            pods = [pod for pod in named if not (registration.address and pod.status.get("podIP"))]
        # Pods with the same hostname are replicas. The newest one replaces the others.
        return max(pods, key=lambda pod: pod.age_key, default=None)


def is_injected(workload: Workload) -> bool:
    """Whether the injection has started the proxy. It sets these labels, and names no application."""
    registration = workload.registration
    return (
        not registration.app_port
        and not registration.group
        and {NODE, WORKLOAD_NAME} <= dict(registration.labels).keys()
    )


def _index_entries(
    pods: Iterable[Document], hosts_of: Callable[[Document], Iterable[str]]
) -> Iterator[tuple[Key, Document]]:
    for pod in pods:
        account = service_account_of(pod.resource.get("spec"))
        yield from (((pod.namespace, account, host), pod) for host in hosts_of(pod))


def _addresses(pod: Document) -> Iterator[str]:
    if address := pod.status.get("podIP"):
        yield str(address)


def _hostnames(pod: Document) -> Iterator[str]:
    """The names that a pod's machine may have."""
    if pod.resource.get("spec", "hostNetwork"):
        name = pod.resource.get("spec", "nodeName")
    else:
        name = pod.resource.get("spec", "hostname") or pod.name
    # The name of a node may have a domain, and names of other clusters end with the cluster's mark.
    prefixes = accumulate(str(name or "").split("."), lambda first, second: f"{first}.{second}")
    yield from {each[:MAX_HOSTNAME_LENGTH].rstrip("-.") for each in prefixes if each}


def _hostname(workload: Workload) -> str:
    """The hostname in the name of a proxy: ``SERVICE-VERSION.HOSTNAME.PORT``."""
    registration = workload.registration
    version = dict(registration.labels).get("version", "") if registration.kind == "sidecar" else ""
    prefix = "-".join(filter(None, (registration.service, version))) or "sidecar"
    return workload.node.removeprefix(f"{prefix}.").rpartition(".")[0]
