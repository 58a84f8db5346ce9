"""Recorded results of a real Envoy, for its version and for one exact input. See docs/develop/tests.md."""

from __future__ import annotations

import functools
import hashlib
import inspect
import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import attrs
import yaml

from tests.support.servers.envoy import RUNTIME, envoy_path
from tests.support.system.paths import ROOT
from tests.support.system.programs import output_of

RECORD_VARIABLE = "MESHD_RECORD"
HEADER = "# Generated from the results of a real Envoy: see docs/develop/tests.md.\n"

_source_of = functools.cache(inspect.getsource)


def records_path(name: str) -> Path:
    """The file for the installed Envoy."""
    version = output_of([envoy_path(), "--version"]).rpartition("version: ")[2].split("/")[1]
    return ROOT / f"tests/interop/records/envoy-{version}/{name}.yaml"


def _describe(value: Any) -> Any:
    if attrs.has(type(value)):
        return attrs.asdict(value, recurse=False)
    if inspect.isfunction(value):
        return _source_of(value.__code__), value.__defaults__, [each.cell_contents for each in value.__closure__ or ()]
    if inspect.ismodule(value):
        return _digest(_source_of(value))
    return value.hex() if isinstance(value, bytes) else dict(value)


def _digest(value: Any) -> str:
    return hashlib.sha256(json.dumps(value, default=_describe).encode()).hexdigest()[:16]


class Records:
    """The results in one file, by the name of their case.

    Args:
        path: The file, which need not exist.
        inputs: For each case, all that its result depends on: data, attrs values, functions and modules.
    """

    def __init__(self, path: Path, inputs: Mapping[str, Any]) -> None:
        self._path = path
        self._digests = {name: _digest((RUNTIME, each)) for name, each in inputs.items()}
        saved = yaml.load(path.read_bytes(), yaml.CSafeLoader) if path.exists() else {}
        self.results = {name: each for name, each in saved.items() if each.pop("input") == self._digests.get(name)}
        self.missing = [name for name in inputs if name not in self.results]
        """The cases that are new or have another input by now."""

    def save(self) -> None:
        """Write ``results``, if this run is a recording."""
        if not os.environ.get(RECORD_VARIABLE):
            return
        assert "PYTEST_XDIST_WORKER" not in os.environ, "record without -n: each worker would replace the file"
        saved = {name: {"input": self._digests[name], **each} for name, each in self.results.items()}
        self._path.parent.mkdir(parents=True, exist_ok=True)
        self._path.write_text(HEADER + yaml.safe_dump(saved, default_flow_style=None, width=10**6), "utf-8")
