"""Reads documents from YAML text, and from objects of a Kubernetes API server. Pure.

``Loader`` reads a text and returns a ``LoadResult`` for each object in it, in order, whether it is usable or not. It
splits a ``kind: List`` into its items.

A Kubernetes API server sends objects as JSON, so they have no line numbers: their origin is the address of the
object, and findings name the path of the field.
"""

from __future__ import annotations

import copy
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from functools import cached_property
from itertools import islice
from typing import Any

import attrs

from meshd.config.extensions.registry import ACCESS_KINDS, KINDS
from meshd.config.kinds.conversion import Converter, closest_name, describe, suggestion, unknown_field
from meshd.config.kinds.fields import DEFAULT_NAMESPACE, Map, Metadata, UntypedResource, freeze, look_up
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.installation import INSTALLATION
from meshd.config.kinds.mesh.reader import NAME as SETTINGS_NAME
from meshd.config.kinds.mesh.reader import NAMESPACE as SETTINGS_NAMESPACE
from meshd.config.kinds.mesh.reader import SettingsReader, holds_settings
from meshd.config.kinds.problems import (
    IRRELEVANT_KIND,
    KIND_NOT_SUPPORTED,
    SYNTAX_ERROR,
    Level,
    Problem,
    any_error,
    condense_problems,
    error,
    info,
    warning,
)
from meshd.config.kinds.registry import (
    ALTERNATIVES,
    CORE,
    CORE_KINDS,
    DISCOVERY,
    FOREIGN_KINDS,
    GATEWAY_API,
    INGRESS,
    MESHD,
    OLD_SECURITY_GROUPS,
    PROTECTING_KINDS,
    SECRET_SOURCES,
    TEST_KINDS,
    UNSUPPORTED_GROUPS,
    UNSUPPORTED_PROTECTIONS,
    Kind,
    is_attached_kind,
)
from meshd.config.yaml import hints
from meshd.config.yaml.annotations import without_internal_marks
from meshd.config.yaml.document import Document, Key, Origin, Path
from meshd.config.yaml.namespaces import (
    directory_namespace,
    foreign_namespace_error,
    is_local,
    placement_problem,
    published_password_error,
)
from meshd.config.yaml.parser import DEFAULT_LIMITS, Limits, ParseResult, Tree, parse, too_many_error
from meshd.config.yaml.positions import Node, Positions, pack_mark
from meshd.config.yaml.protections import PROTECTION_KINDS, may_be_protection
from meshd.errors import BUG
from meshd.masking import has_hidden_secrets
from meshd.text import printable, read_text, similar_names

ENVELOPE = frozenset({"apiVersion", "kind", "metadata", "status"})
ROUTE_AND_SETTINGS_KINDS = ("Gateway", "ListenerSet", "VirtualService", "HTTPRoute", "GRPCRoute", "ConfigMap")
"""They get a substitute despite a wrong version or a misspelt name."""
_API_VERSION = re.compile(r"[a-z0-9][a-z0-9.-]*/[a-z][a-z0-9-]*")
_MESH_GROUPS = sorted({MESHD, *(kind.group for kind in KINDS if kind.group.endswith("istio.io"))})


def bug_message(bug: Exception) -> str:
    """The finding for an unexpected exception. Its own message may contain a secret."""
    return f"{BUG} ({type(bug).__name__}) prevents the use of this resource: report the traceback in the log"


def is_list(value: dict[str, Any]) -> bool:
    """Whether an object is a ``kind: List`` of other objects."""
    kind = value.get("kind")
    return isinstance(kind, str) and kind.endswith("List") and isinstance(value.get("items"), list)


def objects_of(trees: Iterable[Tree], file: str) -> Iterator[tuple[Any, Positions, Origin]]:
    """The objects of a text with their marks and origins. The items of a ``kind: List`` take its place."""
    for tree in trees:
        if not (isinstance(tree.value, dict) and is_list(tree.value)):
            yield tree.value, tree.marks, Origin(file, *tree.place)
            continue
        for index, item in enumerate(tree.value["items"]):
            node = tree.marks.node_at(("items", index))
            assert node is not None
            yield item, Positions(node), Origin(file, *tree.marks.locate(("items", index), value=True))


def body_of(kind: Kind, value: dict[str, Any]) -> tuple[Any, Path]:
    """The part of a document that becomes the resource."""
    if kind.in_spec:
        return value.get("spec"), ("spec",)
    return {name: each for name, each in value.items() if name not in ENVELOPE}, ()


def key_of(kind: Kind, value: dict[str, Any], default_namespace: str) -> Key | None:
    """The identity of an object, even if the rest of it is invalid."""
    metadata = value.get("metadata")
    if not isinstance(metadata, dict):
        return None
    name = metadata.get("name") or (metadata.get("generateName") if kind.resource is UntypedResource else None)
    namespace = metadata.get("namespace") or default_namespace
    if not isinstance(name, str) or not isinstance(namespace, str) or not name:
        return None
    return Key(kind.group, kind.name, namespace if kind.namespaced else "", name)


def name_of(kind: str, value: dict[str, Any], default_namespace: str) -> str:
    """The name of an object in messages, ``VirtualService default/reviews``; only the kind if it has no name."""
    metadata = value.get("metadata")
    name = metadata.get("name") if isinstance(metadata, dict) else None
    if not isinstance(name, str) or not name:
        return printable(kind)
    assert isinstance(metadata, dict)
    namespace = metadata.get("namespace")
    return printable(f"{kind} {namespace if isinstance(namespace, str) and namespace else default_namespace}/{name}")


def _metadata_problems(kind: Kind, metadata: Metadata | None) -> Iterator[Problem]:
    """Errors in names and timestamps."""
    if metadata is None:
        return
    if not metadata.name and not (metadata.generateName and kind.resource is UntypedResource):
        generated = "; set it, because meshd does not generate names from generateName" if metadata.generateName else ""
        yield error(("metadata",), f'the field "name" is missing{generated}', at_value=False)
    if metadata.creationTimestamp and not to_utc(metadata.creationTimestamp):
        yield error(
            ("metadata", "creationTimestamp"),
            f'"{metadata.creationTimestamp}" is not a time such as 2024-01-31T12:00:00Z',
        )


def to_utc(text: str) -> str:
    """The time as RFC 3339 in UTC, so that times can be compared as text; "" if it is not a time."""
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        return ""
    if moment.tzinfo is None:
        return ""
    try:
        return moment.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
    except OverflowError:
        return ""


def status_of(kind: Kind, value: dict[str, Any]) -> Map[str, Any]:
    """The conditions of Istio and of the Gateway API, and the addresses of Services, Ingresses, pods and nodes."""
    status = value.get("status")
    has_addresses = kind.name in ("Service", "Ingress", "Pod", "Node")
    read = has_addresses or kind.group.endswith("istio.io") or kind.group == GATEWAY_API
    return freeze(status) if read and isinstance(status, dict) else Map()


# Conversion of YAML text to documents.


@attrs.frozen
class LoadResult:
    """One object of a text.

    ``document`` is None if the object cannot be used. ``key`` is None if even the identity of the object is unknown.
    ``named`` is its name in messages, ``VirtualService default/reviews``, or "". ``without_resource`` has only the
    metadata and the status, if the resource could not be read. ``readable`` is the object
    without unknown fields, as Istio would read it; only analyses use it, the mesh does not. ``value`` is the plain
    data of the object, if its kind is known.
    """

    origin: Origin
    document: Document | None = None
    key: Key | None = None
    named: str = ""
    problems: tuple[Problem, ...] = ()
    marks: Positions | None = attrs.field(default=None, repr=False, eq=False)
    without_resource: Document | None = None
    readable: Document | None = None
    value: Mapping[str, Any] | None = attrs.field(default=None, repr=False, eq=False)
    creates: Key | None = None
    """The Secret that another program creates for the object."""
    may_protect: bool = False
    """For an error without a ``key``: whether the words of its document may be those of a protection."""
    is_misplaced: bool = False
    """Whether it names another namespace than its directory. ``key`` and ``value`` then have that of the directory."""

    def origin_of(self, problem: Problem) -> Origin:
        """The position of a problem."""
        if self.marks is None:
            return self.origin
        line, column = self.marks.locate(problem.path, value=problem.at_value)
        return Origin(self.origin.file, line, column)


@attrs.frozen
class _Text:
    """A file that is being read."""

    file: str
    source: bytes | str = attrs.field(repr=False)
    lines_before: int = 0

    @cached_property
    def lines(self) -> list[str]:
        """The lines of the file."""
        return [""] * self.lines_before + read_text(self.source).split("\n")

    @cached_property
    def may_have_lookalikes(self) -> bool:
        """Whether the text may contain characters that look like others."""
        return hints.may_have_lookalikes(self.source)

    @cached_property
    def may_have_masks(self) -> bool:
        """Whether the text may be output in which secrets are hidden."""
        return b"(hidden" in self.source if isinstance(self.source, bytes) else "(hidden" in self.source


class Loader:
    """Reads texts. Create one loader and reuse it (see ``Converter``).

    Args:
        limits: The limits for a text.
        namespace: The namespace of documents that name none, unless their directory has one (``namespaces.py``).
        without_certificate: The level of the finding for a server of a Gateway that names no certificate. None if the
            process orders such certificates itself (``--acme``).
        on_bug: Gets an unexpected exception and the name of its resource, which is then invalid. None: it is raised.
        applied: The beginning of the names of the files whose documents are ``is_applied``; None if there are none.
    """

    def __init__(
        self,
        limits: Limits = DEFAULT_LIMITS,
        *,
        namespace: str = DEFAULT_NAMESPACE,
        without_certificate: Level | None = Level.ERROR,
        on_bug: Callable[[Exception, str], None] | None = None,
        applied: str | None = None,
    ) -> None:
        self._on_bug = on_bug
        self.applied = applied
        self.limits = limits
        self.without_certificate = without_certificate
        self.namespace = namespace
        self._converter = Converter()
        self._lenient = Converter(protobuf=True)
        self._settings = SettingsReader(limits)
        self._kinds = {(kind.group, kind.name): kind for kind in (*KINDS, *FOREIGN_KINDS)}

    def load(self, source: bytes | str, file: str, lines_before: int = 0) -> tuple[LoadResult, ...]:
        """All objects of a text, and all problems in it, in order.

        Args:
            source: The text; ``meshd.text`` describes how bytes are decoded.
            file: The name of the file in origins.
            lines_before: The number of lines before the text, if it is a part of the file.
        """
        parsed = parse(
            source, self.limits, lines_before, lambda bug: self.report_bug(bug, file).message, hints.is_foreign
        )
        self._settings.forget()
        text = _Text(file, source, lines_before)
        limit = self.limits.objects_of(len(source))
        objects = list(islice(objects_of(parsed.trees, file), limit + 1))
        if len(objects) > limit:
            objects, parsed = [], ParseResult(problems=(too_many_error(limit, "objects"),))
        read = self._object if directory_namespace(file) is None else self.for_file(file)._confined_object
        results = [read(*each, text) for each in objects]
        for syntax_problem in parsed.problems:
            problem = Problem(SYNTAX_ERROR, Level.ERROR, (), str(syntax_problem))
            origin = Origin(file, syntax_problem.line, syntax_problem.column)
            may_protect = syntax_problem.document is None or may_be_protection(syntax_problem.document)
            results.append(LoadResult(origin, problems=(problem,), may_protect=may_protect))
        return tuple(sorted(results, key=lambda loaded: (loaded.origin.line, loaded.origin.column)))

    def in_namespace(self, namespace: str) -> Loader:
        """The same with another namespace for documents that name none."""
        other = copy.copy(self)
        other.namespace = namespace
        return other

    def for_file(self, file: str) -> Loader:
        """The same with the namespace of a file's directory, if it has one."""
        namespace = directory_namespace(file)
        return self if namespace is None else self.in_namespace(namespace)

    def load_settings(self, source: str, file: str, name: str) -> LoadResult:
        """A file that contains only a MeshConfig or MeshNetworks, as the ConfigMap that would contain it.

        Args:
            source: The text.
            file: The name of the file in origins.
            name: ``mesh`` or ``meshNetworks``.
        """
        self._settings.forget()
        resource, marks, problems = self._settings.from_file(source, name)
        origin = Origin(file, 1, 1)
        document = Document.of(resource, SETTINGS_NAME, namespace=SETTINGS_NAMESPACE, origin=origin, marks=marks)
        usable = None if any_error(problems) else document
        return LoadResult(origin, usable, document.key, str(document.key), tuple(condense_problems(problems)), marks)

    def report_bug(self, bug: Exception, key: Key | str) -> Problem:
        """Pass an unexpected exception to ``on_bug``, and return the error that makes its resource invalid."""
        if self._on_bug is None:
            raise bug
        self._on_bug(bug, str(key))
        return error((), bug_message(bug), at_value=False)

    def _confined_object(self, value: Any, marks: Positions, origin: Origin, text: _Text) -> LoadResult:
        """An object of a namespace directory. It never gets the key of a resource outside that namespace."""
        metadata = value.get("metadata") if isinstance(value, dict) else None
        if isinstance(metadata, dict):
            if is_local(metadata, value.get("kind")):
                return LoadResult(origin, marks=marks)
            if problem := published_password_error(metadata, self.namespace):
                return LoadResult(origin, problems=(problem,), marks=marks, may_protect=True)
        written = metadata.get("namespace") if isinstance(metadata, dict) else None
        is_misplaced = bool(written) and written != self.namespace
        if is_misplaced:
            value = {**value, "metadata": {**value["metadata"], "namespace": self.namespace}}
        loaded = self._object(value, marks, origin, text)
        key = loaded.key
        if key is None:
            return loaded
        if problem := placement_problem(text.file, key.group, key.kind):
            may_protect = may_be_protection(repr(value))
            return LoadResult(origin, named=loaded.named, problems=(problem,), marks=marks, may_protect=may_protect)
        if not is_misplaced:
            return loaded
        return attrs.evolve(
            loaded,
            document=None,
            without_resource=loaded.without_resource or loaded.document,
            problems=(foreign_namespace_error(str(written), self.namespace), *loaded.problems),
            is_misplaced=True,
        )

    def _object(self, value: Any, marks: Positions, origin: Origin, text: _Text) -> LoadResult:
        try:
            loaded = self._load_object(value, marks, origin, text)
        except Exception as bug:  # noqa: BLE001
            fields = value if isinstance(value, dict) else {}
            kind = self._kinds.get((str(fields.get("apiVersion")).rpartition("/")[0], str(fields.get("kind"))))
            key = None if kind is None else key_of(kind, fields, self.namespace)
            if key is None:
                return LoadResult(origin, problems=(self.report_bug(bug, origin.file),), marks=marks, may_protect=True)
            return LoadResult(origin, None, key, str(key), (self.report_bug(bug, key),), marks, value=fields)
        if loaded.key is None and any_error(list(loaded.problems)):
            return attrs.evolve(loaded, may_protect=may_be_protection(repr(value)))
        return loaded

    def _load_object(self, value: Any, marks: Positions, origin: Origin, text: _Text) -> LoadResult:
        def rejected(*problems: Problem, named: str = "") -> LoadResult:
            return LoadResult(origin, named=named, problems=problems, marks=marks)

        if problems := hints.object_problems(value):
            return rejected(*problems)
        api_version, kind_name = value["apiVersion"], value["kind"]
        for name in ("apiVersion", "kind"):
            if not isinstance(value[name], str):
                return rejected(error((name,), f"expected text, found {describe(value[name])}"))
        group, _, version = api_version.rpartition("/")
        if (group, kind_name) == INSTALLATION and isinstance(metadata := value.get("metadata") or {}, dict):
            # istioctl needs no name, and uses this one.
            value = {**value, "metadata": {"name": "installed-state", **metadata}}
        kind = self._kinds.get((group, kind_name))
        if kind is None:
            ignored_changes = hints.kustomization_problem(value) if group == hints.KUSTOMIZE else None
            problem = ignored_changes or self._unknown_kind_problem(group, version, kind_name)
            if (group, kind_name) in UNSUPPORTED_PROTECTIONS or (
                is_attached_kind(group, kind_name) and _is_attached(value)
            ):
                kind = Kind(group, (version,), kind_name, UntypedResource, in_spec=False, effect=problem.message)
                loaded = self._load_known(kind, api_version, value, marks, origin)
                return attrs.evolve(loaded, problems=(problem, *loaded.problems))
            return self._load_unknown(value, problem, marks, origin)
        if version not in kind.versions and kind.resource is not UntypedResource:
            kinds = ", ".join(f"{kind.group}/{each}" if kind.group else each for each in kind.versions)
            problem = error(("apiVersion",), f"{kind_name} has no version {version}; known: {kinds}")
            return self._load_unknown(value, problem, marks, origin)
        loaded = self._load_known(kind, api_version, value, marks, origin)
        if text.may_have_masks and has_hidden_secrets(value):
            problem = error((), "it has hidden values, as `meshd get` prints them: replace them with the real values")
            without_resource = loaded.without_resource or (
                loaded.document and attrs.evolve(loaded.document, resource=None)
            )
            return attrs.evolve(loaded, document=None, without_resource=without_resource, problems=(problem,))
        if kind.in_spec and kind.resource is not UntypedResource and text.may_have_lookalikes:
            # Labels have their own check, and annotations may have any value.
            left_out = ("status", "metadata") if isinstance(value.get("metadata"), dict) else ("status",)
            warnings = hints.lookalike_warnings(
                {name: each for name, each in value.items() if name not in left_out}, ()
            )
            loaded = attrs.evolve(loaded, problems=(*loaded.problems, *condense_problems(warnings)))
        if kind.resource is ConfigMap and loaded.document is not None and holds_settings(loaded.document.name):
            return self._with_settings(loaded, loaded.document, text)
        return loaded

    def _load_unknown(self, value: dict[str, Any], problem: Problem, marks: Positions, origin: Origin) -> LoadResult:
        """An object of an unknown kind or version. If a protecting kind was meant, it has the key of that kind."""
        loaded = LoadResult(
            origin, named=name_of(value["kind"], value, self.namespace), problems=(problem,), marks=marks
        )
        is_error, group = problem.level is Level.ERROR, value["apiVersion"].rpartition("/")[0]
        meant = {value["kind"], closest_name(value["kind"], self._kinds_in(group))} if is_error else ()
        candidates = (
            kind
            for kind in self._kinds.values()
            if (kind.name in PROTECTING_KINDS or (kind.group, kind.name) in ACCESS_KINDS) and kind.name in meant
        )
        # Two groups have a Gateway, and other tools have routes and ConfigMaps. So these kinds need their own group.
        in_group = (self._kinds.get((group, name)) for name in ROUTE_AND_SETTINGS_KINDS if name in meant)
        kind = next(candidates, None) or next(filter(None, in_group), None)
        if kind is None:
            return attrs.evolve(loaded, creates=_created_secret(value, self.namespace))
        corrected = {**value, "apiVersion": kind.api_version, "kind": kind.name}
        return attrs.evolve(loaded, key=key_of(kind, value, self.namespace), value=corrected)

    def _with_settings(self, loaded: LoadResult, document: Document, text: _Text) -> LoadResult:
        assert document.marks is not None
        resource, marks, problems = self._settings.read(document.resource, document.marks, text.lines)
        usable = None if any_error(problems) else attrs.evolve(document, resource=resource, marks=marks)
        all_problems = (*loaded.problems, *condense_problems(problems))
        return attrs.evolve(loaded, document=usable, problems=all_problems, marks=marks)

    def _load_known(
        self, kind: Kind, api_version: str, value: dict[str, Any], marks: Positions, origin: Origin
    ) -> LoadResult:
        loaded = self._convert(kind, api_version, value, marks, origin)
        return attrs.evolve(loaded, problems=tuple(condense_problems(loaded.problems))) if loaded.problems else loaded

    def _convert(
        self, kind: Kind, api_version: str, value: dict[str, Any], marks: Positions, origin: Origin
    ) -> LoadResult:
        metadata, new_problems = self._converter.structure(value.get("metadata"), Metadata, ("metadata",))
        problems = [*new_problems, *_metadata_problems(kind, metadata)]
        key = key_of(kind, value, self.namespace)
        body, path = body_of(kind, value)
        problems += self._unknown_top_fields(kind, value)
        resource, new_problems = self._resource(kind, body, path)
        problems += new_problems
        document = without_resource = readable = None
        if metadata is not None and key is not None:
            document = Document(
                kind.name,
                api_version,
                key.namespace,
                key.name,
                resource,
                origin,
                without_internal_marks(metadata.labels),
                without_internal_marks(metadata.annotations),
                to_utc(metadata.creationTimestamp),
                status_of(kind, value),
                marks,
                generation=metadata.generation,
                is_applied=self.applied is not None and origin.file.startswith(self.applied),
            )
            if resource is None or any_error(problems):
                without_resource = attrs.evolve(document, resource=None)
                part = (
                    self._lenient.known_part(body, kind.resource) if kind.resource is not UntypedResource else resource
                )
                readable = attrs.evolve(document, resource=part) if part is not None else None
                document = None
        if kind.name == "Secret":
            problems = [_redacted(each, body) for each in problems]
        named = str(key) if key is not None else name_of(kind.name, value, self.namespace)
        return LoadResult(origin, document, key, named, tuple(problems), marks, without_resource, readable, value)

    def load_again(self, loaded: LoadResult, value: dict[str, Any]) -> LoadResult:
        """An object with a changed value, at the position of the original. Its list of problems is complete.

        Args:
            loaded: The original object, with its ``value``.
            value: The new value; it has the same kind.
        """
        assert loaded.key is not None
        assert loaded.marks is not None
        group, name = loaded.key.group, loaded.key.kind
        kind = self._kinds.get((group, name)) or Kind(group, (), name, UntypedResource, in_spec=False)
        return self._convert(kind, value["apiVersion"], value, loaded.marks, loaded.origin)

    def _resource(self, kind: Kind, body: Any, path: Path) -> tuple[Any, tuple[Problem, ...]]:
        if kind.resource is UntypedResource:
            return UntypedResource(freeze(body)), () if kind.effect else (_untyped_kind_problem(kind),)
        return self._converter.structure(body, kind.resource, path)

    def _unknown_top_fields(self, kind: Kind, value: dict[str, Any]) -> Iterator[Problem]:
        """Errors for fields beside ``metadata`` that do not belong to the kind."""
        if not kind.in_spec:
            return
        fields = {*ENVELOPE, "spec"}
        yield from (unknown_field((name,), name, fields) for name in value if name not in fields)

    def _kinds_in(self, group: str) -> set[str]:
        """The names that a misspelt kind of this group may mean."""
        others = {MESHD: TEST_KINDS, CORE: CORE_KINDS}.get(group, ())
        return {*others, *(name for owner, name in self._kinds if owner == group)}

    def _unknown_kind_problem(self, group: str, version: str, name: str) -> Problem:
        """The finding for a kind that meshd does not know."""
        if group in OLD_SECURITY_GROUPS:
            message = (
                f"the kind {name} is from Istio 1.4, and meshd does not support it: convert it with `meshd convert`"
            )
            return warning(("kind",), message, code=KIND_NOT_SUPPORTED)
        if (group, name) == INSTALLATION:
            message = (
                "meshd reads only meshConfig and meshNetworks of an IstioOperator, and not in a cluster; "
                "the rest are installation settings: `meshd convert` turns them into values of meshd's Helm chart"
            )
            return info(("kind",), message)
        known_kinds = self._kinds_in(group)
        if group in (GATEWAY_API, INGRESS, DISCOVERY) and _is_misspelt_kind(name, known_kinds):
            return error(("kind",), f"unknown kind {name} in {group}{suggestion(name, known_kinds)}")
        has_copied_group = _has_copied_group(group, name)
        if group in UNSUPPORTED_GROUPS and not has_copied_group:
            return _no_effect(name)
        groups = _api_versions_of(name)
        if groups and (has_copied_group or _is_misspelt(group, version, groups)):
            return error(("apiVersion",), f"{name} does not belong to {group or version}; write {' or '.join(groups)}")
        is_known_group = (
            group == MESHD or group.endswith("istio.io") or (group == CORE and closest_name(name, known_kinds))
        )
        if is_known_group and known_kinds and name not in known_kinds:
            return error(("kind",), f"unknown kind {name} in {group or 'v1'}{suggestion(name, known_kinds)}")
        return _misspelt_group_problem(group, version, name) or _skipped_kind_problem(group, name)


def _has_copied_group(group: str, name: str) -> bool:
    """Whether a protection has the ``apiVersion`` of another resource. It must not count as the kind of another tool."""
    return name in PROTECTION_KINDS and any(group == kind.group for kind in (*KINDS, *FOREIGN_KINDS))


def _misspelt_group_problem(group: str, version: str, name: str) -> Problem | None:
    meant = similar_names(group or version, _MESH_GROUPS, cutoff=0.9)
    if similar_names(name, [kind for _, kind in ACCESS_KINDS], cutoff=0.85):
        meant += similar_names(group or version, [MESHD])
    if group in _MESH_GROUPS or not meant:
        return None
    return error(("apiVersion",), f"unknown apiVersion; write {meant[0]}/VERSION, and check the kind")


def _skipped_kind_problem(group: str, name: str) -> Problem:
    """Other tools have their own kinds. But the author of one in Istio's groups expects an effect on the mesh."""
    if not group.endswith(".istio.io"):
        return info(("kind",), f"the kind {name} is not mesh configuration: meshd skips it", code=IRRELEVANT_KIND)
    hint = "; write its fields below data.mesh in the ConfigMap istio" if name == "MeshConfig" else ""
    return warning(("kind",), f"Istio has no kind {name} in {group}: it has no effect{hint}")


def _api_versions_of(name: str) -> list[str]:
    return sorted({kind.api_version for kind in (*KINDS, *FOREIGN_KINDS) if kind.name == name})


def _is_misspelt_kind(name: str, known_kinds: Iterable[str]) -> bool:
    """Groups of Kubernetes get new kinds, and the names of their policies differ in only a few letters."""
    cutoff = 0.92 if name.endswith("Policy") else 0.85
    return bool(similar_names(name.lower(), [kind.lower() for kind in known_kinds], cutoff=cutoff))


def _is_misspelt(group: str, version: str, api_versions: Iterable[str]) -> bool:
    """Whether the ``apiVersion`` of a known kind is malformed or a near miss, and not that of another tool."""
    if "istio" in group or "meshd" in group or not _API_VERSION.fullmatch(f"{group}/{version}"):
        return True
    if group.endswith(".x-k8s.io"):
        # Kubernetes names its experimental groups after the stable ones.
        return False
    known_groups = [api_version.rpartition("/")[0] for api_version in api_versions]
    is_shortened = any(set(group.split(".")) < set(known.split(".")) for known in known_groups)
    return is_shortened or bool(similar_names(group, known_groups, cutoff=0.8))


def _redacted(problem: Problem, secret: dict[str, Any]) -> Problem:
    """A finding of a Secret. The messages about a value of the wrong type contain the value."""
    match problem.path:
        case ("data" | "stringData" as field,) if not isinstance(secret[field], dict | list):
            return attrs.evolve(problem, message='expected a mapping; write "NAME: VALUE", with a space after ":"')
        case ("data" | "stringData" as field, name) if not isinstance(secret[field][name], str):
            return attrs.evolve(problem, message="expected text; put it in quotes")
    return problem


def _created_secret(value: dict[str, Any], default_namespace: str) -> Key | None:
    path = SECRET_SOURCES.get((value["apiVersion"].rpartition("/")[0], value["kind"]))
    if path is None:
        return None
    frozen = freeze(value)
    name = look_up(frozen, *path) or look_up(frozen, "metadata", "name")
    return Key(CORE, "Secret", str(look_up(frozen, "metadata", "namespace") or default_namespace), str(name))


def _is_attached(value: dict[str, Any]) -> bool:
    """Whether an object names a Gateway or a route of the Gateway API as its target."""
    spec = value.get("spec")
    if not isinstance(spec, dict):
        return False
    listed = spec.get("targetRefs")
    targets = (*(listed if isinstance(listed, list) else ()), spec.get("targetRef"))
    kinds = ("Gateway", "ListenerSet", "HTTPRoute", "GRPCRoute")
    return any(isinstance(each, dict) and each.get("kind") in kinds for each in targets)


def _no_effect(name: str) -> Problem:
    hint = f"; use {ALTERNATIVES[name]}" if name in ALTERNATIVES else ""
    return warning(
        ("kind",), f"meshd does not support the kind {name} yet: it has no effect{hint}", code=KIND_NOT_SUPPORTED
    )


def _untyped_kind_problem(kind: Kind) -> Problem:
    if kind.unsupported_reason:
        return warning(("kind",), kind.unsupported_reason, code=KIND_NOT_SUPPORTED)
    if kind.group.endswith("istio.io"):
        message = (
            f"meshd does not support the kind {kind.name} yet: it has no effect, but if it could refuse requests, "
        )
        return warning(("kind",), f"{message}proxies refuse all that it selects", code=KIND_NOT_SUPPORTED)
    if kind.group == GATEWAY_API:
        return _no_effect(kind.name)
    return info(
        ("kind",),
        f"the kind {kind.name} is not mesh configuration: meshd uses it only for analysis",
        code=IRRELEVANT_KIND,
    )


# Conversion of the objects of a Kubernetes API server to documents.

NO_POSITION = (0, 0)
_MARK = pack_mark(NO_POSITION, NO_POSITION)


class _TooDeep(Exception):
    """The object is nested too deeply. Raised and caught only in this module."""


class ObjectLoader(Loader):
    """A ``Loader`` for texts that are JSON, with one object each."""

    def load(self, source: bytes | str, file: str, lines_before: int = 0) -> tuple[LoadResult, ...]:
        """The object of a text, or the reason why it cannot be read.

        Args:
            source: JSON.
            file: The address of the object, for its origin.
            lines_before: Not used, because objects have no line numbers.
        """
        del lines_before
        if len(source) > self.limits.max_bytes:
            return _error_result(file, f"the object has {len(source)} bytes, but the limit is {self.limits.max_bytes}")
        try:
            value = json.loads(source)
            marks = Positions(_marks(value, self.limits.max_depth))
        except ValueError as error:
            return _error_result(file, f"this is not valid JSON: {error}")
        except (_TooDeep, RecursionError):
            return _error_result(file, f"this is nested more than {self.limits.max_depth} levels deep")
        self._settings.forget()
        text = _Text(file, source)
        return tuple(self._object(*each, text) for each in objects_of([Tree(value, marks, NO_POSITION)], file))


def _error_result(file: str, message: str) -> tuple[LoadResult, ...]:
    return (LoadResult(Origin(file), problems=(Problem(SYNTAX_ERROR, Level.ERROR, (), message),)),)


def _marks(value: Any, levels: int) -> Node:
    """Marks without positions. They only record which fields were set."""
    if not isinstance(value, dict | list):
        return _MARK
    if not levels:
        raise _TooDeep
    if isinstance(value, dict):
        return _MARK, {name: _marks(each, levels - 1) for name, each in value.items()}
    return _MARK, [_marks(each, levels - 1) for each in value]
