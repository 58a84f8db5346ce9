"""A program that passes requests about Rollouts to the control plane, one for each line of its input.

It runs where the control plane's local credential is: in its container, or as the user of its systemd unit.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Iterator
from typing import Any

from meshd.analysis.sites.listing import listed_sites
from meshd.analysis.sites.stored import StoredSites
from meshd.cli.clients.changes import login_url
from meshd.cli.clients.control import resolve_control_plane, send_operator_request
from meshd.cli.publish.client import Change
from meshd.cli.sudo import switch_to_systemd_user
from meshd.config.documents.passwords import includes_path
from meshd.errors import MeshdError, StartError
from meshd.features.rollouts.deploy.messages import MeshState, PublishedSite, Sidecar
from meshd.protocol.messages.proxy import RegistrationsResponse, write
from meshd.protocol.messages.rollouts import RolloutsResponse
from meshd.protocol.snapshot.codec import read_json
from meshd.unknown import UnknownResult


def relay(control: str, namespace: str, line: bytes) -> MeshState:
    """Send a ``RolloutRequest``, or with an empty line, read the state of a namespace."""
    try:
        rows = send_operator_request(control, RolloutsResponse, "rollouts", line.strip() or None).rollouts
        # The client's own decoder does not read the labels of a registration.
        plain = send_operator_request(control, dict[str, Any], "registrations")
        workloads = read_json(json.dumps(plain).encode(), RegistrationsResponse, lenient=True).workloads
        needs_sites = any(row.needs_probes and row.namespace == namespace for row in rows)
        sites = _read_sites(control) if needs_sites else ()
        login = login_url(resolve_control_plane(control, fallback_hint=""))
    except UnknownResult as error:
        return MeshState(problem=str(error), unknown=error.reasons)
    except MeshdError as error:
        return MeshState(problem=str(error), is_rejected=not isinstance(error, StartError))
    return MeshState(
        rollouts=tuple(each for each in rows if each.namespace == namespace),
        other_rollouts=tuple(row for row in rows if row.namespace != namespace),
        sidecars=tuple(Sidecar.of(each) for each in workloads if each.namespace == namespace),
        sites=sites,
        login=login,
    )


def _read_sites(control: str) -> tuple[PublishedSite, ...]:
    return tuple(published_sites(Change.read(control, dry_run=True, force=False).planner.stored))


def published_sites(stored: StoredSites) -> Iterator[PublishedSite]:
    """The sites that ``meshd publish`` has written."""
    for site, destination, row, _ in listed_sites(stored, {}, ()):
        if destination is None or row["source"] != "command":
            continue
        has_password = any(includes_path(path.rstrip("/"), site.path) for path in row["password"].split())
        yield PublishedSite(
            destination=destination.host,
            location="" if has_password else site.host + site.path,
            direct_probe=f":{destination.port}{'' if site.rewrite.strip_prefix else site.path}/",
        )


def main() -> None:
    """The arguments are the value of ``--control``, and the namespace."""
    control, namespace = sys.argv[1:]
    switch_to_systemd_user(names_mesh=bool(control))
    for line in sys.stdin.buffer:
        print(write(relay(control, namespace, line)).decode(), flush=True)
