"""A writable store in a Kubernetes cluster, changed by server-side apply.

Source: Kubernetes' "API Concepts" (dry run, preconditions, field validation) and "Server-Side Apply".

An API server writes one object at a time. Therefore the control plane first tries all of them with a dry run, and
writes nothing unless the server accepts every object. Operators see the resulting objects, including defaults,
changes by webhooks and fields of other owners. If a write fails nevertheless, the written objects are put back.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import closing, suppress
from functools import partial
from typing import Any, Final, TypeVar
from urllib.parse import quote, urlencode

import attrs
import trio

from meshd.config.documents.source import Entry
from meshd.config.documents.text import LAST_APPLIED, STAMP, WrittenResource
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Key, Origin
from meshd.control.sources.files import wait_until
from meshd.control.sources.kubernetes.client import CONFLICT, MISSING, ApiServer
from meshd.control.sources.kubernetes.conversion import address_of, is_of_mesh, key_at, text_of, user_written_content
from meshd.control.sources.kubernetes.kinds import PAGE_SIZE, Resource, collection_path
from meshd.control.sources.kubernetes.source import KubernetesSource
from meshd.control.store.apply import ApplyOptions, DryRunResult
from meshd.control.store.history import HistoryStorage
from meshd.control.store.kubernetes.errors import (
    NOT_TRIED,
    OWNED_BY_OTHER,
    WARNED,
    conflicting_fields,
    error_findings,
    finding_at_field,
    is_object_error,
    missing_right,
    warning_findings,
)
from meshd.control.store.kubernetes.owners import (
    MANAGER,
    OwnedField,
    differing_fields,
    fields_of_other_owners,
    is_manual_edit,
    take_ownership,
)
from meshd.control.store.plan import (
    MAX_LISTED_REASONS,
    Action,
    ChangeNotPossible,
    ConcurrentChange,
    NotWritable,
    OutdatedChange,
    Plan,
    RecordingMemory,
    Step,
    StoreContent,
    StoreView,
    UncertainWrite,
    action_of,
    digest_of,
)
from meshd.errors import MeshdError
from meshd.grouping import grouped
from meshd.net.clients.service import ServiceError
from meshd.text import first_names
from meshd.units import SECONDS

Value = Mapping[str, Any]
APPLY, PATCH = "application/apply-patch+yaml", "application/json-patch+json"
ONLY_IF_MISSING: Final = {"resourceVersion": "1"}
"""No object has this version. The server ignores it when it creates one, and otherwise reports a conflict."""
MAX_WRITE_ATTEMPTS: Final = 5
"""Attempts when the object has changed in the meantime. Controllers often update the status of objects."""

WATCH_TIMEOUT: Final = 5 * SECONDS
"""How long to wait for the written objects to return through the watch. A webhook may have changed them."""
UNDO_TIMEOUT: Final = 20 * SECONDS
"""The time for putting objects back. It is shorter than a pod's time to stop."""
CHECK_INTERVAL: Final = 0.02 * SECONDS
LIST_BREAK_EVEN: Final = 10
"""A page of this many objects costs about as much as one object."""
MAX_CONCURRENT_REQUESTS: Final = 8
"""Parallel requests. A client has no more connections."""
GRANT_HINT: Final = (
    "grant the permission with `kubectl apply -f deploy/editing.yaml` (the value control.edits of the Helm chart)"
)
KUBECTL_HINT: Final = "or use kubectl with your own permissions"

T = TypeVar("T")


@attrs.frozen
class PlannedObjectWrite:
    """A planned write of an object.

    ``value``: the value to apply; None: delete the object. ``existing``: the object when the change was planned.
    """

    value: Value | None
    existing: Value | None
    force: bool = False
    adopt: frozenset[str] = frozenset()
    """Owners whose fields meshd takes over first, so that the apply removes the fields that ``value`` does not have."""
    whole: bool = False


@attrs.frozen(eq=False)
class ObjectClient:
    """The address of an object, which may not exist yet."""

    server: ApiServer
    resource: Resource
    key: Key

    async def fetch(self) -> list[Value]:
        """Return the object in a list, or an empty list. This needs only the right to list, not the right to get."""
        return (await self._list({"fieldSelector": f"metadata.name={self.key.name}"}))[0]

    async def fetch_collection(self) -> list[Value]:
        """Return all objects of its kind and namespace."""
        items, after = await self._list({"limit": str(PAGE_SIZE)})
        while after:
            more, after = await self._list({"limit": str(PAGE_SIZE), "continue": after})
            items += more
        return items

    async def _list(self, query: dict[str, str]) -> tuple[list[Value], str]:
        response = await self.server.exchange("GET", f"{self.collection}?{urlencode(query)}")
        # The server leaves these fields out in lists.
        kind = {"apiVersion": self.resource.api_version, "kind": self.key.kind}
        return [kind | each for each in response.get("items") or ()], str(response["metadata"].get("continue") or "")

    async def apply(
        self, value: Value, *, force: bool, dry: bool = False, warn: Callable[[str], None] | None = None
    ) -> Value:
        """Apply the value as ``meshd``. Return the resulting object."""
        return await self.server.exchange("PATCH", self._path(dry=dry, force=force), value, APPLY, warn)

    async def try_alone(self, value: Value, manifest: Value, *, whole: bool) -> Value:
        """Return the object as it would be if no other owner had written to it.

        Args:
            value: The value to apply.
            manifest: The result of the apply, with the fields of other owners.
            whole: Whether to remove their labels and annotations, too.
        """
        metadata = {name: each for name, each in manifest["metadata"].items() if name != "managedFields"}
        if whole:
            notes = {name: each for name, each in metadata.pop("annotations", {}).items() if name == LAST_APPLIED}
            wanted = value["metadata"]
            metadata |= {"labels": wanted.get("labels"), "annotations": notes | wanted.get("annotations", {})}
        return await self.server.exchange("PUT", self._path(dry=True), {**value, "metadata": metadata})

    async def remove(self, existing: Value, *, dry: bool = False) -> None:
        """Delete the object if it has not changed. A dry run only checks that the same object still exists."""
        seen = {name: existing["metadata"][name] for name in (("uid",) if dry else ("uid", "resourceVersion"))}
        # The server ignores the query of a request with a body.
        await self.server.exchange(
            "DELETE", self._object, {"preconditions": seen, **({"dryRun": ["All"]} if dry else {})}
        )

    async def execute(self, write: PlannedObjectWrite) -> str:
        """Write or delete the object. Return the digest of the new object ("" if there is none).

        Raises:
            OutdatedChange: the object has changed since the change was planned.
            ServiceError: the server rejected the request.
        """
        existing = write.existing
        for _ in range(MAX_WRITE_ATTEMPTS):
            try:
                return await self._write_once(write, existing)
            except ServiceError as error:
                if error.status == MISSING and write.value is None:
                    return ""
                if error.status != CONFLICT or conflicting_fields(error):
                    raise
            existing = next(iter(await self.fetch()), None)
            if existing is None or write.existing is None or text_of(existing) != text_of(write.existing):
                break
        raise OutdatedChange(f"{self.key} was changed at the same time: check the latest version, then try again")

    async def undo(self, before: Value | None, written: str) -> str:
        """Put the previous object back, if the present one has the digest ``written``. Return the resulting digest.

        Raises:
            ServiceError: the server rejected the request.
        """
        existing = next(iter(await self.fetch()), None)
        if (digest := digest_of(text_of(existing) if existing else None)) != written:
            return digest
        if before is None:
            return await self.execute(PlannedObjectWrite(None, existing))
        metadata = {name: each for name, each in before["metadata"].items() if name not in ("uid", "resourceVersion")}
        if existing is not None:
            metadata["resourceVersion"] = existing["metadata"]["resourceVersion"]
        method, path = ("PUT", self._object) if existing else ("POST", self.collection)
        restored = await self.server.exchange(
            method, f"{path}?fieldManager={MANAGER}", {**before, "metadata": metadata}
        )
        if owners := metadata.get("managedFields"):
            # The server has made meshd the owner of the restored fields, with which the next apply would conflict.
            await self.server.exchange("PATCH", self._path(), [_set_metadata("managedFields", owners)], PATCH)
        return digest_of(text_of(restored))

    async def _write_once(self, write: PlannedObjectWrite, existing: Value | None) -> str:
        if write.value is None:
            if existing is not None:
                await self.remove(existing)
            return ""
        if existing is not None and write.adopt:
            existing = await self._adopt(existing, write)
        # If the object was deleted in the meantime, do not create it again: the deletion was intended. The
        # preconditions ensure this.
        seen = {name: existing["metadata"][name] for name in ("uid", "resourceVersion")} if existing else {}
        value = {**write.value, "metadata": {**write.value["metadata"], **(seen or ONLY_IF_MISSING)}}
        return digest_of(text_of(await self.apply(value, force=write.force)))

    async def _adopt(self, existing: Value, write: PlannedObjectWrite) -> Value:
        """Make meshd the owner of the fields of these owners. The object's values stay the same."""
        metadata = existing["metadata"]
        owners = take_ownership(metadata, self.resource.api_version, write.adopt, whole=write.whole)
        patch = [_set_metadata("managedFields", owners), _set_metadata("resourceVersion", metadata["resourceVersion"])]
        return await self.server.exchange("PATCH", self._path(), patch, PATCH)

    @property
    def collection(self) -> str:
        """The path of all objects of its kind and namespace."""
        return collection_path(self.resource.api_version, self.key.namespace, self.resource.name)

    @property
    def _object(self) -> str:
        return f"{self.collection}/{quote(self.key.name, safe='')}"

    def _path(self, *, dry: bool = False, force: bool = False) -> str:
        query = {"fieldManager": MANAGER, "fieldValidation": "Strict"}
        query |= {"dryRun": "All"} if dry else {}
        query |= {"force": "true"} if force else {}
        return f"{self._object}?{urlencode(query)}"


@attrs.frozen
class DryRunStepResult:
    """The server's response to one step of a dry run."""

    step: Step
    write: PlannedObjectWrite | None = None
    refused: tuple[Finding, ...] = ()
    found: tuple[Finding, ...] = ()


@attrs.define(eq=False)
class ClusterStore:
    """A ``ValidatingStore``.

    ``connect`` creates a client, which is closed here; ``recording`` is the memory of the source.
    """

    source: KubernetesSource
    connect: Callable[[], ApiServer]
    texts: HistoryStorage
    recording: RecordingMemory
    _existing: dict[str, Value] = attrs.field(factory=dict, init=False)

    @property
    def content(self) -> StoreContent:
        """The content at the last read."""
        return self.recording.content

    def read_text(self, name: str) -> bytes | None:
        digest = self.content.digests.get(name)
        return self.texts.text(digest) if digest else None

    def keys_of(self, names: Iterable[str]) -> tuple[Key, ...]:
        return tuple(map(key_at, names))

    async def present(self, keys: Iterable[Key]) -> StoreView:
        with closing(self.connect()) as server:
            clients = [self._client(server, key) for key in dict.fromkeys(keys) if is_of_mesh(key.group)]
            try:
                responses = await _gather_responses(list(self._fetches(clients)))
            except ServiceError as error:
                raise _write_error(error) from error
        self._existing = {_address(value): value for values in responses for value in values}
        texts = {address: text_of(value) for address, value in self._existing.items()}
        return StoreView(StoreContent(), address_of, str, texts.get, _foreign_kind_problem)

    def _fetches(self, clients: list[ObjectClient]) -> Iterator[Callable[[], Awaitable[list[Value]]]]:
        """Many objects of one kind are read faster with a list."""
        for group in grouped((client.collection, client) for client in clients).values():
            if len(group) * LIST_BREAK_EVEN > max(PAGE_SIZE, self.source.objects.count(group[0].resource.family)):
                yield group[0].fetch_collection
            else:
                yield from (client.fetch for client in group)

    async def validate(self, plan: Plan, options: ApplyOptions) -> DryRunResult:
        with closing(self.connect()) as server:
            tried = await _gather_responses([partial(self._try_step, server, step, options) for step in plan.steps])
        steps = tuple(each.step for each in tried)
        changed = {
            step.name: text_of(step.becomes.value) if step.becomes else None
            for step in steps
            if step.action is not Action.UNCHANGED
        }
        writes = [
            (each.step.key, each.write) for each in tried if each.write and each.step.action is not Action.UNCHANGED
        ]
        return DryRunResult(
            attrs.evolve(plan, steps=steps, texts=changed),
            partial(self._write, writes, changed),
            tuple(finding for each in tried for finding in each.refused),
            tuple(finding for each in tried for finding in each.found),
        )

    def _client(self, server: ApiServer, key: Key) -> ObjectClient:
        resource = self.source.objects.resources.get((key.group, key.kind))
        if resource is None:
            reason = (
                f"the cluster has no kind {key.kind} in the group {key.group}, or meshd has no permission to see it: "
                "install its CustomResourceDefinition, for example from meshd's Helm chart"
            )
            raise ChangeNotPossible("not_found", [reason])
        return ObjectClient(server, resource, key)

    async def _try_step(self, server: ApiServer, step: Step, options: ApplyOptions) -> DryRunStepResult:
        if step.action is Action.UNCHANGED:
            return DryRunStepResult(step)
        client, existing = self._client(server, step.key), self._existing.get(step.name)
        if options.skip_validation:
            return _skip_dry_run(step, client, "only editors can do this")
        try:
            if step.after is not None:
                return await self._try_apply(client, step, step.after, options)
            assert existing is not None
            await client.remove(existing, dry=True)
            return DryRunStepResult(step, PlannedObjectWrite(None, existing), found=_finalizer_findings(step, existing))
        except ServiceError as error:
            right = missing_right(error)
            if right is not None and options.dry_run:
                return _skip_dry_run(step, client, f"meshd has no permission to {right}; {GRANT_HINT}")
            if right is None and error.status == CONFLICT:
                raise ConcurrentChange(
                    f"{step.key} has changed since you read it (its {STAMP} is different): get the latest version "
                    "and try again"
                ) from error
            if right is None and is_object_error(error) and step.after is not None:
                return DryRunStepResult(step, refused=error_findings(error, step.after))
            raise _write_error(error, step.after) from error

    async def _try_apply(
        self, client: ObjectClient, step: Step, written: WrittenResource, options: ApplyOptions
    ) -> DryRunStepResult:
        existing = self._existing.get(step.name)
        wanted = _desired_value(written, client)
        conflicts: tuple[OwnedField, ...] = ()
        warnings: list[str] = []
        try:
            seen = _with_seen_version(wanted, written)
            applied = await client.apply(seen, force=options.force or options.whole, dry=True, warn=warnings.append)
        except ServiceError as error:
            if not (conflicts := conflicting_fields(error)):
                raise
            applied = await client.apply(wanted, force=True, dry=True, warn=warnings.append)
        left: tuple[OwnedField, ...] = ()
        if existing is not None and (left := fields_of_other_owners(applied["metadata"], whole=options.whole)):
            # The difference includes fields that the server sets itself.
            alone = await client.try_alone(wanted, applied, whole=options.whole)
            left = differing_fields(left, applied, alone)
            applied = alone if left else applied
        # The server reports conflicts before it adds its default values. Some of them are therefore no real conflicts.
        owners = frozenset(each.owner for each in left)
        write = PlannedObjectWrite(
            wanted, existing, options.force or options.whole or bool(conflicts), owners, options.whole
        )
        changed = [
            (each, "also writes this field, with another value")
            for each in differing_fields(conflicts, existing, applied)
        ]
        changed += [(each, "has written this field, and your resource does not contain it") for each in left]
        findings = [
            finding_at_field(written, OWNED_BY_OTHER, each.path, f"{each.owner} {what}")
            for each, what in changed
            if not (options.force or options.whole or is_manual_edit(each.owner))
        ]
        return DryRunStepResult(
            _with_result(step, _to_written_resource(applied, step)),
            write,
            found=(*findings, *warning_findings(written, warnings)),
        )

    async def _write(self, writes: list[tuple[Key, PlannedObjectWrite]], texts: Mapping[str, bytes | None]) -> None:
        """Write all objects, or none. Proxies receive all changes together. ``texts``: the results of the dry run."""
        digests: dict[str, str] = {}
        attempted: dict[Key, Value | None] = {}
        with closing(self.connect()) as server, self.source.gathering():

            async def execute(key: Key, write: PlannedObjectWrite) -> None:
                # A write may take effect although its response is lost.
                address = address_of(key)
                attempted[key], digests[address] = write.existing, digest_of(texts[address])
                try:
                    digests[address] = await self._client(server, key).execute(write)
                except ConcurrentChange:
                    del attempted[key], digests[address]
                    raise

            try:
                await _gather_responses([partial(execute, key, write) for key, write in writes])
            except (ServiceError, ConcurrentChange) as error:
                problem = _write_error(error) if isinstance(error, ServiceError) else error
                left = await self._undo(server, attempted, digests)
                raise (_partial_write_error(problem, left) if left else problem) from error
            except trio.Cancelled:
                with trio.move_on_after(UNDO_TIMEOUT, shield=True):
                    await self._undo(server, attempted, digests)
                raise
            await self._wait_watch(digests)

    async def _undo(
        self, server: ApiServer, before: Mapping[Key, Value | None], written: Mapping[str, str]
    ) -> list[Key]:
        """Put objects back. Return those for which this has failed."""
        digests: dict[str, str] = {}

        async def undo(key: Key) -> None:
            with suppress(MeshdError):
                digests[address_of(key)] = await self._client(server, key).undo(before[key], written[address_of(key)])

        with trio.move_on_after(UNDO_TIMEOUT, shield=True):
            await _gather_responses([partial(undo, key) for key in before])
            await self._wait_watch(digests)
        return [key for key in before if address_of(key) not in digests]

    async def _wait_watch(self, digests: Mapping[str, str]) -> None:
        with trio.move_on_after(WATCH_TIMEOUT):
            await wait_until(lambda: self.source.objects.has_digests(digests), CHECK_INTERVAL)


def _set_metadata(name: str, value: object) -> Value:
    return {"op": "replace", "path": f"/metadata/{name}", "value": value}


def _desired_value(written: WrittenResource, client: ObjectClient) -> Value:
    """Return the value to apply, in the API version in which the object is read, so that both can be compared."""
    value = user_written_content(written.value)
    namespace = {"namespace": client.key.namespace} if client.key.namespace else {}
    return {**value, "apiVersion": client.resource.api_version, "metadata": {**value["metadata"], **namespace}}


def _with_seen_version(wanted: Value, written: WrittenResource) -> Value:
    """Return the value with the version that the user has seen, if that version is the cluster's."""
    seen = written.value["metadata"].get(STAMP)
    if written.seen or not isinstance(seen, str):
        return wanted
    return {**wanted, "metadata": {**wanted["metadata"], STAMP: seen}}


def _to_written_resource(value: Value, step: Step) -> WrittenResource:
    """Return the server's result in the form of a written resource."""
    return WrittenResource(step.key, user_written_content(value), "", Origin(step.name), Entry(step.key))


def _address(value: Value) -> str:
    metadata = value["metadata"]
    group = str(value["apiVersion"]).rpartition("/")[0]
    return address_of(Key(group, str(value["kind"]), str(metadata.get("namespace") or ""), str(metadata["name"])))


def _with_result(step: Step, becomes: WrittenResource | None) -> Step:
    return attrs.evolve(step, action=action_of(step.before, becomes), becomes=becomes)


def _foreign_kind_problem(key: Key) -> str:
    return "" if is_of_mesh(key.group) else "belongs to Kubernetes: change it with kubectl"


def _finalizer_findings(step: Step, existing: Value) -> tuple[Finding, ...]:
    """The server confirms the deletion of an object with finalizers, but keeps the object."""
    if not (finalizers := existing["metadata"].get("finalizers")):
        return ()
    message = f"the resource stays active until its finalizers are removed: {', '.join(finalizers)}"
    return (Finding(WARNED, Level.ERROR, message, str(step.key), Origin(step.name)),)


def _skip_dry_run(step: Step, client: ObjectClient, reason: str) -> DryRunStepResult:
    """Return a step without a dry run, as if the server changed nothing."""
    becomes = None if step.after is None else _to_written_resource(_desired_value(step.after, client), step)
    message = f"the control plane did not do a dry run in the cluster for this resource: {reason}"
    return DryRunStepResult(
        _with_result(step, becomes), found=(Finding(NOT_TRIED, Level.INFO, message, origin=Origin("kubernetes")),)
    )


def _write_error(error: ServiceError, written: WrittenResource | None = None) -> NotWritable:
    where = f"{written.key} at {written.origin}: " if written is not None else ""
    right = missing_right(error)
    if right is None:
        return NotWritable(f"{where}{error}")
    return NotWritable(f"{where}meshd has no permission to {right}: {GRANT_HINT}; {KUBECTL_HINT}")


def _partial_write_error(error: MeshdError, keys: Iterable[Key]) -> NotWritable:
    named = first_names(map(str, keys), MAX_LISTED_REASONS)
    return UncertainWrite(
        f"{error}; {named} may have been written, and could not be restored: see `meshd history`, then `meshd rollback`"
    )


async def _gather_responses(requests: list[Callable[[], Awaitable[T]]]) -> list[T]:
    """Return all responses in order. After the first error, send no further requests, and raise the error."""
    responses: dict[int, T] = {}
    errors: dict[int, MeshdError] = {}
    limiter = trio.CapacityLimiter(MAX_CONCURRENT_REQUESTS)

    async def send(index: int) -> None:
        async with limiter:
            if errors:
                return
            try:
                responses[index] = await requests[index]()
            except MeshdError as error:
                errors[index] = error

    async with trio.open_nursery() as nursery:
        for index in range(len(requests)):
            nursery.start_soon(send, index)
    if errors:
        raise errors[min(errors)]
    return [responses[index] for index in range(len(requests))]
