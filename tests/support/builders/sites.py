"""A store in which `meshd publish` plans its changes."""

from __future__ import annotations

import json
from collections.abc import Collection
from typing import Any

from meshd.analysis.sites.listing import site_rows
from meshd.cli.publish.plan import Plan, Planner, SiteOptions
from meshd.cli.publish.ports import parse_site_url
from meshd.config.documents.passwords import SitePassword
from meshd.config.documents.publish import Destination, resources_text
from meshd.config.documents.starter import starter_files
from meshd.config.yaml.parser import read_values
from meshd.protocol.messages.operator import ObjectRow
from meshd.protocol.messages.proxy import GatewayNode, NodesResponse, NodeStatus

USERS = ("admin:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=",)
ISTIO = "networking.istio.io/v1"


def row_of(resource: dict) -> ObjectRow:
    names = resource["metadata"]
    return ObjectRow(
        resource["kind"], resource["apiVersion"], names["namespace"], names["name"], "", value=json.dumps(resource)
    )


class Store:
    """The resources after each plan."""

    def __init__(
        self, *, has_acme: bool = True, has_starter: bool = False, listen_ports: dict[int, int] | None = None
    ) -> None:
        self.resources: dict[tuple[str, str], dict] = {}
        self.stores_certificates = False
        self.has_acme, self.listen_ports = has_acme, listen_ports or {}
        for resource in read_values(starter_files()["config/app.yaml"]) if has_starter else ():
            self.add(resource["kind"], resource["spec"], resource["apiVersion"], resource["metadata"]["name"])

    def add(self, kind: str, spec: dict, api: str = ISTIO, name: str = "own") -> None:
        metadata = {"name": name, "namespace": "default"}
        self.resources[kind, name] = {"apiVersion": api, "kind": kind, "metadata": metadata, "spec": spec}

    def planner(self, *, force: bool = False) -> Planner:
        return Planner(
            [row_of(each) for each in self.resources.values()],
            self.has_acme,
            force,
            listen_ports=self.listen_ports,
            stores_certificates=self.stores_certificates,
        )

    def publish(
        self, service: str, site: str, *paths: str, force: bool = False, users: Any = USERS, **options: Any
    ) -> Plan:
        password = SitePassword(users, paths) if paths else None
        name, _, number = service.partition(":")
        destination = Destination(f"{name}.default.svc.cluster.local", int(number or 80))
        parsed, port = parse_site_url(site)
        planner = self.planner(force=force)
        plan = planner.publish(parsed, destination, password, SiteOptions(port, **options))
        return self._apply(planner.check_protection(plan))

    def unpublish(self, site: str, *, force: bool = False) -> Plan:
        planner = self.planner(force=force)
        return self._apply(planner.check_protection(planner.unpublish(parse_site_url(site)[0])))

    def _apply(self, plan: Plan) -> Plan:
        self.resources |= {(each["kind"], each["metadata"]["name"]): each for each in plan.writes}
        for each in plan.deletions:
            del self.resources[each.kind.partition(".")[0], each.name]
        return plan

    def listed(self, local_hosts: Collection[str] = ()) -> list[dict[str, Any]]:
        return site_rows(self.planner().stored, self.listen_ports, local_hosts)

    def text(self) -> str:
        return resources_text(self.resources.values())

    def specs(self, kind: str) -> list[dict]:
        return [each["spec"] for each in self.resources.values() if each["kind"] == kind]


def with_gateway(*reasons: str) -> NodesResponse:
    """A mesh with one ingress gateway, or with one for each of these problems."""
    names = [(f"gateway-{number}", "istio-system", "gateway") for number in range(len(reasons) or 1)]
    nodes = (
        NodeStatus(*name, "gateway", "", "", "SYNCED", "1", "1", reason, 1.0, 0.0, healthy=True, release="")
        for name, reason in zip(names, reasons or [""], strict=True)
    )
    return NodesResponse(tuple(nodes), gateways=tuple(GatewayNode(*name, ("istio=ingressgateway",)) for name in names))
