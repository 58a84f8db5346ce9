"""A real Envoy runs EnvoyFilters and WasmPlugins, and refuses the traffic of those that it cannot run."""

from __future__ import annotations

import hashlib
import json
import re
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.app.gateways import envoy_gateway
from tests.support.builders import wasm
from tests.support.builders.envoy import patch
from tests.support.builders.envoy_filters import TYPES, envoy_filter, guard
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import (
    app,  # noqa: F401
    call_hello,
    fetch,
    get,
)
from tests.support.system.programs import (
    FREE_PORTS,
    QUIET,
    answering,
    finished,
    needs_linux,
    outbound_address,
    replace_file,
    running,
    running_control,
    until,
)

pytestmark = [pytest.mark.slow, needs_linux]

SCRIPT = 'function envoy_on_response(handle) handle:headers():add("x-plugin", "script") end'
EVERYONE = {"policies": {"all": {"permissions": [{"any": True}], "principals": [{"any": True}]}}}


def http_filter(name: str, kind: str, context: str = "GATEWAY", **settings: Any) -> str:
    value = {"name": name, "typed_config": {"@type": f"{TYPES}.http.{kind}", **settings}}
    return envoy_filter(patch("HTTP_FILTER", "INSERT_FIRST", value, context), name=name)


def plugin(**spec: Any) -> str:
    return guard("extensions.istio.io/v1alpha1", "WasmPlugin", spec)


def test_a_gateway_runs_each_resource_completely_or_refuses_its_traffic(tmp_path: Path) -> None:
    module = tmp_path / "plugin.wasm"
    url, sha256 = f"file://{module}", hashlib.sha256(wasm.plugin()).hexdigest()
    (tmp_path / "empty.wasm").write_bytes(wasm.plugin()[:8])
    script = http_filter("script", "lua.v3.Lua", inline_code=SCRIPT)
    refusal = {"match": {"prefix": "/"}, "direct_response": {"status": 401}, "misspelt": 1}
    inspector = {"listener_filters": [{"name": "envoy.listener.http_inspector"}]}
    plain, closed = (200, ["script"]), (403, ["script"])
    cases = (
        ("", plain, ""),
        (http_filter("a", "rbac.v3.RBAC", rulez=EVERYONE), closed, "rulez"),
        (http_filter("a", "rbac.v3.RBAC", rules=EVERYONE), plain, ""),
        (http_filter("a", "buffer.v3.Buffer", misspelt=1), plain, "it has no effect"),
        (envoy_filter(patch("HTTP_ROUTE", "INSERT_FIRST", refusal, "GATEWAY")), closed, "misspelt"),
        (envoy_filter(patch("CLUSTER", "ADD", {"name": "a", "type": "WRONG"}, "GATEWAY")), plain, "WRONG"),
        (envoy_filter(patch("LISTENER", "MERGE", {"filter_chains": 1}, "GATEWAY")), plain, "istio-system/guard"),
        (envoy_filter(patch("LISTENER", "MERGE", inspector, "GATEWAY")), plain, ""),
        (plugin(url=url, failStrategy="FAIL_OPEN"), plain, "no such file"),
        (plugin(url=url, sha256=sha256, pluginConfig={"a": 1}), (200, ['{"a":1}', "script"]), ""),
        (plugin(url=url, sha256="0" * 64), closed, f"its sha256 is {sha256}"),
        (plugin(url=f"file://{tmp_path}/empty.wasm"), closed, "Envoy rejects"),
        ("", plain, ""),
    )
    with envoy_gateway(tmp_path) as (_, address, admin):

        def state(problem: str) -> tuple[Any, ...]:
            response = fetch(f"http://{address}/")
            found = [each for each in json.loads(get(f"http://{admin}/findings")) if each["level"] == "Error"]
            reported = len(found) == 1 and problem in str(found) if problem else not found
            return (response.status, response.headers.get_all("x-plugin", [])), reported

        for text, response, problem in cases:
            if "sha256" in text:
                module.write_bytes(wasm.plugin())
            patches = (script + text).replace('"metadata": {', '"metadata": {"namespace": "istio-system", ')
            replace_file(tmp_path / "ingress.yaml", f"{answering(8080)}\n---\n{patches}")
            until(lambda wanted=response, problem=problem: state(problem) == (wanted, True), text)


@pytest.mark.long
def test_only_the_proxies_with_envoy_get_the_patches_from_a_control_plane(tmp_path: Path, app: int) -> None:  # noqa: F811
    store = tmp_path / "store"
    sidecar, with_envoy = ("sidecar", *FREE_PORTS, *QUIET), ("--envoy", envoy_path(), "--workers", "1")
    (tmp_path / "plugin.wasm").write_bytes(wasm.plugin())
    with running_control(tmp_path) as control, ExitStack() as mesh:
        hello = ("--service", "hello", "--upstream", f":{app}", "--state", str(tmp_path / "hello"))
        server, client = (
            mesh.enter_context(running(tmp_path, *sidecar, *own))
            for own in ((*hello, *with_envoy), ("--service", "client"))
        )
        proxy = outbound_address(client)
        until(lambda: call_hello(proxy)[0] == 200)
        replace_file(store / "a.yaml", plugin(url=f"file://{tmp_path}/plugin.wasm"))
        until(lambda: call_hello(proxy)[0] == 403)
        selector = {"matchLabels": {"app": "hello"}}
        replace_file(store / "a.yaml", plugin(url=f"file://{tmp_path}/plugin.wasm", selector=selector))
        until(lambda: call_hello(proxy)[0] == 200)
        replace_file(store / "a.yaml", plugin(url=f"file://{tmp_path}/missing.wasm", selector=selector))
        until(lambda: call_hello(proxy)[0] == 403)
        for command in ("check", "proxy-status"):
            # The line may wrap between any two words.
            until(
                lambda name=command: re.search(r"missing.wasm\s+is\s+not\s+loaded", finished(tmp_path, name)[1]),
                command,
            )
        assert (client.stop(), server.stop(), control.stop()) == (0, 0, 0)
        # A sidecar starts with its stored configuration only without a control plane. This one would refuse nothing.
        mesh.enter_context(running(tmp_path, *sidecar, *hello)).wait_for("this proxy runs without --envoy")
