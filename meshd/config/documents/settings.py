"""Reads MeshConfig and MeshNetworks from their own files (``--mesh-config``, ``--mesh-networks``)."""

from __future__ import annotations

import math
from collections.abc import Callable

import attrs

from meshd.config.documents.input import read_file
from meshd.config.documents.source import Entry
from meshd.config.kinds.problems import SYNTAX_ERROR, Level, limit_problems
from meshd.config.model.findings import CANNOT_BE_READ, Finding, load_findings, problem_finding
from meshd.config.validation.registry import validate
from meshd.config.yaml.document import Origin
from meshd.config.yaml.loader import Loader, LoadResult
from meshd.text import NotText, read_text


def apply_settings(
    loader: Loader,
    entries: list[Entry],
    findings: list[Finding],
    name: str,
    file: str,
    *,
    read: Callable[[str], bytes] = read_file,
) -> None:
    """Replace one key of the ConfigMap ``istio`` by the content of a file."""
    try:
        text = read_text(read(file))
    except OSError as error:
        reason = f"cannot be read: {error.strerror}"
        findings.append(Finding(CANNOT_BE_READ, Level.ERROR, reason, origin=Origin(file)))
        return
    except NotText as error:
        findings.append(Finding(SYNTAX_ERROR, Level.ERROR, str(error), origin=Origin(file, *error.position)))
        return
    loaded = _settings(loader, text, file, name)
    findings += load_findings(loaded)
    document = loaded.document
    if document is None:
        return
    previous = [entry.document for entry in entries if entry.key == document.key and entry.document is not None]
    if previous and name == "meshNetworks":
        # The other key keeps its value.
        networks = document.resource.meshNetworks
        document = attrs.evolve(previous[-1], resource=attrs.evolve(previous[-1].resource, meshNetworks=networks))
    elif previous and document.resource.meshNetworks is None:
        networks = previous[-1].resource.meshNetworks
        document = attrs.evolve(document, resource=attrs.evolve(document.resource, meshNetworks=networks))
    findings += [problem_finding(problem, document) for problem in limit_problems(validate(document))]
    entries[:] = [entry for entry in entries if entry.key != document.key]
    entries.append(Entry(document.key, document, (), math.inf, document.origin.file))


def _settings(loader: Loader, text: str, file: str, name: str) -> LoadResult:
    """Settings from a plain file, or from the ConfigMap in which Istio keeps them."""
    for loaded in loader.load(text, file):
        if loaded.key is not None and loaded.key.kind == "ConfigMap":
            return loaded
    return loader.load_settings(text, file, name)
