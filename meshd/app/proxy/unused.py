"""Finds the flags and variables of a proxy that have no effect in its mode.

The command line refuses contradictions. These settings are only reported, because one file of variables often serves
several proxies. ``tests/app/proxy/test_unused.py`` tries each setting in each mode.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from typing import Final

import attrs

from meshd.app.pem import read_pem
from meshd.app.proxy.discovery import find_agent
from meshd.app.settings import ProxySettings, SidecarSettings
from meshd.errors import describe_os_error
from meshd.pem import CERTIFICATE, pem_problem
from meshd.protocol.messages.scraping import OUTPUT_CERTS, SECURE_MERGED_PORT, SECURE_PORT
from meshd.proxy.limits import DnsLimits

ENVOY_LIMITS: Final = frozenset(
    {
        *("connections", "connection_age", "connect", "memory", "drain_grace", "refuse_misdirected"),
        *("max_head", "max_headers", "underscores", "h2_max_streams"),
        *("header_timeout", "idle_timeout", "stream_idle_timeout"),
        *("sniff_timeout", "server_first_timeout", "handshake_timeout"),
    }
)
"""The limits of the traffic that also apply with ``--envoy``."""
AGENT_VARIABLE: Final = "SPIFFE_ENDPOINT_SOCKET"

_Unused = Iterator[tuple[str, str]]
"""The names of settings, each with the reason."""


def unused_settings(settings: ProxySettings, environ: Mapping[str, str]) -> dict[str, str]:
    """A message for each such setting, by its name."""
    unused = [*_unused_limits(settings), *_unused_for_identity(settings, environ), *_unused_roots(settings, environ)]
    if isinstance(settings, SidecarSettings):
        unused += [*_unused_for_callers(settings), *_unused_pages(settings)]
    return {name: f"{name} has no effect, because {reason}" for name, reason in unused}


def _given(values: Mapping[str, object], reason: str) -> _Unused:
    return ((name, reason) for name, value in values.items() if value)


def _unused_for_callers(settings: SidecarSettings) -> _Unused:
    if settings.upstream is None and not settings.captured:
        flags = {
            "--inbound": settings.inbound.explicit,
            "--advertise": settings.advertise,
            "--protocol": settings.protocol,
            "--exec-probes": settings.exec_probes,
            "--plain": settings.plain,
        }
        yield from _given(flags, "a sidecar without --upstream or --captured accepts no requests")
    if settings.captured and settings.protocol:
        yield "--protocol", "with --captured, the ports of the Services define the protocols"
    if settings.captured and settings.exec_probes and not settings.workload.group:
        yield "--exec-probes", "with --captured, only --group gives a sidecar a probe"
    is_probed_address = settings.captured and (settings.app_probes.by_path or settings.workload.group)
    if settings.is_standalone and settings.advertise and not is_probed_address:
        yield "--advertise", "a sidecar with --config registers at no control plane"


def _unused_pages(settings: SidecarSettings) -> _Unused:
    if settings.health.address is not None:
        return
    if settings.app_probes.by_path:
        yield "--app-probes", "--health is off"
    agent_has_metrics = settings.istio_agent.address is not None and settings.stats.address is not None
    if settings.app_metrics and not (agent_has_metrics or settings.scraping.secure_merged_port):
        yield "--app-metrics", "--health is off"


def _unused_limits(settings: ProxySettings) -> _Unused:
    has_dns = isinstance(settings, SidecarSettings) and settings.dns is not None
    for limit in settings.limits:
        name = f"--limit {limit.name.replace('_', '-')}"
        if limit.name in attrs.fields_dict(DnsLimits):
            if not has_dns:
                yield name, "only a sidecar with --dns has a DNS proxy"
        elif settings.envoy and limit.name not in ENVOY_LIMITS:
            yield name, "it is unsupported with --envoy"


def _unused_for_identity(settings: ProxySettings, environ: Mapping[str, str]) -> _Unused:
    control, scraping = settings.control, settings.scraping
    if settings.is_standalone and control.url:
        yield "--control", "--acme, --mesh-config and --mesh-networks make a gateway with --config standalone"
    if "BEGIN X509 CRL" in control.trust_bundle:
        yield "the revocation list in --trust-bundle", "the mesh's lists come from `meshd control --ca-crl`"
    endpoint = environ.get(AGENT_VARIABLE, "")
    # Port 0 is no address. It only keeps a proxy from using the agent at the default path.
    if endpoint and not endpoint.endswith(":0") and not find_agent(environ):
        yield AGENT_VARIABLE, "it does not have the form unix:///PATH"
    if settings.is_standalone and not find_agent(environ):
        variables = {
            OUTPUT_CERTS: scraping.certificate_directory,
            SECURE_PORT: scraping.secure_port,
            SECURE_MERGED_PORT: scraping.secure_merged_port,
        }
        yield from _given(variables, "a proxy without a control plane or a node agent has no certificate")


def _unused_roots(settings: ProxySettings, environ: Mapping[str, str]) -> _Unused:
    directories = environ.get("SSL_CERT_DIR", "")
    if directories and not any(map(os.path.isdir, directories.split(os.pathsep))):
        yield "SSL_CERT_DIR", f"{directories} is not a directory"
    file = environ.get("SSL_CERT_FILE", "")
    if not file or file == os.devnull:
        return
    try:
        text = read_pem(file)
    except OSError as error:
        yield "SSL_CERT_FILE", f"{file} cannot be read: {describe_os_error(error)}"
        return
    # Only OpenSSL reads its own format.
    is_for_openssl = "BEGIN TRUSTED CERTIFICATE" in text and not settings.envoy
    if not is_for_openssl and (problem := pem_problem(text, CERTIFICATE)):
        yield "SSL_CERT_FILE", f"{file} {problem}"
