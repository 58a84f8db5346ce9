"""Compiles the policies of ``meshd.dev`` for one workload."""

from __future__ import annotations

from typing import TypeVar

from meshd.config.compiler.cache import ResultCache
from meshd.config.compiler.policies.extensions import compile_extensions
from meshd.config.compiler.view import ProxyView
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes

Spec = TypeVar("Spec")


def http_filter(
    kind: type[Spec], mesh: Mesh, trust_domains: tuple[str, ...] = (), *, tokens: bool = False
) -> Spec | None:
    """The filter of this type for the workload ``app: web`` in the namespace ``default``."""
    view = ProxyView(mesh, ProxyAttributes(namespace="default", labels=(("app", "web"),)), ResultCache())
    compiled = compile_extensions(view, trust_domains, tokens=tokens)
    return next((each for each in compiled.http if isinstance(each, kind)), None)
