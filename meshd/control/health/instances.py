"""Writes one line for each service whose instances need attention, the same for pods, containers and processes. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from meshd.control.health.incidents.text import name_of
from meshd.control.health.lines import SEVERITIES, first_details, predicate
from meshd.control.instances.instance import Instance, State, instance_texts
from meshd.grouping import grouped
from meshd.protocol.messages.health import ERROR, OK, PROXIES, WARNING, Check, Line
from meshd.text import first_names, format_count

if TYPE_CHECKING:
    from meshd.control.instances.inventory import Inventory

MAX_SERVICE_LINES: Final = 5
"""The services with lines of their own. The others share one for each state."""


class Outage(NamedTuple):
    """What it means for callers that a service has no endpoints."""

    text: str
    hint: str


GONE: Final = Outage("no instance runs, so calls fail", "start one, or remove the service with `meshd forget NAME`")
CLOSED: Final = Outage(
    "no instance is ready, but `connect` still succeeds, so TCP clients do not try their next host",
    "repair the instances; for failover, give clients one Service that selects all of them",
)


def check_instances(inventory: Inventory, outages: Mapping[str, Outage], covered: Collection[str]) -> Iterator[Line]:
    """Yield the lines about instances. ``covered``: the services whose incidents list their faults."""
    present = [instance for instance in inventory.all() if instance.is_present]
    services = {*outages, *(instance.owner for instance in present if _state_of(instance, service_works=True))}
    found = (_service_line(each, inventory.of(each), outages.get(each)) for each in sorted(services - {*covered}))
    lines = list(filter(None, found))
    yield from lines
    if forbidden := inventory.forbidden_controllers():
        text = "missing pods are not reported, because the control plane may not read their controllers"
        hint = 'grant "list" and "watch" on them to its service account'
        yield Line(PROXIES, OK, text, first_details(forbidden), hint, Check.CONTAINERS.value, unobserved=True)
    states = {instance.state for instance in present if instance.is_registered}
    if State.SERVING in states and not covered and all(line.state == OK for line in lines):
        is_whole = not lines and states.isdisjoint((State.SILENT, State.UNKNOWN))
        subject = "all services" if is_whole else "the services of the others"
        yield Line(PROXIES, OK, f"{subject} respond to their sidecars", check=Check.PROXIES.value)


def _state_of(instance: Instance, *, service_works: bool) -> str:
    """Return how ``meshd check`` shows an instance; "" if it does not. A silent proxy has its own line."""
    if instance.errors:
        return ERROR
    state = _state_of_work(instance, service_works=service_works)
    return WARNING if instance.warnings and state != ERROR else state


def _state_of_work(instance: Instance, *, service_works: bool) -> str:
    if not instance.is_in_mesh or (instance.state is State.SILENT and not instance.is_in_crash_loop):
        return ""
    is_starting = instance.state is State.STARTING and not instance.is_faulty
    if instance.is_unhealthy and not (is_starting and service_works):
        return ERROR
    if is_starting or (instance.may_be_standby and service_works):
        return OK
    return WARNING if instance.is_faulty or instance.state is State.WAITING else ""


def _service_line(service: str, instances: Sequence[Instance], outage: Outage | None) -> Line | None:
    works = any(instance.may_work for instance in instances)
    by_state = grouped((_state_of(each, service_works=works), each) for each in instances if each.owner == service)
    if failed := [*by_state.get(ERROR, ()), *by_state.get(WARNING, ())]:
        state = ERROR if ERROR in by_state else WARNING
        check = Check.PROXIES if state == ERROR else Check.CONTAINERS
        text = predicate("has", "a problem").about(len(failed), len(instances), "instance", "instances")
        return _line(service, state, text, [*failed, *by_state.get(OK, ())], failed[0].hint, check=check)
    if outage is GONE and any(each.state is State.STARTING and each.started for each in instances):
        # A restarted container runs before its new sidecar has registered.
        outage = None
    # The line of a silent proxy, or that of an instance's first service, already explains the outage.
    if outage is not None and not any(instance.is_faulty for instance in instances):
        hints = [instance.hint for instance in instances if instance.hint]
        return _line(service, WARNING, outage.text, instances, "; ".join((*hints[:1], outage.hint)))
    if unready := by_state.get(OK):
        text = predicate("is", "not ready").about(len(unready), len(instances), "instance", "instances")
        return _line(service, OK, text, unready, "")
    return None


def _line(
    service: str, state: str, text: str, instances: Sequence[Instance], hint: str, *, check: Check = Check.PROXIES
) -> Line:
    details = first_details(instance_texts(instances))
    return Line(PROXIES, state, f"{name_of(service)}: {text}", details, hint, check.value, service)


def is_about_instances(line: Line) -> bool:
    """Whether it is the line of ``check_instances`` for a service."""
    return line.part == PROXIES and bool(line.service)


def limit_service_lines(lines: Iterable[Line]) -> Iterator[Line]:
    """Yield the lines of the services with the worst states, and then the names of the others."""
    ordered = sorted(lines, key=lambda line: -SEVERITIES[line.state])
    yield from ordered[:MAX_SERVICE_LINES]
    remaining = grouped(((line.state, line.check), line) for line in ordered[MAX_SERVICE_LINES:])
    for (state, check), others in remaining.items():
        problem = "are not ready" if state == OK else "have problems"
        names = first_names((name_of(line.service) for line in others), 10)
        text = f"instances of {format_count(len(others), 'more service')} {problem}: {names}"
        yield Line(PROXIES, state, text, check=check)
