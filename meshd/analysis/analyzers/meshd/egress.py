"""Finds EgressPolicies whose headers the proxies cannot send. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.config.compiler.clusters import Client, compile_clusters
from meshd.config.compiler.egress import unsafe_cluster_reason
from meshd.config.extensions.egress_policy import EgressPolicy
from meshd.config.kinds.problems import Level, MissingKind, MissingTarget, Problem, with_paths
from meshd.config.kinds.registry import CORE
from meshd.config.model.codes import Code
from meshd.config.model.discovery.services import Service
from meshd.config.model.mesh import Mesh
from meshd.config.model.routing.rules import destination_hosts
from meshd.config.model.routing.scope import DEFAULT_EGRESS, Imports, sidecar_of
from meshd.config.model.secrets import CREDENTIAL_KEY, credential_problem, credential_text
from meshd.config.yaml.document import Document

KEY_MISSING: Final = Code(
    "MD0380",
    "EgressKeyMissing",
    Level.WARNING,
    "The Secret for a key of an EgressPolicy is missing or invalid. Requests to the host get 503.",
    "Store the key with `meshd external add`, or create the Secret with the key `credential` in the policy's namespace.",
)
KEY_NOT_SENT: Final = Code(
    "MD0381",
    "EgressKeyNotSent",
    Level.WARNING,
    "The host of an EgressPolicy with keys has no HTTP port with verified TLS. Proxies refuse its requests.",
    "Give the host a ServiceEntry with an HTTP port in the policy's namespace, and a DestinationRule with the TLS mode "
    "SIMPLE for that port.",
)


@analyzer("meshd.EgressKeys", "proxies can send the headers of EgressPolicies", KEY_MISSING, KEY_NOT_SENT)
@for_each(EgressPolicy)
def unsent_headers(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Checks the Secrets, and the TLS settings that the callers get."""
    policy: EgressPolicy = document.resource
    for path, key in with_paths(policy.keys, "spec", "keys"):
        name = f"Secret {document.namespace}/{key.secret}"
        secret = context.secret(document.namespace, key.secret)
        if secret is not None and (problem := credential_problem(credential_text(secret))):
            yield KEY_MISSING.problem((*path, "secret"), f"the key {CREDENTIAL_KEY} of {name} {problem}")
        elif not context.has("Secret", CORE, document.namespace, key.secret):
            missing = MissingTarget(MissingKind.SECRET, key.secret)
            message = f"there is no {name} with the key {CREDENTIAL_KEY}, so requests to {policy.host} get 503"
            yield KEY_MISSING.problem((*path, "secret"), message, missing=missing)
    callers = sorted({account.partition("/")[0] for account in policy.accounts(document.namespace)})
    reasons = (reason for viewer in callers for reason in _connection_problems(context, document, viewer))
    if policy.keys and (reason := next(reasons, "")):
        message = f"proxies refuse the requests, because {reason}"
        yield KEY_NOT_SENT.problem(("spec", "host"), message, at_value=True, missing=context.missing_host(policy.host))


def _connection_problems(context: AnalyzerContext, document: Document, viewer: str) -> Iterator[str]:
    host = document.resource.host
    service = context.mesh.service(host, viewer)
    ports = () if service is None else [port.number for port in service.ports if port.protocol.may_be_http]
    if service is None or not ports:
        yield f"the namespace {viewer} sees no ServiceEntry with an HTTP port for {host}"
        return
    if sidecar := _hiding_sidecar(context.mesh, service, viewer):
        yield f'{sidecar} hides {host} from the namespace {viewer}: add "{service.namespace}/{host}" to its hosts'
    rules = context.hosts.rules_for(service, viewer, ())
    clusters = compile_clusters(service, rules, Client(trust_domains=(), gateway=False), "")
    reasons = [unsafe_cluster_reason(cluster, document.namespace) for cluster in clusters if cluster.port in ports]
    # With an egress gateway, only one of the ports has TLS.
    if all(reasons):
        yield reasons[0]


def _hiding_sidecar(mesh: Mesh, service: Service, viewer: str) -> str:
    """The Sidecar of a namespace, if none of its workloads can see the service; else ""."""
    default = sidecar_of(mesh, viewer, ())
    if default is None:
        return ""
    sidecars = (default, *(each for each in mesh.sidecars if each.namespace == viewer))
    listeners = (listener for each in sidecars for listener in each.resource.egress or (DEFAULT_EGRESS,))
    imports = [Imports.of(listener.hosts, viewer) for listener in listeners]
    if any(each.service(service) for each in imports):
        return ""
    # An imported VirtualService brings its destinations with it.
    routing = [rule for rule in mesh.virtual_services if service.host in destination_hosts(rule)]
    may_be_routed = any({rule.namespace, "*"} & each.listed.keys() for rule in routing for each in imports)
    return "" if may_be_routed else str(default)
