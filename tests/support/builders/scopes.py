"""Protections with a scope."""

from __future__ import annotations

HASH = "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="
"""Of the password ``secret``."""
USERS = f"users: ['ann:{HASH}']"


def resource(kind, spec, name="a", namespace="default"):
    metadata = f"{{name: {name}, namespace: {namespace}}}"
    return f"---\n{{apiVersion: meshd.dev/v1, kind: {kind}, metadata: {metadata}, spec: {{{spec}}}}}\n"


def to(fields):
    return f"to: [{{operation: {{{fields}}}}}]"
