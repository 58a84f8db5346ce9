"""``meshd proxy-config``: what only the running proxy knows. The control plane asks it."""

from __future__ import annotations

import base64
import json
import zlib
from collections.abc import Iterator
from contextlib import suppress
from urllib.parse import urlencode

from meshd.cli.clients.control import send_operator_request
from meshd.cli.output import emit, emit_data, print_message
from meshd.errors import WRONG_USAGE, MeshdError, StartError
from meshd.net.address import Address
from meshd.protocol.messages.admin import PageRequest, PageResponse
from meshd.protocol.messages.scraping import SECURE_MERGED_PORT, SECURE_PORT
from meshd.text import printable

SECRET_COLUMNS = ("name", "type", "status", "valid_cert", "serial_number", "not_after", "not_before")


def fetch_page(proxy: str, control: str, page: str, query: dict[str, str]) -> tuple[str, str]:
    """The full name of a proxy, and one of its admin pages.

    Raises:
        MeshdError: the control plane or the proxy does not return it.
    """
    if control.startswith("http://"):
        raise StartError("the console cannot query a proxy: use `meshd login`", exit_code=WRONG_USAGE)
    request = PageRequest(proxy, page, urlencode(query))
    hint = f"request {page} from the proxy's admin address"
    response = send_operator_request(control, PageResponse, "page", request, fallback_hint=hint)
    try:
        return response.proxy, zlib.decompress(base64.b64decode(response.packed)).decode()
    except (ValueError, zlib.error) as error:
        raise MeshdError(f"{response.proxy} sent an unreadable page: {error}") from error


def print_page(proxy: str, control: str, page: str, query: dict[str, str], output: str) -> None:
    """Print an admin page. Raises as ``fetch_page``."""
    name, text = fetch_page(proxy, control, page, query if output == "table" else {**query, "format": "json"})
    if output != "table":
        try:
            emit_data(output, json.loads(text))
        except ValueError as error:
            raise StartError("this page is only text: omit --output", exit_code=WRONG_USAGE) from error
        return
    if page == "/logging":
        print(f"{name}:")
    for line in text.splitlines():
        print(printable(line))


def print_secrets(proxy: str, control: str) -> bool:
    """Print the certificates that a proxy has. Returns whether it could be asked."""
    try:
        rows = [
            {key: str(row.get(key, "")) for key in SECRET_COLUMNS}
            for row in json.loads(fetch_page(proxy, control, "/secrets", {})[1])
        ]
    except (MeshdError, ValueError, TypeError, AttributeError) as error:
        print_message(f"only the names in the configuration are known: {error}")
        return False
    emit("table", SECRET_COLUMNS, rows, empty=f"meshd: {proxy} has no secrets")
    return True


def scraping_rows(proxy: str, control: str) -> Iterator[dict[str, object]]:
    """The metrics ports of a proxy that has secure ones, as rows of listeners. They are not in its configuration."""
    with suppress(MeshdError, ValueError, LookupError, TypeError, AttributeError):
        servers = json.loads(fetch_page(proxy, control, "/server_info", {})[1])["servers"]
        secure = [name for name in (SECURE_PORT, SECURE_MERGED_PORT) if name in servers]
        for name in filter(servers.get, ("stats", *secure) if secure else ()):
            address, takes = Address.parse(servers[name]), "HTTP over TLS" if name in secure else "HTTP"
            yield {"name": name, "address": address.host or "*", "port": address.port, "direction": "", "takes": takes}
