"""Stand-ins for web sites, collectors, an authorizer and a rate limit service. They run on the node until input ends."""

from __future__ import annotations

import json
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import attrs
import grpc

from meshd.policy.ext_authz.grpc import MESSAGES as AUTHORIZATION
from meshd.policy.limits.service import MESSAGES as RATE_LIMIT
from tests.support.fakes.telemetry import read_otlp, read_records, read_zipkin
from tests.tutorials.applications import httpbin, listen, tls_context

ADDRESS = "192.0.2.10"
"""The address of all names below example.org. It exists only on the node."""
HTTP_PORT, GRPC_PORT, MUTUAL_TLS_PORT = 8000, 9000, 8443
LIMITS = {"/productpage": 1, "api": 2}


def record(name, values):
    with Path(f"{name}.jsonl").open("ab", buffering=0) as file:
        file.write("".join(f"{json.dumps(attrs.asdict(each))}\n" for each in values).encode())
    return b""


def plain_site(request):
    if request.path == "/news":
        return 301, "", ("location", f"https://{request.headers['host']}/news")
    return httpbin(request)


def secure_site(request):
    return (200, Path("jwks.json").read_text("utf-8")) if "/jwks.json" in request.path else httpbin(request)


def http_services(request):
    if read := {"/api/v2/spans": read_zipkin, "/v1/traces": read_otlp}.get(request.path):
        record("http-spans", read(request.body))
        return 200, ""
    return (200, "") if request.headers.get("x-ext-authz") == "allow" else (403, "denied over http")


def authorize(message):
    attributes = AUTHORIZATION.CheckRequest.FromString(message).attributes
    if attributes.request.http.headers.get("x-ext-authz") == "allow":
        fields = {"ok_response": {"headers": [{"header": {"key": "x-caller", "value": attributes.source.principal}}]}}
    else:
        fields = {"status": {"code": 7}, "denied_response": {"status": {"code": 403}, "body": "denied over grpc"}}
    return AUTHORIZATION.CheckResponse(**{"status": {"code": 0}} | fields).SerializeToString()


class GrpcServices(grpc.GenericRpcHandler):
    def __init__(self):
        self.counts = Counter()

    def limit(self, message):
        descriptors = RATE_LIMIT.RateLimitRequest.FromString(message).descriptors
        values = [entry.value for each in descriptors for entry in each.entries if entry.key == "PATH"]
        self.counts.update(values)
        is_over = any(self.counts[value] > LIMITS.get(value, 100) for value in values)
        return RATE_LIMIT.RateLimitResponse(overall_code=2 if is_over else 1).SerializeToString()

    def service(self, call):
        method = {
            "Authorization/Check": authorize,
            "RateLimitService/ShouldRateLimit": self.limit,
            "TraceService/Export": lambda message: record("grpc-spans", read_otlp(message)),
            "LogsService/Export": lambda message: record("logs", read_records(message)),
        }[call.method.rpartition(".")[2]]
        return grpc.unary_unary_rpc_method_handler(lambda message, _: method(message))


def main():
    server = grpc.server(ThreadPoolExecutor(4), [GrpcServices()])
    server.add_insecure_port(f"{ADDRESS}:{GRPC_PORT}")
    server.start()
    listen(HTTP_PORT, http_services, host=ADDRESS)
    listen(MUTUAL_TLS_PORT, lambda _: (200, "welcome"), host=ADDRESS, tls=tls_context("certs/vault", "certs/ca.crt"))
    listen(443, secure_site, host=ADDRESS, tls=tls_context("certs/sites"))
    listen(80, plain_site, host=ADDRESS)
    sys.stdin.read()


if __name__ == "__main__":
    main()
