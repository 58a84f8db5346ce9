"""The objects that all Gateways of a cluster need, and the objects that none of them needs any more. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.config.kinds.gateway_api.gateway import Listener
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME
from meshd.config.model.gateway_api.infrastructure import CLASS_DEFAULTS, CLASS_DEFAULTS_NAMESPACE, is_deployed
from meshd.config.model.gateway_api.listeners import is_substitute, merge_listener_sets, wants_shared_gateway
from meshd.config.model.gateway_api.own_proxies import BAD_PARAMETERS, DeploymentFault, GatewayName
from meshd.config.model.gateway_api.status.conditions import OWN_CONTROLLER, condition_in_status, decided_own_proxies
from meshd.config.yaml.document import Document
from meshd.control.kubernetes.gateways.objects import GatewayObject, ObjectKey, ObjectKind, gateway_objects
from meshd.control.kubernetes.injection.pod import MAX_LABEL_LENGTH, Sidecar
from meshd.control.kubernetes.injection.users import ProxyUser
from meshd.errors import ConfigError
from meshd.grouping import grouped

REVISION: Final = "istio.io/rev"
"""Label of a Gateway: the revision of the control plane that starts its proxies. Without it, every control plane may."""
REPLICAS: Final = "meshd.dev/replicas"
"""Annotation of a Deployment: the number of replicas that a patch has set last."""
USED_KINDS: Final = frozenset({"GatewayClass", "Gateway", "ListenerSet", "ConfigMap", "Namespace"})


@attrs.frozen
class GatewayPlan:
    """A Gateway with the objects that it needs, or with the reason why they are unknown."""

    name: GatewayName
    generation: int
    created: str = ""
    """Distinguishes the Gateway from a deleted one with the same name."""
    objects: tuple[GatewayObject, ...] = ()
    fault: DeploymentFault | None = None


@attrs.frozen
class DeploymentPlan:
    """The plan for a cluster."""

    gateways: tuple[GatewayPlan, ...] = ()
    """Gateways with their own proxies."""
    served: frozenset[GatewayName] = frozenset()
    """The Gateways whose present version is served, by these or by another controller's proxies. Objects for their earlier
    versions are not needed."""


def used_documents(documents: Iterable[Document]) -> tuple[Document, ...]:
    """The resources on which the plan depends. Most changes in a cluster affect only other resources."""
    return tuple(each for each in documents if each.kind in USED_KINDS and not is_substitute(each))


def deployment_plan(documents: Iterable[Document], sidecar: Sidecar) -> DeploymentPlan:
    """Return the plan.

    Args:
        documents: All resources.
        sidecar: The settings of all proxies of the mesh.
    """
    kinds = grouped((document.kind, document) for document in used_documents(documents))
    classes = {each.name: each for each in kinds.get("GatewayClass", ())}
    maps = {(each.namespace, each.name): each for each in kinds.get("ConfigMap", ())}
    namespaces = {each.name: each.labels for each in kinds.get("Namespace", ())}
    annotations = {each.name: each.annotations for each in kinds.get("Namespace", ())}
    sets = sorted(kinds.get("ListenerSet", ()), key=lambda each: each.age_key)
    plans: list[GatewayPlan] = []
    served: set[GatewayName] = set()
    for gateway in kinds.get("Gateway", ()):
        # Istio has a kind with the same name.
        owner = classes.get(getattr(gateway.resource, "gatewayClassName", ""))
        is_ours = gateway.labels.get(REVISION, sidecar.revision) == sidecar.revision
        if owner is None or not is_deployed(gateway) or not is_ours:
            continue
        has_other_proxies = owner.resource.controllerName != OWN_CONTROLLER or wants_shared_gateway(gateway)
        if not has_other_proxies and not decided_own_proxies(gateway):
            continue
        if _is_programmed(gateway):
            served.add((gateway.namespace, gateway.name))
        if not has_other_proxies:
            accepted = merge_listener_sets(gateway, sets, namespaces).accepted
            listeners = [holder.resource.listeners[index] for holder, index in accepted]
            user = ProxyUser.of_namespace(annotations.get(gateway.namespace, {}))
            plans.append(_plan_gateway(gateway, listeners, owner, maps, attrs.evolve(sidecar, user=user)))
    return DeploymentPlan(tuple(plans), frozenset(served))


def _is_programmed(gateway: Document) -> bool:
    condition = condition_in_status(gateway, "Programmed")
    return condition.get("status") == "True" and condition.get("observedGeneration") == gateway.generation


def _plan_gateway(
    gateway: Document,
    listeners: list[Listener],
    owner: Document,
    maps: Mapping[GatewayName, Document],
    sidecar: Sidecar,
) -> GatewayPlan:
    plan = GatewayPlan((gateway.namespace, gateway.name), gateway.generation, gateway.creation_timestamp)
    if len(gateway.name) > MAX_LABEL_LENGTH:
        message = f"its name has more than {MAX_LABEL_LENGTH} characters, and cannot become a label of its proxies"
        return attrs.evolve(plan, fault=DeploymentFault("Invalid", message))
    try:
        parameters = tuple(_parameters(gateway, owner, maps))
        return attrs.evolve(plan, objects=gateway_objects(gateway, listeners, parameters, sidecar))
    except ConfigError as error:
        return attrs.evolve(plan, fault=DeploymentFault(BAD_PARAMETERS, error.message))


def _parameters(gateway: Document, owner: Document, maps: Mapping[GatewayName, Document]) -> Iterator[Document]:
    """The ConfigMaps of the class and of the Gateway. Of several with the defaults of a class, Istio uses the oldest."""
    defaults = [
        each
        for each in maps.values()
        if (each.namespace, each.labels.get(CLASS_DEFAULTS)) == (CLASS_DEFAULTS_NAMESPACE, owner.name)
    ]
    if defaults:
        yield min(defaults, key=lambda each: each.age_key)
    infrastructure = gateway.resource.infrastructure
    gateway_reference = infrastructure.parametersRef if infrastructure is not None else None
    for reference, namespace in (
        (owner.resource.parametersRef, getattr(owner.resource.parametersRef, "namespace", None) or ""),
        (gateway_reference, gateway.namespace),
    ):
        if reference is None:
            continue
        config_map = maps.get((namespace, reference.name))
        if (reference.group, reference.kind) != ("", "ConfigMap") or config_map is None:
            raise ConfigError(
                f"the parametersRef must name an existing ConfigMap with parameters, not the {reference.kind} "
                f"{namespace}/{reference.name}"
            )
        yield config_map


@attrs.frozen
class ExistingObject:
    """An object in the cluster that a control plane has created for a Gateway."""

    kind: ObjectKind
    value: Mapping[str, Any]

    @property
    def key(self) -> ObjectKey:
        """The identity of the object."""
        metadata = self.value["metadata"]
        return self.kind.kind, str(metadata.get("namespace") or ""), str(metadata["name"])

    @property
    def gateway(self) -> GatewayName:
        """The Gateway to which it belongs."""
        metadata = self.value["metadata"]
        return str(metadata.get("namespace") or ""), str((metadata.get("labels") or {}).get(GATEWAY_NAME) or "")


def unneeded_objects(plan: DeploymentPlan, existing: Iterable[ExistingObject]) -> Iterator[ExistingObject]:
    """The objects of an earlier class, name or parameter of a Gateway that exists and is served.

    Kubernetes deletes the objects of a deleted Gateway.
    """
    invalid = {each.name for each in plan.gateways if each.fault is not None}
    needed = {each.key for gateway in plan.gateways for each in gateway.objects}
    for each in existing:
        if each.key not in needed and each.gateway in plan.served - invalid:
            yield each


def with_scaling(wanted: Mapping[str, Any], existing: Mapping[str, Any]) -> dict[str, Any]:
    """The Deployment to apply. The replicas of a patch are set once: after that, operators and autoscalers decide.

    Args:
        wanted: The planned Deployment.
        existing: The Deployment in the cluster; empty if there is none.
    """
    spec, metadata = dict(wanted.get("spec") or {}), wanted["metadata"]
    last = ((existing.get("metadata") or {}).get("annotations") or {}).get(REPLICAS)
    present = (existing.get("spec") or {}).get("replicas")
    requested = spec.pop("replicas", None)
    annotations = dict(metadata.get("annotations") or {})
    if requested is not None:
        annotations[REPLICAS] = str(requested)
    elif last is not None and last == str(present):
        annotations[REPLICAS] = last
    if requested is not None and str(requested) != last:
        spec["replicas"] = requested
    elif last is not None and last == str(present):
        # Nobody else owns the field yet, so without it the server would return to one replica.
        spec["replicas"] = present
    return {**wanted, "metadata": {**metadata, **({"annotations": annotations} if annotations else {})}, "spec": spec}


def common_fields(wanted: Any, existing: Any) -> Any:
    """The fields of an object in the cluster that the wanted object also has.

    The cluster adds fields, and changes the format of some values: ``cpu: 2`` becomes ``cpu: "2"``.
    """
    if isinstance(wanted, Mapping) and isinstance(existing, Mapping):
        return {name: common_fields(each, existing.get(name)) for name, each in wanted.items()}
    if isinstance(wanted, list | tuple) and isinstance(existing, list) and len(wanted) == len(existing):
        return [common_fields(*pair) for pair in zip(wanted, existing, strict=True)]
    return existing
