"""Says in a few words whether the instances of a service work. Commands and the console only show the result. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from meshd.control.instances.instance import Instance, State
from meshd.protocol.messages.health import ERROR, OK, WARNING
from meshd.protocol.messages.operator import InstanceSummary
from meshd.protocol.messages.proxy import InstanceStatus
from meshd.text import format_count


def summarize(name: str, instances: Collection[Instance]) -> InstanceSummary:
    """Return the summary of the present instances of a service or workload."""
    states = Counter(instance.state for instance in instances)
    working = states[State.SERVING] + states[State.RUNNING]
    verb = "works" if working == 1 else "work"
    faulty = [instance for instance in instances if instance.is_faulty]
    level = WARNING if states[State.UNKNOWN] or any(not each.may_be_standby for each in faulty) else OK
    short = f"{working} of {len(instances)} {verb}"
    if working == len(instances) > 0:
        text = "in a crash loop" if faulty else f"{format_count(working, 'instance')} {verb}"
        short = "crash loop" if faulty else short
    elif working:
        text = f"{working} of {len(instances)} instances {verb}"
    elif states[State.UNKNOWN]:
        text, short = "state unknown", "unknown"
    elif not faulty and states.keys() & {State.STARTING, State.WAITING, State.HELD}:
        level, text, short = WARNING, "no instance is ready", "not ready"
    else:
        level, text = ERROR, "no instance works"
    return InstanceSummary(name, level, text, short)


def instance_statuses(instances: Collection[Instance]) -> tuple[InstanceStatus, ...]:
    """Return the rows for ``meshd proxy-status``: the instances with a proxy, and those that should have one."""
    rows = []
    for instance in instances:
        should_have_proxy = instance.is_present and instance.is_in_mesh and instance.state is not State.STOPPED
        if instance.is_registered or should_have_proxy:
            proxy = instance.proxy if instance.is_registered else None
            services = [host.partition(".")[0] for host in instance.services]
            row = InstanceStatus(
                instance.id.name if proxy is None else proxy.name,
                instance.namespace,
                "" if proxy is None else proxy.spiffe_id.rpartition("/")[2],
                instance.state.value,
                instance.reason,
                instance.restarts,
                healthy=instance.is_ready or instance.state is State.RUNNING,
                service=services[0] if services else "",
                names=tuple(dict.fromkeys((*services, instance.workload.rpartition("/")[2]))),
            )
            rows.append(row)
    return tuple(rows)
