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

from meshd.certs.spiffe.svid import Identity
from meshd.certs.tls.contexts import TlsContexts
from meshd.errors import ConfigError, MeshdError
from meshd.net.abc import Connection
from meshd.net.backoff import Backoff
from meshd.net.clients.dialer import Dialer
from meshd.net.clients.http import ClientContext
from meshd.net.clients.resp import (
    MOST_ANSWER,
    Answer,
    AnswerReader,
    Command,
    RedisErrorReply,
    RedisFault,
    RedisServer,
    Word,
    encode,
    log_in,
)
from meshd.net.clients.service import ServiceError
from meshd.net.http.client import ClientTls

# One connection to a Redis server. The results come in the order of the commands.

DEMOTED = re.compile(r"(?:^|[\s-])(READONLY|MASTERDOWN|NOREPLICAS|LOADING) ")
"""The errors of a server that is not the primary one any more. Before Redis 7, the errors of scripts only contain them."""
MOST_SAID = 300
"""The maximum number of characters from an error of Redis in an error of meshd."""


@attrs.define(eq=False)
class RedisPipeline:
    """Commands that are sent together, and their results."""

    commands: tuple[Command, ...] = attrs.field(repr=False)
    answers: list[Answer] = attrs.field(factory=list, repr=False)
    failure: str = ""
    """The reason why there are no results."""
    done: trio.Event = attrs.field(factory=trio.Event, repr=False)

    def fail(self, why: str) -> None:
        """End the wait without results."""
        self.failure = why
        self.done.set()


async def greet(connection: Connection, server: RedisServer, reader: AnswerReader) -> None:
    """Log in, and check that the server is Redis.

    Raises:
        RedisFault: the server is not Redis, or refuses the login.
        ConnectionLost: the connection has ended.
    """
    user = (server.user,) if server.user else ()
    greeting: list[Command] = [("AUTH", *user, server.password)] if server.password else []
    greeting += [("SELECT", server.database)] if server.database else []
    greeting.append(("PING",))
    await connection.send(encode(greeting))
    answers: list[Answer] = []
    while len(answers) < len(greeting):
        answers += reader.feed(await _receive(connection))
        for answer in answers:
            if isinstance(answer, RedisErrorReply):
                raise RedisFault(f"returned an error: {describe_error_reply(answer)}")
    if answers[-1] != b"PONG":
        raise RedisFault("did not answer PING with PONG")


def describe_redis_failure(error: MeshdError) -> str:
    """The problem as a sentence without its beginning, which is the name of the Redis server."""
    return str(error) if isinstance(error, RedisFault) else f"cannot be used: {error}"


def describe_error_reply(refused: RedisErrorReply) -> str:
    """An error of Redis, with the fix if it is known."""
    text = "".join(each if each.isprintable() else "?" for each in refused.text[:MOST_SAID])
    if refused.code in {"NOAUTH", "WRONGPASS", "NOPERM"}:
        return f"{text}; check the user and the password"
    return text


async def _receive(connection: Connection) -> bytes:
    data = await connection.receive()
    if not data:
        raise RedisFault("closed the connection")
    return data


class RedisConnection:
    """A connection after the login. Its creator starts ``run``."""

    def __init__(self, connection: Connection, reader: AnswerReader) -> None:
        self._connection = connection
        self._reader = reader
        # The whole mutable state: the commands without a result, the bytes that are not sent yet, the event that wakes
        # the sender, and the time of the last result.
        self._sent: deque[RedisPipeline] = deque()
        self._unsent = bytearray()
        self._more = trio.Event()
        self.heard = trio.current_time()
        self.useful = False
        """Whether Redis has sent any result."""
        self.demoted = ""
        """The error of a server that is not the primary one any more."""
        self.ended = False

    @property
    def waiting(self) -> int:
        """The number of commands without a result."""
        return len(self._sent)

    def ask(self, question: RedisPipeline) -> None:
        """Send commands without waiting."""
        self._sent.append(question)
        data = encode(question.commands)
        if not self._unsent:
            try:
                data = data[self._connection.send_nowait(data) :]
            except MeshdError as error:
                self.abort(error)
                return
        if data:
            self._unsent += data
            self._more.set()

    def abort(self, error: Exception) -> None:
        """Close the connection now."""
        self._connection.abort(error)

    async def run(self) -> str:
        """Distribute the results until the connection ends.

        Returns:
            The reason for the end; "" if no task waited for a result. Waiting tasks have already got the reason.
        """
        why = "closed the connection"
        async with trio.open_nursery() as nursery:
            # Expected errors do not leave these tasks; the end of one cancels the other.
            nursery.start_soon(self._send_rest)
            try:
                while data := await self._connection.receive():
                    self.heard = trio.current_time()
                    for answer in self._reader.feed(data):
                        self._answer(answer)
            except MeshdError as error:
                why = describe_redis_failure(error)
            finally:
                self.ended = True
                self._connection.close()
                unanswered, self._sent = self._sent, deque()
                for question in unanswered:
                    question.fail(why)
                nursery.cancel_scope.cancel()
        return why if unanswered else ""

    def _answer(self, answer: Answer) -> None:
        if not self._sent:
            raise RedisFault("sent a result without a command")
        self.useful = True
        question = self._sent[0]
        question.answers.append(answer)
        if isinstance(answer, RedisErrorReply) and DEMOTED.search(answer.text):
            self.demoted = f"returned an error: {describe_error_reply(answer)}"
        if len(question.answers) == len(question.commands):
            self._sent.popleft()
            question.done.set()
            if self.demoted:
                raise RedisFault(self.demoted)

    async def _send_rest(self) -> None:
        """Send the bytes that the socket did not accept at once."""
        while True:
            await self._more.wait()
            self._more = trio.Event()
            while self._unsent:
                data = bytes(self._unsent)
                try:
                    await self._connection.send(data)
                except MeshdError as error:
                    self.abort(error)
                    return
                del self._unsent[: len(data)]


# A Redis client with one connection that all tasks share.

SECONDS = 1.0
LATE = 0.005 * SECONDS
"""If this program notices a deadline so much later, the program itself is overloaded."""
GRACE = 0.02 * SECONDS
"""A Redis server in the same network responds within a millisecond."""
MOST_LOGINS = 64 * 1024
"""The maximum size of a file of passwords in bytes."""

RedisCommand = tuple[Word, ...]


@attrs.frozen
class RedisLimits:
    """Limits for one Redis server."""

    connect: float = 1 * SECONDS
    """For DNS, the connection and the login. Only a near Redis server is useful, so this is short."""
    answer: int = MOST_ANSWER
    """The maximum size of one result in bytes."""
    waiting: int = 1000
    """The maximum number of commands that wait for a result; more are refused. Each waits for about a tenth of a second."""
    pauses: Backoff = Backoff(first=0.1 * SECONDS, most=5 * SECONDS)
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


@attrs.define
class _NoIdentity:
    """A Redis server does not get the certificate of the workload, unless the configuration gives it as a credential."""

    current: Identity | None = None


class RedisClient:
    """Sends commands to one Redis server. The creator starts ``run`` and closes the client."""

    def __init__(
        self, server: RedisServer, world: ClientContext, limits: RedisLimits | None = None, *, logins: str = ""
    ) -> None:
        """``logins``: a file with the passwords of this machine (``log_in``). It is read again for every connection."""
        self.server = server
        self._logins = logins
        self._limits = limits or RedisLimits()
        self._rng = world.rng
        self._dialler = Dialer(world.network, world.resolver, self._limits.connect)
        self._contexts = TlsContexts(_NoIdentity(), wall_clock=world.wall_clock)
        self.trouble = ""
        """The current problem with Redis; "" if none is known."""
        # The rest of the mutable state: the connection; the commands that wait for a connection; the event that wakes
        # ``run``; whether ``run`` was started; and whether the client is closed.
        self._connection: RedisConnection | None = None
        self._coming: dict[RedisPipeline, None] = {}
        self._wanted = trio.Event()
        self._running = False
        self._closed = trio.Event()

    def close(self) -> None:
        """Send no more commands. Idempotent."""
        self._closed.set()
        self._wanted.set()
        if self._connection is not None:
            self._connection.abort(RedisFault("is no longer used: the client is closed"))

    def keep(self, start: Callable[[Callable[[], Awaitable[None]]], object]) -> None:
        """Start ``run`` with a function such as ``start_soon`` of a nursery, unless it is already started."""
        if not self._running and not self._closed.is_set():
            self._running = True
            start(self.run)

    async def ask(self, *commands: Command, within: float) -> tuple[Answer, ...]:
        """Send commands together and wait for all results. A result can be an error (``RedisErrorReply``).

        Args:
            commands: The commands in their order; Redis gets no commands of other tasks between them.
            within: Seconds. If this program itself is overloaded, the limit is longer by ``GRACE``.

        Raises:
            ServiceError: there are no results. If the problem is already known, the error comes at once. Redis may
                have executed the commands nevertheless.

        Cancellation: Redis may have executed the commands.
        """
        question = self._put(commands)
        began = trio.current_time()
        try:
            with trio.move_on_after(within):
                await question.done.wait()
            if trio.current_time() > began + within + LATE:
                # This program was too busy to send the commands or to read the results.
                with trio.move_on_after(GRACE):
                    await question.done.wait()
        finally:
            self._coming.pop(question, None)
        if not question.done.is_set():
            question.failure = f"did not respond within {within:g} s"
            self._give_up(question.failure, began)
        if question.failure:
            raise self._error(question.failure)
        return tuple(question.answers)

    async def evaluate(self, script: Script, keys: RedisCommand, *words: Word, within: float) -> Answer:
        """Run a script; ``within`` as for ``ask``.

        Raises:
            ServiceError: as for ``ask``, or the script failed.
        """
        (answer,) = await self.evaluate_all(script, [(keys, words)], within=within)
        return answer

    async def evaluate_all(
        self, script: Script, calls: Sequence[tuple[RedisCommand, RedisCommand]], *, within: float
    ) -> tuple[Answer, ...]:
        """Run a script several times, each time with other keys and arguments. Raises as ``evaluate``."""
        deadline = trio.current_time() + within
        commands = [("EVALSHA", script.digest, len(keys), *keys, *words) for keys, words in calls]
        answers = list(await self.ask(*commands, within=within))
        again = [
            at for at, answer in enumerate(answers) if isinstance(answer, RedisErrorReply) and answer.code == "NOSCRIPT"
        ]
        if again:
            # This Redis does not know the script yet, or was restarted.
            left = max(0.0, deadline - trio.current_time())
            load = ("SCRIPT", "LOAD", script.text)
            _, *late = await self.ask(load, *(commands[at] for at in again), within=left)
            for at, answer in zip(again, late, strict=True):
                answers[at] = answer
        for answer in answers:
            if isinstance(answer, RedisErrorReply):
                raise self._error(f"returned an error: {describe_error_reply(answer)}")
        return tuple(answers)

    def _put(self, commands: tuple[Command, ...]) -> RedisPipeline:
        if self.trouble or self._closed.is_set():
            raise self._error(self.trouble or "is no longer used: the client is closed")
        connection = self._connection
        if len(self._coming) + (connection.waiting if connection is not None else 0) >= self._limits.waiting:
            raise self._error("has too many commands without a result")
        question = RedisPipeline(commands)
        if connection is not None and not connection.ended:
            connection.ask(question)
        else:
            self._coming[question] = None
            self._wanted.set()
        return question

    def _give_up(self, why: str, since: float) -> None:
        """Redis did not respond to a command in time.

        If there was no other result since then, all waiting tasks fail now.
        """
        connection = self._connection
        if connection is None:
            self.trouble = self.trouble or why
        elif connection.heard <= since:
            self.trouble = why
            connection.abort(RedisFault(why))

    def _refuse(self, why: str) -> None:
        """End the wait of all tasks that wait for a connection."""
        coming, self._coming = self._coming, {}
        for question in coming:
            question.fail(why)

    def _error(self, problem: str) -> ServiceError:
        return ServiceError(str(self.server), problem, passing=True)

    # The connection

    async def run(self) -> None:
        """Keep a connection from the first command until ``close``. Errors of Redis do not leave this function."""
        self._running = True
        failures = 0
        try:
            while True:
                if not self.trouble:
                    await self._wanted.wait()
                if self._closed.is_set():
                    return
                failures = 0 if await self._serve() else failures + 1
                if self.trouble:
                    with trio.move_on_after(self._limits.pauses.after(max(1, failures), self._rng.random())):
                        await self._closed.wait()
        finally:
            self._running = False
            self._refuse("is no longer used: the client is closed")

    async def _serve(self) -> bool:
        """Connect, and serve commands until the connection ends. Return whether Redis responded to any."""
        try:
            connection = await self._connect()
        except MeshdError as error:
            self.trouble = describe_redis_failure(error)
            self._refuse(self.trouble)
            return False
        self.trouble = ""
        self._wanted = trio.Event()
        self._connection = connection
        if self._closed.is_set():
            connection.abort(RedisFault("is no longer used: the client is closed"))
        coming, self._coming = self._coming, {}
        for question in coming:
            connection.ask(question)
        try:
            why = await connection.run()
        finally:
            self._connection = None
        if connection.demoted or (why and not connection.useful):
            self.trouble = self.trouble or connection.demoted or why
            return False
        return True

    def _log_in(self) -> RedisServer:
        if not self._logins:
            return self.server
        try:
            with Path(self._logins).open("rb") as file:
                return log_in(self.server, file.read(MOST_LOGINS).decode("utf-8", "replace"), self._logins)
        except OSError as error:
            raise ConfigError(f"cannot read the passwords of Redis: {error.strerror}", origin=self._logins) from error

    async def _connect(self) -> RedisConnection:
        server, limits = self._log_in(), self._limits
        tls = ClientTls(self._contexts.web_client()) if server.tls else None
        try:
            with trio.fail_after(limits.connect):
                connection = await self._dialler.connect(server.host, server.port, tls)
                try:
                    reader = AnswerReader(limits.answer)
                    await greet(connection, server, reader)
                except BaseException:
                    connection.close()
                    raise
                return RedisConnection(connection, reader)
        except trio.TooSlowError as error:
            raise RedisFault(f"did not respond within {limits.connect:g} s") from error
