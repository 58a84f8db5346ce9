"""The kinds of `config.istio.io`: the policies and telemetry of Istio 1.4, which its Mixer enforced. Pure.

In older versions each adapter and template was a kind of its own (``denier``, ``listentry``). Later they became
``params`` of the kinds ``handler`` and ``instance``. meshd reads both.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Any, ClassVar, Final

import attrs

from meshd.config.kinds.fields import Duration, Int32, Int64, IntOrString, Map
from meshd.config.kinds.registry import MIXER, Kind


def _old_names(*names: str) -> Map[str, str]:
    """Fields with the names of the ``proto`` files, which Istio's samples use."""
    return Map({"".join(f"_{each.lower()}" if each.isupper() else each for each in name): name for name in names})


_RESOURCES: Map[str, str] = Map(
    dict.fromkeys(
        ("monitoredResourceType", "monitoredResourceDimensions"),
        "it is for adapters of cloud providers, which have monitored resources",
    )
)
_OLD_RESOURCES = _old_names("monitoredResourceType", "monitoredResourceDimensions")


@attrs.frozen
class Metric:
    """A value to report, and its dimensions; all are expressions."""

    IRRELEVANT: ClassVar[Map[str, str]] = _RESOURCES
    OLD_NAMES: ClassVar[Map[str, str]] = _OLD_RESOURCES

    value: IntOrString = ""
    dimensions: Map[str, IntOrString] = Map()
    monitoredResourceType: str = '"UNSPECIFIED"'
    monitoredResourceDimensions: Any = None


@attrs.frozen
class LogEntry:
    """A log entry; its values are expressions."""

    IRRELEVANT: ClassVar[Map[str, str]] = _RESOURCES
    OLD_NAMES: ClassVar[Map[str, str]] = _OLD_RESOURCES

    severity: str = ""
    timestamp: str = ""
    variables: Map[str, IntOrString] = Map()
    monitoredResourceType: str = '"UNSPECIFIED"'
    monitoredResourceDimensions: Any = None


class MetricKind(StrEnum):
    """How the values of a metric are combined."""

    UNSPECIFIED = "UNSPECIFIED"
    GAUGE = "GAUGE"
    COUNTER = "COUNTER"
    DISTRIBUTION = "DISTRIBUTION"


@attrs.frozen
class LinearBuckets:
    """Buckets of equal width."""

    OLD_NAMES: ClassVar[Map[str, str]] = _old_names("numFiniteBuckets")

    numFiniteBuckets: Int32 = 0
    width: float = 0.0
    offset: float = 0.0


@attrs.frozen
class ExponentialBuckets:
    """Buckets whose width grows by a constant factor."""

    OLD_NAMES: ClassVar[Map[str, str]] = _old_names("numFiniteBuckets", "growthFactor")

    numFiniteBuckets: Int32 = 0
    growthFactor: float = 0.0
    scale: float = 0.0


@attrs.frozen
class ExplicitBuckets:
    """Buckets with explicit upper bounds."""

    bounds: tuple[float, ...] = ()


@attrs.frozen
class Buckets:
    """Exactly one of the three fields."""

    OLD_NAMES: ClassVar[Map[str, str]] = _old_names("linearBuckets", "exponentialBuckets", "explicitBuckets")

    linearBuckets: LinearBuckets | None = None
    exponentialBuckets: ExponentialBuckets | None = None
    explicitBuckets: ExplicitBuckets | None = None


@attrs.frozen
class PrometheusMetric:
    """The metric that an instance becomes."""

    OLD_NAMES: ClassVar[Map[str, str]] = _old_names("instanceName", "labelNames")

    name: str = ""
    namespace: str = ""
    instanceName: str = ""
    description: str = ""
    kind: MetricKind = MetricKind.UNSPECIFIED
    buckets: Buckets | None = None
    labelNames: tuple[str, ...] = ()


@attrs.frozen
class Prometheus:
    """Metrics for Prometheus."""

    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        {"metricsExpirationPolicy": "a proxy keeps its counters, and it limits the number of series"}
    )
    OLD_NAMES: ClassVar[Map[str, str]] = _old_names("metricsExpirationPolicy")

    metrics: tuple[PrometheusMetric, ...] = ()
    metricsExpirationPolicy: Any = None


_ONE_LOG = "the proxy writes these lines to its access log (--access-log)"


@attrs.frozen
class Stdio:
    """Log lines of the proxy. Levels are names or numbers."""

    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        dict.fromkeys(
            ("logStream", "outputPath", "maxMegabytesBeforeRotation", "maxDaysBeforeRotation", "maxRotatedFiles"),
            _ONE_LOG,
        )
    )
    OLD_NAMES: ClassVar[Map[str, str]] = _old_names(
        "logStream",
        "severityLevels",
        "metricLevel",
        "outputAsJson",
        "outputLevel",
        "outputPath",
        "maxMegabytesBeforeRotation",
        "maxDaysBeforeRotation",
        "maxRotatedFiles",
    )

    severityLevels: Map[str, IntOrString] = Map()
    metricLevel: IntOrString = "INFO"
    outputAsJson: bool = True
    outputLevel: IntOrString = "INFO"
    logStream: Any = None
    outputPath: str = ""
    maxMegabytesBeforeRotation: Int32 = 0
    maxDaysBeforeRotation: Int32 = 0
    maxRotatedFiles: Int32 = 0


@attrs.frozen
class Fluentd:
    """Records for a Fluentd."""

    OLD_NAMES: ClassVar[Map[str, str]] = _old_names(
        "integerDuration", "instanceBufferSize", "maxBatchSizeBytes", "pushIntervalDuration", "pushTimeoutDuration"
    )

    address: str = "localhost:24224"
    integerDuration: bool = False
    instanceBufferSize: Int64 = 0
    maxBatchSizeBytes: Int64 = 0
    pushIntervalDuration: Duration = Duration(0.0)
    pushTimeoutDuration: Duration = Duration(0.0)


@attrs.frozen
class Template:
    """The data that an adapter accepts: a descriptor that ``mixgen`` has created."""

    descriptor: str = attrs.field(default="", repr=False)


@attrs.frozen
class AdapterInfo:
    """An adapter that is a separate program: its templates, and the descriptor of its settings."""

    BOOKKEEPING: ClassVar[frozenset[str]] = frozenset({"description", "name"})
    OLD_NAMES: ClassVar[Map[str, str]] = _old_names("sessionBased")

    templates: tuple[str, ...] = ()
    config: str = attrs.field(default="", repr=False)
    sessionBased: bool = False


@attrs.frozen
class AdapterTls:
    """TLS to an adapter, and a token for its authentication."""

    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset({"oauth", "tokenPath", "authHeader", "customHeader"})

    caCertificates: str = ""
    serverName: str = ""
    oauth: Any = None
    tokenPath: str = ""
    authHeader: Any = None
    customHeader: str = ""


@attrs.frozen
class AdapterMutual:
    """Mutual TLS to an adapter, with files on the machine of the proxy."""

    privateKey: str = ""
    clientCertificate: str = ""
    caCertificates: str = ""
    serverName: str = ""


@attrs.frozen
class AdapterAuthentication:
    """Exactly one of the two fields."""

    tls: AdapterTls | None = None
    mutual: AdapterMutual | None = None


@attrs.frozen
class Connection:
    """The address of an adapter: ``host:port``."""

    address: str = ""
    timeout: Duration = Duration(0.0)
    authentication: AdapterAuthentication | None = None


# ``config.istio.io``: the policies of Istio 1.4, which Mixer enforced.


class EntryType(StrEnum):
    """The type of the entries of a list."""

    STRINGS = "STRINGS"
    CASE_INSENSITIVE_STRINGS = "CASE_INSENSITIVE_STRINGS"
    IP_ADDRESSES = "IP_ADDRESSES"
    REGEX = "REGEX"


class RateLimitAlgorithm(StrEnum):
    """When used quota becomes available again."""

    FIXED_WINDOW = "FIXED_WINDOW"
    ROLLING_WINDOW = "ROLLING_WINDOW"


class Operation(StrEnum):
    """How a rule changes a header."""

    REPLACE = "REPLACE"
    REMOVE = "REMOVE"
    APPEND = "APPEND"


@attrs.frozen
class Status:
    """A gRPC status. If the document sets none, ``code`` is 9, FAILED_PRECONDITION."""

    code: int = 9
    message: str = ""


_CACHE_FIELDS: Map[str, str] = Map(
    dict.fromkeys(
        ("validDuration", "validUseCount", "cachingInterval", "cachingUseCount", "minDeduplicationDuration"),
        "proxies evaluate the rules for every request themselves, so they cache no results",
    )
)


@attrs.frozen
class Denier:
    """Denies every request that a rule sends to it."""

    IRRELEVANT: ClassVar[Map[str, str]] = _CACHE_FIELDS

    status: Status = Status()


@attrs.frozen
class ListChecker:
    """Checks whether a value is in a list; with ``blacklist``, whether it is not."""

    IRRELEVANT: ClassVar[Map[str, str]] = _CACHE_FIELDS

    overrides: tuple[str, ...] = ()
    entryType: EntryType = EntryType.STRINGS
    blacklist: bool = False
    providerUrl: str = ""
    refreshInterval: Duration = Duration(60.0)
    ttl: Duration = Duration(300.0)


@attrs.frozen
class QuotaOverride:
    """Another limit for instances with these dimensions."""

    dimensions: Map[str, str] = Map()
    maxAmount: Int64 = 0
    validDuration: Duration = Duration(0.0)


@attrs.frozen
class QuotaLimit:
    """The limit of an instance within a time; without a time, the limit never resets."""

    name: str
    maxAmount: Int64 = 0
    validDuration: Duration = Duration(0.0)
    overrides: tuple[QuotaOverride, ...] = ()


@attrs.frozen
class MemQuota:
    """A quota that is counted in memory."""

    IRRELEVANT: ClassVar[Map[str, str]] = _CACHE_FIELDS

    quotas: tuple[QuotaLimit, ...] = ()


@attrs.frozen
class RedisQuotaOverride:
    """Another limit for instances with these dimensions."""

    dimensions: Map[str, str] = Map()
    maxAmount: Int64 = 0


@attrs.frozen
class RedisQuotaLimit:
    """The limit of an instance within a time.

    ``bucketDuration`` is the resolution of a rolling window; a fixed window has none.
    """

    name: str = ""
    maxAmount: Int64 = 0
    validDuration: Duration = Duration(0.0)
    bucketDuration: Duration = Duration(0.0)
    rateLimitAlgorithm: RateLimitAlgorithm = RateLimitAlgorithm.FIXED_WINDOW
    overrides: tuple[RedisQuotaOverride, ...] = ()


@attrs.frozen
class RedisQuota:
    """A quota that is counted in Redis, for all proxies together."""

    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        {
            "connectionPoolSize": "a proxy needs only one connection to Redis, because requests do not block each other on it"
        }
    )

    quotas: tuple[RedisQuotaLimit, ...] = ()
    redisServerUrl: str = ""


@attrs.frozen
class CheckNothing:
    """An instance for a denier; it has no values."""


@attrs.frozen
class ListEntry:
    """The value to check against a list; an expression."""

    value: str = ""


@attrs.frozen
class QuotaInstance:
    """An instance for a quota: each combination of the dimensions has its own count. Expressions by name."""

    dimensions: Map[str, str] = Map()


@attrs.frozen
class Handler:
    """An adapter with its settings; ``adapter`` names an adapter that is a separate program."""

    compiledAdapter: str = ""
    params: Any = None
    adapter: str = ""
    connection: Connection = Connection()


@attrs.frozen
class Instance:
    """The data that an adapter gets."""

    REFUSED: ClassVar[tuple[str, ...]] = ("attributeBindings",)

    compiledTemplate: str = ""
    params: Any = None
    template: str = ""
    attributeBindings: Any = None


@attrs.frozen
class Action:
    """A handler, and the instances that it gets."""

    handler: str = ""
    instances: tuple[str, ...] = ()
    name: str = ""


@attrs.frozen
class HeaderOperation:
    """``values`` are expressions."""

    name: str
    values: tuple[str, ...] = ()
    operation: Operation = Operation.REPLACE


@attrs.frozen
class Rule:
    """The actions for requests for which the expression ``match`` is true; without ``match``, for all requests."""

    REFUSED: ClassVar[tuple[str, ...]] = ("sampling",)

    match: str = ""
    sampling: Any = None
    actions: tuple[Action, ...] = ()
    requestHeaderOperations: tuple[HeaderOperation, ...] = ()
    responseHeaderOperations: tuple[HeaderOperation, ...] = ()


@attrs.frozen
class Matching:
    """The condition on one attribute; exactly one of the three fields."""

    exact: str | None = None
    prefix: str | None = None
    regex: str | None = None


@attrs.frozen
class Clause:
    """A condition that holds if all attributes match."""

    clause: Map[str, Matching] = Map()


@attrs.frozen
class Charge:
    """The amount of a quota that a request uses."""

    quota: str
    charge: Int64 = 1


@attrs.frozen
class QuotaRule:
    """Quotas for requests that match one of the clauses; without clauses, for all requests."""

    match: tuple[Clause, ...] = ()
    quotas: tuple[Charge, ...] = ()


@attrs.frozen
class QuotaSpec:
    """How much quota requests use."""

    rules: tuple[QuotaRule, ...] = ()


@attrs.frozen
class QuotaSpecReference:
    """A reference to a QuotaSpec."""

    name: str
    namespace: str = ""


@attrs.frozen
class BoundService:
    """A service: by ``name`` and ``namespace``, or by its full host as ``service``, where ``*`` means all services."""

    name: str = ""
    namespace: str = ""
    domain: str = ""
    service: str = ""


@attrs.frozen
class QuotaSpecBinding:
    """The services whose requests use quotas."""

    quotaSpecs: tuple[QuotaSpecReference, ...] = ()
    services: tuple[BoundService, ...] = ()


MIXER_KINDS: Final[dict[str, type[Any]]] = {
    "rule": Rule,
    "handler": Handler,
    "denier": Denier,
    "listchecker": ListChecker,
    "memquota": MemQuota,
    "redisquota": RedisQuota,
    "instance": Instance,
    "checknothing": CheckNothing,
    "listentry": ListEntry,
    "quota": QuotaInstance,
    "QuotaSpec": QuotaSpec,
    "QuotaSpecBinding": QuotaSpecBinding,
    "prometheus": Prometheus,
    "stdio": Stdio,
    "fluentd": Fluentd,
    "metric": Metric,
    "logentry": LogEntry,
    "template": Template,
    "adapter": AdapterInfo,
}
"""The kinds of Istio 1.4 that have an effect."""
KINDS: Final = tuple(Kind(MIXER, ("v1alpha2",), name, resource) for name, resource in MIXER_KINDS.items())
