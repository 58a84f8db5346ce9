"""A case, the rules by which it passes, and the resources that many cases have."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import attrs
import pytest

from tests.interop.modes.calls import Call, Observations, Outbound, Request
from tests.interop.modes.servers import OUTSIDE
from tests.support.builders.resources import gateway, resource
from tests.support.fakes.backends import Behaviour

SITE = "https://shop.example.com"
TO_SHOP = "route: [{destination: {host: shop, port: {number: 80}}}]"
HTTP_PORT = "{number: 80, name: http, protocol: HTTP}"
REASON = "header.x-meshd-reason"
"""It is not compared, because Envoy does not explain its errors."""
SITE_CERTIFICATE = "serverCertificate: $HOME/site.crt, privateKey: $HOME/site.key"


@attrs.frozen
class Case:
    name: str
    resources: str
    """YAML, in which ``$HOME`` is the directory with the certificates and ``files``."""
    calls: Sequence[Call]
    settings: str = ""
    """The MeshConfig, as YAML with one line for each field."""
    networks: str = ""
    differences: tuple[str, ...] = ()
    """A part of each text that the proxies with Envoy must report. They may report nothing else."""
    servers: Mapping[str, Behaviour] = {}
    """Other behaviours of the servers with these names."""
    proxies: Mapping[str, str] = {}
    """Further commands, or replacements of those in ``PROXIES``. Each start takes seconds, so keep such cases together."""
    files: Mapping[str, str] = {}


@attrs.frozen
class Result:
    observations: Sequence[Observations]
    reports: set[str]


def each_case(cases: Sequence[Case]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("case", cases, ids=[case.name.replace(" ", "-") for case in cases])


def find_problems(case: Case, results: Mapping[str, Result]) -> Iterator[str]:
    for mode, result in results.items():
        declared = case.differences if mode == "envoy" else ()
        for part in declared:
            if not any(part in report for report in result.reports):
                yield f"{mode} does not report: {part}"
        for report in result.reports:
            if not any(part in report for part in declared):
                yield f"{mode} reports: {report}"
        for index, call in enumerate(case.calls):
            seen = result.observations[index]
            if declared and call.envoy is not None:
                expected = dict(call.envoy)
            else:
                default = results["default"].observations[index]
                compared = [name for name in default | seen if not name.startswith((REASON, *call.ignore))]
                expected = {name: default.get(name) for name in compared}
                for name, value in call.expect.items():
                    if seen.get(name) != value:
                        expected[name] = value
            if "status" in expected and seen.get("status") != expected["status"]:
                # All other differences follow from this one.
                expected = {"status": expected["status"], "body": expected.get("body")}
            for name, value in expected.items():
                if seen.get(name) != value:
                    yield f"{mode}, call {index}: {name} is {seen.get(name)!r:.300}, not {value!r:.300}"


def public_gateway(tls: str = "mode: SIMPLE", plain: str = "") -> str:
    """The Gateway ``public`` with HTTP and HTTPS. ``plain`` has further fields for port 80."""
    hosts = 'hosts: ["*.example.com"]'
    http = f"{{port: {{number: 80, name: http, protocol: HTTP}}, {hosts}, {plain}}}"
    https = f"{{port: {{number: 443, name: https, protocol: HTTPS}}, {hosts}, tls: {{{tls}, {SITE_CERTIFICATE}}}}}"
    return gateway(f"{http}, {https}", "public")


def routes(*rules: str, hosts: str = "shop, shop.example.com", gateways: str = "mesh, public") -> str:
    """A VirtualService. Each rule is the fields of a YAML mapping."""
    http = ", ".join(f"{{{rule}}}" for rule in rules or (TO_SHOP,))
    name = hosts.partition(",")[0]
    return resource("VirtualService", name, f"{{hosts: [{hosts}], gateways: [{gateways}], http: [{http}]}}")


def site(*rules: str) -> str:
    """The same rules for ``SITE`` at the gateway, and for ``http://shop/`` at sidecars."""
    return public_gateway() + routes(*rules)


def traffic_policy(host: str, policy: str) -> str:
    return resource("DestinationRule", host, f"{{host: {host}, trafficPolicy: {{{policy}}}}}")


def outside(name: str, port: int = 443, protocol: str = "HTTP", tls: str = "mode: SIMPLE") -> str:
    """The service ``NAME.example.com``, by default with TLS from the proxy."""
    host = f"{name}.example.com"
    ports = f"[{{number: {port}, name: main, protocol: {protocol}}}]"
    entry = resource("ServiceEntry", name, f"{{hosts: [{host}], resolution: DNS, ports: {ports}}}")
    if not tls:
        return entry
    return entry + traffic_policy(host, f"tls: {{{tls}}}")


def both(path: str, expect: Mapping[str, object], **fields: Any) -> list[Call]:
    """The same request to a ``site`` through the gateway and through a sidecar."""
    return [Request(SITE + path, expect, **fields), Outbound(f"http://shop{path}", expect, **fields)]


def to(host: str) -> str:
    return f"route: [{{destination: {{host: {host}}}}}]"


def pool(first: str = "", second: str = "", resolution: str = "DNS", **metadata: Any) -> str:
    """A ``site`` whose service ``pool.internal`` has the servers ``api`` and ``backup``, with these further fields."""
    addresses = [OUTSIDE[name] if resolution == "STATIC" else f"{name}.example.com" for name in ("api", "backup")]
    endpoints = f"[{{address: {addresses[0]}, {first}}}, {{address: {addresses[1]}, {second}}}]"
    spec = f"{{hosts: [pool.internal], resolution: {resolution}, ports: [{HTTP_PORT}], endpoints: {endpoints}}}"
    return resource("ServiceEntry", "pool", spec, **metadata) + site(to("pool.internal"))
