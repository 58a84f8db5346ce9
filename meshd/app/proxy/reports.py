"""What a proxy reports to its control plane: ejected endpoints and recorded requests."""

from __future__ import annotations

import json
from collections.abc import Mapping
from math import ceil
from typing import TYPE_CHECKING, Any

import trio

from meshd.protocol.messages.proxy import write
from meshd.protocol.messages.reports import (
    EJECTED_HEADER,
    MAX_EJECTED_ENDPOINTS,
    MAX_EJECTION_TIME,
    MAX_TEXT_LENGTH,
    EjectedHost,
    Ejections,
)
from meshd.proxy.engine import Engine
from meshd.proxy.upstream.endpoint import Ejection
from meshd.telemetry.recorder.json import RecordFilter, render_records
from meshd.text import mask_unprintable

if TYPE_CHECKING:
    from meshd.app.proxy.data_plane import DataPlane


class EjectedEndpoints:
    """The ejected endpoints of one proxy, with any number of processes."""

    def __init__(self) -> None:
        self._ejections: dict[tuple[str, str], Ejection] = {}

    def note(self, cluster: str, host: str, ejection: Ejection | None) -> None:
        if ejection is None:
            self._ejections.pop((cluster, host), None)
        else:
            self._ejections[cluster, host] = ejection

    def ejections(self) -> Ejections:
        """The currently ejected endpoints. If there are many, those with the latest end are returned."""
        now = trio.current_time()
        self._ejections = {key: each for key, each in self._ejections.items() if each.until > now}
        longest = sorted(self._ejections.items(), key=lambda item: -item[1].until)
        named = (
            EjectedHost(_line(cluster), _line(host), _line(each.reason), min(ceil(each.until - now), MAX_EJECTION_TIME))
            for (cluster, host), each in longest[:MAX_EJECTED_ENDPOINTS]
        )
        return Ejections(tuple(named), max(0, len(longest) - MAX_EJECTED_ENDPOINTS))

    def headers(self) -> tuple[tuple[bytes, bytes], ...]:
        """The data about them for a request to the control plane."""
        ejections = self.ejections()
        return ((EJECTED_HEADER, write(ejections)),) if ejections else ()


def _line(text: str) -> str:
    return mask_unprintable(text[:MAX_TEXT_LENGTH])


async def recorded_requests(
    data_plane: DataPlane | None, engine: Engine, query: Mapping[str, str]
) -> list[dict[str, Any]]:
    """The newest records.

    Args:
        data_plane: Handles the traffic, if the engine does not.
        engine: Handles the traffic otherwise.
        query: The filters, as for the admin interface's ``/requests``.
    """
    if data_plane is not None:
        body = (await data_plane.requests(dict(query))).body
    else:
        deps = engine.deps
        wall = deps.wall_clock()
        body = render_records(deps.recorder, RecordFilter.read(query, wall), now=trio.current_time(), wall=wall)
    rows: list[dict[str, Any]] = json.loads(body if isinstance(body, bytes) else b"".join(body))["requests"]
    return rows
