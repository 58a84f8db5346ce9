"""The work of every analysis grows with the number of documents, and not faster.

Work is counted in calls (of functions, methods and steps of generators), which
is the same on every machine and in every run. When the size doubles twice, the
second step may cost little more than twice the first: that is what tells
``n log n`` from ``n`` squared, whatever is constant.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.analysis.analyzers.registry import ANALYZERS
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.documents.directory import DirectoryStore
from meshd.config.documents.merge import EffectiveSourceSet, MergeResult, apply_source_set, combine_sources
from meshd.config.documents.offline import load
from meshd.config.documents.publish import Destination, Site, resources_text, route_resources
from meshd.config.documents.version import compare_documents
from meshd.config.model.mesh import MeshBuilder
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.loader import Loader
from meshd.protocol.snapshot import encoder
from tests.support.builders.analyzers import context_of, policy, rule, service, virtual_service, workload
from tests.support.builders.resources import document
from tests.support.counting import calls

SIZE = 24
MOST = 2.6
"""How many times the first doubling the second may cost: 2 is linear, 4 quadratic."""
TRIFLE = 400
"""Calls that are not worth a question."""

TO = "route: [{destination: {host: a}}]"


def mesh(size: int) -> list[str]:
    """Services with routes, rules, policies and workloads, in several namespaces."""
    found = []
    for number in range(size):
        name, space = f"s{number}", f"n{number % 5}"
        found += [
            service(name, "{name: http, port: 80}, {name: tcp, port: 81}", namespace=space, selector=f"app: {name}"),
            workload(name, f"app: {name}, version: v1", namespace=space),
            rule(f"{{host: {name}, subsets: [{{name: v1, labels: {{version: v1}}}}]}}", name=name, namespace=space),
            virtual_service(
                f"match: [{{uri: {{prefix: /a}}}}], route: [{{destination: {{host: {name}, subset: v1, port: {{number: 80}}}}}}]",
                f"route: [{{destination: {{host: {name}, port: {{number: 80}}}}}}]",
                hosts=name,
                metadata=f"name: {name}, namespace: {space}",
            ),
            policy(
                "AuthorizationPolicy",
                f"{{selector: {{matchLabels: {{app: {name}}}}}, "
                "rules: [{from: [{source: {namespaces: [n1]}}], to: [{operation: {paths: [/a], ports: ['80']}}]}]}",
                name=name,
                namespace=space,
            ),
            policy("PeerAuthentication", f"{{selector: {{matchLabels: {{app: {name}}}}}}}", name=name, namespace=space),
        ]
    return found


def rules(size: int) -> list[str]:
    """One VirtualService with many rules."""
    routes = []
    for number in range(size):
        condition = [
            f"{{uri: {{exact: /e{number}}}}}",
            f"{{uri: {{prefix: /p{number}/}}, headers: {{x: {{exact: v{number}}}}}}}",
            f"{{uri: {{regex: '/r{number}/[0-9]+'}}}}",
            f"{{headers: {{h: {{exact: v{number}}}}}}}",
        ][number % 4]
        routes.append(f"match: [{condition}], {TO}")
    return [virtual_service(*routes)]


def matches(size: int) -> list[str]:
    """One rule with many matches."""
    listed = ", ".join(f"{{uri: {{prefix: /p{number}/}}}}" for number in range(size))
    return [virtual_service(f"match: [{listed}], {TO}")]


def gateway(size: int) -> list[str]:
    """One gateway with many hosts, and a VirtualService for each."""
    hosts = ", ".join(f"h{number}.example.com" for number in range(size))
    spec = f"{{selector: {{a: b}}, servers: [{{port: {{number: 80, name: http, protocol: HTTP}}, hosts: [{hosts}]}}]}}"
    bound = [
        virtual_service(TO, hosts=f"h{number}.example.com", more="gateways: [gw]", metadata=f"name: v{number}")
        for number in range(size)
    ]
    return [document("Gateway", spec, name="gw"), *bound]


def workloads(size: int) -> list[str]:
    """One service with many workloads, under policies."""
    return [
        service("a", "{name: http, port: 80}, {name: tcp, port: 81}", selector="app: a"),
        policy("AuthorizationPolicy", "{rules: [{to: [{operation: {methods: [GET]}}]}]}"),
        policy("PeerAuthentication", "{mtls: {mode: STRICT}}"),
        rule("{host: a, subsets: [{name: v1, labels: {app: a}}], trafficPolicy: {tls: {mode: ISTIO_MUTUAL}}}"),
        *(workload(f"w{number}", f"app: a, instance: i{number}") for number in range(size)),
    ]


def policies(size: int) -> list[str]:
    """Many policies for workloads of one namespace."""
    return [
        service("a", "{name: http, port: 80}, {name: tcp, port: 81}", selector="app: a"),
        workload("a", "app: a"),
        *(
            policy(
                "AuthorizationPolicy",
                f"{{rules: [{{from: [{{source: {{namespaces: [n{number}]}}}}], to: [{{operation: {{paths: [/a]}}}}]}}]}}",
                name=f"p{number}",
            )
            for number in range(size)
        ),
    ]


def wildcards(size: int) -> list[str]:
    """Wildcard hosts everywhere."""
    found = []
    for number in range(size):
        host = f"'*.n{number}.example.com'"
        spec = f"{{hosts: [{host}], ports: [{{number: 80, name: http, protocol: HTTP}}]}}"
        found += [
            document("ServiceEntry", spec, name=f"e{number}"),
            rule(f"{{host: {host}, subsets: [{{name: v1}}]}}", name=f"r{number}"),
            virtual_service(
                f"route: [{{destination: {{host: a.n{number}.example.com, subset: v1}}}}]",
                hosts=host,
                metadata=f"name: v{number}",
            ),
        ]
    return found


def sites(size: int) -> list[str]:
    """A Gateway for each host, and a service with a policy behind it."""
    routes = {Site(f"h{number}.example.com", https=True): Destination(f"s{number}", 80) for number in range(size)}
    found = [resources_text([each]) for each in route_resources(routes, redirect=True, shares_gateway=False)]
    for name in (each.host for each in routes.values()):
        spec = f"{{selector: {{matchLabels: {{app: {name}}}}}, rules: [{{to: [{{operation: {{paths: [/a]}}}}]}}]}}"
        found += [
            service(name, "{name: http, port: 80}", selector=f"app: {name}"),
            workload(name, f"app: {name}"),
            policy("AuthorizationPolicy", spec, name=name),
        ]
    return [each.replace("SIMPLE", "ISTIO_MUTUAL") for each in found]


def paths(size: int) -> list[str]:
    """One gateway, and a VirtualService for each path of all hosts."""
    spec = "{selector: {a: b}, servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*']}]}"
    bound = [
        virtual_service(
            f"match: [{{uri: {{prefix: /p{number}/}}}}], {TO}",
            hosts="'*'",
            more="gateways: [gw]",
            metadata=f"name: v{number}",
        )
        for number in range(size)
    ]
    return [document("Gateway", spec, name="gw"), *bound]


def redirects(size: int) -> list[str]:
    """One gateway that redirects many hosts to HTTPS, and serves all others without it."""
    first, *bound = gateway(size)
    plain = "{port: {number: 80, name: plain, protocol: HTTP}, hosts: ['*']}"
    return [first.replace("servers: [{", f"servers: [{plain}, {{tls: {{httpsRedirect: true}}, "), *bound]


SHAPES = (mesh, rules, matches, gateway, workloads, policies, wildcards, sites, paths, redirects)


def work(run: Callable[[AnalyzerContext], Any], known: AnalyzerContext) -> int:
    """The calls that an analysis makes."""
    return calls(lambda: list(run(known)))


@pytest.mark.slow
@pytest.mark.parametrize("shape", SHAPES, ids=lambda shape: shape.__name__)
@pytest.mark.sample(1)
def test_growth(shape: Callable[[int], list[str]]) -> None:
    # What several analyses look up is made by whichever comes first; here each makes its own.
    sources = [shape(size) for size in (SIZE, 2 * SIZE, 4 * SIZE)]
    read = [context_of(*source) for source in sources]
    counts = {}
    for analysis in ANALYZERS:
        # The first run in a process also imports modules and fills caches.
        list(analysis.run(AnalyzerContext.of(read[0].documents, invalid=[])))
        counts[analysis.name] = [work(analysis.run, AnalyzerContext.of(each.documents, invalid=[])) for each in read]
    check(counts)


SIZES = (6, 12, 24)


class ControlSteps:
    """A control plane's way from its files to one proxy, without the waiting."""

    def __init__(self, directory: Path) -> None:
        self.store = DirectoryStore([directory], Loader(), wall_clock=lambda: float("inf"))
        self.settled = EffectiveSourceSet()
        self.merged = MergeResult()
        self.builder, self.flow = MeshBuilder(), MeshDataflow()

    def turn(self) -> None:
        """What follows every change."""
        self.settled = apply_source_set(self.settled.good, self.store.read())
        merged = combine_sources([self.settled])
        documents, _ = compare_documents(self.merged.documents, merged.documents)
        self.merged = MergeResult(documents, merged.findings)
        snapshot = compile_snapshot(self.builder.build(documents), ProxyAttributes(namespace="n0"), self.flow)
        encoder.encode(snapshot, self.flow.encoded)


def written(directory: Path, size: int) -> list[Path]:
    """A folder with a file for each document."""
    directory.mkdir()
    files = []
    for number, text in enumerate(mesh(size)):
        files.append(directory / f"{number}.yaml")
        files[-1].write_text(text)
    return files


def check(work: dict[str, list[int]]) -> None:
    """The second doubling costs little more than twice the first."""
    too_much = {
        name: (small, middle, large)
        for name, (small, middle, large) in work.items()
        if large - middle > MOST * (middle - small) + TRIFLE
    }
    assert not too_much


@pytest.fixture(autouse=True, scope="module")
def _warm(tmp_path_factory: pytest.TempPathFactory) -> None:
    """What is made once in a process belongs to no size."""
    directory = tmp_path_factory.mktemp("first") / "1"
    written(directory, 1)
    ControlSteps(directory).turn()
    load([directory])


@pytest.mark.slow
def test_the_life_of_a_store(tmp_path: Path) -> None:
    work: dict[str, list[int]] = {"start": [], "one edit": [], "all are broken": [], "all are gone": []}
    for size in SIZES:
        files = written(tmp_path / str(size), size)
        life = ControlSteps(tmp_path / str(size))
        work["start"].append(calls(life.turn))
        files[3].write_text(files[3].read_text().replace("prefix: /a", "prefix: /b"))
        work["one edit"].append(calls(life.turn))
        documents = life.merged.documents
        for file in files:
            file.write_text("kind: [")
        work["all are broken"].append(calls(life.turn))
        assert life.merged.documents == documents
        for file in files:
            file.unlink()
        work["all are gone"].append(calls(life.turn))
        assert life.merged.documents == ()
    check(work)


@pytest.mark.slow
def test_reading_once(tmp_path: Path) -> None:
    work: dict[str, list[int]] = {"directory": [], "each file named": [], "one file": [], "nothing in them": []}
    for size in SIZES:
        files = written(tmp_path / str(size), size)
        work["directory"].append(calls(lambda files=files: load([files[0].parent])))
        work["each file named"].append(calls(lambda files=files: load(files)))
        whole = tmp_path / f"{size}.yaml"
        whole.write_text("---\n".join(file.read_text() for file in files))
        work["one file"].append(calls(lambda whole=whole: load([whole])))
        for file in files:
            file.write_text("# nothing\n")
        work["nothing in them"].append(calls(lambda files=files: load(files)))
    check(work)
