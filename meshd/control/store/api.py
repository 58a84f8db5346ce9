"""The operators' API for the configuration: read, apply and delete resources, see the history, and wait until every proxy runs a change."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final
from urllib.parse import unquote

import attrs
import trio

from meshd.config.documents.version import VERSION_LENGTH
from meshd.config.kinds.aliases import kinds_named
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import HELD_BACK, KEPT_WITHOUT_FILE, NOT_ANALYZED, Finding
from meshd.config.model.mesh import Mesh
from meshd.config.yaml.document import Document, Key
from meshd.config.yaml.protections import PROTECTION_KINDS
from meshd.control.api.operator.credentials import check_role
from meshd.control.api.operator.roles import ANONYMOUS, Operator, Role, RoleGuard
from meshd.control.api.requests import JSON, NO_STORE, Handler, Refusal, Response, Routes
from meshd.control.guards.watch import ChangeGuards
from meshd.control.registry.status import UNFULFILLED
from meshd.control.store.apply import ChangeOptions, ChangeRefused, ChangeResult, ConfigurationChanger
from meshd.control.store.changes import (
    ROLLBACK,
    ConfigurationHistory,
    change_of,
    finding_rows,
    past_change,
    resource_rows,
)
from meshd.control.store.comparison import different_resources
from meshd.control.store.plan import (
    ChangeNotPossible,
    ConcurrentChange,
    NotWritable,
    OutdatedChange,
    StoreContent,
    StoreView,
    UncertainWrite,
)
from meshd.control.store.waiting import (
    MAX_LISTED_RESOURCES,
    MAX_LISTED_WAITING,
    RolloutWaiter,
    any_deleted,
    judged_among,
)
from meshd.errors import MeshdError
from meshd.protocol.messages.operator import (
    CONTROL_PLANE,
    MAX_UPLOAD_SIZE,
    ChangeRequest,
    ChangeResponse,
    GuardRequest,
    GuardResponse,
    HistoryRequest,
    HistoryResponse,
    LostSource,
    MissingPart,
    ObjectName,
    ObjectsRequest,
    ObjectsResponse,
    RejectedPart,
    RollbackRequest,
    WaitRequest,
    WaitResponse,
)
from meshd.protocol.messages.proxy import read, write
from meshd.text import first_names
from meshd.unknown import UNCERTAIN_CODE

MAX_WAIT: Final = 20
"""The longest wait of one request in seconds."""
COMPARISON_INTERVAL: Final = 1
"""The seconds between two reads of a store that lacks the awaited content."""
ANALYSIS_TIMEOUT: Final = 10
"""The seconds that one request waits for the analysis. After a longer time, it would get the previous findings."""
CHECK_HINT: Final = "run `meshd check`"
MAX_LISTED_ERRORS: Final = 10
MAX_RESOURCE_TEXTS: Final = 100
"""The number of resources up to which the response to a change contains their texts."""

HINTS: Final[Mapping[str, str]] = {
    "refused": "fix the errors, or apply the change anyway with --force",
    "conflict": "`meshd history` shows the latest changes and their authors",
}


Operation = Callable[[bytes, Operator], Awaitable[object]]


@attrs.frozen
class ChangeApi:
    """The handlers with which operators read and change the configuration."""

    changer: ConfigurationChanger
    rollout: RolloutWaiter
    guards: ChangeGuards

    @property
    def by_name(self) -> Mapping[str, Operation]:
        """The handlers by the last part of the path. They are available to viewers; changes need a higher role."""
        return {
            "objects": self._objects,
            "apply": self._apply,
            "delete": self._delete,
            "history": self._history,
            "rollback": self._rollback,
            "wait": self._wait,
            "guard": self._guard,
            "accept-loss": self._accept_loss,
        }

    def handlers(self, allow: RoleGuard) -> Routes:

        def handle(operation: Operation) -> Handler:
            return allow(
                Role.VIEWER,
                "see the configuration",
                lambda request, by: self.answer(operation, request.body, by, request.query),
            )

        handlers = {(b"POST", f"/v1/{name}"): handle(operation) for name, operation in self.by_name.items()}
        return {**handlers, (b"GET", "/v1/history"): handle(self._history)}

    async def answer(self, operation: Operation, body: bytes, operator: Operator, query: str = "") -> Response:
        """Respond to a request, also when the change fails.

        Raises:
            Refusal: the request is invalid.
        """
        headers = (JSON, NO_STORE)
        # Earlier control planes ignore a query, but refuse an unknown field of the body.
        if operation == self._objects and query == "for=sites":
            operation = partial(self._objects, for_sites=True)
        elif operation == self._objects and query.startswith("annotation="):
            operation = partial(self._objects, annotation=unquote(query.removeprefix("annotation=")))
        try:
            return Response(200, write(await operation(body, operator)), headers)
        except ChangeRefused as refused:
            error_body = {"code": refused.code, "message": str(refused), "mend": HINTS.get(refused.code, "")}
            rows = [attrs.asdict(each) for each in finding_rows(refused.findings)]
            return Response(400, json.dumps({**error_body, "findings": rows}).encode(), headers)
        except ChangeNotPossible as error:
            raise Refusal(400, error.code, str(error), hint=HINTS.get(error.code, "")) from error
        except OutdatedChange as error:
            outdated = {"code": "conflict", "message": str(error), "mend": HINTS["conflict"], "outdated": True}
            return Response(400, json.dumps(outdated).encode(), headers)
        except ConcurrentChange as error:
            raise Refusal(400, "conflict", str(error)) from error
        except UncertainWrite as error:
            raise Refusal(400, UNCERTAIN_CODE, str(error)) from error
        except NotWritable as error:
            raise Refusal(400, "not_writable", str(error)) from error

    async def _objects(
        self, body: bytes, operator: Operator, *, for_sites: bool = False, annotation: str = ""
    ) -> ObjectsResponse:
        for_editor = operator.role >= Role.EDITOR
        request = read(ObjectsRequest, body)
        return await self.list_objects(request, for_editor=for_editor, for_sites=for_sites, annotation=annotation)

    async def list_objects(
        self, request: ObjectsRequest, *, for_editor: bool = False, for_sites: bool = False, annotation: str = ""
    ) -> ObjectsResponse:
        """Return the applied resources that a request selects. Only editors get their secrets.

        Raises:
            ChangeNotPossible: the response would be too large.
            ConfigError: there is no such kind.
            Refusal: the store cannot be read.
        """
        await self.changer.wait_ready()
        deps = self.changer.deps
        # With a later version, a change that is planned from these resources could overwrite another one.
        version = self.changer.history.version
        kinds = (
            frozenset((kind.group, kind.name) for kind in kinds_named(request.kind)) if request.kind else frozenset()
        )
        names = {name for _, name in kinds}
        held = {error.resource for error in deps.errors() if error.code == HELD_BACK}
        documents = tuple(
            each
            for each in _with_held(deps.documents(), held, deps.content())
            if (not names or each.kind in names)
            and request.name in ("", each.name)
            and (not annotation or annotation in each.annotations)
            and (not request.namespace or each.namespace in ("", request.namespace))
        )
        present = StoreView(deps.content(), str, deps.name_of, deps.read_text, cache=self.changer.cache)
        rows = await deps.work(
            partial(
                resource_rows,
                documents,
                kinds,
                present,
                texts=request.texts,
                for_editor=for_editor,
                for_sites=for_sites,
            )
        )
        if held:
            rows = [attrs.evolve(row, is_held=f"{row.kind} {row.namespace}/{row.name}" in held) for row in rows]
        mesh = self.rollout.publisher.mesh
        root = mesh.root_namespace if isinstance(mesh, Mesh) else ""
        has_acme = deps.without_certificate is None
        return ObjectsResponse(version, tuple(rows), has_acme, root, deps.has_separate_directory)

    async def _apply(self, body: bytes, operator: Operator) -> ChangeResponse:
        request = read(ChangeRequest, body, limit=MAX_UPLOAD_SIZE)
        options = _change_options(operator, "apply", request)
        deleted = tuple(self._keys(request.objects)) if request.objects else ()
        change = partial(
            self.changer.apply, request.texts, request.namespace, options, deleted, missing=request.missing
        )
        if not request.guard or request.dry_run:
            return await self._change_response(await change(), options)
        result, guard = await self.guards.guard(change, request.guard, operator, request)
        return attrs.evolve(await self._change_response(result, options), guard=guard)

    async def _guard(self, body: bytes, _: Operator) -> GuardResponse:
        request = read(GuardRequest, body)
        return await self.guards.status(request.id, min(max(request.seconds, 0), MAX_WAIT))

    async def _accept_loss(self, body: bytes, operator: Operator) -> LostSource:
        _check_editor(operator)
        request = read(LostSource, body)
        deps = self.changer.deps
        assert deps.accept_loss is not None
        # A change without an audit record must not happen.
        how = f"accept-loss {request.source:.200}"
        deps.record("configuration_changed", by=operator.name, how=how, objects="")
        try:
            await deps.accept_loss(request.source)
        except (MeshdError, OSError) as error:
            deps.record("configuration_not_changed", by=operator.name, how=how, reason=str(error))
            raise Refusal(400, "bad_request", str(error)) from error
        return request

    async def _delete(self, body: bytes, operator: Operator) -> ChangeResponse:
        request = read(ChangeRequest, body, limit=MAX_UPLOAD_SIZE)
        options = _change_options(operator, "delete", request)
        if request.guard:
            raise Refusal(400, "bad_request", "only an apply can have a guard")
        keys = [*self._keys(request.objects), *await self.changer.keys_of(request.texts, request.namespace)]
        return await self._change_response(await self.changer.delete(keys, options, missing=request.missing), options)

    def _keys(self, objects: tuple[ObjectName, ...]) -> Iterator[Key]:
        """Yield the keys of the requested resources. If several kinds have the same name, use the one that exists."""
        stored_keys = {entry.key for entry in self.changer.deps.content().entries}
        for each in objects:
            keys = [
                Key(kind.group, kind.name, each.namespace if kind.namespaced else "", each.name)
                for kind in kinds_named(each.kind)
            ]
            yield from [key for key in keys if key in stored_keys] or keys[:1]

    async def _history(self, body: bytes, _: Operator) -> HistoryResponse:
        await self.changer.wait_ready()
        history = self.changer.history.recorded
        if not body:
            return HistoryResponse(history.version, tuple(map(past_change, history.changes)))
        index = _find_version(history, read(HistoryRequest, body).version)
        change = history.changes[index]
        steps = await self.changer.deps.work(partial(self.changer.steps_of, change)) if change.texts else ()
        row = past_change(change)
        if steps:
            changes = tuple(map(change_of, steps))
            names = {each.object for each in changes}
            # There are no texts for a cluster's own objects.
            others = tuple(each for each in row.objects if each.object not in names)
            row = attrs.evolve(row, objects=(*changes, *others), count=len(changes) + len(others))
        return HistoryResponse(history.version, (row,))

    async def _rollback(self, body: bytes, operator: Operator) -> ChangeResponse:
        request = read(RollbackRequest, body)
        options = _change_options(operator, "rollback", request)
        await self.changer.read_edits(force=request.force)
        history = self.changer.history.recorded
        index = _find_version(history, request.version) if request.version else 1
        if index >= len(history.changes):
            raise ChangeNotPossible("no_version", ["there is no version before this one"])
        if not request.version and history.ends_with_rollback:
            raise ChangeNotPossible("no_version", [_already_rolled_back(history)])
        if not (request.version or request.force) and (names := self.changer.invalid_edits()):
            reason = (
                f"the latest edit of {', '.join(names[:MAX_LISTED_ERRORS])} has an error and is not active, "
                "so a rollback would undo the valid change before it: correct the error, "
                f"or confirm this with `meshd rollback {history.changes[index].version}`"
            )
            raise ChangeNotPossible("conflict", [reason])
        options = attrs.evolve(options, how=f"{ROLLBACK} to {history.changes[index].version}")
        result = await self.changer.rollback(index, options, is_named=bool(request.version))
        return await self._change_response(result, options)

    async def _wait(self, body: bytes, _: Operator) -> object:
        request = read(WaitRequest, body, limit=MAX_UPLOAD_SIZE)
        await self.changer.wait_ready()
        started = trio.current_time()
        wanted = await self.changer.documents_of(request.texts, request.namespace) if request.texts else []
        if request.texts and not wanted:
            names = first_names([text.name for text in request.texts])
            raise ChangeNotPossible("not_found", [f"there is no resource for meshd in {names}"])
        # Another control plane may have written a version that this one has not seen yet.
        if not request.version or self.changer.history.recorded.find(request.version) is None:
            await self.changer.catch_up(MAX_WAIT)
        if request.version and self.changer.history.recorded.find(request.version) is None:
            raise _no_version(f"there is no version {request.version!r:.80}")
        own = {*request.resources, *(str(document.key) for document in wanted)}
        if different := self._different_resources(wanted):
            await trio.sleep(min(max(request.seconds, 0), COMPARISON_INTERVAL))
            return self._without_content(different)
        seconds = min(request.seconds, MAX_WAIT) - int(trio.current_time() - started)
        response = await self.rollout.wait(max(seconds, 0), own)
        pending = self.changer.deps.pending()
        if not request.version and pending is not None and trio.current_time() >= started + MAX_WAIT:
            response = attrs.evolve(response, done=False)
        return await self._with_problems(response, own, needs_store=not (request.version and own))

    def _different_resources(self, wanted: Sequence[Document]) -> list[str]:
        if not wanted:
            return []
        deps = self.changer.deps
        held = {error.resource for error in deps.errors() if error.code == HELD_BACK}
        stored = [document for document in deps.definitions() if not held or str(document.key) not in held]
        # A held route has arrived. Its error then fails the wait.
        stored = list(_with_held(stored, held, deps.content()))
        return different_resources(wanted, stored, is_cluster=deps.validating is not None)

    def _without_content(self, resources: Sequence[str]) -> WaitResponse:
        """Other problems do not count yet, because the awaited content may correct them."""
        problem = f"it does not have {first_names(resources)} as in your files"
        hint = "check that they were delivered, and their namespace; `meshd diff` shows the differences"
        missing = MissingPart("the store", tuple(resources[:MAX_LISTED_RESOURCES]), problem, hint, is_certain=True)
        errors = tuple(map(str, self.changer.deps.errors()[:MAX_LISTED_ERRORS]))
        return WaitResponse(self.changer.history.version, done=False, errors=errors, missing=(missing,))

    async def _with_problems(self, response: WaitResponse, own: Collection[str], *, needs_store: bool) -> WaitResponse:
        """Add what is not in force, although the proxies may have confirmed the version."""
        missing = await self.rollout.missing_parts(own)
        if needs_store and (problem := self.rollout.facts.store_problem()):
            missing += (MissingPart(CONTROL_PLANE, (), f"it does not follow its store: {problem}", CHECK_HINT),)
        protection_errors, is_analyzed = await self._protection_errors() if response.done else ([], True)
        if not is_analyzed:
            missing += (MissingPart(CONTROL_PLANE, (), "it has not analyzed the security policies yet", CHECK_HINT),)
        errors = list(dict.fromkeys((*self.changer.deps.errors(), *protection_errors)))
        # The kept resources must not hide the errors that keep them.
        errors.sort(key=lambda error: error.code in (KEPT_WITHOUT_FILE, HELD_BACK))
        deleted = set(own).difference(str(each.key) for each in self.changer.deps.documents()) if errors else ()
        judged = {*own, *map(any_deleted, deleted)}
        rejected = [
            RejectedPart(CONTROL_PLANE, error.resource or error.origin.file, str(error), fails_wait=True)
            for error in errors
            if judged_among((error.resource, *error.opened_by), judged)
        ]
        rejected += (*self.rollout.rejected_parts(own), *response.rejected)
        rejected.sort(key=lambda part: not part.fails_wait)
        others = [str(error) for error in errors if not judged_among((error.resource, *error.opened_by), judged)]
        return attrs.evolve(
            response,
            errors=tuple(others[:MAX_LISTED_ERRORS]),
            rejected=tuple(rejected[:MAX_LISTED_WAITING]),
            missing=missing,
        )

    async def _protection_errors(self) -> tuple[list[Finding], bool]:
        """Return why valid protections do not protect, such as a bypass, and whether the analysis is complete."""
        documents = self.changer.deps.documents()
        protections = {str(each.key) for each in documents if each.kind in PROTECTION_KINDS}
        if not protections:
            return [], True
        with trio.move_on_after(ANALYSIS_TIMEOUT), suppress(Refusal):
            findings = list(await self.rollout.facts.findings())
            # ``rejected_parts`` has the reports of proxies.
            errors = (each for each in findings if each.level is Level.ERROR and each.code != UNFULFILLED)
            is_complete = not any((each.code, each.level) == (NOT_ANALYZED, Level.WARNING) for each in findings)
            return [error for error in errors if error.resource in protections], is_complete
        return [], False

    async def _change_response(self, done: ChangeResult, options: ChangeOptions) -> ChangeResponse:
        """Return the result of a change.

        Only a dry run needs the texts of many resources. They take much time, so a thread writes them.
        """
        steps = done.plan.steps
        texts = options.dry_run or len(steps) <= MAX_RESOURCE_TEXTS
        changes = await self.changer.deps.work(lambda: tuple(change_of(step, texts=texts) for step in steps))
        return ChangeResponse(self.changer.history.version, changes, tuple(finding_rows(done.findings)), done.previous)


def _with_held(in_force: Sequence[Document], held: Collection[str], content: StoreContent) -> Sequence[Document]:
    """Add the new routes that are held back. Commands must know them, because they go live later."""
    if not held:
        return in_force
    keys = {document.key for document in in_force}
    stored = (entry.document for entry in content.entries if entry.document is not None)
    return (*in_force, *(document for document in stored if document.key not in keys and str(document.key) in held))


def _change_options(operator: Operator, operation: str, request: ChangeRequest | RollbackRequest) -> ChangeOptions:
    """Return how to apply the change, if the operator may make it.

    Raises:
        Refusal: the operator may only read.
    """
    if not request.dry_run:
        _check_editor(operator)
    return ChangeOptions(operator, operation, request.dry_run, request.force, getattr(request, "since", ""))


def _check_editor(operator: Operator) -> None:
    if operator is ANONYMOUS:
        hint = "send the request as an operator: omit --control, or give it the https URL"
        raise Refusal(403, "not_admin", "the console port does not accept changes", hint=hint)
    check_role(operator, Role.EDITOR, "change the configuration")


def _find_version(history: ConfigurationHistory, version: str) -> int:
    index = history.find(version[:VERSION_LENGTH])
    if index is None:
        raise _no_version(f"there is no version {version[:80]!r}")
    return index


def _already_rolled_back(history: ConfigurationHistory) -> str:
    rollback, undone = history.changes[:2]
    author = f", by {rollback.by}" if rollback.by else ""
    return (
        f"nothing was changed, because the latest change is already a rollback{author}. To undo it, run "
        f"`meshd rollback {undone.version}`; to go further back, name a version from `meshd history`"
    )


def _no_version(reason: str) -> ChangeNotPossible:
    return ChangeNotPossible("no_version", [f"{reason}; `meshd history` lists the versions"])
