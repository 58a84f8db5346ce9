"""Translates Envoy's ``header_mutation``. Pure.

Source: ``envoy/extensions/filters/http/header_mutation/v3/header_mutation.proto``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from meshd.config.model.patches.effects import HttpTranslator, Site
from meshd.config.model.patches.filters.fields import FILTERS, editable_name, header_mutation
from meshd.config.model.patches.values import Message
from meshd.protocol.snapshot.mutations import HeaderAction, HeaderMutation, HeaderMutations


@attrs.frozen
class _Settings:
    mutations: HeaderMutations
    specific_last: bool


def _read(config: Message) -> _Settings:
    return _Settings(_read_mutations(config), config.flag("most_specific_header_mutations_wins"))


def _read_mutations(config: Message) -> HeaderMutations:
    mutations = config.message("mutations")
    return HeaderMutations(
        tuple(map(_mutation, mutations.messages("request_mutations"))),
        tuple(map(_mutation, mutations.messages("response_mutations"))),
    )


def _mutation(message: Message) -> HeaderMutation:
    if message.has("remove"):
        return HeaderMutation(HeaderAction.REMOVE, editable_name(message, "remove"))
    if not message.has("append"):
        message.refuse_unread("append")
    return header_mutation(message.message("append"))


def _build(settings: _Settings, site: Site) -> Iterator[HeaderMutations]:
    levels = (settings.mutations, *(reversed(site.levels) if settings.specific_last else site.levels))
    request = tuple(each for level in levels for each in level.request)
    response = tuple(each for level in levels for each in level.response)
    if request or response:
        yield HeaderMutations(request, response)


HEADER_MUTATION: Final = HttpTranslator(
    "envoy.filters.http.header_mutation",
    (f"{FILTERS}.header_mutation.v3.HeaderMutation",),
    _read,
    _build,
    "`append` and `remove` for the headers of requests and responses",
    (f"{FILTERS}.header_mutation.v3.HeaderMutationPerRoute",),
    _read_mutations,
)
