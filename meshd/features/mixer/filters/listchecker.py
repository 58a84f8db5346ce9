"""The Mixer adapter listchecker with a providerUrl, whose list is refreshed in the background.

As in Istio, a loaded list remains valid for at most ``ttl`` if its server does not respond. Without a list, the proxy
cannot decide about a whitelist or a blacklist, also not with ``overrides`` alone: it refuses the request with 503.

Source: ``mixer/adapter/list/list.go`` of Istio 1.4.
"""

from __future__ import annotations

import trio

from meshd.features.mixer.filters.abc import (
    AdapterContext,
    AsyncHandler,
    Instance,
    Refusal,
    allow_unchecked,
    list_refusal,
)
from meshd.features.mixer.filters.lists import reader_of
from meshd.features.mixer.language.values import EvaluationError, to_text
from meshd.net.address import is_ip_literal
from meshd.net.grpc.wire import Code
from meshd.policy.lists.loader import ListReader, keep_list
from meshd.protocol.snapshot.mixer_rules import MixerAction


def make_provided_list(action: MixerAction, adapter_context: AdapterContext) -> AsyncHandler:
    """Create the adapter."""
    if adapter_context.context.surroundings is None:
        return allow_unchecked
    key = (action.entry_type, action.entries)
    content = keep_list(
        f"listchecker {action.handler}",
        action.provider,
        action.refresh,
        ListReader(key, reader_of(*key)),
        adapter_context.context,
    )

    async def handle(instance: Instance) -> Refusal | None:
        if not content.attempted.is_set():
            await content.wait_loaded()
        members = content.members
        if members is None or trio.current_time() - content.confirmed > action.ttl:
            raise EvaluationError(f"{action.handler} has no valid list: {content.problem}")
        text = to_text(instance.values["value"])
        if action.entry_type == "IP_ADDRESSES" and not is_ip_literal(text):
            return Refusal(Code.INVALID_ARGUMENT, f"{text} is not a valid IP address")
        return list_refusal(action, text, listed=bool(members.find(text)))

    return handle
