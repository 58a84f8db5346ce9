"""The buckets of a running Envoy during changes of its configuration."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest

from tests.app.gateways import envoy_gateway
from tests.support.builders.resources import resource
from tests.support.system.http import fetch, until_connected
from tests.support.system.programs import needs_linux

pytestmark = [needs_linux, pytest.mark.slow]


def limit(name: str, requests: int) -> str:
    rule = {"requests": requests, "per": "hour", "by": ["remote.ip"], "to": [{"operation": {"paths": [f"/{name}"]}}]}
    return resource("RateLimit", name, {"limits": [rule]}, namespace="istio-system")


def test_buckets_survive_changes_of_other_resources(tmp_path: Path) -> None:
    denial = "{action: DENY, rules: [{to: [{operation: {paths: [/denied]}}]}]}"
    no_clusters = "{configPatches: [{applyTo: CLUSTER, patch: {operation: REMOVE}}]}"
    with envoy_gateway(tmp_path) as (program, address, _):
        config = tmp_path / "ingress.yaml"

        def change(text: str, path: str, status: int) -> None:
            config.write_text(text)
            program.signal(signal.SIGHUP)
            until_connected(lambda: fetch(f"http://{address}{path}").status == status)

        text = config.read_text() + limit("login", 1)
        change(text, "/login", 429)
        text = text.replace("status: 200", "status: 202")
        for addition, path, status in (
            ("", "/", 202),
            (resource("AuthorizationPolicy", "a", denial, namespace="istio-system"), "/denied", 403),
            (limit("a", 1), "/a", 429),
            (resource("EnvoyFilter", "a", no_clusters, namespace="istio-system") + limit("b", 1), "/b", 429),
        ):
            text += addition
            change(text, path, status)
            assert fetch(f"http://{address}/login").status == 429, addition
        change(text.replace(limit("login", 1), limit("login", 1000)), "/login", 202)
        change(text.replace(limit("a", 1), ""), "/a", 202)
        assert program.stop() == 0
        assert "Envoy:" not in program.text
