"""The list of the kinds of ``meshd.dev``, and the lists of all kinds that follow from it. Pure.

A new kind needs a module in this package and a line in ``MESHD_KINDS``.
"""

from __future__ import annotations

from typing import Final

from meshd.config.extensions import (
    access_list,
    adapter,
    egress_policy,
    header_policy,
    password,
    quota,
    rate_limit,
    workload_identity,
)
from meshd.config.kinds.registry import ISTIO_KINDS, KUBERNETES_KINDS, MESHD, Kind
from meshd.features import load_parts

MESHD_KINDS: Final = (
    rate_limit.EXTENSION,
    adapter.EXTENSION,
    access_list.EXTENSION,
    password.EXTENSION,
    header_policy.EXTENSION,
    quota.EXTENSION,
    egress_policy.EXTENSION,
    workload_identity.EXTENSION,
)

POLICY_KINDS: Final = tuple(each for each in MESHD_KINDS if each.compile is not None)
"""The kinds that select workloads and become filters."""
ACCESS_KINDS: Final = tuple((MESHD, each.name) for each in MESHD_KINDS if each.protects)
"""The kinds that decide about access, by group and name."""

_FEATURE_KINDS: Final[tuple[Kind, ...]] = tuple(kind for kinds in load_parts("kinds") for kind in kinds)

KINDS: Final = (
    *ISTIO_KINDS,
    *(kind for kind in _FEATURE_KINDS if kind.group != MESHD),
    *(Kind(MESHD, ("v1",), each.name, each.resource) for each in MESHD_KINDS),
    *(kind for kind in _FEATURE_KINDS if kind.group == MESHD),
    *KUBERNETES_KINDS,
)
"""All kinds that become typed resources."""
