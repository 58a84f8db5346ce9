"""Translates the TLS settings of filter chains, and the network filter ``rbac``. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from meshd.config.model.patches.effects import Change, Effect, SettingsTranslator
from meshd.config.model.patches.filters.rbac import read_connection_rules
from meshd.config.model.patches.patch import Patch
from meshd.config.model.patches.values import Message, Untranslatable
from meshd.protocol.snapshot.ciphers import CIPHER_SUITES, ECDH_CURVES, split_suites
from meshd.protocol.snapshot.envoy import MANAGER, TCP_PROXY
from meshd.protocol.snapshot.listener import FilterChain
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.rbac import ConnectionRbac

NETWORK_RBAC: Final = "envoy.extensions.filters.network.rbac.v3.RBAC"
_VERSIONS: Final = ("TLSv1_2", "TLSv1_3")


def _read(value: Message) -> Iterator[Effect]:
    if not value.has("transport_socket"):
        return
    socket = value.message("transport_socket")
    context = socket.typed()
    # With another name, Istio replaces the settings of the chain, and its certificate with them.
    if socket.text("name") != "envoy.transport_sockets.tls" or not context.type.endswith(".v3.DownstreamTlsContext"):
        value.refuse("transport_socket", "with a name other than envoy.transport_sockets.tls, or another type")
    parameters = context.message("common_tls_context").message("tls_params")
    versions = (
        parameters.choice(f"tls_{each}_protocol_version", _VERSIONS, "TLS_AUTO") for each in ("minimum", "maximum")
    )
    suites = split_suites(parameters.texts("cipher_suites"))
    curves = parameters.texts("ecdh_curves")
    for name, values, supported in (("cipher_suites", suites, CIPHER_SUITES), ("ecdh_curves", curves, ECDH_CURVES)):
        if not set(values) <= set(supported):
            parameters.refuse(name, "with this value")
    yield Change(FilterChain, _with_tls, (*versions, suites, curves))


def _with_tls(
    chain: FilterChain, minimum: str, maximum: str, suites: tuple[str, ...], curves: tuple[str, ...]
) -> FilterChain:
    if (tls := chain.tls) is None:
        return chain
    # Istio's merge appends to lists.
    tls = attrs.evolve(
        tls,
        minimum_version=minimum if minimum in _VERSIONS else tls.minimum_version,
        maximum_version=maximum if maximum in _VERSIONS else tls.maximum_version,
        cipher_suites=tuple(dict.fromkeys((*tls.cipher_suites, *suites))),
        ecdh_curves=tuple(dict.fromkeys((*tls.ecdh_curves, *curves))),
    )
    return attrs.evolve(chain, tls=tls)


def read_network_rbac(patch: Patch, value: Message) -> Iterator[Effect]:
    """An ``rbac`` filter before the connection manager or the TCP proxy."""
    if patch.operation not in ("INSERT_FIRST", "INSERT_BEFORE") or patch.network_filter not in ("", MANAGER, TCP_PROXY):
        raise Untranslatable((*patch.path, "match"), "the network filter rbac at this position")
    if Direction.OUTBOUND in patch.directions:
        # The explicit proxy ports do not use the outbound filter chains.
        raise Untranslatable(
            (*patch.path, "match"), "the network filter rbac without the context GATEWAY or SIDECAR_INBOUND"
        )
    value.ignore("name")
    for rules in read_connection_rules(value.typed()):
        yield Change(FilterChain, _with_filter, (ConnectionRbac(attrs.evolve(rules, resource=patch.resource)),))


def _with_filter(chain: FilterChain, rbac: ConnectionRbac) -> FilterChain:
    return attrs.evolve(chain, filters=(*chain.filters, rbac))


CHAIN: Final = SettingsTranslator(_read, "`tls_params`: TLS 1.2 or 1.3, `cipher_suites`, `ecdh_curves`")
