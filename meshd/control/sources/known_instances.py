"""Decides which instances of Consul or Nomad were deregistered, and which ones the registry has lost. Pure.

Both look the same in a response. But servers that have lost data have a lower index, or another identity.
"""

from __future__ import annotations

from collections.abc import Mapping

import attrs

from meshd.control.sources.instances import Instance

Services = Mapping[str, tuple[Instance, ...]]


@attrs.frozen
class RegistryVersion:
    """The state of a registry's servers at the time of a reading."""

    index: int = 0
    """The Raft index of the last change of a service."""
    ids: tuple[str, ...] = ()
    """Random IDs that a new cluster does not have; none if they are hidden. They are replaced one by one."""

    def follows(self, before: RegistryVersion) -> bool:
        """Whether these servers have all changes that the earlier ones had."""
        if self.ids and before.ids and set(self.ids).isdisjoint(before.ids):
            return False
        return self.index >= before.index


@attrs.frozen
class LostService:
    """The instances of a service that have not registered again since the loss."""

    instances: tuple[Instance, ...]
    returned_at: float | None = None
    """When the service had an instance again, on the monotonic clock of this process."""


@attrs.frozen
class KnownInstances:
    """What a control plane knows about one registry."""

    version: RegistryVersion
    registered: Mapping[str, tuple[Instance, ...]]
    lost: Mapping[str, LostService]

    @property
    def in_force(self) -> Services:
        """The registered instances and the lost ones."""
        if not self.lost:
            return self.registered
        services = dict(self.registered)
        for name, lost in self.lost.items():
            services[name] = (*services.get(name, ()), *lost.instances)
        return services

    def after_restart(self) -> KnownInstances:
        """Return the same without the times of the previous process."""
        return attrs.evolve(self, lost={name: LostService(each.instances) for name, each in self.lost.items()})

    def at_version(self, version: RegistryVersion) -> KnownInstances:
        """Return what is known before the services of this version are read."""
        if version.follows(self.version):
            return attrs.evolve(self, version=RegistryVersion(version.index, version.ids or self.version.ids))
        lost = {name: LostService(instances) for name, instances in self.in_force.items()}
        return KnownInstances(version, {}, lost)

    def with_services(self, registered: Services, now: float, grace_period: float) -> KnownInstances:
        """Return what is known after a reading.

        A lost service stays until it returns. Its other instances then have ``grace_period`` seconds to follow.
        """
        still_lost = {}
        for name, lost in self.lost.items():
            returned_at = lost.returned_at
            if returned_at is None and name in registered:
                returned_at = now
            if returned_at is not None and now - returned_at >= grace_period:
                continue
            if missing := _missing_instances(lost.instances, registered.get(name, ())):
                still_lost[name] = LostService(missing, returned_at)
        return KnownInstances(self.version, registered, still_lost)


def removes_instances(before: Services, after: Services) -> bool:
    """Whether a reading lacks an instance that was registered."""
    for name, instances in before.items():
        present = after.get(name, ())
        if present is not instances and _missing_instances(instances, present):
            return True
    return False


def _missing_instances(known: tuple[Instance, ...], present: tuple[Instance, ...]) -> tuple[Instance, ...]:
    keys = {(each.node, each.id) for each in present}
    return tuple(each for each in known if (each.node, each.id) not in keys)
