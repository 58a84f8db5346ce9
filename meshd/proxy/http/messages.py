"""Counts the messages of gRPC calls.

They are counted between the filters of a route and its server, where gRPC-Web is already converted to gRPC. The metrics
grow during a call, because a stream may last for days. Their labels are known only when the response head arrives; the
messages before it are added then.
"""

from __future__ import annotations

from collections.abc import Awaitable

from meshd.proxy.http.body import WrappedBody
from meshd.proxy.http.request import ProxyExchange
from meshd.request.exchange import Response
from meshd.telemetry.metrics.istio import MessageCounter


def count_requests(exchange: ProxyExchange) -> MessageCounter:
    """Count the messages of the client, beginning before the first attempt. Messages that are sent again count once."""
    messages = MessageCounter()
    exchange.watch_body(messages.pass_on)
    return messages


async def count_responses(exchange: ProxyExchange, requests: MessageCounter, pending: Awaitable[Response]) -> Response:
    """Count the messages of the server, and publish the numbers of both directions."""
    response = await pending
    sent, received = exchange.config.message_metrics.series(exchange)
    requests.count_with(sent)
    if not response.local:
        messages = MessageCounter()
        messages.count_with(received)
        response.body = WrappedBody(response.body, messages.pass_on)
    return response
