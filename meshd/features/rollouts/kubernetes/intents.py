"""What the workloads of a cluster mean for a Rollout: the builds that it should release, and its findings. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from meshd.analysis.analyzers.suppression import without_suppressed_findings
from meshd.config.kinds.fields import look_up_text
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.findings import problem_finding
from meshd.control.instances.instance import Instance
from meshd.features.rollouts.analyzers.deployments import (
    CANNOT_CREATE_PODS,
    CANNOT_HOLD,
    DEPLOYMENT,
    Controller,
    can_hold,
    controller_problems,
)
from meshd.features.rollouts.kubernetes.deployments import Deployment
from meshd.features.rollouts.kubernetes.reporter import Assessment
from meshd.features.rollouts.releases.intent import Intent
from meshd.features.rollouts.releases.status import RolloutSummary
from meshd.protocol.messages.builds import build_key

_FORBIDDEN = (
    "no update waits for its Rollout, because the control plane may not read Deployments: "
    'grant "list" and "watch" on deployments and replicasets to its service account'
)


def assess(summary: RolloutSummary, deployments: Sequence[Deployment] | None) -> Assessment:
    """``deployments``: all of the Rollout's namespace; None if the control plane may not read them."""
    document = summary.document
    controllers, intents, problems = list(_other_controllers(summary.pods)), [], []
    owners: dict[str, str] = {}
    if deployments is None:
        problems.append(CANNOT_HOLD.problem(("spec",), _FORBIDDEN))
    for deployment in deployments or ():
        if not (summary.selector and selects(summary.selector, deployment.labels)):
            continue
        owners |= dict.fromkeys(deployment.replica_sets, deployment.name)
        if deployment.name in summary.portless:
            continue
        build = build_key(deployment.labels)
        has_sidecar = all(each.pod.has_proxy_container for each in summary.pods if each.build.key == build)
        version = look_up_text(deployment.spec, "selector", "matchLabels", "version")
        controller = Controller(DEPLOYMENT, deployment.name, deployment.spec, version, has_sidecar)
        controllers.append(controller)
        is_held = can_hold(document.resource, controller)
        intent = Intent(
            deployment.name,
            build,
            deployment.replicas,
            can_hold=is_held,
            deadline=deployment.deadline,
            restart_of=deployment.restart_of,
        )
        intents.append(intent)
        if deployment.problem:
            reason = f"the Deployment {deployment.name} cannot create its pods: {deployment.problem}"
            problems.append(CANNOT_CREATE_PODS.problem(("spec",), reason))
    problems.extend(controller_problems(document.resource, controllers, is_in_place=summary.is_in_place))
    findings = (problem_finding(problem, document) for problem in problems)
    return Assessment(tuple(intents), without_suppressed_findings(findings, (document,)), owners)


def _other_controllers(pods: Sequence[Instance]) -> Iterator[Controller]:
    """The labels of pods show their StatefulSets and DaemonSets, so these need no watch."""
    by_name = {each.build.owner: each.pod for each in pods if "controller-revision-hash" in each.pod.labels}
    for name, pod in sorted(by_name.items()):
        kind = "StatefulSet" if "statefulset.kubernetes.io/pod-name" in pod.labels else "DaemonSet"
        yield Controller(kind, name, version=pod.labels.get("version", ""))
