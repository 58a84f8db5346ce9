"""Adds sidecars to the pods in Kubernetes YAML files."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import attrs

from meshd.config.model.discovery.kubernetes import TEMPLATES
from meshd.config.yaml.parser import read_values
from meshd.config.yaml.writer import to_yaml
from meshd.control.kubernetes.injection.pod import Sidecar, inject, injection_warnings
from meshd.control.kubernetes.injection.selection import INJECT, PROXY, find_container, injection_skip_reason, object_at
from meshd.disk import bounded
from meshd.errors import UNUSABLE, ConfigError, StartError

PodChange = Callable[[Mapping[str, Any], Mapping[str, Any]], dict[str, Any]]
"""Changes a pod; the second argument is the resource that contains it."""


def inject_files(files: Iterable[Path], sidecar: Sidecar, *, warn: Callable[[str], None]) -> Iterator[str]:
    """All YAML documents, with sidecars.

    Args:
        files: ``-`` is standard input.
        sidecar: With ``ambient``, the labels of ambient mode count, those of pods and of the Namespaces before them.
            Without an image, the pods are marked for the webhook.
        warn: Gets a text for each resource without a sidecar.

    Raises:
        StartError: a file cannot be read (exit code 65).
    """
    namespaces: dict[str, Mapping[str, str]] = {}
    change = partial(_inject_pod, sidecar=sidecar, warn=warn, namespaces=namespaces)
    for file in files:
        try:
            text = bounded.read_stdin() if str(file) == "-" else bounded.read_file(file)
            for document in read_values(text):
                if object_at(document, "kind") == "Namespace" and isinstance(
                    object_at(document, "metadata", "labels"), dict
                ):
                    namespaces[str(object_at(document, "metadata", "name"))] = object_at(document, "metadata", "labels")
                yield "---\n" + to_yaml(_with_sidecar(document, change), ascii_only=True)
        except OSError as error:
            raise StartError(f"{file}: cannot be read: {error.strerror or error}", exit_code=UNUSABLE) from error
        except ConfigError as error:
            raise StartError(f"{file}: {error}", exit_code=UNUSABLE) from error


def _with_sidecar(document: Any, change: PodChange) -> Any:
    if not isinstance(document, dict):
        return document
    if str(document.get("kind")).endswith("List") and isinstance(document.get("items"), list):
        return document | {"items": [_with_sidecar(each, change) for each in document["items"]]}
    if document.get("kind") == "Pod":
        return change(document, document)
    path = TEMPLATES.get(str(document.get("kind")))
    return document if path is None else _inject_at_path(document, document, tuple(map(str, path)), change)


def _inject_at_path(
    value: Mapping[str, Any], document: Mapping[str, Any], path: tuple[str, ...], change: PodChange
) -> dict[str, Any]:
    """The same resource with a sidecar in the pod template at a path."""
    name, *rest = path
    inner = object_at(value, name)
    injected = _inject_at_path(inner, document, tuple(rest), change) if rest else change(inner, document)
    return {**value, name: injected}


def _inject_pod(
    pod: Mapping[str, Any],
    document: Mapping[str, Any],
    *,
    sidecar: Sidecar,
    warn: Callable[[str], None],
    namespaces: Mapping[str, Mapping[str, str]],
) -> dict[str, Any]:
    namespace = object_at(document, "metadata", "namespace") or "default"
    sidecar = attrs.evolve(sidecar, namespace_labels=namespaces.get(str(namespace), {}))
    reason = injection_skip_reason(pod, str(namespace), ambient=sidecar.replaces_ztunnel(pod))
    labels = object_at(pod, "metadata", "labels")
    # The pods of Istio's gateways have both labels.
    if (
        sidecar.ambient
        and object_at(labels, "istio.io/dataplane-mode") == "none"
        and object_at(labels, INJECT) != "true"
    ):
        reason = reason or "it has the label istio.io/dataplane-mode: none"
    if reason:
        warn(f"{document['kind']} {object_at(document, 'metadata', 'name')} gets no sidecar: {reason}")
        return dict(pod)
    name = object_at(document, "metadata", "name") or ""
    for warning in injection_warnings(pod, is_tproxy=sidecar.defaults_to_tproxy(pod)):
        warn(f"{document['kind']} {name}: {warning}")
    return inject(pod, sidecar, str(name)) if sidecar.image else _marked_for_webhook(pod)


def _marked_for_webhook(pod: Mapping[str, Any]) -> dict[str, Any]:
    """The image ``auto`` does not exist, so a pod that the webhook skips never starts without its sidecar."""
    metadata, spec = object_at(pod, "metadata"), pod["spec"]
    if not find_container(spec, PROXY):
        placeholder = {"name": PROXY, "image": "auto"}
        spec = {**spec, "initContainers": [placeholder, *(spec.get("initContainers") or ())]}
    return {**pod, "metadata": {**metadata, "labels": {**object_at(metadata, "labels"), INJECT: "true"}}, "spec": spec}
