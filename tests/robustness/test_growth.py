"""The work of questions about a mesh, counted in lines of code. ``benchmarks.growth`` times the real commands."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from meshd.analysis.analyzers.incremental import IncrementalAnalysis
from meshd.analysis.describe.subject import describe
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.request import ExplainRequest
from meshd.analysis.protections.changes import ProtectionReport, change_findings, next_coverage, next_report
from meshd.analysis.traffic.comparison import compare
from meshd.analysis.traffic.proposals.checks import config_pair
from meshd.analysis.traffic.proposals.registry import propose
from meshd.cli.describe import describe_from_files
from meshd.config.documents.offline import load
from meshd.config.model.mesh import MeshBuilder
from meshd.protocol.messages.calls import CallKind, RecordedCalls
from tests.support.builders.documents import documents
from tests.support.builders.references import references
from tests.support.builders.resources import http_gateway, route_to
from tests.support.builders.shapes import SHAPES, Inputs
from tests.support.counting import counting_lines
from tests.support.mesh.proxies import GATEWAY

pytestmark = pytest.mark.slow


class Mesh:
    """A running mesh. Each question returns its work, which is not yet done."""

    def __init__(self, shape: str, size: int, folder: Path) -> None:
        self.inputs, self.folder, self.builder = Inputs(SHAPES[shape], size, 1), folder / str(size), MeshBuilder()
        inputs = self.inputs
        self.text = "---\n".join(text for number in range(inputs.services) for text in inputs.resources(number))
        self.documents = tuple(documents(self.text))
        self.config = MeshConfiguration(self.documents, self.builder.build(self.documents), complete=True)
        self.host = inputs.host(inputs.target)
        self.route = documents(inputs.resources(inputs.target)[1].replace("5s", "6s"))
        kinds = (
            CallKind(inputs.host(n), 8080, inputs.caller(n), "GET", path, status=200) for n, path in inputs.calls()
        )
        # One call to each other service is enough.
        wanted = (kind for kind in kinds if kind.service == self.host or kind.path.endswith("-0"))
        self.calls = [RecordedCalls(kind, 100) for kind in wanted]

    def references(self) -> Callable[[], object]:
        self.folder.mkdir()
        return partial(references, self.folder, {"mesh.yaml": self.text})

    def policies(self) -> Callable[[], object]:
        return partial(propose, "policies", self.config, self.calls, "")

    def sidecars(self) -> Callable[[], object]:
        return partial(propose, "sidecars", self.config, self.calls, "")

    def traffic(self) -> Callable[[], object]:
        return lambda: compare(*config_pair(self.config, self.route, self.builder.copy()), self.calls)

    def description(self) -> Callable[[], object]:
        return partial(describe, self.config, self.host, "default")

    def explanation(self) -> Callable[[], object]:
        return partial(explain, self.config, ExplainRequest("GET", f"http://{self.host}:8080/"))

    def plan(self) -> Callable[[], object]:
        analysis = IncrementalAnalysis(copy_builder=self.builder.copy)
        analysis.update(self.documents, None, self.config.mesh)
        after = tuple({each.key: each for each in (*self.documents, *self.route)}.values())
        return partial(analysis.plan, self.documents, after)

    def site(self) -> Callable[[], object]:
        """The checks of ``meshd publish``."""
        analysis, mesh = IncrementalAnalysis(copy_builder=self.builder.copy), self.config.mesh
        analysis.update(self.documents, None, mesh)
        report = next_report(None, self.documents, mesh, (GATEWAY,))
        routes = route_to("shop", "shop.example.com", self.host, gateway="shop", port=8080, namespace="istio-system")
        after = (*self.documents, *documents(http_gateway("shop", namespace="istio-system") + routes))

        def check() -> object:
            coverage = next_coverage(report, after, analysis.plan(self.documents, after).new_mesh, (GATEWAY,))
            return change_findings(coverage, self.documents, mesh)

        return check


def lines_of(question: str, shape: str, size: int, folder: Path) -> Counter[tuple[str, int]]:
    work = getattr(Mesh(shape, size, folder), question)()
    with counting_lines() as lines:
        work()
    return lines


@pytest.mark.long
@pytest.mark.parametrize(
    ("question", "shape"),
    [
        *((question, "many-namespaces") for question in ("references", "policies", "sidecars")),
        ("references", "many-subsets"),
        ("traffic", "many-subsets"),
    ],
)
def test_no_line_runs_for_each_pair_of_resources(question: str, shape: str, tmp_path: Path) -> None:
    size = 12
    few, many = (lines_of(question, shape, each, tmp_path) for each in (size, 2 * size))
    faster = [f"{file}:{line}" for (file, line), count in many.items() if count > max(3 * few[file, line], 2 * size**2)]
    # A proxy, too, compares a request with the routes in their order.
    faster = [each for each in faster if not re.search(r"http/router.py", each)]
    assert not faster, "\n".join(faster)


@pytest.mark.parametrize("question", ["description", "explanation", "plan", "traffic"])
def test_the_first_question_about_one_resource_does_little_for_the_others(question: str, tmp_path: Path) -> None:
    few, many = (lines_of(question, "one-file", size, tmp_path).total() for size in (3, 13))
    # Some indexes have each service. To compile or to analyze it would take over 5,000 lines.
    # An explanation reads the indexes for the sidecar of each version.
    assert (many - few) / 10 < (2500 if question == "explanation" else 2000)


def test_a_new_site_checks_no_policies_of_other_namespaces(tmp_path: Path) -> None:
    few, many = (lines_of("site", "many-namespaces", size, tmp_path) for size in (3, 13))
    checks = ("analyzers/meshd/authz_values.py", "protections/gaps.py", "protections/rules.py", "analyzers/typos.py")
    assert any(file.endswith(checks) for file, _ in many)
    assert not [(file, line) for file, line in many - few if file.endswith(checks)]


def test_a_description_from_files_reads_them_once(tmp_path: Path) -> None:
    inputs, file = Inputs(SHAPES["usual"], 1, 1), tmp_path / "mesh.yaml"
    file.write_text("---\n".join(inputs.resources(0)))

    def parser_lines(work: Callable[[], object]) -> int:
        with counting_lines() as lines:
            work()
        return sum(count for (name, _), count in lines.items() if name.endswith("yaml/loader.py"))

    once = parser_lines(partial(load, [file]))
    assert 0 < parser_lines(partial(describe_from_files, inputs.host(0), "default", [file])) < 1.5 * once


def test_a_route_for_sidecars_compiles_no_gateway(tmp_path: Path) -> None:
    mesh = Mesh("many-sites", 2, tmp_path)
    before = (*mesh.documents, *documents(http_gateway("public", namespace="istio-system")))
    old_mesh = mesh.builder.build(before)
    after = tuple({each.key: each for each in (*before, *mesh.route)}.values())
    old = next_coverage(None, before, old_mesh, (GATEWAY,))
    compiled = old.compile(old.gateways[0])
    report = ProtectionReport(old.config, old.compiled, ())
    new = next_coverage(report, after, mesh.builder.build(after), (GATEWAY,))
    assert new.compile(new.gateways[0]) is compiled
