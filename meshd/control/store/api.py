"""The operators' API for the configuration: read, apply and delete resources, see the history, and wait until every proxy runs a change."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterator, Mapping
from functools import partial
from typing import Final, TypeVar

import attrs
import trio

from meshd.config.documents.version import SHORT
from meshd.config.kinds.aliases import kinds_named
from meshd.config.yaml.document import Key
from meshd.control.api.operator.roles import NOBODY, Operator, Role
from meshd.control.api.proxy.handlers import JSON, Answer, Handler, Request
from meshd.control.ca.issuer import Refusal
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.status import Node, Standing, absence, judge
from meshd.control.store.apply import ConfigurationChange, ConfigurationChanger, Done, Refused
from meshd.control.store.changes import ConfigurationHistory, change_of, past_change, remarks, rows
from meshd.control.store.history import VersionHistory
from meshd.control.store.plan import ChangeNotPossible, ConcurrentChange, NotWritable, Present
from meshd.protocol.messages.operator import (
    MOST_SENT,
    ChangeRequest,
    ChangeResponse,
    HistoryRequest,
    HistoryResponse,
    ObjectName,
    ObjectsRequest,
    ObjectsResponse,
    RollbackRequest,
    Waiting,
    WaitRequest,
    WaitResponse,
)
from meshd.protocol.messages.proxy import PollStatus, read, write

# Finds out whether every proxy runs the present configuration, and which proxies do not.

SECONDS = 1.0
LOOK: Final = 0.1 * SECONDS
SHARE: Final = 20
"""After a slow check, the next one starts after this multiple of its duration."""
LONGEST: Final = 20
"""The longest wait of one request in seconds."""
MOST_NAMED: Final = 50
MOST_WITH_TEXTS: Final = 100
"""The number of resources up to which the response to a change contains their texts."""


@attrs.frozen
class RolloutWaiter:
    """Created by the API."""

    chronicle: VersionHistory
    nodes: Nodes
    version_of: Callable[[Node], str]
    """Returns the version that a proxy should run now, "" if it should keep its present one."""
    standing: Callable[[Node], Standing]
    published: Callable[[], bool]
    """Returns whether the whole content of the store is published."""

    async def wait(self, asked: WaitRequest) -> WaitResponse:
        """Wait until all proxies run the version, another version replaces it, or the time is over.

        Raises:
            Unwanted: the version does not exist.
        """
        if asked.version and self.chronicle.past.find(asked.version) is None:
            raise ChangeNotPossible(
                "no_version", [f"there is no version {asked.version!r:.80}; `meshd history` lists the versions"]
            )
        with trio.move_on_after(min(asked.seconds, LONGEST)):
            while True:
                began = trio.current_time()
                found = self._look()
                if found.done or found.in_vain:
                    return found
                await trio.sleep(max(LOOK, SHARE * (trio.current_time() - began)))
        return self._look()

    def _look(self) -> WaitResponse:
        waiting = tuple(self._waiting())
        done = not waiting and self.published() and self.chronicle.settled
        count = sum(1 for _ in self.nodes)
        more = max(0, len(waiting) - MOST_NAMED)
        return WaitResponse(self.chronicle.version, done, count, waiting[:MOST_NAMED], more)

    def _waiting(self) -> Iterator[Waiting]:
        for node in self.nodes:
            name = f"{node.key.name}.{node.workload.namespace}"
            said = node.status or PollStatus()
            status = judge(said, self.version_of(node))
            if away := absence(node, trio.current_time(), self.nodes.limits.ttl):
                # It returns, or is silent within seconds. Then the others decide.
                yield Waiting(name, "UNKNOWN", away)
            elif status != "SYNCED":
                held_back = self.standing(node).held_back
                yield Waiting(name, "HELD_BACK" if held_back else status, held_back or said.reason)


# The part of the control plane's API with which operators read and change the configuration.

Answering = Callable[[Request, Operator], Awaitable[Answer]]
Allow = Callable[[Role, str, Answering], Handler]
Ask = Callable[[bytes, Operator], Awaitable[object]]
T = TypeVar("T")

MEND: Final[Mapping[str, str]] = {
    "refused": "fix the errors, or apply the change nevertheless with --force",
    "conflict": "`meshd history` shows the latest changes and their authors",
}


@attrs.frozen
class ChangeQuestions:
    """Created by the API."""

    changing: ConfigurationChanger
    awaiting: RolloutWaiter

    @property
    def asked(self) -> Mapping[str, Ask]:
        """The handlers by the last part of the path. They are available to viewers; changes need a higher role."""
        return {
            "objects": self._objects,
            "apply": self._apply,
            "delete": self._delete,
            "history": self._history,
            "rollback": self._rollback,
            "wait": self._wait,
        }

    def handlers(self, allow: Allow) -> Mapping[tuple[bytes, str], Handler]:
        """The handlers by method and path."""

        def handle(ask: Ask) -> Handler:
            async def answer(request: Request, operator: Operator) -> Answer:
                return await self.answer(ask, request.body, operator)

            return allow(Role.VIEWER, "see the configuration", answer)

        found = {(b"POST", f"/v1/{name}"): handle(ask) for name, ask in self.asked.items()}
        return {**found, (b"GET", "/v1/history"): handle(self._history)}

    async def answer(self, ask: Ask, body: bytes, operator: Operator) -> Answer:
        """Respond to a request, also when the change fails.

        Raises:
            Refusal: the request is invalid.
        """
        headers = (JSON, (b"cache-control", b"no-store"))
        try:
            return Answer(200, write(await ask(body, operator)), headers)
        except Refused as refused:
            said = {"code": refused.code, "message": str(refused), "mend": MEND.get(refused.code, "")}
            found = [attrs.asdict(each) for each in remarks(refused.findings)]
            return Answer(400, json.dumps({**said, "findings": found}).encode(), headers)
        except ChangeNotPossible as error:
            raise Refusal(400, error.code, str(error), mend=MEND.get(error.code, "")) from error
        except ConcurrentChange as error:
            raise Refusal(400, "conflict", str(error)) from error
        except NotWritable as error:
            raise Refusal(400, "not_writable", str(error)) from error

    async def _objects(self, body: bytes, _: Operator) -> ObjectsResponse:
        asked = read(ObjectsRequest, body)
        await self.changing.wait_ready()
        ground = self.changing.ground
        kinds = frozenset((kind.group, kind.name) for kind in kinds_named(asked.kind)) if asked.kind else frozenset()
        documents = tuple(
            each
            for each in ground.documents()
            if asked.name in ("", each.name) and (not asked.namespace or each.namespace in ("", asked.namespace))
        )
        present = Present(ground.held(), str, ground.name_of, ground.read_text)
        found = await ground.work(partial(rows, documents, kinds, present, texts=asked.texts))
        return ObjectsResponse(self.changing.chronicle.version, tuple(found))

    async def _apply(self, body: bytes, operator: Operator) -> ChangeResponse:
        asked = read(ChangeRequest, body, limit=MOST_SENT)
        wish = _wish(operator, "apply", asked)
        return await self._done(await self.changing.apply(asked.texts, asked.namespace, wish), wish)

    async def _delete(self, body: bytes, operator: Operator) -> ChangeResponse:
        asked = read(ChangeRequest, body, limit=MOST_SENT)
        wish = _wish(operator, "delete", asked)
        keys = [*self._keys(asked.objects), *await self.changing.keys_of(asked.texts, asked.namespace)]
        return await self._done(await self.changing.delete(keys, wish, missing=asked.missing), wish)

    def _keys(self, objects: tuple[ObjectName, ...]) -> Iterator[Key]:
        """Yield the keys of the requested resources. If several kinds have the same name, use the one that exists."""
        held = {entry.key for entry in self.changing.ground.held().entries}
        for each in objects:
            keys = [
                Key(kind.group, kind.name, each.namespace if kind.namespaced else "", each.name)
                for kind in kinds_named(each.kind)
            ]
            yield from [key for key in keys if key in held] or keys[:1]

    async def _history(self, body: bytes, _: Operator) -> HistoryResponse:
        await self.changing.wait_ready()
        past = self.changing.chronicle.past
        if not body:
            return HistoryResponse(past.version, tuple(map(past_change, past.changes)))
        index = _find(past, read(HistoryRequest, body).version)
        change = past.changes[index]
        steps = await self.changing.ground.work(partial(self.changing.steps_of, change)) if change.texts else ()
        shown = past_change(change)
        if steps:
            told = tuple(map(change_of, steps))
            names = {each.object for each in told}
            # There are no texts for a cluster's own objects.
            others = tuple(each for each in shown.objects if each.object not in names)
            shown = attrs.evolve(shown, objects=(*told, *others), count=len(told) + len(others))
        return HistoryResponse(past.version, (shown,))

    async def _rollback(self, body: bytes, operator: Operator) -> ChangeResponse:
        asked = read(RollbackRequest, body)
        past = self.changing.chronicle.past
        index = _find(past, asked.version) if asked.version else 1
        if index >= len(past.changes):
            raise ChangeNotPossible("no_version", ["there is no version before this one"])
        version = past.changes[index].version
        wish = _wish(operator, f"rollback to {version}", asked)
        texts = await self.changing.ground.work(lambda: self.changing.texts_then(index))
        if not texts and index:
            why = f"no change since {version} can be reverted: name an earlier version"
            raise ChangeNotPossible("no_version", [f"{why}; `meshd history` lists the versions"])
        return await self._done(await self.changing.restore(texts, wish), wish)

    async def _wait(self, body: bytes, _: Operator) -> object:
        asked = read(WaitRequest, body)
        await self.changing.wait_ready()
        return await self.awaiting.wait(asked)

    async def _done(self, done: Done, wish: ConfigurationChange) -> ChangeResponse:
        """Return the result of a change.

        Only a dry run needs the texts of many resources. They take much time, so a thread writes them.
        """
        steps = done.plan.steps
        texts = wish.dry_run or len(steps) <= MOST_WITH_TEXTS
        changes = await self.changing.ground.work(lambda: tuple(change_of(step, texts=texts) for step in steps))
        return ChangeResponse(self.changing.chronicle.version, changes, tuple(remarks(done.findings)))


def _wish(operator: Operator, how: str, asked: ChangeRequest | RollbackRequest) -> ConfigurationChange:
    """Return how to apply the change, if the operator may make it.

    Raises:
        Refusal: the operator may only read.
    """
    if not asked.dry_run and operator is NOBODY:
        mend = "send the request as an operator: leave out --control, or give it the https URL"
        raise Refusal(403, "not_admin", "the console port does not accept changes", mend=mend)
    if not asked.dry_run and operator.role < Role.EDITOR:
        raise Refusal(
            403,
            "not_admin",
            f"only operators with the role {Role.EDITOR.word} can change the configuration; {operator.name} has "
            f"the role {operator.role.word}",
            mend="run on the control plane's machine, with `sudo` if systemd runs it: "
            f"meshd operator add {operator.name} --role {Role.EDITOR.word}",
        )
    return ConfigurationChange(operator, how, asked.dry_run, asked.force, getattr(asked, "since", ""))


def _find(past: ConfigurationHistory, version: str) -> int:
    index = past.find(version[:SHORT])
    if index is None:
        raise ChangeNotPossible(
            "no_version", [f"there is no version {version[:80]!r}; `meshd history` lists the versions"]
        )
    return index
