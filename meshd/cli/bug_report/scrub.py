"""Removes secrets from texts that leave the machine. Pure.

This module knows the formats of secrets (keys, tokens, credentials), and the names of fields that contain others. It
also removes values that may be secrets: a maintainer can ask for them.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

from meshd.telemetry.recorder.json import MASK, is_secret, mask

_PRIVATE_KEY: Final = re.compile(
    r"-----BEGIN ([A-Z0-9 ]*)PRIVATE KEY-----.*?(?:-----END \1PRIVATE KEY-----|\Z)", re.DOTALL
)
_MESHD_CREDENTIAL: Final = re.compile(r"\b(meshd1|meshdop1|local)\.[A-Za-z0-9._~+/=-]{8,}")
"""Join tokens, operators' credentials and the credential of the local user."""
_BASE64_BLOCK: Final = re.compile(r"\b[A-Za-z0-9+/]{120,}={0,2}")
"""Long base64, for example the data of a Secret. Digests are shorter."""
_HEADER: Final = re.compile(r"(?i)((?:authorization|cookie): *)[^\r\n\"']+")
"""Headers whose values contain spaces."""
_NAMED_SECRET: Final = re.compile(
    r"""(?ix)
    ( (?: ^ | [\s,;{(&?"'] ) [\w.-]*? (?: authorization | cookie | token | secret | passw(?:or)?d | pwd | api-?_?key
      | access-?_?key | credential | private-?_?key ) [\w-]* ["']? \s* [:=] \s* )
    ( "(?>[^"\\]|\\.)*+" | '(?>[^'\\]|\\.)*+' | [^\s,;&"'}\]]++ )"""
)
"""``password: x``, ``token=x``, ``"api-key": "x"`` in a text."""
_PUBLIC_NAMES: Final = frozenset(
    {"secret_name", "credentialname", "tokens", "token_endpoint", "secrets", "service_account_token"}
)
_WEBHOOK_VARIABLES: Final = ("meshd_control_notify", "meshd_notify")
"""The whole URL of a webhook is its credential."""
_BRACKETED_NAME: Final = re.compile(r"\[([^\]]+)\]$")
"""``request.headers[x-api-key]``."""


def scrub(text: str) -> str:
    """The text without parts that look like a secret."""
    text = _PRIVATE_KEY.sub(lambda match: f"-----{match[1]}PRIVATE KEY {MASK}-----", text)
    text = _MESHD_CREDENTIAL.sub(rf"\1.{MASK}", text)
    text = _HEADER.sub(rf"\1{MASK}", text)
    text = _NAMED_SECRET.sub(rf"\1{MASK}", text)
    text = "".join(map(mask, text.splitlines(keepends=True)))
    return text if "-----BEGIN CERTIFICATE" in text else _BASE64_BLOCK.sub(MASK, text)


def scrub_json(value: Any, *, hidden: bool = False) -> Any:
    """JSON without secrets.

    They are found by their format, or by the name of their field, header or parameter.

    Args:
        value: As returned by ``json``.
        hidden: The parent field has the name of a secret: all its texts are removed.
    """
    match value:
        case str():
            return MASK if hidden and value else _scrub_value(value)
        case [str() as name, str() as text] if _is_secret_name(name):
            # A header that a route sets.
            return [name, MASK if text else text]
        case list():
            return [scrub_json(each, hidden=hidden) for each in value]
        case dict():
            # The required value of a header is next to its name.
            field_name = str(value.get("name") or value.get("key") or "")
            hides_values = hidden or _is_secret_name(field_name)
            return {
                name: each
                if name in {"name", "key", "kind", "type"} and isinstance(each, str) and not _contains_secret(each)
                else scrub_json(each, hidden=hides_values or _is_secret_name(name))
                for name, each in value.items()
            }
    return value


def scrub_document(text: str) -> str:
    """A body that may be JSON."""
    try:
        value = json.loads(text)
    except (ValueError, RecursionError):
        return scrub(text)
    return json.dumps(scrub_json(value), indent=1)


def _scrub_value(text: str) -> str:
    if text[:1] in "{[" and len(text) > 2:
        # The settings of an adapter are JSON inside a string.
        try:
            return json.dumps(scrub_json(json.loads(text)))
        except (ValueError, RecursionError):
            pass
    return scrub(text)


def _contains_secret(text: str) -> bool:
    return scrub(text) != text


def _is_secret_name(name: str) -> bool:
    lower = name.lower()
    if lower.startswith(_WEBHOOK_VARIABLES):
        return True
    inner = _BRACKETED_NAME.search(lower)
    return lower not in _PUBLIC_NAMES and is_secret(inner[1] if inner is not None else lower)
