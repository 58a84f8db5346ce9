"""Recognizes the YAML documents that no cluster gets as they are: templates, encrypted and foreign ones. Pure."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Any, Final

import attrs

from meshd.analysis.repository.skipped import ENCRYPTED, TEMPLATE, UNLISTED, SkipReason
from meshd.config.documents.source import Entry
from meshd.config.extensions.registry import KINDS, POLICY_KINDS
from meshd.config.kinds.mesh.reader import holds_settings
from meshd.config.kinds.problems import KIND_NOT_SUPPORTED, NO_OBJECT, SYNTAX_ERROR, Level
from meshd.config.kinds.registry import FOREIGN_KINDS
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Key
from meshd.config.yaml.parser import is_template, parse
from meshd.text import to_utf8

MESH_RESOURCE: Final = re.compile(
    rb"""apiVersion["']? *: *["']?(?:[a-z]+\.istio\.io|gateway\.networking\.k8s\.io|meshd\.dev)/"""
    rb"""|kind["']? *: *["']?Ingress\b"""
)
"""Finds configuration of a mesh in a text that may not be YAML."""

_RESOURCE: Final = re.compile(
    rb"""istio\.io/v|meshd\.dev/v|kind["']? *: *["']?(?:Service|Secret|ConfigMap|Namespace|Deployment|Endpoint|Gateway"""
    rb"|Virtual|Destination|Sidecar|Workload|Authorization|Peer|Request|Envoy|Wasm|Telemetry|Ingress|[A-Z]+Route)"
)
_PLACEHOLDER: Final = re.compile(rb"\{[{%]|\$[({]\w|<[\w<][\w <>-]{0,80}>|#@")
_TOP_LEVEL_KIND: Final = re.compile(rb"^kind:.*", re.MULTILINE)
_YTT: Final = re.compile(rb"^ *#@", re.MULTILINE)
_TAG: Final = re.compile(rb"[:,\[-] *!!?[A-Za-z]")
_STORED_FORMS: Final = (b"\0GITCRYPT", b"version https://git-lfs.", b"U2FsdGVk", b"age-encryption.org/", b"-----BEGIN ")
"""The third is the beginning of OpenSSL's output, which transcrypt stores."""
_KIND_NAMES: Final = frozenset(each.name for each in (*KINDS, *FOREIGN_KINDS))
_POLICY_NAMES: Final = frozenset(each.name for each in POLICY_KINDS)
_MESH_VERSION: Final = re.compile(r"(?:[a-z]+\.istio\.io|gateway\.networking\.k8s\.io|meshd\.dev)/")
_VERSION: Final = re.compile(r"(?:[a-z0-9.-]+/)?v\d\w*")


def drop_foreign_documents(entries: Sequence[Entry], text: bytes | str, *, named: bool) -> Iterator[Entry]:
    """The entries of one text. If the user has ``named`` it, it must have resources, but they can be encrypted."""
    trees = parse(text).trees
    lines = [each.place[0] for each in trees]
    for entry in entries:
        first = entry.findings[0] if entry.findings else None
        index = -1 if first is None or first.code == SYNTAX_ERROR else bisect_right(lines, first.origin.line) - 1
        if first is None or index < 0:
            yield entry
        elif _is_encrypted(value := trees[index].value):
            level = Level.WARNING if _MESH_VERSION.match(str(value.get("apiVersion"))) else Level.INFO
            finding = ENCRYPTED.finding(entry.file, level)
            # The key stays, so that references to the resource are valid.
            yield Entry(entry.key, findings=(finding,), file=entry.file, creates=entry.creates)
        elif not named and first.level is Level.ERROR and _is_foreign_document(value):
            message = "this document is not a Kubernetes resource"
            yield Entry(findings=(Finding(NO_OBJECT, Level.INFO, message, origin=first.origin),), file=entry.file)
        else:
            yield entry


def _is_encrypted(value: Any) -> bool:
    """SOPS adds its own key to each document."""
    return isinstance(value, dict) and isinstance(value.get("sops"), dict) and "mac" in value["sops"]


def _is_foreign_document(value: Any) -> bool:
    """A resource that only lacks its apiVersion or its kind is invalid, so it does not count."""
    if isinstance(value, list):
        return all(not isinstance(each, dict) or _is_foreign_document(each) for each in value)
    if not isinstance(value, dict):
        return False
    fields = {str(name).lower(): each for name, each in value.items()}
    version, kind = str(fields.get("apiversion")), str(fields.get("kind"))
    if _MESH_VERSION.match(version) or (kind in _KIND_NAMES and _VERSION.fullmatch(version)):
        return False
    has_name = isinstance(fields.get("metadata"), dict) and "name" in fields["metadata"]
    if kind in _KIND_NAMES or _VERSION.fullmatch(version):
        return not (has_name or "spec" in fields)
    return not (has_name and "spec" in fields)


def mentions_resources(text: bytes) -> bool:
    """Whether a text, which may not be valid YAML, seems to have resources that meshd reads."""
    if _TOP_LEVEL_KIND.search(text) and not re.search(rb"^apiVersion:", text, re.MULTILINE):
        # A tool's own file can name resources in its fields.
        kinds = _TOP_LEVEL_KIND.findall(text)
        return any(_RESOURCE.search(each) or each[5:].strip().decode("latin-1") in _POLICY_NAMES for each in kinds)
    return bool(_RESOURCE.search(text) or MESH_RESOURCE.search(text))


def is_stored_form(content: bytes) -> bool:
    """Whether a YAML file is as one of Git's filters has stored it: encrypted, compressed, or a pointer of Git LFS."""
    text = to_utf8(content)
    return content.startswith(_STORED_FORMS) or (b"\0" in text and not mentions_resources(text))


def has_foreign_tags(text: bytes) -> bool:
    """Whether a text is that of a program with tags of its own, such as CloudFormation with ``!Ref``."""
    return bool(_TAG.search(text)) and not mentions_resources(text)


def without_templates(entries: Iterable[Entry], text: bytes, *, may_be_patch: bool = False) -> Iterator[Entry]:
    """The entries of one file of a repository, without the errors of templates and of other programs' files.

    An error in a line with a placeholder says nothing about the resource that a cluster gets.
    """
    lines = text.split(b"\n")
    foreign = not mentions_resources(text)
    for_ytt = bool(_YTT.search(text))
    has_actions = cache(lambda: bool(re.search(rb"^ *\{[{%]", text, re.MULTILINE)))
    level = Level.WARNING if MESH_RESOURCE.search(text) else Level.INFO

    def has_placeholder(finding: Finding) -> bool:
        line = b"".join(lines[finding.origin.line - 1 : finding.origin.line])
        if _PLACEHOLDER.search(line) or has_actions():
            return True
        return finding.code == SYNTAX_ERROR and is_template(text.decode(errors="replace"), finding.origin.line)

    def skipped(entry: Entry, reason: SkipReason) -> Entry:
        readable = (entry.readable or entry.invalid) if reason == TEMPLATE else None
        return Entry(entry.key, findings=(reason.finding(entry.file, level),), file=entry.file, readable=readable)

    for entry in entries:
        errors = [each for each in entry.findings if each.level is Level.ERROR]
        # The loader takes every file with a key such as `components` for a kustomization.
        if (errors and foreign) or any(_is_about_kustomization(each) for each in entry.findings):
            message = "this file is not mesh configuration"
            finding = Finding(NO_OBJECT, Level.INFO, message, origin=entry.findings[0].origin)
            yield Entry(findings=(finding,), file=entry.file)
        elif errors and (for_ytt or _has_placeholder_name(entry) or all(map(has_placeholder, errors))):
            yield skipped(entry, TEMPLATE)
        elif errors and may_be_patch:
            yield skipped(entry, UNLISTED)
        elif errors and entry.key is not None and _is_data(entry.key) and b"tls.crt" not in text:
            lowered = tuple(attrs.evolve(each, level=Level.INFO) for each in entry.findings)
            yield Entry(entry.key, findings=lowered, file=entry.file)
        else:
            yield entry


def _has_placeholder_name(entry: Entry) -> bool:
    """Kubernetes refuses a name such as ``APP_NAME``."""
    return entry.key is not None and bool(re.search(r"[A-Z]+_[A-Z]+", entry.key.name))


def _is_about_kustomization(finding: Finding) -> bool:
    return finding.code == KIND_NOT_SUPPORTED and finding.resource.partition(" ")[0] in {
        "",
        "Kustomization",
        "Component",
    }


def _is_data(key: Key) -> bool:
    """Whether a resource only has data of an application. A cluster accepts more there, such as empty values."""
    return key.kind == "Secret" or (key.kind == "ConfigMap" and not holds_settings(key.name))
