"""Adds sidecars to the pods in Kubernetes YAML files."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

import yaml

from meshd.config.model.discovery.kubernetes import TEMPLATES
from meshd.control.kubernetes.injection.pod import Sidecar, inject, injection_warnings
from meshd.control.kubernetes.injection.selection import injection_skip_reason, part
from meshd.errors import UNUSABLE, ConfigError, StartError


def inject_files(
    files: Iterable[Path], sidecar: tuple[str, str, str], *, native: bool, warn: Callable[[str], None]
) -> Iterator[str]:
    """All YAML documents, with sidecars.

    Args:
        files: ``-`` is standard input.
        sidecar: Its image, the control plane's URL, and the hash of its root certificate.
        native: See ``Sidecar``.
        warn: Gets a text for each resource without a sidecar.

    Raises:
        StartError: a file cannot be read (exit code 65).
    """
    given = Sidecar(*sidecar, native=native)
    for file in files:
        try:
            text = sys.stdin.read() if str(file) == "-" else file.read_text(encoding="utf-8")
            documents = list(yaml.load_all(text, yaml.CSafeLoader))
            for document in documents:
                if document is not None:
                    yield "---\n" + yaml.safe_dump(_with_sidecar(document, given, warn), sort_keys=False)
        except OSError as error:
            raise StartError(f"{file}: cannot be read: {error.strerror or error}", exit_code=UNUSABLE) from error
        except (UnicodeDecodeError, yaml.YAMLError, ConfigError) as error:
            raise StartError(f"{file}: {error}", exit_code=UNUSABLE) from error


def _with_sidecar(document: Any, sidecar: Sidecar, warn: Callable[[str], None]) -> Any:
    if not isinstance(document, dict):
        return document
    if str(document.get("kind")).endswith("List") and isinstance(document.get("items"), list):
        return document | {"items": [_with_sidecar(each, sidecar, warn) for each in document["items"]]}
    if document.get("kind") == "Pod":
        return _pod(document, document, sidecar, warn)
    path = TEMPLATES.get(str(document.get("kind")))
    return document if path is None else _within(document, document, tuple(map(str, path)), sidecar, warn)


def _within(
    value: Mapping[str, Any],
    document: Mapping[str, Any],
    path: tuple[str, ...],
    sidecar: Sidecar,
    warn: Callable[[str], None],
) -> dict[str, Any]:
    """The same resource with a sidecar in the pod template at a path."""
    name, *rest = path
    inner = part(value, name)
    injected = _within(inner, document, tuple(rest), sidecar, warn) if rest else _pod(inner, document, sidecar, warn)
    return {**value, name: injected}


def _pod(
    pod: Mapping[str, Any], document: Mapping[str, Any], sidecar: Sidecar, warn: Callable[[str], None]
) -> dict[str, Any]:
    namespace = part(document, "metadata", "namespace") or "default"
    if reason := injection_skip_reason(pod, str(namespace)):
        warn(f"{document['kind']} {part(document, 'metadata', 'name')} gets no sidecar: {reason}")
        return dict(pod)
    name = part(document, "metadata", "name") or ""
    for warning in injection_warnings(pod):
        warn(f"{document['kind']} {name}: {warning}")
    return inject(pod, sidecar, str(name))
