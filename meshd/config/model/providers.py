"""The extension providers of MeshConfig: external authorizers, and the formats of access logs. Pure.

Source: Istio's ``pkg/config/validation/agent/extensionprovider.go`` and
``pilot/pkg/security/authz/builder/extauthz.go``.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Final

from meshd.config.kinds.fields import thaw
from meshd.config.kinds.mesh.providers import (
    EnvoyExternalAuthorizationGrpcProvider,
    EnvoyExternalAuthorizationHttpProvider,
    ExtensionProvider,
    LogFormat,
)
from meshd.config.model.discovery.services import Service
from meshd.config.model.hosts import is_visible, resolve
from meshd.config.model.mesh import Mesh
from meshd.errors import ConfigError
from meshd.policy.headers.edits import check_operations
from meshd.protocol.snapshot.matches import HeaderOperations
from meshd.protocol.snapshot.root import AccessLog

Authorizer = EnvoyExternalAuthorizationHttpProvider | EnvoyExternalAuthorizationGrpcProvider

ON_ERROR_STATUSES: Final = frozenset(
    {
        *(100, *range(200, 209), 226, *range(300, 306), 307, 308),
        *(*range(400, 418), *range(421, 425), 426, 428, 429, 431),
        *(*range(500, 509), 510, 511),
    }
)
"""The statuses with which Envoy can respond if the authorizer does not answer."""
HEADER_LISTS: Final = (
    *("includeRequestHeadersInCheck", "includeHeadersInCheck", "headersToUpstreamOnAllow"),
    *("headersToDownstreamOnDeny", "headersToDownstreamOnAllow"),
)


def authorizer_of(provider: ExtensionProvider) -> Authorizer | None:
    """The authorizer of a provider; None if the provider is something else."""
    return provider.envoyExtAuthzHttp or provider.envoyExtAuthzGrpc


def authorizer_errors(authorizer: Authorizer) -> Iterator[tuple[str, str]]:
    """Fields that make an authorizer unusable, each with the reason."""
    status = authorizer.statusOnError
    if status and not (status.isascii() and status.isdigit() and int(status) in ON_ERROR_STATUSES):
        yield "statusOnError", f'"{status}" is not a valid HTTP status for a response'
    body = authorizer.includeRequestBodyInCheck
    if body is not None and not body.maxRequestBytes:
        yield "includeRequestBodyInCheck", "maxRequestBytes is required, and must not be 0"
    if isinstance(authorizer, EnvoyExternalAuthorizationGrpcProvider):
        return
    prefix = authorizer.pathPrefix
    if prefix and (not prefix.startswith("/") or any(not "!" <= letter <= "~" or letter in "?#" for letter in prefix)):
        yield "pathPrefix", f'"{prefix}" is not a path: it must begin with "/"'
    for name in HEADER_LISTS:
        if "*" in getattr(authorizer, name):
            yield name, '"*" alone matches nothing here: write a name, or the beginning or end of one, such as "x-*"'
    try:
        check_operations(HeaderOperations(set=tuple(authorizer.includeAdditionalHeadersInCheck.items())), request=True)
    except ConfigError as error:
        yield "includeAdditionalHeadersInCheck", error.message


def service_of(mesh: Mesh, authorizer: Authorizer, viewer: str) -> Service:
    """The service of an authorizer: ``[namespace/]host``. ``viewer`` is the namespace of the workload.

    Raises:
        ConfigError: There is no such service, or there are several.
    """
    namespace, slash, host = authorizer.service.rpartition("/")
    services = [each for each in mesh.by_host.get(host, ()) if not slash or each.namespace == namespace]
    # No other namespace can replace a Service, or make a host ambiguous for workloads that do not see its definition.
    visible = [each for each in services if is_visible(each.export_to, each.namespace, viewer)]
    services = [each for each in services if each.registry] or visible or services
    if len({each.namespace for each in services}) == 1:
        return services[0]
    if not services:
        where = f" in namespace {namespace}" if slash else ""
        raise ConfigError(f"there is no service {host}{where}")
    namespaces = ", ".join(sorted(each.namespace for each in services))
    raise ConfigError(f"there are services {host} in several namespaces ({namespaces}): write NAMESPACE/{host}")


def unusable_provider_reason(mesh: Mesh, names: frozenset[str], viewer: str) -> str:
    """The reason why the policies of one workload cannot use these providers; "" if they can."""
    if len(names) > 1:
        return f"all policies of a workload must name the same provider, but they name {', '.join(sorted(names))}"
    (name,) = names
    named = [each for each in mesh.config.extensionProviders if each.name == name]
    if not named:
        known = sorted(each.name for each in mesh.config.extensionProviders if authorizer_of(each) is not None)
        return f"MeshConfig has no extensionProvider {name!r}; it has {', '.join(known) or 'no authorizer'}"
    if len(named) > 1:
        return f"MeshConfig has the extensionProvider {name!r} more than once"
    authorizer = authorizer_of(named[0])
    if authorizer is None:
        return f"the extensionProvider {name!r} is not an authorizer (envoyExtAuthzHttp or envoyExtAuthzGrpc)"
    for field, reason in authorizer_errors(authorizer):
        return f"{field} of the extensionProvider {name!r}: {reason}"
    try:
        service_of(mesh, authorizer, viewer)
    except ConfigError as error:
        return f"the service of the extensionProvider {name!r}: {error.message}"
    return ""


def find_service(mesh: Mesh, name: str, port: int, namespace: str) -> Service:
    """The service that a policy names. If several namespaces have it, that of the policy's own namespace counts.

    Raises:
        ConfigError: There is no such service, or it does not have this port.
    """
    host = resolve(name, namespace)
    service = mesh.named_service(host, namespace)
    if service is None:
        raise ConfigError(f"there is no service {host}")
    if service.port(port) is None:
        ports = ", ".join(str(each.number) for each in service.ports)
        raise ConfigError(f"the service {host} has no port {port}; it has {ports or 'none'}")
    return service


PEER_FILTER_STATES: Final = ("upstream_peer", "downstream_peer")
"""The filter states that access log services can get; by default all of them."""


def log_format_of(form: LogFormat | None) -> AccessLog:
    """The ``logFormat`` of a provider; Istio's default format if it has none."""
    if form is None or form.labels is None:
        return AccessLog(layout=(form.text if form is not None else "") or "")
    return AccessLog(encoding="JSON", layout=json.dumps(thaw(form.labels)) if form.labels else "")


def attributes_of(form: LogFormat | None) -> tuple[tuple[str, str], ...]:
    """The ``labels`` of an OTLP provider, sorted by name: formats, and other values as JSON."""
    if form is None or form.labels is None:
        return ()
    return tuple(
        (name, value if isinstance(value, str) else json.dumps(thaw(value)).replace("%", "%%"))
        for name, value in sorted(form.labels.items())
    )
