"""The control plane's API for ``meshd explain``, ``meshd describe``, ``meshd analyze --envoy`` and the console's service pages.

The responses use the current resources, including registered services. The work runs in a separate thread.
"""

from __future__ import annotations

import json
import logging
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import Any

import attrs
import trio

from meshd.analysis.analyzers.suppression import without_suppressed_findings
from meshd.analysis.describe.format import Description
from meshd.analysis.describe.service import service_view
from meshd.analysis.describe.subject import describe
from meshd.analysis.explain.config import MeshConfiguration, RunningProxy
from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.masks import masked_explanation, secret_headers
from meshd.analysis.explain.request import ExplainRequest
from meshd.analysis.explain.text import explanation_rows, explanation_text
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document
from meshd.control.api.context import ListNodes
from meshd.control.api.requests import Refusal
from meshd.control.ca.authority import Authority
from meshd.control.graph.activity import ServiceActivity
from meshd.control.instances.summary import summarize
from meshd.control.registry.proxies import Nodes
from meshd.errors import ConfigError, MeshdError
from meshd.grouping import grouped
from meshd.net.abc import Work
from meshd.net.owners import Owner, report_bug
from meshd.protocol.messages.health import OK
from meshd.text import parse_json

logger = logging.getLogger(__name__)

MAX_CALLS = 1_000
"""Maximum number of calls in one request."""
MAX_NAME_LENGTH = 512
TIME_BUDGET = 10.0
"""Maximum seconds for the answers of one request. Clients split larger requests."""
ENVOY_TIME_BUDGET = 60.0
"""Maximum seconds for translating the configurations of all proxies."""


@contextmanager
def _contain_bugs() -> Iterator[None]:
    """A bug in an explanation must not end the control plane."""
    try:
        yield
    except MeshdError:
        raise
    except Exception as error:
        report_bug(error, Owner.REQUEST, "explain")
        raise Refusal(
            500, "bug", "the explanation failed because of a bug in meshd; see the control plane's log"
        ) from error


@attrs.define(eq=False, kw_only=True)
class Explainer:
    """Answers one request at a time, and keeps the compiled results for the current resources."""

    documents: Callable[[], tuple[Document, ...]]
    findings: Callable[[], tuple[Finding, ...]]
    mesh: Callable[[], Mesh | None]
    """The mesh that the control plane created from the current resources; None if it has to be created."""
    work: Work
    clock: Callable[[], float]
    """Seconds, for time limits in a thread."""
    authority: Authority
    nodes: Nodes
    activity: ServiceActivity
    budget: float = TIME_BUDGET
    _config: MeshConfiguration | None = attrs.field(default=None, init=False)
    _lock: trio.Lock = attrs.field(factory=trio.Lock, init=False)
    _evaluation_lock: trio.Lock = attrs.field(factory=trio.Lock, init=False)
    """For the current evaluation of recorded calls."""

    async def answer(self, body: bytes, list_nodes: ListNodes) -> bytes:
        """Answer a request's body.

        Raises:
            ConfigError: the request is not valid.
            Refusal: it has too many calls, or an explanation failed because of a bug.
        """
        value = parse_json(body, "the body is not JSON: {}")
        request = value if isinstance(value, dict) else {}
        if request.get("analyze") == "envoy":
            return await self.evaluate(partial(_envoy_findings, self.clock))
        if "describe" not in request:
            return await self._explain_calls(_read_calls(request))
        subject = _read_subject(request)
        async with self._configuration() as config:
            description = await self.work(
                partial(describe, config, *subject, self.findings(), (await list_nodes()).nodes)
            )
        return json.dumps(_with_instances(description, self.activity).to_json()).encode()

    async def describe_service(self, host: str, namespace: str, list_nodes: ListNodes) -> bytes:
        """A service in the format of ``analysis/describe/service.py``.

        Raises:
            Refusal: there is no such service.
        """
        async with self._configuration() as config:
            view = await self.work(partial(service_view, config, host, namespace, (await list_nodes()).nodes))
            if view is None:
                raise Refusal(404, "no_service", f"no resource or proxy belongs to a service named {host[:253]!r}")
            return json.dumps(attrs.asdict(view)).encode()

    async def evaluate(self, task: Callable[[MeshConfiguration], bytes]) -> bytes:
        """Run a function with the present configuration in a thread.

        It may take long. Explanations are answered in the meantime.

        Raises:
            ConfigError: the function raised it.
            Refusal: it failed because of a bug.
        """
        async with self._evaluation_lock:
            async with self._configuration() as present:
                config = present.separate()
            with _contain_bugs():
                return await self.work(partial(task, config))

    @asynccontextmanager
    async def _configuration(self) -> AsyncIterator[MeshConfiguration]:
        async with self._lock:
            with _contain_bugs():
                yield await self._current_config()

    async def _current_config(self) -> MeshConfiguration:
        documents = self.documents()
        config = self._config
        if config is None or config.documents is not documents:
            mesh = self.mesh()
            create = (
                partial(MeshConfiguration.of, documents)
                if mesh is None
                else partial(MeshConfiguration, documents, mesh)
            )
            config = await self.work(partial(create, complete=True))
            if self._config is not None:
                config.continue_from(self._config)
            self._config = config
        nodes, now = self.nodes.local_and_remote, trio.current_time()
        ejected = (RunningProxy(node.full_name, node.scope, each) for node in nodes if (each := node.ejected(now)))
        names = ((node.scope, name) for node in nodes for name in (node.key.name, node.workload.registration.service))
        config.proxies, config.ejecting_proxies = tuple(node.scope for node in nodes), tuple(ejected)
        config.trust_domain, config.banned = self.authority.trust_domain, self.authority.bans.identities()
        config.aliases = {scope: tuple(each) for scope, each in grouped(names).items()}
        config.former_proxies = dict(self.nodes.former.values())
        return config

    async def _explain_calls(self, request: ExplainApiRequest) -> bytes:
        results: list[bytes] = []
        async with self._configuration() as config:
            secrets = await self.work(partial(secret_headers, config.mesh))
            deadline = trio.current_time() + self.budget
            for explain_request in request.calls:
                if results and trio.current_time() > deadline:
                    answered = f"{len(results)} of {len(request.calls)} calls were explained within {self.budget:g} s"
                    raise Refusal(503, "too_expensive", answered, hint="send fewer calls at a time")
                results.append(await self.work(partial(_explain_call, config, explain_request, request, secrets)))
        return b"[" + b", ".join(results) + b"]"


def _with_instances(description: Description, activity: ServiceActivity) -> Description:
    if description.kind == "workload":
        instances = activity.instance_at(description.namespace, description.workloads[0].name)
        rows = activity.rows(instances)
    else:
        instances, rows = activity.instances(description.name), activity.rows_of(description.name)
    # Without instances, the description already says what callers get.
    summary = summarize(description.name, instances)
    problems = (summary.text,) if instances and summary.level != OK else ()
    return attrs.evolve(description, instances=rows, surprises=(*problems, *description.surprises))


def _envoy_findings(clock: Callable[[], float], config: MeshConfiguration) -> bytes:
    """The response for ``meshd analyze --envoy``."""
    from meshd.app.envoy.preview import findings_of_switch

    deadline = clock() + ENVOY_TIME_BUDGET
    findings = without_suppressed_findings(findings_of_switch(config, lambda: clock() > deadline), config.documents)
    return json.dumps([finding.to_json() for finding in findings]).encode()


def _explain_call(
    config: MeshConfiguration, explain_request: ExplainRequest, request: ExplainApiRequest, secrets: frozenset[str]
) -> bytes:
    explanation = masked_explanation(explain(config, explain_request, needs_positions=request.has_steps), secrets)
    data = explanation.to_json()
    if not request.has_steps:
        for hop in (data, *data["next"]):
            del hop["steps"]
    answer = {
        "served": explanation.served and not explanation.unknown,
        "explanation": data,
        "text": None if request.texts is None else explanation_text(explanation, **request.texts),
    }
    if request.rows is not None:
        answer["rows"] = explanation_rows(explanation, **request.rows)
    return json.dumps(answer).encode()


@attrs.frozen
class ExplainApiRequest:
    """The calls of a request, and the format of the text (None: no text)."""

    calls: tuple[ExplainRequest, ...]
    texts: dict[str, bool] | None
    """The format for terminals."""
    rows: dict[str, bool] | None
    """The format for web pages."""
    has_steps: bool = True
    """Whether the data of the explanation has its steps."""


def _read_subject(request: dict[str, Any]) -> tuple[str, str]:
    """The name to describe, and the namespace for short names.

    Raises:
        ConfigError: it is not valid.
    """
    value = request["describe"]
    name, namespace = (value.get("name"), value.get("namespace", "default")) if isinstance(value, dict) else ("", "")
    if not (
        isinstance(name, str) and isinstance(namespace, str) and 0 < len(name) <= MAX_NAME_LENGTH >= len(namespace)
    ):
        raise ConfigError('expected {"describe": {"name": "...", "namespace": "..."}}')
    return name, namespace


def _read_calls(request: dict[str, Any]) -> ExplainApiRequest:
    """The calls to explain.

    Raises:
        ConfigError: a call is not valid; the message has its position and the reason.
    """
    calls = request.get("calls")
    if not isinstance(calls, list) or not 0 < len(calls) <= MAX_CALLS:
        raise ConfigError(f'expected {{"calls": [...]}} with 1 to {MAX_CALLS} calls')
    texts, as_rows = _format_options(request, "text", "verbose", "colour"), _format_options(request, "rows", "verbose")
    return ExplainApiRequest(
        tuple(ExplainRequest.of(each if isinstance(each, dict) else {}) for each in calls),
        texts,
        as_rows,
        request.get("steps") is not False,
    )


def _format_options(request: dict[str, Any], key: str, *names: str) -> dict[str, bool] | None:
    value = request.get(key)
    if value is None:
        return None
    if not isinstance(value, dict):
        raise ConfigError(f'"{key}": expected an object')
    return {name: value.get(name) is True for name in names}
