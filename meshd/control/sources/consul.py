"""A source that reads the services of a Consul datacenter, and publishes them after every change.

Source: Consul's HTTP API documentation (catalog, health, blocking queries), and how Istio 1.4 read a catalog
(``pilot/pkg/serviceregistry/consul``).

Two blocking queries wait for changes. One returns when an instance is added, removed or changed, the other when a
check becomes critical. The first does not name the service, so everything is read then. After the second, only the
services of the changed checks are read. So a catalog of any size needs only two waiting connections. With one
connection for each service, a large catalog would exceed the agent's limit (``http_max_conns_per_client``).

Consul leaves out what the token has no right to read, and responds with the status 200. Such an incomplete response
removes no service and no instance. Responses to requests without a token do not even mark this. But every datacenter
has the service ``consul``, so responses are incomplete if it was visible before and is not visible any more.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import quote, urlencode

import attrs
import trio

from meshd.config.documents.source import GeneratedEntries, SourceSet
from meshd.control.sources.consul_catalog import (
    CONSISTENT,
    CONSUL_SERVICE,
    QUERY_WAIT,
    Check,
    Index,
    add_hidden,
    documents_of,
    read_checks,
    read_instances,
    read_names,
    read_node_ids,
)
from meshd.control.sources.instances import Instance
from meshd.control.sources.known_instances import RegistryVersion, Services, removes_instances
from meshd.control.sources.registry_memory import MAX_LISTED_SERVICES, RegistryMemory
from meshd.errors import ConfigError
from meshd.net.backoff import Backoff
from meshd.net.clients.http import ClientContext, ServiceClient
from meshd.net.clients.liveness import PROBE_TIMEOUT
from meshd.net.clients.service import Service, ServiceError
from meshd.net.http.client import ClientResponse
from meshd.net.token_bucket import Buckets, Rate
from meshd.units import SECONDS

T = TypeVar("T")
OUTAGE_GRACE_PERIOD: Final = 10 * SECONDS
"""How long an agent that has responded before may fail. It may be restarting, or its servers may be electing a
leader."""
RETRY_BACKOFF: Final = Backoff(first=0.2 * SECONDS, maximum=2 * SECONDS)
SERVICES: Final = "catalog/services"
INDEX, LEADER, FILTERED = b"x-consul-index", b"x-consul-knownleader", b"x-consul-results-filtered-by-acls"

CRITICAL: Final = "health/state/critical"
WATCHED_PATHS: Final = (SERVICES, CRITICAL)
DEBOUNCE_DELAY: Final = 0.05 * SECONDS
"""Changes within this time are read together, because a deployment changes many instances at once."""
SERVICES_PER_SECOND: Final = 200
"""The average reading rate during continuous changes. It needs about a tenth of a processor on both sides."""
RESYNC_INTERVAL: Final = 60 * SECONDS
"""Everything is read after this time even without a reported change, because Consul does not guarantee a report of
every change."""
HIDDEN_RECHECK_INTERVAL: Final = 10 * SECONDS
"""The time between two readings while known instances are hidden or lost. Consul does not report changed rights."""
CREDENTIAL_CHECK_INTERVAL: Final = 2 * SECONDS
"""The time between two checks for a new credential."""
ABSENCE_TIMEOUT: Final = 120 * SECONDS
"""A service that an incomplete catalog leaves out is removed if its own complete responses are empty for this time.
Servers before Consul 1.11 do not mark incomplete responses, and a datacenter may have servers of several releases."""
ANTI_ENTROPY_PERIOD: Final = 120 * SECONDS
"""Within a minute, agents report their local services to the servers again (Consul's anti-entropy; larger clusters take
longer)."""
QUERY_RATE: Final = Rate(1 / 2, 4)
"""How often a query is repeated, as Consul's documentation recommends: quickly at first, then more slowly."""


@attrs.frozen
class Catalog:
    """The names of all services. ``filtered``: some are missing, because the token has no right to read them."""

    names: tuple[str, ...]
    version: RegistryVersion
    filtered: bool = False
    servers_filtered: bool = False


@attrs.frozen
class ServiceInstances:
    """The instances of a service. ``filtered``: as for ``Catalog``."""

    instances: tuple[Instance, ...]
    filtered: bool = False


class Agent:
    """A Consul agent, and one datacenter that it gives access to. The creator must close it.

    ``ConsulSource`` describes the arguments.
    """

    def __init__(self, service: Callable[[], Service], context: ClientContext, datacenter: str = "") -> None:
        self._service = service
        self._context = context
        self._query: Mapping[str, str] = {"dc": datacenter} if datacenter else {}
        self._current = service()
        self._clients = self._create_clients(self._current)
        self._has_responded = False

    def close(self) -> None:
        """Close idle connections."""
        for client in self._clients:
            client.close()

    async def wait(self, path: str, index: Index) -> tuple[Index, bytes]:
        """Wait until the content of this path may have changed since ``index``. Return the new index and content.

        Raises:
            ServiceError: the agent fails for longer than usual, or rejects the request.
        """
        current = index

        async def send(_: str) -> tuple[Index, bytes]:
            nonlocal current
            try:
                response = await self._request(path, current.query, waiting=True)
            except ServiceError:
                current = current.reset()
                raise
            return current.after(_header_value(response, INDEX)), response.body

        return await self._retry(send)

    def renewed(self) -> bool:
        """Whether there is another credential since the last request, or none that can be read."""
        try:
            return self._service() != self._current
        except ConfigError:
            return True

    async def catalog(self) -> Catalog:
        """Return the names of all services. Raises as ``wait``, and if the token has no right to read any service."""

        async def send(_: str) -> Catalog:
            response = await self._request(SERVICES, CONSISTENT)
            names = self._parse(read_names, response)
            if not names:
                raise ServiceError(
                    self._current.name,
                    "shows no service, not even its own",
                    hint="give the token the permissions service:read and node:read",
                    temporary=True,
                )
            index = Index().after(_header_value(response, INDEX)).seen
            if CONSUL_SERVICE not in names:
                return Catalog(names, RegistryVersion(index), _is_filtered(response))
            servers = await self._request(f"health/service/{CONSUL_SERVICE}")
            version = RegistryVersion(index, self._parse(read_node_ids, servers))
            return Catalog(names, version, _is_filtered(response), _is_filtered(servers))

        return await self._retry(send)

    async def instances(self, service: str) -> ServiceInstances:
        """Return all instances of a service with their health. Raises as ``wait``."""
        response = await self._retry(lambda query: self._request(f"health/service/{quote(service, safe='')}", query))
        return ServiceInstances(self._parse(read_instances, response), _is_filtered(response))

    async def _request(self, path: str, query: str = "", *, waiting: bool = False) -> ClientResponse:
        whole = "&".join(filter(None, (urlencode(self._query), query)))
        client = self._current_clients()[waiting]
        if waiting:
            # If a kept connection is closed, the client would repeat the request with the same index. Restarted servers
            # may have lower indexes, and would then not respond until the longest wait is over.
            client.close()
        response = await client.request("GET", f"v1/{path}{'?' if whole else ''}{whole}")
        if _header_value(response, LEADER) == "false":
            # Agents can be configured to accept old responses (discovery_max_stale). The mesh then keeps its last data
            # instead.
            raise ServiceError(
                self._current.name, "has servers without a leader, so its responses may be outdated", temporary=True
            )
        self._has_responded = True
        return response

    async def _retry(self, send: Callable[[str], Awaitable[T]]) -> T:
        """Repeat a request until it succeeds. After a failure, the query excludes outdated responses."""
        failures, due = 0, trio.current_time() + QUERY_WAIT
        with trio.CancelScope() as scope:
            while True:
                try:
                    return await send(CONSISTENT if failures else "")
                except ServiceError as error:
                    if not (self._has_responded and (error.temporary or error.status >= 500)):
                        raise
                    failure = error
                # The idle connections lead to the same agent.
                self.close()
                if not failures:
                    # After a timeout, the agent has been failing since its response was due.
                    scope.deadline = min(trio.current_time(), due) + OUTAGE_GRACE_PERIOD
                failures += 1
                await trio.sleep(RETRY_BACKOFF.after(failures, self._context.rng.random()))
        raise failure

    def _parse(self, read: Callable[[bytes], T], answer: ClientResponse) -> T:
        try:
            return read(answer.body)
        except ConfigError as error:
            raise ServiceError(
                self._current.name,
                f"sent an unexpected response: {error}",
                hint="check that the URL is the address of a Consul agent",
            ) from error

    def _current_clients(self) -> tuple[ServiceClient, ServiceClient]:
        try:
            service = self._service()
        except ConfigError as error:
            # Another program may be writing the file at this moment.
            raise ServiceError(self._current.name, f"cannot be queried: {error}", temporary=True) from error
        if service != self._current:
            # Running requests continue: the agent checked their credential when they began.
            self.close()
            self._current, self._clients = service, self._create_clients(service)
        return self._clients

    def _create_clients(self, service: Service) -> tuple[ServiceClient, ServiceClient]:
        # Retries happen in this class, and never with an index that may come from other servers.
        once = attrs.evolve(service.limits, answer=QUERY_WAIT + PROBE_TIMEOUT, tries=1)
        blocking = attrs.evolve(once, total=once.answer)
        quick, waiting = (ServiceClient(attrs.evolve(service, limits=each), self._context) for each in (once, blocking))
        return quick, waiting


def _header_value(answer: ClientResponse, name: bytes) -> str:
    return (answer.headers.get(name) or b"").decode("latin-1").lower()


def _is_filtered(answer: ClientResponse) -> bool:
    return _header_value(answer, FILTERED) == "true"


class ConsulSource:
    """A ``Source``. If the agent does not respond, the source fails, and its last set stays in force.

    Args:
        name: The registry's URL.
        service: Returns the agent with its present credential.
        context: The network, resolver and clocks for requests.
        datacenter: "" for the agent's own.
        file: Keeps the instances over restarts.
    """

    def __init__(
        self,
        name: str,
        service: Callable[[], Service],
        context: ClientContext,
        datacenter: str = "",
        *,
        file: Path | None = None,
    ) -> None:
        self.name = name
        self._make_agent = partial(Agent, service, context, datacenter)
        # These fields are kept between runs.
        entries = GeneratedEntries(partial(documents_of, name))
        self._memory = RegistryMemory(name, file, entries, ANTI_ENTROPY_PERIOD, index_may_fall=True)
        self._hidden: set[str] = set()
        self._absent: dict[str, float] = {}

    async def run(self, publish: Callable[[SourceSet], None]) -> None:
        await self._memory.run(self._follow, publish)

    async def accept_loss(self) -> bool:
        """See ``LosableSource``."""
        return self._memory.accept_loss(self._hidden)

    async def _follow(self, publish: Callable[[SourceSet], None]) -> None:
        changes = _Changes()
        with closing(self._make_agent()) as agent:
            async with trio.open_nursery() as nursery:
                for path in WATCHED_PATHS:
                    nursery.start_soon(self._watch_path, agent, path, changes)
                nursery.start_soon(_wait_credential, agent, changes)
                await self._keep_reading(agent, changes, publish)

    async def _watch_path(self, agent: Agent, path: str, changes: _Changes) -> None:
        pace = Buckets(QUERY_RATE)
        critical: frozenset[Check] | None = None
        now = Index()
        while True:
            before, last = now, critical
            now, body = await agent.wait(path, before)
            if path == CRITICAL and now != before:
                critical = _try_read_checks(body)
            if now != before:
                changes.set(() if last is None or critical is None else {check.service for check in last ^ critical})
            await trio.sleep(pace.wait_for(path, trio.current_time()))
            # A little longer, so that a rounding error does not cause an unnecessary request.
            pace.take(path, trio.current_time() + DEBOUNCE_DELAY)

    async def _keep_reading(self, agent: Agent, changes: _Changes, publish: Callable[[SourceSet], None]) -> None:
        due = trio.current_time() + RESYNC_INTERVAL
        while True:
            named = await changes.wait(max(0.0, due - trio.current_time()))
            if named and trio.current_time() < due and (services := await self._read_health(agent, named)):
                publish(self._memory.update(services, self._memory.known.version, ""))
                await trio.sleep(len(named) / SERVICES_PER_SECOND)
                continue
            catalog = await agent.catalog()
            services = await self._read_all(agent, catalog)
            if services is None:
                changes.set()
                continue
            publish(self._memory.update(services, catalog.version, self._hidden_problem()))
            await trio.sleep(len(services) / SERVICES_PER_SECOND)
            due = trio.current_time() + (RESYNC_INTERVAL if self._is_complete else HIDDEN_RECHECK_INTERVAL)

    @property
    def _is_complete(self) -> bool:
        return not (self._hidden or self._memory.known.lost)

    async def _read_all(self, agent: Agent, catalog: Catalog) -> Services | None:
        """Return the instances of all services; None if the servers have lost data in the meantime."""
        known = self._memory.known_at(catalog.version, catalog.names)
        has_seen_servers = bool(known.version.ids)
        unmarked = has_seen_servers and not (catalog.version.ids or catalog.servers_filtered or catalog.filtered)
        names = set(catalog.names) - {CONSUL_SERVICE}
        if catalog.filtered or unmarked:
            # An incomplete catalog does not show whether a known service still exists. Its own response does.
            names.update(known.registered)
        read = {name: known.registered.get(name, ()) for name in names}
        async with trio.open_nursery() as services_nursery:
            for name in names:
                missing = name not in catalog.names
                services_nursery.start_soon(
                    partial(self._read_service, agent, name, read, missing=missing, unmarked=unmarked)
                )
        self._hidden.intersection_update(read)
        self._absent = {name: since for name, since in self._absent.items() if name in read}
        if removes_instances(known.registered, read) and not (await agent.catalog()).version.follows(catalog.version):
            return None
        return read

    async def _read_health(self, agent: Agent, names: Collection[str]) -> Services | None:
        """Read services whose checks have changed, and return all. None: more has changed, so everything must be read."""
        services = dict(self._memory.known.registered)
        if not self._is_complete or any(name not in services for name in names):
            return None
        for name in names:
            found = await agent.instances(name)
            now, known = ([(each.node, each.id) for each in some] for some in (found.instances, services[name]))
            if found.filtered or now != known:
                return None
            services[name] = found.instances
        return services

    async def _read_service(
        self, agent: Agent, name: str, read: dict[str, tuple[Instance, ...]], *, missing: bool, unmarked: bool
    ) -> None:
        """Replace the known instances of a service in ``read``."""
        response, previous = await agent.instances(name), read.pop(name)
        self._hidden.discard(name)
        instances = response.instances
        if response.filtered or unmarked or (missing and not instances and self._may_exist(name)):
            instances = add_hidden(instances, previous)
            if len(instances) > len(response.instances):
                self._hidden.add(name)
        else:
            self._absent.pop(name, None)
        if instances:
            # Keep the same object for unchanged services, so that their resources are not created again.
            read[name] = previous if previous == instances else instances

    def _may_exist(self, name: str) -> bool:
        """Whether a service without instances may exist, although an incomplete catalog leaves it out."""
        now = trio.current_time()
        return now - self._absent.setdefault(name, now) < ABSENCE_TIMEOUT

    def _hidden_problem(self) -> str:
        if not self._hidden:
            return ""
        names = ", ".join(sorted(self._hidden)[:MAX_LISTED_SERVICES])
        more = " and others" if len(self._hidden) > MAX_LISTED_SERVICES else ""
        return f"the token has no permission to read all instances of {names}{more}: give it service:read and node:read"


async def _wait_credential(agent: Agent, changes: _Changes) -> None:
    """Read everything again with a new credential, because it may have other rights."""
    while True:
        await trio.sleep(CREDENTIAL_CHECK_INTERVAL)
        if agent.renewed():
            changes.set()


def _try_read_checks(body: bytes) -> frozenset[Check] | None:
    try:
        return read_checks(body)
    except ConfigError:
        # Without the checks, everything is read, and that reports an agent that does not work.
        return None


class _Changes:
    """An event for changes, set by several tasks and awaited by one."""

    def __init__(self) -> None:
        self._event = trio.Event()
        self._services: set[str] = set()

    def set(self, services: Collection[str] = ()) -> None:
        """Report a change of these services; without any, of all."""
        self._services.update(services or ("",))
        self._event.set()

    async def wait(self, max_wait: float) -> Collection[str]:
        """Wait for a change, and a moment longer for related changes, but at most ``max_wait`` seconds.

        Returns:
            The changed services; none if they are not all known.
        """
        with trio.move_on_after(max_wait):
            await self._event.wait()
            await trio.sleep(DEBOUNCE_DELAY)
        services, self._services, self._event = self._services, set(), trio.Event()
        return () if "" in services else services
