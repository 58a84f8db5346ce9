"""The admin interface of a proxy with several workers: merges the pages of all workers into one.

``/clusters`` and ``/listeners`` have the same entries in every worker, but other numbers. Counters are added, and
descriptions are used once. An endpoint is healthy if every worker considers it healthy.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import urlencode

import trio

from meshd.app.workers import messages
from meshd.app.workers.handle import WorkerHandle
from meshd.errors import ConfigError
from meshd.protocol.snapshot.cluster import THRESHOLDS
from meshd.proxy.admin.server import Action, Page, Query, json_page, metrics_page
from meshd.proxy.engine import Engine

if TYPE_CHECKING:
    from meshd.protocol.messages.calls import RecordedCalls


NON_COUNTER_FIELDS: Final = frozenset({"weight", "priority", *THRESHOLDS})
"""Numbers that are no counters."""
HEALTHY: Final = "healthy"
KEY_FIELDS: Final = ("name", "address")
"""The fields that identify the entries of a list in all workers."""
JSON = "application/json"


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
    if key not in NON_COUNTER_FIELDS and all(value.isdecimal() for value in values):
        return str(sum(map(int, values)))
    if key == "health_flags":
        flags = dict.fromkeys(f"/{flag}" for value in values for flag in value.split("/")[1:])
        return "".join(flags) or HEALTHY
    return values[0]


def merge_json(pages: Iterable[bytes]) -> Any:
    """The same for JSON pages.

    Raises:
        ValueError: a page is not JSON.
    """
    return _merge_values("", [json.loads(page) for page in pages])


def _merge_values(key: str, values: Sequence[Any]) -> Any:
    first = values[0]
    if isinstance(first, dict):
        names = dict.fromkeys(name for value in values for name in value)
        return {name: _merge_values(name, [value[name] for value in values if name in value]) for name in names}
    if isinstance(first, list):
        entries: dict[str, list[Any]] = {}
        for entry in (entry for value in values for entry in value):
            entries.setdefault(_entry_key(entry), []).append(entry)
        return [_merge_values("", same) for same in entries.values()]
    if isinstance(first, bool):
        return all(values) if key == HEALTHY else any(values)
    if key.endswith("_open"):
        return max(values)
    if isinstance(first, int | float) and key not in NON_COUNTER_FIELDS:
        return sum(values)
    return first


def _entry_key(entry: Any) -> str:
    parts = [str(entry[key]) for key in KEY_FIELDS if key in entry] if isinstance(entry, dict) else []
    return " ".join(parts) or json.dumps(entry)


class WorkerAdminPages:
    """Fetches a page from all workers, and merges the responses. ``workers`` returns the current workers."""

    def __init__(self, engine: Engine, workers: Callable[[], Iterable[WorkerHandle]]) -> None:
        self._engine = engine
        self._workers = workers

    def pages(self) -> dict[str, Action]:
        """Admin pages that the workers serve, not the supervisor."""
        return {
            "/stats/prometheus": Action(self.metrics),
            "/stats": Action(self._statistics),
            "/drain_listeners": Action(self._drain_listeners, changes=True),
            "/clusters": Action(partial(self._merged, "/clusters")),
            "/listeners": Action(partial(self._merged, "/listeners")),
            messages.REQUESTS_PATH: Action(self.requests),
        }

    async def metrics(self, _query: Query) -> Page:
        """The metrics of all workers on one page, up to now."""
        await self._fetch_pages("/stats")
        return metrics_page(self._engine.deps.registry)

    async def _statistics(self, _query: Query) -> Page:
        """One piece of JSON from each worker, which ``app/proxy/envoy_pages.py`` merges."""
        return Page([each for each in await self._fetch_pages("/statistics") if each])

    async def _drain_listeners(self, query: Query) -> Page:
        await self._fetch_pages(f"/drain_listeners?{urlencode(query)}")
        return Page(b"OK\n")

    async def requests(self, query: Query) -> Page:
        """The last requests of all workers; see ``Admin.requests``."""
        from meshd.telemetry.recorder.json import RecordFilter

        try:
            limit = RecordFilter.read(query, self._engine.deps.wall_clock()).limit
        except ConfigError as error:
            return Page(f"?{error}\n".encode(), 400)
        merged = messages.merge_recordings(
            await self._fetch_pages(f"{messages.REQUESTS_PATH}?{urlencode(query)}"), limit
        )
        return Page(json.dumps(merged).encode() + b"\n", content_type=JSON)

    async def kinds_of_calls(self) -> list[RecordedCalls]:
        """The kinds of the calls of all workers since the last time."""
        # Only proxies with a control plane need this module.
        from meshd.telemetry.calls.file import read_calls

        responses = await self._fetch_pages(messages.CALLS_PATH)
        return [calls for response in responses for calls in read_calls(response.splitlines(), "a worker")]

    async def file_problems(self) -> dict[str, str]:
        """The certificates in files that a worker cannot serve, with the reasons."""
        pages = (json.loads(each) for each in await self._fetch_pages(messages.FILES_PATH) if each)
        return {name: f"a worker cannot use it: {problem}" for page in pages for name, problem in page.items()}

    async def _merged(self, path: str, query: Query) -> Page:
        as_json = query.get("format") == "json"
        responses = await self._fetch_pages(path, as_json=as_json)
        if not responses:
            return Page(b"no worker answers\n", 503)
        if as_json:
            return json_page(merge_json(responses))
        return Page(merge_text(response.decode() for response in responses).encode())

    async def _fetch_pages(self, path: str, *, as_json: bool = False) -> list[bytes]:
        """The responses of the workers that respond, in their order."""
        pages: dict[int, bytes] = {}

        async def fetch_page(worker: WorkerHandle) -> None:
            response = await worker.fetch_page(path, as_json=as_json)
            if response is not None:
                pages[worker.position.index] = response

        async with trio.open_nursery() as fetch_nursery:
            for worker in self._workers():
                fetch_nursery.start_soon(fetch_page, worker)
        return [pages[index] for index in sorted(pages)]
