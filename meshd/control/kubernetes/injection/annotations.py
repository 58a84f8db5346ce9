"""Reads the annotations of a pod that configure its proxy, and names those that have no effect. Pure.

Source: Istio's ``injection-template.yaml`` for the meaning, and ``pkg/kube/inject/validate.go`` for the valid values.
"""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.config.kinds.mesh.proxy_config import LOCAL_CLIENTS
from meshd.config.yaml.parser import Limits, read_value
from meshd.control.kubernetes.injection.selection import AGENT_PORT, HEALTH_PORT, STATS_PORT
from meshd.durations import parse_duration
from meshd.errors import ConfigError
from meshd.protocol.messages.proxy import CLIENT_CERT_DETAILS, MAX_WORKERS, GatewayTopology
from meshd.protocol.messages.scraping import SCRAPING_VARIABLES, scraping_settings
from meshd.units import KIB

Annotations = Mapping[str, str]

CONFIG: Final = "proxy.istio.io/config"
"""A ProxyConfig in YAML, which overrides that of the mesh."""
TEMPLATES: Final = "inject.istio.io/templates"
INTERCEPTION: Final = "sidecar.istio.io/interceptionMode"
INTERCEPTION_MODES: Final = ("REDIRECT", "TPROXY", "NONE")
LOG_LEVEL: Final = "sidecar.istio.io/logLevel"
IMAGE: Final = "sidecar.istio.io/proxyImage"
ENVOY: Final = "meshd.dev/envoy"
"""``true`` or an image of Envoy, which then handles the traffic of the pod's proxy."""
ENVOY_IMAGE: Final = "docker.io/envoyproxy/envoy:v1.40.0"
DNS_CAPTURE: Final = "ISTIO_META_DNS_CAPTURE"
LOG_LEVELS: Final = {
    **dict.fromkeys(("trace", "debug"), "debug"),
    "info": "info",
    **dict.fromkeys(("warn", "warning"), "warning"),
    **dict.fromkeys(("error", "critical", "off"), "error"),
}
"""Envoy's log levels, and the nearest ones of meshd."""
USED_FIELDS: Final = frozenset(
    {"concurrency", "holdApplicationUntilProxyStarts", "interceptionMode", "proxyMetadata", "terminationDrainDuration"}
)
"""The fields of ``CONFIG`` that have an effect on every injected proxy."""
TOPOLOGY: Final = "gatewayTopology"
TOPOLOGY_FIELDS: Final = ("numTrustedProxies", "forwardClientCertDetails", "proxyProtocol")
USED_VARIABLES: Final = frozenset(
    {DNS_CAPTURE, LOCAL_CLIENTS, *SCRAPING_VARIABLES, "SSL_CERT_DIR", "SSL_CERT_FILE", "TMPDIR"}
    | {"HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"}
)
"""The entries of ``proxyMetadata`` that have an effect, besides the variables of flags."""
DRAIN_VARIABLES: Final = frozenset({"EXIT_ON_ZERO_ACTIVE_CONNECTIONS", "MINIMUM_DRAIN_DURATION"})
"""Istio's other way to keep a proxy running while its application stops."""
SCRAPE_TARGETS: Final = "prometheus.istio.io/scrape-targets"
WITHOUT_EFFECT: Final = frozenset(
    {
        "readiness.status.sidecar.istio.io/applicationPorts",
        "sidecar.istio.io/agentLogLevel",
        "sidecar.istio.io/bootstrapOverride",
        "sidecar.istio.io/componentLogLevel",
        "sidecar.istio.io/discoveryAddress",
        "sidecar.istio.io/extraStatTags",
        "sidecar.istio.io/proxyImageType",
        "status.sidecar.istio.io/port",
    }
)
MAX_CONFIG_SIZE: Final = 16 * KIB
"""Of ``CONFIG``, if it may have aliases. Each of them can repeat a long text."""
MAX_CONFIG_VALUES: Final = 500
"""In a short ``CONFIG``, including the content of aliases, which can grow exponentially."""
_STATISTICS: Final = "sidecar.istio.io/stats"
"""The prefix of the annotations for Envoy's own statistics."""
_INTERFACE: Final = re.compile(r"[a-zA-Z][a-zA-Z0-9_.\-]{0,14}")
_ISTIO_IMAGE: Final = re.compile(r"(^|/)proxyv2([:@]|$)")


def annotation_error(name: str, problem: str) -> ConfigError:
    """Return the error for an annotation."""
    return ConfigError(problem, path=f"metadata.annotations[{name}]")


def parse_bool(value: object, *, default: bool) -> bool:
    """Read a boolean in any of Go's spellings."""
    text = str(value).lower()
    return text in {"1", "t", "true"} or (default and text not in {"0", "f", "false"})


def is_gateway(annotations: Annotations) -> bool:
    """Whether the pod asks for a gateway, and not for a sidecar."""
    return "gateway" in _templates(annotations)


def _templates(annotations: Annotations) -> list[str]:
    return _split_list(annotations.get(TEMPLATES, ""))


def is_istio_image(image: str) -> bool:
    """Whether an image is Istio's proxy, which cannot run meshd."""
    return _ISTIO_IMAGE.search(image) is not None


def proxy_image(annotations: Annotations, default: str) -> str:
    """Return the image of the proxy."""
    image = annotations.get(IMAGE, "").strip()
    # Istio uses the annotation only if it names a registry or a repository.
    return image if ("/" in image or ":" in image) and not is_istio_image(image) else default


def envoy_image(annotations: Annotations, default: str) -> str:
    """Return the image from which the proxy gets its Envoy; "" if it runs without one.

    Raises:
        ConfigError: the value is invalid.
    """
    value = annotations.get(ENVOY, "false").strip()
    if value in {"true", "false"}:
        return default if value == "true" else ""
    if not re.fullmatch(r"[^\s/:]+[/:]\S+", value):
        raise annotation_error(ENVOY, f"{value!r} is not valid: use true, false or an image, such as {ENVOY_IMAGE}")
    return value


def log_level(annotations: Annotations) -> str:
    """Return the value of ``--log-level``. Levels for Envoy's components can follow the first level."""
    return LOG_LEVELS.get(annotations.get(LOG_LEVEL, "").partition(",")[0].strip().lower(), "info")


@attrs.frozen
class ProxySettings:
    """The settings of ``CONFIG`` that have an effect."""

    metadata: Mapping[str, str]
    """``proxyMetadata`` of the mesh and of the pod."""
    mode: str
    """The interception mode."""
    drain_duration: float | None
    workers: str
    """The value of ``--workers``; "" for the default."""
    holds_application: bool
    topology: GatewayTopology | None

    @property
    def captures_dns(self) -> bool:
        """Whether the sidecar answers the DNS queries of the pod."""
        return parse_bool(self.metadata.get(DNS_CAPTURE), default=False)


def proxy_settings(
    annotations: Annotations, mesh_metadata: Mapping[str, str], *, holds: bool = False, mode: str = "REDIRECT"
) -> ProxySettings:
    """Read the settings of a pod's proxy. ``holds`` and ``mode`` are the defaults of the mesh.

    Raises:
        ConfigError: a value is invalid.
    """
    config = _proxy_config(annotations)
    mode = annotations.get(INTERCEPTION) or config.get("interceptionMode") or mode
    if mode not in INTERCEPTION_MODES:
        raise annotation_error(INTERCEPTION, f"{mode!r} is not an interception mode: use REDIRECT, TPROXY or NONE")
    try:
        duration = config.get("terminationDrainDuration")
        drain_duration = None if duration is None else max(0.0, parse_duration(str(duration)))
        concurrency = config.get("concurrency")
        workers = "" if concurrency is None else str(min(max(0, int(concurrency)), MAX_WORKERS) or "auto")
    except (TypeError, ValueError, OverflowError) as error:
        raise annotation_error(CONFIG, f"terminationDrainDuration or concurrency is invalid: {error}") from error
    holds_application = parse_bool(config.get("holdApplicationUntilProxyStarts"), default=holds)
    metadata = _proxy_metadata(config)
    try:
        scraping_settings(metadata)
    except ConfigError as error:
        raise annotation_error(CONFIG, error.message) from error
    return ProxySettings(
        {**mesh_metadata, **metadata}, mode, drain_duration, workers, holds_application, _topology(config)
    )


def _topology_fields(config: Mapping[str, Any]) -> dict[str, Any]:
    fields = config.get(TOPOLOGY) or {}
    if not isinstance(fields, dict):
        raise annotation_error(CONFIG, f"{TOPOLOGY} needs fields, as in `numTrustedProxies: 1`")
    return _with_camel_case(fields)


def _topology(config: Mapping[str, Any]) -> GatewayTopology | None:
    fields = _topology_fields(config)
    count, details, header = map(fields.get, TOPOLOGY_FIELDS)
    if count is not None and not re.fullmatch(r"[0-9]{1,9}", str(count)):
        raise annotation_error(CONFIG, "numTrustedProxies needs a whole number from 0")
    if details is not None and details not in CLIENT_CERT_DETAILS:
        raise annotation_error(CONFIG, f"forwardClientCertDetails needs one of {', '.join(CLIENT_CERT_DETAILS)}")
    if header not in (None, {}):
        raise annotation_error(CONFIG, "proxyProtocol needs {} to require the header, or null to turn it off")
    has_header = header is not None if "proxyProtocol" in fields else None
    topology = GatewayTopology(None if count is None else int(count), details or "", has_header)
    return None if topology == GatewayTopology() else topology


def topology_config(annotations: Annotations) -> str:
    """Return the value of ``--proxy-config`` for valid annotations. Injection itself applies the other fields."""
    fields = _topology_fields(_proxy_config(annotations))
    return json.dumps({TOPOLOGY: {name: fields[name] for name in TOPOLOGY_FIELDS if name in fields}})


def _proxy_config(annotations: Annotations) -> dict[str, Any]:
    text = annotations.get(CONFIG, "")
    limits = Limits()
    if "&" in text and "*" in text:
        limits = Limits(max_nodes=MAX_CONFIG_VALUES, max_bytes=MAX_CONFIG_SIZE)
    try:
        config = read_value(text, limits) or {}
    except ConfigError as error:
        raise annotation_error(CONFIG, f"the value is not YAML: {error}") from error
    if not isinstance(config, dict):
        raise annotation_error(CONFIG, "expected the fields of a ProxyConfig, as in `terminationDrainDuration: 30s`")
    return _with_camel_case(config)


def _with_camel_case(config: Mapping[Any, Any]) -> dict[str, Any]:
    """Protocol buffers also accept field names with underscores."""
    return {re.sub(r"_(.)", lambda match: match[1].upper(), str(name)): value for name, value in config.items()}


def _proxy_metadata(config: Mapping[str, Any]) -> dict[str, str]:
    metadata = config.get("proxyMetadata") or {}
    if not isinstance(metadata, dict) or any(isinstance(value, dict | list) for value in metadata.values()):
        raise annotation_error(CONFIG, "proxyMetadata needs names with values, as in `NAME: value`")
    return {str(name): str(value) for name, value in metadata.items()}


def _split_list(text: str) -> list[str]:
    return [item for each in text.split(",") if (item := each.strip())]


def is_port(text: str) -> bool:
    """Whether Istio accepts a text as a port."""
    return text.isascii() and text.isdigit() and len(text) < 10 and int(text) < 65536


def is_interface_name(name: str) -> bool:
    """Whether Istio accepts the name of a network interface. Linux limits it to 15 characters."""
    return _INTERFACE.fullmatch(name) is not None


def _parse_ports(text: str) -> list[str]:
    for port in _split_list(text):
        if not is_port(port):
            raise ValueError(f"{port!r} is not a port: expected numbers separated by commas, as in 80,443")
    # Istio accepts the port 0, which matches no connection.
    return [str(int(port)) for port in _split_list(text) if int(port)]


def _parse_ranges(text: str) -> list[str]:
    for each in _split_list(text):
        if "/" not in each or "%" in each:
            raise ValueError(f"{each!r} is not an address range: expected a CIDR, such as 10.0.0.0/8 or 10.1.2.3/32")
        ipaddress.ip_interface(each)
    return _split_list(text)


def _parse_interfaces(text: str) -> list[str]:
    for name in _split_list(text):
        if not is_interface_name(name):
            raise ValueError(f"{name!r} is not the name of a network interface")
    return _split_list(text)


_TRAFFIC: Final = "traffic.sidecar.istio.io/"
_CAPTURE: Final[Mapping[str, tuple[tuple[str, ...], Callable[[str], list[str]], str]]] = {
    "-i": ((f"{_TRAFFIC}includeOutboundIPRanges",), _parse_ranges, "*"),
    "-x": ((f"{_TRAFFIC}excludeOutboundIPRanges",), _parse_ranges, ""),
    "-b": ((f"{_TRAFFIC}includeInboundPorts",), _parse_ports, "*"),
    "-d": ((f"{_TRAFFIC}excludeInboundPorts",), _parse_ports, ""),
    "-q": ((f"{_TRAFFIC}includeOutboundPorts",), _parse_ports, ""),
    "-o": ((f"{_TRAFFIC}excludeOutboundPorts",), _parse_ports, ""),
    "-c": ((f"{_TRAFFIC}excludeInterfaces",), _parse_interfaces, ""),
    "-k": (("istio.io/reroute-virtual-interfaces", f"{_TRAFFIC}kubevirtInterfaces"), _parse_interfaces, ""),
}
"""Flags of ``meshd capture install``, each with its annotations, its parser and its default."""


def capture_flags(annotations: Annotations, secure_ports: Iterable[int] = ()) -> list[str]:
    """Return the flags of ``meshd capture install`` that select the connections.

    Raises:
        ConfigError: a value is invalid.
    """
    values = {}
    for flag, (names, parse, default) in _CAPTURE.items():
        name = next((each for each in names if each in annotations), names[0])
        text = annotations.get(name, default).strip()
        try:
            values[flag] = [text] if text == default == "*" else parse(text)
        except ValueError as error:
            raise annotation_error(name, str(error)) from error
    proxy_ports = [str(port) for port in (AGENT_PORT, HEALTH_PORT, STATS_PORT, *secure_ports) if port]
    # If ports are listed, only these are captured.
    values["-d"] = [*proxy_ports, *values["-d"]] if values["-b"] == ["*"] else []
    always = {"-i", "-b", "-d"}
    return [word for flag, value in values.items() if value or flag in always for word in (flag, ",".join(value))]


def readiness_timing(annotations: Annotations) -> dict[str, int]:
    """Return the fields of the proxy's readiness probe that the pod sets.

    Raises:
        ConfigError: a value is invalid.
    """
    timing = {}
    for field in ("initialDelaySeconds", "periodSeconds", "failureThreshold"):
        name = f"readiness.status.sidecar.istio.io/{field}"
        if (text := annotations.get(name)) is not None:
            if not re.fullmatch(r"[0-9]{1,9}", text):
                raise annotation_error(name, f"{text!r} is not a whole number")
            timing[field] = int(text)
    return timing


def named_objects(annotations: Annotations, name: str) -> list[dict[str, Any]]:
    """Read volumes or mounts from a JSON list, or from a JSON object whose keys are their names.

    Raises:
        ConfigError: the value has another form.
    """
    try:
        value = json.loads(annotations.get(name) or "{}")
    except (ValueError, RecursionError) as error:
        raise annotation_error(name, f"the value is not JSON: {error}") from error
    entries = value.items() if isinstance(value, dict) else enumerate(value if isinstance(value, list) else [value])
    objects = []
    for key, each in entries:
        if not isinstance(each, dict) or not isinstance(each.get("name", ""), str):
            raise annotation_error(name, 'expected a JSON object, as in {"NAME": {...}}')
        # Istio's own documentation has this spelling, which Go accepts.
        objects.append({"name": str(key)} | {"readOnly" if k == "readonly" else k: v for k, v in each.items()})
    return objects


def scrape_targets(annotations: Annotations) -> tuple[str, ...]:
    """The application's pages with metrics as ``PORT/PATH``. An annotation with an invalid entry names none."""
    entries = [each.partition(":") for each in annotations.get(SCRAPE_TARGETS, "").split(",") if each.strip()]
    targets = [(port.strip(), (path.strip() or "/metrics").removeprefix("/")) for port, _, path in entries]
    if not all(port.isascii() and port.isdigit() and len(port) < 6 and 0 < int(port) < 65536 for port, _ in targets):
        return ()
    return tuple(map("/".join, targets))


def unused_settings(annotations: Annotations, *, is_tproxy: bool = False) -> Iterator[tuple[str, str]]:
    """Yield each annotation that does not have its effect of Istio, and a sentence about it.

    ``is_tproxy``: whether the pod has this mode without an annotation.

    Raises:
        ConfigError: a value is invalid.
    """
    for name in annotations:
        if name in WITHOUT_EFFECT or name.startswith(_STATISTICS):
            yield name, "it has no effect in meshd"
    if SCRAPE_TARGETS in annotations and not scrape_targets(annotations):
        yield SCRAPE_TARGETS, "it is ignored: write ports and paths, as in 8080:/metrics,9102:/stats"
    for template in _templates(annotations):
        if template not in {"sidecar", "gateway"}:
            yield TEMPLATES, f"meshd has no template {template}, so the pod gets the usual proxy"
    if IMAGE in annotations and not proxy_image(annotations, ""):
        yield IMAGE, "it is not an image of meshd, so the proxy has the image of the mesh"
    mode = proxy_settings(annotations, {}, mode="TPROXY" if is_tproxy else "REDIRECT").mode
    if mode == "TPROXY" and not is_gateway(annotations) and envoy_image(annotations, ENVOY_IMAGE):
        name = next(each for each in (INTERCEPTION, CONFIG, ENVOY) if each in annotations)
        yield name, "a pod with Envoy uses REDIRECT instead of TPROXY, so the application sees all callers as 127.0.0.6"
    config = _proxy_config(annotations)
    for field in config:
        if field == TOPOLOGY and not is_gateway(annotations):
            yield CONFIG, f"{field} has no effect on a sidecar; set it for a gateway"
        elif field not in {*USED_FIELDS, TOPOLOGY}:
            yield CONFIG, f"{field} has no effect for one pod; supported: {', '.join(sorted({*USED_FIELDS, TOPOLOGY}))}"
    yield from ((CONFIG, problem) for problem in _unused_topology_fields(config))
    for variable in _proxy_metadata(config):
        if problem := variable_problem(variable):
            yield CONFIG, problem


def variable_problem(name: str) -> str:
    """Say that an environment variable configures nothing in a proxy; "" if it does."""
    # The proxy knows the variables of its flags, and reports the others with this prefix.
    if name in USED_VARIABLES or name.startswith("MESHD_"):
        return ""
    if name in DRAIN_VARIABLES:
        return f"the variable {name} has no effect: set terminationDrainDuration to the time that the application needs to stop"
    return f"the variable {name} has no effect here, unless an access log or a trace tag shows it"


def _unused_topology_fields(config: Mapping[str, Any]) -> Iterator[str]:
    for field in _topology_fields(config):
        if field not in TOPOLOGY_FIELDS:
            yield f"{field} has no effect: {TOPOLOGY} has the fields {', '.join(TOPOLOGY_FIELDS)}"


def unused_gateway_settings(annotations: Annotations) -> Iterator[str]:
    """Name the parts of ``CONFIG`` without an effect on a gateway that reads it itself, because it is not injected.

    Raises:
        ConfigError: a value is invalid.
    """
    config = _proxy_config(annotations)
    yield from _unused_topology_fields(config)
    for name in (*config, *(each for each in _proxy_metadata(config) if each not in SCRAPING_VARIABLES)):
        if name not in {TOPOLOGY, "proxyMetadata"}:
            yield f"{name} has no effect on a gateway without injection; use its flags or environment variables"
