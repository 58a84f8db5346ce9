"""The admin interface of a proxy with several workers: merges the pages of all workers into one.

``/clusters`` and ``/listeners`` have the same entries in every worker, but other numbers. Counters are added, and
descriptions are used once. An endpoint is healthy if every worker considers it healthy.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

import trio

from meshd.app.workers import messages
from meshd.app.workers.handle import WorkerHandle
from meshd.errors import ConfigError
from meshd.protocol.snapshot.cluster import THRESHOLDS
from meshd.proxy.admin.server import Action, Page, Query, metrics_page
from meshd.proxy.engine import Engine

if TYPE_CHECKING:
    from meshd.protocol.messages.calls import RecordedCalls

# Merges the admin pages of several workers into one page.

DESCRIBING: Final = frozenset({"weight", "priority", *THRESHOLDS})
"""Numbers that are no counters."""
HEALTHY: Final = "healthy"
IDENTIFYING: Final = ("name", "address")
"""The fields that identify the entries of a list in all workers."""


def merge_text(pages: Iterable[str]) -> str:
    """Lines in Envoy's format ``cluster::host::key::value``. Other lines are used once."""
    rows: dict[str, list[str]] = {}
    for page in pages:
        for line in page.splitlines():
            name, _, value = line.rpartition("::")
            rows.setdefault(name or line, []).append(value)
    # A cluster may have endpoints in one worker only, while another one still resolves names.
    hosts = {name.partition("::")[0] for name in rows if name.count("::") > 1 and "::default_priority::" not in name}
    lines = []
    for name, values in rows.items():
        value = _text_value(name.rpartition("::")[2], values)
        if value != "no hosts" or name not in hosts:
            lines.append(f"{name}::{value}\n")
    return "".join(lines)


def _text_value(key: str, values: Sequence[str]) -> str:
    if key.endswith("_open"):
        return max(values)
    if key not in DESCRIBING and all(value.isdecimal() for value in values):
        return str(sum(map(int, values)))
    if key == "health_flags":
        flags = dict.fromkeys(value for value in values if value != HEALTHY)
        return "".join(flags) or HEALTHY
    return values[0]


def merge_json(pages: Iterable[bytes]) -> Any:
    """The same for JSON pages.

    Raises:
        ValueError: a page is not JSON.
    """
    return _merged("", [json.loads(page) for page in pages])


def _merged(key: str, values: Sequence[Any]) -> Any:
    first = values[0]
    if isinstance(first, dict):
        names = dict.fromkeys(name for value in values for name in value)
        return {name: _merged(name, [value[name] for value in values if name in value]) for name in names}
    if isinstance(first, list):
        entries: dict[str, list[Any]] = {}
        for entry in (entry for value in values for entry in value):
            entries.setdefault(_identity(entry), []).append(entry)
        return [_merged("", same) for same in entries.values()]
    if isinstance(first, bool):
        return all(values) if key == HEALTHY else any(values)
    if key.endswith("_open"):
        return max(values)
    if isinstance(first, int | float) and key not in DESCRIBING:
        return sum(values)
    return first


def _identity(entry: Any) -> str:
    found = [str(entry[key]) for key in IDENTIFYING if key in entry] if isinstance(entry, dict) else []
    return " ".join(found) or json.dumps(entry)


# The admin interface of a proxy with several workers. It merges their responses into one page.

JSON = "application/json"


class WorkerAdminPages:
    """Created by a ``WorkerSupervisor``. ``members`` returns the current workers."""

    def __init__(self, engine: Engine, members: Callable[[], Iterable[WorkerHandle]]) -> None:
        self._engine = engine
        self._members = members

    def pages(self) -> dict[str, Action]:
        """Admin pages that the workers serve, not the supervisor."""
        return {
            "/stats/prometheus": Action(self.metrics),
            "/clusters": Action(self.clusters),
            "/listeners": Action(self.listeners),
            messages.PATH: Action(self.requests),
        }

    async def metrics(self, _query: Query) -> Page:
        """The metrics of all workers on one page, up to now."""
        await self._ask("/stats")
        return metrics_page(self._engine.world.registry)

    async def clusters(self, query: Query) -> Page:
        """The endpoints with their total load."""
        return await self._merged("/clusters", query)

    async def listeners(self, query: Query) -> Page:
        """The listeners and their addresses."""
        return await self._merged("/listeners", query)

    async def requests(self, query: Query) -> Page:
        """The last requests of all workers; see ``Admin.requests``."""
        from meshd.telemetry.recorder.json import Wanted

        try:
            limit = Wanted.read(query, self._engine.world.wall_clock()).limit
        except ConfigError as error:
            return Page(f"?{error}\n".encode(), 400)
        merged = messages.merge_recordings(await self._ask(messages.recorder_path(query)), limit)
        return Page(json.dumps(merged).encode() + b"\n", content_type=JSON)

    async def kinds_of_calls(self) -> list[RecordedCalls]:
        """The kinds of the calls of all workers since the last time."""
        # Only proxies with a control plane need this module.
        from meshd.telemetry.calls.file import read_calls

        answers = await self._ask(messages.CALLS)
        return [calls for answer in answers for calls in read_calls(answer.splitlines(), "a worker")]

    async def _merged(self, path: str, query: Query) -> Page:
        as_json = query.get("format") == "json"
        answers = await self._ask(path, as_json=as_json)
        if not answers:
            return Page(b"no worker answers\n", 503)
        if as_json:
            return Page(json.dumps(merge_json(answers), indent=1).encode() + b"\n", content_type=JSON)
        return Page(merge_text(answer.decode() for answer in answers).encode())

    async def _ask(self, path: str, *, as_json: bool = False) -> list[bytes]:
        """The responses of the workers that respond, in their order."""
        found: dict[int, bytes] = {}

        async def ask(member: WorkerHandle) -> None:
            answer = await member.ask(path, as_json=as_json)
            if answer is not None:
                found[member.place.index] = answer

        async with trio.open_nursery() as ask_nursery:
            for member in self._members():
                ask_nursery.start_soon(ask, member)
        return [found[index] for index in sorted(found)]
