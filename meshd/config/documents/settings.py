"""Reads MeshConfig and MeshNetworks from their own files (``--mesh-config``, ``--mesh-networks``)."""

from __future__ import annotations

import math
from collections.abc import Callable

import attrs

from meshd.config.documents.source import Entry
from meshd.config.kinds.mesh.reader import SETTINGS
from meshd.config.kinds.problems import SCHEMA_ERROR, SYNTAX_ERROR, Level, limit_problems
from meshd.config.model.findings import CANNOT_BE_READ, Finding, load_findings, problem_finding
from meshd.config.validation.registry import validate
from meshd.config.yaml.document import Origin
from meshd.config.yaml.loader import Loader, LoadResult
from meshd.config.yaml.parser import parse
from meshd.disk.bounded import read_file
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
    if not any(_has_settings(document.resource.data.get(key, "")) for key in SETTINGS):
        # A failed command leaves such a file, and the defaults allow more than most settings.
        reason = "the file is empty or has no settings: write them, or write {} for the defaults"
        findings.append(Finding(SCHEMA_ERROR, Level.ERROR, reason, origin=Origin(file)))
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


def _has_settings(text: str) -> bool:
    return any(tree.value is not None for tree in parse(text).trees)


def _settings(loader: Loader, text: str, file: str, name: str) -> LoadResult:
    """Settings from a plain file, or from the ConfigMap in which Istio keeps them."""
    for loaded in loader.load(text, file):
        if loaded.key is not None and loaded.key.kind == "ConfigMap":
            return loaded
    return loader.load_settings(text, file, name)
