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
    """The template ``metric``: a value that proxies report for each request."""

    IRRELEVANT: ClassVar[Map[str, str]] = _RESOURCES
    OLD_NAMES: ClassVar[Map[str, str]] = _OLD_RESOURCES

    value: IntOrString = ""
    """An expression for the value, such as ``1`` or ``response.duration``."""
    dimensions: Map[str, IntOrString] = Map()
    """The metric's labels, each with an expression, as in ``code: response.code``."""
    monitoredResourceType: str = '"UNSPECIFIED"'
    monitoredResourceDimensions: Any = None


@attrs.frozen
class LogEntry:
    """The template ``logentry``: a log entry that proxies write for each request."""

    IRRELEVANT: ClassVar[Map[str, str]] = _RESOURCES
    OLD_NAMES: ClassVar[Map[str, str]] = _OLD_RESOURCES

    severity: str = ""
    """An expression for the severity, such as ``'"warning"'``."""
    timestamp: str = ""
    """An expression for the entry's time, such as ``request.time``."""
    variables: Map[str, IntOrString] = Map()
    """The entry's fields, each with an expression, as in ``status: response.code``."""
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
    """The number of buckets above ``offset``."""
    width: float = 0.0
    """The width of each bucket."""
    offset: float = 0.0
    """The lowest bound."""


@attrs.frozen
class ExponentialBuckets:
    """Buckets whose bounds grow by a constant factor."""

    OLD_NAMES: ClassVar[Map[str, str]] = _old_names("numFiniteBuckets", "growthFactor")

    numFiniteBuckets: Int32 = 0
    """The number of buckets above ``scale``."""
    growthFactor: float = 0.0
    """The factor from one bound to the next, which must be above 1."""
    scale: float = 0.0
    """The lowest bound."""


@attrs.frozen
class ExplicitBuckets:
    """Buckets whose bounds you list."""

    bounds: tuple[float, ...] = ()
    """The upper bounds in ascending order, such as ``[0.1, 0.5, 1]``."""


@attrs.frozen
class Buckets:
    """The buckets of a histogram, with at most 200 bounds. Set exactly one field."""

    OLD_NAMES: ClassVar[Map[str, str]] = _old_names("linearBuckets", "exponentialBuckets", "explicitBuckets")

    linearBuckets: LinearBuckets | None = None
    exponentialBuckets: ExponentialBuckets | None = None
    explicitBuckets: ExplicitBuckets | None = None


@attrs.frozen
class PrometheusMetric:
    """A Prometheus metric for the values of one instance."""

    OLD_NAMES: ClassVar[Map[str, str]] = _old_names("instanceName", "labelNames")

    name: str = ""
    """The metric's name after the prefix, such as ``orders_total``. The default is ``instanceName``, with ``_`` for
    each dot."""
    namespace: str = ""
    """The prefix of the metric's name. The default is ``istio``."""
    instanceName: str = ""
    """The full name of the ``metric`` instance, such as ``orders.instance.istio-system``."""
    description: str = ""
    """The metric's help text."""
    kind: MetricKind = MetricKind.UNSPECIFIED
    """You must choose one: ``COUNTER`` adds up the values, ``GAUGE`` keeps the last one, and ``DISTRIBUTION`` is a
    histogram."""
    buckets: Buckets | None = None
    """The buckets of a ``DISTRIBUTION``. The default bounds range from 0.005 to 10."""
    labelNames: tuple[str, ...] = ()
    """The instance's dimensions that become labels."""


@attrs.frozen
class Prometheus:
    """The adapter ``prometheus``: adds ``metric`` instances to the metrics of each proxy."""

    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        {"metricsExpirationPolicy": "a proxy keeps its counters, and it limits the number of series"}
    )
    OLD_NAMES: ClassVar[Map[str, str]] = _old_names("metricsExpirationPolicy")

    metrics: tuple[PrometheusMetric, ...] = ()
    """The metrics to create."""
    metricsExpirationPolicy: Any = None


_ONE_LOG = "the proxy writes these lines to its access log (--access-log)"


@attrs.frozen
class Stdio:
    """The adapter ``stdio``: writes ``logentry`` and ``metric`` instances to the proxy's access log."""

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
    """The level (``INFO``, ``WARNING`` or ``ERROR``) for each ``severity`` of log entries. Usual words such as ``warn``
    and ``error`` need no entry."""
    metricLevel: IntOrString = "INFO"
    """The level of the lines for ``metric`` instances."""
    outputAsJson: bool = True
    """Whether each line is a JSON object instead of text."""
    outputLevel: IntOrString = "INFO"
    """The lowest level to write: ``INFO``, ``WARNING`` or ``ERROR``, or their numbers 0 to 2."""
    logStream: Any = None
    outputPath: str = ""
    maxMegabytesBeforeRotation: Int32 = 0
    maxDaysBeforeRotation: Int32 = 0
    maxRotatedFiles: Int32 = 0


@attrs.frozen
class Fluentd:
    """The adapter ``fluentd``: sends ``logentry`` instances to a Fluentd server."""

    OLD_NAMES: ClassVar[Map[str, str]] = _old_names(
        "integerDuration", "instanceBufferSize", "maxBatchSizeBytes", "pushIntervalDuration", "pushTimeoutDuration"
    )

    address: str = "localhost:24224"
    """The server's host and port."""
    integerDuration: bool = False
    """Sends durations as whole milliseconds instead of text."""
    instanceBufferSize: Int64 = 0
    """The maximum number of entries that wait to be sent; further ones are dropped. 0 means 1024."""
    maxBatchSizeBytes: Int64 = 0
    """The maximum size of one batch in bytes. 0 means 8 MiB."""
    pushIntervalDuration: Duration = Duration(0.0)
    """The time between two batches. ``0s`` means one second."""
    pushTimeoutDuration: Duration = Duration(0.0)
    """The time after which a batch that the server has not accepted is dropped. ``0s`` means one minute."""


@attrs.frozen
class Template:
    """The kind ``template``: defines the data that an out-of-process adapter gets. Istio's ``mixgen`` generates it."""

    descriptor: str = attrs.field(default="", repr=False)
    """The template's message definitions in base64, as ``mixgen`` writes them."""


@attrs.frozen
class AdapterInfo:
    """The kind ``adapter``: declares an adapter that runs as a gRPC server. Istio's ``mixgen`` generates it."""

    BOOKKEEPING: ClassVar[frozenset[str]] = frozenset({"description", "name"})
    OLD_NAMES: ClassVar[Map[str, str]] = _old_names("sessionBased")

    templates: tuple[str, ...] = ()
    """The names of the ``template`` resources that the adapter accepts."""
    config: str = attrs.field(default="", repr=False)
    """The definition of the adapter's ``params`` in base64, as ``mixgen`` writes it."""
    sessionBased: bool = False
    """Keep this ``false`` (``mixgen adapter -s=false``). With ``true``, the adapter does not get its handler's
    ``params``."""


@attrs.frozen
class AdapterTls:
    """Connects to an adapter over TLS, without a client certificate."""

    UNSUPPORTED: ClassVar[frozenset[str]] = frozenset({"oauth", "tokenPath", "authHeader", "customHeader"})

    caCertificates: str = ""
    """The PEM file with the CAs that verify the adapter. The default is the system trust store."""
    serverName: str = ""
    """The server name (SNI) that proxies send and verify. The default is the host in ``address``."""
    oauth: Any = None
    tokenPath: str = ""
    authHeader: Any = None
    customHeader: str = ""


@attrs.frozen
class AdapterMutual:
    """Connects to an adapter over mutual TLS. ``{}`` uses the mesh's certificates.

    Files are paths on the proxy's machine.
    """

    privateKey: str = ""
    """The PEM file with the key of ``clientCertificate``."""
    clientCertificate: str = ""
    """The PEM file with the client certificate. The default is the proxy's mesh certificate."""
    caCertificates: str = ""
    """With ``clientCertificate``, the PEM file with the CAs that verify the adapter."""
    serverName: str = ""
    """The server name (SNI) that proxies send. The default is the host in ``address``."""


@attrs.frozen
class AdapterAuthentication:
    """TLS for the connection to an adapter. Set one of the two fields."""

    tls: AdapterTls | None = None
    mutual: AdapterMutual | None = None


@attrs.frozen
class Connection:
    """How proxies reach an out-of-process adapter."""

    address: str = ""
    """The adapter's host and port, such as ``keyval:9070``. A short name means a service of the handler's namespace."""
    timeout: Duration = Duration(0.0)
    """The time limit of a call, after which the request gets 503. ``0s`` means 5 s."""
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
    """The error with which a request is denied."""

    code: int = 9
    """The number of a gRPC status, which also selects the HTTP status. 7 (``PERMISSION_DENIED``) gives 403, and 9
    (``FAILED_PRECONDITION``) gives 412."""
    message: str = ""
    """The text for the response."""


_CACHE_FIELDS: Map[str, str] = Map(
    dict.fromkeys(
        ("validDuration", "validUseCount", "cachingInterval", "cachingUseCount", "minDeduplicationDuration"),
        "proxies evaluate the rules for every request themselves, so they cache no results",
    )
)


@attrs.frozen
class Denier:
    """The adapter ``denier``: denies each request that a rule sends to it."""

    IRRELEVANT: ClassVar[Map[str, str]] = _CACHE_FIELDS

    status: Status = Status()


@attrs.frozen
class ListChecker:
    """The adapter ``listchecker``: allows or denies a request by looking up a ``listentry`` instance in a list."""

    IRRELEVANT: ClassVar[Map[str, str]] = _CACHE_FIELDS

    overrides: tuple[str, ...] = ()
    """The list's fixed entries, in addition to those from ``providerUrl``."""
    entryType: EntryType = EntryType.STRINGS
    """How to compare a value with the entries. ``IP_ADDRESSES`` also accepts CIDR ranges."""
    blacklist: bool = False
    """With ``true``, the listed values are denied. Otherwise only they are allowed."""
    providerUrl: str = ""
    """A URL from which each proxy fetches further entries."""
    refreshInterval: Duration = Duration(60.0)
    """How often to fetch ``providerUrl``, at least ``1s``."""
    ttl: Duration = Duration(300.0)
    """How long a fetched list stays valid if later fetches fail. After that, the rule's requests get 503."""


@attrs.frozen
class QuotaOverride:
    """A different limit for requests with certain dimensions."""

    dimensions: Map[str, str] = Map()
    """The values that the instance's dimensions must have, as in ``{destination: ratings}``."""
    maxAmount: Int64 = 0
    """The amount that these requests may use within ``validDuration``."""
    validDuration: Duration = Duration(0.0)
    """The period of this limit, such as ``1s``. With ``0s``, it never resets."""


@attrs.frozen
class QuotaLimit:
    """The limit for one ``quota`` instance."""

    name: str
    """The instance's name, such as ``requestcount.instance.istio-system``."""
    maxAmount: Int64 = 0
    """The amount that each combination of dimensions may use within ``validDuration``. Further requests get 429."""
    validDuration: Duration = Duration(0.0)
    """The period of the limit, such as ``1s``. With ``0s``, it never resets."""
    overrides: tuple[QuotaOverride, ...] = ()
    """Different limits for certain dimensions. The first one that matches applies."""


@attrs.frozen
class MemQuota:
    """The adapter ``memquota``: limits requests, with a separate count in each sidecar and worker."""

    IRRELEVANT: ClassVar[Map[str, str]] = _CACHE_FIELDS

    quotas: tuple[QuotaLimit, ...] = ()
    """The limit for each ``quota`` instance."""


@attrs.frozen
class RedisQuotaOverride:
    """A different limit for requests with certain dimensions."""

    dimensions: Map[str, str] = Map()
    """The values that the instance's dimensions must have, as in ``{destination: ratings}``."""
    maxAmount: Int64 = 0
    """The amount that these requests may use within the quota's ``validDuration``."""


@attrs.frozen
class RedisQuotaLimit:
    """The limit for one ``quota`` instance."""

    name: str = ""
    """The instance's name, such as ``requestcount.instance.istio-system``."""
    maxAmount: Int64 = 0
    """The amount that each combination of dimensions may use within ``validDuration``. Further requests get 429."""
    validDuration: Duration = Duration(0.0)
    """The period of the limit, such as ``1m``, which you must set."""
    bucketDuration: Duration = Duration(0.0)
    """The step by which a ``ROLLING_WINDOW`` moves. It must be above ``0s``, and shorter than ``validDuration``."""
    rateLimitAlgorithm: RateLimitAlgorithm = RateLimitAlgorithm.FIXED_WINDOW
    """``FIXED_WINDOW`` resets the count ``validDuration`` after the first request. ``ROLLING_WINDOW`` frees the used
    amount step by step."""
    overrides: tuple[RedisQuotaOverride, ...] = ()
    """Different limits for certain dimensions. The first one that matches applies."""


@attrs.frozen
class RedisQuota:
    """The adapter ``redisquota``: limits requests, with one count in Redis for all sidecars."""

    IRRELEVANT: ClassVar[Map[str, str]] = Map(
        {
            "connectionPoolSize": "a proxy needs only one connection to Redis, because requests do not block each other on it"
        }
    )

    quotas: tuple[RedisQuotaLimit, ...] = ()
    """The limit for each ``quota`` instance."""
    redisServerUrl: str = ""
    """The Redis server, as ``HOST:PORT`` or ``redis://HOST:PORT/DATABASE``, or with ``rediss://`` for TLS."""


@attrs.frozen
class CheckNothing:
    """The template ``checknothing``: an instance without data, for a ``denier``."""


@attrs.frozen
class ListEntry:
    """The template ``listentry``: the value that a ``listchecker`` looks up."""

    value: str = ""
    """An expression for the value, such as ``source.labels["version"]``."""


@attrs.frozen
class QuotaInstance:
    """The template ``quota``: defines which requests share a count."""

    dimensions: Map[str, str] = Map()
    """Names with an expression each, as in ``user: request.headers["x-user"] | "none"``. Each combination of their
    values has its own count."""


@attrs.frozen
class Handler:
    """The kind ``handler``: an adapter with its settings.

    Each built-in adapter is also a kind of its own, whose ``spec`` has the fields of ``params``.
    """

    compiledAdapter: str = ""
    """A built-in adapter: ``denier``, ``listchecker``, ``memquota``, ``redisquota``, ``prometheus``, ``stdio`` or
    ``fluentd``."""
    params: Any = None
    """The adapter's settings."""
    adapter: str = ""
    """Instead of ``compiledAdapter``: the name of an ``adapter`` resource, for an out-of-process adapter."""
    connection: Connection = Connection()


@attrs.frozen
class Instance:
    """The kind ``instance``: the data about a request that an adapter gets.

    Each built-in template is also a kind of its own, whose ``spec`` has the fields of ``params``.
    """

    REFUSED: ClassVar[tuple[str, ...]] = ("attributeBindings",)

    compiledTemplate: str = ""
    """A built-in template: ``checknothing``, ``listentry``, ``quota``, ``metric`` or ``logentry``."""
    params: Any = None
    """The template's fields, with an expression for each value."""
    template: str = ""
    """Instead of ``compiledTemplate``: the name of a ``template`` resource, for an out-of-process adapter."""
    attributeBindings: Any = None


@attrs.frozen
class Action:
    """Sends instances to a handler."""

    handler: str = ""
    """The handler, as ``NAME`` or ``NAME.NAMESPACE``."""
    instances: tuple[str, ...] = ()
    """The instances that it gets, as ``NAME`` or ``NAME.NAMESPACE``."""
    name: str = ""
    """A name by which header operations read an out-of-process adapter's result, as ``NAME.output.FIELD``."""


@attrs.frozen
class HeaderOperation:
    """Changes one header."""

    name: str
    """The header's name."""
    values: tuple[str, ...] = ()
    """Expressions for the header's values, such as ``source.namespace`` or ``'"fixed text"'``."""
    operation: Operation = Operation.REPLACE
    """``REPLACE`` sets the header to ``values``, ``APPEND`` adds them to its existing values, and ``REMOVE`` deletes
    it."""


@attrs.frozen
class Rule:
    """The kind ``rule``: checks, limits or reports requests to the workloads of its namespace.

    A rule in the root namespace applies to the whole mesh.
    """

    REFUSED: ClassVar[tuple[str, ...]] = ("sampling",)

    match: str = ""
    """An expression that selects the requests, such as ``request.path.startsWith("/admin")``. Without it, the rule
    applies to all."""
    sampling: Any = None
    actions: tuple[Action, ...] = ()
    """The handlers to call for these requests, each with its instances."""
    requestHeaderOperations: tuple[HeaderOperation, ...] = ()
    """Changes the headers of the requests that the actions allow."""
    responseHeaderOperations: tuple[HeaderOperation, ...] = ()
    """Changes the headers of their responses."""


@attrs.frozen
class Matching:
    """A condition on one attribute. Set exactly one field."""

    exact: str | None = None
    """The attribute must have this value."""
    prefix: str | None = None
    """The attribute must start with this text."""
    regex: str | None = None
    """This RE2 expression must match a part of the attribute."""


@attrs.frozen
class Clause:
    """A condition on requests."""

    clause: Map[str, Matching] = Map()
    """Attributes that must all match, as in ``request.path: {prefix: /api}``."""


@attrs.frozen
class Charge:
    """The amount of one quota that a request uses."""

    quota: str
    """The name of the ``quota`` instance."""
    charge: Int64 = 1
    """The amount that each request uses."""


@attrs.frozen
class QuotaRule:
    """The quotas that certain requests use."""

    match: tuple[Clause, ...] = ()
    """The rule applies if any of these conditions matches. Without conditions, it applies to all requests."""
    quotas: tuple[Charge, ...] = ()
    """The quotas that these requests use, with their amounts."""


@attrs.frozen
class QuotaSpec:
    """Says how much of which quota a request uses. A QuotaSpecBinding applies it to services."""

    rules: tuple[QuotaRule, ...] = ()
    """The requests that use quotas, and their amounts."""


@attrs.frozen
class QuotaSpecReference:
    """A reference to a QuotaSpec."""

    name: str
    """The QuotaSpec's name."""
    namespace: str = ""
    """Its namespace. The default is that of the binding."""


@attrs.frozen
class BoundService:
    """A service whose requests use quotas. Set ``name`` or ``service``."""

    name: str = ""
    """The service's short name, such as ``ratings``."""
    namespace: str = ""
    """The namespace for ``name``. The default is that of the binding."""
    domain: str = ""
    """The service's DNS suffix. meshd does not need it, and finds the service by ``name`` and ``namespace``."""
    service: str = ""
    """The service's full host, such as ``ratings.shop.svc.cluster.local``, or ``*`` for all services."""


@attrs.frozen
class QuotaSpecBinding:
    """Applies QuotaSpecs to services. Requests to other services use no quota."""

    quotaSpecs: tuple[QuotaSpecReference, ...] = ()
    """The QuotaSpecs to apply."""
    services: tuple[BoundService, ...] = ()
    """The services whose incoming requests use the quotas."""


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
