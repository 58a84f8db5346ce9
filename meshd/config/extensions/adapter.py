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
    """Runs your own Python code in the proxy, for each request of a workload.

    ``from``, ``to`` and ``when`` limit it to some requests.
    """

    file: str = ""
    """A Python file in the directory that the proxy got with ``--adapters``. You must set it."""
    name: str = "adapter"
    """The function or class in this file."""
    settings: Map[str, IntOrString] = Map()
    """Values that the code gets."""
    timeout: Duration = Duration(0.1)
    """The time in which the code must decide."""
    failOpen: bool = False
    """Whether a request is forwarded if the code fails. Otherwise it gets 500."""
    threaded: bool = False
    """Runs the code in a child process. Set it if the code blocks or needs asyncio."""
    maxThreads: int | None = None
    """With ``threaded``: the number of threads for plain functions, 8 by default."""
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
