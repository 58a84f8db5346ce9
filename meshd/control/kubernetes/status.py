"""Writes the status of Gateway API objects and Ingresses into a Kubernetes cluster, if it has changed.

Only one control plane writes: see ``election.py``.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final
from urllib.parse import quote

import attrs
import trio

from meshd.certs.spiffe.svid import utc_text
from meshd.config.kinds.aliases import plural
from meshd.config.model.gateway_api.status.conditions import ResourceStatus
from meshd.config.model.routing.ingress import CLASS
from meshd.config.model.routing.ingress_status import IngressStatus
from meshd.config.yaml.document import Document
from meshd.control.kubernetes.election import Election
from meshd.control.sources.kubernetes.client import CONFLICT, FORBIDDEN, MISSING, ApiServer
from meshd.control.sources.kubernetes.kinds import collection_path
from meshd.net.clients.service import ServiceError
from meshd.net.owners import run_job
from meshd.units import SECONDS

log = logging.getLogger(__name__)


MIN_CHECK_INTERVAL: Final = 0.3 * SECONDS
"""Time between two checks. Each write causes a change event."""
RESYNC_INTERVAL: Final = 10 * SECONDS
"""Time after which to check without a change: another control plane may have stopped, or a right may have been
granted."""

Status = ResourceStatus | IngressStatus


def path_of(document: Document) -> str:
    """Return the path of an object."""
    collection = collection_path(document.api_version, document.namespace, plural(document.kind))
    return f"{collection}/{quote(document.name, safe='')}"


@attrs.define(eq=False)
class StatusWriter:
    """Updates the status of objects.

    Args:
        server: The cluster.
        election: Decides which control plane writes.
        evaluate: Returns the present status of the objects; () if none belong to the mesh.
        wait_change: Waits until the status may have changed.
        wall_clock: Seconds since 1970.
    """

    server: ApiServer
    election: Election
    evaluate: Callable[[], Awaitable[tuple[Status, ...]]]
    wait_change: Callable[[], Awaitable[None]]
    wall_clock: Callable[[], float]
    _forbidden_kinds: frozenset[str] = attrs.field(default=frozenset(), init=False)
    _shortened: dict[str, tuple[str, dict[str, Any]]] = attrs.field(factory=dict, init=False)
    """By path: the version of an object that has stored only a part of its status, and the whole status."""

    async def run(self) -> None:
        """Write until cancelled. The Lease is only used if there are objects of the mesh."""
        while not await self.evaluate():
            await self._wait()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run_job, self.election.run)
            while True:
                if self.election.elected:
                    await self._write(each for each in await self.evaluate() if not each.is_current)
                    await self._wait()
                else:
                    await trio.sleep(SECONDS)

    async def _wait(self) -> None:
        with trio.move_on_after(RESYNC_INTERVAL):
            await self.wait_change()
        await trio.sleep(MIN_CHECK_INTERVAL)

    async def _write(self, updates: Iterable[Status]) -> None:
        refused: set[str] = set()
        for update in updates:
            kind = update.document.kind
            if kind in refused or not self.election.elected:
                continue
            try:
                await self._write_one(update)
            except ServiceError as error:
                if error.status == FORBIDDEN:
                    refused.add(kind)
                    self._log_missing_right(update.document)
                elif error.status not in {CONFLICT, MISSING}:
                    log.warning(
                        "the status of an object cannot be written",
                        extra={"object": str(update.document), "error": str(error)},
                    )
                    return
        self._forbidden_kinds = frozenset(refused)

    async def _write_one(self, update: Status) -> None:
        """Write one status. Read the object first, because others may have written to it."""
        path = path_of(update.document)
        existing = await self.server.exchange("GET", path)
        metadata, document = existing["metadata"], update.document
        # An annotation can set the class of an Ingress, and does not change the generation.
        has_same_class = (metadata.get("annotations") or {}).get(CLASS) == document.annotations.get(CLASS)
        if metadata.get("generation", 0) != document.generation or not has_same_class:
            # The object has changed in the meantime. Its new version is handled later.
            return
        before = existing.get("status") or {}
        status = update.written(before, utc_text(self.wall_clock()))
        if status == before or self._shortened.get(path) == (metadata.get("resourceVersion"), status):
            return
        written = await self.server.exchange("PUT", f"{path}/status", existing | {"status": status})
        if written.get("status") != status:
            # The cluster's resource definition has dropped some fields. Without this note, each check would write again.
            self._shortened[path] = (written["metadata"].get("resourceVersion"), status)

    def _log_missing_right(self, document: Document) -> None:
        if document.kind not in self._forbidden_kinds:
            log.warning(
                'the control plane has no permission to write the status of %(kind)s: grant "get" on %(kind)s '
                'and "update" on %(kind)s/status to its service account',
                {"kind": plural(document.kind)},
            )
