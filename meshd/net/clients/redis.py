"""A Redis client. All callers share one connection, and replies arrive in the order of the commands.

Theory of operation. A task can send commands while others wait for their results, so one connection is enough for any
number of tasks. ``run`` keeps the connection: it connects for the first command, and again when the connection has
ended. If Redis does not respond to one command in time, all others fail at once with the same reason, until Redis
responds again. No task waits longer than its own limit.

After a failover, the old primary server keeps its connections, and refuses all changes. The name of the server then
leads to the new primary server, so the client closes such a connection and connects again.
"""

from __future__ import annotations

import hashlib
import re
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import attrs
import trio

from meshd.errors import ConfigError, MeshdError
from meshd.net.abc import Connection
from meshd.net.backoff import Backoff
from meshd.net.clients.dialer import Dialer
from meshd.net.clients.http import ClientContext
from meshd.net.clients.resp import (
    MAX_REPLY_SIZE,
    Argument,
    Command,
    RedisErrorReply,
    RedisFault,
    RedisReply,
    RedisServer,
    ReplyReader,
    encode,
    with_credentials,
)
from meshd.net.clients.service import MAX_ERROR_LENGTH, ServiceError, Trust
from meshd.text import mask_unprintable
from meshd.units import SECONDS

NOT_PRIMARY_ERROR = re.compile(r"(?:^|[\s-])(READONLY|MASTERDOWN|NOREPLICAS|LOADING) ")
"""The errors of a server that is not the primary one any more. Before Redis 7, the errors of scripts only contain them."""


@attrs.define(eq=False)
class RedisPipeline:
    """Commands that are sent together, and their results."""

    commands: tuple[Command, ...] = attrs.field(repr=False)
    replies: list[RedisReply] = attrs.field(factory=list, repr=False)
    failure: str = ""
    """The reason why there are no results."""
    done: trio.Event = attrs.field(factory=trio.Event, repr=False)

    def fail(self, reason: str) -> None:
        """End the wait without results."""
        self.failure = reason
        self.done.set()


async def handshake(connection: Connection, server: RedisServer, reader: ReplyReader) -> None:
    """Log in, and check that the server is Redis.

    Raises:
        RedisFault: the server is not Redis, or refuses the login.
        ConnectionLost: the connection has ended.
    """
    user = (server.user,) if server.user else ()
    commands: list[Command] = [("AUTH", *user, server.password)] if server.password else []
    commands += [("SELECT", server.database)] if server.database else []
    commands.append(("PING",))
    await connection.send(encode(commands))
    replies: list[RedisReply] = []
    while len(replies) < len(commands):
        replies += reader.feed(await _receive(connection))
        for reply in replies:
            if isinstance(reply, RedisErrorReply):
                raise RedisFault(f"returned an error: {describe_error_reply(reply)}")
    if replies[-1] != b"PONG":
        raise RedisFault("did not answer PING with PONG")


def describe_redis_failure(error: MeshdError) -> str:
    """The problem as a sentence without its beginning, which is the name of the Redis server."""
    return str(error) if isinstance(error, RedisFault) else f"cannot be used: {error}"


def describe_error_reply(error_reply: RedisErrorReply) -> str:
    """An error of Redis, with the fix if it is known."""
    text = mask_unprintable(error_reply.text[:MAX_ERROR_LENGTH])
    if error_reply.code in {"NOAUTH", "WRONGPASS"}:
        return f"{text}; check the user and the password"
    if error_reply.code == "NOPERM":
        return f"{text}; allow this in the user's ACL"
    return text


async def _receive(connection: Connection) -> bytes:
    data = await connection.receive()
    if not data:
        raise RedisFault("closed the connection")
    return data


class RedisConnection:
    """A connection after the login. Its creator starts ``run``."""

    def __init__(self, connection: Connection, reader: ReplyReader) -> None:
        self._connection = connection
        self._reader = reader
        self.address = connection.peer.host
        self._sent: deque[RedisPipeline] = deque()
        self._unsent = bytearray()
        self._has_unsent = trio.Event()
        self.last_reply_at = trio.current_time()
        self.has_replied = False
        """Whether Redis has sent any result."""
        self.not_primary_problem = ""
        """The error of a server that is not the primary one any more."""
        self.ended = False

    @property
    def waiting(self) -> int:
        """The number of commands without a result."""
        return len(self._sent)

    def execute(self, pipeline: RedisPipeline) -> None:
        """Send commands without waiting."""
        self._sent.append(pipeline)
        data = encode(pipeline.commands)
        if not self._unsent:
            try:
                data = data[self._connection.send_nowait(data) :]
            except MeshdError as error:
                self.abort(error)
                return
        if data:
            self._unsent += data
            self._has_unsent.set()

    def abort(self, error: Exception) -> None:
        """Close the connection now."""
        self._connection.abort(error)

    async def run(self) -> str:
        """Distribute the results until the connection ends.

        Returns:
            The reason for the end; "" if no task waited for a result. Waiting tasks have already got the reason.
        """
        reason = "closed the connection"
        async with trio.open_nursery() as nursery:
            # Expected errors do not leave these tasks; the end of one cancels the other.
            nursery.start_soon(self._send_rest)
            try:
                while data := await self._connection.receive():
                    self.last_reply_at = trio.current_time()
                    for reply in self._reader.feed(data):
                        self._handle_reply(reply)
            except MeshdError as error:
                reason = describe_redis_failure(error)
            finally:
                self.ended = True
                self._connection.close()
                unanswered, self._sent = self._sent, deque()
                for pipeline in unanswered:
                    pipeline.fail(reason)
                nursery.cancel_scope.cancel()
        return reason if unanswered else ""

    def _handle_reply(self, reply: RedisReply) -> None:
        if not self._sent:
            raise RedisFault("sent a result without a command")
        self.has_replied = True
        pipeline = self._sent[0]
        pipeline.replies.append(reply)
        if isinstance(reply, RedisErrorReply) and NOT_PRIMARY_ERROR.search(reply.text):
            self.not_primary_problem = f"returned an error: {describe_error_reply(reply)}"
        if len(pipeline.replies) == len(pipeline.commands):
            self._sent.popleft()
            pipeline.done.set()
            if self.not_primary_problem:
                raise RedisFault(self.not_primary_problem)

    async def _send_rest(self) -> None:
        """Send the bytes that the socket did not accept at once."""
        while True:
            await self._has_unsent.wait()
            self._has_unsent = trio.Event()
            while self._unsent:
                data = bytes(self._unsent)
                try:
                    await self._connection.send(data)
                except (MeshdError, trio.ClosedResourceError) as error:
                    self.abort(error)
                    return
                del self._unsent[: len(data)]


OVERLOAD_LAG = 0.005 * SECONDS
"""If this program notices a deadline so much later, the program itself is overloaded."""
GRACE_PERIOD = 0.02 * SECONDS
"""A Redis server in the same network responds within a millisecond."""
CLOSED_MESSAGE = "is no longer used: the client is closed"
MAX_PASSWORD_FILE_SIZE = 64 * 1024
"""The maximum size of a file of passwords in bytes."""


@attrs.frozen
class RedisLimits:
    """Limits for one Redis server."""

    connect: float = 1 * SECONDS
    """For DNS, the connection and the login. Only a near Redis server is useful, so this is short."""
    reply: int = MAX_REPLY_SIZE
    """The maximum size of one result in bytes."""
    waiting: int = 1000
    """The maximum number of commands that wait for a result; more are refused. Each waits for about a tenth of a second."""
    pauses: Backoff = Backoff(first=0.1 * SECONDS, maximum=5 * SECONDS)
    """The pauses between attempts to connect."""


@attrs.frozen
class Script:
    """A Lua program for Redis. It is sent once; later calls use its hash."""

    text: str
    digest: str = attrs.field(init=False)

    @digest.default
    def _digest(self) -> str:
        # Redis identifies scripts by this hash. It has no security purpose.
        return hashlib.sha1(self.text.encode(), usedforsecurity=False).hexdigest()


class RedisClient:
    """Sends commands to one Redis server. The creator starts ``run`` and closes the client."""

    def __init__(
        self, server: RedisServer, context: ClientContext, limits: RedisLimits | None = None, *, logins: str = ""
    ) -> None:
        """``logins``: a file with the passwords of this machine (``with_credentials``). It is read again for every connection."""
        self.server = server
        self._logins_file = logins
        self._limits = limits or RedisLimits()
        self._rng = context.rng
        self._dialer = Dialer(context.network, context.resolver, self._limits.connect)
        self._tls = context.tls(Trust(), (), context.wall_clock)
        self.problem = ""
        """The current problem with Redis; "" if none is known."""
        self._connection: RedisConnection | None = None
        self._queued: dict[RedisPipeline, None] = {}
        self._needs_connection = trio.Event()
        self._running = False
        self._closed = trio.Event()

    def close(self) -> None:
        """Send no more commands. Idempotent."""
        self._closed.set()
        self._needs_connection.set()
        if self._connection is not None:
            self._connection.abort(RedisFault(CLOSED_MESSAGE))

    def ensure_running(self, start: Callable[[Callable[[], Awaitable[None]]], object]) -> None:
        """Start ``run`` with a function such as ``start_soon`` of a nursery, unless it is already started."""
        if not self._running and not self._closed.is_set():
            self._running = True
            start(self.run)

    async def execute(self, *commands: Command, within: float) -> tuple[RedisReply, ...]:
        """Send commands together and wait for all results. A result can be an error (``RedisErrorReply``).

        Args:
            commands: The commands in their order; Redis gets no commands of other tasks between them.
            within: Seconds. If this program itself is overloaded, the limit is longer by ``GRACE_PERIOD``.

        Raises:
            ServiceError: there are no results. If the problem is already known, the error comes at once. Redis may
                have executed the commands nevertheless.

        Cancellation: Redis may have executed the commands.
        """
        pipeline = self._submit(commands)
        started = trio.current_time()
        try:
            with trio.move_on_after(within):
                await pipeline.done.wait()
            if trio.current_time() > started + within + OVERLOAD_LAG:
                # This program was too busy to send the commands or to read the results.
                with trio.move_on_after(GRACE_PERIOD):
                    await pipeline.done.wait()
        finally:
            self._queued.pop(pipeline, None)
        if not pipeline.done.is_set():
            pipeline.failure = f"did not respond within {within:g} s"
            self._give_up(pipeline.failure, started)
        if pipeline.failure:
            raise self._error(pipeline.failure)
        return tuple(pipeline.replies)

    async def evaluate(self, script: Script, keys: Command, *arguments: Argument, within: float) -> RedisReply:
        """Run a script; ``within`` as for ``execute``.

        Raises:
            ServiceError: as for ``execute``, or the script failed.
        """
        (reply,) = await self.evaluate_all(script, [(keys, arguments)], within=within)
        return reply

    async def evaluate_all(
        self, script: Script, calls: Sequence[tuple[Command, Command]], *, within: float
    ) -> tuple[RedisReply, ...]:
        """Run a script several times, each time with other keys and arguments. Raises as ``evaluate``."""
        deadline = trio.current_time() + within
        commands = [("EVALSHA", script.digest, len(keys), *keys, *arguments) for keys, arguments in calls]
        replies = list(await self.execute(*commands, within=within))
        unknown_script = [
            index
            for index, reply in enumerate(replies)
            if isinstance(reply, RedisErrorReply) and reply.code == "NOSCRIPT"
        ]
        if unknown_script:
            # This Redis does not know the script yet, or was restarted.
            left = max(0.0, deadline - trio.current_time())
            load = ("SCRIPT", "LOAD", script.text)
            _, *retried = await self.execute(load, *(commands[index] for index in unknown_script), within=left)
            for index, reply in zip(unknown_script, retried, strict=True):
                replies[index] = reply
        for reply in replies:
            if isinstance(reply, RedisErrorReply):
                raise self._error(f"returned an error: {describe_error_reply(reply)}")
        return tuple(replies)

    def _submit(self, commands: tuple[Command, ...]) -> RedisPipeline:
        if self.problem or self._closed.is_set():
            raise self._error(self.problem or CLOSED_MESSAGE)
        connection = self._connection
        if len(self._queued) + (connection.waiting if connection is not None else 0) >= self._limits.waiting:
            raise self._error("has too many pending commands")
        pipeline = RedisPipeline(commands)
        if connection is not None and not connection.ended:
            connection.execute(pipeline)
        else:
            self._queued[pipeline] = None
            self._needs_connection.set()
        return pipeline

    def _give_up(self, reason: str, since: float) -> None:
        """Redis did not respond to a command in time.

        If there was no other result since then, all waiting tasks fail now.
        """
        connection = self._connection
        if connection is None:
            self.problem = self.problem or reason
        elif connection.last_reply_at <= since:
            self.problem = reason
            connection.abort(RedisFault(reason))

    def _fail_queued(self, reason: str) -> None:
        """End the wait of all tasks that wait for a connection."""
        queued, self._queued = self._queued, {}
        for pipeline in queued:
            pipeline.fail(reason)

    def _error(self, problem: str) -> ServiceError:
        return ServiceError(str(self.server), problem, temporary=True)

    # The connection

    async def run(self) -> None:
        """Keep a connection from the first command until ``close``. Errors of Redis do not leave this function."""
        self._running = True
        failures = 0
        try:
            while True:
                if not self.problem:
                    await self._needs_connection.wait()
                if self._closed.is_set():
                    return
                failures = 0 if await self._serve() else failures + 1
                if self.problem:
                    with trio.move_on_after(self._limits.pauses.after(max(1, failures), self._rng.random())):
                        await self._closed.wait()
        finally:
            self._running = False
            self._fail_queued(CLOSED_MESSAGE)

    async def _serve(self) -> bool:
        """Connect, and serve commands until the connection ends. Return whether Redis responded to any."""
        try:
            connection = await self._connect()
        except MeshdError as error:
            self.problem = describe_redis_failure(error)
            self._fail_queued(self.problem)
            return False
        self.problem = ""
        self._needs_connection = trio.Event()
        self._connection = connection
        if self._closed.is_set():
            connection.abort(RedisFault(CLOSED_MESSAGE))
        queued, self._queued = self._queued, {}
        for pipeline in queued:
            connection.execute(pipeline)
        try:
            reason = await connection.run()
        finally:
            self._connection = None
        if connection.not_primary_problem:
            self._dialer.resolver.report_failure(self.server.host, connection.address)
        if connection.not_primary_problem or (reason and not connection.has_replied):
            self.problem = self.problem or connection.not_primary_problem or reason
            return False
        return True

    def _server_with_credentials(self) -> RedisServer:
        if not self._logins_file:
            return self.server
        try:
            with Path(self._logins_file).open("rb") as file:
                return with_credentials(
                    self.server, file.read(MAX_PASSWORD_FILE_SIZE).decode("utf-8", "replace"), self._logins_file
                )
        except OSError as error:
            raise ConfigError(f"cannot read the Redis passwords: {error.strerror}", origin=self._logins_file) from error

    async def _connect(self) -> RedisConnection:
        server, limits = self._server_with_credentials(), self._limits
        tls = self._tls() if server.tls else None
        try:
            with trio.fail_after(limits.connect):
                connection = await self._dialer.connect(server.host, server.port, tls)
                try:
                    reader = ReplyReader(limits.reply)
                    await handshake(connection, server, reader)
                except BaseException:
                    connection.close()
                    # A hung server still accepts connections.
                    self._dialer.resolver.report_failure(server.host, connection.peer.host)
                    raise
                return RedisConnection(connection, reader)
        except trio.TooSlowError as error:
            raise RedisFault(f"did not respond within {limits.connect:g} s") from error
