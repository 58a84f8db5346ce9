"""Reads from a translated resource which secrets Envoy will request for it. Pure.

The resources are the only record of this, so a new kind of listener or cluster cannot miss its secrets.
"""

from __future__ import annotations

import json

from meshd.envoy.values import Json


def secret_references(resource: bytes) -> frozenset[str]:
    """The names of all ``SdsSecretConfig`` messages in a resource or a response."""
    names: set[str] = set()

    def visit(message: Json) -> Json:
        # Users choose the keys of some objects, such as the fields of an access log.
        source = message.get("sds_config")
        if isinstance(source, dict) and "resource_api_version" in source:
            names.add(message["name"])
        return message

    json.loads(resource, object_hook=visit)
    return frozenset(names)
