"""A control plane that is built: runs its tasks, and stops or reloads its parts."""

from __future__ import annotations

import logging
import os
from collections.abc import Sequence
from typing import Final

import trio

from meshd.app.control.api import ServedApi
from meshd.app.control.ca import Ca
from meshd.app.control.pipeline import ConfigPipeline
from meshd.app.control.startup import Ports, Startup, Task
from meshd.app.control.state import OpenState
from meshd.config.documents.files import as_typed
from meshd.control.discovery import console_link
from meshd.net.owners import run_job
from meshd.net.writes import limit_writes

logger = logging.getLogger(__name__)

STDERR: Final = 2
DRAIN_TIMEOUT: Final = 0.5
"""Seconds for the last responses. A client that does not finish its request must not delay the end."""


class Components:
    """The result of ``open_control_plane``. Only tests use its parts from outside."""

    def __init__(
        self, startup: Startup, ports: Ports, state: OpenState, ca: Ca, pipeline: ConfigPipeline, *, served: ServedApi
    ) -> None:
        self._startup, self._ports, self._listener = startup, ports, served.listener
        self.ca, self.pipeline, self.api, self.check_metrics = ca, pipeline, served.api, served.check_metrics
        self.state, self.registry = state.directory, startup.metrics
        self.authority, self.secret, self.audit, self.publisher = ca.authority, ca.secret, state.audit, state.publisher
        self.api_context = context = served.api.context
        self.nodes, self.services, self.calls = context.nodes, context.services, context.calls

    async def run(self, extra_jobs: Sequence[Task]) -> None:
        """Serve until cancelled. The control plane is ready when it has published the store."""
        limit_writes()
        async with trio.open_nursery() as control_nursery:
            for job in (*extra_jobs, *self._startup.jobs, self._report_ready):
                control_nursery.start_soon(run_job, job)
            for server in self._startup.servers:
                control_nursery.start_soon(server)
            self._log_addresses()

    async def _report_ready(self) -> None:
        await self.pipeline.published.wait()
        self._startup.deps.on_ready()

    def _log_addresses(self) -> None:
        console = self._ports.console_address
        logger.info(
            "serving",
            extra={
                "api": f"https://{self._ports.api.address}",
                "console": f"http://{console}" if console else "off",
                "store": as_typed(self._startup.settings.store),
                "ca_hash": self.authority.pin,
            },
        )
        if console is not None:
            # Others can read a log file or the journal.
            link = console_link(str(console), self.secret) if os.isatty(STDERR) else f"http://{console}/"
            logger.info("the web console is available", extra={"at": link})

    async def drain(self) -> None:
        """Answer waiting requests, and close connections."""
        context = self.api_context
        if context.notifier is not None:
            await context.notifier.drain()
        await context.peers.leave()
        context.agents.drain()
        self.api.drain()
        self._listener.drain()
        with trio.move_on_after(DRAIN_TIMEOUT):
            await self._listener.wait_closed()

    def reload(self) -> None:
        """Read the store and the trusted roots again, and open the audit log again."""
        self.pipeline.refresh()
        try:
            self.audit.reopen()
        except OSError as error:
            logger.warning("the audit log cannot be opened again", extra={"error": error.strerror})
        self.api_context.rotation.refresh(force_reload=True)
