"""Decides whether a piece of Envoy's configuration could refuse a request. Pure.

Only extensions on a list are harmless; all others count as protecting. Limits of rates, sizes and times are harmless,
because they do not decide who has access. Envoy accepts field names as ``typed_config`` and as ``typedConfig``.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from meshd.config.kinds.fields import Map, look_up_list, look_up_map, look_up_text
from meshd.policy.lua.syntax import without_comments

HARMLESS_EXTENSIONS: Final = frozenset(
    """
    adaptiveconcurrency admissioncontrol bandwidthlimit connectionlimit localratelimit ratelimit ratelimitquota
    buffer cache compressor decompressor gzip cors customresponse healthcheck statefulsession
    grpchttp1bridge grpchttp1reversebridge grpcjsontranscoder grpcstats grpcweb connectgrpcbridge
    headermutation headertometadata jsontometadata setmetadata setfilterstate iptagging geoip tap
    router ondemand dynamicforwardproxy snidynamicforwardproxy snicluster upstreamcodec
    httpconnectionmanager tcpproxy mongoproxy mysqlproxy zookeeperproxy
    proxyprotocol tlsinspector httpinspector originaldst originalsrc rawbuffer
    alpn stats stackdriver attributegen metadataexchange peermetadata
    """.split()  # noqa: SIM905 - one line for each family
)
"""The names of extensions, without underscores."""

_HARMLESS_TYPES: Final = re.compile(
    r"envoy\.(?:extensions\.(?:access_loggers|compression|formatter|tracers|request_id|retry|upstreams|clusters"
    r"|load_balancing_policies|health_checkers|http\.(?:header_formatters|original_ip_detection|stateful_session"
    r"|early_header_mutation|custom_response|cache))|config\.(?:accesslog|trace))\."
    r"|google\.protobuf\."
)
"""Families of extensions that are no filters."""
MAX_TYPE_LENGTH: Final = 256
"""Envoy has no longer name of a type, and the search in one would take quadratic time."""
_EXTENSION: Final = re.compile(r"(\w+?)(?:\.v\d\w*|\.config)?\.[A-Z][\w.]*$")
"""The last part of a type's package: ``cors`` in ``envoy.extensions.filters.http.cors.v3.Cors``."""
_ISTIO_WASM: Final = re.compile(
    r"envoy\.wasm\.(?:stats|metadata_exchange|attributegen|access_log_policy|null\.stackdriver)"
    r"|/etc/istio/extensions/(?:stats|metadata-exchange)-filter(?:\.compiled)?\.wasm"
    r"|.*/attributegen(?:-[0-9a-f]{7,64})?(?:\.compiled)?(?:\.wasm)?(?::[\w.-]+)?(?:@sha256:[0-9a-f]{64})?"
)
"""The modules of Istio's own telemetry."""
_FILTER_LISTS: Final = ("httpfilters", "filters", "listenerfilters")
_REQUIREMENT_FIELDS: Final = ("requiretls", "requireclientcertificate")
_PER_FILTER: Final = ("typedperfilterconfig", "perfilterconfig")
FIRST_ERROR_STATUS: Final = 400


def field(value: Any, *path: str) -> Any:
    """The value at a path whose names are in lower case and without underscores; None if there is none."""
    for name in path:
        value = next((each for key, each in look_up_map(value).items() if _normalize_name(key) == name), None)
    return value


def _normalize_name(name: object) -> str:
    return str(name).replace("_", "").lower()


def is_telemetry_module(source: str) -> bool:
    """Whether the name, path or URL of a Wasm module is that of Istio's telemetry, which refuses no request."""
    return _ISTIO_WASM.fullmatch(source) is not None


def filter_protection(value: Any, name: str = "") -> str:
    """What could refuse a request in a filter; "" if nothing could. ``name`` counts if the filter has none."""
    name = look_up_text(field(value, "name")) or name
    if field(value, "disabled") is True:
        # It runs only on routes that enable it, and their patches are judged separately.
        return ""
    settings = field(value, "typedconfig") or field(value, "config")
    return f"the filter {name or 'without a name'}" if _extension_protects(name, settings) else ""


def protection(value: Any) -> str:
    """What could refuse a request in a listener, a route, a cluster or a part of these; "" if nothing could."""
    return next(filter(None, _protections(value)), "")


def disabled_filters(value: Any) -> Iterator[str]:
    """The names of the filters that a route or a virtual host disables."""
    for key in _PER_FILTER:
        yield from (name for name, settings in look_up_map(field(value, key)).items() if _disables_filter(settings))


def _disables_filter(settings: Any) -> bool:
    kind, settings = _unwrap_typed_struct(settings)
    return field(settings, "disabled") is True or (kind.endswith(".RBACPerRoute") and not field(settings, "rbac"))


def _protections(value: Any) -> Iterator[str]:
    for each in look_up_list(value):
        yield from _protections(each)
    for key, each in look_up_map(value).items():
        name = _normalize_name(key)
        if name in _FILTER_LISTS:
            yield from map(filter_protection, look_up_list(each))
        elif name in _PER_FILTER:
            for filter_name, settings in look_up_map(each).items():
                if not _disables_filter(settings) and _extension_protects(filter_name, settings):
                    yield f"the filter {filter_name}"
        elif name == "typedconfig":
            if _extension_protects(look_up_text(field(value, "name")), each):
                yield f"the extension {look_up_text(field(value, 'name')) or _unwrap_typed_struct(each)[0]}"
        elif _refuses(name, each):
            yield f"the setting {key}"
        else:
            yield from _protections(each)


def _refuses(name: str, value: Any) -> bool:
    if name == "directresponse":
        status = field(value, "status")
        return not isinstance(status, int) or status >= FIRST_ERROR_STATUS
    return value == "REJECT_REQUEST" or (name in _REQUIREMENT_FIELDS and value not in (None, False, "NONE"))


def _unwrap_typed_struct(settings: Any) -> tuple[str, Any]:
    """The type and the fields of a message, also inside a ``TypedStruct``."""
    kind = look_up_text(look_up_map(settings).get("@type"))
    if kind.endswith(".TypedStruct"):
        kind, settings = look_up_text(field(settings, "typeurl")), field(settings, "value")
    return kind.rpartition("/")[2], settings


def _extension_protects(name: str, settings: Any) -> bool:
    kind, settings = _unwrap_typed_struct(settings)
    if _HARMLESS_TYPES.match(kind):
        return False
    # Envoy selects an extension by its type. Then its name can be any text.
    typed = _EXTENSION.search(kind) if len(kind) <= MAX_TYPE_LENGTH else None
    extension = _normalize_name(typed[1] if typed else kind or name.rpartition(".")[2])
    if extension == "lua":
        scripts = tuple(_scripts(settings))
        return not scripts or any(map(script_protects, scripts))
    if extension == "wasm":
        code = field(settings, "config", "vmconfig", "code")
        sources = (*look_up_map(field(code, "local")).values(), field(code, "remote", "httpuri", "uri"))
        return not any(is_telemetry_module(look_up_text(each)) for each in sources)
    if extension == "fault":
        return field(settings, "abort") is not None
    if extension == "rbac" and field(settings, "shadowrules") is not None:
        return field(settings, "rules") is not None or field(settings, "matcher") is not None
    return extension not in HARMLESS_EXTENSIONS or bool(protection(settings))


_READ_METHODS: Final = frozenset(
    """
    headers trailers get getAtIndex getNumValues add metadata streamInfo connection protocol ssl timestamp
    timestampString log logTrace logDebug logInfo logWarn logErr logCritical
    find format gmatch gsub len lower match sub upper
    """.split()  # noqa: SIM905 - one line for each family
)
"""Methods with which a script cannot refuse a request, or remove a header that a client has forged."""
_EDIT_METHODS: Final = frozenset({"replace", "remove", "body", "setBytes", "getBytes", "length"})
"""Methods that are harmless for responses."""
_METHOD: Final = re.compile(r":\s*+(\w++)\s*+[(\"'{]")
_UNSAFE: Final = re.compile(
    r"\[|:status|:path|:authority|\.\s*+(?:replace|remove)\b"
    r"|\b(?:respond|httpCall|require|load\w*+|dofile|_G|\w?etfenv|\w?etmetatable|rawget|debug|error|assert)\b"
)
"""Words and indexes with which a script could refuse a request or call a method that the search does not see."""


def _scripts(settings: Any) -> Iterator[str]:
    """The code of a Lua filter; "" for code in a file."""
    if (inline := field(settings, "inlinecode")) is not None:
        yield look_up_text(inline)
    named: Mapping[str, Any] = look_up_map(field(settings, "sourcecodes"))
    for source in (field(settings, "defaultsourcecode"), field(settings, "sourcecode"), *named.values()):
        if isinstance(source, Map):
            yield look_up_text(field(source, "inlinestring"))


def script_protects(code: str) -> bool:
    """Whether a Lua script may do more than read, log, add headers and change responses."""
    text = without_comments(code)
    harmless = _READ_METHODS if "envoy_on_request" in text else _READ_METHODS | _EDIT_METHODS
    return not code or _UNSAFE.search(text) is not None or not harmless.issuperset(_METHOD.findall(text))
