"""The fields that protections share: the scope (``from``, ``to`` and ``when``), and the name of a Secret. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

from meshd.config.kinds.problems import Problem, error, with_paths
from meshd.config.kinds.security import Operation, Rule
from meshd.config.validation.security import check_rule_conditions
from meshd.config.yaml.document import Document

_LITERAL_KEYS: Final = tuple(f"request.headers[{name}]" for name in ("host", ":authority", ":path"))


def scope_of(policy: Any) -> Rule:
    """The scope of a resource."""
    return Rule(policy.from_, policy.to, policy.when)


def connection_scope(rule: Rule) -> Rule | None:
    """The alternatives that a TCP connection can match, which has no host, path, header or token; None for none."""
    sources = tuple(each for each in rule.from_ if not (each.source and each.source.requestPrincipals))
    operations = tuple(each for each in rule.to if not _needs_request(each.operation or Operation()))
    needs_request = any(each.key.startswith("request.") and each.values for each in rule.when)
    if needs_request or (rule.from_ and not sources) or (rule.to and not operations):
        return None
    return Rule(sources, operations, rule.when)


def _needs_request(operation: Operation) -> bool:
    return bool(operation.hosts or operation.methods or operation.paths)


def check_scope(document: Document) -> Iterator[Problem]:
    """A scope that selects less than its author expects would leave requests unprotected, so these are errors."""
    rule = scope_of(document.resource)
    yield from check_rule_conditions(document, rule, ("spec",))
    for path, condition in with_paths(rule.when, "spec", "when"):
        if condition.key.lower() in _LITERAL_KEYS:
            yield error((*path, "key"), "equivalent URLs would bypass this condition: use hosts or paths in `to`")
    for path, entry in with_paths(rule.to, "spec", "to"):
        operation = entry.operation or Operation()
        for at, text in with_paths(operation.paths, *path, "operation", "paths"):
            if not text.startswith(("/", "*")) or "?" in text or _has_literal_star(re.sub(r"\{\*\*?\}", "x", text)):
                yield error(at, f'"{text}" matches no path: write /admin, /admin/*, *.php or /users/{{*}}/keys')
        for at, text in with_paths(operation.hosts, *path, "operation", "hosts"):
            if "/" in text or not text.isascii() or _has_literal_star(text):
                yield error(at, f'"{text}" matches no host: write shop.example.com or *.example.com, in ASCII')
        for at, text in with_paths(operation.methods, *path, "operation", "methods"):
            if text != text.upper():
                yield error(at, f'"{text}" matches no method: write {text.upper()}')


def _has_literal_star(text: str) -> bool:
    return "*" in (text[1:] if text.startswith("*") else text[:-1])


def check_secret_name(name: str) -> Iterator[Problem]:
    """The field ``secret``."""
    if name and not re.fullmatch(r"[a-z0-9][-a-z0-9.]{0,252}", name):
        yield error(("spec", "secret"), "expected the name of a Secret in the namespace of this resource")
