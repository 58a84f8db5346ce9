"""Compiles PeerAuthentications (mutual TLS) and RequestAuthentications (JSON Web Tokens). Pure.

As in Istio, all token rules for a workload apply together, sorted by issuer.

Source: Istio's ``pilot/pkg/security/authn/policy_applier.go`` (``ComposePeerAuthentication`` for PeerAuthentications)
and ``pilot/pkg/security/authz/model/generator.go``.
"""

from __future__ import annotations

import json
from collections.abc import Container, Iterable
from operator import itemgetter
from typing import Any, Final

import attrs

from meshd.config.compiler.policies.selection import applies_to
from meshd.config.kinds import security as api
from meshd.config.kinds.fields import Map
from meshd.config.kinds.security import MutualTLSMode, PeerAuthentication
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.proxy import SERVICE_LABEL
from meshd.config.model.resource import NamedResource, selector_labels
from meshd.config.model.settings import ROOT_NAMESPACE
from meshd.protocol.messages.docker import ALL_PERMISSIVE, BEHIND_PASSWORD, PERMISSIVE_PORTS, permissive_ports
from meshd.protocol.snapshot.filters import TokenRule, TokenRules
from meshd.protocol.snapshot.listener import LocalOnly
from meshd.text import json_object

Policy = NamedResource[PeerAuthentication]


@attrs.frozen
class EffectiveMtlsMode:
    """The mode of a port. ``policy`` is None if no policy sets it, so that the default applies.

    ``path`` is the field that decides, ``spec.mtls.mode`` or ``spec.portLevelMtls["9090"].mode``. Without a policy, it
    is the label that decides, or "".
    """

    mode: MutualTLSMode = MutualTLSMode.PERMISSIVE
    policy: Policy | None = None
    path: str = ""
    local_only: LocalOnly | None = None
    """Set if PERMISSIVE applies only to clients on the workload's machine, and all others need mutual TLS."""


def peer_authentications_for(
    policies: Iterable[Policy], namespace: str, root_namespace: str = ROOT_NAMESPACE
) -> tuple[Policy, ...]:
    """The policies that may apply to a workload of ``namespace``: those of the root namespace, and its own.

    Policies of the root namespace with a selector apply to no workload (Istio). The root's policies come first, so
    that ``mode_at`` does not need the name of the root namespace.
    """
    listed = tuple(policies)
    root = tuple(each for each in listed if each.namespace == root_namespace and not selector_labels(each.resource))
    in_namespace = tuple(each for each in listed if each.namespace == namespace != root_namespace)
    return root + in_namespace


@attrs.frozen
class PeerAuthenticationIndex:
    """PeerAuthentications with their rank, by namespace and one label of their selector ("" for those without)."""

    _by_label: dict[tuple[str, str, str], list[tuple[int, Policy]]]

    @classmethod
    def of(cls, policies: Iterable[Policy]) -> PeerAuthenticationIndex:
        """The index of policies, the oldest first."""
        by_label: dict[tuple[str, str, str], list[tuple[int, Policy]]] = {}
        for rank, policy in enumerate(policies):
            keys = [(policy.namespace, *pair) for pair in selector_labels(policy.resource).items()]
            key = min(keys, key=lambda each: len(by_label.get(each, ())), default=(policy.namespace, "", ""))
            by_label.setdefault(key, []).append((rank, policy))
        return cls(by_label)

    def find(self, namespace: str, labels: Iterable[tuple[str, str]], root_namespace: str) -> tuple[Policy, ...]:
        """``peer_authentications_for``, without most of the policies that cannot select workloads with these labels."""
        keys = {(root_namespace, "", ""), (namespace, "", ""), *((namespace, *pair) for pair in labels)}
        ranked = sorted((each for key in keys for each in self._by_label.get(key, ())), key=itemgetter(0))
        return peer_authentications_for((policy for _, policy in ranked), namespace, root_namespace)


def disables_mtls(policy: Policy) -> bool:
    """Whether a policy has the mode DISABLE for any port."""
    modes = (policy.resource.mtls, *policy.resource.portLevelMtls.values())
    return any(each is not None and each.mode is MutualTLSMode.DISABLE for each in modes)


def without_disable(policy: Policy) -> Policy:
    """The policy with PERMISSIVE instead of DISABLE. Pods in ambient mode always accept mutual TLS."""

    def permissive(mtls: Any) -> Any:
        is_off = mtls is not None and mtls.mode is MutualTLSMode.DISABLE
        return attrs.evolve(mtls, mode=MutualTLSMode.PERMISSIVE) if is_off else mtls

    spec = policy.resource
    ports = Map({port: permissive(each) for port, each in spec.portLevelMtls.items()})
    return attrs.evolve(policy, resource=attrs.evolve(spec, mtls=permissive(spec.mtls), portLevelMtls=ports))


def mode_at(
    policies: tuple[Policy, ...], namespace: str, labels: tuple[tuple[str, str], ...], port: int
) -> MutualTLSMode:
    """The mode of a workload's port, which is never UNSET."""
    return effective_mtls_mode(policies, namespace, labels, port).mode


def effective_mtls_mode(
    policies: tuple[Policy, ...],
    namespace: str,
    labels: tuple[tuple[str, str], ...],
    port: int,
    *,
    has_upstream: bool = False,
    gateway_only_ports: Container[tuple[str, str, int]] = (),
) -> EffectiveMtlsMode:
    """The mode of a workload's port, and the policy that sets it.

    Args:
        policies: The result of ``peer_authentications_for`` for the namespace, the oldest first.
        namespace: The namespace of the workload.
        labels: The labels of the workload.
        port: The application's port.
        has_upstream: Whether a sidecar with ``--upstream`` forwards this port. Its default is only for its own machine.
        gateway_only_ports: Those of the mesh.

    The oldest policy of each scope counts: that of the mesh, that of the namespace, and that of the workload (with a
    matching selector). UNSET inherits the mode of the scope above, and the default is PERMISSIVE.
    A container's label for its published ports replaces STRICT, and a gateway's protection restricts PERMISSIVE,
    unless the policy names the port.
    """
    mode = EffectiveMtlsMode()
    of_root = (each for each in policies if each.namespace != namespace)
    of_namespace = (each for each in policies if each.namespace == namespace and not selector_labels(each.resource))
    for level in (of_root, of_namespace):
        mode = _inherit_mode(mode, next(level, None))
    workload = _workload_policy(policies, namespace, labels)
    mode = _inherit_mode(mode, workload)
    if workload is not None:
        port_mtls = workload.resource.portLevelMtls.get(str(port))
        if port_mtls is not None and port_mtls.mode is not MutualTLSMode.UNSET:
            return EffectiveMtlsMode(port_mtls.mode, workload, f'spec.portLevelMtls["{port}"].mode')
    if mode.mode is MutualTLSMode.STRICT and (ALL_PERMISSIVE in labels or port in permissive_ports(labels)):
        mode = EffectiveMtlsMode(path=PERMISSIVE_PORTS)
    is_gateway_only = not has_upstream and (namespace, dict(labels).get(SERVICE_LABEL), port) in gateway_only_ports
    if mode.mode is MutualTLSMode.PERMISSIVE and (BEHIND_PASSWORD in labels or is_gateway_only):
        return EffectiveMtlsMode(local_only=LocalOnly.PASSWORD)
    if has_upstream and not mode.path:
        return EffectiveMtlsMode(local_only=LocalOnly.UPSTREAM)
    return mode


def ports_with_mode(
    policies: tuple[Policy, ...], namespace: str, labels: tuple[tuple[str, str], ...]
) -> tuple[int, ...]:
    """The ports of a workload that its own policy or its labels list."""
    workload = _workload_policy(policies, namespace, labels)
    ports = set(permissive_ports(labels))
    if workload is not None:
        ports.update(int(port) for port in workload.resource.portLevelMtls if port.isascii() and port.isdigit())
    return tuple(sorted(ports))


def _workload_policy(
    policies: tuple[Policy, ...], namespace: str, labels: tuple[tuple[str, str], ...]
) -> Policy | None:
    workload_labels = dict(labels)
    with_selector = (each for each in policies if each.namespace == namespace and selector_labels(each.resource))
    return next(
        (each for each in with_selector if selects(selector_labels(each.resource).items(), workload_labels)), None
    )


def _inherit_mode(inherited: EffectiveMtlsMode, policy: Policy | None) -> EffectiveMtlsMode:
    mtls = policy.resource.mtls if policy is not None else None
    if mtls is None or mtls.mode is MutualTLSMode.UNSET:
        return inherited
    return EffectiveMtlsMode(mtls.mode, policy, "spec.mtls.mode")


LIST_CLAIMS: Final = ("permission", "scope")
"""Claims that are always lists, separated by spaces (Istio)."""
DEFAULT_JWKS_TIMEOUT: Final = 5.0

_PUBLIC_KEY_MEMBERS: Final = ("kty", "kid", "alg", "use", "key_ops", "crv", "n", "e", "x", "y")
"""The public members of a key. The other members can sign tokens, so they must not leave the control plane."""


def rules_for(
    policies: Iterable[NamedResource[api.RequestAuthentication]],
    namespace: str,
    labels: tuple[tuple[str, str], ...],
    root_namespace: str,
) -> tuple[api.JWTRule, ...]:
    """The rules of all RequestAuthentications for a workload, sorted by issuer."""
    workload_labels = dict(labels)
    applicable = (policy for policy in policies if applies_to(policy, namespace, workload_labels, root_namespace))
    return tuple(
        sorted((rule for policy in applicable for rule in policy.resource.jwtRules), key=lambda rule: rule.issuer)
    )


@attrs.frozen
class MeshIssuer:
    """The issuer of the tokens of the mesh's own workloads (JWT-SVIDs), and its public keys."""

    name: str
    jwks: str

    @classmethod
    def of(cls, trust_domain: str, jwks: str) -> MeshIssuer:
        """The issuer for a trust domain."""
        return cls(f"spiffe://{trust_domain}", jwks)


def compile_tokens(rules: tuple[api.JWTRule, ...], mesh_issuer: MeshIssuer, *, reroute: bool) -> TokenRules | None:
    """The result of ``rules_for`` as one filter; None if there is nothing to verify.

    Args:
        rules: The rules.
        mesh_issuer: The issuer of the mesh, whose keys need no configuration.
        reroute: Whether routes may depend on claims, which is only so at gateways.
    """
    return TokenRules(tuple(_rule(rule, mesh_issuer) for rule in rules), reroute=reroute) if rules else None


def _rule(rule: api.JWTRule, mesh_issuer: MeshIssuer) -> TokenRule:
    jwks = rule.jwks or (mesh_issuer.jwks if rule.issuer == mesh_issuer.name and not rule.jwksUri else "")
    return TokenRule(
        issuer=rule.issuer,
        audiences=rule.audiences,
        keys=_public_jwks(jwks) if jwks else "",
        keys_url=rule.jwksUri,
        timeout=rule.timeout or DEFAULT_JWKS_TIMEOUT,
        headers=tuple((header.name.lower(), header.prefix) for header in rule.fromHeaders),
        parameters=rule.fromParams,
        cookies=rule.fromCookies,
        keep=rule.forwardOriginalToken,
        payload_header=rule.outputPayloadToHeader,
        claim_headers=tuple((output.header, output.claim) for output in rule.outputClaimToHeaders),
        lists=tuple(sorted({*LIST_CLAIMS, *rule.spaceDelimitedClaims})),
        required=rule.presence is api.Presence.REQUIRED,
    )


def _public_jwks(text: str) -> str:
    """A key set without private members. An invalid set becomes an empty one, so that no token is accepted."""
    data = json_object(text)
    keys = [] if data is None else data.get("keys", [data])
    asymmetric = (
        [key for key in keys if isinstance(key, dict) and key.get("kty") != "oct"] if isinstance(keys, list) else []
    )
    public = [{name: key[name] for name in _PUBLIC_KEY_MEMBERS if name in key} for key in asymmetric]
    return json.dumps({"keys": public}, separators=(",", ":"))
