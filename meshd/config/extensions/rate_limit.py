"""RateLimit: how many requests a workload accepts. Pure.

Istio's users write an ``EnvoyFilter`` for this.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import StrEnum
from typing import Final

import attrs

from meshd.config.extensions.abc import CompiledFilters, Compiler, Extension
from meshd.config.kinds.conversion import suggestion
from meshd.config.kinds.fields import Duration, PolicyTargetReference, UInt32, WorkloadSelector
from meshd.config.kinds.problems import Problem, error, with_paths
from meshd.config.kinds.security import Condition, From, Rule, To
from meshd.config.model.resource import NamedResource
from meshd.config.validation import fields
from meshd.config.validation.security import check_dry_run_value, check_rule_conditions
from meshd.config.yaml.document import Document, Path
from meshd.errors import ConfigError
from meshd.grouping import first_positions
from meshd.policy.limits.attributes import ATTRIBUTES, PARAMETERIZED_ATTRIBUTES, PRINCIPAL, reader_of
from meshd.protocol.snapshot import filters


class Unit(StrEnum):
    """The unit of time for ``requests``."""

    SECOND = "second"
    MINUTE = "minute"
    HOUR = "hour"


@attrs.frozen
class Limit:
    """One rate. ``from``, ``to`` and ``when`` limit it to some requests."""

    requests: UInt32
    """The average number of requests in one ``per``."""
    per: Unit
    """The unit of time."""
    burst: UInt32 | None = None
    """The number of requests that may arrive at once. By default it equals ``requests``."""
    by: tuple[str, ...] = ()
    """Each combination of these attributes has its own limit: ``source.principal``, ``source.namespace``,
    ``source.ip``, ``remote.ip``, ``request.host``, ``request.method``, ``request.path``, ``request.headers[NAME]``,
    ``request.auth.principal`` or ``request.auth.claims[NAME]``. Without them, all requests share one, as do the
    addresses of an IPv6 /64 network."""
    from_: tuple[From, ...] = ()
    to: tuple[To, ...] = ()
    when: tuple[Condition, ...] = ()


@attrs.frozen
class Entry:
    """One key of a descriptor, with ``value`` or ``by``."""

    key: str
    """The name that the service's configuration uses."""
    value: str = ""
    """A fixed value."""
    by: str = ""
    """The attribute of the request that has the value, as in a limit's ``by``."""


@attrs.frozen
class Descriptor:
    """What the service learns about a request. ``from``, ``to`` and ``when`` limit it to some requests."""

    entries: tuple[Entry, ...]
    """If a request lacks one of these values, the proxy omits the descriptor."""
    from_: tuple[From, ...] = ()
    to: tuple[To, ...] = ()
    when: tuple[Condition, ...] = ()


@attrs.frozen
class RateLimitService:
    """A service in the mesh that counts for all proxies, with Envoy's ``envoy.service.ratelimit.v3`` over gRPC."""

    host: str
    """The service's host."""
    port: UInt32
    """Its gRPC port."""
    domain: str
    """The domain in the service's configuration."""
    descriptors: tuple[Descriptor, ...] = ()
    """The proxy calls the service for each request that has one of them."""
    timeout: Duration = Duration(0.02)
    """How long the proxy waits for the service."""
    failureModeDeny: bool = False
    """Whether a request gets 500 if the service fails. Otherwise it is forwarded."""


@attrs.frozen
class RateLimit:
    """Rejects requests with 429 if a workload gets too many.

    With the annotation ``istio.io/dry-run: "true"``, proxies count requests but reject none.
    """

    selector: WorkloadSelector | None = None
    targetRefs: tuple[PolicyTargetReference, ...] = ()
    limits: tuple[Limit, ...] = ()
    """A request must be within every limit that applies to it."""
    service: RateLimitService | None = None
    rateLimitHeaders: bool = False
    """Whether responses have ``x-ratelimit-limit``, ``x-ratelimit-remaining`` and ``x-ratelimit-reset``."""
    shared: bool = False
    """Whether all proxies count the ``limits`` together. Otherwise each counts for itself."""
    redis: str = ""
    """With ``shared``: a Redis server that counts instead of the control plane, as ``HOST:PORT``."""


# Validation.

MAX_LIMITS = 64
"""The maximum number of limits, because the proxy checks every request against all of them."""
MAX_ATTRIBUTES = 8
MAX_TIMEOUT = 10.0
"""Seconds."""


def _validate(document: Document) -> Iterator[Problem]:
    policy: RateLimit = document.resource
    path: Path = ("spec",)
    if not policy.limits and policy.service is None:
        yield error(path, "there are no limits: write limits: [{requests: 100, per: minute}]", at_value=False)
    yield from fields.check_count(policy.limits, MAX_LIMITS, (*path, "limits"), "limits")
    for limit_path, limit in with_paths(policy.limits, *path, "limits"):
        yield from _check_limit(limit, limit_path)
        yield from check_rule_conditions(document, Rule(limit.from_, limit.to, limit.when), limit_path)
    yield from validate_redis(policy.redis, (*path, "redis"))
    if policy.redis and not policy.shared:
        yield error((*path, "redis"), "Redis is only for shared limits: set shared: true, or remove it")
    if policy.service is not None:
        yield from _check_service(document, policy.service, (*path, "service"))
    yield from check_dry_run_value(document)


def _check_limit(limit: Limit, path: Path) -> Iterator[Problem]:
    if not limit.requests:
        reason = "a limit must allow at least 1 request; use an AuthorizationPolicy to reject all requests"
        yield error((*path, "requests"), reason)
    if limit.burst == 0:
        yield error(
            (*path, "burst"),
            "burst must be at least 1, which allows one request at a time; with 0, no request is allowed",
        )
    yield from validate_attributes(limit.by, (*path, "by"))


def validate_attributes(attributes: tuple[str, ...], path: Path) -> Iterator[Problem]:
    """The attributes by which requests are counted."""
    yield from fields.check_count(attributes, MAX_ATTRIBUTES, path, "attributes")
    first = first_positions(attributes)
    for index, attribute in enumerate(attributes):
        yield from _check_attribute(attribute, (*path, index))
        if first[attribute] < index:
            yield error((*path, index), f'"{attribute}" appears twice')


def _check_service(document: Document, service: RateLimitService, path: Path) -> Iterator[Problem]:
    yield from fields.check_fqdn(service.host, (*path, "host"))
    yield from fields.check_port(service.port, (*path, "port"))
    yield from fields.check_duration(service.timeout, (*path, "timeout"))
    if service.timeout > MAX_TIMEOUT:
        yield error((*path, "timeout"), f"the maximum is {MAX_TIMEOUT:g} s, because every request may wait that long")
    if not service.domain:
        yield error(
            (*path, "domain"), "the domain is empty: write the domain from the configuration of the rate limit service"
        )
    if not service.descriptors:
        example = "descriptors: [{entries: [{key: remote_address, by: remote.ip}]}]"
        yield error(path, f"without descriptors the proxy does not call the service: write {example}", at_value=False)
    yield from fields.check_count(service.descriptors, MAX_LIMITS, (*path, "descriptors"), "descriptors")
    for item_path, each in with_paths(service.descriptors, *path, "descriptors"):
        yield from check_rule_conditions(document, Rule(each.from_, each.to, each.when), item_path)
        if not 0 < len(each.entries) <= MAX_ATTRIBUTES:
            yield error(
                (*item_path, "entries"), f"a descriptor must have 1 to {MAX_ATTRIBUTES} entries", at_value=False
            )
        yield from fields.check_each(_check_entry, each.entries, (*item_path, "entries"))


def _check_entry(entry: Entry, path: Path) -> Iterator[Problem]:
    if not entry.key:
        yield error((*path, "key"), "the key is empty")
    if bool(entry.value) == bool(entry.by):
        yield error(path, "an entry needs either a value or an attribute (by)", at_value=False)
    if entry.by:
        yield from _check_attribute(entry.by, (*path, "by"))


def validate_redis(url: str, path: Path) -> Iterator[Problem]:
    """The URL of a Redis server, if there is one."""
    from meshd.policy.checks import check_redis

    return fields.check_with(check_redis, url, path)


def _check_attribute(attribute: str, path: Path) -> Iterator[Problem]:
    try:
        reader_of(attribute)
    except ConfigError:
        yield error(path, f'"{attribute}" is not a supported attribute{_attribute_hint(attribute)}')


def _attribute_hint(attribute: str) -> str:
    for word, form in zip(("header", "claim"), PARAMETERIZED_ATTRIBUTES, strict=True):
        if word in attribute:
            return f"; a {word} is written {form}"
    return suggestion(
        attribute, ATTRIBUTES, f"; known: {', '.join((*ATTRIBUTES, PRINCIPAL, *PARAMETERIZED_ATTRIBUTES))}"
    )


# Compilation.

SECONDS: Final = {Unit.SECOND: 1.0, Unit.MINUTE: 60.0, Unit.HOUR: 3600.0}


def _compile(policies: Sequence[NamedResource[RateLimit]], compiler: Compiler) -> CompiledFilters:
    """First the limits that the proxy counts itself, then the services."""
    limits = tuple(
        _compile_limit(policy, index, limit, compiler)
        for policy in policies
        for index, limit in enumerate(policy.resource.limits)
    )
    parts = [CompiledFilters(http=(filters.RateLimits(limits),) if limits else ())]
    for policy in policies:
        if policy.resource.service is not None:
            parts.append(_compile_service(policy, policy.resource.service, compiler))
    return CompiledFilters.joined(parts)


def _compile_limit(policy: NamedResource[RateLimit], index: int, limit: Limit, compiler: Compiler) -> filters.RateLimit:
    return filters.RateLimit(
        resource=str(policy),
        rule=index,
        requests=limit.requests,
        seconds=SECONDS[limit.per],
        burst=limit.requests if limit.burst is None else limit.burst,
        by=limit.by,
        only=compiler.rule(policy, Rule(limit.from_, limit.to, limit.when)),
        dry_run=policy.dry_run,
        adds_headers=policy.resource.rateLimitHeaders and not policy.dry_run,
        shared=policy.resource.shared,
        redis=policy.resource.redis,
    )


def _compile_service(
    policy: NamedResource[RateLimit], service: RateLimitService, compiler: Compiler
) -> CompiledFilters:
    compiled = filters.RateLimitService(
        resource=str(policy),
        domain=service.domain,
        descriptors=tuple(
            filters.RateLimitDescriptor(
                tuple(filters.DescriptorEntry(entry.key, entry.value, entry.by) for entry in each.entries),
                compiler.rule(policy, Rule(each.from_, each.to, each.when)),
            )
            for each in service.descriptors
        ),
        timeout=service.timeout,
        failure_deny=service.failureModeDeny,
        dry_run=policy.dry_run,
        adds_headers=policy.resource.rateLimitHeaders and not policy.dry_run,
    )
    try:
        target = compiler.service(service.host, service.port, policy.namespace)
    except ConfigError as caught:
        return CompiledFilters(http=(attrs.evolve(compiled, problem=caught.message),))
    compiled = attrs.evolve(compiled, host=target.host, cluster=target.cluster, own_ports=target.own_ports)
    return CompiledFilters(http=(compiled,), clusters=target.clusters, endpoints=target.endpoints)


EXTENSION: Final = Extension(RateLimit, _validate, _compile)
