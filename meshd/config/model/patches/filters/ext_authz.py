"""Translates Envoy's ``ext_authz`` into an external authorizer. Pure.

Source: ``envoy/extensions/filters/http/ext_authz/v3/ext_authz.proto``.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

import attrs

from meshd.config.model.patches.effects import DISABLED, AddedCluster, HttpTranslator, Site
from meshd.config.model.patches.filters.clusters import grpc_service, initial_metadata
from meshd.config.model.patches.filters.fields import (
    FILTERS,
    header_value,
    http_status,
    metadata_match,
    name_matches,
    require_all_requests,
)
from meshd.config.model.patches.values import Message
from meshd.errors import ConfigError
from meshd.protocol.snapshot.filters import ExternalAuthorization
from meshd.protocol.snapshot.rbac import RBAC_NAME

DEFAULT_TIMEOUT: Final = 0.2
"""Envoy's default."""
_PATH: Final = re.compile(r"(?:/[!-~]*)?")


@attrs.frozen
class _Settings:
    authorization: ExternalAuthorization
    cluster: str | AddedCluster


@attrs.frozen
class _Body:
    maximum: int = 0
    partial: bool = False
    raw: bool = False


@attrs.frozen
class _RouteSettings:
    context: tuple[tuple[str, str], ...]
    body: _Body | None


def _read(config: Message) -> _Settings:
    config.ignore("stat_prefix", "charge_cluster_response_stats")
    config.only("transport_api_version", "V3", "AUTO")
    # meshd always checks the changes that an authorizer requests.
    config.flag("validate_mutations")
    config.only_off("include_peer_certificate", "include_tls_session", "encode_raw_headers")
    require_all_requests(config, "filter_enabled")
    only_if = config.message("filter_enabled_metadata")
    authorization = ExternalAuthorization(
        "",
        (),
        fail_open=config.flag("failure_mode_allow"),
        mark_failures=config.flag("failure_mode_allow_header_add"),
        error_status=http_status(config, "status_on_error", 403),
        reroute=config.flag("clear_route_cache"),
        # A later filter may give such a request a route.
        unrouted=True,
        request_headers=name_matches(config, "allowed_headers"),
        hidden_headers=name_matches(config, "disallowed_headers"),
        metadata_namespaces=config.texts("metadata_context_namespaces"),
        only_if=metadata_match(only_if, of_rbac=True) if only_if.present else None,
    )
    authorization = _with_body(authorization, _body(config.message("with_request_body")))
    if config.has("http_service"):
        return _with_http_service(authorization, config.message("http_service"))
    message = config.message("grpc_service")
    service = grpc_service(message)
    authorization = attrs.evolve(
        authorization,
        grpc=True,
        host=service.authority,
        timeout=message.duration("timeout", DEFAULT_TIMEOUT),
        added_headers=initial_metadata(message),
    )
    return _Settings(authorization, service.cluster)


def _with_http_service(authorization: ExternalAuthorization, service: Message) -> _Settings:
    server = service.message("server_uri")
    # Envoy uses only the cluster, and neither the host nor the path of the URL.
    server.ignore("uri")
    cluster = server.required("cluster")
    path_prefix, path = (service.matching(name, _PATH, "a path") for name in ("path_prefix", "path_override"))
    request, response = service.message("authorization_request"), service.message("authorization_response")
    older_headers = name_matches(request, "allowed_headers")
    authorization = attrs.evolve(
        authorization,
        timeout=server.duration("timeout", DEFAULT_TIMEOUT),
        path_prefix=path_prefix,
        path=path,
        request_headers=authorization.request_headers or older_headers,
        added_headers=tuple(map(header_value, request.messages("headers_to_add"))),
        upstream_headers=name_matches(response, "allowed_upstream_headers"),
        appended_headers=name_matches(response, "allowed_upstream_headers_to_append"),
        denied_headers=name_matches(response, "allowed_client_headers"),
        allowed_headers=name_matches(response, "allowed_client_headers_on_success"),
        metadata_headers=name_matches(response, "dynamic_metadata_from_headers"),
    )
    return _Settings(authorization, cluster)


def _body(message: Message) -> _Body:
    maximum = message.integer("max_request_bytes")
    return _Body(maximum, message.flag("allow_partial_message"), message.flag("pack_as_bytes"))


def _with_body(authorization: ExternalAuthorization, body: _Body) -> ExternalAuthorization:
    return attrs.evolve(authorization, max_body_size=body.maximum, partial_body=body.partial, raw_body=body.raw)


def _read_route(config: Message) -> _RouteSettings | str:
    if config.flag("disabled"):
        return DISABLED
    settings = config.message("check_settings")
    values = Message(settings.raw("context_extensions"), (*settings.path, "context_extensions"))
    context = tuple((str(path[-1]), values.text(str(path[-1]))) for path in tuple(values.unread()))
    if settings.flag("disable_request_body_buffering"):
        return _RouteSettings(context, _Body())
    body = settings.message("with_request_body")
    return _RouteSettings(context, _body(body) if body.present else None)


def _build(settings: _Settings, site: Site) -> Iterator[ExternalAuthorization]:
    authorization = settings.authorization
    if authorization.only_if is not None and site.unsupported_filters:
        raise ConfigError(
            f"filter_enabled_metadata may depend on the filter {site.unsupported_filters[0]}, which meshd does not support"
        )
    if site.route is not None and site.route.body is not None:
        authorization = _with_body(authorization, site.route.body)
    cluster = site.cluster(settings.cluster)
    context = dict(pair for level in reversed(site.levels) for pair in level.context)
    yield attrs.evolve(
        authorization,
        provider=site.name,
        resource=site.resource,
        cluster=cluster.cluster,
        host=authorization.host or cluster.host,
        identity=site.identity if authorization.grpc else "",
        context=tuple(sorted(context.items())),
    )


def _metadata_of_rbac(settings: _Settings) -> Iterator[tuple[str, ...]]:
    if (only_if := settings.authorization.only_if) is not None and only_if.path[0] == RBAC_NAME:
        yield only_if.path


EXT_AUTHZ: Final = HttpTranslator(
    "envoy.filters.http.ext_authz",
    (f"{FILTERS}.ext_authz.v3.ExtAuthz",),
    _read,
    _build,
    "HTTP and gRPC services, lists of headers, request bodies, `filter_enabled_metadata`, `context_extensions`",
    (f"{FILTERS}.ext_authz.v3.ExtAuthzPerRoute",),
    _read_route,
    needs=_metadata_of_rbac,
)
