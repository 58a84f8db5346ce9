"""Stores the request attributes that rate limits count by in Envoy's filter state. Pure.

The values are those of ``policy/limits/attributes.py``. A missing attribute is not stored.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Final

from meshd.envoy.filters.rbac_matchers import PAYLOAD
from meshd.envoy.tls import HTTP_FILTER_STATE
from meshd.envoy.values import Json, extension
from meshd.errors import ConfigError
from meshd.policy.authz.rules import HEADER_KEY
from meshd.policy.metadata import TOKENS_NAME
from meshd.protocol.snapshot.claims import claim_path

PEER_IDENTITY: Final = "connection.uri_san_peer_certificate"
_FORMATS: Final = {"request.method": "%REQ(:method)%", "request.path": "%PATH(NQ:PATH)%"}
_ADDRESS_OPERATORS: Final = {
    "remote.ip": "DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT",
    "source.ip": "DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT",
}
_IDENTITY_PATTERNS: Final = {
    "source.principal": "^spiffe://(.*)",
    "source.namespace": "^spiffe://[^/]*/ns/([^/]*)/[^/]*/",
}
STRING_FUNCTIONS: Final = extension(
    "envoy.formatter.cel",
    "envoy.extensions.formatter.cel.v3.Cel",
    cel_config={"enable_string_conversion": True, "enable_string_concat": True, "enable_string_functions": True},
)


def cel_string(text: str) -> str:
    """A CEL literal that is also valid inside of a format string."""
    return json.dumps(text, ensure_ascii=False).replace("%", r"\x25")


def state_key(attribute: str) -> str:
    """The key of an attribute in the filter state. Format strings have no escapes for the characters of claim names."""
    return f"meshd.by.{attribute.encode().hex()}"


def string_state(key: str, value_format: str) -> Json:
    """A ``FilterStateValue`` that is set unless it is empty."""
    format_string: Json = {"text_format_source": {"inline_string": value_format}, "omit_empty_values": True}
    if "%CEL(" in value_format:
        format_string["formatters"] = [STRING_FUNCTIONS]
    return {"object_key": key, "factory_key": "envoy.string", "format_string": format_string, "skip_if_empty": True}


def attribute_filters(attributes: Iterable[str], *, verified: bool) -> list[Json]:
    """The HTTP filter that stores these attributes. Without ``verified`` certificates, no caller has an identity.

    Raises:
        ConfigError: An attribute is unknown.
    """
    values = []
    for attribute in dict.fromkeys(attributes):
        key = state_key(attribute)
        if attribute in _ADDRESS_OPERATORS:
            values += _address_states(key, _ADDRESS_OPERATORS[attribute])
        elif attribute in _FORMATS:
            values.append(string_state(key, _FORMATS[attribute]))
        elif verified or attribute not in _IDENTITY_PATTERNS:
            values.append(string_state(key, f"%CEL({_expression(attribute)})%"))
    if not values:
        return []
    return [extension("meshd.attributes", HTTP_FILTER_STATE, on_request_headers=values)]


def _address_states(key: str, operator: str) -> list[Json]:
    """An IPv4 address, also if it is written as ``::ffff:10.0.0.1``, or the /64 network that an IPv6 client owns."""
    address = f"string(filter_state['{key}.address'])"
    choice = f"{address}.contains('.') ? {address}.replace('::ffff:', '') : string(filter_state['{key}.network'])"
    return [
        string_state(f"{key}.address", f"%{operator}%"),
        string_state(f"{key}.network", f"%{operator}(64)%"),
        string_state(key, f"%CEL({choice})%"),
    ]


def _expression(attribute: str) -> str:
    """An expression that fails, and so has no value, if the request lacks the attribute."""
    if attribute in _IDENTITY_PATTERNS:
        return rf"re.extract({PEER_IDENTITY}, '{_IDENTITY_PATTERNS[attribute]}', r'\1')"
    if attribute == "request.host":
        return r"re.extract(request.host, '^(.*?)(:[0-9]*)?$', r'\1').lowerAscii()"
    if header := HEADER_KEY.fullmatch(attribute):
        name = header[1].lower()
        if name == "host":
            return "request.host"
        return f"request.headers[{cel_string(name)}]"
    if attribute == "request.auth.principal":
        return f"{_claim('iss')} + '/' + {_claim('sub')}"
    path = claim_path(attribute.removeprefix("request.auth.claims"))
    if not path:
        raise ConfigError(f"limits cannot use the attribute {attribute!r}")
    claim = _claim(*path)
    # Envoy keeps all numbers as doubles, and would write only six digits of a customer's number.
    is_integer = f"type({claim}) == double && double(int({claim})) == {claim}"
    return f"{is_integer} ? string(int({claim})) : {cel_string('%s')}.format([{claim}])"


def _claim(*path: str) -> str:
    return "metadata.filter_metadata" + "".join(f"[{cel_string(name)}]" for name in (TOKENS_NAME, PAYLOAD, *path))
