"""A source that reads the services of Nomad's own registry, and publishes them after every change.

One blocking query waits for changes of all registrations. Then all services are read. Nomad cannot report changes of
checks, so the source asks for the checks of each allocation at intervals.

The list of services leaves out what the token has no right to read, with the status 200. So a known service is removed
only after its own response was empty.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import quote, urlencode

import attrs
import trio

from meshd.config.documents.source import GeneratedEntries, SourceSet
from meshd.control.sources.instances import NOMAD, service_documents
from meshd.control.sources.known_instances import RegistryVersion, removes_instances
from meshd.control.sources.nomad_services import (
    DEFAULT_NAMESPACE,
    Allocation,
    Checks,
    ServiceName,
    ServiceRegistration,
    read_checks,
    read_key_ids,
    read_names,
    read_registrations,
    with_health,
)
from meshd.control.sources.registry_memory import MAX_LISTED_SERVICES, RegistryMemory
from meshd.errors import ConfigError
from meshd.net.clients.http import ClientContext, ServiceClient
from meshd.net.clients.liveness import PROBE_INTERVAL, PROBE_TIMEOUT
from meshd.net.clients.service import Service, ServiceError
from meshd.units import SECONDS

T = TypeVar("T")

RESYNC_INTERVAL: Final = 30 * SECONDS
"""Everything is read after this time even without a reported change, because Nomad does not report changed rights."""
READ_TIMEOUT: Final = 45 * SECONDS
"""The limit for a request that first waits for one of the connections, behind the requests for all other services."""
MIN_READ_INTERVAL: Final = 0.2 * SECONDS
"""The shortest time between two readings, because a deployment changes many instances at once."""
REQUESTS_PER_SECOND: Final = 100
"""The average rate of requests for services, and of those for checks."""
MIN_CHECK_INTERVAL: Final = 2 * SECONDS
"""The shortest time between two readings of the checks. Jobs usually run a check every 5 or 10 seconds."""
CHECK_TIMEOUT: Final = 3 * SECONDS
"""The server forwards the request to the allocation's client, which may be unreachable."""
MAX_CONCURRENT_CHECKS: Final = 4
"""Half of a client's connections, so that unreachable clients do not delay the services."""
KEYS: Final = ".well-known/jwks.json"
"""A new cluster creates its own keys. Unlike the IDs of the servers, they need no permission."""
CAPABILITIES_HINT: Final = "give the token the capability read-job, with NOMAD_TOKEN or token-file"


@attrs.define(eq=False)
class NomadApi:
    """The API of a Nomad agent. The creator must close it. ``NomadSource`` describes the arguments."""

    _service: Callable[[], Service]
    _context: ClientContext
    _region: str
    _current: Service | None = attrs.field(default=None, init=False)
    _client: ServiceClient | None = attrs.field(default=None, init=False)

    def close(self) -> None:
        """Close idle connections."""
        if self._client is not None:
            self._client.close()

    def renew(self) -> None:
        """Use the present content of the credential's files, or raise ``ConfigError``."""
        service = self._service()
        if service != self._current:
            self.close()
            # A retry could reach a server with lower indexes, and would then wait although the content differs.
            limits = attrs.evolve(service.limits, answer=PROBE_INTERVAL + PROBE_TIMEOUT, total=READ_TIMEOUT, tries=1)
            self._current, self._client = service, ServiceClient(attrs.evolve(service, limits=limits), self._context)

    async def get(self, path: str, read: Callable[[bytes], T], **query: str) -> tuple[T, int]:
        """Return the content of a response, and its index.

        Raises:
            ServiceError: the agent fails, or rejects the request.
        """
        assert self._client is not None
        name, region = self._client.name, {"region": self._region} if self._region else {}
        try:
            response = await self._client.request("GET", f"{path}?{urlencode(query | region)}")
        except ServiceError as error:
            if error.status == HTTPStatus.FORBIDDEN:
                raise ServiceError(name, "denies the request", hint=CAPABILITIES_HINT, status=error.status) from error
            raise
        index = response.headers.get(b"x-nomad-index") or b""
        try:
            return read(response.body), int(index) if index.isdigit() and len(index) <= 20 else 0
        except ConfigError as error:
            hint = "check that the URL is the address of a Nomad agent"
            raise ServiceError(name, f"sent an unexpected response: {error}", hint=hint) from error


class NomadSource:
    """A ``Source``. If the agent does not respond, the source fails, and its last set stays in force.

    Args:
        name: The registry's URL.
        service: Returns the agent with its present credential.
        context: The network, resolver and clocks for requests.
        namespace: "" for all that the token may read.
        region: "" for the agent's own.
        file: Keeps the instances over restarts.
    """

    def __init__(
        self,
        name: str,
        service: Callable[[], Service],
        context: ClientContext,
        namespace: str = "",
        region: str = "",
        *,
        file: Path | None = None,
    ) -> None:
        self.name = name
        self._make_api = partial(NomadApi, service, context, region)
        self._namespace = namespace or "*"
        # These fields are kept between runs.
        self._services: Mapping[ServiceName, tuple[ServiceRegistration, ...]] = {}
        self._checks: dict[Allocation, Checks] = {}
        self._hidden: frozenset[ServiceName] = frozenset()
        self._version = RegistryVersion()
        entries = GeneratedEntries(partial(service_documents, NOMAD, name))
        # Clients never register a service again. A job that is run again has new allocations instead of the lost ones.
        self._memory = RegistryMemory(name, file, entries, grace_period=0.0)

    async def run(self, publish: Callable[[SourceSet], None]) -> None:
        await self._memory.run(self._follow, publish)

    async def accept_loss(self) -> bool:
        """See ``LosableSource``."""
        if not self._memory.accept_loss(each.key for each in self._hidden):
            return False
        self._services = {name: each for name, each in self._services.items() if name not in self._hidden}
        return True

    async def _follow(self, publish: Callable[[SourceSet], None]) -> None:
        with closing(self._make_api()) as api:
            index = await self._read_services(api, 0)
            # The first set must be complete. Otherwise each start would remove all instances for a moment.
            await self._read_checks(api)
            publish(self._source_set())
            # If one loop fails, the source fails.
            async with trio.open_nursery() as source_nursery:
                source_nursery.start_soon(self._follow_checks, api, publish)
                while True:
                    await trio.sleep(max(MIN_READ_INTERVAL, len(self._services) / REQUESTS_PER_SECOND))
                    index = await self._read_services(api, index)
                    publish(self._source_set())

    async def _read_services(self, api: NomadApi, index: int) -> int:
        """Wait for a change after an index (0: do not wait), read all services, and return the next index."""
        before, due = index, trio.current_time() + RESYNC_INTERVAL
        # Each response is the proof that Nomad works, so the query waits only for a short time.
        wait = {"index": str(index), "wait": f"{PROBE_INTERVAL:.0f}s"} if index else {}
        while True:
            api.renew()
            started = trio.current_time()
            names, index = await api.get("v1/services", read_names, namespace=self._namespace, **wait)
            if max(1, index) != before or trio.current_time() >= due:
                break
            await trio.sleep_until(started + MIN_READ_INTERVAL)
        if not names and not index:
            # This is the response without any rights. A request for one namespace fails with the reason.
            await api.get("v1/services", read_names, namespace=DEFAULT_NAMESPACE)
        await self._read_registrations(api, names, RegistryVersion(index, await self._read_key_ids(api)))
        # A query with the index 1 always waits.
        return max(1, index)

    async def _read_key_ids(self, api: NomadApi) -> tuple[str, ...]:
        try:
            ids, _ = await api.get(KEYS, read_key_ids)
        except ServiceError as error:
            if error.temporary and self._memory.known.version.ids:
                raise
            # Older releases do not publish their keys, and a reverse proxy may forward only /v1.
            return ()
        return ids

    async def _read_registrations(self, api: NomadApi, names: frozenset[ServiceName], version: RegistryVersion) -> None:
        known = self._memory.known.registered
        services: dict[ServiceName, tuple[ServiceRegistration, ...]] = {}
        hidden: set[ServiceName] = set()

        async def read(service: ServiceName) -> None:
            path = f"v1/service/{quote(service.name, safe='')}"
            try:
                instances, _ = await api.get(path, partial(read_registrations, service), namespace=service.namespace)
            except ServiceError as error:
                if error.status != HTTPStatus.FORBIDDEN:
                    raise
                instances = self._services.get(service, ())
                hidden.add(service)
            if instances:
                services[service] = instances

        async with trio.open_nursery() as services_nursery:
            for service in names.union(map(ServiceName.of_key, known)):
                services_nursery.start_soon(read, service)
        found = {name.key: tuple(each.instance for each in group) for name, group in services.items()}
        if removes_instances(known, found):
            _, index = await api.get("v1/services", read_names, namespace=self._namespace)
            if not RegistryVersion(index, await self._read_key_ids(api)).follows(version):
                raise ServiceError("Nomad", "has lost data while its services were read", temporary=True)
        self._services, self._hidden, self._version = services, frozenset(hidden), version

    async def _follow_checks(self, api: NomadApi, publish: Callable[[SourceSet], None]) -> None:
        while True:
            await trio.sleep(max(MIN_CHECK_INTERVAL, len(self._checks) / REQUESTS_PER_SECOND))
            before = dict(self._checks)
            await self._read_checks(api)
            if self._checks != before:
                publish(self._source_set())

    async def _read_checks(self, api: NomadApi) -> None:
        allocations = {each.allocation for group in self._services.values() for each in group}
        self._checks = {each: checks for each, checks in self._checks.items() if each in allocations}
        # New allocations come first, because they get no requests until their checks are known.
        waiting = iter(sorted(allocations, key=lambda each: (each in self._checks, each)))

        async def work() -> None:
            for allocation in waiting:
                # Without a response, the last results stay. Releases before 1.4 have no checks, and respond with 404.
                checks = self._checks.get(allocation, {})
                path = f"v1/client/allocation/{quote(allocation.id, safe='')}/checks"
                with trio.move_on_after(CHECK_TIMEOUT), suppress(ServiceError):
                    checks, _ = await api.get(path, read_checks, namespace=allocation.namespace)
                self._checks[allocation] = checks

        async with trio.open_nursery() as checks_nursery:
            for _ in range(MAX_CONCURRENT_CHECKS):
                checks_nursery.start_soon(work)

    def _source_set(self) -> SourceSet:
        before = self._memory.known.registered
        # After a restart, only the saved instances of a hidden service are known.
        services = {each.key: before[each.key] for each in self._hidden if each.key in before}
        for service, registrations in self._services.items():
            instances = tuple(with_health(each, self._checks.get(each.allocation)) for each in registrations)
            # Keep the same object for unchanged services, so that their resources are not created again.
            services[service.key] = before[service.key] if before.get(service.key) == instances else instances
        return self._memory.update(services, self._version, self._hidden_problem())

    def _hidden_problem(self) -> str:
        if not self._hidden:
            return ""
        names = ", ".join(map(str, sorted(self._hidden)[:MAX_LISTED_SERVICES]))
        more = " and others" if len(self._hidden) > MAX_LISTED_SERVICES else ""
        return f"the token has no permission to read {names}{more}: {CAPABILITIES_HINT}"
