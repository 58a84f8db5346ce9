"""The content type that nginx gives the text of ``return``. Pure.

Source: nginx's ``mime.types``, without its formats for office documents, audio, video and installers.
"""

from __future__ import annotations

import re
from typing import Final

_EXTENSIONS: Final = """
text/html:html,htm,shtml text/css:css text/xml:xml text/plain:txt text/x-component:htc
application/javascript:js application/json:json application/atom+xml:atom application/rss+xml:rss
application/xhtml+xml:xhtml application/pdf:pdf application/zip:zip application/wasm:wasm
application/java-archive:jar,war,ear application/x-x509-ca-cert:der,pem,crt application/x-perl:pl,pm
application/vnd.apple.mpegurl:m3u8 application/vnd.ms-fontobject:eot application/octet-stream:bin,exe,dll
image/gif:gif image/jpeg:jpeg,jpg image/png:png image/svg+xml:svg,svgz image/webp:webp image/avif:avif image/x-icon:ico
font/woff:woff font/woff2:woff2
"""
_TYPES: Final = {
    extension: content_type
    for content_type, _, extensions in (each.partition(b":") for each in _EXTENSIONS.encode().split())
    for extension in extensions.split(b",")
}
_EXTENSION: Final = re.compile(rb"(?<=[^/])\.([^./]+)\Z")


def content_type_of(path: bytes) -> bytes | None:
    """The type for the extension of a path."""
    found = _EXTENSION.search(path)
    return _TYPES.get(found[1].lower()) if found else None
