"""Finds the routes, filter chains and clusters for which Envoy rejects a configuration.

Envoy rejects a whole listener or route table, keeps its old version, and does not say which part is the cause. A
bisection with ``envoy --mode validate`` finds the parts without affecting the running Envoy.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Final, TypeVar

import attrs
import trio

from meshd.app.envoy.translation import Part, RejectedListener
from meshd.certs.x509.keygen import child_environment
from meshd.disk import files
from meshd.envoy.bootstrap import bootstrap
from meshd.envoy.context import EnvoyLimits, TranslationContext
from meshd.envoy.ecds import listener_of
from meshd.envoy.listeners import address, addressed_listeners, listener
from meshd.envoy.resources import FILTERS, LISTENERS, Key, Resources
from meshd.envoy.routes.tables import EXPLICIT, route_configuration
from meshd.envoy.values import Json, extension
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import DirectResponse, Route, RouteMatch, RouteTable, VirtualHost
from meshd.proxy.isolation import wider_matches

MAX_REASON_LENGTH: Final = 200
VALIDATE_TIMEOUT: Final = 60.0
_MANAGER: Final = "envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"

T = TypeVar("T")


@attrs.frozen
class RejectionSearch:
    """One search in a translation without patches. ``program`` is the path of Envoy."""

    program: str
    context: TranslationContext
    resources: Resources
    endpoints: Sequence[EndpointGroup]

    async def find(self) -> dict[Part, str]:
        """The rejected parts, with Envoy's reasons.

        Raises:
            OSError: Envoy cannot be started, or gives no result.
        """
        context, groups = self.context, {each.cluster: each for each in self.endpoints}
        if reason := await self._validate([], []):
            raise OSError(reason)
        translated = {name: json.loads(each) for name, each in self.resources.clusters.items()}
        for each in translated.values():
            del each["@type"]
        owners = {chain: each for each in context.listeners for chain in each.every_chain}

        async def judge_clusters(clusters: Sequence[Cluster]) -> str:
            return await self._validate([translated[each.name] for each in clusters], [])

        async def judge_chains(chains: Sequence[FilterChain]) -> str:
            alone = (attrs.evolve(owners[each], chains=(each,), default_chain=None) for each in chains)
            return await self._validate([*translated.values()], [listener(each, "", 0, context) for each in alone])

        if clusters := await _bisect([*context.clusters.values()], judge_clusters):
            # Filters name clusters, so the other parts need another search without them.
            return {(each, groups.get(each.name)): reason for each, reason in clusters}
        hosts = (host for table in context.tables.values() for host in table.virtual_hosts)
        routes = [*dict.fromkeys(route for host in hosts for route in host.routes)]
        rejected_routes = await _bisect(routes, self._judge_routes)
        rejected_chains = [] if await judge_chains(()) else await _bisect([*owners], judge_chains)
        rejected_matches = await self._find_matches([route.match for route, _ in rejected_routes])
        return dict((*rejected_routes, *rejected_matches.items(), *rejected_chains))

    async def _find_matches(self, matches: Sequence[RouteMatch]) -> dict[RouteMatch, str]:
        """The matches that Envoy would also reject in the refusals that replace these routes."""

        async def judge(candidates: Sequence[RouteMatch]) -> str:
            return await self._judge_routes([Route("", match, DirectResponse(503)) for match in candidates])

        rejected = dict(await _bisect(matches, judge))
        for match in [*rejected]:
            for wider in wider_matches(match):
                reason = rejected.get(wider) or await judge([wider])
                if not reason:
                    break
                rejected[wider] = reason
        return rejected

    async def _judge_routes(self, routes: Sequence[Route]) -> str:
        table = RouteTable("routes", (VirtualHost("all", ("*",), tuple(routes)),))
        configuration = route_configuration(table, self.context.report, hashing=self.context.hashing)
        manager = extension("manager", _MANAGER, stat_prefix="routes", route_config=configuration)
        return await self._validate([], [{"filter_chains": [{"filters": [manager]}]}])

    async def _validate(self, clusters: list[Json], listeners: list[Json]) -> str:
        """Envoy's reason to reject these resources; "" if it accepts them. It opens no sockets for this."""
        sockets = self.context.sockets
        config = bootstrap("validation", self.context.node, sockets, EnvoyLimits())
        config["static_resources"]["clusters"] += clusters
        config["static_resources"]["listeners"] = [
            each | {"name": str(number), "address": address(f"127.0.{number >> 15}.1", number % 2**15 + 1, ipv6=False)}
            for number, each in enumerate(listeners)
        ]
        file = Path(sockets.folder) / "validation.json"
        await trio.to_thread.run_sync(files.write, file, json.dumps(config).encode())
        command = [self.program, "--mode", "validate", "-c", str(file), "-l", "critical", "--log-format", "%v"]
        with trio.move_on_after(VALIDATE_TIMEOUT):
            result = await trio.run_process(
                command, stdout=subprocess.DEVNULL, capture_stderr=True, check=False, env=child_environment()
            )
            if result.returncode >= 0:
                text = " ".join(result.stderr.decode(errors="replace").rpartition(f"{file}': ")[2].split())
                return f"Envoy rejects it: {text[-MAX_REASON_LENGTH:]}" if result.returncode else ""
        raise OSError("Envoy has not finished the validation")


def rejected_listeners(snapshot: Snapshot, rejected: Key, message: str) -> dict[Part, str]:
    """The listeners to close if the search has found nothing, because their old versions may have older policies.

    Args:
        snapshot: The rejected configuration.
        rejected: The listeners, filters or routes that Envoy has rejected.
        message: Envoy's log line.
    """
    tables: tuple[RouteTable, ...] = ()
    if rejected[0] == FILTERS:
        listeners = [each for each in snapshot.listeners if each.name == listener_of(rejected[1])]
    elif rejected == LISTENERS:
        listeners = _listeners_in_message(snapshot, message)
    else:
        table, _, owner = rejected[1].partition("@")
        name = table.partition("/")[0]
        tables = tuple(each for each in snapshot.route_tables if name in {each.name, EXPLICIT})
        listeners = [
            each
            for each in snapshot.listeners
            if each.name == owner or any(chain.http and chain.http.route_table == name for chain in each.every_chain)
        ]
    reason = f"Envoy rejects it: {message[-MAX_REASON_LENGTH:]}"
    return {RejectedListener(each, tables, snapshot.envoy): reason for each in listeners}


def _listeners_in_message(snapshot: Snapshot, message: str) -> list[Listener]:
    """The listeners that a rejection names; all if it names none."""
    words = message.replace("\\n", " ")
    named = [each for each in addressed_listeners(snapshot) if f" {each.name}: " in words]
    # A listener without a socket has no old version.
    failed = [each for each in named if f" {each.name}: cannot bind" not in words]
    keys = {(each.service or each.name, each.port) for each in failed}
    return [each for each in snapshot.listeners if not named or (each.service or each.name, each.port) in keys]


async def _bisect(parts: Sequence[T], judge: Callable[[Sequence[T]], Awaitable[str]]) -> list[tuple[T, str]]:
    if not parts or not (reason := await judge(parts)):
        return []
    if len(parts) == 1:
        return [(parts[0], reason)]
    middle = len(parts) // 2
    return await _bisect(parts[:middle], judge) + await _bisect(parts[middle:], judge)
