"""A client for etcd version 3, which uses the JSON API of etcd's gRPC gateway.

The API encodes keys and values in base64 and integers as strings, and leaves out values that are false or zero. Any
server of a cluster can answer all requests. If one does not respond, the client uses the next one.

While a request waits, the client probes its server with a linearizable read, which needs a leader and all of its
changes. The probe of a watch also finds changes that the watch has not reported, because a load balancer or a firewall
may have lost only the connection of the watch.

A token becomes invalid after some minutes, after a restart of etcd, and after every change of a user or role. etcd
reports these cases with different errors (``rpctypes/error.go``). Its own client logs in again after each of them.
"""

from __future__ import annotations

import json
from base64 import b64decode, b64encode
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from types import MappingProxyType
from typing import Any, Final, TypeVar

import attrs
import trio

from meshd.net.clients.http import ClientContext, StreamingServiceClient
from meshd.net.clients.liveness import MAX_SILENCE, ProbeTimeout, run_probe, wait_with_probes
from meshd.net.clients.service import Service, ServiceError
from meshd.text import json_object
from meshd.units import SECONDS

PAGE_SIZE: Final = 200
"""The maximum number of values in one response."""
WATCH_TIMEOUT: Final = 300 * SECONDS
"""A watch ends after this time and starts again, so that the caller can continue with a newer revision."""
HEALTH_KEY: Final = "health"
"""The key that ``etcdctl endpoint health`` reads."""
TOKEN_ERRORS: Final = ("invalid auth token", "revision of auth store is old", "user name is empty")
"""The errors after which a new token helps. The first has the status 401, the others have 400."""
MAX_LOGINS: Final = 3
"""The maximum number of logins for one request. Users may change between a login and the request."""
AUTH_DISABLED: Final = "authentication is not enabled"
LOCAL_ERRORS: Final = ("no leader", "not supported for learner")
"""Errors of one server that others do not have."""
HINTS: Final = {
    "user name is empty": "it requires a login: set ETCDCTL_USER and ETCDCTL_PASSWORD",
    "CommonName of client": (
        "its JSON API refuses client certificates with a common name (CN): use one without a common name, and log in "
        "with ETCDCTL_USER and ETCDCTL_PASSWORD"
    ),
    "404 page not found": "its JSON API is disabled: start etcd with --enable-grpc-gateway",
}
"""The fix for an error."""
HAS_LEADER: Final = (("grpc-metadata-hasleader", "true"),)
"""A server ends the watch if it has lost its cluster. Otherwise the watch would be silent until it returns."""
GRPC_STATUS: Final = {3: 400, 4: 504, 7: 403, 9: 400, 14: 503, 16: 401}
"""The HTTP status for a gRPC code, as in the JSON API."""

T = TypeVar("T")
RequestHeaders = tuple[tuple[str, str], ...]


@attrs.frozen
class Item:
    """A value, and the revision of the store that wrote it."""

    value: bytes = attrs.field(repr=False)
    revision: int


@attrs.frozen
class Compare:
    """A condition for the revision of a key, which is 0 if the key does not exist.

    With ``value``, a condition for its value.
    """

    key: str
    revision: int = 0
    result: str = "EQUAL"
    """The other possible value is ``LESS``."""
    value: bytes | None = attrs.field(default=None, repr=False)

    def to_json(self) -> dict[str, str]:
        """The condition in the JSON format of etcd."""
        condition = {"key": _encode_key(self.key), "result": self.result}
        if self.value is not None:
            return {**condition, "target": "VALUE", "value": b64encode(self.value).decode()}
        return {**condition, "target": "MOD", "mod_revision": str(self.revision)}


@attrs.frozen
class Event:
    """A key was changed or removed."""

    key: str
    revision: int
    value: bytes | None = attrs.field(repr=False)


@attrs.frozen
class WatchBatch:
    """The events of a watch, and the revision of the store up to which they are complete."""

    events: tuple[Event, ...] | None
    """The events in their order; empty if nothing changed for a long time; None if they are lost."""
    revision: int


class _EndOfWatch(Exception):
    """Ends a response that would continue. Only this module raises and catches it."""

    def __init__(self, batch: WatchBatch) -> None:
        super().__init__()
        self.batch = batch


@attrs.define
class _WatchProbe:
    """Checks that the keys of a silent watch are unchanged since its revision."""

    key_range: Mapping[str, str]
    revision: int
    _checked_revision: int = attrs.field(default=0, init=False)
    """The revision of the store at the last check."""

    async def check(self, client: StreamingServiceClient, headers: RequestHeaders) -> None:
        """Raise ``_EndOfWatch`` if the watch has missed a change, and ``ServiceError`` if the server fails."""

        async def read(**options: object) -> dict[str, Any]:
            return await _send("kv/range", {**self.key_range, **options}, client, (*headers, *HAS_LEADER))

        latest = await read(count_only=True)
        current = int(latest["header"]["revision"])
        if current == (self._checked_revision or self.revision):
            return
        missed = _EndOfWatch(WatchBatch(None, self.revision))
        if current < self.revision:
            # etcd was restored from a backup.
            raise missed
        try:
            before = await read(count_only=True, revision=str(self._checked_revision or self.revision))
        except ServiceError as error:
            if _has_error_text(error, "compacted"):
                raise missed from error
            raise
        newer = await read(keys_only=True, limit="1", min_mod_revision=str(self.revision + 1))
        if newer.get("kvs") or before.get("count") != latest.get("count"):
            raise missed
        self._checked_revision = current


class EtcdClient:
    """Sends requests to an etcd cluster. The creator of a client closes it.

    Args:
        services: The servers; each URL ends in ``/v3/``.
        login: Name and password; None if the cluster needs none.
        context: The dependencies of a client.
    """

    def __init__(self, services: Sequence[Service], login: tuple[str, str] | None, context: ClientContext) -> None:
        self._clients = [StreamingServiceClient(service, context) for service in services]
        self._login = login
        self._current = 0
        self._token = ""
        self._auth_disabled = login is None

    def close(self) -> None:
        """Close idle connections."""
        for client in self._clients:
            client.close()

    async def probe_members(self) -> dict[str, str]:
        """Probe all servers at the same time. Return the name of each with its problem, "" if it works."""
        problems, started = {client.name: "" for client in self._clients}, trio.current_time()

        async def probe(client: StreamingServiceClient) -> None:
            try:
                await run_probe(partial(_check_health, client, self._headers))
            except ProbeTimeout as timeout:
                problems[client.name] = str(client.report_silence(timeout, started))
            except ServiceError as error:
                problems[client.name] = str(error)

        async with trio.open_nursery() as probe_nursery:
            for client in self._clients:
                probe_nursery.start_soon(probe, client)
        return problems

    async def list_members(self) -> tuple[str, ...]:
        """Return one client URL of each member that has started and votes. Raises as ``get``."""
        members = (await self._post("cluster/member/list", {})).get("members") or ()
        return tuple(each["clientURLs"][0] for each in members if each.get("clientURLs") and not each.get("isLearner"))

    async def get(self, key: str) -> tuple[Item | None, int]:
        """The value of a key (None if it does not exist), and the revision of the store.

        Raises:
            ServiceError: no server responds.
        """
        response = await self._post("kv/range", {"key": _encode_key(key)})
        items = response.get("kvs") or ()
        return (_parse_item(items[0]) if items else None), int(response["header"]["revision"])

    async def get_all(self, prefix: str, after: int = 0) -> dict[str, Item]:
        """All keys with this prefix, without the prefix; only those that changed after a revision. Raises as ``get``."""
        items: dict[str, Item] = {}
        start = prefix
        while True:
            request = {
                "key": _encode_key(start),
                "range_end": _encode_key(_prefix_end(prefix)),
                "limit": str(PAGE_SIZE),
            }
            if after:
                request["min_mod_revision"] = str(after + 1)
            page = await self._post("kv/range", request)
            for each in page.get("kvs") or ():
                start = b64decode(each["key"]).decode("utf-8", "replace")
                items[start.removeprefix(prefix)] = _parse_item(each)
            if not page.get("more"):
                return items
            start += "\0"

    async def get_some(self, keys: Sequence[str]) -> tuple[dict[str, Item], int]:
        """The existing ones of these keys, which are 128 at most, and the revision of the store. Raises as ``get``."""
        request = {"success": [{"request_range": {"key": _encode_key(key)}} for key in keys]}
        response = await self._post("kv/txn", request)
        found = (each.get("response_range", {}).get("kvs") for each in response.get("responses") or ())
        items = {key: _parse_item(items[0]) for key, items in zip(keys, found, strict=True) if items}
        return items, int(response["header"]["revision"])

    async def remove(self, start: str, end: str) -> None:
        """Remove the keys from ``start`` up to ``end``, exclusive. Raises as ``get``."""
        await self._post("kv/deleterange", {"key": _encode_key(start), "range_end": _encode_key(end)})

    async def grant(self, ttl: float) -> str:
        """Create a lease. etcd deletes the keys of a lease ``ttl`` seconds after the last call of ``keep_alive``.

        Raises as ``get``.
        """
        return str((await self._post("lease/grant", {"TTL": str(round(ttl))}))["ID"])

    async def keep_alive(self, lease: str) -> bool:
        """Renew a lease; return False if it has expired. Raises as ``get``."""
        response = await self._post("lease/keepalive", {"ID": lease})
        return int((response.get("result") or {}).get("TTL", 0)) > 0

    async def change(
        self,
        compares: Iterable[Compare],
        puts: Mapping[str, bytes],
        deletes: Iterable[str] = (),
        leases: Mapping[str, str] = MappingProxyType({}),
    ) -> int | None:
        """Write all changes if every condition is true, or none.

        The response can get lost after etcd has written the changes. The conditions are then false for the repeated
        request.

        Args:
            compares: The conditions.
            puts: Keys and their new values.
            deletes: Keys to delete.
            leases: The keys that belong to a lease, each with its lease.

        Returns:
            The new revision; None if a condition was false.

        Raises:
            ServiceError: no server responds.
        """
        request = {
            "compare": [each.to_json() for each in compares],
            "success": [
                *(
                    {
                        "request_put": {
                            "key": _encode_key(key),
                            "value": b64encode(value).decode(),
                            "lease": leases.get(key, "0"),
                        }
                    }
                    for key, value in puts.items()
                ),
                *({"request_delete_range": {"key": _encode_key(key)}} for key in deletes),
            ],
        }
        response = await self._post("kv/txn", request)
        return int(response["header"]["revision"]) if response.get("succeeded") else None

    async def wait_change(self, key: str, revision: int) -> None:
        """Wait until a key changes after a revision of the store.

        Also return after a long time, or if the watch cannot report the changes.

        Raises, Cancellation: as ``wait_events``.
        """
        await self._watch({"key": _encode_key(key)}, revision)

    async def wait_events(self, prefix: str, revision: int) -> WatchBatch:
        """Wait until a key with this prefix changes after a revision of the store. Also return after a long time.

        Raises:
            ServiceError: no server responds.

        Cancellation: the connection is closed.
        """
        return await self._watch({"key": _encode_key(prefix), "range_end": _encode_key(_prefix_end(prefix))}, revision)

    async def _watch(self, key_range: Mapping[str, str], revision: int) -> WatchBatch:
        body = json.dumps({"create_request": {**key_range, "start_revision": str(revision + 1)}}).encode()

        async def follow(client: StreamingServiceClient, headers: RequestHeaders) -> WatchBatch:
            def on_line(line: bytes) -> None:
                if (batch := _watch_batch(_parse_response(client, line), revision)) is not None:
                    raise _EndOfWatch(batch)

            with trio.move_on_after(WATCH_TIMEOUT):
                await client.follow(
                    "watch", on_line, duration=2 * WATCH_TIMEOUT, body=body, headers=(*headers, *HAS_LEADER)
                )
                return WatchBatch(None, revision)
            return WatchBatch((), revision)

        try:
            return await self._with_failover(follow, _WatchProbe(key_range, revision).check)
        except _EndOfWatch as changed:
            return changed.batch

    async def _post(self, path: str, request: object) -> dict[str, Any]:
        return await self._with_failover(partial(_send, path, request), _check_health)

    @property
    def _headers(self) -> RequestHeaders:
        return (("authorization", self._token),) if self._token else ()

    async def _with_failover(
        self,
        send: Callable[[StreamingServiceClient, RequestHeaders], Awaitable[T]],
        probe: Callable[[StreamingServiceClient, RequestHeaders], Awaitable[None]],
    ) -> T:
        """Try one server, then the others. If the token is not valid any more, log in and try again."""
        logins = 0
        failed: set[int] = set()
        while True:
            index, started = self._current, trio.current_time()
            client = self._clients[index]
            try:
                if self._login is not None and not (self._token or self._auth_disabled):
                    logins += 1
                    login = partial(self._authenticate, client, self._login)
                    self._token = await _wait_or_fail(client, login, partial(_check_health, client, ()))
                headers = self._headers
                return await _wait_or_fail(client, partial(send, client, headers), partial(probe, client, headers))
            except ServiceError as error:
                if trio.current_time() - started > MAX_SILENCE:
                    # The server has passed probes, so earlier failures and logins of this watch are over.
                    failed, logins = set(), 0
                if self._login is not None and logins < MAX_LOGINS and _has_error_text(error, *TOKEN_ERRORS):
                    self._token, self._auth_disabled = "", False
                    continue
                failed.add(index)
                if not (_is_server_failure(error) and await self._change_server(failed)):
                    with_hint = _add_hint(client, error)
                    # An error must not be its own cause.
                    raise with_hint from (error.__cause__ if with_hint is error else error)

    async def _change_server(self, failed: set[int]) -> bool:
        """Use the first of the other servers that passes a probe; return False if none does.

        They are probed together, because several may hang.
        """
        healthy: list[int] = []

        async def probe(index: int) -> None:
            with suppress(ServiceError, ProbeTimeout):
                await run_probe(partial(_check_health, self._clients[index], self._headers))
                healthy.append(index)
                probe_nursery.cancel_scope.cancel()

        # If the caller's deadline ends the probes, its next request must not begin at the failed server.
        others = [index for index in range(len(self._clients)) if index not in failed]
        if others and self._current in failed:
            self._current = next((index for index in others if index > self._current), others[0])
        async with trio.open_nursery() as probe_nursery:
            for index in others:
                probe_nursery.start_soon(probe, index)
        if healthy:
            self._current = healthy[0]
        return bool(healthy)

    async def _authenticate(self, client: StreamingServiceClient, login: tuple[str, str]) -> str:
        """Return a new token; "" if authentication is disabled."""
        body = json.dumps({"name": login[0], "password": login[1]}).encode()
        try:
            response = await client.request("POST", "auth/authenticate", body=body, repeatable=True)
        except ServiceError as error:
            if not _has_error_text(error, AUTH_DISABLED):
                raise
            self._auth_disabled = True
            return ""
        return str(_parse_response(client, response.body).get("token", ""))


async def _send(path: str, request: object, client: StreamingServiceClient, headers: RequestHeaders) -> dict[str, Any]:
    body = json.dumps(request).encode()
    # Every request that changes something has a condition for the old value, so it can be repeated.
    return _parse_response(
        client, (await client.request("POST", path, headers=headers, body=body, repeatable=True)).body
    )


async def _check_health(client: StreamingServiceClient, headers: RequestHeaders) -> None:
    """Raise ``ServiceError`` if a server cannot serve a linearizable read."""
    try:
        await _send("kv/range", {"key": _encode_key(HEALTH_KEY), "count_only": True}, client, (*headers, *HAS_LEADER))
    except ServiceError as error:
        # A server checks the rights only after its leader has confirmed the read.
        if _is_server_failure(error) or not _has_error_text(error, "permission denied", *TOKEN_ERRORS):
            raise


async def _wait_or_fail(
    client: StreamingServiceClient, wait: Callable[[], Awaitable[T]], probe: Callable[[], Awaitable[None]]
) -> T:
    started = trio.current_time()
    try:
        return await wait_with_probes(wait, probe)
    except ProbeTimeout as timeout:
        raise client.report_silence(timeout, started) from timeout


def _is_server_failure(error: ServiceError) -> bool:
    """Whether another server may accept the request."""
    return error.temporary or error.status >= 500 or _has_error_text(error, *LOCAL_ERRORS)


def _has_error_text(error: ServiceError, *texts: str) -> bool:
    """Whether etcd's response has one of these texts. Many of its errors share a gRPC code, and differ only in that."""
    return any(text.encode() in error.body for text in texts)


def _add_hint(client: StreamingServiceClient, error: ServiceError) -> ServiceError:
    """Return the error with its fix, if it is known."""
    hint = next((hint for text, hint in HINTS.items() if _has_error_text(error, text)), "")
    if not hint:
        return error
    return ServiceError(client.name, "refuses the requests", hint=hint, status=error.status, body=error.body)


def _watch_batch(message: Mapping[str, Any], revision: int) -> WatchBatch | None:
    """Return the content of a watch's message; None if it has none."""
    result = message.get("result") or {}
    if events := tuple(map(_parse_event, result.get("events") or ())):
        return WatchBatch(events, events[-1].revision)
    # etcd has deleted the old revisions (compaction). The caller must read the current values.
    return WatchBatch(None, revision) if result.get("canceled") else None


def _parse_response(client: StreamingServiceClient, body: bytes) -> dict[str, Any]:
    fields = json_object(body) or {}
    error, result = fields.get("error"), fields.get("result")
    if isinstance(error, dict):
        code = int(error.get("grpc_code") or error.get("code") or 0)
        raise _error_in_body(client, body, str(error.get("message")), GRPC_STATUS.get(code, 500))
    reason = str(result.get("cancel_reason") or "") if isinstance(result, dict) and result.get("canceled") else ""
    # Without a reason, the watch has ended because of a compaction.
    if reason and "compacted" not in reason:
        raise _error_in_body(client, body, reason, 403)
    if not fields.keys() & {"header", "result"}:
        raise ServiceError(client.name, "did not respond like an etcd server", hint="check the address")
    return fields


def _error_in_body(client: StreamingServiceClient, body: bytes, text: str, status: int) -> ServiceError:
    """The error for a response that began successfully."""
    problem = f"returned an error: {text:.300}"
    return ServiceError(client.name, problem, status=status, body=body, temporary=status >= 500)


def _parse_item(fields: Mapping[str, Any]) -> Item:
    return Item(b64decode(fields.get("value", "")), int(fields["mod_revision"]))


def _parse_event(event: Mapping[str, Any]) -> Event:
    item = event["kv"]
    value = None if event.get("type") == "DELETE" else b64decode(item.get("value", ""))
    return Event(b64decode(item["key"]).decode("utf-8", "replace"), int(item["mod_revision"]), value)


def _encode_key(key: str) -> str:
    return b64encode(key.encode()).decode()


def _prefix_end(prefix: str) -> str:
    """The first key after all keys with this prefix."""
    return prefix[:-1] + chr(ord(prefix[-1]) + 1)
