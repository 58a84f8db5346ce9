"""The settings with which a Deployment keeps its old pods until its Rollout has a verdict. Pure.

Source of the defaults and the rounding: Kubernetes' ``RollingUpdateDeployment``.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from meshd.config.extensions.rollout import Rollout
from meshd.config.kinds.fields import look_up, look_up_text
from meshd.config.kinds.problems import Level, Problem
from meshd.config.model.codes import Code

REMOVES_OLD_PODS: Final = Code(
    "MD0218",
    "DeploymentEndsRelease",
    Level.WARNING,
    "A Deployment replaces its old pods before its Rollout has judged the new ones, so a bad version cannot be rolled back.",
    "Set `maxSurge: 100%`, `maxUnavailable: 0`, and a `minReadySeconds` above the duration of a release.",
)
UNREADY_DELAY: Final = 10
"""Seconds from a verdict until the failed pods are unready."""
SUGGESTED_MARGIN: Final = 60
"""Seconds for steps that wait for reports, and for the start of pods."""
DEFAULT_SHARE: Final = "25%"
DEFAULT_PROGRESS_DEADLINE: Final = 600
UNKNOWN_REPLICAS: Final = 100
"""A file without ``replicas`` usually has an autoscaler, so its settings must fit any number."""


def deployment_problems(rollout: Rollout, specs: Mapping[str, Any], *, is_in_place: bool = False) -> Iterator[Problem]:
    """Yield the problems of a Rollout.

    Args:
        rollout: The Rollout.
        specs: Those of its service's Deployments by name, as frozen data.
        is_in_place: Whether one of them is known to have had several versions.
    """
    labels = {name: look_up_text(each, "selector", "matchLabels", "version") for name, each in specs.items()}
    is_named_by_version = any(label and name.endswith(label) for name, label in labels.items())
    if len(set(labels.values())) > 1 or (is_named_by_version and not is_in_place):
        # Each version has its own Deployment.
        return
    duration = math.ceil(len(rollout.percentages) * rollout.stepDuration + rollout.confirmation_time)
    for name, spec in sorted(specs.items()):
        min_ready = _number(spec, "minReadySeconds", 0)
        if min_ready < duration + UNREADY_DELAY:
            min_ready = duration + SUGGESTED_MARGIN
        elif _keeps_old_pods(spec):
            continue
        settings = "`strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 100%, maxUnavailable: 0}}`"
        if _number(spec, "progressDeadlineSeconds", DEFAULT_PROGRESS_DEADLINE) < min_ready + SUGGESTED_MARGIN:
            settings += f", `progressDeadlineSeconds: {min_ready + SUGGESTED_MARGIN}`"
        reason = f"the Deployment {name} does not run both versions in full for the {duration} s of a release"
        hint = (
            f"give it {settings} and `minReadySeconds: {min_ready}`, and give Helm or Flux a longer timeout than that"
        )
        yield REMOVES_OLD_PODS.problem(("spec",), f"{reason}: {hint}")


def _keeps_old_pods(spec: Any) -> bool:
    if look_up(spec, "strategy", "type") == "Recreate":
        return False
    replicas = _number(spec, "replicas", UNKNOWN_REPLICAS)
    surge = math.ceil(_pods(spec, "maxSurge", replicas))
    return surge >= replicas and _pods(spec, "maxUnavailable", replicas) < 1


def _pods(spec: Any, field: str, replicas: int) -> float:
    value = look_up(spec, "strategy", "rollingUpdate", field)
    if isinstance(value, int):
        return value
    share = value if isinstance(value, str) and re.fullmatch(r"[0-9]{1,9}%", value) else DEFAULT_SHARE
    return replicas * int(share.removesuffix("%")) / 100


def _number(spec: Any, field: str, default: int) -> int:
    value = look_up(spec, field)
    return value if isinstance(value, int) and 0 <= value < 2**31 else default
