"""Finds TLS connections that cannot work, because a certificate of the configuration does not exist or cannot be used. Pure.

The snapshot of a proxy has only the names of Secrets and ConfigMaps. A proxy notices a missing one when it needs it:
clients cannot connect to the server, or requests get 503. Files on the proxy's machine are not checked.
"""

from __future__ import annotations

from collections.abc import Iterator

import attrs

from meshd.analysis.analyzers.istio.gateways import secret_problem
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.decision import Decision, DecisionStep, Verdict
from meshd.analysis.explain.endpoints import UNAVAILABLE
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.secrets import CA_SUFFIX, CONFIG_MAP_PREFIX, find_secret, secret_at, split_secret_name, value_of
from meshd.protocol.snapshot.cluster import TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.matches import single_secrets


def with_unusable_certificates(config: MeshConfiguration, scope: ProxyAttributes, decision: Decision) -> Decision:
    """The decision, or a failed connection if a certificate is missing."""
    reason = next(
        (detail for tls in config.server_tls(scope, decision) if (detail := _server_fault(config, scope, tls))), ""
    )
    if reason:
        step = DecisionStep("tls", -1, matched=False, because=reason, name=decision.filter_chain)
        # The handshake comes before everything that the other steps show.
        earlier_steps = tuple(each for each in decision.steps if each.at in {"listener", "chain"})
        return decision.reset_at_handshake(reason, (*earlier_steps, step))
    if decision.verdict is not Verdict.ALLOW:
        return decision
    cluster = config.cluster(scope, decision.cluster)
    if cluster is None or cluster.tls is None or not (reason := _client_fault(config, scope, cluster.tls)):
        return decision
    status = UNAVAILABLE if decision.route_config else 0
    verdict = Verdict.NO_HEALTHY_UPSTREAM if status else Verdict.RESET
    reason = f"the proxy cannot use TLS for {cluster.service or cluster.name}: {reason}"
    step = DecisionStep("cluster", -1, matched=False, because=reason, name=cluster.name)
    return attrs.evolve(
        decision, verdict=verdict, reason=reason, status=status, flags=("UF",), steps=(*decision.steps, step)
    )


def assumed_certificate(config: MeshConfiguration, scope: ProxyAttributes, decision: Decision) -> str:
    """The Secret or ConfigMap that the request needs for TLS to its destination, if no resource contains it; else ""."""
    cluster = config.cluster(scope, decision.cluster)
    tls = cluster.tls if cluster is not None and decision.verdict is Verdict.ALLOW else None
    if tls is None or tls.mode not in {TlsMode.SIMPLE, TlsMode.MUTUAL}:
        return ""
    for name in (tls.credential, *single_secrets(tls.validation)):
        if split_secret_name(name, scope.namespace) and secret_at(config.mesh.secrets, name, scope.namespace) is None:
            return f"assuming that {_resource_name(name, scope.namespace)} exists, because this configuration does not contain it"
    return ""


def _server_fault(config: MeshConfiguration, scope: ProxyAttributes, tls: DownstreamTls) -> str:
    """Why the proxy cannot accept TLS connections; "" if it can, or if this is unknown."""
    faults = [_key_pair_fault(config, scope, name) for name in (tls.certificate, *tls.certificates)]
    if tls.certificates and not all(faults):
        # The server uses the certificates that exist.
        faults = []
    if tls.validation and not tls.trust_anyone:
        faults.append(_authorities_fault(config, scope, tls.validation))
    return next(filter(None, faults), "")


def _client_fault(config: MeshConfiguration, scope: ProxyAttributes, tls: UpstreamTls) -> str:
    """Why the proxy cannot open TLS connections to a server; "" if it can, or if this is unknown."""
    if tls.mode not in {TlsMode.SIMPLE, TlsMode.MUTUAL}:
        return ""
    fault = _key_pair_fault(config, scope, tls.credential) if tls.credential else ""
    if fault or not tls.validation or tls.insecure_skip_verify:
        return fault
    secret = secret_at(config.mesh.secrets, tls.validation, scope.namespace)
    if secret is not None and value_of(secret, "tls.crt", "cert") and not value_of(secret, "ca.crt", "cacert"):
        # The certificate authorities of the operating system verify the server.
        return ""
    return _authorities_fault(config, scope, tls.validation)


def _authorities_fault(config: MeshConfiguration, scope: ProxyAttributes, names: str) -> str:
    """Why none of several sources has CA certificates."""
    faults = list(_faults_by_source(config, scope, names))
    return faults[0] if faults and all(faults) else ""


def _faults_by_source(config: MeshConfiguration, scope: ProxyAttributes, names: str) -> Iterator[str]:
    for name in single_secrets(names):
        if fault := _missing_reason(config, scope, name):
            yield fault
            continue
        secret = find_secret(config.mesh.secrets, scope, name, config.mesh.gateway_secrets)
        missing = secret is not None and not secret.ca
        yield f"{_resource_name(name, scope.namespace)} has no CA certificates (ca.crt)" if missing else ""


def _key_pair_fault(config: MeshConfiguration, scope: ProxyAttributes, name: str) -> str:
    """Why a certificate with its key cannot be used."""
    if fault := _missing_reason(config, scope, name):
        return fault
    secret = secret_at(config.mesh.secrets, name, scope.namespace)
    fault = secret_problem(secret, None) if secret is not None else ""
    return f"{_resource_name(name, scope.namespace)}: {fault}" if fault else ""


def _missing_reason(config: MeshConfiguration, scope: ProxyAttributes, name: str) -> str:
    """Why a Secret or ConfigMap certainly does not exist for this proxy.

    If the resources contain no others of this namespace, they may be kept elsewhere.
    """
    secret_key = split_secret_name(name, scope.namespace)
    if secret_key is None:
        return ""
    namespace, bare_name = secret_key
    if "/" in namespace:
        # The conversion of the Gateway API writes this for references that can never have a target.
        return f"its CA certificates would be in a {namespace.partition('/')[2]}, but proxies read them only from ConfigMaps"
    resource = _resource_name(name, scope.namespace)
    if secret_at(config.mesh.secrets, name, scope.namespace) is not None:
        usable = find_secret(config.mesh.secrets, scope, name, config.mesh.gateway_secrets) is not None
        return "" if usable else f"no ReferenceGrant allows the gateway to use {resource}"
    kind = "ConfigMap" if bare_name.startswith(CONFIG_MAP_PREFIX) else "Secret"
    is_certain = config.complete or any(each.kind == kind and each.namespace == namespace for each in config.documents)
    return f"there is no {resource}" if is_certain else ""


def _resource_name(name: str, namespace: str) -> str:
    """``Secret default/web``."""
    secret_key = split_secret_name(name, namespace)
    assert secret_key is not None
    namespace, name = secret_key
    kind = "ConfigMap" if name.startswith(CONFIG_MAP_PREFIX) else "Secret"
    return f"{kind} {namespace}/{name.removeprefix(CONFIG_MAP_PREFIX).removesuffix(CA_SUFFIX)}"
