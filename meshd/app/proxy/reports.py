"""What a proxy reports to its control plane: ejected endpoints and recorded requests."""

from __future__ import annotations

import json
from collections.abc import Mapping
from math import ceil
from typing import TYPE_CHECKING, Any

import trio

from meshd.protocol.messages.proxy import write
from meshd.protocol.messages.reports import EJECTED_HEADER, LONGEST_EJECTION, MOST_EJECTED, Ejected, Ejections
from meshd.proxy.engine import Engine
from meshd.proxy.upstream.endpoint import Ejection
from meshd.telemetry.recorder.json import Wanted, render_records

if TYPE_CHECKING:
    from meshd.app.proxy.data_plane import DataPlane


# The endpoints that a proxy has ejected, for its control plane. Loaded with the first ejection.


class EjectedEndpoints:
    """The ejected endpoints of one proxy, with any number of processes."""

    def __init__(self) -> None:
        # The whole mutable state: for each endpoint of a cluster, the reason and the end of the ejection.
        self._out: dict[tuple[str, str], Ejection] = {}

    def note(self, cluster: str, host: str, ejection: Ejection | None) -> None:
        """See ``ProxyDependencies.on_ejection``."""
        if ejection is None:
            self._out.pop((cluster, host), None)
        else:
            self._out[cluster, host] = ejection

    def ejections(self) -> Ejections:
        """The currently ejected endpoints. If there are many, those with the latest end are returned."""
        now = trio.current_time()
        self._out = {key: each for key, each in self._out.items() if each.until > now}
        longest = sorted(self._out.items(), key=lambda item: -item[1].until)
        named = (
            Ejected(cluster, host, each.why, min(ceil(each.until - now), LONGEST_EJECTION))
            for (cluster, host), each in longest[:MOST_EJECTED]
        )
        return Ejections(tuple(named), max(0, len(longest) - MOST_EJECTED))

    def headers(self) -> tuple[tuple[bytes, bytes], ...]:
        """The data about them for a request to the control plane."""
        found = self.ejections()
        return ((EJECTED_HEADER, write(found)),) if found else ()


# The recorded requests of a proxy, for its control plane.


async def recall(crew: DataPlane | None, engine: Engine, query: Mapping[str, str]) -> list[dict[str, Any]]:
    """The newest records.

    Args:
        crew: Handles the traffic, if the engine does not.
        engine: Handles the traffic otherwise.
        query: The filters, as for the admin interface's ``/requests``.
    """
    if crew is not None:
        body = (await crew.requests(dict(query))).body
    else:
        world = engine.world
        wall = world.wall_clock()
        body = render_records(world.recorder, Wanted.read(query, wall), now=trio.current_time(), wall=wall)
    found: list[dict[str, Any]] = json.loads(body if isinstance(body, bytes) else b"".join(body))["requests"]
    return found
