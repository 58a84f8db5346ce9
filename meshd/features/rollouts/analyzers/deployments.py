"""Whether a Rollout can hold the update of a workload in Kubernetes until its verdict. Pure.

Source of the defaults and the rounding: Kubernetes' ``RollingUpdateDeployment``.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterator, Sequence
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import look_up
from meshd.config.kinds.problems import Level, Problem
from meshd.config.model.codes import Code
from meshd.features.rollouts.kinds import Rollout

REMOVES_OLD_PODS: Final = Code(
    "MD0218",
    "DeploymentEndsRelease",
    Level.ERROR,
    "A Deployment removes its old pods without waiting for the verdict of its Rollout, because of its strategy or a long `minReadySeconds`.",
    "Remove `minReadySeconds`, and use the default strategy. The Rollout then holds the update by itself.",
)
CANNOT_HOLD: Final = Code(
    "MD0295",
    "RolloutCannotHold",
    Level.ERROR,
    "A Rollout cannot stop the update to a bad version: the pods have no sidecar or no Deployment, or the control plane may not read Deployments.",
    "Run the service as a Deployment with sidecars, and use the ClusterRole of the current chart.",
)
CANNOT_CREATE_PODS: Final = Code(
    "MD0296",
    "ReleaseWithoutPods",
    Level.WARNING,
    "Kubernetes cannot create the pods of the desired version, for example because a quota is full.",
    "Remove the cause that the message names. The release then continues.",
)
DEPLOYMENT: Final = "Deployment"
MIN_TIMER: Final = 60
"""Seconds. A shorter ``minReadySeconds`` usually waits for a load balancer, and delays an update only a little."""
DEFAULT_SHARE: Final = "25%"
UNKNOWN_REPLICAS: Final = 100
"""A file without ``replicas`` usually has an autoscaler."""


@attrs.frozen
class Controller:
    """A Deployment, StatefulSet or DaemonSet with pods of a service."""

    kind: str
    name: str
    spec: Any = None
    """That of a Deployment, as frozen data."""
    version: str = ""
    """The label ``version`` by which it selects its pods."""
    has_sidecar: bool = True


def can_hold(rollout: Rollout, deployment: Controller) -> bool:
    """Whether the new pods of a Deployment should stay unready until their promotion."""
    if not (deployment.has_sidecar and _keeps_an_old_pod(deployment.spec)):
        return False
    # The timer would begin only after the promotion, and both times together would exceed the timeout of a pipeline.
    return rollout.manualStart or not _has_timer(rollout, deployment.spec)


def controller_problems(
    rollout: Rollout, controllers: Sequence[Controller], *, is_in_place: bool = False
) -> Iterator[Problem]:
    """Yield the problems of a Rollout. ``is_in_place``: whether a controller is known to have had several versions."""
    versions = {controller.version for controller in controllers}
    is_named_by_version = any(each.version and each.name.endswith(each.version) for each in controllers)
    if len(versions) > 1 or (is_named_by_version and not is_in_place):
        # Each version has its own controller, so there is no update to hold.
        return
    for controller in controllers:
        subject = f"the {controller.kind} {controller.name}"
        if controller.kind != DEPLOYMENT:
            reason = f"an update of {subject} is neither paused nor rolled back, even if all its calls fail"
            yield CANNOT_HOLD.problem(("spec",), f"{reason}: use a Deployment, or remove the Rollout")
        elif not controller.has_sidecar:
            reason = f"the pods of {subject} have no sidecar, so its update completes even if the new version fails"
            yield CANNOT_HOLD.problem(("spec",), f"{reason}: enable sidecar injection, and restart it")
        elif not _keeps_an_old_pod(controller.spec):
            reason = f"{subject} removes all old pods before a new one is ready, so no version is evaluated"
            yield REMOVES_OLD_PODS.problem(("spec",), f"{reason}: use `RollingUpdate` with `maxUnavailable: 0`")
        elif not can_hold(rollout, controller):
            reason = f"{subject} waits for `minReadySeconds`, so a second update can delete the pods that serve"
            hint = "remove `minReadySeconds`, and the Rollout holds each update until its verdict"
            yield REMOVES_OLD_PODS.problem(("spec",), f"{reason}: {hint}")


def _has_timer(rollout: Rollout, spec: Any) -> bool:
    duration = len(rollout.percentages) * rollout.stepDuration + rollout.confirmation_time
    return _number(spec, "minReadySeconds", 0) >= max(duration, MIN_TIMER)


def _keeps_an_old_pod(spec: Any) -> bool:
    if look_up(spec, "strategy", "type") == "Recreate":
        return False
    replicas = _number(spec, "replicas", 0) or UNKNOWN_REPLICAS
    unavailable = math.floor(_pods(spec, "maxUnavailable", replicas))
    if not _pods(spec, "maxSurge", replicas):
        unavailable = max(unavailable, 1)
    return unavailable < replicas


def _pods(spec: Any, field: str, replicas: int) -> float:
    value = look_up(spec, "strategy", "rollingUpdate", field)
    if isinstance(value, int):
        return value
    share = value if isinstance(value, str) and re.fullmatch(r"[0-9]{1,9}%", value) else DEFAULT_SHARE
    return replicas * int(share.removesuffix("%")) / 100


def _number(spec: Any, field: str, default: int) -> int:
    value = look_up(spec, field)
    return value if isinstance(value, int) and 0 <= value < 2**31 else default
