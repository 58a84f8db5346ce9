"""Posts a message to the webhook. The path and the query of its URL are secret, so no error contains them."""

from __future__ import annotations

import re
from contextlib import closing
from http import HTTPStatus
from pathlib import Path
from typing import Final

import attrs

from meshd.control.health.notifications.formats import Format, Message, encode_message, format_of
from meshd.control.health.notifications.settings import NotifySettings, parse_webhook_url
from meshd.errors import ConfigError, MeshdError, ProtocolError
from meshd.net.clients.http import ClientContext, ServiceClient
from meshd.net.clients.service import REDIRECTS, Limits, Service, ServiceError, Trust, origin_of
from meshd.net.writes import run_write
from meshd.text import NotText, read_text
from meshd.units import KIB, MIB, SECONDS

LIMITS: Final = Limits(answer=10 * SECONDS, total=10 * SECONDS, body=1 * MIB, tries=1)
"""The outbox decides about retries. ``meshd notify test`` waits for the result."""
MAX_URL_FILE_SIZE: Final = 8 * KIB
_ERROR_CODE: Final = re.compile(rb"[a-z_]{1,50}")
"""The body of Slack's errors, such as ``channel_is_archived``."""
_CONNECTOR_ERROR: Final = re.compile(rb"Webhook message delivery failed|Teams endpoint returned HTTP error")
"""A connector of Teams reports failures, such as its rate limit, with the status 200."""
_URL_STATUSES: Final = frozenset({401, 403, 404, 405, 410})
_URL_ERROR: Final = re.compile(rb"(?i)invalid.webhook|webhook\.invalid|token|api.key|api.version")
"""Mattermost, Google Chat and Teams respond with 400 to a wrong URL, and to a message that they cannot take."""


class PostFailed(MeshdError):
    """The receiver has not accepted a message. ``retry_after``: the pause that it asks for, in seconds."""

    def __init__(self, problem: str, retry_after: float = 0.0) -> None:
        super().__init__(problem)
        self.retry_after = retry_after


@attrs.frozen
class Receiver:
    """The webhook of ``--notify``."""

    settings: NotifySettings
    context: ClientContext

    async def read_url(self) -> str:
        """Return the present URL. Its file may have changed. Raises PostFailed."""
        path = self.settings.url_file
        if path is None:
            return self.settings.url
        return await run_write(lambda: _read_url_file(path))

    async def post(self, message: Message) -> None:
        """Send a message once. Raises PostFailed."""
        url = await self.read_url()
        chat = format_of(url)
        body = encode_message(message, chat)
        name = f"the receiver at {origin_of(url).host}"
        service = Service(name, chat.request_url(url), trust=Trust(self.settings.roots), limits=LIMITS, external=True)
        try:
            with closing(ServiceClient(service, self.context)) as client:
                response = await client.request("POST", headers=[("content-type", "application/json")], body=body)
        except ServiceError as error:
            raise PostFailed(_describe(error, service, chat), error.retry_after) from None
        if _CONNECTOR_ERROR.search(response.body):
            raise PostFailed(f"{name} has accepted the request, but reports that it could not post the message")


def _read_url_file(path: Path) -> str:
    try:
        with path.open("rb") as file:
            return parse_webhook_url(read_text(file.read(MAX_URL_FILE_SIZE)))
    except OSError as error:
        raise PostFailed(f"--notify-file {path} cannot be read: {error.strerror}") from None
    except (ConfigError, NotText) as error:
        raise PostFailed(f"--notify-file {path} has no valid URL: {error}") from None


def _describe(error: ServiceError, service: Service, chat: Format) -> str:
    """Leave out what the receiver has sent. Mattermost's errors, many error pages and redirects repeat the path."""
    if isinstance(error.__cause__, ProtocolError):
        return f"{service.name} did not send a valid HTTP response; check the scheme and the port of the URL"
    if not error.status:
        return str(error)
    problem = f"{service.name} responded with status {error.status}"
    code = error.body.strip()
    if _ERROR_CODE.fullmatch(code) and code.decode() not in service.url:
        problem += f": {code.decode()}"
    if error.status in REDIRECTS:
        # Slack redirects a malformed URL to its documentation.
        return f"{problem}; check the URL and its scheme, because a working webhook does not redirect"
    if error.temporary or error.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return problem
    if error.status in _URL_STATUSES or (error.status == HTTPStatus.BAD_REQUEST and _URL_ERROR.search(error.body)):
        return f"{problem}; check the URL, and that the webhook and its channel still exist"
    return f"{problem}; it does not accept the message, which has the format of {chat.name}"
