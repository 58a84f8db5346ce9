"""Gives ``meshd analyze`` what the mesh of a project has besides its files, also while that mesh does not run."""

from __future__ import annotations

import os
from collections.abc import Collection
from pathlib import Path

import attrs

from meshd.analysis.repository.runner import Surroundings
from meshd.app.project import PROCFILES, STORE
from meshd.config.model.hosts import DOMAIN
from meshd.control.sources.sidecars.workloads import documents


def with_project(surroundings: Surroundings, files: Collection[str]) -> Surroundings:
    """The surroundings of these files. They change only if all are in the store of one project.

    Raises:
        ConfigError: its Procfile is invalid.
    """
    procfile = _find_procfile(files)
    if procfile is None:
        return surroundings
    from meshd.control.registry.status import scope_of
    from meshd.features.up.files import read_procfile
    from meshd.features.up.plan import GATEWAY_PORT
    from meshd.features.up.resources import default_entries, expected_workloads

    services = [entry.service for entry in read_procfile(procfile)]
    running = {proxy.service_account for proxy in surroundings.proxies}
    workloads = [each for each in expected_workloads(services) if each.service_account not in running]
    return attrs.evolve(
        surroundings,
        registered=(*surroundings.registered, *documents(workloads)),
        proxies=(*surroundings.proxies, *(scope_of(workload, DOMAIN) for workload in workloads)),
        defaults=tuple(entry.document for entry in default_entries(services, GATEWAY_PORT) if entry.document),
        procfile=str(procfile),
    )


def _find_procfile(files: Collection[str]) -> Path | None:
    if not files:
        return None
    # The store may be a link to another directory.
    common = Path(os.path.commonpath([os.path.abspath(file) for file in files]))  # noqa: PTH100 - it keeps links
    stores = (directory for directory in (common, *common.parents) if directory.name == STORE.name)
    candidates = (store.with_name(name) for store in stores for name in PROCFILES)
    found = next(filter(os.path.isfile, candidates), None)
    return found and Path(os.path.relpath(found))
