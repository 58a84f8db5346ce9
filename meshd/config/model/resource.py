"""A resource with its kind, namespace and name, as the mesh model stores it. Pure."""

from __future__ import annotations

from functools import cached_property
from typing import Any, Final, Generic, TypeVar

import attrs

from meshd.config.kinds.fields import Map, PolicyTargetReference
from meshd.config.yaml.document import APPLIED_AGE, GENERATED_AGE, Document
from meshd.protocol.snapshot.filters import FilterSpec
from meshd.protocol.snapshot.listener import HttpOverrides
from meshd.protocol.snapshot.nginx import NginxLocation
from meshd.protocol.snapshot.route import WeightedCluster

Resource = TypeVar("Resource")
_Converted = TypeVar("_Converted")

LAST_ROUTE: Final = "ingress-nginx default backend"
"""The name of the routes that come after those of all other resources for their host."""

NOBODY: Final = "invalid-resource.invalid"
"""The name that the TLS settings of a substitute require. No certificate has it (RFC 6761, section 6.4)."""


@attrs.frozen
class RuleAdditions:
    """The parts of an http rule that a VirtualService cannot express."""

    filters: tuple[FilterSpec, ...]
    subset: str = ""
    """The settings of its clusters (``NginxIngresses.backends``)."""
    fallback: WeightedCluster | None = None
    is_hashed: bool = False
    """Whether its clusters choose the instance by a hash."""

    @property
    def location(self) -> NginxLocation | None:
        """The filter with the annotations and snippets of the rule."""
        return next((each for each in self.filters if isinstance(each, NginxLocation)), None)


@attrs.frozen
class ServerAdditions:
    """The settings of a controller of ingress-nginx for the servers of a Gateway."""

    class_name: str
    proxy_protocol: bool = False
    limits: HttpOverrides | None = None
    body_timeout: float = 0.0
    http2: bool = True
    tls_versions: tuple[str, str] | None = None
    """The minimum and the maximum."""
    ciphers: str = ""
    """A list in the syntax of OpenSSL."""
    ecdh_curves: tuple[str, ...] = ()
    tcp_subset: str = ""
    """For a port of ``tcp-services``: the settings of its cluster (``NginxIngresses.backends``)."""
    tcp_idle_timeout: float = 0.0
    proxy_senders: tuple[str, ...] | None = None
    """As in ``Listener``."""


@attrs.frozen
class ParentGateway:
    """The Gateway of the Gateway API to which a listener belongs, also one of a ListenerSet."""

    namespace: str
    name: str
    backend_certificate: str = ""
    """The Secret with the certificate that its proxies send to backends."""
    is_dedicated: bool = False
    """Whether the shared gateways must not serve it."""


@attrs.frozen(cache_hash=True)
class NamedResource(Generic[Resource]):
    """A resource with its name and namespace, without its position in a file."""

    kind: str
    namespace: str
    name: str
    resource: Resource
    age_key: tuple[str, str, str] = ("~", "", "")
    dry_run: bool = False
    """Whether the policy is only for dry run (``istio.io/dry-run``)."""
    stands_in: bool = False
    """Whether it is the substitute for a policy with errors (``config/documents/substitute.py``)."""
    accepts_unsupported: bool = False
    """Whether its owner accepts that meshd cannot carry out a part of it (``config/model/unsupported/parts.py``)."""
    annotations: Map[str, str] = Map()
    """As its author wrote them. What meshd derives belongs in a field, which no document can set."""
    export_to: tuple[str, ...] = ()
    """The namespaces that see it: its own setting, else the mesh's default; () means all."""
    http_origins: tuple[tuple[str, int], ...] = ()
    """For VirtualServices with delegates: the origin of each http rule (document, index)."""

    gateway_api: bool = False
    """Whether it comes from routes of the Gateway API, which have their own rules for visibility and missing
    destinations."""
    http_matches: tuple[int, ...] = ()
    """For the same routes: the index of the match in its rule for each http rule; -1 for a rule without matches."""
    http_additions: tuple[RuleAdditions, ...] = ()
    """For Ingresses of ingress-nginx: the filters and the cluster settings of each http rule."""
    server_additions: ServerAdditions | None = None
    """For the Gateways of the same Ingresses."""
    parent: ParentGateway | None = None
    """For the Gateway that a listener of the Gateway API becomes."""

    @cached_property
    def exported(self) -> frozenset[str]:
        """``export_to`` for lookups."""
        return frozenset(self.export_to)

    @staticmethod
    def of(document: Document, resource: _Converted, **others: Any) -> NamedResource[_Converted]:
        """A resource with the kind, the name and the age of the document that it comes from."""
        others.setdefault("age_key", document.age_key)
        return NamedResource(document.kind, document.namespace, document.name, resource, **others)

    @property
    def is_generated(self) -> bool:
        """Whether meshd has generated it for a published host."""
        return self.age_key[0] == GENERATED_AGE

    @property
    def is_applied(self) -> bool:
        """Whether it is in the directory of ``--applied``, and has no annotation of ``meshd publish``."""
        return self.age_key[0] == APPLIED_AGE

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}"


def target_refs(policy: Any) -> tuple[PolicyTargetReference, ...]:
    """The targets of a policy, in both spellings."""
    single = getattr(policy, "targetRef", None)
    return policy.targetRefs or (() if single is None else (single,))


def selector_labels(policy: Any) -> Map[str, str]:
    """The labels of the ``selector`` of a policy; empty if it has none."""
    return Map() if policy.selector is None else policy.selector.matchLabels
