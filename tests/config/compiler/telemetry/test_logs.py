"""The access logs that MeshConfig and Telemetries want."""

from __future__ import annotations

from typing import Any

import attrs
import pytest

from meshd.config.compiler.policies.selection import telemetries_for
from meshd.config.compiler.telemetry.logs import (
    access_log,
    compile_access_logs,
    file_log_target,
    log_target_of_provider,
)
from meshd.config.kinds.fields import Map
from meshd.config.kinds.mesh.config import AccessLogEncoding, DefaultProviders, MeshConfig
from meshd.config.kinds.mesh.providers import (
    EnvoyFileAccessLogProvider,
    EnvoyOpenTelemetryLogProvider,
    ExtensionProvider,
    LogFormat,
)
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.root import AccessLog, BothAccessLogs, LogCollector, LogForm, LogTarget, Snapshot
from meshd.telemetry.logs.formatter import compile_format
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.configurations import LOG_PROVIDERS, LOGGING_SIDECAR
from tests.support.builders.documents import documents
from tests.support.builders.exchanges import refused

TEXT, JSON = AccessLogEncoding.TEXT, AccessLogEncoding.JSON


@pytest.mark.parametrize(
    ("encoding", "form", "expected"),
    [
        (TEXT, "", AccessLog()),
        (JSON, "", AccessLog(encoding="JSON")),
        (TEXT, "%REQ(:PATH)%", AccessLog(layout="%REQ(:PATH)%")),
        (JSON, '{"a": "%RESPONSE_CODE%"}', AccessLog(encoding="JSON", layout='{"a": "%RESPONSE_CODE%"}')),
        # Of no use: a proxy must not refuse its whole configuration for it.
        (TEXT, "%PROTOCOL% %NOPE(a):3%", AccessLog(layout="%PROTOCOL% -")),
    ],
)
def test_formats(encoding: AccessLogEncoding, form: str, expected: AccessLog) -> None:
    assert access_log(MeshConfig(accessLogEncoding=encoding, accessLogFormat=form)) == expected


def test_an_invalid_format_logs_nothing_about_the_client() -> None:
    providers = (
        ExtensionProvider(envoyFileAccessLog=EnvoyFileAccessLogProvider(logFormat=LogFormat(text="100%"))),
        ExtensionProvider(envoyFileAccessLog=EnvoyFileAccessLogProvider(logFormat=LogFormat(labels=Map({"a": "1%"})))),
        ExtensionProvider(envoyOtelAls=EnvoyOpenTelemetryLogProvider(logFormat=LogFormat(text="100%"))),
    )
    logs = [access_log(MeshConfig(accessLogEncoding=each, accessLogFormat="100%")) for each in (TEXT, JSON)]
    logs += [
        AccessLog(encoding=each.encoding or "TEXT", layout=each.layout)
        for each in map(log_target_of_provider, providers)
    ]
    request = refused()
    for log in logs:
        line = compile_format(log)(request, 0.0, 0.0).decode()
        assert not any(each in line for each in ("reviews", "x=1", "10.0.0.", "curl"))
        assert "503" in line
        assert "invalid_log_format" in line


ENVOY, CUSTOM = "providers: [{name: envoy}]", "providers: [{name: envoy-json}]"
CLIENT, SERVER, BOTH = (f"match: {{mode: {each}}}" for each in ("CLIENT", "SERVER", "CLIENT_AND_SERVER"))
OFF = "disabled: true"
CONFIG = MeshConfig(
    extensionProviders=(ExtensionProvider("envoy-json", envoyFileAccessLog=EnvoyFileAccessLogProvider("/dev/stdout")),)
)
ROOT, NAMESPACE = "istio-system", "default"


def logs(
    *levels: tuple[str, str], default: tuple[str, ...] = (), **config: Any
) -> tuple[dict[str, str], dict[str, str]]:
    """The providers that are told, each with its condition, for a client and for a server."""
    text = "".join(
        f"\n---\napiVersion: telemetry.istio.io/v1\nkind: Telemetry\n"
        f"metadata: {{name: t{index}, namespace: {namespace}}}\nspec: {{accessLogging: [{entries}]"
        f"{', selector: {matchLabels: {app: test}}' if index == 2 else ''}}}"
        for index, (namespace, entries) in enumerate(levels)
    )
    held = telemetries_for(Mesh.of(documents(text)).telemetries, NAMESPACE, {"app": "test"}, ROOT)
    found = compile_access_logs(
        held, attrs.evolve(CONFIG, defaultProviders=DefaultProviders(accessLogging=default), **config)
    ) or BothAccessLogs((LogTarget(),), (LogTarget(),))
    # The built-in provider has the mesh's format, the other one its own.
    names = {"": "envoy", "TEXT": "envoy-json"}
    client, server = (
        {names[logger.encoding]: logger.condition for logger in side} for side in (found.client, found.server)
    )
    return client, server


@pytest.mark.fast_sample(6)
@pytest.mark.parametrize(
    ("levels", "default", "client", "server"),
    [
        ((), ("envoy",), "envoy", "envoy"),
        (((ROOT, f"{{{ENVOY}}}"),), (), "envoy", "envoy"),
        (((ROOT, f"{{{CLIENT}, {ENVOY}}}"),), (), "envoy", ""),
        (((ROOT, f"{{{SERVER}, {ENVOY}}}"),), (), "", "envoy"),
        (((ROOT, f"{{{BOTH}, {ENVOY}}}"),), (), "envoy", "envoy"),
        (((ROOT, f"{{{CLIENT}, {ENVOY}}}"), (NAMESPACE, f"{{{SERVER}, {ENVOY}, {OFF}}}")), (), "envoy", ""),
        (((ROOT, f"{{{CLIENT}, {ENVOY}}}"), (NAMESPACE, f"{{{CLIENT}, {ENVOY}, {OFF}}}")), (), "", ""),
        (
            (
                (ROOT, f"{{{CLIENT}, {ENVOY}}}"),
                (NAMESPACE, f"{{{CLIENT}, {ENVOY}, {OFF}}}"),
                (NAMESPACE, f"{{{CLIENT}, {ENVOY}}}"),
            ),
            (),
            "envoy",
            "",
        ),
        (((ROOT, f"{{{ENVOY}}}"),), ("stackdriver",), "envoy", "envoy"),
        (((ROOT, f"{{{ENVOY}}}"), (NAMESPACE, f"{{{CUSTOM}}}")), (), "envoy-json", "envoy-json"),
        (((ROOT, f"{{{ENVOY}}}"), (NAMESPACE, "{}")), (), "envoy", "envoy"),
        (((ROOT, f"{{{ENVOY}}}"), (NAMESPACE, "{providers: [{name: stackdriver}]}")), (), "", ""),
        (((ROOT, f"{{{ENVOY}}}"), (NAMESPACE, f"{{{OFF}}}")), (), "", ""),
        (((NAMESPACE, f"{{{OFF}}}"),), ("envoy",), "", ""),
        (((NAMESPACE, "{providers: [{name: nobody}]}"),), ("envoy",), "", ""),
        (((ROOT, f"{{{SERVER}, {ENVOY}}}, {{{BOTH}, {ENVOY}}}"),), (), "envoy", "envoy"),
        (((ROOT, f"{{{SERVER}, {ENVOY}}}, {{{BOTH}, {ENVOY}, {OFF}}}"),), (), "", ""),
        (
            ((ROOT, f"{{{ENVOY}}}"), (NAMESPACE, f"{{{ENVOY}}}, {{{CUSTOM}}}")),
            (),
            "envoy envoy-json",
            "envoy envoy-json",
        ),
        (((ROOT, f"{{{ENVOY}}}"), (NAMESPACE, f"{{{ENVOY}}}, {{{CUSTOM}, {OFF}}}")), (), "envoy", "envoy"),
        (
            (
                (ROOT, f"{{{ENVOY}}}"),
                (NAMESPACE, f"{{providers: [{{name: envoy}}, {{name: envoy-json}}]}}, {{{ENVOY}}}"),
            ),
            (),
            "envoy envoy-json",
            "envoy envoy-json",
        ),
        (((ROOT, f"{{{SERVER}, {ENVOY}}}, {{{CLIENT}, {CUSTOM}}}"),), (), "envoy-json", "envoy"),
    ],
)
def test_istios_cases(levels: tuple[tuple[str, str], ...], default: tuple[str, ...], client: str, server: str) -> None:
    """Those of its ``TestAccessLogging``."""
    found = logs(*levels, default=default)
    assert [" ".join(side) for side in found] == [client, server]


LOW, HIGH = (f"filter: {{expression: response.code >= {code}}}" for code in (400, 500))


@pytest.mark.parametrize(
    ("levels", "client", "server"),
    [
        (((NAMESPACE, f"{{{CUSTOM}, {LOW}}}"),), "response.code >= 400", "response.code >= 400"),
        (
            ((ROOT, f"{{{CUSTOM}, {LOW}}}"), (NAMESPACE, f"{{{CUSTOM}, {HIGH}}}")),
            "response.code >= 500",
            "response.code >= 500",
        ),
        (((NAMESPACE, f"{{{CUSTOM}, {HIGH}}}, {{{CUSTOM}, {LOW}}}"),), "response.code >= 400", "response.code >= 400"),
        (((NAMESPACE, f"{{{CUSTOM}, {HIGH}}}, {{{CUSTOM}}}"),), "", ""),
        (
            ((NAMESPACE, f"{{{CLIENT}, {CUSTOM}, {HIGH}}}, {{{SERVER}, {CUSTOM}, {LOW}}}"),),
            "response.code >= 500",
            "response.code >= 400",
        ),
    ],
)
def test_istios_cases_of_filters(levels: tuple[tuple[str, str], ...], client: str, server: str) -> None:
    """Those of its ``TestAccessLoggingWithFilter``."""
    assert logs(*levels, default=("envoy",)) == ({"envoy-json": client}, {"envoy-json": server})


def test_a_filter_is_for_the_providers_beside_it() -> None:
    assert logs((NAMESPACE, f"{{{LOW}}}"), default=("envoy",)) == ({"envoy": ""}, {"envoy": ""})


def test_without_telemetries_a_file_counts() -> None:
    assert compile_access_logs((), MeshConfig()) is None
    assert compile_access_logs((), MeshConfig(accessLogFile="/dev/stdout")) is None
    into = (LogTarget("/var/log/mesh"),)
    assert compile_access_logs((), MeshConfig(accessLogFile="/var/log/mesh")) == BothAccessLogs(into, into)
    # A side of which no provider is told has the mesh's file, as in Istio.
    assert logs((ROOT, f"{{{CLIENT}, {CUSTOM}}}"), accessLogFile="/dev/stdout") == ({"envoy-json": ""}, {"envoy": ""})


@pytest.mark.parametrize(
    ("provider", "expected"),
    [
        (EnvoyFileAccessLogProvider(), LogTarget("", "TEXT")),
        (EnvoyFileAccessLogProvider("/log"), LogTarget("/log", "TEXT")),
        (
            EnvoyFileAccessLogProvider("/log", LogFormat(text="%RESPONSE_CODE%"), omitEmptyValues=True),
            LogTarget("/log", "TEXT", "%RESPONSE_CODE%", omit_empty=True),
        ),
        (
            EnvoyFileAccessLogProvider(
                logFormat=LogFormat(labels=Map({"a": "%RESPONSE_CODE%", "b": Map({"c": ("d",)})}))
            ),
            LogTarget("", "JSON", '{"a": "%RESPONSE_CODE%", "b": {"c": ["d"]}}'),
        ),
        (EnvoyFileAccessLogProvider(logFormat=LogFormat(labels=Map())), LogTarget("", "JSON")),
        (EnvoyFileAccessLogProvider(logFormat=LogFormat(text="%NOPE%")), LogTarget("", "TEXT", "-")),
    ],
)
def test_formats_of_providers(provider: EnvoyFileAccessLogProvider, expected: LogTarget) -> None:
    assert file_log_target("mine", provider) == expected


HOST = "logs.tools.svc.cluster.local"


def targets(snapshot: Snapshot) -> tuple[tuple[LogTarget, ...], tuple[LogTarget, ...]]:
    """A client's and a server's."""
    logs = snapshot.telemetry.access_logs
    assert logs is not None
    return logs.client, logs.server


def test_each_kind_of_provider() -> None:
    snapshot = compiled(LOG_PROVIDERS, LOGGING_SIDECAR)
    node = "sidecar~10.0.0.7~web-1.default~default.svc.cluster.local"
    (otel,), (http, tcp) = targets(snapshot)
    labels = (("a", "5"), ("b", "%PROTOCOL%"), ("c", '{"d": "50%%"}'))
    collector = LogCollector("otel", LogForm.OTLP, "mine", f"outbound|4317||{HOST}", HOST, node, labels)
    assert otel == LogTarget(layout="%REQ(:PATH)%", condition="response.code >= 500", collector=collector)
    assert http.collector == LogCollector(
        "http",
        LogForm.ENVOY_HTTP,
        "http_envoy_accesslog",
        "outbound|9000||logs.example.com",
        "logs.example.com:9000",
        node,
        request_headers=("x-a",),
        response_headers=("x-b",),
        response_trailers=("x-c",),
        states=("upstream_peer", "downstream_peer"),
    )
    assert tcp.collector is not None
    assert (tcp.collector.log_name, tcp.collector.states) == ("tcp_envoy_accesslog", ("upstream_peer",))
    reached = {each.name: each.http2 for each in snapshot.clusters if each.name.split("|")[1:2] != ["8080"]}
    assert reached.items() >= {"outbound|9000||logs.example.com": True, "outbound|9001||10.1.1.1": True}.items()
    assert {each.cluster for each in snapshot.endpoints} >= {
        "outbound|9000||logs.example.com",
        f"outbound|4317||{HOST}",
    }


def test_the_collector_is_not_told_of_itself() -> None:
    own = ProxyAttributes(namespace="tools", labels=(("app", "logs"),), app_ports=(4000,), name="logs-1")
    (otel,), _ = targets(compiled(LOG_PROVIDERS, own))
    assert otel.collector is not None
    assert otel.collector.own_ports == (4000,)


def test_a_gateway_is_a_router() -> None:
    (otel,), _ = targets(compiled(LOG_PROVIDERS, GATEWAY))
    assert otel.collector is not None
    assert otel.collector.node.startswith("router~")
