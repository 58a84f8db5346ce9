"""Decides what is secret, and masks it in everything that meshd shows, logs or exports. Pure.

A value is secret for one of three reasons:

- Its name: the header, parameter, cookie, variable, flag or field is named like a credential (``is_secret_name``).
- Its form: a private key, a JWT, a password hash, or the user information of a URL (``mask_text``). In the path of a
  request, also a random text (``mask_paths``).
- Its place: a policy compares a header with it, or a field exists for secrets (``mask_data``).

No other module has such rules. A sidecar loads this one at the first request that ``may_have_secret``.
Clients choose many of these texts, so each expression must read a character only a few times.
"""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import lru_cache, partial
from typing import Any, Final
from urllib.parse import quote, unquote

import attrs

from meshd.text import MIN_TOKEN_LENGTH, may_have_secret

MASK: Final = "***"
HIDDEN: Final = "(hidden-value)"
HIDDEN_DATA: Final = "(hidden)"
CHANGED: Final = "(hidden, changed)"
"""The masks in resources, where stars match everything. ``HIDDEN_DATA`` is for the whole values of a Secret.

A resource with a mask is refused, so the mask for any other place must not be a phrase that a user might write."""
Hide = Callable[[str], str]
"""Returns the replacement for one secret."""


def _stars(_secret: str) -> str:
    return MASK


# Names.

NAME_PARTS: Final = (
    "token", "secret", "passw", "passphrase", "pwd", "credential", "signature", "cookie", "session", "sessid", "jwt",
    "csrf", "xsrf", "assertion", "samlresponse", "verifier", "hmac", "auth", "(?:api|access|private).?key",
)  # fmt: skip
"""A name that contains one of these is secret."""
NAME_ENDINGS: Final = ("key", "keys", "code", "pass", "pw", "sig", "otp", "sid", "ticket")
"""These are also parts of ordinary words, such as ``keyword`` and ``design``, so they count only at the end of a name."""
_SECRET_NAME: Final = re.compile(rf"{'|'.join(NAME_PARTS)}|(?:{'|'.join(NAME_ENDINGS)})[0-9\]\[]*$")
_LOOKALIKES: Final = re.compile(
    r"""(?x) author(?!i[sz]) | authority | request\.auth\.(?:claims.*)? | bypass | compass | (?:www|proxy)-authenticate | allow.?credentials
    | (?:idempotency|websocket|public|sort|cache|topology|descriptor|generic).?key | max.?tokens | tokens.?per
    | (?:zip|post|postal|country|lang|language|currency|status|error|exit|response|http|source|inline|bar|uni|en|de).?code"""
)
_DESCRIBES_SECRET: Final = re.compile(
    r"(?:name|names|user|email|groups|type|file|path|dir|url|uri|endpoint|redirect|header|headers|ttl|timeout|mode)$"
)
"""``secretName``, ``--token-file`` and ``x-auth-request-user`` have no secret as their value."""
_WEBHOOK: Final = re.compile(r"(?:^meshd_(?:control_)?notify|^--notify$|webhook.?url$)")
"""The whole URL of a webhook is its credential."""
_STANDARD_HEADER: Final = re.compile(
    r"""(?x) :.* | host | user-agent | origin | referer | accept(?:-.*)? | content-.* | x-request-id | etag | upgrade | connection | te | via
    | sec-fetch-.* | forwarded | x-forwarded-(?:for|host|port|proto) | x-real-ip | x-envoy-.* | x-meshd-.*
    | x-http-method(?:-override)? | x-method-override | access-control-.*"""
)
_HEADER_ATTRIBUTE: Final = re.compile(r"(?:[\w.]+\.)?request\.headers\[(.+)\]")


def is_secret_name(name: str) -> bool:
    """Whether the value of a header, query parameter, cookie, variable or flag is secret, whatever it is."""
    return _is_secret_name(name[-100:])


@lru_cache(maxsize=512)
def _is_secret_name(name: str) -> bool:
    lower = unquote(name).lower()
    if _WEBHOOK.search(lower):
        return True
    return not _DESCRIBES_SECRET.search(lower) and _SECRET_NAME.search(_LOOKALIKES.sub("-", lower)) is not None


def is_secret_attribute(attribute: str, names: Collection[str] = ()) -> bool:
    """The same for an attribute in a resource, such as ``request.headers[x-api-key]``. ``names``: further secret ones."""
    name = attribute.partition("[")[2].rstrip("]")
    return is_secret_name(name) or name.lower() in names


def is_secret_if_compared(header: str) -> bool:
    """Whether a header is secret once a policy compares it: whoever knows the value gets the access."""
    return _STANDARD_HEADER.fullmatch(header.lower()) is None


def compared_header(attribute: object) -> str:
    """The name in a policy's ``request.headers[NAME]``, if the values for this attribute are secret; otherwise ""."""
    match = _HEADER_ATTRIBUTE.fullmatch(attribute) if isinstance(attribute, str) else None
    return match[1].lower() if match is not None and is_secret_if_compared(match[1]) else ""


# The paths of requests. Those in the configuration stay readable: an issuer's URL often has a random name.

PATH_WORDS: Final = (
    "token", "secret", "password", "key", "session", "reset", "verify", "verification", "confirm", "confirmation",
    "activate", "invite", "invitation", "shared?", "hook", "unsubscribe", "magic.?link", "/s",
    "verify.?email", "confirm.?email",
)  # fmt: skip
"""After a segment that ends with one of these, hexadecimal text is a token. Elsewhere it is a hash or an ID."""
ASSET_ENDINGS: Final = ("m?js", "css", "map", "wasm", "woff2?", "[ot]tf", "png", "jpe?g", "gif", "svg", "webp", "avif")
"""Bundlers put a hash into the names of these files."""
_GRPC_METHOD: Final = re.compile(r"(?:\w++://[^/]*+)?/(?>\w++\.)++[A-Z]\w*+/[A-Za-z]\w*+")
_PATH: Final = re.compile(r"""(?:(?<![\w.:/=-])(?:\w++://[^/\s]*+)?/|\#)[^\s?]*+""")
_UNUSUAL_SEGMENT: Final = re.compile(rf"(?<=[/#;])(?:[^/#;]{{{MIN_TOKEN_LENGTH},}}+|[^/#;=]*+=[^/#;]*+)")
_LONG_TEXT: Final = re.compile(rf"(?a)[\w-]{{{MIN_TOKEN_LENGTH},}}+")
_KNOWN_TOKEN: Final = re.compile(r"(?<![A-Za-z0-9])eyJ[\w-]{12}|\bmeshd(?:op)?1\.|\d(?::|%3[aA])AA[\w-]{30}")
"""A JWT, meshd's own tokens, and that of a Telegram bot."""
_ASSET: Final = re.compile(rf"\.(?:{'|'.join(ASSET_ENDINGS)})$")
_AFTER_PATH_WORD: Final = re.compile(rf"(?i)(?:{'|'.join(PATH_WORDS)})s?/(?:(?:\d++|\w{{1,4}})/)?$")
"""The ID of a user may come between, as in Django's ``/reset/MQ/TOKEN``."""
_LETTERS_AND_DIGITS: Final = re.compile(rf"(?ai)(?<![a-z\d])(?=[a-z]*+\d)(?=\d*+[a-z])[a-z\d]{{{MIN_TOKEN_LENGTH}}}")
_READABLE: Final = re.compile(
    r"""(?x) (?<![^_-]) (?: [A-Z]?[a-z0-9]++ | [A-Z0-9]++ ) (?![^_-])   # the parts of a slug, a UUID or a hash
    | (?=[A-Za-z][a-z]{0,3}(?<=[aeiouyAEIOUY])) [A-Za-z][a-z]{2,}+      # a word in camel case
    | (?:By|Id|To|Of|In|On|Or|Is) (?![a-z]) | [_-]"""
)
RARE_PAIRS: Final = (
    "[JQZjqz][b-df-hj-np-tv-y]|[b-df-hj-np-tv-z][jq]|[Qq][aeio]",
    "[VXvx][bdf-hj-nq-sv-z]|[bdf-hkmpw][vxz]",
    "[FHKWfhkw][cfgkp]|[Yy][hkqy]|[IUiu][hjwy]",
)
"""Letters that hardly follow each other in English words. Each expression is short enough for Envoy."""
_RARE_PAIR: Final = re.compile("|".join(RARE_PAIRS))
MIN_RANDOM_CHARACTERS: Final = 8
"""Characters outside of words. With this, 98 % of random texts of 15 letters and digits count, and 99.9 % from 20 on."""
MIN_UNREADABLE_CHARACTERS: Final = 3
"""With fewer, rare pairs do not count: a slug may be in any language."""
MAX_JUDGED_LENGTH: Final = 256
"""Only so much of a long text is examined. Longer paths are not cached."""


def mask_paths(text: str, names: Collection[str] = ()) -> str:
    """A target, a URL, or a text with these, without the secrets in paths and fragments. ``names``: as in ``mask_url``."""

    def mask_segment(match: re.Match[str]) -> str:
        name, _, value = match[0].partition("=")
        if value and (is_secret_name(name) or name.lower() in names) and not _has_token(name):
            return f"{name}={MASK}"
        before = match.string[max(0, match.start() - 40) : match.start()]
        if _announces_token(before) and _LETTERS_AND_DIGITS.search(match[0]):
            return MASK
        return MASK if _has_token(match[0]) or _has_escaped_secret(match[0]) else match[0]

    def mask_path(match: re.Match[str]) -> str:
        return match[0] if _GRPC_METHOD.fullmatch(match[0]) else _UNUSUAL_SEGMENT.sub(mask_segment, match[0])

    return _PATH.sub(mask_path, text)


@lru_cache(maxsize=256)
def _announces_token(before: str) -> bool:
    return _AFTER_PATH_WORD.search(before) is not None


def _has_token(segment: str) -> bool:
    if segment.islower() and "." not in segment:
        return False
    if _KNOWN_TOKEN.search(segment):
        return True
    if _ASSET.search(segment):
        return False
    return any(_is_random(text[:MAX_JUDGED_LENGTH]) for text in _LONG_TEXT.findall(segment))


def _has_escaped_secret(segment: str) -> bool:
    """A segment may be a whole URL, such as the signed one from which a proxy for images loads a file."""
    return "%" in segment and any(is_secret_name(name) for name, _ in _PARAMETER.findall(unquote(segment)))


def _is_random(text: str) -> bool:
    """Whether small and capital letters alternate as they do not in names."""
    count = len(_READABLE.sub("", text))
    if count >= MIN_UNREADABLE_CHARACTERS:
        # By chance, a part of a random text has the form of a word.
        count += 2 * len(_RARE_PAIR.findall(text))
    return count >= MIN_RANDOM_CHARACTERS and 3 * count >= len(text)


# URLs and other texts.

_USERINFO: Final = re.compile(r"(?<=//)[^/?#\s\"']+(?=@)")
_PARAMETER: Final = re.compile(
    r"""(?<=[?&;#])([^?&;#=\s"']++)=((?>[^&#\s"',:]++|[,:](?!\s)|'(?![\s,;:)]|$)|"(?![\s,:}\]]|$))++)"""
)
"""A value may have quotes and punctuation, but not those that follow a URL in a sentence or in JSON."""
_JWT: Final = re.compile(r"eyJ[\w.-]{8,}+")
"""JSON in base64, above all tokens (RFC 7519)."""
_MAY_HAVE_SECRET: Final = re.compile(r"[=:@$\s{]|eyJ|meshd(?:op)?1\.|local\.")
_FORMS: Final = (
    re.compile(r"(?s)-----BEGIN [A-Z0-9 ]*PRIVATE KEY-----(.*?)(?:-----END [A-Z0-9 ]*PRIVATE KEY-----|\Z)"),
    # Join tokens, operators' credentials, and the credential of the local user.
    re.compile(r"(?:\bmeshd(?:op)?1\.|(?<![\w.-])local\.(?=[\w-]{16}))([\w.~+/=-]{8,}+)"),
    # Password hashes, as in an htpasswd file.
    re.compile(r"(\$(?:2[abxy]?|apr1|[156y]|argon2\w*)\$[\w./$=,+-]{8,}+|\{S?SHA\}[\w+/=]++)"),
    # Credentials of RFC 9110 section 11.4. These words also occur in sentences and in challenges.
    re.compile(r"\b(?i:bearer) (?!tokens?\b|auth|\w+=\")([\w.~+/=-]++)"),
    re.compile(r"\b(?i:basic|negotiate) (?![A-Z]?[a-z]+\b(?![+/=])|\w+=\")([\w+/=]++)"),
    re.compile(r"(?<!header )(?i:authorization|cookie): *+([^\r\n\"'*(][^\r\n\"']*+)"),
)
"""The group of each is the secret."""
_QUOTED: Final = r""""(?>[^"\\\n]|\\.)*+"|'(?>[^'\\\n]|\\.)*+'"""
_VALUE: Final = re.compile(rf"""{_QUOTED}|[^\s,;&"'}}\])]++""")
_ASSIGNMENTS: Final = (
    # password: x, token=x, "api-key": "x", headers["x-token"] == "x". A failed match masks its values itself.
    re.compile(r"""(?<![\w./|?&#-])(?<!header )(?<!parameter )([\w.-]++)["'\])]{0,3} ?(?:[=!~]=|=|:(?=[\s"'])) *+"""),
    # add("x-api-key", "x") in a script
    re.compile(r"""\(["']([\w-]++)["'], *+(?=["'])"""),
    # --password x
    re.compile(r"(?<![\w-])(--[\w-]++) ++(?!-)"),
    # proxy_set_header X-Api-Key x; in a snippet for nginx
    re.compile(r"\b(?:\w+_header|set) ++\$?([\w-]++) ++"),
)
"""The group of each is a name, and its value follows the match."""
_PLACEHOLDERS: Final = re.compile(
    r"(?i:bearer|basic)? *(?:%[A-Z_]+(?:\([^)]*\))?%|\$[a-z_]\w*|\$\{\w+\}|\*+|\(hidden(?:-value|, changed)?\)?)?"
)
"""A value that only says where the secret comes from."""
_RANDOM: Final = re.compile(
    r"(?:\w+ )?(?=[\w+/=.~-]{20,}$)(?:.*[^A-Za-z0-9])?(?=[A-Za-z]*\d)(?=\d*[A-Za-z])[A-Za-z0-9]{12}"
)
_BASE64_BLOCK: Final = re.compile(r"\b[A-Za-z0-9+/]{120,}={0,2}")
"""For example the data of a Secret. Digests are shorter."""
MAX_TOKEN_LENGTH: Final = 4096
MAX_URL_DEPTH: Final = 3
"""URLs in the parameters of URLs, as in ``?next=``. A value that has more levels is masked."""


def mask_url(text: str, names: Collection[str] = (), hide: Hide = _stars, depth: int = 0) -> str:
    """A URL, or a text with URLs, without user information and without the values of secret parameters.

    ``names`` are further secret parameters, in lower case.
    """

    def mask_parameter(match: re.Match[str]) -> str:
        name, value = match.groups()
        if is_secret_name(name) or name.lower() in names:
            return f"{name}={hide(value)}"
        if "=" in value or "%" in value or "/" in value:
            inner = unquote(value)
            # JSON, such as the variables of GraphQL.
            if '":' in inner and any(_assigned_secrets(_ASSIGNMENTS[0], inner.replace('":', '": '))):
                return f"{name}={hide(value)}"
            if "/" in inner and mask_paths(inner, names) != inner:
                return f"{name}={hide(value)}"
            is_nested = "=" in inner or "@" in inner
            if is_nested and (depth == MAX_URL_DEPTH or mask_url(inner, names, depth=depth + 1) != inner):
                return f"{name}={hide(value)}"
        return match[0]

    if "@" in text:
        text = _USERINFO.sub(lambda match: hide(match[0]), text)
    text = _PARAMETER.sub(mask_parameter, text)
    return _JWT.sub(lambda match: hide(match[0]), text) if "eyJ" in text else text


_PLAIN_PARAMETERS: Final = re.compile(
    rb"([\w.\[\]-]{1,40}+)=(?>[^&;#=@%J\x22/]++|(?<!ey)J|%(?!3[dD]|40|2[2fF]))*+(?:&|\Z)|(?s:.+)"
)
"""Finds the names in a query, and an empty name if it has anything else that ``mask_url`` might change."""
_PUBLIC_PARAMETERS: Final[set[bytes]] = set()
MAX_PUBLIC_PARAMETERS: Final = 512


def mask_request_url(text: str, names: Collection[str] = ()) -> str:
    """``mask_paths`` and ``mask_url``, for what a client has sent."""
    return mask_url(mask_paths(text, names), names)


def mask_target(target: bytes) -> bytes:
    """``mask_request_url`` for each logged request. Most have the same few paths and parameters.

    Returns the same object if it has no secret.
    """
    path, separator, query = target.partition(b"?")
    masked_path = None
    if may_have_secret(path):
        masked_path = _masked_path(path) if len(path) > MAX_JUDGED_LENGTH else _cached_masked_path(path)
    masked_query = _masked_query(query) if query else None
    if masked_path is None and masked_query is None:
        return target
    return (masked_path or path) + separator + (masked_query or query)


def _masked_path(path: bytes) -> bytes | None:
    """None if it has no secret."""
    text = path.decode("latin-1")
    masked = _USERINFO.sub(MASK, mask_paths(text))
    return None if masked == text else masked.encode("latin-1")


_cached_masked_path: Final = lru_cache(maxsize=512)(_masked_path)


def _masked_query(query: bytes) -> bytes | None:
    """None if it has no secret."""
    names = _PLAIN_PARAMETERS.findall(query)
    if _PUBLIC_PARAMETERS.issuperset(names):
        return None
    # Here, a quote does not end the URL.
    text = "?" + query.decode("latin-1").replace('"', "%22")
    masked = mask_request_url(text)
    if masked != text:
        return masked[1:].encode("latin-1")
    if len(_PUBLIC_PARAMETERS) > MAX_PUBLIC_PARAMETERS:
        _PUBLIC_PARAMETERS.clear()
    for name in filter(None, names[:MAX_PUBLIC_PARAMETERS]):
        # This request may have had no value for it.
        if MASK not in mask_url(f"?{name.decode()}=x"):
            _PUBLIC_PARAMETERS.add(name)
    return None


def mask_text(text: str, names: Collection[str] = (), hide: Hide = _stars) -> str:
    """Any text without the parts that look like a secret, or that follow the name of one."""
    if not _MAY_HAVE_SECRET.search(text):
        return text
    text = mask_url(text, names, hide)
    spans = [match.span(1) for form in _FORMS for match in form.finditer(text)]
    for assignment in _ASSIGNMENTS:
        spans += _assigned_secrets(assignment, text)
    pieces, position = list[str](), 0
    for start, end in sorted(spans, key=lambda span: (span[0], -span[1])):
        if end > position and not _PLACEHOLDERS.fullmatch(text, start, end):
            pieces += (text[position:start], hide(text[start:end]))
            position = end
    return "".join(pieces) + text[position:]


def _assigned_secrets(assignment: re.Pattern[str], text: str) -> Iterator[tuple[int, int]]:
    """The positions of the values that follow a secret name, without their quotes."""
    position = 0
    while match := assignment.search(text, position):
        position = match.end()
        if (
            is_secret_name(match[1])
            and match[1].lower() not in _AMBIGUOUS_WORDS
            and (value := _VALUE.match(text, position))
        ):
            start, position = value.span()
            yield (start + 1, position - 1) if text[start] in "\"'" else (start, position)


_AMBIGUOUS_WORDS: Final = frozenset({"key", "keys", "code", "auth", "session", "tokens", "secrets", "signature"})
"""In a sentence or a log line, these are seldom followed by a secret."""


def mask_header(name: str, value: str, names: Collection[str] = ()) -> str:
    """The value of a header of a request or response. ``names``: further secret headers and parameters."""
    if value and (is_secret_name(name) or name.lower() in names):
        return MASK
    return mask_text(mask_paths(value, names), names)


def mask_set_header(name: str, value: str, hide: Hide = _stars) -> str:
    """The value that the configuration gives to a header or variable. Under any name, a random text is a token."""
    if _PLACEHOLDERS.fullmatch(value):
        return value
    if is_secret_name(name):
        return hide(value)
    is_token = len(value) <= MAX_TOKEN_LENGTH and _RANDOM.match(value) and is_secret_if_compared(name)
    return hide(value) if is_token else mask_text(value, hide=hide)


# Texts that may quote secrets whose values are known.

MIN_SECRET_LENGTH: Final = 4
"""Shorter values occur in any text by chance."""
MIN_UNQUOTED_LENGTH: Final = 8
"""A shorter value may be an ordinary word, so it counts only in quotes."""


def mask_quotes(message: str, secrets: Collection[str], *, within_names: bool = True) -> str:
    """A message without these secrets, also if it quotes only a part of one.

    Without ``within_names``, a path, host or other name stays whole if only a part of it equals a secret.
    """
    if not secrets:
        return message
    spellings, long_spellings = _spellings_of(frozenset(secrets))

    def mask_quoted(match: re.Match[str]) -> str:
        content = match[2].removesuffix("...")
        is_long = len(content) >= MIN_UNQUOTED_LENGTH
        if is_long and content != match[2]:
            # A shortened text may end within a secret.
            content = content[-MIN_UNQUOTED_LENGTH:]
        if content in spellings or (is_long and content in "\0".join(long_spellings)):
            return f"{match[1]}{MASK}{match[1]}"
        return match[0]

    for secret in long_spellings:
        if secret not in message:
            continue
        if within_names:
            message = message.replace(secret, MASK)
        else:
            message = re.sub(rf"(?:(?<![\w./-])|(?<=\\n)){re.escape(secret)}(?![\w/-]|\.\w)", MASK, message)
    # A message may cut off a long value together with its closing quote.
    return re.sub(r"""(?<!\w)(["'])((?:(?!\1).){79}(?= )|(?:(?!\1).)+(?=\1))\1?""", mask_quoted, message)


@lru_cache(maxsize=4)
def _spellings_of(secrets: frozenset[str]) -> tuple[frozenset[str], tuple[str, ...]]:
    """All forms in which a message can have these secrets, and the long ones with the longest first."""
    # Of ``USER:PASSWORD``, a message may have only the password.
    parts = {*secrets, *(secret.partition(":")[2] for secret in secrets)} - {""}
    spellings = frozenset(form for secret in parts for form in (secret, repr(secret)[1:-1], json.dumps(secret)[1:-1]))
    long_spellings = [form for form in spellings if len(form) >= MIN_UNQUOTED_LENGTH]
    return spellings, tuple(sorted(long_spellings, key=len, reverse=True))


def mask_error(message: str, arguments: Iterable[str] = ()) -> str:
    """An error of a command. It may quote a URL from the arguments, or only a part of one."""
    secrets: set[str] = set()
    for text in (message, *arguments):
        mask_url(text, hide=partial(_note, secrets))
    return mask_url(mask_quotes(message, secrets))


def _note(secrets: set[str], secret: str) -> str:
    secrets.add(secret)
    return MASK


def mask_output(output: str, environment: Mapping[str, str]) -> str:
    """The output of a program without any part of the secrets in its variables, also if they are encoded."""
    values = [value for name, value in environment.items() if value and is_secret_name(name)]
    words = [word for value in values for word in re.split(r"""[\s"':;,=]""", value) if len(word) >= MIN_SECRET_LENGTH]
    forms = {*values, *words}
    for secret in (*values, *words):
        data = secret.encode("utf-8", "surrogateescape")
        forms |= {quote(data, safe=""), quote(data), b64encode(data).decode()}
    for form in sorted(forms, key=len, reverse=True):
        output = output.replace(form, MASK)
    return mask_text(output)


# Plain data: resources, snapshots and Envoy's configuration. They have the same few shapes.

_HEADER_FIELDS: Final = frozenset(
    {"set", "add", "set_if_present", "add_if_absent", "header", "headers", "withoutHeaders", "httpHeaders"}
    | {"request", "response", "request_headers", "response_headers", "added_headers", "input_headers", "cors_headers"}
    | {"refusal_headers", "unenforced_headers", "includeAdditionalHeadersInCheck", "query", "queryParams"}
    | {"env", "environment", "environmentVariables", "proxyMetadata", "context", "context_extensions", "variables"}
)
"""Fields in which users choose the names, and give a value to each."""
_SETTINGS_FIELDS: Final = frozenset({"settings", "params", "pluginConfig", "configuration", "data", "filter_context"})
"""Fields with the settings of a user's own program."""
_REFERENCE_FIELDS: Final = frozenset(
    {"secret", "secrets", "key", "keys", "privateKey", "private_key", "passwords", "cookie", "cookies", "fromCookies"}
    | {"hash_key", "metadata_key", "key_hashes", "credential", "code"}
    | {"sessionAffinity", "imagePullSecret", "payload_in_metadata", "from_cookies", "shadow_rules_stat_prefix"}
)
"""Outside of the fields above, these have the name of a Secret, a file or a cookie, or a script."""
_LABEL_FIELDS: Final = frozenset({"labels", "matchLabels", "sourceLabels", "selector"})
_NAME_FIELDS: Final = ("name", "key", "subject", "source", "header_name")
_VALUE_FIELDS: Final = frozenset(
    {"value", "values", "notValues", "not_values", "default", "defaultValue", "default_value", "operand", "texts"}
    | {"patterns", "string_match", "stringMatch", "exact_match", "prefix_match", "suffix_match", "contains_match"}
    | {"safe_regex_match", "value_match", "exact", "prefix", "suffix", "regex"}
    | {"inline_string", "inlineString", "inline_bytes"}
)
"""The fields with the value that belongs to a name."""
_STRUCTURE_FIELDS: Final = frozenset({"kind", "type", "@type", "name", "envName", "action"})
_LITERAL_FIELDS: Final = frozenset({"data", "stringData", "entries"})
"""Their values have no settings and no variables, so `$name` is a secret too."""
_PRIVATE_JWK_FIELDS: Final = frozenset({"k", "d", "p", "q", "dp", "dq", "qi"})
_POLICY_FIELDS: Final = frozenset({"permissions", "principals"})
"""The rules of Envoy's RBAC filter."""
_HEADER_STATE: Final = f"meshd.by.{b'request.headers['.hex()}"
"""The beginning of the key under which Envoy keeps a header for an access list (``envoy/filters/attributes.py``)."""
_COLLECTOR_FIELDS: Final = frozenset(
    {"collector", "extensionProviders", "initial_metadata", "collector_service", "http_service"}
)
"""The headers for a collector exist to log in, and each vendor has another name for them."""
_LOGIN_FIELDS: Final = frozenset({"headers", "initialMetadata", "initial_metadata", "request_headers_to_add"})
_SECRET_ANNOTATION: Final = re.compile(r"(?i)(?:token|password|api-?key|authorization|credentials?|/secret)$")


@attrs.frozen
class _Place:
    """What the enclosing fields say about a value."""

    has_headers: bool = False
    has_settings: bool = False
    in_policy: bool = False
    in_collector: bool = False
    is_login: bool = False
    in_password: bool = False
    has_labels: bool = False

    def enter(self, field: str) -> _Place:
        if field not in _PLACE_FIELDS and not (self.has_headers or self.has_labels):
            return self
        in_collector = self.in_collector or field in _COLLECTOR_FIELDS
        return _Place(
            field in _HEADER_FIELDS,
            self.has_settings or field in _SETTINGS_FIELDS,
            self.in_policy or field in _POLICY_FIELDS,
            in_collector,
            self.is_login or (in_collector and field in _LOGIN_FIELDS),
            self.in_password,
            field in _LABEL_FIELDS,
        )


_PLACE_FIELDS: Final = (
    _LABEL_FIELDS | _HEADER_FIELDS | _SETTINGS_FIELDS | _POLICY_FIELDS | _COLLECTOR_FIELDS | _LOGIN_FIELDS
)


@attrs.define
class _Masker:
    hide: Hide
    found_names: set[str] = attrs.field(factory=set)
    """The headers and parameters that the data makes secret."""

    def mask(self, value: Any, place: _Place = _Place()) -> Any:
        if isinstance(value, str):
            return self._mask_string(value, place)
        if isinstance(value, Mapping):
            return self._mask_object(value, place)
        if attrs.has(type(value)):
            fields = {name: each for name, each in attrs.asdict(value, recurse=False).items() if each}
            return self._mask_object({"type": type(value).__name__, **fields}, place)
        if not isinstance(value, list | tuple):
            return value
        masked = [self._mask_item(item, place) for item in value]
        for index, item in enumerate(value[:-1]):
            if isinstance(item, str) and item.startswith("--") and "=" not in item and is_secret_name(item):
                masked[index + 1] = self._hide_all(value[index + 1])
        return masked

    def _mask_item(self, item: Any, place: _Place) -> Any:
        match item:
            case [str() as name, str() as value] if place.has_headers:
                return [name, self._mask_header(name, value, place)]
        return self.mask(item, place)

    def _mask_string(self, text: str, place: _Place) -> str:
        if text[:1] in ("{", "["):
            try:
                value = json.loads(text)
                masked = self.mask(value, place)
            except (ValueError, RecursionError):
                pass
            else:
                return text if masked == value else json.dumps(masked)
        return mask_text(text, hide=self.hide)

    def _mask_header(self, name: str, value: str, place: _Place) -> str:
        masked = self._hide_all(value) if place.is_login else mask_set_header(name, value, self.hide)
        if masked != value and masked != mask_url(value, hide=self.hide):
            self.found_names.add(name.lower())
        return str(masked)

    def _mask_object(self, fields: Mapping[Any, Any], place: _Place) -> dict[Any, Any]:
        if fields.get("type") in ("RbacRules", "ConnectionRbac"):
            place = attrs.evolve(place, in_policy=True)
        elif "Password" in (fields.get("kind"), fields.get("type")):
            place = attrs.evolve(place, in_password=True)
        secret_fields = self._secret_fields(fields, place)
        name = _name_of(fields) if place.has_headers or place.is_login else ""
        masked = {}
        for field, value in fields.items():
            if field in secret_fields and field in _LITERAL_FIELDS:
                masked[field] = self._hide_literals(value)
            elif field in secret_fields:
                masked[field] = self._hide_all(value)
            elif name and field == "value" and isinstance(value, str):
                masked[field] = self._mask_header(name, value, place)
            elif field == "users" and place.in_password:
                masked[field] = self._mask_users(value)
            else:
                masked[field] = self._mask_field(str(field), value, place)
        return masked

    def _secret_fields(self, fields: Mapping[Any, Any], place: _Place) -> Collection[str]:
        """The fields of an object that are secret because of its other fields."""
        if header := compared_header(fields.get("by")):
            # Rate limits also have this field, but they compare no values.
            if "entries" in fields or "resource" in fields:
                self.found_names.add(header)
            return ("entries", "content")
        if fixed := _fixed_secret_fields(fields):
            return fixed
        name = _name_of(fields)
        if not name:
            return ()
        header = compared_header(name)
        if place.in_policy and place.has_headers and is_secret_if_compared(name):
            header = name.lower()
        if header:
            self.found_names.add(header)
        elif not (is_secret_name(name) or name.startswith(_HEADER_STATE)):
            return ()
        # A route also has a name and a match.
        return {*_VALUE_FIELDS, "match"} if place.has_headers else _VALUE_FIELDS - {"prefix", "regex"}

    def _mask_field(self, field: str, value: Any, place: _Place) -> Any:
        if field in _STRUCTURE_FIELDS and isinstance(value, str):
            return mask_text(value, hide=self.hide)
        is_header = place.has_headers and field not in _NAME_FIELDS and field not in _VALUE_FIELDS
        if is_header and isinstance(value, str):
            return self._mask_header(field, value, place)
        if _is_secret_field(field, value, place):
            return self._hide_all(value)
        return self.mask(value, place.enter(field))

    def _mask_users(self, users: Any) -> Any:
        """Entries ``USER:HASH``. An invalid one may have the password itself."""
        if isinstance(users, list | tuple):
            return [self._mask_users(entry) for entry in users]
        user, colon, hashed = users.partition(":") if isinstance(users, str) else ("", "", "")
        return f"{user}:{self.hide(hashed)}" if colon else self._hide_all(users)

    def _hide_literals(self, value: Any) -> Any:
        if isinstance(value, Mapping):
            return {field: self._hide_literals(each) for field, each in value.items()}
        if isinstance(value, list | tuple):
            return [self._hide_literals(each) for each in value]
        return value if value in (None, "") else self.hide(str(value))

    def _hide_all(self, value: Any) -> Any:
        if attrs.has(type(value)):
            value = attrs.asdict(value, recurse=False)
        if isinstance(value, Mapping):
            is_record = "value" in value or value.keys() <= _STRUCTURE_FIELDS | {"ignore_case"}
            kept = _STRUCTURE_FIELDS if is_record else ()
            return {field: self.mask(each) if field in kept else self._hide_all(each) for field, each in value.items()}
        if isinstance(value, list | tuple):
            return [self._hide_all(each) for each in value]
        if not value or isinstance(value, bool) or _PLACEHOLDERS.fullmatch(str(value)):
            return value
        return self.hide(str(value))


def _name_of(fields: Mapping[Any, Any]) -> str:
    """The header, parameter or variable that an object is about."""
    source = fields.get("input")
    if isinstance(source, Mapping) and isinstance(settings := source.get("typed_config"), Mapping):
        # A predicate of Envoy's matching API.
        return next((str(name) for field, name in settings.items() if field != "@type"), "")
    return next((fields[field] for field in _NAME_FIELDS if isinstance(fields.get(field), str)), "")


def _fixed_secret_fields(fields: Mapping[Any, Any]) -> Collection[str]:
    """The secret fields of a Secret, a JSON Web Key, a list of Mixer, and a condition of nginx."""
    if fields.get("kind") == "Secret":
        return ("data", "stringData")
    if "kty" in fields:
        return _PRIVATE_JWK_FIELDS
    if _is_mixer_list(fields):
        return ("overrides", "entries")
    if "operand" in fields and is_secret_name(str(fields.get("value"))):
        return ("operand",)
    return ()


def _is_secret_field(field: str, value: Any, place: _Place) -> bool:
    """Whether the name of a field makes its whole value secret."""
    if "/" in field:
        return _SECRET_ANNOTATION.search(field) is not None
    if place.has_labels or not is_secret_name(field):
        return False
    if place.has_headers:
        return field != "key"
    if place.has_settings:
        return field != "code"
    return field not in _REFERENCE_FIELDS and _is_one_value(value)


def _is_mixer_list(fields: Mapping[Any, Any]) -> bool:
    """Whether these are the settings of Mixer's ``listchecker``, with other entries than addresses."""
    entries = fields.get("overrides") or (fields.get("entries") if "adapter" in fields else None)
    # The overrides of a quota or of metrics are objects.
    is_list = isinstance(entries, str | list | tuple) and all(isinstance(entry, str) for entry in entries)
    return is_list and fields.get("entryType", fields.get("entry_type")) != "IP_ADDRESSES"


def _is_one_value(value: Any) -> bool:
    """Whether a field with the name of a secret has a value, and not the settings of a feature such as sessions."""
    if isinstance(value, Mapping):
        return bool(value) and value.keys() <= _VALUE_FIELDS
    return isinstance(value, str)


def mask_data(value: Any, hide: Hide = _stars) -> Any:
    """A copy of a resource, a snapshot or other JSON without its secrets."""
    return _Masker(hide).mask(value)


def secrets_in(value: Any) -> set[str]:
    """The secret values in plain data, or in the objects of a resource."""
    found: set[str] = set()
    mask_data(value, hide=partial(_note, found))
    return found


def has_hidden_secrets(value: Any) -> bool:
    """Whether a resource has a mask. It must never be stored or applied, or the mask would become a valid key."""
    if isinstance(value, str):
        return HIDDEN in value or CHANGED in value
    if isinstance(value, Mapping):
        is_secret = value.get("kind") == "Secret"
        for data in (value.get("data"), value.get("stringData")) if is_secret else ():
            if HIDDEN_DATA in (data.values() if isinstance(data, Mapping) else (data,)):
                return True
        value = list(value.values())
    return isinstance(value, list | tuple) and any(map(has_hidden_secrets, value))


def secret_names_in(value: Any) -> frozenset[str]:
    """The headers and parameters that the objects of resources or snapshots compare, or set to a token."""
    masker = _Masker(_stars)
    masker.mask(value)
    return frozenset(masker.found_names)


def mask_file(text: str) -> str:
    """A page or a log that leaves the machine. Long base64 is masked too, because it may be a secret."""
    try:
        text = json.dumps(mask_data(json.loads(text)), indent=1)
    except (ValueError, RecursionError):
        text = mask_text(text)
    return text if "-----BEGIN CERTIFICATE" in text else _BASE64_BLOCK.sub(MASK, text)
