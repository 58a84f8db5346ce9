"""``--state-secret``: the control planes keep their state in Secrets of their cluster."""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.app.control.kubernetes.store import SCHEME, find_access
from meshd.app.control.settings import ControlSettings
from meshd.app.kubeconfig import api_server
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.tls.clients import client_context
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.control.peers.table import Peers
from meshd.control.replicas.checkpoint import Checkpoint
from meshd.control.replicas.kubernetes.client import SecretClient
from meshd.control.replicas.state import NoEncryption, StateStore
from meshd.control.replicas.sync import INITIAL_MARK, read_mark
from meshd.control.sources.kubernetes.client import ApiServer
from meshd.errors import ConfigError, MeshdError
from meshd.net.clients.service import Limits, ServiceError
from meshd.net.log_limit import ProblemLog
from meshd.units import SECONDS

logger = logging.getLogger(__name__)

LIMITS: Final = Limits(answer=4 * SECONDS, total=8 * SECONDS, body=64 * 1024 * 1024, tries=2)
"""A proxy waits 15 seconds for its certificate."""
RETRY_DELAY: Final = 1 * SECONDS
REPAIR_INTERVAL: Final = 600 * SECONDS


def open_secret_client(store: Path, secret: ServiceAddress, deps: ProcessDependencies) -> SecretClient:
    """Return the client for a Secret in the cluster of ``--store``. The caller closes it.

    Raises:
        ConfigError: the API server is unknown.
    """
    access = partial(find_access, str(store).removeprefix(SCHEME), os.environ)
    try:
        access()
    except ConfigError as error:
        raise ConfigError(f"--store kubernetes://: {error}") from error
    server = ApiServer(lambda: api_server(access(), LIMITS), client_context(deps))
    return SecretClient(server, secret.namespace, secret.name)


def state_store_of(client: SecretClient) -> StateStore:
    """Return the shared state in a Secret."""
    return StateStore(client, "", NoEncryption(), client.place)


@attrs.frozen(eq=False)
class ClusterState:
    """The work that a state in Secrets needs in addition to one in etcd."""

    client: SecretClient
    checkpoint: Checkpoint

    @classmethod
    def open(
        cls, settings: ControlSettings, secret: ServiceAddress, state: Path, deps: ProcessDependencies
    ) -> ClusterState:
        """Raises ConfigError if the API server is unknown."""
        client = open_secret_client(settings.store, secret, deps)
        return cls(client, Checkpoint(state, client, deps.work))

    async def prepare(self) -> None:
        """Fill a new directory from the checkpoint. It waits for the API server.

        Raises:
            ConfigError: the Secrets are damaged.
        """
        if read_mark(self.checkpoint.state) not in (None, INITIAL_MARK):
            # Only the container was restarted. It also starts while the API server does not respond.
            return
        problems = ProblemLog(logger, "the control plane waits for its state")
        while True:
            try:
                await self.checkpoint.restore()
            except ServiceError as error:
                problems.set(error)
                await trio.sleep(RETRY_DELAY)
            else:
                return

    def follow(self, peers: Peers) -> None:
        """Let the reports of control planes expire when these stop."""
        self.client.holder = peers.local().name
        self.client.running = lambda: {peer.name for peer in peers.running}

    def tasks(self) -> Iterator[Callable[[], Awaitable[None]]]:
        """The tasks that run while the control plane serves."""
        client = self.client
        yield partial(self.checkpoint.run, lambda: all(client.holder < name for name in client.running()))
        yield self._repair

    async def _repair(self) -> None:
        while True:
            await trio.sleep(REPAIR_INTERVAL)
            try:
                await self.client.repair()
            except MeshdError as error:
                logger.debug("the parts of the state cannot be checked", extra={"error": str(error)})
