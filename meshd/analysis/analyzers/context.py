"""The type of an analyzer, and the context that it receives: all resources and the mesh that they define. Pure.

The context contains the indexes that several analyzers use. In a control plane it follows the changes, and records what
each check reads (``incremental.py``). So an analyzer keeps nothing between its calls. For a kind with many resources, it
uses ``for_each`` and ``by``, because ``all`` lets it run again after each change of that kind.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping
from datetime import datetime
from functools import cached_property
from typing import Any, TypeAlias, TypeVar

import attrs

from meshd.analysis.analyzers.groups import GroupIndex, Grouping, LastMembers, Resources, one_group
from meshd.analysis.analyzers.index import HostIndex, IstioHostIndex, PodLookup, WorkloadLookup
from meshd.config.kinds.kubernetes import Secret
from meshd.config.kinds.problems import MissingKind, MissingTarget, Problem
from meshd.config.kinds.registry import CORE, GATEWAY_API, NETWORKING
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding, problem_finding
from meshd.config.model.gateway_api.infrastructure import proxy_labels
from meshd.config.model.gateway_api.listeners import WAYPOINT_CLASS
from meshd.config.model.hosts import service_host
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.replacement import selects_labels
from meshd.config.yaml.annotations import PUBLISHED_ANNOTATION
from meshd.config.yaml.document import Document, Key
from meshd.text import first_names

Result = TypeVar("Result")


def read_no_file(_path: str) -> str:
    """Reads no files."""
    return ""


@attrs.define(eq=False)
class AnalyzerContext:
    """All resources of one analysis.

    ``documents`` are all readable resources. ``invalid`` has the keys of those that are invalid: analyzers check them,
    but they are not part of the mesh. ``unreadable_keys`` has resources that exist but could not be read, so no finding
    reports them as missing. ``known_hosts`` exist, although no resource declares them.
    """

    _documents: tuple[Document, ...]
    invalid: frozenset[Key] = frozenset()
    unreadable_keys: frozenset[Key] = frozenset()
    known_hosts: frozenset[str] = frozenset()
    _now: datetime | None = None
    unreadable: tuple[Document, ...] = ()
    """Resources that could not be read. Only their metadata and status are known."""
    in_files: bool = True
    """Whether the resources come from files. In a running mesh, workloads come and go."""
    complete: bool = False
    """Whether these are all resources of the mesh, so that an absent one has its default."""
    read_file: Callable[[str], str] = read_no_file
    """Returns the text of a file with certificates that a resource names; "" if this machine does not have it."""
    expected: frozenset[Key] = frozenset()
    """Resources that another program will create, such as the Secret of a Certificate of cert-manager."""
    first_mesh: Mesh | None = None
    """For a context that follows changes: the mesh with which it starts."""
    is_delayed: bool = False
    """Whether findings count only after a grace period, and the documents describe all running proxies."""
    registered_proxies: tuple[ProxyAttributes, ...] = ()
    """For the files of a running control plane: its proxies, which no resource may describe."""
    on_time_read: Callable[[], None] = lambda: None
    """Called whenever a check reads ``now``."""
    blocking_keys: set[Key] = attrs.field(factory=set, init=False)
    """The unreadable resources for which an analyzer has left out a check."""
    disregards_unreadable: bool = attrs.field(default=False, init=False)
    """Lets the analyzers run these checks."""

    @classmethod
    def of(
        cls,
        documents: Iterable[Document],
        *,
        invalid: Iterable[Document] = (),
        unreadable_keys: Collection[Key] = (),
        known_hosts: Collection[str] = (),
        now: datetime | None = None,
        in_files: bool = True,
        complete: bool = False,
        read_file: Callable[[str], str] = read_no_file,
    ) -> AnalyzerContext:
        """Creates the context from valid and invalid resources."""
        readable = tuple(document for document in invalid if document.resource is not None)
        unreadable = tuple(document for document in invalid if document.resource is None)
        return cls(
            (*(document for document in documents if not document.stands_in), *readable),
            frozenset(document.key for document in readable),
            frozenset(unreadable_keys).union(document.key for document in unreadable),
            frozenset(known_hosts),
            now,
            unreadable,
            in_files,
            complete,
            read_file,
        )

    @property
    def now(self) -> datetime | None:
        """The current time, to find expired certificates. With None, analyzers do not check expiry."""
        self.on_time_read()
        return self._now

    @now.setter
    def now(self, now: datetime | None) -> None:
        self._now = now

    @cached_property
    def resources(self) -> Resources:
        """The documents, the services and the mesh."""
        usable = (each for each in self._documents if each.key not in self.invalid)
        first = self.first_mesh
        return Resources(self._documents, usable if first is None else first)

    @property
    def documents(self) -> tuple[Document, ...]:
        """All readable resources."""
        return self.by(one_group).get()

    def by(self, grouping: Grouping[Document], resource: type | None = None) -> GroupIndex[Document]:
        """The resources by the keys of a grouping: all of them, or those of one class."""
        return self.resources.documents.by(grouping, resource)

    def derived(self, function: Callable[..., Result], *arguments: Hashable) -> Result:
        """``function(context, *arguments)``, computed once for all checks. See ``Resources.derived``."""
        return self.resources.derived(function, self, *arguments)

    def all(self, resource: type) -> tuple[Document, ...]:
        """The resources of a kind that has its own class: ``context.all(VirtualService)``."""
        return self.by(one_group, resource).get()

    def kind(self, name: str, group: str = "") -> tuple[Document, ...]:
        """The resources of a kind by its name and group: ``context.kind("Deployment", "apps")``."""
        return self.by(_by_kind).get((group, name))

    def has(self, kind: str, group: str, namespace: str, name: str) -> bool:
        """Whether the resource exists or is expected, even if it is invalid."""
        key = Key(group, kind, namespace, name)
        return key in self.by_key or key in self.unreadable_keys or key in self.expected

    def missing_host(self, host: str) -> MissingTarget | None:
        """The target of a finding about a host, if no service has it."""
        return None if self.mesh.by_host.get(host) else MissingTarget(MissingKind.HOST, host)

    def missing_service(self, namespace: str, name: str) -> MissingTarget | None:
        """The target of a finding about a Service, if there is none. An invalid one has its own finding."""
        if self.has("Service", CORE, namespace, name):
            return None
        return self.missing_host(service_host(name, namespace))

    def gateway(self, namespace: str, name: str) -> Document | None:
        """A Gateway of Istio."""
        return self.by_key.get(Key(NETWORKING, "Gateway", namespace, name))

    @cached_property
    def registered_gateways(self) -> tuple[ProxyAttributes, ...]:
        """The gateways among ``registered_proxies``."""
        return tuple(proxy for proxy in self.registered_proxies if proxy.kind == GATEWAY)

    def selects_gateway(self, selector: Mapping[str, str], namespace: str | None) -> bool:
        """Whether a registered gateway, or one of the Gateway API, has these labels. None means all namespaces."""
        for proxy in self.registered_gateways:
            if namespace in {None, proxy.namespace} and selects_labels(selector.items(), dict(proxy.labels)):
                return True
        gateways = (each for each in self.kind("Gateway", GATEWAY_API) if namespace in {None, each.namespace})
        with_proxies = (each for each in gateways if each.resource.gatewayClassName != WAYPOINT_CLASS)
        return any(selector.items() <= proxy_labels(each).items() for each in with_proxies)

    def has_unreadable(self, *kinds: str, namespace: str | None = None) -> bool:
        """Whether some resource of these kinds could not be read, in one namespace or in any.

        An analyzer then cannot conclude that a setting is missing.
        """
        keys = [key for key in self.unreadable_keys if key.kind in kinds and namespace in {None, key.namespace}]
        self.blocking_keys.update(keys)
        return bool(keys) and not self.disregards_unreadable

    @cached_property
    def by_key(self) -> Mapping[Key, Document]:
        """Every resource by its key."""
        return LastMembers(self.by(_by_key))

    @property
    def mesh(self) -> Mesh:
        """The mesh of all usable resources."""
        return self.resources.mesh

    @cached_property
    def hosts(self) -> HostIndex:
        """The known hosts, subsets and ports."""
        return HostIndex(self.resources, self._documents, self.known_hosts, self.invalid)

    @cached_property
    def istio_hosts(self) -> IstioHostIndex:
        """The known hosts, as Istio's analyzers see them."""
        return IstioHostIndex(self.resources, self.known_hosts)

    @cached_property
    def namespaces(self) -> Mapping[str, Document]:
        """The Namespaces by name."""
        return LastMembers(self.by(_namespaces_by_name))

    @cached_property
    def nodes(self) -> Mapping[str, Document]:
        """The Nodes by name."""
        return LastMembers(self.by(_nodes_by_name))

    def secret(self, namespace: str, name: str) -> Secret | None:
        """A Secret. The caller does not depend on other Secrets."""
        document = self.by_key.get(Key(CORE, "Secret", namespace, name))
        return document.resource if document is not None and isinstance(document.resource, Secret) else None

    @cached_property
    def pods(self) -> PodLookup:
        """Pods and resources that create pods, with containers and annotations, as Istio's analyzers see them."""
        return PodLookup(self.resources)

    @cached_property
    def workloads(self) -> WorkloadLookup:
        """The known workloads, the service ports on them, and the traffic that their ports accept."""
        return WorkloadLookup(self.resources)


def _by_kind(document: Document) -> Iterable[Hashable]:
    return ((document.key.group, document.kind),)


def _by_class_and_kind(document: Document) -> Iterable[Hashable]:
    keys: list[Any] = [type(document.resource), document.kind]
    return keys


def _by_key(document: Document) -> Iterable[Hashable]:
    return (document.key,)


def _namespaces_by_name(document: Document) -> Iterable[Hashable]:
    return (document.name,) if document.kind == "Namespace" and not document.key.group else ()


def _nodes_by_name(document: Document) -> Iterable[Hashable]:
    return (document.name,) if document.kind == "Node" and not document.key.group else ()


def finding_of(document: Document, problem: Problem) -> Finding:
    """Converts a problem to a finding without a path: the message names the field, and the place is exact."""
    finding = attrs.evolve(problem_finding(problem, document), path="")
    if not document.generator:
        return finding
    source = document.generator
    if sites := _published_sites(document):
        source += f" for {first_names(sites)}"
    note = f"meshd generates this resource from {source}, so change that or your own resources instead"
    return attrs.evolve(finding, message=f"{finding.message} ({note})")


def _published_sites(document: Document) -> list[str]:
    """The sites of a generated resource, whose name can be a hash."""
    # An entry of a VirtualService ends with its destination, and a Password has only the site.
    entries = document.annotations.get(PUBLISHED_ANNOTATION, "").split()
    if document.kind != "VirtualService":
        return entries
    return [entry.rpartition("=")[0] for entry in entries] or list(document.resource.hosts)


def findings_of(document: Document, problems: Iterable[Problem]) -> Iterator[Finding]:
    """Converts each problem of a resource to a finding."""
    return (finding_of(document, problem) for problem in problems)


AnalyzerFunction: TypeAlias = Callable[[AnalyzerContext], Iterable[Finding]]
CheckFunction: TypeAlias = Callable[[AnalyzerContext, Document], Iterable[Problem]]


@attrs.frozen(eq=False)
class DocumentCheck:
    """The function of an analyzer that checks one document at a time. ``for_each`` creates it."""

    check: CheckFunction
    kinds: tuple[type | str, ...]
    unreadable: bool

    def applies_to(self, document: Document) -> bool:
        """Whether it checks the kind of a document."""
        return type(document.resource) in self.kinds or document.kind in self.kinds

    def __call__(self, context: AnalyzerContext) -> Iterator[Finding]:
        """The findings of all documents."""
        by_kind = context.by(_by_class_and_kind)
        unreadable = filter(self.applies_to, context.unreadable if self.unreadable else ())
        for document in (*(each for kind in dict.fromkeys(self.kinds) for each in by_kind.get(kind)), *unreadable):
            yield from findings_of(document, self.check(context, document))


def for_each(*kinds: type | str, unreadable: bool = False) -> Callable[[CheckFunction], DocumentCheck]:
    """Makes the function of an analyzer from a function that yields the problems of one document.

    Args:
        kinds: Classes of resources, or names of kinds in any group.
        unreadable: Whether it also checks documents of which only the metadata and the status are known.
    """
    return lambda check: DocumentCheck(check, kinds, unreadable)


@attrs.frozen
class Analyzer:
    """One check of all resources.

    ``name`` is Istio's name for it if Istio has it, otherwise ``meshd.`` and a word. ``about`` completes the sentence
    "checks that".
    """

    name: str
    about: str
    codes: tuple[Code, ...]
    run: AnalyzerFunction
    delayed: bool = False
    """Whether it depends on workloads or resources that may come a little later: see ``delayed.py``."""
    files_only: str = ""
    """Why it cannot apply to a running mesh."""
    on_request: bool = False
    """Whether it runs only if the user names it: it reports something in nearly every mesh, or Istio's analysis does
    not include it."""

    @property
    def is_immediate(self) -> bool:
        """Whether a running mesh reports its findings at once."""
        return not self.delayed and not self.files_only

    def __call__(self, context: AnalyzerContext) -> Iterable[Finding]:
        """Its findings."""
        return self.run(context)


def analyzer(name: str, about: str, *codes: Code, **options: Any) -> Callable[[AnalyzerFunction], Analyzer]:
    """Makes an ``Analyzer`` from its function. ``registry.py`` finds it in its module."""
    return lambda run: Analyzer(name, about, codes, run, **options)
