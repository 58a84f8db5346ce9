"""What a user does about a missing part, on the platform of the control plane."""

from __future__ import annotations

from collections.abc import Iterable

from meshd.cli.clients.meshes import runs_as_service_user
from meshd.config.yaml.document import CLUSTER_PREFIX
from meshd.protocol.messages.operator import ObjectRow


def _is_cluster(rows: Iterable[ObjectRow]) -> bool:
    """Whether the store is a cluster. One that is only a registry has no routes."""
    sources = {(each.kind, each.origin.startswith(CLUSTER_PREFIX)) for each in rows}
    if ("Gateway", True) in sources:
        return True
    return ("Service", True) in sources and ("Gateway", False) not in sources


def https_hint(rows: Iterable[ObjectRow]) -> str:
    """How a site gets a certificate. ``rows``: the resources of the control plane."""
    if _is_cluster(rows):
        return (
            "write a Gateway with a certificate from cert-manager (docs/kubernetes/gateways.md#https-with-cert-manager)"
        )
    if runs_as_service_user():
        return "add MESHD_CONTROL_ACME=you@example.com to /etc/meshd/control.env, restart meshd-control, and then repeat this command"
    return "start the control plane with --acme EMAIL (in Compose: MESHD_ACME in .env), and then repeat this command"


def gateway_hint(rows: Iterable[ObjectRow]) -> str:
    """How to get a running gateway."""
    if _is_cluster(rows):
        return "see `kubectl get pods -A -l app=meshd-gateway`"
    if runs_as_service_user():
        return "start one with `sudo systemctl enable --now meshd-gateway.socket meshd-gateway.service`"
    return (
        "start `meshd gateway` without --config and --publish, which make it ignore the control plane; "
        "in Compose, `meshd check` shows why it does not run"
    )


def service_hint(rows: Iterable[ObjectRow], name: str) -> str:
    """How to get a service."""
    if _is_cluster(rows):
        return "create its Service first, or name its namespace with -n"
    if namespaces := sorted({row.namespace for row in rows if row.kind == "Service" and row.name == name}):
        return f"it exists in {', '.join(namespaces)}: add -n {namespaces[0]}"
    return f"start its sidecar first: meshd sidecar --service {name or 'NAME'} --upstream :PORT"
