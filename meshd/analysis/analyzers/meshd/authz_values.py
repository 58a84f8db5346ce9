"""Values in AuthorizationPolicies that match no request, or that Istio's proxies let a request avoid. Pure.

Source: Istio's pages on security best practices and on path normalization; Envoy's ``path_utility.cc``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.analysis.analyzers.fields import field_values, policy_operations, policy_sources
from meshd.analysis.analyzers.typos import Names
from meshd.config.kinds.fields import TRUE
from meshd.config.kinds.mesh.config import NormalizationType
from meshd.config.kinds.problems import Level, Problem, with_paths
from meshd.config.kinds.security import (
    ALL_SPELLINGS,
    CALLER_FIELDS,
    PRINCIPALS,
    TRUST_DOMAINS,
    Action,
    AuthorizationPolicy,
    Operation,
    Rule,
    Source,
)
from meshd.config.model.callers import NamedCaller, named_callers
from meshd.config.model.codes import Code
from meshd.config.model.hosts import DOMAIN
from meshd.config.model.routing.request_values import encode_for_path
from meshd.config.yaml.document import Document, Path

NEVER_MATCHES: Final = Code(
    "MD0054",
    "PolicyNeverMatches",
    Level.WARNING,
    "A value of an AuthorizationPolicy matches no request, so its rule has no effect.",
    "Write the value as it appears in requests: methods in uppercase, and normalized paths with a leading slash "
    "and no query string. A path is no regular expression.",
)
HOST_WITHOUT_PORT: Final = Code(
    "MD0056",
    "HostWithoutPort",
    Level.WARNING,
    "Where Istio's own proxies run, requests can reach a denied host by adding a port to the Host header.",
    "Add the host with :* as well.",
)


NONE, BASE = NormalizationType.NONE, NormalizationType.BASE
MERGE, DECODE = NormalizationType.MERGE_SLASHES, NormalizationType.DECODE_AND_MERGE_SLASHES
NORMALIZATION_ORDER: Final = (NONE, BASE, MERGE, DECODE)
"""From the weakest to the strongest."""


def normalization_of(context: AnalyzerContext) -> NormalizationType:
    """The path normalization of the mesh."""
    mode = context.mesh.config.pathNormalization.normalization
    return BASE if mode is NormalizationType.DEFAULT else mode


UNNORMALIZED_PATTERNS: Final = (
    (
        re.compile(r"/\.\.?(?=/|$)"),
        BASE,
        'proxies resolve dot segments before they check policies: write the path without "."',
    ),
    (re.compile(r"\\"), BASE, 'proxies replace backslashes with slashes before they check policies: write "/"'),
    (
        re.compile(r"%(?:2[dDeE]|3[0-9]|4[1-9a-fA-F]|5[0-9aAfF]|6[1-9a-fA-F]|7[0-9aAeE])"),
        BASE,
        "proxies decode letters, digits and -._~ before they check policies: write them without escapes",
    ),
    (re.compile(r"//"), MERGE, 'proxies merge several slashes into one before they check policies: write "/"'),
    (re.compile(r"%(?:2[fF]|5[cC])"), DECODE, 'proxies decode encoded slashes before they check policies: write "/"'),
)
"""Text that no normalized path contains, the weakest mode for which this is true, and the correct spelling."""


_USUAL_DOMAIN: Final = Names([DOMAIN])
_WITHOUT_DOMAIN: Final = re.compile(r"/?ns/|[^./]+/[^/]+$")
"""``ns/shop/sa/web``, and ``shop/web`` as in ``serviceAccounts``."""
DOT_FILES: Final = "/.*"
"""As a denied path, it may mean files such as ``/.env``."""
_PATTERN_SYNTAX: Final = re.compile(r"\.[*+]|\^|\$$|\\[dw.]|\[[^]]*-[^]]*\]|\([^)]*\||.\*.|^\*.+\*$")


def looks_like_pattern(value: str) -> bool:
    """Whether a path is written as a regular expression, or has a wildcard where a policy allows none."""
    return bool(_PATTERN_SYNTAX.search(value.replace("{**}", "x").replace("{*}", "x")))


@analyzer(
    "meshd.PolicyValues",
    "values in policies match requests, and requests cannot bypass them",
    NEVER_MATCHES,
    HOST_WITHOUT_PORT,
)
@for_each(AuthorizationPolicy)
def check_policy_values(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds values that match nothing, and values that requests can easily bypass."""
    mode = normalization_of(context)
    policy: AuthorizationPolicy = document.resource
    for caller in named_callers(policy):
        yield from _check_caller(caller)
    for path, source in policy_sources(policy):
        yield from _check_exclusions(source, (field.name for field in CALLER_FIELDS), path)
    for path, operation in policy_operations(policy):
        yield from _check_operation(operation, policy.action, mode, path)
        yield from _check_patterns(operation, policy, path)
        if document.annotations.get(ALL_SPELLINGS) not in TRUE and policy.action in {Action.ALLOW, Action.DENY}:
            hosts = "hosts" if policy.action is Action.DENY else "notHosts"
            yield from _bypassed_hosts(getattr(operation, hosts), (*path, hosts))
    for path, rule in with_paths(policy.rules, "spec", "rules"):
        yield from _check_conditions(rule, path)


def _check_caller(caller: NamedCaller) -> Iterator[Problem]:
    path, field, value = caller
    is_misspelt = _USUAL_DOMAIN.misspelt_as(value.partition("/")[0])
    if field == TRUST_DOMAINS and is_misspelt:
        yield NEVER_MATCHES.problem(
            path, f'no caller has the trust domain "{value}"; did you mean {DOMAIN}?', at_value=True
        )
    is_incomplete = "*" not in value and ("/" not in value or _WITHOUT_DOMAIN.match(value))
    if field == PRINCIPALS and (is_misspelt or is_incomplete):
        yield NEVER_MATCHES.problem(
            path,
            f'"{value}" is not a possible principal of a caller: write "cluster.local/ns/NAMESPACE/sa/ACCOUNT", '
            'or "*" with the beginning or the end of a principal',
            at_value=True,
        )


def _check_exclusions(value: Source | Operation, names: Iterable[str], path: Path) -> Iterator[Problem]:
    """Finds lists whose values are all excluded again."""
    for name in names:
        included = set(getattr(value, name))
        excluded = set(getattr(value, f"not{name[0].upper()}{name[1:]}"))
        if included and (included <= excluded or "*" in excluded):
            yield NEVER_MATCHES.problem(
                (*path, name),
                f"this never matches: not{name[0].upper()}{name[1:]} excludes all values of {name}; remove one of them",
            )


def _check_operation(operation: Operation, action: Action, mode: NormalizationType, path: Path) -> Iterator[Problem]:
    yield from _check_exclusions(operation, ("hosts", "ports", "methods", "paths"), path)
    # A denied method is compared in any case.
    allowed_methods = "methods" if action is Action.ALLOW else "notMethods"
    for value_path, value in field_values(operation, path, allowed_methods):
        if value != value.upper():
            message = f'"{value}" matches no request: methods are case-sensitive; write "{value.upper()}"'
            yield NEVER_MATCHES.problem(value_path, message, at_value=True)
    for value_path, value in field_values(operation, path, "paths", "notPaths"):
        yield from _check_path(value, mode, value_path)
    for value_path, value in field_values(operation, path, "hosts", "notHosts"):
        if "/" in value:
            message = f'"{value}" matches no host: write it without a scheme and a path'
            yield NEVER_MATCHES.problem(value_path, message, at_value=True)


def _check_patterns(operation: Operation, policy: AuthorizationPolicy, path: Path) -> Iterator[Problem]:
    """Nobody denies all paths to all callers with a pattern."""
    rule = policy.rules[int(path[2])]
    denies_everyone = policy.action is Action.DENY and not (rule.from_ or rule.when)
    for value_path, value in field_values(operation, path, "paths", "notPaths"):
        means_files = value == DOT_FILES and (denies_everyone or "notPaths" in value_path)
        # The validation reports a wildcard in another place.
        has_other_wildcard = "*" in value[1:-1] or value.count("*") > 1
        if looks_like_pattern(value) and not (means_files or has_other_wildcard):
            message = (
                f'"{value}" is compared as plain text: a path is no regular expression, and has one * at its beginning '
                'or its end; write "/admin/*", or "/users/{*}/admin" for any segment'
            )
            yield NEVER_MATCHES.problem(value_path, message, at_value=True)


def _check_path(value: str, mode: NormalizationType, path: Path) -> Iterator[Problem]:
    if looks_like_pattern(value):
        return
    detail = ""
    if value[:1] not in {"/", "*", "{"}:
        detail = f'paths begin with a slash; write "/{value}"'
    elif "?" in value or "#" in value:
        detail = "paths exclude the query string; write only the part before it"
    elif encoded := encode_for_path(value):
        detail = f'clients encode spaces and other special characters; write "{encoded}"'
    else:
        for pattern, min_mode, reason in UNNORMALIZED_PATTERNS:
            if NORMALIZATION_ORDER.index(mode) >= NORMALIZATION_ORDER.index(min_mode) and pattern.search(value):
                detail = f"{reason} (pathNormalization {mode.value})"
                break
    if detail:
        yield NEVER_MATCHES.problem(path, f'"{value}" matches no request: {detail}', at_value=True)


def _bypassed_hosts(values: tuple[str, ...], path: Path) -> Iterator[Problem]:
    """Finds denied hosts that requests can reach in Istio with a port, or with a dot at the end of the host."""
    denied = set(values)
    for index, value in enumerate(values):
        if value.endswith("*") or re.search(r":\d+$", value) or f"{value}:*" in denied or "/" in value:
            continue
        sample = f"x{value[1:]}" if value.startswith("*") else value
        hint = (
            "a pattern can have only one wildcard, so list the allowed hosts instead"
            if value.startswith("*")
            else f'add "{value}:*" and "{value}.", or preferably list the allowed hosts'
        )
        yield HOST_WITHOUT_PORT.problem(
            (*path, index),
            f'in Istio, requests with "Host: {sample}:80" and "Host: {sample}." bypass this rule, because '
            f"Istio compares the host as it is sent; meshd denies them, too; {hint}",
            at_value=True,
        )


def _check_conditions(rule: Rule, path: Path) -> Iterator[Problem]:
    for index, condition in enumerate(rule.when):
        included, excluded = set(condition.values), set(condition.notValues)
        if included and (included <= excluded or "*" in excluded):
            yield NEVER_MATCHES.problem(
                (*path, "when", index, "values"),
                f"this never matches: notValues excludes all values of {condition.key}; remove one of them",
            )
