"""Reports a caller that a policy names, but that no known workload can be. Pure.

Most callers may run elsewhere or later, so only a typo of a known one counts. A project of ``meshd up`` knows all of its
own processes. There, a typo is an error, and another unknown name is a warning, because a server may have it.
"""

from __future__ import annotations

from collections.abc import Iterator

from meshd.analysis.analyzers.meshd.protections import COVERS_NO_TRAFFIC
from meshd.analysis.protections.coverage import Coverage, Policy
from meshd.config.kinds.fields import DEFAULT_NAMESPACE
from meshd.config.kinds.problems import ANY_RESOURCE, Level, Problem
from meshd.config.kinds.security import NAMESPACES, PRINCIPALS
from meshd.config.model.callers import NamedCaller, named_callers
from meshd.config.yaml.namespaces import LOCAL_ANNOTATION


def caller_problems(coverage: Coverage, policy: Policy) -> Iterator[Problem]:
    """One problem for each such value."""
    for caller in named_callers(policy.resource):
        if meant := _meant_value(coverage, caller, policy.namespace):
            part = "namespace" if caller.field == NAMESPACES else "identity"
            message = f'no known workload has the {part} "{caller.value}"; did you mean {meant}?'
            level = Level.ERROR if coverage.is_project else None
            yield COVERS_NO_TRAFFIC.problem(caller.path, message, at_value=True, level=level)
        elif (
            coverage.is_project
            and _is_missing_process(coverage, caller, policy.namespace)
            and not _is_local(coverage, policy)
        ):
            message = f'no line of the Procfile has the identity "{caller.value}": correct it, or add that line'
            yield COVERS_NO_TRAFFIC.problem(caller.path, message, at_value=True, missing=ANY_RESOURCE)


def _meant_value(coverage: Coverage, caller: NamedCaller, own_namespace: str) -> str:
    """The value without its typo; "" if it has none."""
    if caller.field == NAMESPACES:
        return coverage.caller_namespaces.misspelt_as(caller.value)
    identity = caller.identity(own_namespace)
    meant = identity.is_exact and coverage.accounts.misspelt_as(f"{identity.namespace}/{identity.account}")
    if not meant:
        return ""
    namespace, _, account = meant.partition("/")
    if caller.field == PRINCIPALS:
        return f"{identity.trust_domain}/ns/{namespace}/sa/{account}"
    return account if namespace == own_namespace and "/" not in caller.value else meant


def _is_missing_process(coverage: Coverage, caller: NamedCaller, own_namespace: str) -> bool:
    identity = caller.identity(own_namespace)
    is_of_project = identity.namespace == DEFAULT_NAMESPACE and identity.trust_domain in {
        "",
        coverage.config.trust_domain,
    }
    return identity.is_exact and is_of_project and f"{identity.namespace}/{identity.account}" not in coverage.accounts


def _is_local(coverage: Coverage, policy: Policy) -> bool:
    """A policy that stays on the laptop is for the callers of ``meshd run``, which have no line."""
    document = coverage.config.places.document(str(policy))
    return document is not None and document.annotations.get(LOCAL_ANNOTATION) == "true"
