"""Decides whether an operator may intercept a service, and which proxies do not support this. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from meshd.config.kinds.registry import CORE
from meshd.config.model.intercepts import allows_intercepts
from meshd.config.yaml.document import Document
from meshd.control.api.operator.credentials import OWNER, check_role
from meshd.control.api.operator.roles import Operator, Role
from meshd.control.api.requests import Refusal
from meshd.control.health.lines import first_details
from meshd.control.registry.status import Node
from meshd.protocol.messages.intercepts import ALLOW_LABEL
from meshd.protocol.messages.proxy import CONTROL_NAMESPACE
from meshd.protocol.snapshot.formats import FIRST_FORMAT, FORMAT

OPERATORS_ANNOTATION: Final = "meshd.dev/intercept-operators"
"""Of a Namespace: the only operators who may intercept there, with any role."""


def find_namespace(documents: Iterable[Document], name: str) -> Document | None:
    """The Namespace of the control plane's own cluster or store."""
    named = (each for each in documents if each.kind == "Namespace" and each.name == name)
    return next((each for each in named if each.key.group == CORE and not each.cluster), None)


def permitted_sidecars(operator: Operator, namespace: Document | None, sidecars: Sequence[Node]) -> list[Node]:
    """The sidecars of a service whose account and labels an operator may use, the preferred one first.

    Only running proxies count, because an editor can write any account into a WorkloadEntry.

    Raises:
        Refusal: there is none.
    """
    name = sidecars[0].workload.namespace
    if name == CONTROL_NAMESPACE:
        raise Refusal(403, "intercept_denied", f"the services of {CONTROL_NAMESPACE} cannot be intercepted")
    allowing = [each for each in sidecars if _is_open(each, namespace)]
    if not allowing:
        raise Refusal(403, "intercept_off", f"intercepts are off in {name}: {_opening_hint(namespace, sidecars[0])}")
    listed = None if namespace is None else namespace.annotations.get(OPERATORS_ANNOTATION)
    if listed is None:
        check_role(operator, Role.EDITOR, f"intercept services in {name}, unless {OPERATORS_ANNOTATION} names others")
    elif operator != OWNER and operator.name not in listed.replace(",", " ").split():
        hint = f"add this name to the annotation {OPERATORS_ANNOTATION} of the Namespace"
        raise Refusal(403, "intercept_denied", f"{operator.name} may not intercept services in {name}: {hint}")
    return sorted(
        allowing,
        key=lambda node: (bool(diversion_problem(node, namespace)), node.workload.service_account, node.key.name),
    )


def _is_open(sidecar: Node, namespace: Document | None) -> bool:
    is_namespace_open = namespace is not None and allows_intercepts(namespace.labels.items())
    return is_namespace_open or allows_intercepts(sidecar.scope.labels)


def _opening_hint(namespace: Document | None, sidecar: Node) -> str:
    name, label = sidecar.workload.namespace, f'{ALLOW_LABEL}: "true"'
    if sidecar.pod is not None:
        return f"run `kubectl label namespace {name} {ALLOW_LABEL}=true`"
    if sidecar.workload.registration.ports:
        return f"add the label {label} to the service in its Compose file, and run `docker compose up --detach`"
    if namespace is not None:
        return f"add the label {label} to the Namespace in {namespace.origin}"
    resource = f"{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}, labels: {{{label}}}}}}}"
    return f"add this resource to the store: {resource}"


def diversion_problem(sidecar: Node, namespace: Document | None, *, has_paths: bool = False) -> str:
    """Why a sidecar sends marked requests to its own application; "" if it can send them to an intercept."""
    if not _is_open(sidecar, namespace):
        return (
            f'{sidecar.full_name} does not allow intercepts: add the label {ALLOW_LABEL}: "true" to it or its Namespace'
        )
    if sidecar.scope.envoy:
        return f"{sidecar.full_name} runs Envoy: start it without --envoy"
    # COMPAT(0.9.0): its sidecars know no paths.
    needed = FORMAT if has_paths else FIRST_FORMAT
    return f"{sidecar.full_name} has an older release: upgrade it" if sidecar.scope.reads < needed else ""


def leak_warnings(proxies: Iterable[Node], namespace: str) -> Iterator[str]:
    """Name the gateways, and the sidecars of a namespace, through which parts of its intercepts can leave the mesh."""
    older, envoys = [], []
    for proxy in proxies:
        is_gateway = proxy.workload.registration.kind == "gateway"
        # COMPAT(0.9.0): its proxies leave marks and cache headers as they are.
        if proxy.scope.reads < FORMAT and (is_gateway or proxy.workload.namespace == namespace):
            older.append(proxy.full_name)
        elif proxy.scope.envoy and is_gateway:
            envoys.append(proxy.full_name)
    if older:
        yield f"an older release sends marks to outside hosts, and lets caches store their responses: upgrade {_list(older)}"
    if envoys:
        yield f"Envoy ignores links, and its routes can let caches store marked responses: run {_list(envoys)} without --envoy"


def counting_warnings(proxies: Iterable[Node]) -> Iterator[str]:
    """Name the proxies that cannot tell a developer's traffic from real traffic."""
    # COMPAT(0.9.0): its proxies count the calls of a laptop, and the deadlines of marked gRPC calls.
    names = [proxy.full_name for proxy in proxies if proxy.scope.envoy or proxy.scope.reads < FORMAT]
    if names:
        yield f"Envoy and older releases count a developer's failures for incidents and ejections: {_list(names)}"


def _list(names: list[str]) -> str:
    return ", ".join(first_details(sorted(names)))
