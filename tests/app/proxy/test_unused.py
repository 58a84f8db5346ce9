"""In each mode of a proxy, each flag and documented variable is used, refused or reported.

The real command starts the proxy, up to the moment at which it would serve. A setting counts as used if it changes
what the consumers get: the sockets, the pages, the data plane, or the control plane's result for the registration.
"""

from __future__ import annotations

import os
import re
from itertools import islice, product

import attrs
import pytest
import trio

from meshd.app.envoy.translation import envoy_limits
from meshd.app.process import runtime
from meshd.app.proxy.data_plane import LocalDataPlane
from meshd.app.proxy.lifecycle import Proxy
from meshd.app.proxy.sources.control import ControlSource
from meshd.app.proxy.unused import unused_settings
from meshd.app.settings import ControlAccess, GatewaySettings, ListenAddress, SidecarSettings
from meshd.app.workers.limits import WorkerPosition
from meshd.certs.x509.keygen import child_environment
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.control.registry.status import scope_of
from meshd.control.sources.sidecars import workloads
from meshd.errors import ProblemKind
from meshd.net.owners import process_problems
from meshd.protocol.messages.scraping import SCRAPING_VARIABLES
from meshd.proxy import flags as limits
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource
from tests.support.builders.tls import CA
from tests.support.system.commands import invoke
from tests.support.system.ports import free_port
from tests.support.system.programs import answering, needs_linux
from tools.reference.cli import command_tree, flags_of

GROUP = resource("WorkloadGroup", "vm", "{metadata: {labels: {a: b}}, template: {}, probe: {exec: {command: [x]}}}")
POLICY = resource("Telemetry", "labelled", "{selector: {matchLabels: {a: b}}, accessLogging: [{disabled: true}]}")
CONFIG = "\n---\n".join((answering(8080), GROUP, POLICY))
FILES = {
    "mesh.yaml": CONFIG,
    "other.yaml": resource("Telemetry", "all", "{accessLogging: [{disabled: true}]}", namespace="istio-system"),
    "settings.yaml": "defaultConfig: {gatewayTopology: {numTrustedProxies: 3}}",
    "networks.yaml": "networks: {east: {endpoints: [{fromCidr: 10.0.0.0/8}], gateways: [{address: 10.0.0.1, port: 1}]}}",
    "ca.pem": CA.pem,
    "token": "secret",
    "logins": "",
    "envoy": "#!/bin/sh\necho envoy version: 0/9.0.0/",
}

# A setting is a flag or a variable with its value. PORT1 to PORT9 are free ports.
ROLES = {
    "upstream": "sidecar --service=shop --outbound=127.0.0.1:PORT1 --inbound=127.0.0.1:PORT2 --upstream=:8080",
    "captured": "sidecar --service=shop --outbound=127.0.0.1:PORT1 --inbound=127.0.0.1:PORT2 --captured",
    "client": "sidecar --service=shop --outbound=127.0.0.1:PORT1",
    "gateway": "gateway --port=8080=127.0.0.1:PORT1",
}
SOURCES = {"control": "--control=https://127.0.0.1:PORT3", "files": "--config=mesh.yaml"}
DATA_PLANES = {"one": "", "workers": "--workers=2", "envoy": "--envoy=./envoy"}
SERVERS = "--port-offset=OFFSET4 --health=127.0.0.1:PORT5 --stats=127.0.0.1:PORT6"
IN_CI = {("captured", "control", "envoy"), ("client", "files", "one"), ("gateway", "files", "workers")}

COMMON = f"""
--config=other.yaml --control=https://127.0.0.1:PORT7 --token=secret --token-file=token --ca-hash=sha256:{"0" * 64}
--trust-bundle=ca.pem --namespace=other --service-account=other --label=a=b --log-format=json --log-level=error
--access-log=off --admin=off --health=off --stats=off --port-offset=OFFSET7 --workers=3 --envoy=./envoy
--limit=max-headers=50 --limit=max-uri=500 --limit=dns-idle=3 --state=other --drain-timeout=7 --takeover --detach
--adapters=. --lists=. --redis-logins=logins
OUTPUT_CERTS=certs METRICS_LOCALHOST_ACCESS_ONLY=true ENVOY_SECURE_METRICS_PORT=PORT7
ENVOY_SECURE_MERGED_METRICS_PORT=PORT7 SPIFFE_ENDPOINT_SOCKET=unix:///none SPIFFE_ENDPOINT_SOCKET=tcp://127.0.0.1:1
HTTPS_PROXY=http://127.0.0.1:PORT7 NO_PROXY=a.test SSL_CERT_FILE=missing SSL_CERT_FILE=token SSL_CERT_DIR=missing
"""
SETTINGS = {
    "sidecar": f"""{COMMON}
--upstream=:8081 --service=other --version=v2 --protocol=tcp --outbound=127.0.0.1:PORT7 --inbound=127.0.0.1:PORT7
--bind=db:5432=127.0.0.1:PORT7 --group=vm --exec-probes --advertise=127.0.0.9 --upstream-source=127.0.0.6
--dns=127.0.0.1:0 --captured --plain --istio-agent=127.0.0.1:PORT7 --app-metrics=8080/metrics --long-polls=/poll
--tunnel --outbound-user=nobody
--app-probes={{"/app-health/a/readyz":{{"tcpSocket":{{"port":1}}}}}}
""".split(),
    "gateway": f"""{COMMON}
--port=81=127.0.0.1:PORT7 --acme=a@example.com --name=other --mesh-config=settings.yaml --mesh-networks=networks.yaml
--proxy-config={{"gatewayTopology":{{"numTrustedProxies":2}}}} --istio-metrics=127.0.0.1:PORT7 --publish=a.test=:1
--tunnels=127.0.0.1:PORT7
""".split(),
}
NEEDS = {"--publish": "--port=80=127.0.0.1:PORT8", "--exec-probes": "--group=vm"}
"""Further settings for both sides of the comparison."""
BEFORE_THE_PROXY = re.compile(
    r"--help|--print-yaml|--node-capture|--acme-.*|--redirect-www|--strip-prefix|--host-header|--cert|--key"
)
"""The command handles these flags before it has a mode. The last ones are parts of --acme and --publish."""


def name_of(setting):
    return setting.partition("=")[0]


def observe_control_plane(proxy):
    """Apply what a control plane would send for the registration. Returns its entries, and the agent's settings."""
    agent = proxy.source.agent
    config = agent._config
    workload = workloads.Workload(config.namespace, config.service_account, config.node, config.registration)
    entries = workloads.documents([workload])
    mesh = Mesh.of((*documents(CONFIG), *entries))
    proxy.parts.applier.apply(compile_snapshot(mesh, scope_of(workload, "cluster.local")))
    return entries, workload.address, attrs.evolve(config, registration=None), agent._deps.lender is None


def observe_files(source):
    has_acme = source._certificates is not None and source._certificates._acme is not None
    return source._compiler._secrets.mesh.networks, source._node_agent is None, has_acme


def observe_data_plane(proxy):
    data_plane, deps = proxy.parts.data_plane, proxy.parts.engine.deps
    if isinstance(data_plane, LocalDataPlane):
        return deps.limits, deps.http_limits, deps.adapters, deps.lists, deps.redis_logins, deps.log_writer is None
    if proxy.role.settings.envoy:
        for_filters = deps.adapters, deps.lists, deps.redis_logins
        return data_plane.count, data_plane._limits, data_plane._translator.log, data_plane._level, *for_filters
    os.close(data_plane.shared_memory)
    return data_plane.start(WorkerPosition(0, data_plane.count))


def name_of_job(job):
    return getattr(job, "func", job).__name__


def observe(proxy):
    is_in_mesh = isinstance(proxy.source, ControlSource)
    source = observe_control_plane(proxy) if is_in_mesh else observe_files(proxy.source)
    engine, application = proxy.parts.engine, getattr(proxy.role, "application", None)
    servers = [(proxy.servers._servers[flag], listener) for flag, listener in proxy.servers._ports.items()]
    return {
        "source": source,
        "snapshot": attrs.evolve(engine.config.snapshot, version=""),
        "data plane": observe_data_plane(proxy),
        "engine": (engine.deps.bindings, engine.deps.copies, engine.drain_timeout(stopping=True)),
        "users": engine.deps.outbound_users and engine.deps.outbound_users.settings,
        "forward proxy": (engine.deps.forward_proxy.url, engine.deps.forward_proxy.no_proxy),
        "servers": [
            (listener.address, sorted(server._routes), server.audience.open_host, server.audience.localhost_only)
            for server, listener in servers
        ],
        "tasks": [job for job in map(name_of_job, proxy.jobs) if is_in_mesh or job != "output_certificates"],
        "probe": application and application._allowed(engine.config.snapshot.probe),
        "reported": [part for kind, part in process_problems().current() if kind == ProblemKind.UNUSED_SETTING],
    }


@pytest.fixture
def start(tmp_path, monkeypatch):
    """A function that starts a proxy. It returns the observations, or the message of a refusal."""
    monkeypatch.chdir(tmp_path)
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    (tmp_path / "envoy").chmod(0o700)
    # An offset cannot lower a port.
    ports = list(islice((port for port in iter(free_port, None) if port > 16000), 10))
    seen = {}
    home = {"XDG_STATE_HOME": str(tmp_path), "MESHD_RUNTIME_DIR": str(tmp_path)}
    home |= dict.fromkeys(("HTTPS_PROXY", "https_proxy", "SSL_CERT_FILE", "SSL_CERT_DIR"))

    async def serve(proxy):
        try:
            seen.update(observe(proxy))
        finally:
            for listener in proxy.servers._ports.values():
                listener.close()
            await proxy.parts.engine.drain()

    async def run(program, logging):
        seen["process"] = (logging.format, logging.level, program.takeover)
        async with runtime.open_dependencies() as deps:
            try:
                await program.program.run(attrs.evolve(deps, on_loaded=lambda: None))
            finally:
                for each in deps.resources.sockets:
                    each.sock.close()

    monkeypatch.setattr(Proxy, "run", serve)
    monkeypatch.setattr(runtime, "run", lambda *arguments: trio.run(run, *arguments))

    def start(text):
        text = re.sub(r"PORT(\d)", lambda match: str(ports[int(match[1])]), text)
        text = re.sub(r"OFFSET(\d)", lambda match: str(ports[int(match[1])] - 15000), text)
        command, *settings = text.split()
        variables = dict(each.split("=", 1) for each in settings if not each.startswith("--"))
        seen.clear()
        result = invoke(command, *(each for each in settings if each.startswith("--")), env=home | variables)
        if result.exit_code and not isinstance(result.exception, SystemExit):
            raise result.exception
        return result.output if result.exit_code else dict(seen)

    return start


def modes():
    for mode in product(ROLES, SOURCES, DATA_PLANES):
        yield pytest.param(*mode, marks=pytest.mark.slow if mode in IN_CI else pytest.mark.long)


@needs_linux
@pytest.mark.parametrize(("role", "source", "data_plane"), list(modes()))
def test_each_setting_is_used_refused_or_reported(start, role, source, data_plane):
    mode = f"{ROLES[role]} {SOURCES[source]} {DATA_PLANES[data_plane]} {SERVERS} --limit=memory=0"
    usual = start(mode)
    assert usual["reported"] == []
    assert start(mode) == usual
    ignored = []
    for setting in SETTINGS[mode.split(maxsplit=1)[0]]:
        if setting in mode.split():
            continue
        needed = NEEDS.get(name_of(setting), "")
        before = start(f"{mode} {needed}") if needed else usual
        after = start(f"{mode} {needed} {setting}")
        if isinstance(after, str):
            # A refusal must be about the combination, and not about the sample.
            assert re.search("not both|need|does not work", after), (setting, after)
        elif after == before:
            ignored.append(setting)
    assert ignored == []


@pytest.mark.slow
@pytest.mark.parametrize("command", ["sidecar", "run", "gateway"])
def test_the_table_has_all_settings(command):
    flags = [max(option.opts, key=len) for option in flags_of(command_tree().commands[command])]
    names = {each for each in (*flags, *SCRAPING_VARIABLES) if not BEFORE_THE_PROXY.fullmatch(each)}
    assert len(names) > 30
    assert names <= set(map(name_of, SETTINGS.get(command, SETTINGS["sidecar"])))


def test_each_limit_reaches_envoy_or_is_reported():
    usual = limits.Limits()
    for name, field in limits.fields().items():
        setting = limits.Setting(name, not field.default if isinstance(field.default, bool) else 12345)
        changed = limits.with_settings(usual, [setting])
        # The supervisor itself waits for the drain.
        is_used = (
            envoy_limits(changed.proxy, changed.http) != envoy_limits(usual.proxy, usual.http) or name == "drain_grace"
        )
        assert is_used != bool(unused_settings(GatewaySettings(envoy="envoy", limits=(setting,)), {})), name


def test_workers_get_the_variables_that_they_read_themselves(monkeypatch):
    for name in (
        "HTTPS_PROXY",
        "NO_PROXY",
        "SSL_CERT_FILE",
        "SSL_CERT_DIR",
        "OTEL_RESOURCE_ATTRIBUTES",
        "MESHD_NO_INTERNALS",
    ):
        monkeypatch.setenv(name, "value")
        assert child_environment()[name] == "value"


@pytest.mark.parametrize(
    ("settings", "name"),
    [
        (SidecarSettings(app_metrics="1/a", health=ListenAddress(None)), "--app-metrics"),
        (SidecarSettings(captured=True, exec_probes=True), "--exec-probes"),
        (GatewaySettings(config=("empty",), control=ControlAccess("https://a:1")), "--control"),
    ],
)
def test_a_setting_that_another_one_disables(settings, name):
    assert list(unused_settings(settings, {})) == [name]
