"""Runs one analyzer on YAML, and builds the documents for it."""

from __future__ import annotations

import textwrap

from meshd.analysis.analyzers.context import AnalyzerContext, AnalyzerFunction
from meshd.analysis.analyzers.registry import ANALYZERS
from meshd.config.documents.offline import load
from meshd.config.documents.source import read_entries
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Key
from tests.support.builders.documents import LOADER
from tests.support.builders.resources import document

ISTIO_ANALYZERS = tuple(
    each for each in ANALYZERS if ".analyzers.istio." in getattr(each.run, "check", each.run).__module__
)
MESHD_ANALYZERS = tuple(each for each in ANALYZERS if each.name.startswith("meshd."))


def loaded_context(source: str, **options) -> AnalyzerContext:
    """The facts of a text; what breaks a rule is judged too."""
    loaded = load(["-"], stdin=source)
    return AnalyzerContext.of(
        loaded.documents, invalid=loaded.invalid, unreadable_keys=loaded.unreadable_keys, **options
    )


def sorted_findings(analysis: AnalyzerFunction, *sources: str, **others: object) -> list[Finding]:
    """What an analysis finds, in the order of the text."""
    found = analysis(loaded_context(join(*sources), **others))
    return sorted(found, key=lambda finding: (finding.origin, finding.message))


def summaries(analysis: AnalyzerFunction, *sources: str, **others: object) -> list[str]:
    """``IST0101 Gateway default/x 7`` for each finding: code, object, line."""
    return [f"{each.code} {each.resource} {each.origin.line}" for each in sorted_findings(analysis, *sources, **others)]


def join(*documents: str) -> str:
    """Several documents as one text."""
    return "\n---\n".join(document.strip("\n") for document in documents) + "\n"


def pod(name: str, labels: str = "", *, namespace: str = "default", metadata: str = "", spec: str = "") -> str:
    """A Pod with an application, written in flow style."""
    containers = "" if "containers" in spec else "containers: [{name: app, image: app}]"
    inner = ", ".join(part for part in (containers, spec) if part)
    return document("Pod", f"{{{inner}}}", name=name, namespace=namespace, labels=f"{{{labels}}}", metadata=metadata)


def deployment(name: str, labels: str, *, namespace: str = "default", pod_metadata: str = "", spec: str = "") -> str:
    """A Deployment with pods of these labels."""
    containers = spec or "containers: [{name: app, image: app}]"
    template = f"metadata: {{labels: {{{labels}}}, {pod_metadata}}}, spec: {{{containers}}}"
    return document("Deployment", f"{{template: {{{template}}}}}", name=name, namespace=namespace)


def service(name: str, ports: str, *, selector: str = "", namespace: str = "default", metadata: str = "") -> str:
    chosen = f", selector: {{{selector}}}" if selector else ""
    return document("Service", f"{{ports: [{ports}]{chosen}}}", name=name, namespace=namespace, metadata=metadata)


def namespace(name: str, labels: str = "", annotations: str = "") -> str:
    """A Namespace."""
    return (
        "apiVersion: v1\nkind: Namespace\n"
        f"metadata: {{name: {name}, labels: {{{labels}}}, annotations: {{{annotations}}}}}\n"
    )


def istio(kind: str, name: str, spec: str, *, namespace: str = "default", metadata: str = "") -> str:
    """A document of one of Istio's kinds."""
    return document(kind, spec, name=name, namespace=namespace, metadata=metadata)


def mesh(config: str, networks: str = "") -> str:
    """The mesh's settings, as the ConfigMap that holds them."""
    inner = "\n".join(f"    {line}" for line in config.splitlines())
    more = "\n".join(f"    {line}" for line in networks.splitlines())
    rest = f"  meshNetworks: |\n{more}\n" if networks else ""
    head = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: istio, namespace: istio-system}\ndata:\n"
    return f"{head}  mesh: |\n{inner}\n{rest}"


def context_of(*sources: str) -> AnalyzerContext:
    """Facts of documents as a user writes them, those that break a rule of their own among the refused."""
    source = "---\n".join(textwrap.dedent(each) for each in sources)
    entries = read_entries(LOADER, source, "f.yaml")
    unread = [entry.findings for entry in entries if entry.document is None and entry.invalid is None]
    assert not unread, unread
    return AnalyzerContext.of(
        [entry.document for entry in entries if entry.document is not None],
        invalid=[entry.invalid for entry in entries if entry.invalid is not None],
    )


def findings(run: AnalyzerFunction, *sources: str) -> list[Finding]:
    """Everything one analysis finds, in its own order."""
    return list(run(context_of(*sources)))


def codes(run: AnalyzerFunction, *sources: str) -> list[str]:
    """The codes alone."""
    return [finding.code for finding in findings(run, *sources)]


def lines(run: AnalyzerFunction, *sources: str) -> list[str]:
    """``MD0010 7:5 message`` for each finding."""
    found = findings(run, *sources)
    return [f"{each.code} {each.origin.line}:{each.origin.column} {each.message}" for each in found]


def virtual_service(*routes: str, hosts: str = "a", kind: str = "http", more: str = "", metadata: str = "") -> str:
    """A VirtualService with these routes in flow style, one a line from line 7 (8 with ``more``)."""
    lines = [
        "apiVersion: networking.istio.io/v1",
        "kind: VirtualService",
        f"metadata: {{{metadata or 'name: x'}}}",
        "spec:",
        f"  hosts: [{hosts}]",
        *([f"  {more}"] if more else []),
        f"  {kind}:",
        *(f"  - {{{route}}}" for route in routes),
    ]
    return "\n".join(lines) + "\n"


def rule(spec: str, *, name: str = "x", namespace: str = "default") -> str:
    """A DestinationRule."""
    return document("DestinationRule", spec, name=name, metadata=f"namespace: {namespace}")


def workload(name: str, labels: str, *, namespace: str = "default") -> str:
    """A workload with labels."""
    spec = f"{{address: 10.0.0.1, labels: {{{labels}}}, serviceAccount: {name}}}"
    return document("WorkloadEntry", spec, name=name, metadata=f"namespace: {namespace}")


def policy(kind: str, spec: str, *, name: str = "p", namespace: str = "default") -> str:
    """A policy of ``security.istio.io``."""
    return document(kind, spec, name=name, api="security.istio.io/v1", metadata=f"namespace: {namespace}")


def assert_needs_all(kind: str, run: AnalyzerFunction, *sources: str) -> None:
    """The one finding disappears if a document of this kind is unreadable, because that document may say anything."""
    known = context_of(*sources)
    assert len(list(run(known))) == 1
    assert list(run(AnalyzerContext.of(known.documents, unreadable_keys=[Key("", kind, "default", "unread")]))) == []
