"""The responses to ``GET /v1/verdict`` and ``GET /v1/health``. Their rules are in ``control/health/``. Pure."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

import attrs

from meshd.unknown import Unknown

OK, WARNING, ERROR = "ok", "warning", "error"
INCIDENTS, CONTROL, PROXIES, TRAFFIC, HERE = "incidents", "control plane", "proxies", "requests", "this machine"
INTERCEPTS, PROCFILE = "intercepts", "Procfile"

CACHED_QUERY: Final = "cached=1"
"""The query of a client that asks often, and accepts recent results."""

RESTART_PERIOD: Final = 15.0
"""Seconds for which a part may be missing before this is a problem. A restart takes less time."""


class Check(StrEnum):
    """The subject of a line. It is the label ``check`` of the metric ``meshd_control_check_state``."""

    CONTROL_PLANES = "control_planes"
    CA = "ca"
    SIGNER = "signer"
    STATE_DIRECTORY = "state_directory"
    SHARED_STATE = "shared_state"
    STORE = "store"
    ETCD_MEMBERS = "etcd_members"
    REGISTRIES = "registries"
    TRUST_DOMAINS = "trust_domains"
    WEBHOOKS = "webhooks"
    CONSOLE = "console"
    CONFIGURATION = "configuration"
    PROXIES = "proxies"
    NODE_CAPTURE = "node_capture"
    CONTAINERS = "containers"
    ROOTS = "roots"
    DEPENDENCIES = "dependencies"
    SERVED_CERTIFICATES = "served_certificates"
    REQUESTS = "requests"
    PROCESSES = "processes"
    ROLLOUTS = "rollouts"
    NOTIFICATIONS = "notifications"


@attrs.frozen
class Line:
    """The result of one check."""

    part: str
    """``incidents``, ``control plane``, ``proxies``, ``requests``, ``intercepts``, ``Procfile`` or ``this machine``."""
    state: str
    """``ok``, ``warning`` or ``error``."""
    text: str
    details: tuple[str, ...] = ()
    """The affected proxies, and the reason. A workload does not get the details about the control plane."""
    hint: str = attrs.field(default="", metadata={"key": "mend"})
    check: str = ""
    """A ``Check``; "" for a line that only the command has."""
    service: str = ""
    """For an incident: the host of its service, or the ID of a gateway or of a workload without a service."""
    unobserved: bool = False
    """With the state ``ok``: nothing shows a fault, but nothing shows that it works either."""
    unknown: tuple[Unknown, ...] = ()
    """Why this check could not be made. ``state`` then only decides about metrics and notifications."""
    services: tuple[str, ...] = ()
    """For a line about proxies: the first of their services, each as ``NAME.NAMESPACE``. For one about several
    incidents: all their services, each as in ``service``."""


@attrs.frozen
class FindingKey:
    """Identifies a finding of ``GET /v1/findings``, whose message may change from one request to the next."""

    code: str
    origin: str = ""
    reference: str = ""


@attrs.frozen
class HealthResponse:
    """A verdict, or the part of it that ``GET /v1/health`` has. ``at``: the control plane's time, in seconds since the epoch."""

    at: float
    lines: tuple[Line, ...] = ()
    covered: tuple[str, ...] = ()
    """The messages of the findings that have a line of their own."""
    silent: tuple[str, ...] = ()
    """For a workload: the names of the proxies with its identity that stopped without unregistering."""
    restarted: bool = False
    """Whether the control plane has just started, so that running proxies may not have connected again yet."""
    changed: bool = False
    """Whether the configuration has just changed. A proxy that polls another control plane reports this only later."""
    covered_keys: tuple[FindingKey, ...] = ()
    """The findings of ``covered``."""
    covered_services: tuple[str, ...] = ()
    """The hosts of the services for which another line says why their instances do not work."""
    configuration_errors: int = 0
    configuration_warnings: int = 0
    """In a verdict: the numbers of the findings that the line about the configuration sums up."""
