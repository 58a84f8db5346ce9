"""Converts the replicas, resources and scheduling of istiod or a gateway. Pure.

A component has two places for them. Istio renders its chart with the Helm values (``helm``), and then applies ``k8s``
as a patch. Source: ``operator/pkg/render/postprocess.go`` of Istio.
"""

from __future__ import annotations

from typing import Any, Final

from meshd.config.kinds.containers import Resources
from meshd.features.mixer.migration.operator.fields import Field, take_first, take_merged, without_empty
from meshd.features.mixer.migration.operator.resources import convert_resources
from meshd.features.mixer.migration.results import ConversionEffect

DEFAULT_REPLICAS: Final = 2
"""The chart's default."""
DEFAULT_MAX_REPLICAS: Final = 5
"""The default of both Istio and the chart."""


def convert_deployment(k8s: Field, helm: Field, global_values: Field, default_resources: Resources) -> dict[str, Any]:
    """The values that the chart's control plane and gateways have in common."""
    replicas = take_first(int, k8s["replicaCount"], helm["replicaCount"])
    for variable in k8s["env"].elements():
        variable.leave_out(ConversionEffect.LOST, f"the variable {variable['name'].value} is for Istio's programs")
    return without_empty(
        {
            "replicas": replicas,
            "autoscaling": _convert_autoscaling(k8s["hpaSpec"], helm, replicas),
            "resources": convert_resources(default_resources, k8s["resources"], helm["resources"]),
            "podAnnotations": _convert_annotations(k8s["podAnnotations"], helm["podAnnotations"]),
            "nodeSelector": take_merged(k8s["nodeSelector"], helm["nodeSelector"]),
            "tolerations": take_first(list, k8s["tolerations"], helm["tolerations"]),
            "affinity": _convert_affinity(helm["affinity"]) | _convert_affinity(k8s["affinity"]),
            "priorityClassName": take_first(str, k8s["priorityClassName"], global_values["priorityClassName"]),
            "podDisruptionBudget": _convert_budget(k8s["podDisruptionBudget"], global_values),
        }
    )


def _convert_autoscaling(hpa: Field, helm: Field, replicas: int | None) -> dict[str, Any]:
    enabled = helm["autoscaleEnabled"].take(bool)
    if enabled is False or replicas == 0:
        for field in (hpa, helm["autoscaleMin"], helm["autoscaleMax"], helm["cpu"]):
            field.leave_out(ConversionEffect.NOTE, "autoscaling is off, also in Istio")
        return {}
    hpa["scaleTargetRef"].leave_out(ConversionEffect.NOTE, "the chart names its own Deployment")
    minimum = take_first(int, hpa["minReplicas"], helm["autoscaleMin"])
    maximum = take_first(int, hpa["maxReplicas"], helm["autoscaleMax"])
    utilization = take_first(int, *_cpu_targets(hpa), helm["cpu"]["targetAverageUtilization"])
    if not (enabled or minimum or maximum or utilization):
        return {}
    # The chart ignores replicas if it has an autoscaler, so the number becomes the minimum.
    minimum = minimum or replicas or DEFAULT_REPLICAS
    maximum = maximum or max(minimum, DEFAULT_MAX_REPLICAS)
    autoscaling = {"enabled": True, "minReplicas": min(minimum, maximum), "maxReplicas": maximum}
    return without_empty({**autoscaling, "targetCPUUtilizationPercentage": utilization})


def _cpu_targets(hpa: Field) -> list[Field]:
    targets = []
    for metric in hpa["metrics"].elements():
        resource = metric["resource"]
        # These are the forms of autoscaling/v2 and v2beta1.
        places = (resource["target"]["averageUtilization"], resource["targetAverageUtilization"])
        if resource["name"].value == "cpu" and any(place.is_set for place in places):
            metric.take(dict)
            targets += list(places)
        else:
            metric.leave_out(ConversionEffect.LOST, "the chart scales only by CPU utilization")
    return targets


def _convert_annotations(*places: Field) -> dict[str, Any]:
    annotations = {}
    for name, value in take_merged(*places).items():
        if name.startswith(("sidecar.istio.io/", "inject.istio.io/")):
            for place in places:
                place[name].leave_out(ConversionEffect.LOST, "the chart's pods do not use sidecar injection")
        else:
            annotations[name] = value
    return annotations


def _convert_affinity(affinity: Field) -> dict[str, Any]:
    for name in ("podAffinity", "podAntiAffinity"):
        if affinity[name].is_set:
            message = "check its selectors: the label `app` of each pod is the name of its new Deployment"
            affinity[name].remark(ConversionEffect.DIFFERS, message)
    return affinity.take_fields(nodeAffinity=dict, podAffinity=dict, podAntiAffinity=dict)


def _convert_budget(budget: Field, global_values: Field) -> dict[str, Any]:
    if global_values["defaultPodDisruptionBudget"]["enabled"].take(bool) is False:
        budget.leave_out(ConversionEffect.NOTE, "disruption budgets are off, also in Istio")
        return {"enabled": False}
    budget["selector"].leave_out(ConversionEffect.NOTE, "the chart selects its own pods")
    if budget["maxUnavailable"].is_set:
        budget["minAvailable"].leave_out(ConversionEffect.NOTE, "maxUnavailable has priority, as in Istio")
        return budget.take_fields(maxUnavailable=object)
    return budget.take_fields(minAvailable=object)
