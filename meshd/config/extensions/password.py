"""Password: basic authentication for a workload, a host or a path. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from meshd.config.extensions.abc import CompiledFilters, Compiler, Extension
from meshd.config.extensions.scope import check_scope, check_secret_name, scope_of
from meshd.config.kinds.fields import PolicyTargetReference, WorkloadSelector
from meshd.config.kinds.problems import Problem, error, with_paths
from meshd.config.kinds.security import Condition, From, To
from meshd.config.model.resource import NamedResource
from meshd.config.validation import fields
from meshd.config.yaml.document import Document
from meshd.htpasswd import entry_problem
from meshd.policy.lists.urls import HTPASSWD_FILE
from meshd.protocol.snapshot import filters
from meshd.protocol.snapshot.matches import MatchKind, StringMatch

MAX_USERS: Final = 200
"""Proxies get them as one secret, whose size is limited."""
_HAS_CREDENTIALS: Final = filters.Condition(
    "request.headers[authorization]", (StringMatch(MatchKind.PREFIX, "basic ", ignore_case=True),)
)


@attrs.frozen
class Password:
    """Requires a user and a password (HTTP basic authentication). Other requests get 401.

    Set exactly one of ``users``, ``secret`` and ``file``. In the root namespace, workloads of other namespaces need a
    ``file``. ``from``, ``to`` and ``when`` limit the password to some requests.
    """

    users: tuple[str, ...] = ()
    """Entries ``USER:HASH``, from ``meshd password`` or ``htpasswd``."""
    secret: str = ""
    """A Secret of this namespace, whose key ``auth`` has such entries."""
    file: str = ""
    """A file with such entries, in the directory that the proxies got with ``--lists``. Its name ends in ``htpasswd``.
    """
    realm: str = "restricted"
    """The name under which browsers keep the password."""
    forwardHeader: bool = False
    """Whether the application gets the credentials. Otherwise they are removed at every path of the same hosts."""
    from_: tuple[From, ...] = ()
    to: tuple[To, ...] = ()
    when: tuple[Condition, ...] = ()
    selector: WorkloadSelector | None = None
    targetRefs: tuple[PolicyTargetReference, ...] = ()


def _validate(document: Document) -> Iterator[Problem]:
    policy: Password = document.resource
    if sum(map(bool, (policy.users, policy.secret, policy.file))) != 1:
        yield error(("spec",), "set exactly one of users, secret and file", at_value=False)
    yield from fields.check_count(policy.users, MAX_USERS, ("spec", "users"), "users")
    users = set()
    for path, entry in with_paths(policy.users[:MAX_USERS], "spec", "users"):
        user = entry.strip().partition(":")[0]
        if problem := entry_problem(entry):
            yield error(path, problem)
        elif user in users:
            yield error(path, f'"{user}" appears twice: remove the old entry')
        users.add(user)
    if policy.file and not HTPASSWD_FILE.fullmatch(policy.file):
        yield error(("spec", "file"), f'"{policy.file}" must end in htpasswd and have no path, as in staff.htpasswd')
    if not policy.realm.isprintable() or not set(policy.realm).isdisjoint('"\\'):
        yield error(("spec", "realm"), "a realm is one line without double quotes and backslashes")
    yield from check_secret_name(policy.secret)
    yield from check_scope(document)


def _compile(policies: Sequence[NamedResource[Password]], compiler: Compiler) -> CompiledFilters:
    compiled: list[filters.FilterSpec] = []
    sites = []
    for policy in policies:
        spec = policy.resource
        password = filters.Password(str(policy), compiler.secret(policy), spec.file, spec.realm, spec.forwardHeader)
        scope = compiler.scope(policy, scope_of(spec))
        compiled.append(filters.Scoped((str(policy),), scope, password))
        site = site_rule(scope)
        if not spec.forwardHeader and attrs.evolve(site, conditions=()) != scope:
            sites.append((site, password))
    if sites:
        compiled.append(filters.CredentialRemoval(tuple(sites)))
    return CompiledFilters(http=tuple(compiled))


def site_rule(scope: filters.AuthorizationRule) -> filters.AuthorizationRule:
    """The requests with credentials to the hosts and ports of a scope. After a login, browsers send them to other paths too."""
    operations = (
        filters.Operation(each.hosts, each.not_hosts, each.ports, each.not_ports) for each in scope.operations
    )
    return filters.AuthorizationRule(operations=tuple(operations), conditions=(_HAS_CREDENTIALS,))


EXTENSION: Final = Extension(Password, _validate, _compile, protects=True)
