"""``meshd inject`` and ``meshd create-remote-secret``: adds sidecars to Kubernetes YAML files, and writes the Secret for access to another cluster.

Source: Istio's ``istioctl/pkg/multicluster/remote_secret.go``.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final

import yaml

from meshd.app.kubeconfig import read_kubeconfig
from meshd.config.kinds.kubernetes import Secret
from meshd.config.model.discovery.kubernetes import TEMPLATES
from meshd.config.model.discovery.networks import LABEL, SYSTEM_NAMESPACES
from meshd.config.model.secrets import value_of
from meshd.config.yaml.loader import Loader
from meshd.control.kubernetes.injection.pod import Sidecar, inject, injection_warnings
from meshd.control.kubernetes.injection.selection import injection_skip_reason, part
from meshd.errors import UNUSABLE, ConfigError, StartError

# Adds sidecars to the pods in YAML files (``meshd inject``).


def inject_files(
    files: Iterable[Path], sidecar: tuple[str, str, str], *, native: bool, tell: Callable[[str], None]
) -> Iterator[str]:
    """All YAML documents, with sidecars.

    Args:
        files: ``-`` is standard input.
        sidecar: Its image, the control plane's URL, and the hash of its root certificate.
        native: See ``Sidecar``.
        tell: Gets a text for each resource without a sidecar.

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
                    yield "---\n" + yaml.safe_dump(_given(document, given, tell), sort_keys=False)
        except OSError as error:
            raise StartError(f"{file}: cannot be read: {error.strerror or error}", exit_code=UNUSABLE) from error
        except (UnicodeDecodeError, yaml.YAMLError, ConfigError) as error:
            raise StartError(f"{file}: {error}", exit_code=UNUSABLE) from error


def _given(document: Any, sidecar: Sidecar, tell: Callable[[str], None]) -> Any:
    if not isinstance(document, dict):
        return document
    if str(document.get("kind")).endswith("List") and isinstance(document.get("items"), list):
        return document | {"items": [_given(each, sidecar, tell) for each in document["items"]]}
    if document.get("kind") == "Pod":
        return _pod(document, document, sidecar, tell)
    path = TEMPLATES.get(str(document.get("kind")))
    return document if path is None else _within(document, document, tuple(map(str, path)), sidecar, tell)


def _within(
    value: Mapping[str, Any],
    document: Mapping[str, Any],
    path: tuple[str, ...],
    sidecar: Sidecar,
    tell: Callable[[str], None],
) -> dict[str, Any]:
    """The same resource with a sidecar in the pod template at a path."""
    name, *rest = path
    inner = part(value, name)
    made = _within(inner, document, tuple(rest), sidecar, tell) if rest else _pod(inner, document, sidecar, tell)
    return {**value, name: made}


def _pod(
    pod: Mapping[str, Any], document: Mapping[str, Any], sidecar: Sidecar, tell: Callable[[str], None]
) -> dict[str, Any]:
    namespace = part(document, "metadata", "namespace") or "default"
    if reason := injection_skip_reason(pod, str(namespace)):
        tell(f"{document['kind']} {part(document, 'metadata', 'name')} gets no sidecar: {reason}")
        return dict(pod)
    name = part(document, "metadata", "name") or ""
    for warning in injection_warnings(pod):
        tell(f"{document['kind']} {name}: {warning}")
    return inject(pod, sidecar, str(name))


# The Secret that gives a control plane access to another cluster (``meshd create-remote-secret``).

_NAME: Final = re.compile(r"[a-z0-9](?:[-a-z0-9]{0,40}[a-z0-9])?")
"""The valid names. They follow Kubernetes' rules, and are short enough for the name of the Secret."""


def remote_secret(token: str, name: str, server: str) -> str:
    """The Secret as YAML.

    Args:
        token: A Secret with a service account token, as YAML or JSON.
        name: The name of its cluster.
        server: The address of its API server.

    Raises:
        StartError: the input is not valid.
    """
    if not _NAME.fullmatch(name):
        raise StartError(f"--name {name}: expected at most 42 lower-case letters, digits and '-'")
    secret = _read(token)
    credential, authority = value_of(secret, "token"), value_of(secret, "ca.crt")
    if not credential or not authority:
        raise StartError(
            "standard input has no token: Kubernetes adds `token` and `ca.crt` to a Secret of the type"
            " kubernetes.io/service-account-token shortly after you create it",
            exit_code=UNUSABLE,
        )
    cluster = {"server": server, "certificate-authority-data": secret.data.get("ca.crt")}
    config: dict[str, Any] = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": name,
        "clusters": [{"name": name, "cluster": cluster}],
        "users": [{"name": name, "user": {"token": credential}}],
        "contexts": [{"name": name, "context": {"cluster": name, "user": name}}],
    }
    text = yaml.safe_dump(config, sort_keys=False)
    try:
        read_kubeconfig(text, None)
    except ConfigError as error:
        raise StartError(f"--server {server}: {error}") from error
    metadata = {
        "name": f"istio-remote-secret-{name}",
        "namespace": SYSTEM_NAMESPACES[-1],
        "labels": {LABEL: "true"},
        "annotations": {"networking.istio.io/cluster": name},
    }
    made = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {name: text}}
    return yaml.safe_dump(made, sort_keys=False)


def _read(text: str) -> Secret:
    for loaded in Loader().load(text, "standard input"):
        if loaded.document is not None and isinstance(loaded.document.resource, Secret):
            return loaded.document.resource
    raise StartError(
        "standard input is not a Secret: pipe in the output of `kubectl get secret NAME -o json`",
        exit_code=UNUSABLE,
    )
