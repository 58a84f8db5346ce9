"""What ``relay.py`` reports. The command may be of another release, so new fields need defaults. Pure values."""

from __future__ import annotations

import attrs

from meshd.protocol.messages.builds import build_key, creation_time
from meshd.protocol.messages.problems import ApplicationFault
from meshd.protocol.messages.proxy import RegisteredWorkload
from meshd.protocol.messages.rollouts import RolloutRow
from meshd.unknown import Unknown


@attrs.frozen(kw_only=True)
class Sidecar:
    """One registered proxy."""

    node: str
    service: str
    label: str = ""
    """The value of its label ``version``."""
    build: str = ""
    created: int = 0
    """When its application's container was created; 0 if the registration names no build."""
    is_ready: bool = False
    has_listened: bool = True
    """False for a worker, and for a server that is still starting."""

    @classmethod
    def of(cls, workload: RegisteredWorkload) -> Sidecar:
        registration = workload.registration
        labels = dict(registration.labels)
        label, build = build_key(labels)
        return cls(
            node=workload.node,
            service=registration.service,
            label=label,
            build=build,
            created=creation_time(labels),
            is_ready=bool(registration.ports) and registration.healthy and not registration.problem,
            has_listened=bool(registration.ports) and registration.fault is not ApplicationFault.NEVER_LISTENED,
        )


@attrs.frozen(kw_only=True)
class PublishedSite:
    """A site of ``meshd publish``. Those of labels are known from the containers."""

    destination: str
    """The full host of its service."""
    location: str
    """``HOST[/PATH]``; "" if a password would stop a probe at the gateway."""
    direct_probe: str
    """Its start page at the service, as ``:PORT/PATH``."""


@attrs.frozen(kw_only=True)
class MeshState:
    """The Rollouts and proxies of a namespace, or why they are unknown."""

    rollouts: tuple[RolloutRow, ...] = ()
    other_rollouts: tuple[RolloutRow, ...] = ()
    """Those of the other namespaces."""
    sidecars: tuple[Sidecar, ...] = ()
    sites: tuple[PublishedSite, ...] = ()
    """Only while a Rollout of the namespace needs probes."""
    problem: str = ""
    is_rejected: bool = False
    """Whether the request does not fit the state of the Rollout."""
    unknown: tuple[Unknown, ...] = ()
    """Why the request may or may not have had its effect."""
    login: str = ""
    """The control plane's URL, if the relay has used a login."""
