"""Gets the services that proxies have registered at the control plane of some files."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import attrs

from meshd.cli.clients.meshes import find_local_control_plane
from meshd.control.sources.sidecars.tunnels import TunnelIndex
from meshd.control.sources.sidecars.workloads import Workload, documents
from meshd.errors import MeshdError
from meshd.protocol.messages.proxy import RegistrationsResponse, read

logger = logging.getLogger(__name__)
if TYPE_CHECKING:
    from meshd.config.model.proxy import ProxyAttributes
    from meshd.config.yaml.document import Document

TIMEOUT = 5.0
"""Seconds to wait. Files can be analyzed without this response."""


@attrs.frozen
class Registrations:
    """What the proxies of a running mesh add to its files."""

    documents: tuple[Document, ...] = ()
    """The services and workloads of the sidecars."""
    proxies: tuple[ProxyAttributes, ...] = ()


def fetch_registrations(paths: Iterable[Path]) -> Registrations:
    """What proxies have registered, if these paths are the store of this user's running control plane.

    Without it, the analysis would report each registered service without a resource as unknown. If the control
    plane does not respond, or is too old for this request, the result is empty.
    """
    descriptor = find_local_control_plane()
    if descriptor is None:
        return Registrations()
    # Without a control plane, the command does not load the HTTP client.
    from meshd.cli.clients.control import CONTROL_LIMITS, api_service, query_control_plane
    from meshd.control.registry.status import scope_of

    limits = attrs.evolve(CONTROL_LIMITS, answer=TIMEOUT, total=TIMEOUT)
    try:
        plain = query_control_plane(api_service(descriptor, limits), dict[str, Any], "registrations")
        response = read(RegistrationsResponse, json.dumps(plain).encode(), limit=limits.body * 2, lenient=True)
        if response.store and any(Path(response.store).resolve().is_relative_to(path.resolve()) for path in paths):
            workloads = tuple(
                Workload(each.namespace, each.service_account, each.node, each.registration, each.home)
                for each in response.workloads
            )
            proxies = tuple(scope_of(workload, "cluster.local") for workload in workloads)
            return Registrations(documents(map(TunnelIndex(workloads).with_route, workloads)), proxies)
    except MeshdError as error:
        logger.debug("the control plane does not return the registered services", extra={"error": str(error)})
    return Registrations()
