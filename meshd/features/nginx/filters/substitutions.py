"""Replaces texts in the body of a response while it arrives (``sub_filter``).

Source: https://nginx.org/en/docs/http/ngx_http_sub_module.html
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

import trio

from meshd.features.nginx.filters.compression import weaken_tag
from meshd.features.nginx.filters.request import NginxRequest
from meshd.features.nginx.filters.variables import Names, compile_text
from meshd.net.http.abc import Body
from meshd.net.http.headers import Headers
from meshd.protocol.snapshot.nginx import Substitutions
from meshd.request.exchange import Response

MAX_PART_SIZE: Final = 64 * 1024
"""Bytes. A part ends with the replacement that exceeds this size, so a long replacement cannot fill the memory."""


class SubstitutedBody:
    """Another body with replaced texts (``Body``). The searched texts are in lower case, and not empty."""

    def __init__(self, body: Body, replacements: Iterable[tuple[bytes, bytes]], *, once: bool) -> None:
        self._body = body
        self._replacements = list(replacements)
        self._once = once
        self._rest = b""
        self._needs_data = True

    @property
    def ended(self) -> bool:
        return self._body.ended and not self._rest

    @property
    def trailers(self) -> Headers | None:
        return self._body.trailers if self.ended else None

    async def receive(self) -> bytes:
        part = b""
        while not part and not self.ended:
            if self._needs_data:
                self._rest += await self._body.receive()
            else:
                await trio.lowlevel.checkpoint()
            part = self._next_part()
        return part

    def receive_nowait(self) -> bytes:
        if self._needs_data:
            self._rest += self._body.receive_nowait()
        return self._next_part()

    def _next_part(self) -> bytes:
        data, lower, part, position = self._rest, self._rest.lower(), bytearray(), 0
        end = len(data) if self._body.ended else self._undecided(lower)
        search = self._pattern().search
        while self._replacements and len(part) < MAX_PART_SIZE:
            match = search(lower, position)
            if match is None or match.start() >= end:
                break
            pair = next(each for each in self._replacements if each[0] == match[0])
            part += data[position : match.start()] + pair[1]
            position = match.end()
            if self._once:
                self._replacements.remove(pair)
                search = self._pattern().search
        self._needs_data = len(part) < MAX_PART_SIZE
        end = max(position, end) if self._needs_data else position
        self._rest = data[end:]
        return bytes(part) + data[position:end]

    def _pattern(self) -> re.Pattern[bytes]:
        return re.compile(b"|".join(re.escape(text) for text, _ in self._replacements))

    def _undecided(self, data: bytes) -> int:
        """The position from which the data could be the beginning of a text."""
        starts = (
            start
            for text, _ in self._replacements
            for start in range(max(0, len(data) - len(text) + 1), len(data))
            if text.startswith(data[start:])
        )
        return min(starts, default=len(data))


class BodyEditor:
    """The substitutions of one location."""

    def __init__(self, substitutions: Substitutions, names: Names) -> None:
        self._substitutions = substitutions
        self._pairs = [(compile_text(old, names), compile_text(new, names)) for old, new in substitutions.pairs]
        self._types = {each.encode() for each in substitutions.content_types}

    def __call__(self, request: NginxRequest, response: Response, content_type: bytes, *, is_empty: bool) -> None:
        head, headers = response.head, response.head.headers
        if (
            (head.length == 0 and head.status != 204)
            or is_empty
            or head.status == 101
            or self._types.isdisjoint((b"*", content_type))
        ):
            return
        replacements = [(text, new(request)) for old, new in self._pairs if (text := old(request).lower())]
        if not replacements:
            return
        # nginx also searches in compressed bytes, and would damage them.
        if head.status not in (204, 304) and b"content-encoding" not in headers:
            response.body = SubstitutedBody(response.body, replacements, once=self._substitutions.once)
            head.length = None
        if not self._substitutions.keeps_last_modified:
            headers.remove(b"last-modified")
            headers.remove(b"etag")
        else:
            weaken_tag(headers)
