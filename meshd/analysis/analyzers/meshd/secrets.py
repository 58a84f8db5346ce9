"""Finds Passwords and AccessLists whose entries do not reach the proxies. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of
from meshd.config.extensions.access_list import AccessList, list_problem
from meshd.config.extensions.password import Password
from meshd.config.kinds.problems import Level, MissingKind, MissingTarget
from meshd.config.kinds.registry import CORE
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.resource import selector_labels
from meshd.config.model.secrets import value_of
from meshd.config.yaml.document import Document
from meshd.htpasswd import read_hashes, skipped_entries
from meshd.protocol.messages.proxy import MAX_PEM_SIZE
from meshd.units import KIB

ENTRIES_MISSING: Final = Code(
    "MD0210",
    "PolicyEntriesMissing",
    Level.WARNING,
    "The Secret of a Password or an AccessList is missing or invalid, or the resource selects workloads that may not "
    "have its entries. Proxies without the entries deny the requests in its scope. Or a line with a password cannot be "
    "used, also in the auth-secret of an Ingress, and its user is refused.",
    "Put the resource and its Secret into the namespace of the workloads. A Password reads the key `auth`, and an "
    "AccessList the key `entries`.",
)


@analyzer("meshd.PolicyEntries", "proxies get the entries of Passwords and AccessLists", ENTRIES_MISSING)
def missing_entries(context: AnalyzerContext) -> Iterable[Finding]:
    """Checks the fields ``secret`` and ``users``."""
    for document in (*context.all(Password), *context.all(AccessList)):
        policy = document.resource
        field = "secret" if policy.secret else "users"
        if not getattr(policy, field, ()):
            continue
        problem = _secret_problem(context, document) if policy.secret else ""
        is_for_gateway = (
            policy.targetRefs or "gateway" in str(selector_labels(policy)) or "istio" in selector_labels(policy)
        )
        if field == "users":
            problem = skipped_lines("users", "\n".join(policy.users))
        if not problem and document.namespace == context.mesh.root_namespace and not is_for_gateway:
            problem = "workloads of other namespaces do not get these entries: move the resource to their namespace"
        is_absent = policy.secret and not context.has("Secret", CORE, document.namespace, policy.secret)
        missing = MissingTarget(MissingKind.SECRET, policy.secret) if is_absent else None
        if problem:
            yield finding_of(document, ENTRIES_MISSING.problem(("spec", field), problem, missing=missing))


def skipped_lines(name: str, text: str) -> str:
    """The message about the lines of a password file that cannot work; "" if there are none."""
    skipped = skipped_entries(text)
    return skipped and f"in {name}, proxies skip {skipped}. Create another line with `meshd password USER`"


def _secret_problem(context: AnalyzerContext, document: Document) -> str:
    policy, namespace = document.resource, document.namespace
    name, key = f"Secret {namespace}/{policy.secret}", "auth" if isinstance(policy, Password) else "entries"
    secret = context.secret(namespace, policy.secret)
    if secret is None and context.has("Secret", CORE, namespace, policy.secret):
        return ""
    text = "" if secret is None else value_of(secret, key)
    if not text:
        return f"there is no {name} with the key {key}: create it"
    if len(text) > MAX_PEM_SIZE:
        return f"{name} is larger than {MAX_PEM_SIZE // KIB} KiB: use a file"
    if isinstance(policy, Password):
        if not read_hashes(text):
            return f"{name} has no line USER:HASH: create one with `meshd password USER`"
        return skipped_lines(name, text)
    problem = list_problem(policy, text)
    return problem and f"the list in {name} {problem}"
