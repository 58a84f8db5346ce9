"""``meshd create-remote-secret``: writes the Secret that gives a control plane access to another cluster.

Source: Istio's ``istioctl/pkg/multicluster/remote_secret.go``.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from meshd.cli.options import parsers
from meshd.cli.options.parsers import read_file
from meshd.disk import bounded
from meshd.errors import UNUSABLE, ConfigError, StartError

if TYPE_CHECKING:
    from meshd.config.kinds.kubernetes import Secret


def create_remote_secret(
    name: Annotated[str, parsers.name_option("--name", help="The name of the cluster in the mesh.")],
    server: Annotated[
        str,
        typer.Option(
            "--server", metavar="URL", help="The address of its API server that the other clusters can reach."
        ),
    ],
    file: Annotated[
        Path,
        parsers.file_option("--file", "-f", help="The Secret with a service account token of this cluster."),
    ] = Path("-"),
) -> None:
    """Create the Secret that gives other clusters access to this one, like `istioctl create-remote-secret`.

    It reads the Secret of the service account in the format of `kubectl get -o json`, from standard input or a file.

    Example: kubectl -n meshd-system get secret meshd-reader -o json | meshd create-remote-secret --name west --server
    https://west.example:6443 | kubectl --context east apply -f -
    """
    sys.stdout.write(remote_secret(_read_stdin() if str(file) == "-" else read_file(file), name, server))


def _read_stdin() -> str:
    try:
        return bounded.read_stdin(bounded.MAX_SETTING_SIZE).decode(errors="replace")
    except OSError as error:
        raise typer.BadParameter(f"standard input: {error.strerror}") from error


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
    from meshd.app.kubeconfig import read_kubeconfig
    from meshd.config.model.discovery.clusters import MULTI_CLUSTER_LABEL
    from meshd.config.model.hosts import SYSTEM_NAMESPACES
    from meshd.config.model.secrets import value_of
    from meshd.config.yaml.writer import to_yaml

    if not _NAME.fullmatch(name):
        raise StartError(f"--name {name}: expected at most 42 lower-case letters, digits and '-'")
    secret = _parse_secret(token)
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
    text = to_yaml(config, ascii_only=True)
    try:
        read_kubeconfig(text, None)
    except ConfigError as error:
        raise StartError(f"--server {server}: {error}") from error
    metadata = {
        "name": f"istio-remote-secret-{name}",
        "namespace": SYSTEM_NAMESPACES[-1],
        "labels": {MULTI_CLUSTER_LABEL: "true"},
        "annotations": {"networking.istio.io/cluster": name},
    }
    manifest = {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {name: text}}
    return to_yaml(manifest, ascii_only=True)


def _parse_secret(text: str) -> Secret:
    from meshd.config.kinds.kubernetes import Secret
    from meshd.config.yaml.loader import Loader

    for loaded in Loader().load(text, "standard input"):
        if loaded.document is not None and isinstance(loaded.document.resource, Secret):
            return loaded.document.resource
    raise StartError(
        "standard input is not a Secret: pipe in the output of `kubectl get secret NAME -o json`",
        exit_code=UNUSABLE,
    )
