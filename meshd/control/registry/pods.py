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
from meshd.config.kinds.fields import Labels, look_up, look_up_text
from meshd.config.model.discovery.kubernetes import service_account_of
from meshd.config.model.discovery.localities import CLUSTER, NETWORK, NODE
from meshd.config.yaml.document import Document
from meshd.control.kubernetes.injection.selection import STATUS
from meshd.control.sources.sidecars.workloads import Workload
from meshd.incremental.persistent import SortedMap, difference, update_groups
from meshd.protocol.messages.builds import POD_CRASHES, POD_LAST_CRASH, POD_PROBLEM, POD_UNREADY, epoch_seconds
from meshd.protocol.messages.proxy import WORKLOAD_NAME
from meshd.text import mask_unprintable

INJECTED_LABELS: Final = frozenset({NODE, WORKLOAD_NAME, CLUSTER, NETWORK})
"""The labels that the injection gives to a proxy, but not to its pod."""
TERMINAL_PHASES: Final = frozenset({"Succeeded", "Failed"})
_IMAGE_REASONS: Final = frozenset({"ErrImagePull", "ImagePullBackOff", "ErrImageNeverPull", "InvalidImageName"})
MAX_HOSTNAME_LENGTH: Final = 63
"""The kubelet cuts longer names of pods."""
_PROBLEM_FIELDS: Final = (POD_PROBLEM, POD_UNREADY, POD_LAST_CRASH)

Key = tuple[str, str, str]
"""A namespace, a service account, and an address or a hostname."""


@attrs.frozen
class PodProblem:
    """What Kubernetes says about a pod that does not run, or about a crash."""

    reason: str
    """Such as ``ImagePullBackOff``, ``CrashLoopBackOff``, ``OOMKilled``, ``Unschedulable`` or ``Evicted``."""
    message: str = ""
    container: str = ""
    """"" if the problem concerns the whole pod."""
    exit_code: int | None = None
    end_reason: str = ""
    """With ``CrashLoopBackOff``, why the container has last ended."""
    restarts: int = attrs.field(default=0, eq=False)
    started: float = attrs.field(default=0.0, eq=False)
    finished: float = attrs.field(default=0.0, eq=False)
    """The start and the end of the run that has crashed, in seconds since the epoch."""
    running_since: float = attrs.field(default=0.0, eq=False)
    """0 unless the container runs again."""

    @property
    def is_about_image(self) -> bool:
        return self.reason in _IMAGE_REASONS

    def __str__(self) -> str:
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
    """Return why a pod does not run now; None if it runs, is starting, or is being deleted."""
    return _read_problem(pod.status.get(POD_PROBLEM))


def last_crash_of(pod: Document) -> PodProblem | None:
    """Return how the application of a pod has ended before its last restart; None if it has not restarted."""
    return _read_problem(pod.status.get(POD_LAST_CRASH))


def _read_problem(fields: object) -> PodProblem | None:
    reason, exit_code = look_up_text(fields, "reason"), look_up(fields, "exitCode")
    if not reason:
        return None
    restarts = look_up(fields, "restarts")
    return PodProblem(
        reason,
        message=look_up_text(fields, "message"),
        container=look_up_text(fields, "container"),
        exit_code=exit_code if isinstance(exit_code, int) else None,
        end_reason=look_up_text(fields, "endReason"),
        restarts=restarts if isinstance(restarts, int) else 0,
        started=epoch_seconds(look_up_text(fields, "startedAt")),
        finished=epoch_seconds(look_up_text(fields, "finishedAt")),
        running_since=epoch_seconds(look_up_text(fields, "runningSince")),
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
    with_problems: SortedMap[str, tuple[Document, ...]] = attrs.field(factory=SortedMap)
    """By namespace, the pods that do not run, are not ready, or have crashed. They need neither an address nor a proxy."""

    def updated(self, documents: Sequence[Document], home: str) -> PodIndex:
        """The index after a change to these resources. The mappings stay the same objects if no pod has changed."""
        removed, added = (
            [each for each in side if each.kind == "Pod" and each.status.get("phase") not in TERMINAL_PHASES]
            for side in difference(self.documents, documents)
        )
        by_address = update_groups(
            self.by_address, _index_entries(removed, _addresses), _index_entries(added, _addresses)
        )
        by_hostname = update_groups(
            self.by_hostname, _index_entries(removed, _hostnames), _index_entries(added, _hostnames)
        )
        with_problems = update_groups(self.with_problems, _problem_entries(removed), _problem_entries(added))
        return PodIndex(documents, home, by_address, by_hostname, with_problems)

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

    def restarts_of(self, workload: Workload) -> tuple[int, float]:
        """How often the application in a proxy's pod has restarted, and when it last did, in seconds since the epoch."""
        pod = self.pod_of(workload)
        crashes = pod.status.get(POD_CRASHES) if pod is not None else None
        if not isinstance(crashes, Mapping) or not isinstance(crashes.get("count"), int):
            return 0, 0.0
        return crashes["count"], float(epoch_seconds(str(crashes.get("last"))))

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


def _problem_entries(pods: Iterable[Document]) -> Iterator[tuple[str, Document]]:
    return ((pod.namespace, pod) for pod in pods if any(field in pod.status for field in _PROBLEM_FIELDS))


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
