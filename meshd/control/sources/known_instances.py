"""Decides which instances of Consul or Nomad were deregistered, and which ones the registry has lost. Pure.

Both look the same in a response. But servers that have lost data have a lower index, or another identity.
Consul's index can also fall without a loss: see "Implementation Details" in its documentation of blocking queries.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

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
        return not self.has_other_identity(before) and self.index >= before.index

    def has_other_identity(self, before: RegistryVersion) -> bool:
        """Whether these servers are known to be another cluster."""
        return bool(self.ids and before.ids) and set(self.ids).isdisjoint(before.ids)


@attrs.frozen
class LostService:
    """The instances of a service that have not registered again since the loss."""

    instances: tuple[Instance, ...]
    returned_at: float | None = None
    """When its grace period began, on the monotonic clock of this process."""
    is_uncertain: bool = False
    """Whether they may have been deregistered. The grace period then begins before the service returns."""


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
        lost = {name: attrs.evolve(service, returned_at=None) for name, service in self.lost.items()}
        return attrs.evolve(self, lost=lost)

    def at_version(self, version: RegistryVersion) -> KnownInstances:
        """Return what is known before the services of this version are read."""
        if version.follows(self.version):
            return attrs.evolve(self, version=RegistryVersion(version.index, version.ids or self.version.ids))
        lost = {name: LostService(instances) for name, instances in self.in_force.items()}
        return KnownInstances(version, {}, lost)

    def after_index_fall(self, version: RegistryVersion, names: Collection[str]) -> KnownInstances:
        """Adopt a lower index if it is the only sign of a loss. ``names``: the services that may exist now."""
        if version.index >= self.version.index or version.has_other_identity(self.version):
            return self
        if len(self.registered) > 1 and self.registered.keys().isdisjoint(names):
            # Servers with fixed node IDs keep their identity when they are wiped.
            return self
        lost = {}
        for name, instances in self.in_force.items():
            earlier = self.lost.get(name, LostService((), is_uncertain=True))
            lost[name] = attrs.evolve(earlier, instances=instances)
        return KnownInstances(attrs.evolve(self.version, index=version.index), self.registered, lost)

    def with_services(self, registered: Services, now: float, grace_period: float) -> KnownInstances:
        """Return what is known after a reading.

        A lost service stays until it returns. Its other instances then have ``grace_period`` seconds to follow.
        """
        still_lost = {}
        for name, lost in self.lost.items():
            returned_at = lost.returned_at
            if returned_at is None and (name in registered or lost.is_uncertain):
                returned_at = now
            if returned_at is not None and now - returned_at >= grace_period:
                continue
            if missing := _missing_instances(lost.instances, registered.get(name, ())):
                still_lost[name] = LostService(missing, returned_at, lost.is_uncertain)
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
