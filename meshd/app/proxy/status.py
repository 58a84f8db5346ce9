"""What a proxy has to report, as state.

The parts of the proxy write it. A source of snapshots and the admin pages read it. A reader may appear at any time,
as when a sidecar finds its control plane an hour after its start, and still sees everything.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import TYPE_CHECKING, NamedTuple

import attrs
import trio

from meshd.caches import put_newest
from meshd.errors import ProblemKind, RuntimeProblem

if TYPE_CHECKING:
    from meshd.protocol.messages.problems import ApplicationFault
    from meshd.protocol.messages.proxy import ContainerPort
    from meshd.protocol.snapshot.differences import Difference
    from meshd.proxy.upstream.endpoint import Ejection

logger = logging.getLogger(__name__)

MAX_FAILED_CONNECTS = 64

Ejections = Mapping[tuple[str, str], "Ejection"]
"""By cluster and address."""


class Changes:
    """Wakes the readers of some state."""

    def __init__(self) -> None:
        self._next = trio.Event()

    def next(self) -> trio.Event:
        """An event for the next change. Take it before you read the state, so that no change falls in between."""
        return self._next

    def announce(self) -> None:
        """The state has changed."""
        self._next.set()
        self._next = trio.Event()


class Diagnostics:
    """What `meshd check` and `meshd proxy-status` show about a proxy."""

    def __init__(self) -> None:
        self.changes = Changes()
        self.differences: frozenset[Difference] = frozenset()
        """The resources that have another effect, because Envoy is the data plane."""
        self.is_application_open = False
        """Whether other machines can connect to the application without its sidecar."""
        self.metrics_address = ""
        """The address for Prometheus, or ``RELAY``; "" if there is none. It is known before any task runs."""
        self.has_private_metrics = False
        """Whether that address refuses clients with public addresses."""
        self.failed_connects: dict[str, tuple[str, float]] = {}
        """The cause and the time of the last failure, by the address of an instance."""
        self._problems: dict[tuple[ProblemKind, str, str], RuntimeProblem] = {}
        self._ejections: dict[tuple[str, str], Ejection] = {}
        self._max_ejections = 0

    @property
    def problems(self) -> tuple[RuntimeProblem, ...]:
        """The problems that have not ended."""
        return tuple(self._problems.values())

    def set_problem(self, problem: RuntimeProblem) -> None:
        """A problem begins or changes. Without a text, it ends."""
        if problem.kind is ProblemKind.UNREACHABLE:
            self._set_failed_connect(problem.resource, problem.text)
            return
        before = self._problems.pop(problem.key, None)
        if problem.text:
            self._problems[problem.key] = problem
        if self._problems.get(problem.key) != before:
            self.changes.announce()

    def _set_failed_connect(self, address: str, cause: str) -> None:
        before = self.failed_connects.pop(address, None)
        if cause:
            put_newest(self.failed_connects, address, (cause, trio.current_time()), MAX_FAILED_CONNECTS)
        if cause or before:
            self.changes.announce()

    def ejections(self) -> Ejections:
        """The endpoints that are ejected now."""
        now = trio.current_time()
        return {key: ejection for key, ejection in self._ejections.items() if ejection.until > now}

    def set_ejection(self, cluster: str, address: str, ejection: Ejection | None) -> None:
        """An endpoint is ejected. None: it was removed before the end of its ejection."""
        if ejection is None:
            self._ejections.pop((cluster, address), None)
        else:
            self._ejections[cluster, address] = ejection
        if len(self._ejections) > self._max_ejections:
            # No call announces the regular end of an ejection.
            self._ejections = dict(self.ejections())
            self._max_ejections = 2 * len(self._ejections)
        self.changes.announce()

    def set_differences(self, differences: frozenset[Difference]) -> None:
        """Envoy runs another translation. New differences are also logged."""
        if differences == self.differences:
            return
        for difference in sorted(differences - self.differences):
            logger.warning("%s", difference, extra={"resource": difference.resource} if difference.resource else {})
        self.differences = differences
        self.changes.announce()

    def set_application_open(self, *, is_open: bool) -> None:
        """The sidecar has checked at which addresses the application listens."""
        if is_open != self.is_application_open:
            self.is_application_open = is_open
            self.changes.announce()


class Health(NamedTuple):
    """Whether the application may receive requests, and its problem, if there is one."""

    healthy: bool = True
    problem: str = ""
    fault: ApplicationFault | None = None


class Container(NamedTuple):
    """The address, ports and published hosts of the Docker container beside a sidecar."""

    address: str
    ports: tuple[ContainerPort, ...]
    sites: tuple[str, ...]
    password: str
    long_polls: str


class Instance:
    """What the control plane must know to send callers to this proxy."""

    def __init__(self) -> None:
        self.changes = Changes()
        self.health = Health()
        self.container: Container | None = None
        self.start_count = 0
        """The starts of the proxy, and the restarts of its application. A hot restart is none."""
        self.started_at = 0.0
        """The last of them, on trio's clock."""
        self.child_exit_code: int | None = None
        """With ``meshd run``, the code with which the application has failed, or 0. None for other proxies."""
        self.was_ready = False
        """Whether the proxy has finished its start. Later faults do not reset it."""
        self.has_taken_over = False
        """Whether the predecessor of an east-west gateway has closed its port."""
        self.tunnel_problem = ""
        """Why a sidecar with ``--tunnel`` has no tunnel now."""
        self.interruptions = 0
        """How often the network has returned after an interruption. Only a tunnel notices this."""
        self.open_tunnels: tuple[str, ...] | None = ()
        """See ``Registration.open_tunnels``."""

    def note_interruption(self) -> None:
        """The connections to the control plane may be dead too, and the registration may have expired."""
        self.interruptions += 1
        self.changes.announce()

    def set_open_tunnels(self, hosts: tuple[str, ...] | None) -> None:
        """The working tunnels may have changed."""
        if hosts != self.open_tunnels:
            self.open_tunnels = hosts
            self.changes.announce()

    def set_health(self, health: Health) -> None:
        """A check or a probe of the application has a new result."""
        self.health = health
        self.changes.announce()

    def set_container(self, container: Container) -> None:
        """The node agent has described the container."""
        self.container = container
        self.changes.announce()

    def note_start(self) -> None:
        """The proxy has started, or its application has restarted."""
        self.start_count += 1
        self.started_at = trio.current_time()
        self.changes.announce()

    def note_child(self, exit_code: int = 0) -> None:
        """The proxy has started its application, or that has failed with an exit code."""
        self.child_exit_code = exit_code
        self.changes.announce()

    def note_ready(self) -> None:
        """The proxy runs its first snapshot, and its filters have loaded."""
        self.was_ready = True
        self.changes.announce()

    def note_takeover(self) -> None:
        """Callers can now reconnect, and will reach this process."""
        self.has_taken_over = True
        self.changes.announce()


@attrs.frozen(eq=False)
class ProxyStatus:
    """The state that the parts of one proxy share."""

    diagnostics: Diagnostics = attrs.field(factory=Diagnostics)
    instance: Instance = attrs.field(factory=Instance)
    accepts_traffic: trio.Event = attrs.field(factory=trio.Event)
    """Set when the data plane runs its first snapshot. Its filters may still be loading."""
