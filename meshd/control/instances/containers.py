"""What the inventory needs to know about containers. ``features/docker/`` provides it. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

from meshd.config.model.mesh import Mesh
from meshd.control.instances.instance import Instance, InstanceId, Platform
from meshd.control.instances.sidecars import Proxy
from meshd.control.sources.sidecars.workloads import Workload
from meshd.protocol.messages.docker import ContainerStatus
from meshd.protocol.messages.proxy import GoneContainer


class Container(NamedTuple):
    """A container of a service, as its agent reports it."""

    machine: str
    status: ContainerStatus

    @property
    def id(self) -> InstanceId:
        """Its name is ``Workload.hostname`` of its sidecar."""
        return InstanceId(Platform.DOCKER, "", f"{self.status.name}.{self.machine}".replace("_", "-"))


class Containers(Protocol):
    """The last reports of the agents of Docker machines."""

    def statuses(self) -> Mapping[str, Sequence[ContainerStatus]]:
        """The containers of all services, by machine."""
        ...

    def container_id(self, workload: Workload) -> InstanceId | None:
        """The container of a sidecar; None unless an agent has started it."""
        ...

    def read_container(
        self, instance_id: InstanceId, container: Container | None, proxy: Proxy | None, mesh: Mesh | None
    ) -> Instance:
        """The instance of a container, a proxy, or both."""
        ...

    def container_at(self, proxy: str, address: str) -> str:
        """The container outside the mesh with an address on the machine of a proxy; "" if there is none."""
        ...

    def gone_containers(self, hosts: tuple[str, ...]) -> Iterator[GoneContainer]:
        """The containers of these services, which have no proxy."""
        ...
