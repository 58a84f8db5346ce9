"""Gateways that replace one of Istio's, and are selected by everything that selects that one. Pure.

Routes and policies name Istio's gateway by different labels. A replacement that had only one of them would serve the
routes without their protection. Services, identities and Secrets do not use this module, because a proxy declares its
own labels. Source: Istio's charts ``gateway`` and ``gateways``.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

REPLACES: Final = "meshd.dev/replaces"
"""Label of a gateway: ``NAME`` or ``NAME.NAMESPACE`` of the Deployment of Istio that it replaces, or ``none``."""
DECIDING_LABELS: Final = frozenset({"istio", "app", REPLACES})
ISTIO_NAMESPACE: Final = "istio-system"
CHART_NAMESPACE: Final = "meshd-system"
_CHART_NAMES: Final = {
    "ingressgateway": "meshd-gateway",
    "egressgateway": "meshd-egress-gateway",
    "eastwestgateway": "meshd-eastwest",
}
"""The gateways of the Helm chart, by their label ``istio``."""
REPLACED_ACCOUNTS: Final = tuple(
    (replaced, replacement)
    for role in ("ingressgateway", "egressgateway")
    for usual in (((ISTIO_NAMESPACE, f"istio-{role}-service-account"), (ISTIO_NAMESPACE, f"istio-{role}")),)
    for replaced in usual
    for replacement in ((CHART_NAMESPACE, _CHART_NAMES[role]), *usual)
)
"""The namespace and service account of a gateway of Istio, each with a default one of a replacement."""


def with_default_labels(name: str, labels: Mapping[str, str]) -> dict[str, str]:
    """The labels of a gateway. Its name is the default for ``app``, and does not decide what it replaces."""
    named = {"app": name, **labels}
    replaced = _replaced(labels)
    return {REPLACES: replaced, **named} if replaced and not _replaced(named) else named


def _replaced(labels: Mapping[str, str]) -> str:
    """The value of ``REPLACES`` or its default. A gateway with a label ``app`` of its operator replaces nothing."""
    if (value := labels.get(REPLACES)) is not None:
        return "" if value == "none" else value
    role = labels.get("istio", "")
    is_usual = role in _CHART_NAMES and labels.get("app") in {None, f"istio-{role}", _CHART_NAMES[role]}
    return f"istio-{role}" if is_usual else ""


def replaced_labels(labels: Mapping[str, str]) -> Mapping[str, str]:
    """The labels that a proxy would have in Istio's installation, without those for its version."""
    name = _replaced(labels).partition(".")[0]
    if not name:
        return labels
    return {
        "istio": name.removeprefix("istio-"),
        "release": "istio",
        "chart": "gateways",
        "heritage": "Tiller",
        "app.kubernetes.io/part-of": "istio",
        "operator.istio.io/component": "EgressGateways" if "egress" in name else "IngressGateways",
        **labels,
        **dict.fromkeys(("app", "app.kubernetes.io/name", "service.istio.io/canonical-name"), name),
    }


def selects_labels(selector: Collection[tuple[str, str]], labels: Mapping[str, str]) -> bool:
    """Whether the selector of a Gateway, a policy or a rule selects a proxy, or the gateway that it replaces."""
    if all(labels.get(key) == value for key, value in selector):
        return True
    replaced = replaced_labels(labels)
    return replaced is not labels and all(replaced.get(key) == value for key, value in selector)


def replaced_namespace(namespace: str, labels: Mapping[str, str]) -> str:
    """The namespace of the gateway that a proxy replaces, else its own."""
    name, _, named = _replaced(labels).partition(".")
    if not name or (REPLACES not in labels and labels.get("app", name) == name):
        # Istio's own gateways also run in other namespaces.
        return namespace
    if named in {"", ISTIO_NAMESPACE}:
        return ISTIO_NAMESPACE
    # A label alone must not reveal the configuration of a team.
    return named if namespace in {ISTIO_NAMESPACE, CHART_NAMESPACE} else namespace
