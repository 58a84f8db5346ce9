"""Istio's finding codes that meshd never reports. Users can still suppress them and look them up. Pure."""

from __future__ import annotations

from typing import Final

from meshd.config.kinds.problems import Level
from meshd.config.model.codes import Code

_CLUSTER_REASON: Final = "It concerns an installation in a cluster, and files do not describe that."
_RELEASES_REASON: Final = "It compares releases of Istio's control plane."

UNUSED_CODES: Final = (
    Code(
        "IST0001",
        "InternalError",
        Level.ERROR,
        "The analysis itself failed.",
        "Report the failure together with the configuration.",
        unused_reason="An internal error ends the command instead.",
    ),
    Code(
        "IST0141",
        "InsufficientPermissions",
        Level.ERROR,
        "The user who installs Istio lacks a permission.",
        unused_reason=_CLUSTER_REASON,
    ),
    Code(
        "IST0142",
        "UnsupportedKubernetesVersion",
        Level.ERROR,
        "The Kubernetes release of the cluster is too old.",
        unused_reason=_CLUSTER_REASON,
    ),
    Code(
        "IST0143",
        "LocalhostListener",
        Level.ERROR,
        "An application listens only on localhost, although a Service exposes its port.",
        "Let the application listen on all addresses.",
        unused_reason="Files do not show on which addresses a process listens.",
    ),
    Code(
        "IST0168",
        "UnknownUpgradeCompatibility",
        Level.WARNING,
        "A setting changed between releases.",
        unused_reason=_RELEASES_REASON,
    ),
    Code(
        "IST0169",
        "UpdateIncompatibility",
        Level.WARNING,
        "The value of a setting differs from an earlier release.",
        unused_reason=_RELEASES_REASON,
    ),
    # It stays known, because --suppress refuses an unknown code.
    Code(
        "MD0055",
        "PathSlipsThrough",
        Level.WARNING,
        "Requests can reach a denied path by writing it differently.",
        unused_reason="A denied path includes its equivalent URLs.",
    ),
)
