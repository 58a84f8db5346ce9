"""The control plane's API for ``meshd explain``, ``meshd describe`` and the console's service pages.

The responses use the current resources, including registered services. The work runs in a separate thread.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

import attrs
import trio

from meshd.analysis.describe.service import service_view
from meshd.analysis.describe.subject import describe
from meshd.analysis.explain.config import MeshConfiguration, RunningProxy
from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.request import ExplainRequest
from meshd.analysis.explain.text import explanation_text, rows
from meshd.app.control.components import Components
from meshd.app.process.runtime import Work
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.control.ca.issuer import Refusal
from meshd.errors import ConfigError, MeshdError
from meshd.protocol.messages.proxy import NodeStatus

logger = logging.getLogger(__name__)

MOST_CALLS = 1_000
"""Maximum number of calls in one request."""
LONGEST_NAME = 512
BUDGET = 10.0
"""Maximum seconds for the answers of one request. Clients split larger requests."""


async def _without_bugs(answer: Awaitable[bytes]) -> bytes:
    """Wait for an answer. A bug in an explanation must not end the control plane."""
    try:
        return await answer
    except MeshdError:
        raise
    except Exception as error:
        logger.exception("a request for an explanation failed: this is a bug of meshd")
        raise Refusal(
            500, "bug", "the explanation failed because of a bug of meshd; its log has the details"
        ) from error


@attrs.define(eq=False)
class Explainer:
    """The control plane's side.

    It answers one request at a time, and keeps the compiled results for the current resources.
    """

    documents: Callable[[], tuple[Document, ...]]
    work: Work
    proxies: Callable[[], tuple[ProxyAttributes, ...]] = tuple
    """The connected proxies."""
    witnesses: Callable[[], tuple[RunningProxy, ...]] = tuple
    """The connected proxies that have ejected endpoints."""
    trust_domain: str = "cluster.local"
    banned: Callable[[], Mapping[str, str]] = dict
    """The banned identities, with the reasons."""
    findings: Callable[[], tuple[Finding, ...]] = tuple
    nodes: Callable[[], tuple[NodeStatus, ...]] = tuple
    """The connected proxies in the format of ``proxy-status``."""
    mesh: Callable[[], Mesh | None] = lambda: None
    """The mesh that the control plane created from the current resources; None if it has to be created."""
    budget: float = BUDGET
    # The whole mutable state: the input of the last answer, and a lock for the current request.
    _world: MeshConfiguration | None = attrs.field(default=None, init=False)
    _turn: trio.Lock = attrs.field(factory=trio.Lock, init=False)
    _evaluation: trio.Lock = attrs.field(factory=trio.Lock, init=False)
    """For the current evaluation of recorded calls."""

    async def answer(self, body: bytes) -> bytes:
        """Answer a request's body.

        Raises:
            ConfigError: the request is not valid.
            Refusal: it has too many calls, or an explanation failed because of a bug.
        """
        asked = read_object(body)
        if "describe" in asked:
            return await self._guarded(partial(self._description, subject_of(asked)))
        return await self._guarded(partial(self._answers, read(asked)))

    async def portrait(self, host: str, namespace: str) -> bytes:
        """A service in the format of ``analysis/describe/service.py``.

        Raises:
            Refusal: there is no such service.
        """

        async def answer(world: MeshConfiguration) -> bytes:
            found = await self.work(partial(service_view, world, host, namespace, self.nodes()))
            if found is None:
                raise Refusal(404, "no_service", f"there is no resource and no proxy of a service {host[:253]!r}")
            return json.dumps(attrs.asdict(found)).encode()

        return await self._guarded(answer)

    async def evaluate(self, task: Callable[[MeshConfiguration], bytes]) -> bytes:
        """Run a function with the present configuration in a thread.

        It may take long. Explanations are answered in the meantime.

        Raises:
            ConfigError: the function raised it.
            Refusal: it failed because of a bug.
        """

        async def answer() -> bytes:
            async with self._turn:
                world = (await self._present()).separate()
            return await self.work(partial(task, world))

        async with self._evaluation:
            return await _without_bugs(answer())

    async def _guarded(self, explain: Callable[[MeshConfiguration], Awaitable[bytes]]) -> bytes:
        async def answer() -> bytes:
            return await explain(await self._present())

        async with self._turn:
            return await _without_bugs(answer())

    async def _present(self) -> MeshConfiguration:
        documents = self.documents()
        world = self._world
        if world is None or world.documents is not documents:
            mesh = self.mesh()
            create = (
                partial(MeshConfiguration.of, documents)
                if mesh is None
                else partial(MeshConfiguration, documents, mesh)
            )
            world = self._world = await self.work(partial(create, complete=True))
        world.proxies, world.witnesses = self.proxies(), self.witnesses()
        world.trust_domain, world.banned = self.trust_domain, self.banned()
        return world

    async def _description(self, subject: tuple[str, str], world: MeshConfiguration) -> bytes:
        found = await self.work(partial(describe, world, *subject, self.findings(), self.nodes()))
        return json.dumps(found.to_json()).encode()

    async def _answers(self, asked: ExplainApiRequest, world: MeshConfiguration) -> bytes:
        found: list[bytes] = []
        deadline = trio.current_time() + self.budget
        for question in asked.questions:
            if found and trio.current_time() > deadline:
                answered = f"{len(found)} of {len(asked.questions)} calls were explained within {self.budget:g} s"
                raise Refusal(503, "too_expensive", answered, mend="send fewer calls at a time")
            found.append(await self.work(partial(_answered, world, question, asked)))
        return b"[" + b", ".join(found) + b"]"


def explainer_of(
    office: Components,
    documents: Callable[[], tuple[Document, ...]],
    findings: Callable[[], tuple[Finding, ...]],
    work: Work,
) -> Explainer:
    """An explainer with the proxies of a control plane and their reports."""

    def witnesses() -> tuple[RunningProxy, ...]:
        now = trio.current_time()
        said = ((node, node.ejected(now)) for node in office.nodes)
        return tuple(
            RunningProxy(f"{node.key.name}.{node.workload.namespace}", node.scope, ejections)
            for node, ejections in said
            if ejections
        )

    own = office.authority
    return Explainer(
        documents,
        work,
        lambda: tuple(node.scope for node in office.nodes),
        witnesses,
        own.trust_domain,
        own.bans.identities,
        findings,
        lambda: office.api.questions.nodes_response().nodes,
        lambda: office.publisher.mesh,
    )


def _answered(world: MeshConfiguration, question: ExplainRequest, asked: ExplainApiRequest) -> bytes:
    explanation = explain(world, question)
    answer = {
        "served": explanation.served,
        "explanation": explanation.to_json(),
        "text": None if asked.texts is None else explanation_text(explanation, **asked.texts),
    }
    if asked.rows is not None:
        answer["rows"] = rows(explanation, **asked.rows)
    return json.dumps(answer).encode()


@attrs.frozen
class ExplainApiRequest:
    """The calls of a request, and the format of the text (None: no text)."""

    questions: tuple[ExplainRequest, ...]
    texts: dict[str, bool] | None
    """The format for terminals."""
    rows: dict[str, bool] | None
    """The format for web pages."""


def read_object(body: bytes) -> dict[str, Any]:
    """Parse a body.

    Raises:
        ConfigError: it is not JSON.
    """
    try:
        asked = json.loads(body)
    except (ValueError, RecursionError) as error:
        raise ConfigError(f"the body is not JSON: {error}") from error
    return asked if isinstance(asked, dict) else {}


def subject_of(asked: dict[str, Any]) -> tuple[str, str]:
    """The name to describe, and the namespace for short names.

    Raises:
        ConfigError: it is not valid.
    """
    wanted = asked["describe"]
    name, namespace = (wanted.get("name"), wanted.get("namespace", "default")) if isinstance(wanted, dict) else ("", "")
    if not (isinstance(name, str) and isinstance(namespace, str) and 0 < len(name) <= LONGEST_NAME >= len(namespace)):
        raise ConfigError('expected {"describe": {"name": "...", "namespace": "..."}}')
    return name, namespace


def read(asked: dict[str, Any]) -> ExplainApiRequest:
    """The calls to explain.

    Raises:
        ConfigError: a call is not valid; the message has its position and the reason.
    """
    calls = asked.get("calls")
    if not isinstance(calls, list) or not 0 < len(calls) <= MOST_CALLS:
        raise ConfigError(f'expected {{"calls": [...]}} with 1 to {MOST_CALLS} calls')
    texts, as_rows = _wanted(asked, "text", "verbose", "colour"), _wanted(asked, "rows", "verbose")
    return ExplainApiRequest(
        tuple(ExplainRequest.of(each if isinstance(each, dict) else {}) for each in calls), texts, as_rows
    )


def _wanted(asked: dict[str, Any], key: str, *names: str) -> dict[str, bool] | None:
    wanted = asked.get(key)
    if wanted is None:
        return None
    if not isinstance(wanted, dict):
        raise ConfigError(f'"{key}": expected an object')
    return {name: wanted.get(name) is True for name in names}
