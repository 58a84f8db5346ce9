"""Adds file and line to the names of resources in texts about recorded requests.

A proxy knows which resource decides, but not its file. The control plane of this user knows the file.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache
from typing import Final

import attrs

from meshd.cli.clients.control import query_control_plane, resolve_control_plane
from meshd.cli.clients.meshes import has_default_control_plane
from meshd.errors import MeshdError
from meshd.net.clients.service import Limits
from meshd.protocol.messages.operator import ObjectsRequest, ObjectsResponse

RESOURCE_PATTERN: Final = re.compile(
    r"\b([A-Z][a-z][A-Za-z]+) ([a-z0-9][a-z0-9-]*)/([a-z0-9][a-z0-9.-]*[a-z0-9]|[a-z0-9])"
)
"""The names of resources in texts, such as ``PeerAuthentication istio-system/default``."""
COLUMN: Final = re.compile(r"(:[0-9]+):[0-9]+$")
LIMITS: Final = Limits(answer=1.0, total=1.0, body=1024 * 1024)
"""Seconds. The text is useful without the file, too."""
MAX_CACHED_POSITIONS: Final = 4096


@attrs.define(eq=False)
class ResourcePositions:
    """Finds the files of resources. ``control``: as for ``resolve_control_plane``."""

    _control: str = ""
    _failed: bool = False
    _position: Callable[[str, str, str], str] = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._position = lru_cache(MAX_CACHED_POSITIONS)(self._look_up)

    def add_to(self, text: str) -> str:
        """The text with the file and the line after each resource, if they are known."""
        return RESOURCE_PATTERN.sub(lambda match: match[0] + self._position(match[1], match[2], match[3]), text)

    def _look_up(self, kind: str, namespace: str, name: str) -> str:
        # `meshd tap` calls this from an event loop, and the request needs its own.
        with ThreadPoolExecutor(1) as thread:
            position = thread.submit(self._find, ObjectsRequest(kind, name, namespace)).result()
        return f" ({position})" if position else ""

    def _find(self, request: ObjectsRequest) -> str:
        if self._failed or not (self._control or has_default_control_plane()):
            return ""
        try:
            service = resolve_control_plane(self._control, fallback_hint="", limits=LIMITS)
            response = query_control_plane(service, ObjectsResponse, "objects", request)
        except MeshdError:
            self._failed = True
            return ""
        return next((COLUMN.sub(r"\1", row.origin) for row in response.objects), "")
