"""Finds and reads files with ``MeshTest`` documents, and reports errors in them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import attrs

from meshd.analysis.explain.decision import Verdict
from meshd.config.kinds.conversion import Converter, suggestion
from meshd.config.kinds.fields import DEFAULT_NAMESPACE, Map, Metadata
from meshd.config.kinds.problems import SCHEMA_ERROR, SYNTAX_ERROR, Level, Problem, error
from meshd.config.model.findings import CANNOT_BE_READ, Finding
from meshd.config.validation.fields import check_with
from meshd.config.yaml.document import Origin, format_path
from meshd.config.yaml.document import Path as FieldPath
from meshd.config.yaml.loader import objects_of
from meshd.config.yaml.namespaces import directory_namespace
from meshd.config.yaml.parser import SyntaxProblem, Tree, parse
from meshd.disk import bounded
from meshd.protocol.snapshot.regex import full_match
from meshd.testing import topology
from meshd.testing.cases.schema import (
    API_VERSION,
    BEHAVIOUR_FIELDS,
    DECISION_FIELDS,
    KIND,
    OUTSIDE,
    Case,
    Expect,
    MeshTest,
    Retries,
    Route,
    Served,
    Span,
    Status,
    expand,
    fields_with_values,
)
from meshd.testing.client import PROTOCOLS, Call
from meshd.testing.config import yaml_files
from meshd.testing.responses import Text
from meshd.text import to_utf8

ENVELOPE_FIELDS: Final = frozenset({"apiVersion", "kind", "metadata"})
VERDICTS: Final = tuple(each.value for each in Verdict)
SERVED_PROTOCOLS: Final = ("http", "http2", "grpc")
MODES: Final = ("mutual", "simple", "disable")
MAX_REPETITIONS: Final = 100_000
_EMPTY_EXPECTATIONS: Final = {
    "status": Status(),
    "servedBy": Served(),
    "took": Span(),
    "body": Text(),
    "route": Route(),
    "retries": Retries(),
}
"""Other empty values check something: ``flags: []`` means no flag, and ``error: {}`` any error."""


@attrs.frozen(eq=False)
class Suite:
    """One YAML document of cases. ``name`` is its own name, or that of the file."""

    name: str
    test: MeshTest
    file: Path
    tree: Tree

    def place(self, *path: str | int, value: bool = True) -> Origin:
        """The position of a field."""
        line, column = self.tree.marks.locate(path, value=value)
        return Origin(str(self.file), line, column)

    @property
    def namespace(self) -> str:
        """The namespace of the services for which the document names none."""
        return _namespace_of(self.file)

    @property
    def configuration(self) -> tuple[Path, ...]:
        """The paths of the tested configuration."""
        directory = self.file.parent
        return (directory,) if self.test.config is None else tuple(directory / each for each in self.test.config)


@attrs.frozen
class ReadResult:
    """The content of the paths: documents of cases, and findings. All findings are errors."""

    suites: tuple[Suite, ...] = ()
    findings: tuple[Finding, ...] = ()


def read_suites(paths: Iterable[Path]) -> ReadResult:
    """All documents of cases in these files and directories."""
    suites: list[Suite] = []
    findings: list[Finding] = []
    converter = Converter()
    for path in paths:
        for file in yaml_files(path):
            try:
                text = bounded.read_file(file)
            except OSError as failure:
                reason = f"cannot be read: {failure.strerror}"
                findings.append(Finding(CANNOT_BE_READ, Level.ERROR, reason, origin=Origin(str(file))))
                continue
            parsed = parse(text)
            # A directory may have templates and the files of other programs.
            if not path.is_dir() or _mentions_kind(text):
                findings += _syntax_findings(parsed.problems, file)
            _read_tests(file, parsed.trees, converter, suites, findings)
    return ReadResult(tuple(suites), tuple(findings))


def _mentions_kind(source: bytes) -> bool:
    """Whether a part that the parser cannot read may be a test."""
    return KIND.encode() in to_utf8(source)


def _syntax_findings(problems: Iterable[SyntaxProblem], file: Path) -> Iterator[Finding]:
    for problem in problems:
        yield Finding(SYNTAX_ERROR, Level.ERROR, str(problem), origin=Origin(str(file), problem.line, problem.column))


def _is_meant_as_test(value: Any) -> bool:
    """A wrong or missing kind must not hide the cases."""
    if not isinstance(value, dict):
        return False
    return value.get("kind") == KIND or (value.get("apiVersion") == API_VERSION and "cases" in value)


def _read_tests(
    file: Path, trees: Iterable[Tree], converter: Converter, suites: list[Suite], findings: list[Finding]
) -> None:
    for value, marks, origin in objects_of(trees, str(file)):
        if not _is_meant_as_test(value):
            continue
        tree = Tree(value, marks, (origin.line, origin.column))
        test, problems = _structure(tree.value, converter)
        if test is not None:
            problems = (*_check_paths(test, file), *_check_test(test))
        if test is not None and not problems:
            metadata = tree.value.get("metadata")
            name = metadata.get("name") if isinstance(metadata, dict) else None
            suites.append(Suite(str(name or file.stem), _in_namespace(test, tree, _namespace_of(file)), file, tree))
        findings += [_finding(problem, tree, file) for problem in problems]


def _namespace_of(file: Path) -> str:
    return directory_namespace(str(file)) or DEFAULT_NAMESPACE


def _in_namespace(test: MeshTest, tree: Tree, namespace: str) -> MeshTest:
    """A test whose services and expected routes are in a namespace, unless they name one."""
    if namespace == DEFAULT_NAMESPACE:
        return test

    def placed(case: Case) -> Case:
        route = case.expect.route
        if route is None or route.resource is None or "/" in route.resource:
            return case
        route = attrs.evolve(route, resource=route.resource.replace(" ", f" {namespace}/", 1))
        return attrs.evolve(case, expect=attrs.evolve(case.expect, route=route))

    services = {
        name: each if tree.marks.has(("services", name, "namespace")) else attrs.evolve(each, namespace=namespace)
        for name, each in test.services.items()
    }
    return attrs.evolve(test, services=Map(services), cases=tuple(map(placed, test.cases)))


def _structure(value: dict[str, Any], converter: Converter) -> tuple[MeshTest | None, tuple[Problem, ...]]:
    version = value.get("apiVersion")
    problems: list[Problem] = []
    if version != API_VERSION:
        problems.append(error(("apiVersion",), f"{KIND} needs {API_VERSION}, found {version!r}"))
    if value.get("kind") != KIND:
        problems.append(error(("kind",), f"a document with cases needs the kind {KIND}, found {value.get('kind')!r}"))
    _, new_problems = converter.structure(value.get("metadata"), Metadata, ("metadata",))
    problems += new_problems
    body = {name: each for name, each in value.items() if name not in ENVELOPE_FIELDS}
    test, new_problems = converter.structure(expand(body), MeshTest)
    problems += new_problems
    errors = tuple(each for each in problems if each.level is Level.ERROR)
    return (None if errors else test), errors


def _finding(problem: Problem, tree: Tree, file: Path) -> Finding:
    line, column = tree.marks.locate(problem.path, value=problem.at_value)
    origin = Origin(str(file), line, column)
    return Finding(problem.code or SCHEMA_ERROR, Level.ERROR, problem.message, KIND, origin, format_path(problem.path))


def _check_paths(test: MeshTest, file: Path) -> Iterator[Problem]:
    for index, path in enumerate(test.config or ()):
        if not (file.parent / path).exists():
            yield error(("config", index), f"there is no file or directory {path!r} relative to {file.parent}")


def _check_test(test: MeshTest) -> Iterator[Problem]:
    """Rules that the types cannot express."""
    if not test.cases:
        yield error(("cases",), "there are no cases: add at least one")
    names: dict[str, int] = {}
    for index, case in enumerate(test.cases):
        path: FieldPath = ("cases", index)
        if case.name in names:
            yield error((*path, "name"), f"case {names[case.name] + 1} has the same name: rename one of them")
        names[case.name] = index
        yield from _check_case(case, path)
    for name, service in test.services.items():
        yield from _check_responses(service.answers, ("services", name, "answers"))
        for version, answers in service.versions.items():
            yield from _check_responses(answers, ("services", name, "versions", version))
        problem = topology.name_error(name, service.namespace, service.account or name, service.versions)
        if problem:
            yield error(("services", name), problem, at_value=False)
        if service.protocol not in SERVED_PROTOCOLS:
            yield error(("services", name, "protocol"), f"it must be one of {', '.join(SERVED_PROTOCOLS)}")
        if not 0 <= service.port < 65536:
            yield error(("services", name, "port"), "it must be between 1 and 65535")
        if service.answers and service.versions:
            yield error(("services", name), "give answers, or versions with an answer each, not both")


def _check_case(case: Case, path: FieldPath) -> Iterator[Problem]:
    try:
        Call.of(case.call)
    except ValueError as failure:
        yield error((*path, "call"), str(failure))
    if case.protocol not in PROTOCOLS:
        yield error((*path, "protocol"), f"it must be one of {', '.join(PROTOCOLS)}")
    if not 1 <= case.times <= MAX_REPETITIONS:
        yield error((*path, "times"), f"it must be between 1 and {MAX_REPETITIONS}")
    if bool(case.from_) == bool(case.through) and case.from_ != OUTSIDE:
        yield error(path, "set exactly one of `from` (a service or workload) and `through` (a gateway)")
    if case.claims is not None and any(name.lower() == "authorization" for name in case.headers):
        yield error(
            (*path, "claims"), "claims set the authorization header, which this case also sets: remove one of them"
        )
    if not fields_with_values(case.expect, (*BEHAVIOUR_FIELDS, *DECISION_FIELDS)):
        yield error((*path, "expect"), "this case has no expectations")
    for name, empty in _EMPTY_EXPECTATIONS.items():
        if getattr(case.expect, name) == empty:
            message = "it is empty, so every result would pass: write what you expect, or remove it"
            yield error((*path, "expect", name), message)
    yield from _check_expect(case, (*path, "expect"))
    for name, given in case.given.items():
        yield from _check_responses(given.answers, (*path, "given", name, "answers"))


def _check_expect(case: Case, path: FieldPath) -> Iterator[Problem]:
    expect = case.expect
    for name, choices, value in (("verdict", VERDICTS, expect.verdict), ("mtls", MODES, expect.mtls)):
        if value is not None and value not in choices:
            hint = suggestion(value, choices, f"; it must be one of {', '.join(choices)}")
            yield error((*path, name), f"unknown value{hint}")
    for name, shares in (
        ("status", expect.status.shares if expect.status else Map()),
        ("servedBy", expect.servedBy.shares if expect.servedBy else Map()),
    ):
        if shares and case.times < 2:
            yield error((*path, name), "shares need `times`, the number of calls")
        if sum(shares.values()) > 100.001 or any(share < 0 for share in shares.values()):
            yield error((*path, name), "shares are percentages, and their sum can be at most 100")
    if expect.took is not None and expect.took.exactly is not None and (expect.took.atLeast or expect.took.atMost):
        yield error((*path, "took"), "give exactly, or atLeast and atMost")
    others = [
        name
        for name in fields_with_values(expect, BEHAVIOUR_FIELDS)
        if name not in ("error", "received", "receivedPath")
    ]
    if expect.error is not None and others:
        yield error((*path, others[0]), "when an error is expected, there is no response to check")
    for field_path, text in _all_texts(expect):
        yield from check_with(full_match, text.regex or "", (*path, *field_path))


def _all_texts(expect: Expect) -> Iterator[tuple[FieldPath, Text]]:
    for name in ("headers", "received"):
        yield from (((name, field), text) for field, text in getattr(expect, name).items())
    for name in ("body", "receivedPath", "error"):
        if getattr(expect, name) is not None:
            yield (name,), getattr(expect, name)


def _check_responses(answers: Sequence[Any], path: FieldPath) -> Iterator[Problem]:
    for index, answer in enumerate(answers):
        if not 200 <= answer.status <= 599:
            yield error(
                (*path, index, "status"), f"{answer.status} is not a valid status for a response: expected 200 to 599"
            )
        if answer.hang + answer.reset + answer.echo > 1:
            yield error((*path, index), "give one of hang, reset and echo")
