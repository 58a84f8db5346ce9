"""The requests of operators to evaluate the recorded calls. Pure values."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.protocol.messages.operator import SentText
from meshd.unknown import Unknown

POLICIES: Final = "policies"
"""With methods and paths, except in ``meshd up``."""
POLICIES_WITH_PATHS: Final = "policies with paths"
POLICIES_WITHOUT_PATHS: Final = "policies without paths"


@attrs.frozen
class TrafficRequest:
    """``POST /v1/traffic``: the effect of new resources on the recorded calls; without resources, a proposal for the calls."""

    seconds: int = 0
    """Only the calls of this time; 0 for all."""
    files: tuple[SentText, ...] = ()
    """The new resources."""
    namespace: str = "default"
    """The namespace of resources that do not name one."""
    service: str = ""
    """The service or namespace of the proposal; "" for all."""
    proposal: str = POLICIES
    """What to propose, if there are no resources: a form of policies, ``sidecars``, ``timeouts`` or ``outlier-detection``."""
    time_limit: float = 0.0
    """Seconds for a quick comparison. Its ``text`` has only the calls that would fail, and it has no ``data``."""


@attrs.frozen
class TrafficResponse:
    """The result."""

    text: str = ""
    """For people; for a proposal, the policies as YAML."""
    data: str = ""
    """The same as JSON; "" for a proposal."""
    failing: int = 0
    """The number of calls that succeed now and would fail."""
    silent: tuple[str, ...] = ()
    """The services with proxies that do not report their calls. The record has no complete data about them, so there is no
    policy for them."""
    left_out: int = 0
    """The number of kinds that were not evaluated because the time was over or the record was full."""
    outside: int = 0
    """The number of calls to services without workloads in the mesh, which need no policy."""
    notes: tuple[str, ...] = ()
    """What the result leaves out, and where a proposal differs from the recorded calls."""
    unknown: tuple[Unknown, ...] = ()
    """Why more calls than ``failing`` may fail. For a proposal: why it may refuse calls that succeed now."""
