"""Computes the limits of a proxy from the defaults of its role, its flags and its machine."""

from __future__ import annotations

import logging

import attrs

from meshd.app.process.resources import default_limit
from meshd.app.settings import DRAIN_TIMEOUT, ProxySettings
from meshd.net import open_files
from meshd.net.linux import require_linux
from meshd.proxy.flags import Limits, with_settings

logger = logging.getLogger(__name__)

FEW_CONNECTIONS = 4096
"""If the limit of open files lowers the default limit of connections below this number, the log has a warning."""


def effective_limits(defaults: Limits, settings: ProxySettings, max_open_files: int, max_workers: int) -> Limits:
    """The limits for the whole proxy. Workers share them.

    Raises:
        StartError: this system does not support one of them.
    """
    limits = with_settings(defaults, (*settings.default_limits, *settings.limits))
    memory = limits.proxy.memory
    if not _is_given("memory", settings):
        memory = default_limit()
    elif memory:
        require_linux("--limit memory", "which tells a process its memory use; omit the limit")
    drain_timeout = DRAIN_TIMEOUT if settings.drain_timeout is None else settings.drain_timeout
    # The workers of an Envoy are threads, which share the files of one process.
    processes = 1 if settings.envoy else max_workers
    connections = _max_connections(limits.proxy.connections, settings, max_open_files, processes)
    proxy_limits = attrs.evolve(limits.proxy, drain_timeout=drain_timeout, memory=memory, connections=connections)
    return attrs.evolve(limits, proxy=proxy_limits)


def _is_given(name: str, settings: ProxySettings) -> bool:
    return any(setting.name == name for setting in settings.limits)


def _max_connections(wanted: int, settings: ProxySettings, max_open_files: int, processes: int) -> int:
    possible = open_files.max_sockets(max_open_files) * processes
    expected = wanted
    if not _is_given("connections", settings):
        # A busy client also needs a socket to its server. An operator who sets the limit may expect idle clients.
        possible //= 2
        expected = FEW_CONNECTIONS
    if possible < expected:
        logger.warning(
            "the hard limit of %d open files allows only %d connections: %s", max_open_files, possible, open_files.HINT
        )
    return min(wanted, possible)
