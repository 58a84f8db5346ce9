"""The warnings and errors that `meshd check` shows for the configuration that a test has left.

The analysis is static, and runs after the test. It reads the files of each store, and takes the proxies from their
settings. So the result depends neither on the time nor on which processes still run.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_address
from itertools import pairwise
from operator import attrgetter
from pathlib import Path

import attrs
import pytest

from meshd.analysis.analyzers.delayed import DelayedAnalysis
from meshd.analysis.analyzers.meshd.protections import without_explained
from meshd.analysis.analyzers.registry import analyze
from meshd.analysis.analyzers.suppression import without_suppressed_findings
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.protections.coverage import Coverage
from meshd.analysis.protections.findings import running_findings
from meshd.app.settings import Workload as Account
from meshd.config.documents.offline import merge_entries, read_paths
from meshd.config.documents.source import Entry
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.loader import Loader
from meshd.control.registry.status import scope_of
from meshd.control.sources.sidecars import workloads
from meshd.protocol.messages.proxy import Registration
from meshd.testing import Mesh as MemoryMesh
from meshd.testing.workloads import Machines, WorkloadSpec
from tests.support.system.pages import Terminal
from tests.support.system.programs import Program

GATEWAY_LABELS = (("istio", "ingressgateway"),)


@attrs.frozen
class Member:
    """A proxy of a mesh."""

    namespace: str
    account: str
    registration: Registration

    def registered(self, number: int) -> workloads.Workload:
        registration = attrs.evolve(self.registration, address=str(ip_address("10.250.0.0") + number))
        return workloads.Workload(self.namespace, self.account, f"proxy-{number}", registration)


def sidecar(service: str, port: int = 8080, *, namespace: str = "default", account: str = "", **more) -> Member:
    registration = Registration(service=service, inbound_port=15006, app_port=port, **more)
    return Member(namespace, account or service or "default", registration)


def gateway(labels=GATEWAY_LABELS, namespace: str = "istio-system", name: str = "istio-ingressgateway") -> Member:
    return Member(namespace, name, Registration("gateway", name, tuple(labels)))


def analyzed(entries: Iterable[Entry], members: Sequence[Member] | None) -> tuple[Mesh, tuple[Finding, ...]]:
    """The mesh and all its findings. ``members`` is None for a proxy without a control plane, which knows no other."""
    loaded = merge_entries(Loader(), entries, (), None, None)
    known = [each.registered(number) for number, each in enumerate(members or (), 1)]
    written = tuple(each for each in loaded.documents if not each.stands_in)
    documents = workloads.join_groups(workloads.drop_redeclared_services((*written, *workloads.documents(known))))
    mesh, found = Mesh.of(documents), [*loaded.findings, *analyze(documents)]
    if members is not None:
        delayed = DelayedAnalysis().update(documents, mesh, map(_attributes, known))
        found += (each for each in delayed if each.origin != workloads.ORIGIN)
    config = MeshConfiguration(tuple(documents), mesh, proxies=tuple(scope_of(each, "cluster.local") for each in known))
    found += without_explained(running_findings(Coverage(config)), found)
    return mesh, without_suppressed_findings(found, documents)


def problems(entries: Iterable[Entry], members: Sequence[Member] | None) -> list[Finding]:
    """The findings with which `meshd check` is not green."""
    return [each for each in analyzed(entries, members)[1] if each.level is not Level.INFO]


def _attributes(workload: workloads.Workload) -> ProxyAttributes:
    names = (workload.namespace, workload.service_account, workload.name)
    return ProxyAttributes(workload.registration.kind, *names, workload.labels, group=workload.registration.group)


def read_files(paths: Sequence[Path], *, acme: bool = False) -> tuple[Entry, ...]:
    return read_paths(paths, Loader(without_certificate=None if acme else Level.ERROR), None).entries


@attrs.frozen
class Command:
    """A command of meshd that a test has started."""

    home: Path
    words: Sequence[str]

    def values(self, flag: str) -> list[str]:
        words = [part for word in self.words for part in (word.split("=", 1) if word.startswith("--") else [word])]
        return [value for name, value in pairwise(words) if name == flag]

    def value(self, flag: str, default: str = "") -> str:
        return [default, *self.values(flag)][-1]

    @property
    def paths(self) -> tuple[Path, ...]:
        """Its configuration, if that is in files."""
        flag = "--store" if self.words[0] == "control" else "--config"
        return tuple(path for each in self.values(flag) if (path := self.home / each).exists())

    @property
    def member(self) -> Member:
        labels = dict(each.split("=", 1) for each in self.values("--label"))
        if self.words[0] == "gateway":
            return gateway(sorted(labels.items()) or GATEWAY_LABELS, self.value("--namespace", "istio-system"))
        if version := self.value("--version"):
            labels["version"] = version
        port = re.search(r"\d+$", self.value("--upstream"))
        return sidecar(
            self.value("--service"),
            int(port[0]) if port else 0,
            namespace=self.value("--namespace", "default"),
            account=self.value("--service-account"),
            labels=tuple(sorted(labels.items())),
            protocol=self.value("--protocol"),
            group=self.value("--group"),
        )


class Meshes:
    """Notes the meshes of one test: those in memory, and those of pages and of ``Program``."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._calls: list[tuple[object, ...]] = []
        starts = [(MemoryMesh, "__init__"), (Machines, "workload"), (Machines, "gateway")]
        for owner, name in (*starts, (Terminal, "__init__"), (Program, "__init__")):
            monkeypatch.setattr(owner, name, self._noting(getattr(owner, name)))

    def _noting(self, method):
        def note(*arguments, **options):
            self._calls.append(arguments)
            return method(*arguments, **options)

        return note

    def configurations(self) -> Iterator[tuple[Sequence[Entry], Sequence[Member] | None]]:
        """The arguments of ``problems`` for each store, and for the files of each proxy without a control plane."""
        for mesh in (each for each, *_ in self._calls if isinstance(each, MemoryMesh)):
            # Tests replace a resource by adding another file.
            newest = {each.key or id(each): each for each in sorted(mesh.store._entries(), key=attrgetter("rank"))}
            yield tuple(newest.values()), list(self._members_of(mesh))
        commands = [each for each in self._commands() if each.words[:1]]
        proxies = [each for each in commands if each.words[0] in {"sidecar", "gateway", "run"}]
        members = list(dict.fromkeys(each.member for each in proxies if not each.values("--config")))
        controls = [each for each in commands if each.words[0] == "control"]
        for readers, known in ((controls, members), (proxies, None)):
            for paths in dict.fromkeys(each.paths for each in readers if each.paths):
                acme = any(each.values("--acme") for each in readers if each.paths == paths)
                yield read_files(paths, acme=acme), known

    def _members_of(self, mesh: MemoryMesh) -> Iterator[Member]:
        for each in (value for owner, *values in self._calls if owner is mesh._machines for value in values):
            if isinstance(each, Account):
                yield gateway(each.labels, each.namespace, each.service)
            elif isinstance(each, WorkloadSpec) and each.sidecar:
                names = {"namespace": each.namespace, "account": each.account, "group": each.group}
                yield sidecar(each.service, each.port, labels=each.labels, **names)

    def _commands(self) -> Iterator[Command]:
        for process, *_ in self._calls:
            if isinstance(process, Program):
                yield Command(process.home, process.arguments)
            elif isinstance(process, Terminal) and process.arguments:
                yield Command(process.home, shlex.split(process.command.replace("\\\n", " "))[1:])

    def problems(self) -> list[Finding]:
        return [finding for each in self.configurations() for finding in problems(*each)]
