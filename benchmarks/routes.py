"""Requests to 100 services with 10 routes each, through one gateway."""

from __future__ import annotations

from functools import partial

from benchmarks.figures import Figure, Goal, ratio, table
from benchmarks.lab import Lab
from benchmarks.load import wrk
from benchmarks.targets import backend, program, variant

SERVICES = 100
ROUTES = 10
OVER_ENVOY = Goal(0.9, 1.1)


def cost(lab: Lab) -> list[Figure]:
    """Requests per CPU second, over Envoy's."""
    port = backend(lab)
    changes = {"meshd": partial(_add_to_meshd, port), "envoy": partial(_add_to_envoy, port)}
    doors = {
        name: variant(lab, name, name, port, change=change).door
        for name, change in changes.items()
        if lab.terms.wants(name) and (name == "meshd" or program(name))
    }
    samples = lab.interleaved(doors, partial(wrk, connections=16, seconds=lab.terms.seconds, script="routes.lua"))
    what = f"{SERVICES} services with {SERVICES * ROUTES:,} routes"
    lab.say(table(f"{what}, HTTP/1.1, 16 connections", samples))
    share = ratio(samples, "meshd", "envoy")
    return [] if share is None else [Figure(what, share, "of envoy's", OVER_ENVOY)]


def _add_to_meshd(port: int, text: str) -> str:
    documents = [text]
    for service in range(SERVICES):
        host = f"s{service}.example"
        routes = "".join(
            f"  - match: [{{uri: {{prefix: /api/{route}/}}}}]\n"
            f"    route: [{{destination: {{host: {host}, port: {{number: 80}}}}}}]\n"
            for route in range(ROUTES)
        )
        documents.append(
            "apiVersion: networking.istio.io/v1\nkind: VirtualService\n"
            f"metadata: {{name: s{service}}}\nspec:\n  hosts: [{host}]\n  gateways: [bench]\n  http:\n{routes}"
        )
        documents.append(
            "apiVersion: networking.istio.io/v1\nkind: ServiceEntry\n"
            f"metadata: {{name: s{service}}}\nspec:\n  hosts: [{host}]\n  location: MESH_EXTERNAL\n"
            f"  resolution: STATIC\n  ports: [{{number: 80, name: http, protocol: HTTP, targetPort: {port}}}]\n"
            "  endpoints: [{address: 127.0.0.1}]\n"
        )
    return "---\n".join(documents)


def _add_to_envoy(port: int, text: str) -> str:
    hosts, clusters = [], []
    for service in range(SERVICES):
        name = f"s{service}"
        routes = ", ".join(
            f"{{match: {{prefix: /api/{route}/}}, route: {{cluster: {name}, timeout: 0s}}}}" for route in range(ROUTES)
        )
        hosts.append(f"            - {{name: {name}, domains: [{name}.example], routes: [{routes}]}}\n")
        address = f"{{socket_address: {{address: 127.0.0.1, port_value: {port}}}}}"
        clusters.append(
            f"  - name: {name}\n    type: STATIC\n    lb_policy: LEAST_REQUEST\n    connect_timeout: 10s\n"
            f"    load_assignment: {{cluster_name: {name}, endpoints: [{{lb_endpoints: [{{endpoint: "
            f"{{address: {address}}}}}]}}]}}\n"
        )
    text = text.replace("            virtual_hosts:\n", f"            virtual_hosts:\n{''.join(hosts)}")
    return text.replace("  clusters:\n", f"  clusters:\n{''.join(clusters)}")
