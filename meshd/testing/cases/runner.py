"""Runs the cases of a ``MeshTest``: sends the requests through a mesh on virtual time and compares the results."""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.first_hop import DecidingProxy, infer_call_addresses
from meshd.analysis.explain.hops import Explanation, trace_call
from meshd.analysis.explain.masks import mask_value, masked_explanation, secret_headers
from meshd.analysis.explain.request import ExplainRequest, RequestOptions
from meshd.analysis.explain.text import explanation_text
from meshd.analysis.repository.lists import with_lists
from meshd.config.documents.offline import load as load_config
from meshd.config.kinds.conversion import suggestion
from meshd.config.model.hosts import service_host
from meshd.config.yaml.document import Document
from meshd.errors import MeshdError
from meshd.grouping import grouped
from meshd.masking import mask_text
from meshd.net.address import is_ip_literal
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.matching import tables_with_host
from meshd.protocol.snapshot.root import Snapshot
from meshd.testing import topology
from meshd.testing.apps import DEFAULT_RESPONSE, Action, Script, echo, hang, reset, respond
from meshd.testing.cases.expectations import compare, compare_shares
from meshd.testing.cases.limits import missing_authorizers, reasons_at, unsimulated_resources
from meshd.testing.cases.reader import Suite
from meshd.testing.cases.results import Failure, Outcome, SuiteResult
from meshd.testing.cases.schema import (
    BEHAVIOUR_FIELDS,
    DECISION_FIELDS,
    OUTSIDE,
    Case,
    Expect,
    Gateway,
    Respond,
    Served,
    Service,
    Span,
    Status,
    fields_with_values,
)
from meshd.testing.client import CALL_TIMEOUT, Call
from meshd.testing.declarations import Declarations
from meshd.testing.mesh import Mesh
from meshd.testing.responses import Answer, Expectation, Mismatch, Text, TimeRange, compare_fields
from meshd.testing.runner import run_mesh
from meshd.testing.workloads import Workload
from meshd.unknown import Unknown

FIELD_NAMES = {"served_by": "servedBy", "grpc_status": "grpcStatus"}
"""Fields of a response that have another name in a file."""
_QUOTED_VALUE = re.compile(r"""(["'])((?>\\.|(?!\1).)*+)(\1?)""")
"""A long value is cut off together with its closing quote."""


def _destination_address(snapshot: Snapshot, url: str) -> str:
    """The destination of the call's connection, "" for the address in its URL.

    Applications connect to their sidecar's own port. For a host without a port, it uses the only service port that it
    knows.
    """
    parts = urlsplit(url)
    if parts.port is not None:
        return ""
    tables = tables_with_host(snapshot.route_tables, (parts.hostname or "").encode())
    return f":{tables[0].name}" if len(tables) == 1 else ""


@attrs.frozen
class Options:
    """Settings of ``meshd test`` for all documents. None and () use the values of each document."""

    config: tuple[Path, ...] = ()
    mesh_config: Path | None = None
    mesh_networks: Path | None = None
    seed: int | None = None


class InvalidTestCase(Exception):
    """A case has an unknown name. This exception is raised and caught only in this module."""

    def __init__(self, message: str, *path: str | int) -> None:
        super().__init__(message)
        self.path = path


def run_suite(suite: Suite, chosen: Sequence[Case], options: Options) -> SuiteResult:
    """Run some cases of a document in one mesh, in their order."""
    loaded = load_config(options.config or suite.configuration, options.mesh_config, options.mesh_networks)
    if loaded.errors:
        return SuiteResult(suite, findings=loaded.errors)

    documents = with_lists(loaded.documents)
    if any(case.claims is not None for case in chosen):
        # Few cases have tokens, and the library for signatures is large.
        from meshd.testing.cases.jwt import with_test_issuer

        documents = with_test_issuer(documents)

    async def run_cases(mesh: Mesh) -> tuple[Outcome, ...]:
        # The files may be for a cluster, where only a policy keeps clients without a sidecar out.
        mesh.accept_plaintext()
        runner = _CaseRunner(suite, mesh, documents)
        return tuple([await runner.run(case) for case in chosen])

    seed = suite.test.seed if options.seed is None else options.seed
    return SuiteResult(suite, run_mesh(run_cases, seed, beside=suite.file.parent))


class _CaseRunner:
    """A mesh with the workloads for the cases. Each one is added when the first case needs it."""

    def __init__(self, suite: Suite, mesh: Mesh, documents: tuple[Document, ...]) -> None:
        self._suite = suite
        self._test = suite.test
        self._mesh = mesh
        self._documents = documents
        self._declarations = Declarations(documents)
        hosts = {*self._test.services, *self._test.names}
        self._unsimulated = unsimulated_resources(documents, hosts, suite.file.parent)
        mesh.store.put_documents("configuration", documents)
        for name, service in self._test.services.items():
            self._add(name, service)

    async def run(self, case: Case) -> Outcome:
        """Run a case."""
        started = time.perf_counter()
        path = ("cases", self._test.cases.index(case))
        outcome = Outcome(self._suite, case, self._suite.place(*path))
        try:
            self._prepare(case)
            outcome = await self._run_case(case, outcome, path)
        except InvalidTestCase as failure:
            outcome = attrs.evolve(outcome, error=f"{self._suite.place(*path, *failure.path)}: {failure}")
        except (MeshdError, RuntimeError) as failure:
            outcome = attrs.evolve(outcome, error=str(failure))
        return attrs.evolve(outcome, took=time.perf_counter() - started)

    async def _run_case(self, case: Case, outcome: Outcome, path: tuple[str | int, ...]) -> Outcome:
        answers: list[Answer] = []
        mismatches: list[Mismatch] = []
        error = ""
        if fields_with_values(case.expect, BEHAVIOUR_FIELDS):
            before = {workload.name: len(workload.requests) for workload in self._mesh.workloads}
            try:
                answers = [await self._call(case) for _ in range(case.times)]
            except MeshdError as failure:
                error = str(failure)
            mismatches += _compare_error(case.expect, error) if error else _compare_responses(case.expect, answers)
            mismatches += self._compare_received(case.expect, before)
        decisions: tuple[str, ...] = ()
        if fields_with_values(case.expect, DECISION_FIELDS) or mismatches or self._unsimulated or self._has_proxy(case):
            explained = await self._explain(case)
            if unknown := self._unknown_reasons(case, explained):
                return attrs.evolve(outcome, unknown=unknown)
            mismatches += compare(case.expect, explained)
            if mismatches:
                published = self._mesh.control.components.publisher.mesh
                names = () if published is None else secret_headers(published)
                mismatches = [_mask_mismatch(mismatch, names) for mismatch in mismatches]
                decisions = _decision_lines(masked_explanation(explained, names))
        failures = tuple(
            Failure(each.field, each.expected, each.got, self._suite.place(*path, "expect", *each.field.split(".", 1)))
            for each in mismatches
        )
        return attrs.evolve(
            outcome,
            failures=failures,
            description=_describe_responses(answers) or (f"no response: {error}" if error else ""),
            decisions=decisions,
        )

    def _has_proxy(self, case: Case) -> bool:
        """Whether the call begins at a proxy. Only such a call can be explained."""
        if case.through:
            return True
        workload = self._target(case) if case.from_ == OUTSIDE else self._mesh.workload(case.from_)
        return workload.sidecar is not None

    def _unknown_reasons(self, case: Case, explained: Explanation) -> tuple[Unknown, ...]:
        published = self._mesh.control.components.publisher.mesh
        assert published is not None
        reasons = tuple(reasons_at(explained.all_hops, self._unsimulated, published.config.rootNamespace))
        servers = {*self._test.names, *(workload.ip for workload in self._mesh.workloads)}
        servers.update(service_host(service.name, service.namespace) for service in self._mesh.services.values())
        reasons += tuple(missing_authorizers(explained.all_hops, servers))
        if reasons or case.expect.verdict is None or fields_with_values(case.expect, BEHAVIOUR_FIELDS):
            return reasons
        # Without a request, no authorizer or script has run.
        return tuple(Unknown(reason.missing, "also expect a `status`") for reason in explained.unknown)

    # Workloads and gateways.

    def _prepare(self, case: Case) -> None:
        """Add all workloads that a case needs, and set their responses."""
        hosts = {name for name in (_host(case), case.from_) if name}
        known = topology.declared_services(self._declarations, self._mesh.services)
        for declared in topology.required_services(hosts, self._documents, known, self._suite.namespace):
            self._add(declared.name, Service(namespace=declared.namespace))
        if case.through:
            self._add_gateway(case.through)
        elif case.from_ != OUTSIDE and topology.find_workload(case.from_, self._mesh.services) is None:
            names = [*self._mesh.services, *(each.name for each in self._mesh.workloads)]
            hint = suggestion(case.from_, names)
            raise InvalidTestCase(
                f"there is no service or workload {case.from_!r}: add it under `services`{hint}", "from"
            )
        self._add_names()
        for service in self._mesh.services.values():
            self._set_responses(service.name, self._test.services.get(service.name, Service()))
        for name, given in case.given.items():
            if topology.find_workload(name, self._mesh.services) is None:
                hint = suggestion(name, self._mesh.services)
                raise InvalidTestCase(f"this case has no service {name!r}{hint}", "given", name)
            self._set_responses(name, given)

    def _add(self, name: str, service: Service) -> None:
        declared = self._declarations.find(name, service.namespace)
        versions: Mapping[str, Any] = service.versions or dict.fromkeys(declared.versions, service.answers)
        try:
            self._mesh.service(
                name,
                versions={version: _script(answers) for version, answers in versions.items()},
                namespace=service.namespace,
                account=service.account,
                labels=service.labels,
                port=service.port,
                protocol=service.protocol,
                sidecar=service.sidecar,
            )
        except ValueError as failure:
            raise InvalidTestCase(str(failure)) from failure

    def _add_gateway(self, name: str) -> None:
        if all(gateway.name != name for gateway in self._mesh.gateways):
            declared = self._test.gateways.get(name, Gateway())
            labels = declared.labels or {"istio": name.removeprefix("istio-")}
            self._mesh.gateway(name, namespace=declared.namespace, account=declared.account, labels=labels)

    def _set_responses(self, name: str, declared: Any) -> None:
        """Set the responses of a service (or of one workload), beginning with the first line of its script."""
        service = self._mesh.services.get(name)
        workloads = service.workloads if service is not None else (self._mesh.workload(name),)
        for workload in workloads:
            version = workload.name.removeprefix(f"{name}-") if workload.name != name else ""
            answers = declared.versions.get(version) or declared.answers
            if answers or isinstance(declared, Service):
                workload.app.behave(_script(answers))

    def _add_names(self) -> None:
        for name, addresses in self._test.names.items():
            ips: list[str] = []
            for each in addresses:
                workload = topology.find_workload(each, self._mesh.services)
                if workload is None and not is_ip_literal(each):
                    raise InvalidTestCase(
                        f"`names` maps {name} to {each!r}, which is neither an IP address nor a service of this mesh"
                    )
                ips.append(each if workload is None else workload.ip)
            self._mesh.names[name] = tuple(ips)

    # Calling.

    async def _call(self, case: Case) -> Answer:
        send: Callable[..., Awaitable[Answer]] = partial(self._mesh.call, case.through or case.from_)
        if case.from_ == OUTSIDE and not case.through:
            send = partial(self._mesh.outsider().call, to=self._target(case).inbound)
        timeout = case.timeout or CALL_TIMEOUT
        return await send(case.call, headers=_headers(case), body=case.body, timeout=timeout, protocol=case.protocol)

    async def _explain(self, case: Case) -> Explanation:
        """The decisions about the call of a case, hop by hop."""
        await self._mesh.settled()
        call = Call.of(case.call)
        if case.through:
            gateway = next(each for each in self._mesh.gateways if each.name == case.through)
            owner, proxy, mode = gateway.name, gateway.proxy, Direction.GATEWAY
        else:
            from_outside = case.from_ == OUTSIDE
            workload = self._target(case) if from_outside else self._mesh.workload(case.from_)
            owner, proxy = workload.name, workload.proxy
            mode = Direction.INBOUND if from_outside else Direction.OUTBOUND
        components = self._mesh.control.components
        published = components.publisher.mesh
        scope = next((node.scope for node in components.nodes if node.key.name == proxy.status.node), None)
        if published is None or scope is None:
            raise RuntimeError(f"the control plane does not know {proxy.name}")
        scope = attrs.evolve(scope, has_upstream=False)
        config = MeshConfiguration(self._documents, published, complete=True)
        address = _destination_address(config.snapshot(scope), call.url) if mode is Direction.OUTBOUND else ""
        options = RequestOptions(headers=tuple(_headers(case).items()), address=address)
        request = ExplainRequest(call.method, call.url, mode=mode.value, options=options)
        first = DecidingProxy(mode, scope, owner)
        return Explanation.of(request, trace_call(config, first, infer_call_addresses(request.call(), first)))

    def _target(self, case: Case) -> Workload:
        """The destination of a call from outside that does not use a gateway."""
        workload = topology.find_workload(_host(case), self._mesh.services)
        if workload is None:
            raise InvalidTestCase(f"there is no service {_host(case)!r} in this mesh", "call")
        return workload

    def _compare_received(self, expect: Expect, before: Mapping[str, int]) -> Iterator[Mismatch]:
        if not expect.received and expect.receivedPath is None:
            return
        new = [
            received
            for workload in self._mesh.workloads
            for received in workload.requests[before.get(workload.name, 0) :]
        ]
        if not new:
            yield Mismatch(
                "received" if expect.received else "receivedPath", "a request", "none reached an application"
            )
        for received in new:
            mismatches = list(compare_fields(tuple(expect.received.items()), received.headers, "received"))
            path = expect.receivedPath or Text()
            if not path.holds(received.path):
                mismatches.append(Mismatch("receivedPath", str(path), repr(received.path)))
            if mismatches:
                yield from mismatches
                return


def _compare_error(expect: Expect, error: str) -> Iterator[Mismatch]:
    if expect.error is None:
        yield Mismatch("", "a response", error)
    elif not expect.error.holds(error):
        yield Mismatch("error", str(expect.error), repr(error))


def _compare_responses(expect: Expect, answers: Sequence[Answer]) -> Iterator[Mismatch]:
    status, served = expect.status or Status(), expect.servedBy or Served()
    expected = Expectation(
        status=status.anyOf or None,
        served_by=served.anyOf or None,
        hosts=expect.hosts,
        attempts=expect.attempts,
        flags=expect.flags,
        took=_within(expect.took),
        body=expect.body,
        headers=tuple(expect.headers.items()),
        grpc_status=expect.grpcStatus,
    )
    by_field = grouped((each.field, each) for answer in answers for each in expected.compare(answer))
    for field, mismatches in by_field.items():
        frequency = f" ({len(mismatches)} of {len(answers)} times)" if len(answers) > 1 else ""
        yield Mismatch(FIELD_NAMES.get(field, field), mismatches[0].expected, f"{mismatches[0].got}{frequency}")
    if expect.error is not None:
        yield Mismatch("error", str(expect.error), "a response")
    if status.shares:
        yield from compare_shares("status", status.shares, [(str(each.status),) for each in answers], expect.within)
    if served.shares:
        names = [(each.served_by, each.service) for each in answers]
        yield from compare_shares("servedBy", served.shares, names, expect.within)


def _mask_mismatch(mismatch: Mismatch, names: Collection[str]) -> Mismatch:
    """A difference without secrets, because the output often ends up in the log of a CI job."""
    section, _, header = mismatch.field.partition(".")

    def mask(text: str) -> str:
        if section in ("headers", "received"):
            return _QUOTED_VALUE.sub(lambda match: match[1] + mask_value(header, match[2], names) + match[3], text)
        return mask_text(text, names)

    return Mismatch(mismatch.field, mask(mismatch.expected), mask(mismatch.got))


def _describe_responses(answers: Sequence[Answer]) -> str:
    if not answers:
        return ""
    if len(answers) == 1:
        return answers[0].story()
    counts = Counter(" ".join(filter(None, (str(each.status), *each.flags, each.served_by))) for each in answers)
    return f"{len(answers)} calls: " + ", ".join(f"{count} x {what}" for what, count in counts.most_common(6))


def _decision_lines(explanation: Explanation) -> tuple[str, ...]:
    """The decisions up to the decisive hop. For an allowed call, only the first hop."""
    hops = explanation.hops
    end = 1 if explanation.served else hops.index(explanation.deciding) + 1
    return tuple(explanation_text(attrs.evolve(explanation, hops=hops[:end])).splitlines()[2:])


def _host(case: Case) -> str:
    return urlsplit(Call.of(case.call).url).hostname or ""


def _headers(case: Case) -> Mapping[str, str]:
    """The headers of the call, including the token."""
    if case.claims is None:
        return case.headers
    from meshd.testing.cases.jwt import sign_token

    return {**case.headers, "authorization": f"Bearer {sign_token(case.claims)}"}


def _script(answers: Iterable[Respond]) -> Script:
    return [*map(_action, answers)] or DEFAULT_RESPONSE


def _action(answer: Respond) -> Action:
    if answer.hang:
        return hang()
    if answer.reset:
        return reset()
    if answer.echo:
        return echo(answer.status)
    return respond(answer.status, answer.body, answer.headers, delay=answer.delay or 0.0, trailers=answer.trailers)


def _within(span: Span | None) -> TimeRange | None:
    if span is None:
        return None
    if span.exactly is not None:
        return TimeRange.about(span.exactly)
    maximum = TimeRange().at_most if span.atMost is None else span.atMost
    return TimeRange(span.atLeast or 0.0, maximum)
