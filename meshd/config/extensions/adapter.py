"""Adapter: the operator's own Python code that decides about requests. Pure.

Istio 1.4 had Mixer adapters for this; later releases have WebAssembly.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from meshd.config.extensions.abc import CompiledFilters, Compiler, Extension
from meshd.config.extensions.scope import check_scope, scope_of
from meshd.config.kinds.fields import (
    Duration,
    IntOrString,
    Map,
    PolicyTargetReference,
    WorkloadSelector,
)
from meshd.config.kinds.problems import Problem, error
from meshd.config.kinds.security import Condition, From, Rule, To
from meshd.config.model.resource import NamedResource
from meshd.config.validation import fields
from meshd.config.yaml.document import Document, Path
from meshd.protocol.snapshot import filters


@attrs.frozen
class Adapter:
    """Calls a Python function or class, on the machine of the proxy, for each request of a workload.

    ``file`` is a file in the directory that the proxy got with ``--adapters``. ``name`` is the function or class in
    this file, and it gets ``settings``. It must decide within ``timeout``. If it fails, the proxy answers the request
    with 500, or forwards it if ``failOpen`` is set.

    Set ``threaded`` if the code blocks or needs asyncio. It then runs in a child process: plain functions in a pool of
    ``maxThreads`` threads (default 8), and ``async`` functions in an asyncio event loop.

    ``from``, ``to`` and ``when`` are those of an AuthorizationPolicy's rule. The code gets only requests that match
    them, in any spelling of their host and path.

    It applies to the workloads of its namespace that ``selector`` selects. In the root namespace it applies to
    workloads of all namespaces.
    """

    file: str = ""
    name: str = "adapter"
    settings: Map[str, IntOrString] = Map()
    timeout: Duration = Duration(0.1)
    failOpen: bool = False
    threaded: bool = False
    maxThreads: int | None = None
    from_: tuple[From, ...] = ()
    to: tuple[To, ...] = ()
    when: tuple[Condition, ...] = ()
    selector: WorkloadSelector | None = None
    targetRefs: tuple[PolicyTargetReference, ...] = ()


# Validation.

ADAPTER_FILE = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]*\.py")
"""The file must be in the directory itself, so that the configuration cannot run other files of the machine."""
MAX_TIMEOUT = 60.0
"""Seconds. Clients usually have a shorter timeout."""
DEFAULT_THREADS = 8
MAX_THREADS = 256
"""For one Adapter in one process. All threads share one CPU core."""


def _validate(document: Document) -> Iterator[Problem]:
    policy: Adapter = document.resource
    path: Path = ("spec",)
    if not policy.file:
        yield error(
            path, "the file is missing: set file: my_rule.py, a file in the --adapters directory of the proxies"
        )
    elif not ADAPTER_FILE.fullmatch(policy.file):
        yield error(
            (*path, "file"), f'"{policy.file}" is not the name of a Python file without a path, such as my_rule.py'
        )
    if not policy.name.isidentifier():
        yield error((*path, "name"), f'"{policy.name}" is not a valid name of a function or class')
    yield from check_scope(document)
    yield from fields.check_duration(policy.timeout, (*path, "timeout"))
    if policy.timeout > MAX_TIMEOUT:
        yield error((*path, "timeout"), f"the timeout is too long: the maximum is {MAX_TIMEOUT:g} s")
    if policy.maxThreads is not None and not policy.threaded:
        yield error((*path, "maxThreads"), "it has no effect without threaded: true")
    elif policy.maxThreads is not None and not 1 <= policy.maxThreads <= MAX_THREADS:
        yield error((*path, "maxThreads"), f"it must be from 1 to {MAX_THREADS}")


# Compilation.


def _compile(policies: Sequence[NamedResource[Adapter]], compiler: Compiler) -> CompiledFilters:
    compiled: list[filters.FilterSpec] = []
    for policy in policies:
        adapter, rule = _compile_adapter(policy), scope_of(policy.resource)
        # A proxy that is too old for threads denies the traffic of a scope.
        compiled.append(
            adapter
            if rule == Rule() and not adapter.threads
            else filters.Scoped((str(policy),), compiler.scope(policy, rule), adapter)
        )
    return CompiledFilters(http=tuple(compiled))


def _compile_adapter(policy: NamedResource[Adapter]) -> filters.Adapter:
    spec = policy.resource
    settings = json.dumps(dict(sorted(spec.settings.items())))
    threads = (spec.maxThreads or DEFAULT_THREADS) if spec.threaded else 0
    return filters.Adapter(str(policy), spec.file, spec.name, settings, spec.timeout, spec.failOpen, threads)


EXTENSION: Final = Extension(Adapter, _validate, _compile, protects=True)
