"""Collects the calls in the access logs of Istio's and Envoy's proxies. Pure.

The logs have no names of callers. The address of a caller leads to its workload (``addresses.py``). Formats with
the caller's SPIFFE ID do not need this.

The proxies of both ends log each call. If the sidecar of a service has logged the same kind of call, the lines of the
caller's own sidecar are not used. Only the log of the service shows all its callers, so the reader also notes whose logs
it has seen. Each line is either in a call, or in ``notes``.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cache, lru_cache, partial
from typing import Final, NamedTuple

import attrs

from meshd.analysis.explain.config import MeshConfiguration, account_of
from meshd.analysis.traffic.addresses import AddressOwners, Owner, normalize_address, runs_proxy
from meshd.analysis.traffic.entries import DAMAGED, LogEntry, UnusableLine, parse_entry
from meshd.analysis.traffic.names import count_text, short_service
from meshd.analysis.traffic.proposals.paths import MAX_SEGMENT_VALUES, wider_paths
from meshd.analysis.traffic.proposals.services import target_ports
from meshd.caches import put_or_reset
from meshd.config.model.discovery.kubernetes import KnownWorkload
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import selects
from meshd.errors import ConfigError
from meshd.protocol.messages.calls import ANY_PATH, MAX_TEXT_LENGTH, CallKind, Pairs, RecordedCalls
from meshd.protocol.messages.graph import NOT_SENT, upper_bound
from meshd.protocol.messages.outcomes import REFUSALS
from meshd.protocol.snapshot.names import HTTP1_SUFFIX
from meshd.telemetry.calls.counter import DENIALS
from meshd.telemetry.calls.paths import PLACEHOLDER, fold_path, fold_value
from meshd.telemetry.calls.service import called_service, other_host
from meshd.text import first_names

USER_AGENT: Final = "user-agent"
MAX_CALL_KINDS: Final = 100_000
MAX_PATHS: Final = 2_000
"""The maximum number of paths with the same caller, service, method and status. The others are ``ANY_PATH``."""
MAX_UNFOLDED_VALUES: Final = 5
"""The number of different values that stay unfolded in a path without a name, such as ``/17``."""
MAX_EXAMPLES: Final = 3

NO_ENTRY: Final = "they are not entries of an access log"
FORWARDED: Final = "their address comes from X-Forwarded-For and does not identify the caller; add the log of the gateway if it is missing"
PASSED_THROUGH: Final = "a gateway passed their TLS connection through, so the address does not identify the caller"
NO_SERVICE: Final = "no Service in the files has the called address and port; a policy for this pod would refuse them"
NO_CLUSTER: Final = "they have no upstream_cluster, so it is not known whose proxy wrote them"
TOO_MANY_KINDS: Final = f"the logs have more than {MAX_CALL_KINDS:,} kinds of calls"

_CLUSTER: Final = re.compile(r"(inbound|outbound)\|(\d{0,5})\|[^|]*\|([^|;]*);?")
_LOGIN_OR_LIMIT: Final = frozenset({"UAEX", "RL"})
_CACHE_SIZE: Final = 16_384


class _CallKey(NamedTuple):
    """The fields of a ``CallKind``, which takes much longer to create."""

    service: str
    port: int
    caller: str
    method: str
    path: str
    host: str
    gateway: str
    headers: Pairs
    claims: Pairs
    status: int
    refused: bool


class _CallEnds(NamedTuple):
    """The caller and the service of a call."""

    service: str
    port: int
    caller: str = ""
    host: str = ""
    gateway: str = ""


@attrs.define(eq=False)
class _CallStats:
    """The calls of one kind."""

    kind: CallKind
    first: float
    last: float = 0.0
    count: int = 0
    example: str = ""
    times: Counter[float] = attrs.Factory(Counter)

    def recorded(self) -> RecordedCalls:
        times = tuple(sorted(self.times))
        example = self.example[:MAX_TEXT_LENGTH] if self.example.isprintable() else ""
        counts = tuple(self.times[each] for each in times)
        return RecordedCalls(self.kind, self.count, self.first, self.last, times, counts, example)


@attrs.define(eq=False)
class _CallCounter:
    """Calls by their kinds. Unlike the record of a control plane, it never forgets a kind."""

    fold_names: bool
    kinds: dict[_CallKey, _CallStats] = attrs.Factory(dict)
    _paths: Counter[_CallKey] = attrs.Factory(Counter)
    """The number of kinds for which a kind with ``ANY_PATH`` stands."""
    _names: dict[_CallKey, Counter[str]] = attrs.Factory(dict)
    """For each such kind, the number of paths for which a wider path stands."""

    def add(self, kind: _CallKey, entry: LogEntry) -> None:
        calls = self.kinds.get(kind) or self._stats_for(kind, entry.time)
        calls.count += 1
        calls.first = min(calls.first, entry.time)
        if entry.time >= calls.last:
            calls.last, calls.example = entry.time, entry.request_id or calls.example
        if entry.duration_ms is not None:
            calls.times[upper_bound(entry.duration_ms)] += 1

    def _stats_for(self, kind: _CallKey, time: float) -> _CallStats:
        """The calls that a new kind belongs to."""
        group = kind._replace(path=ANY_PATH)
        wider = wider_paths(kind.path) if self.fold_names and kind.status < 400 else []
        names = self._names.setdefault(group, Counter()) if wider else Counter()
        if variable := next((path for path in wider if names[path] > MAX_SEGMENT_VALUES), ""):
            kind, wider = kind._replace(path=variable), []
        elif self._paths[group] >= MAX_PATHS:
            kind, wider = group, []
        if kind not in self.kinds:
            if len(self.kinds) >= MAX_CALL_KINDS:
                raise UnusableLine(TOO_MANY_KINDS)
            try:
                self.kinds[kind] = _CallStats(CallKind(*kind), time)
            except ConfigError as error:
                raise UnusableLine(DAMAGED) from error
            self._paths[group] += 1
            names.update(wider)
        return self.kinds[kind]


class _CountTarget(NamedTuple):
    """Where a line counts. That of a gateway counts twice: as a request to the gateway, and as its own call."""

    counter: _CallCounter
    ends: _CallEnds
    inbound: bool


@attrs.define(eq=False)
class _SkippedLines:
    """The lines that are not used for one reason."""

    noun: str
    place: str
    count: int = 0
    examples: dict[str, None] = attrs.Factory(dict)


class AccessLogReader:
    """Collects the calls of any number of log lines.

    Args:
        config: The configuration, with the services and the workloads.
        headers: The headers that rules compare. Logs have only ``user-agent``.
        fold_names: Whether to fold a segment with many different names, as a proposed policy does.
    """

    def __init__(
        self, config: MeshConfiguration, headers: frozenset[str] = frozenset(), *, fold_names: bool = False
    ) -> None:
        self._config = config
        self._user_agent = USER_AGENT in headers
        self._owners = AddressOwners(config)
        self.lines = 0
        """The number of lines that are entries of an access log, also of those that cannot be used."""
        self._skipped: dict[str, _SkippedLines] = {}
        # The calls in the logs of services, of callers, and of gateways to services.
        self._arrived, self._sent, self._forwarded = (_CallCounter(fold_names) for _ in range(3))
        self._targets: dict[tuple[object, ...], tuple[_CountTarget, ...]] = {}
        self._unfolded_paths: dict[tuple[_CallEnds, str, str], set[str]] = {}
        self._services_at = cache(partial(_services_at, config))
        # Whose logs were seen: services, workloads, and services with calls whose address came from a header.
        self._logged: set[str] = set()
        self._writers: set[KnownWorkload] = set()
        self._behind_proxy: set[str] = set()

    def add(self, line: str, file: str = "", number: int = 0) -> None:
        """Read a line. The other arguments are its position."""
        try:
            entry = parse_entry(line)
        except UnusableLine as error:
            self.lines += 1
            self.skip(error.args[0], file, number)
            return
        if entry is None:
            self.skip(NO_ENTRY, file, number)
            return
        self.lines += 1
        try:
            self._add(entry)
        except UnusableLine as error:
            reason, *examples = error.args
            places = self._count_skipped(reason, "call", f"{file}:{number}").examples
            if len(places) <= MAX_EXAMPLES:
                places.update(dict.fromkeys(examples))

    def skip(self, reason: str, file: str, number: int) -> None:
        """Count a line that is not used."""
        self._count_skipped(reason, "line", f"{file}:{number}")

    def _count_skipped(self, reason: str, noun: str, place: str) -> _SkippedLines:
        skipped = self._skipped.get(reason)
        if skipped is None:
            skipped = self._skipped[reason] = _SkippedLines(noun, place)
        skipped.count += 1
        return skipped

    def calls(self) -> Iterator[RecordedCalls]:
        """All calls, each once."""
        forwarded = (each for kind, each in self._forwarded.kinds.items() if kind.service in self._behind_proxy)
        for each in (*self._arrived.kinds.values(), *self._only_sent((*self._sent.kinds.values(), *forwarded))):
            yield each.recorded()

    def _only_sent(self, sent: Iterable[_CallStats]) -> list[_CallStats]:
        """The calls in the logs of callers that the logs of the services do not have."""
        arrived = {kind[:5] for kind in self._arrived.kinds}
        return [
            each
            for each in sent
            if (each.kind.service, each.kind.port, each.kind.caller, each.kind.method, each.kind.path) not in arrived
        ]

    def notes(self) -> Iterator[str]:
        """The number of the lines that are not in ``calls``, for each reason."""
        for reason, skipped in self._skipped.items():
            examples = [each[:100] for each in skipped.examples]
            more = ", ..." if len(examples) > MAX_EXAMPLES else ""
            suffix = f" ({', '.join(examples[:MAX_EXAMPLES])}{more})" if examples else ""
            yield f"{count_text(skipped.count, skipped.noun)} {'is' if skipped.count == 1 else 'are'} left out: {reason}{suffix}; the first one is {skipped.place}"
        sent = self._sent.kinds.values()
        if duplicates := sum(each.count for each in sent) - sum(each.count for each in self._only_sent(sent)):
            yield f"{count_text(duplicates, 'line')} of callers {'is' if duplicates == 1 else 'are'} left out: the service's log has the same calls"

    def unknown_services(self) -> frozenset[str]:
        """The services whose own logs are missing, so that their callers are not known."""
        called = {kind.service for kind in (*self._sent.kinds, *self._forwarded.kinds, *self._arrived.kinds)}
        return frozenset(
            service.host
            for service in self._config.mesh.services
            if service.selector
            and service.host not in self._logged
            # A service without calls is known if its proxies have logged something else.
            and (
                service.host in called
                or not (pods := _proxied_pods(self._config, service))
                or not self._writers >= pods
            )
        )

    def unseen_namespaces(self) -> frozenset[str]:
        """The namespaces with an application whose log is missing."""
        seen = set(map(_application_key, self._writers))
        return frozenset(
            workload.namespace
            for workload in self._config.pods.everything
            if runs_proxy(self._config, workload) and _application_key(workload) not in seen
        )

    def missing_pods(self) -> Iterator[str]:
        """A note if the logs of a service have lines of only some of its pods."""
        services = (each for each in self._config.mesh.services if each.host in self._logged)
        hosts = [
            short_service(each.host) for each in services if not self._writers >= _proxied_pods(self._config, each)
        ]
        if hosts:
            yield f"some pods of {first_names(hosts)} have no line in the logs: calls that only they get are not considered"

    def _add(self, entry: LogEntry) -> None:
        # Most lines differ from an earlier one only in the request, and in the ports of the clients.
        key = (
            entry.cluster, entry.local, entry.upstream_local.rpartition(":")[0] or entry.upstream_local, entry.remote.endswith(":0"),
            entry.remote.rpartition(":")[0] or entry.remote, entry.authority, entry.server_name, entry.identity, entry.flags, entry.details,
            entry.termination, entry.method, self._owners.period(entry.time),
        )  # fmt: skip
        targets = self._targets.get(key)
        if targets is None:
            targets = tuple(self._find_targets(entry))
            if sum(len(each) for each in key if isinstance(each, str)) <= 2 * MAX_TEXT_LENGTH:
                put_or_reset(self._targets, key, targets, _CACHE_SIZE)
        for counter, ends, inbound in targets:
            counter.add(self._call_key(entry, ends, inbound=inbound), entry)

    def _find_targets(self, entry: LogEntry) -> Iterator[_CountTarget]:
        direction, cluster_port, cluster_host = _parse_cluster(entry.cluster)
        address, local_port = _split_authority(entry.local)
        server = self._owners.at(address, entry.time)
        writer = (
            self._owners.at(_split_authority(entry.upstream_local)[0], entry.time) if direction != "inbound" else None
        )
        host, port = _split_authority(entry.authority)
        # A gateway that responds itself has no upstream connection.
        owner = writer or server
        if owner is not None and owner.gateway and direction != "inbound":
            self._writers.add(owner.workload)
            gateway = f"{owner.workload.namespace}/{owner.workload.name}"
            ends = _CallEnds(host or entry.server_name, local_port, gateway=gateway)
            yield _CountTarget(self._arrived, ends, inbound=True)
            if cluster_host and entry.method:
                ends = _CallEnds(cluster_host, cluster_port, owner.identity, other_host(host, cluster_host))
                yield _CountTarget(self._forwarded, ends, inbound=False)
            return
        called = called_service(entry.server_name[: 2 * MAX_TEXT_LENGTH])
        # A proxy that responds itself may name no cluster. Only the sidecar of a service enforces access policies.
        if direction == "inbound" or (not direction and (called or _is_denied(entry))):
            yield _CountTarget(self._arrived, self._inbound_ends(entry, called, server), inbound=True)
            return
        if not direction and server is not None:
            raise UnusableLine(NO_CLUSTER)
        sender = writer or self._caller(entry)
        self._writers.add(sender.workload)
        service = cluster_host or host or entry.server_name or address
        ends = _CallEnds(service, cluster_port or port or local_port, sender.identity, other_host(host, service))
        counter = self._sent if NOT_SENT.isdisjoint(entry.flags.split(",")) else self._arrived
        yield _CountTarget(counter, ends, inbound=False)

    def _inbound_ends(self, entry: LogEntry, called: tuple[str, int] | None, server: Owner | None) -> _CallEnds:
        """The ends in a line of a service's sidecar. ``called``: the service in the server name of mutual TLS."""
        if server is not None:
            self._writers.add(server.workload)
        service, port = called or self._called_service(entry, server)
        self._logged.add(service)
        caller = entry.identity
        if not caller and called is not None:
            if entry.remote.endswith(":0"):
                self._behind_proxy.add(service)
            owner = self._caller(entry)
            if owner.passthrough:
                raise UnusableLine(PASSED_THROUGH, owner.workload.name)
            caller = owner.identity
        return _CallEnds(service, port, caller, other_host(_split_authority(entry.authority)[0], service))

    def _called_service(self, entry: LogEntry, server: Owner | None) -> tuple[str, int]:
        """The service and port of a call without the mesh's server name, from a client without a sidecar."""
        services = self._services_at(server, _split_authority(entry.local)[1]) if server is not None else []
        if not services:
            raise UnusableLine(NO_SERVICE, entry.local)
        host = _split_authority(entry.authority)[0]
        service, port = next((each for each in services if not other_host(host, each[0].host)), services[0])
        return service.host, port

    def _caller(self, entry: LogEntry) -> Owner:
        address = _split_authority(entry.remote)[0]
        # Envoy shows the port 0 for an address from a header, which the client may have invented.
        owner = FORWARDED if entry.remote.endswith(":0") else self._owners.find(address, entry.time)
        if isinstance(owner, str):
            raise UnusableLine(owner, address or "-")
        return owner

    def _call_key(self, entry: LogEntry, ends: _CallEnds, *, inbound: bool) -> _CallKey:
        method, path = entry.method, ""
        if method:
            exact = entry.path.partition("?")[0]
            path = _fold_cached(exact) if len(exact) <= MAX_TEXT_LENGTH else fold_path(exact)
            has_only_variables = path.startswith("/*") and not path.strip("/*")
            if has_only_variables and PLACEHOLDER not in exact and len(exact) <= MAX_TEXT_LENGTH:
                # The pattern would allow every path of this length. A few calls do not show that this is necessary.
                paths = self._unfolded_paths.setdefault((ends, method, path), set())
                if (exact in paths or len(paths) < MAX_UNFOLDED_VALUES) and exact.isprintable():
                    paths.add(exact)
                    path = exact
        headers = ((USER_AGENT, _folded_agent(entry.user_agent)),) if self._user_agent and method else ()
        service, port, caller, host, gateway = ends
        refused = _may_be_refused(entry, inbound=inbound)
        return _CallKey(service, port, caller, method, path, host, gateway, headers, (), entry.status, refused)


def _is_denied(entry: LogEntry) -> bool:
    return entry.details.startswith(DENIALS) or entry.termination.startswith(DENIALS)


def _may_be_refused(entry: LogEntry, *, inbound: bool) -> bool:
    """Whether a policy has refused a call, or may have. A caller cannot tell a policy from the application."""
    if _is_denied(entry) or (entry.flags and not _LOGIN_OR_LIMIT.isdisjoint(entry.flags.split(","))):
        return True
    if not entry.method:
        return not entry.cluster if inbound else not entry.sent
    if entry.status not in REFUSALS:
        return False
    return entry.details != "via_upstream" or (not inbound and entry.status == 403)


def _proxied_pods(config: MeshConfiguration, service: Service) -> set[KnownWorkload]:
    return {each for each in config.workloads_of(service) if each.is_pod and runs_proxy(config, each)}


def _services_at(config: MeshConfiguration, server: Owner, number: int) -> list[tuple[Service, int]]:
    """The services and their ports that lead to a port of a workload."""
    workload = server.workload
    services = (each for each in config.mesh.services if each.namespace == workload.namespace and each.selector)
    selecting = (each for each in services if selects(each.selector, workload.labels))
    return [
        (each, port.number)
        for each in selecting
        for port in each.ports
        if number in target_ports(config, each, port.number)
    ]


def _application_key(workload: KnownWorkload) -> tuple[str, str, str]:
    """What the instances of one application have in common."""
    name = workload.labels.get("app") or workload.labels.get("app.kubernetes.io/name") or workload.name
    return workload.namespace, account_of(workload), name


def _folded_agent(text: str) -> str:
    folded = fold_value(text)
    return folded if folded.isprintable() else PLACEHOLDER


_fold_cached: Final = lru_cache(maxsize=_CACHE_SIZE)(fold_path)


def _parse_cluster(name: str) -> tuple[str, int, str]:
    """The direction, the port and the host of a cluster. The direction is "" without a cluster."""
    match = _CLUSTER.fullmatch(name.removesuffix(HTTP1_SUFFIX))
    if match is not None:
        return match[1], int(match[2] or 0), match[3] if match[1] == "outbound" else ""
    return ("inbound" if name.startswith("InboundPassthrough") else "outbound" if name else ""), 0, ""


def _split_authority(authority: str) -> tuple[str, int]:
    """The host in lower case, and the port; 0 if there is none."""
    host, colon, port = authority[: 2 * MAX_TEXT_LENGTH].lower().rpartition(":")
    if colon and port.isdecimal() and len(port) <= 5 and (":" not in host or host.endswith("]")):
        return normalize_address(host) if ":" in host else host, int(port)
    return normalize_address(host + colon + port) if colon else port, 0
