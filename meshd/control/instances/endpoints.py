"""Reads the instances of which only an address is known, from a file or a registry. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from meshd.config.model.mesh import Mesh
from meshd.control.instances.builds import build_of_labels
from meshd.control.instances.instance import Instance, InstanceId, Platform, State, address_text


def read_endpoints(mesh: Mesh, host: str, known: Sequence[Instance]) -> Iterator[Instance]:
    """Yield the endpoints of a service that belong to none of its pods, containers or processes."""
    pods = [instance for instance in known if instance.id.platform is Platform.KUBERNETES]
    pod_names, pod_hosts = {pod.id.name for pod in pods}, {pod.host for pod in pods}
    seen = set()
    for service in mesh.by_host.get(host, ()):
        for backend in mesh.backends_at(service):
            if backend.registered or backend.name in pod_names or backend.host in pod_hosts:
                continue
            # An instance has one backend for each port of its service.
            instance_id = InstanceId(Platform.ENDPOINT, backend.host, backend.name or backend.host)
            if instance_id in seen:
                continue
            seen.add(instance_id)
            yield Instance(
                id=instance_id,
                title=f"instance {address_text(backend.host, backend.port)}",
                namespace=service.namespace,
                services=(host,),
                workload=f"{service.namespace}/{instance_id.name}",
                build=build_of_labels(backend.labels),
                state=State.STARTING if backend.unready else State.SERVING,
                host=backend.host,
                port=backend.port,
                version=backend.labels.get("version", ""),
                is_in_mesh=False,
            )
