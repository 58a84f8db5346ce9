"""Instances and inventories with defaults."""

from types import SimpleNamespace

from meshd.control.graph.activity import ServiceActivity
from meshd.control.instances.builds import Build
from meshd.control.instances.instance import Instance, InstanceId, Platform, State
from meshd.control.instances.inventory import Inventory
from meshd.features import FEATURES


def instance(name="web-1", platform=Platform.PROCESS, **fields):
    defaults = {"title": f"instance {name}", "namespace": "default", "services": ("web",), "workload": "default/web"}
    defaults |= {"build": Build("", ""), "state": State.SERVING}
    return Instance(id=InstanceId(platform, "", name), **defaults | fields)


def containers_of(statuses):
    """The containers for an inventory, from a function that returns their statuses by machine. None without Docker."""
    if "docker" not in FEATURES:
        return None
    from meshd.features.docker import instances

    return SimpleNamespace(
        statuses=statuses, container_id=instances.container_id, read_container=instances.read_container
    )


def inventory_of(
    nodes, reports, clock, *, containers=None, mesh=lambda: None, gone=tuple, events=lambda *_: None, clusters=None
):
    clusters = clusters or SimpleNamespace(events=SimpleNamespace(of=events), shortages=tuple, forbidden=list)
    return Inventory(nodes, reports, containers=containers, mesh=mesh, gone=gone, clusters=clusters, wall_clock=clock)


def activity_of(nodes, reports, inventory, clock, changes=tuple):
    return ServiceActivity(reports, nodes, inventory, clock, changes, tuple)
