"""Asks the store whether a mesh exists, before a control plane without a CA creates one (``control/ca/new_root.py``)."""

from __future__ import annotations

import logging
from contextlib import closing
from pathlib import Path
from typing import Final

import trio

from meshd.app.control.kubernetes.store import own_cluster, server_for_url
from meshd.app.control.kubernetes.webhooks import CONFIGURATION
from meshd.app.control.peers import open_etcd_roster
from meshd.app.control.settings import ControlSettings
from meshd.app.control.store_url import etcd_of, is_etcd
from meshd.app.process.runtime import ProcessDependencies
from meshd.control.ca.new_root import ExistingMesh, check_new_ca
from meshd.control.kubernetes.existing_mesh import find_mesh
from meshd.net.clients.service import ServiceError
from meshd.net.log_limit import ProblemLog
from meshd.units import SECONDS

logger = logging.getLogger(__name__)

RETRY_DELAY: Final = 2 * SECONDS


async def check_no_mesh(settings: ControlSettings, state: Path, deps: ProcessDependencies) -> None:
    """Wait until the store responds, and check that a new CA would not replace a lost one.

    Raises:
        ConfigError: a mesh exists.
    """
    if settings.ca is not None or settings.vault is not None:
        return
    problems = ProblemLog(logger, "the control plane has no CA, and waits to learn whether a mesh exists")
    while True:
        try:
            mesh = await _find_mesh(settings, deps)
            break
        except ServiceError as error:
            problems.set(error)
            await trio.sleep(RETRY_DELAY)
    if (secret := settings.state_secret) is not None:
        origin, restore = f"the Secret {secret.namespace}/{secret.name}", "restore its Secrets from a backup"
    elif settings.state_key is not None:
        origin, restore = "the state in etcd", "start a control plane that has a copy of it, or run `meshd state load`"
    else:
        origin, restore = str(state), "restore this directory from a backup, or give the right one with --state"
    check_new_ca(mesh, settings.abandon_root, restore=restore, origin=origin)


async def _find_mesh(settings: ControlSettings, deps: ProcessDependencies) -> ExistingMesh | None:
    place = own_cluster(settings)
    if place is not None and (settings.webhooks.address is not None or settings.state_secret is not None):
        with closing(server_for_url(place, deps)) as server:
            return await find_mesh(server, CONFIGURATION, f"https://{settings.webhook_service.host}:15012")
    return await _find_in_etcd(settings, deps) if is_etcd(settings.store) else None


async def _find_in_etcd(settings: ControlSettings, deps: ProcessDependencies) -> ExistingMesh | None:
    """The record of a control plane stays after its end, and has its roots."""
    with closing(open_etcd_roster(etcd_of(settings.store), deps)) as roster:
        peers = [each.peer for each in await roster.read() if each.peer.roots]
    for peer in peers:
        if settings.state_key is not None or peer.name == settings.instance_name(deps.hostname):
            return ExistingMesh(min(peer.roots), f"the record of the control plane {peer.name} in etcd")
    if peers:
        # Without a shared state, several meshes may use one configuration.
        logger.warning(
            "this control plane starts a separate mesh with a new CA, although others use the same etcd; to join their "
            "mesh, start all of them with --state-key",
            extra={"others": ", ".join(peer.name for peer in peers)},
        )
    return None
