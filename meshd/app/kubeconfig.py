"""Access to a Kubernetes API server: its address and credentials from a kubeconfig file, and the client's settings.

A kubeconfig file with unsupported settings is rejected: a program that creates credentials (``exec``), and a server
without verification.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import attrs

from meshd.app.pem import read_pem
from meshd.certs.tls.contexts import Credential
from meshd.config.yaml.parser import parse
from meshd.disk import bounded
from meshd.errors import ConfigError
from meshd.net.clients.service import Limits, Service, Trust

UNSUPPORTED_FIELDS = {
    "exec": "exec credential plugins are not supported: use a token or a tokenFile",
    "auth-provider": "auth-providers are not supported: use a token or a tokenFile",
    "username": "passwords are not supported: use a token or a tokenFile",
    "insecure-skip-tls-verify": "the server must be verified: give its certificate-authority",
    "proxy-url": "proxies are not supported: give an address that can be reached directly",
    "as": "impersonation is not supported: use a token of the account itself",
}
FILE_FIELDS = ("tokenFile", "client-certificate", "client-key")
"""Fields that a kubeconfig from another machine cannot have.

They would send a file of this machine to a server of its choice.
"""


@attrs.frozen
class KubeAccess:
    """An API server and a credential for it.

    Files are read when they are needed, because their content is renewed.
    """

    server: str
    authority: str | Path | None = None
    """PEM text or a file with it; None for the CAs of the operating system."""
    token: str | Path = attrs.field(default="", repr=False)
    """A bearer token, or a file that holds it; "" for none."""
    certificate: str | Path = ""
    key: str | Path = attrs.field(default="", repr=False)
    name: str = attrs.field(default="", eq=False)
    """The name of the cluster in the kubeconfig."""


def read_kubeconfig(text: str, directory: Path | None) -> KubeAccess:
    """The access that the current context defines.

    Args:
        text: The content of the file.
        directory: The directory for relative paths. None for a text from another machine, which must not name files.

    Raises:
        ConfigError: it is not valid.
    """
    parsed = parse(text)
    if parsed.problems or len(parsed.trees) != 1 or not isinstance(parsed.trees[0].value, dict):
        raise ConfigError("is not a kubeconfig: expected one YAML document with clusters, users and contexts")
    config: dict[str, Any] = parsed.trees[0].value
    context = _find_entry(config, "contexts", config.get("current-context"), "context")
    cluster = _find_entry(config, "clusters", context.get("cluster"), "cluster")
    user = _find_entry(config, "users", context.get("user"), "user")
    for field, reason in UNSUPPORTED_FIELDS.items():
        if cluster.get(field) or user.get(field):
            raise ConfigError(reason, path=field)
    for field in FILE_FIELDS if directory is None else ():
        if user.get(field):
            raise ConfigError("a kubeconfig of another cluster cannot name files: include their content", path=field)
    directory = directory or Path("/")
    server = cluster.get("server")
    if not isinstance(server, str) or not server.startswith("https://"):
        raise ConfigError("expected https://HOST:PORT", path="server")
    return KubeAccess(
        server.rstrip("/"),
        _data_or_path(cluster, "certificate-authority", directory) or None,
        _text_field(user, "token") or _path_field(user, "tokenFile", directory),
        _data_or_path(user, "client-certificate", directory),
        _data_or_path(user, "client-key", directory),
        str(context.get("cluster") or ""),
    )


def _find_entry(config: Mapping[str, Any], listed: str, name: object, within: str) -> dict[str, Any]:
    """The entry with this name in one of the file's lists."""
    for each in config.get(listed) or ():
        if isinstance(each, dict) and each.get("name") == name and isinstance(each.get(within), dict):
            found: dict[str, Any] = each[within]
            return found
    raise ConfigError(f"there is no {within} {name!r:.80}", path=listed)


def _data_or_path(fields: Mapping[str, Any], name: str, directory: Path) -> str | Path:
    """Text in base64 (``NAME-data``), or a file."""
    data = _text_field(fields, f"{name}-data")
    if not data:
        return _path_field(fields, name, directory)
    try:
        return base64.b64decode(data, validate=True).decode("ascii", "replace")
    except binascii.Error as error:
        raise ConfigError("is not base64", path=f"{name}-data") from error


def _path_field(fields: Mapping[str, Any], name: str, directory: Path) -> str | Path:
    text = _text_field(fields, name)
    return directory / text if text else ""


def _text_field(fields: Mapping[str, Any], name: str) -> str:
    value = fields.get(name, "")
    if not isinstance(value, str):
        raise ConfigError("expected text", path=name)
    return value


def api_server(access: KubeAccess, limits: Limits) -> Service:
    """The API server, with the current content of the files, because tokens and certificates are renewed.

    Raises:
        ConfigError: a file cannot be read.
    """
    try:
        token = bounded.read_setting(access.token).decode().strip() if isinstance(access.token, Path) else access.token
        credential = Credential(_load_pem(access.certificate), _load_pem(access.key)) if access.certificate else None
    except OSError as error:
        raise ConfigError(f"{error.filename} cannot be read: {error.strerror}") from error
    return Service(
        f"the API server at {access.server}",
        access.server,
        headers=(("authorization", f"Bearer {token}"),) if token else (),
        trust=Trust(access.authority, credential=credential),
        limits=limits,
    )


def _load_pem(source: str | Path) -> str:
    return read_pem(source) if isinstance(source, Path) else source
