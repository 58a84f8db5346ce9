"""EgressPolicy: which workloads may call an external host, and the keys that their proxies add. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from meshd.config.extensions.abc import Extension
from meshd.config.kinds.problems import Problem, error, with_paths
from meshd.config.validation import fields
from meshd.config.yaml.document import Document, Path
from meshd.protocol.messages.proxy import is_name

MAX_ACCOUNTS: Final = 1000
MAX_KEYS: Final = 8
"""With ``MAX_CREDENTIAL_SIZE``, these headers stay below the 64 KiB that most servers accept."""


@attrs.frozen
class ApiKey:
    """A request header with a key from a Secret. It replaces the application's own header of this name."""

    header: str
    """The name of the header."""
    secret: str
    """A Secret of this namespace, whose key ``credential`` has the value."""
    prefix: str = ""
    """The text before the value, such as ``"Bearer "``."""


@attrs.frozen
class EgressPolicy:
    """Limits who may call an external host, and adds an API key that the application never sees.

    It applies to the workloads of its namespace, and of those to which this namespace exports a ServiceEntry for the
    host. In the root namespace it applies to all workloads. With several policies for a host, one must name the caller.
    """

    host: str
    """One external host without a wildcard, such as ``api.example.com``."""
    serviceAccounts: tuple[str, ...] = ()
    """The service accounts that may call it, each as ``NAME`` or ``NAMESPACE/NAME``; without any, the policy allows no
    caller."""
    keys: tuple[ApiKey, ...] = ()
    """Headers for the requests to this host, which needs a ServiceEntry in this namespace. A proxy sends them only over
    TLS with a verified certificate, and otherwise refuses the request."""
    allowIntercepts: bool = False
    """Whether ``meshd intercept`` may call a host with ``keys``. This gives the keys to the developer's machine."""

    def accounts(self, namespace: str) -> tuple[str, ...]:
        """The callers as ``NAMESPACE/NAME``, for a policy in this namespace."""
        return tuple(full_account(name, namespace) for name in self.serviceAccounts)


def full_account(name: str, namespace: str) -> str:
    """An entry of ``serviceAccounts`` as ``NAMESPACE/NAME``."""
    return name if "/" in name else f"{namespace}/{name}"


def check_external_host(host: str, path: Path) -> Iterator[Problem]:
    """The one spelling of a DNS name outside the mesh."""
    if "*" in host:
        yield error(path, "a wildcard is not supported: name each host")
    elif problems := list(fields.check_fqdn(host, path)):
        yield from problems
    elif host != host.lower().removesuffix("."):
        yield error(path, f"write {host.lower().removesuffix('.')}")
    elif "." not in host or host.endswith(".svc.cluster.local"):
        yield error(path, f'"{host}" is not an external host; an AuthorizationPolicy protects a service of the mesh')


def check_key(key: ApiKey, path: Path) -> Iterator[Problem]:
    """One entry of ``keys``."""
    from meshd.policy.headers.filter import immutable_header_reason

    yield from fields.check_header_name(key.header, (*path, "header"), plain=True)
    if reason := immutable_header_reason(key.header, request=True):
        yield error((*path, "header"), f'"{key.header}" cannot carry a key: it {reason}')
    yield from fields.check_header_value(key.prefix, (*path, "prefix"))
    if not is_name(key.secret):
        yield error((*path, "secret"), "expected the name of a Secret in the namespace of this resource")


def _validate(document: Document) -> Iterator[Problem]:
    policy: EgressPolicy = document.resource
    yield from check_external_host(policy.host, ("spec", "host"))
    yield from fields.check_count(policy.serviceAccounts, MAX_ACCOUNTS, ("spec", "serviceAccounts"), "accounts")
    for path, account in with_paths(policy.serviceAccounts, "spec", "serviceAccounts"):
        if not all(map(is_name, account.split("/", 1))):
            yield error(path, f'"{account}" is not a service account: write NAME or NAMESPACE/NAME')
    yield from fields.check_count(policy.keys, MAX_KEYS, ("spec", "keys"), "keys")
    headers = set()
    for path, key in with_paths(policy.keys, "spec", "keys"):
        yield from check_key(key, path)
        if key.header.lower() in headers:
            yield error((*path, "header"), f'"{key.header}" appears twice')
        headers.add(key.header.lower())


EXTENSION: Final = Extension(EgressPolicy, _validate)
