"""A real Envoy accepts every operator of meshd's format strings, at each place that has them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import attrs
import pytest

from meshd.envoy.filters.chain import http_filters
from meshd.envoy.filters.error_pages import local_reply_config
from meshd.envoy.logs import LogOutput, access_loggers
from meshd.envoy.routes.tables import route_configuration
from meshd.envoy.tracing import tracing
from meshd.envoy.values import Json
from meshd.protocol.snapshot.filters import Compression, ErrorPage, HeaderPolicies, HeaderRule
from meshd.protocol.snapshot.matches import Direction, HeaderOperations
from meshd.protocol.snapshot.root import BothAccessLogs, LogCollector, LogForm, LogTarget, Telemetry
from meshd.protocol.snapshot.route import DirectResponse, Route, RouteMatch, RouteTable, VirtualHost
from meshd.protocol.snapshot.tracing import Collector, Form, Tag, TagKind, Tracing
from meshd.telemetry.logs.operators import HEADER_OPERATORS, LOG_OPERATORS
from tests.support.builders.envoy import ROUTER, http_listener
from tests.support.servers.envoy import envoy_path
from tests.support.system.programs import run_command

pytestmark = pytest.mark.slow
ARGUMENTS = {
    "CEL": "request.path",
    "COMMON_DURATION": "DS_RX_BEG:US_RX_BEG:us",
    "DYNAMIC_METADATA": "a:b",
    "ENVIRONMENT": "HOME",
    "QUERY_PARAM": "a",
    "REQUEST_HEADER": "x-a",
    "RESPONSE_HEADER": "x-a",
    "RESPONSE_TRAILER": "x-a",
    "REQ": "x-a?x-b",
    "REQ_WITHOUT_QUERY": ":path",
    "RESP": "x-a",
    "TRAILER": "x-a",
}


def formats(operators: Any) -> str:
    """All operators in one text."""
    return " ".join(f"%{name}({ARGUMENTS[name]})%" if name in ARGUMENTS else f"%{name}%" for name in sorted(operators))


def listeners() -> Iterator[Json]:
    def leave(_what: str) -> None:
        pass

    values, lines = formats(HEADER_OPERATORS), formats(LOG_OPERATORS)
    shortened = lines.replace("% ", ":6% ")
    changes = HeaderOperations(set=(("x-a", values),))
    route = Route("r", RouteMatch(), DirectResponse(200), request_headers=changes, response_headers=changes)
    [host] = route_configuration(RouteTable("80", (VirtualHost("v", ("*",), (route,)),)), leave)["virtual_hosts"]
    yield http_listener("routes", host["routes"])

    rule = HeaderRule("a", 0, request=changes, response=changes, compression=Compression())
    policies = (HeaderPolicies((rule, attrs.evolve(rule, error_page=ErrorPage("<p>100%</p>")))),)
    filters = [*http_filters(policies, (), leave), ROUTER]
    yield http_listener("policies", [], http_filters=filters, local_reply_config=local_reply_config(policies, leave))

    otlp = LogCollector("p", LogForm.OTLP, "l", "c", "c", labels=(("a", lines),))
    targets = (
        LogTarget(layout=lines, encoding="TEXT"),
        LogTarget(layout=json.dumps({"a": lines, "b": shortened}), encoding="JSON"),
    )
    logs = Telemetry(access_logs=BothAccessLogs(client=(*targets, LogTarget(collector=otlp, layout=lines))))
    yield http_listener("logs", [], access_log=access_loggers(logs, LogOutput("-", "", {}), leave)[Direction.OUTBOUND])

    collector = Collector(Form.OTLP_HTTP, "c", "c", headers=(("authorization", "Basic%20a"),))
    tags = (Tag("a", TagKind.FORMAT, lines), Tag("b", TagKind.LITERAL, "10%"))
    yield http_listener("traces", [], tracing=tracing((Tracing("p", collector, tags=tags),), leave))


def test_envoy_accepts_all_operators(tmp_path: Path) -> None:
    cluster = {"name": "c", "type": "STATIC", "load_assignment": {"cluster_name": "c"}}
    named = [cluster, cluster | {"name": "c-by-grpc"}]
    path = tmp_path / "envoy.json"
    path.write_text(json.dumps({"static_resources": {"clusters": named, "listeners": [*listeners()]}}))
    command = [envoy_path(), "--mode", "validate", "-l", "critical", "-c", str(path)]
    done = run_command(command)
    assert done.returncode == 0, done.stderr
