"""Command lines for istioctl and pilot-agent."""

from __future__ import annotations

import json
import re
import socket
import sys

import pytest
import yaml

from meshd.cli.commands import COMMANDS
from meshd.cli.inject.manifests import inject_files
from meshd.cli.istioctl import HINTS, translate
from meshd.config.model.hosts import matches_workload_name
from meshd.control.kubernetes.injection.pod import Sidecar, inject
from meshd.errors import StartError
from meshd.protocol.messages.scraping import SECURE_PORT
from tests.support.builders.resources import resource
from tests.support.features import needs_all_features
from tests.support.mesh.control import LOCAL_SECRET
from tests.support.mesh.control_client import REGISTRATION, Client, identity_of, start_control
from tests.support.system.http import application, fetch, get, text_or_status
from tests.support.system.paths import ROOT
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    answering,
    finished,
    output_of,
    run_command,
    running,
    running_control,
    running_gateway,
    until,
)

PILOT_AGENT = (sys.executable, "-IS", str(ROOT / "deploy/image/pilot-agent"))
ISTIOCTL = """admin analyze authz bug-report completion create-remote-secret dashboard install kube-inject manifest
proxy-config proxy-status remote-clusters tag uninstall upgrade validate version waypoint ztunnel-config profile
verify-install x:authz x:check-inject x:config x:describe x:envoy-stats x:injector x:internal-debug x:metrics x:precheck
x:proxy-status x:version x:wait x:workload"""


@needs_all_features
def test_each_command_runs_or_names_its_replacement():
    hints = []
    for command in ISTIOCTL.split():
        try:
            assert translate(command.split(":"), COMMANDS)[0] in COMMANDS
        except StartError as error:
            hints.append(str(error))
    assert all(re.search("`(meshd|helm|kubectl) |chart", hint) for hint in hints)
    assert set(re.findall(r"`meshd ([a-z-]+)", " ".join(HINTS.values()))) <= COMMANDS.keys()


@pytest.mark.parametrize(
    ("flags", "kind"),
    [("", "stats"), ("-oprom", "metrics"), ("--output prom", "metrics"), ("--type=clusters", "hosts")],
)
def test_envoy_stats(flags, kind):
    assert translate(f"x es web {flags} -n shop".split(), COMMANDS) == ["proxy-config", kind, "web", "-n", "shop"]


@pytest.mark.fast_sample(6)
@pytest.mark.parametrize("name", ["web", "web-v2", "hello-region1.zone1", *("a" * size for size in range(44, 62))])
def test_names_of_pods(name):
    pod = f"{name}-5bbdbd6588-"[:58] + "z9vbs"

    def matches(typed):
        return matches_workload_name(typed, "other", "shop", f"v1.2.{pod}.15006")

    assert all(map(matches, (pod, f"{pod}.shop", f"pod/{pod}", f"deploy/{name}", f"deployment.apps/{name}.shop")))
    assert not any(map(matches, (pod[:-1], f"{pod}.default", f"deploy/{name[:2]}", f"sts/{name}", "deploy/")))
    assert not matches(f"deploy/{name}.default")
    assert matches("deploy/web") == (name == "web")


@pytest.mark.parametrize("native", [True, False])
def test_a_marked_pod_gets_the_usual_sidecar_and_cannot_start_without_it(tmp_path, native):
    pod = {"kind": "Pod", "metadata": {"name": "a"}, "spec": {"containers": [{"name": "a", "image": "a"}]}}
    (tmp_path / "a").write_text(json.dumps(pod))
    (marked,) = map(yaml.safe_load, inject_files([tmp_path / "a"], Sidecar("", "", ""), warn=pytest.fail))
    assert marked["metadata"]["labels"] == {"sidecar.istio.io/inject": "true"}
    assert marked["spec"]["initContainers"] == [{"name": "istio-proxy", "image": "auto"}]
    sidecar = Sidecar("meshd", "https://control:15012", "sha256:0", native=native)
    assert inject(marked, sidecar, "a")["spec"] == inject({**marked, "spec": pod["spec"]}, sidecar, "a")["spec"]


@pytest.mark.slow
async def test_a_deployment_means_one_pod_of_one_namespace(autojump_clock, tmp_path, nursery):
    control = await start_control(tmp_path, nursery)

    async def register(pod, namespace):
        client = Client(control, identity_of(control, namespace=namespace))
        await client.ask("PUT", "/v1/registration", REGISTRATION, meshd_node=f"v1.web-5bbdbd6588-{pod}.15006")

    async def found(name):
        body = {"proxy": name, "page": "/stats"}
        return (await Client(control).ask("POST", "/v1/page", body, authorization=f"Bearer {LOCAL_SECRET}")).json[
            "message"
        ]

    for pod, namespace in (("bbbbb", "shop"), ("ccccc", "shop"), ("ddddd", "test")):
        await register(pod, namespace)
    assert "several proxies" in await found("deploy/web")
    assert "bbbbb.15006.shop: no response" in await found("deploy/web.shop")
    assert "ccccc.15006.shop: no response" in await found("web-5bbdbd6588-ccccc")
    await register("fffff", "default")
    assert "fffff.15006.default: no response" in await found("deploy/web")


POLICIES = """
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: trial, annotations: {istio.io/dry-run: "true"}}
spec: {action: DENY, rules: [{to: [{operation: {paths: [/headers]}}]}]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web}
spec: {host: web, trafficPolicy: {connectionPool: {http: {http1MaxPendingRequests: 7}}}}
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
@pytest.mark.parametrize("workers", ["1", "2"])
@pytest.mark.sample(1)
def test_daily_commands_with_a_real_sidecar(tmp_path, monkeypatch, workers):
    def meshd(line):
        code, text = finished(tmp_path, *line.split(), forked=True)
        assert code == 0, text
        return text

    def request(*words):
        return output_of([*PILOT_AGENT, "request", *words, "--debug-port", admin])

    agent, pod = free_port(), re.sub(r"[^\w.]|_", "-", socket.gethostname())
    wait = [*PILOT_AGENT, "wait", "--url", f"http://127.0.0.2:{agent}/healthz/ready"]
    with application(text="orders 3\n") as server, running_control(tmp_path, config=POLICIES):
        port = server.server_address[1]
        monkeypatch.setenv("POD_IP", "127.0.0.2")
        monkeypatch.setenv("COLUMNS", "300")
        monkeypatch.setenv(SECURE_PORT, secure := str(free_port()))
        flags = f"""sidecar --service web --upstream 127.0.0.1:{port} --workers {workers} --app-metrics {port}/metrics
        --inbound 127.0.0.1:0 --outbound 127.0.0.1:0 --admin 127.0.0.1:0 --health off --stats 127.0.0.1:{free_port()}
        --istio-agent 127.0.0.1:{agent}"""
        with running(tmp_path, *flags.split()) as sidecar:
            outbound, admin = sidecar.wait_for(r"INFO ready .*virtualOutbound=(\S+).* admin=\S+:(\d+)").groups()
            output_of(wait)
            until(lambda: text_or_status("http://web/", proxy=outbound) == "orders 3\n")
            assert "  rbac: debug\n  upstream: info" in meshd(f"-n default pc log {pod} --level rbac:debug")
            for _ in range(5):
                get("http://web/headers", proxy=outbound)
            sidecar.wait_for(re.escape("shadow denied, matched policy ns[default]-policy[trial]-rule[0]"))
            sidecar.wait_for(
                r"checking request: requestedServerName: \S*, sourceIP: \S+, directRemoteIP: \S+, remoteIP"
            )
            assert "debug" not in request("POST", "logging?reset")

            metric = (
                f'envoy_http_inbound_0_0_0_0_{port}_rbac{{authz_dry_run_action="deny",authz_dry_run_result="denied"}} 5'
            )
            assert metric in meshd(f"x es {pod}.default -oprom")
            assert {metric, "orders 3"} <= {*get(f"http://127.0.0.2:{agent}/stats/prometheus").splitlines()}
            for path in ("quitquitquit", "drain_listeners", "logging"):
                assert fetch(f"http://127.0.0.2:{agent}/{path}", "POST", host="localhost").status == 404
            stats = request("GET", "stats")
            assert re.search(r"cluster\.inbound\S+\.upstream_rq_total: 6\n", stats), stats
            assert "web.default.svc.cluster.local.circuit_breakers.default.remaining_pending: 7\n" in stats
            assert "istiocustom.istio_requests_total.reporter.source." in stats
            assert json.loads(request("GET", "stats?filter=^http.rbac.*denied&usedonly&format=json")) == {
                "stats": [{"name": "http.rbac.istio_dry_run_deny_shadow_denied", "value": 5}]
            }
            assert fetch(f"http://127.0.0.1:{admin}/stats?filter=(").status == 400
            if workers == "1":
                serial = json.loads(request("GET", "certs"))["certificates"][0]["serial"].lstrip("0")
                assert re.search(f"default +Cert Chain +ACTIVE +true +{serial} ", meshd("pc secret deploy/web"))
                assert len(json.loads(meshd("pc c deploy/web --direction inbound -ojson"))) == 1
                assert "HTTP over TLS" in meshd(f"pc listeners {pod} --port {secure}")
                assert "web." in meshd(f"ps {pod} -n default")

            for query, state in (("graceful", "LIVE"), ("inboundonly", "DRAINING"), ("", "DRAINING")):
                assert request("POST", f"drain_listeners?{query}") == "OK\n"
                until(lambda state=state: json.loads(request("GET", "server_info"))["state"] == state)
                if query:
                    assert fetch("http://web/", proxy=outbound).status == (200 if state == "LIVE" else 503)
            assert "not ready" in run_command([*wait, "--timeoutSeconds", "0"]).stderr
            assert "Traceback" not in sidecar.text


@pytest.mark.slow
def test_counters_of_a_local_rate_limit(tmp_path):
    spec = "{selector: {matchLabels: {istio: ingressgateway}}, limits: [{requests: 2, per: hour}]}"
    limit = resource("RateLimit", "a", spec, api="meshd.dev/v1", namespace="istio-system")
    with running_gateway(tmp_path, config=answering(8080, "hello") + limit) as (_, address, admin):
        assert [fetch(f"http://{address}/").status for _ in range(3)] == [200, 200, 429]
        counts = re.findall(r"http_local_rate_limiter\.http_local_rate_limit\.(.*)", get(f"http://{admin}/stats"))
    assert counts == ["enabled: 3", "ok: 2", "rate_limited: 1", "enforced: 1"]


@pytest.mark.parametrize("flag", ["--filename a.yaml", "--filename=a.yaml"])
def test_kube_inject_has_the_flag_of_istioctl(flag):
    expected = ["inject", "--webhook", *flag.replace("--filename", "--file").split()]
    assert translate(["kube-inject", *flag.split()], COMMANDS) == expected
