"""Compiles AuthorizationPolicies with the action CUSTOM: the external authorizer of a workload, and its cluster. Pure.

A workload has one provider. If the provider cannot be used, the proxy rejects all requests that the policies match.

Source: Istio's ``pilot/pkg/security/authz/builder/extauthz.go``.
"""

from __future__ import annotations

from collections.abc import Iterable

import attrs

from meshd.config.compiler.policies.authz import compile_custom_policy, string_match
from meshd.config.compiler.providers import service_cluster
from meshd.config.compiler.view import ProxyView
from meshd.config.extensions.abc import ServiceCluster
from meshd.config.kinds import security as api
from meshd.config.kinds.mesh.providers import EnvoyExternalAuthorizationHttpProvider
from meshd.config.model.providers import Authorizer, authorizer_of, service_of, unusable_provider_reason
from meshd.config.model.resource import NamedResource
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.filters import ExternalAuthorization
from meshd.protocol.snapshot.matches import StringMatch

DEFAULT_TIMEOUT = 600.0
"""The default timeout of a provider (Istio)."""


@attrs.frozen
class CompiledAuthorizers:
    """The result for the CUSTOM policies of a workload."""

    http: ExternalAuthorization | None = None
    tcp: ExternalAuthorization | None = None
    """The filter for TCP connections; only gRPC authorizers support them."""
    clusters: tuple[Cluster, ...] = ()
    """The clusters that the workload needs in addition to those of its routes."""
    endpoints: tuple[EndpointGroup, ...] = ()
    secrets: tuple[str, ...] = ()
    """The secrets that the workload's other policies need."""


def compile_external_authorization(
    view: ProxyView,
    policies: Iterable[NamedResource[api.AuthorizationPolicy]],
    trust_domains: tuple[str, ...],
    *,
    unrouted: bool,
) -> CompiledAuthorizers:
    """The external authorization of one proxy.

    Args:
        view: Has the providers and their services.
        policies: All policies of the workload.
        trust_domains: As in ``compile_authorization``.
        unrouted: Whether the route of a request may be selected only after the authorization.
    """
    custom = sorted(
        (each for each in policies if each.resource.action is api.Action.CUSTOM),
        key=lambda each: (each.namespace, each.name),
    )
    if not custom:
        return CompiledAuthorizers()
    providers = frozenset(each.resource.provider.name if each.resource.provider else "" for each in custom)
    problem = unusable_provider_reason(view.mesh, providers, view.scope.namespace)
    http, tcp = (
        ExternalAuthorization(
            provider=",".join(sorted(providers)),
            policies=tuple(compile_custom_policy(each, trust_domains, tcp=is_tcp) for each in custom),
            problem=problem,
            unrouted=unrouted,
        )
        for is_tcp in (False, True)
    )
    if problem:
        # The requests that no rule matches still reach the application, which trusts these headers.
        named = (each.envoyExtAuthzHttp for each in view.mesh.config.extensionProviders if each.name in providers)
        trusted = tuple(name for each in named if each is not None for name in each.headersToUpstreamOnAllow)
        return CompiledAuthorizers(attrs.evolve(http, upstream_headers=_name_matches(trusted)), tcp)
    provider = next(each for each in view.mesh.config.extensionProviders if each.name in providers)
    authorizer = authorizer_of(provider)
    assert authorizer is not None
    return _with_cluster(view, authorizer, http, tcp)


def _with_cluster(
    view: ProxyView, authorizer: Authorizer, http: ExternalAuthorization, tcp: ExternalAuthorization
) -> CompiledAuthorizers:
    cluster = service_cluster(view, service_of(view.mesh, authorizer, view.scope.namespace), authorizer.port)
    http, tcp = (_with_provider_settings(each, authorizer, cluster) for each in (http, tcp))
    identity = view.scope.identity
    return CompiledAuthorizers(
        attrs.evolve(http, identity=identity) if http.grpc else http,
        attrs.evolve(tcp, identity=identity) if http.grpc else None,
        cluster.clusters,
        cluster.endpoints,
    )


def _with_provider_settings(
    authorization: ExternalAuthorization, authorizer: Authorizer, cluster: ServiceCluster
) -> ExternalAuthorization:
    """The filter with the settings of the provider."""
    body = authorizer.includeRequestBodyInCheck
    is_http = isinstance(authorizer, EnvoyExternalAuthorizationHttpProvider)
    authorization = attrs.evolve(
        authorization,
        cluster=cluster.cluster,
        host=cluster.host,
        own_ports=cluster.own_ports,
        grpc=not is_http,
        timeout=authorizer.timeout or DEFAULT_TIMEOUT,
        fail_open=authorizer.failOpen,
        error_status=int(authorizer.statusOnError or 403),
        reroute=authorizer.clearRouteCache,
        max_body_size=body.maxRequestBytes if body is not None else 0,
        partial_body=body is not None and body.allowPartialMessage,
        raw_body=body is not None and body.packAsBytes and not is_http,
    )
    if not isinstance(authorizer, EnvoyExternalAuthorizationHttpProvider):
        return authorization
    return attrs.evolve(
        authorization,
        path_prefix=authorizer.pathPrefix,
        request_headers=_name_matches(authorizer.includeRequestHeadersInCheck or authorizer.includeHeadersInCheck),
        added_headers=tuple(sorted(authorizer.includeAdditionalHeadersInCheck.items())),
        upstream_headers=_name_matches(authorizer.headersToUpstreamOnAllow),
        allowed_headers=_name_matches(authorizer.headersToDownstreamOnAllow),
        denied_headers=_name_matches(authorizer.headersToDownstreamOnDeny),
    )


def _name_matches(texts: tuple[str, ...]) -> tuple[StringMatch, ...]:
    return tuple(string_match(text.lower()) for text in texts)
