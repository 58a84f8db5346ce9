"""``meshd propose`` with files: proposes configuration from recorded calls, without a running mesh."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.proposals.checks import Simulation
from meshd.analysis.traffic.proposals.registry import Proposal, propose
from meshd.cli.files.traffic import RecordedTraffic, read_documents
from meshd.cli.progress import ProgressLine
from meshd.errors import UNUSABLE, ConfigError, StartError
from meshd.text import format_count


def propose_from_files(kind: str, name: str, paths: Sequence[Path], records: Sequence[Path]) -> Proposal:
    """A proposal for recorded calls.

    Args:
        kind: As ``TrafficRequest.proposal``.
        name: A service or a namespace; "" for the whole mesh.
        paths: The files with services and workloads.
        records: Recorded calls and access logs.

    Raises:
        StartError: A file is not usable, or there are no calls (exit code 65).
    """
    config = MeshConfiguration.of(read_documents(paths, "default"))
    with ProgressLine() as progress:
        traffic = RecordedTraffic.of(records, config, progress.show)
        simulation = Simulation(progress=progress.evaluated)
        try:
            proposal = propose(kind, config, traffic.calls, name, traffic.gaps, simulation=simulation)
        except ConfigError as error:
            raise StartError("; ".join((str(error), *traffic.notes)), exit_code=UNUSABLE) from error
    count = sum(each.count for each in traffic.calls if each.kind.gateway)
    requests = format_count(count, "request")
    gateways = [f"no rule is needed for {requests} to a gateway from outside the mesh"] if count else []
    return attrs.evolve(proposal, notes=(*traffic.notes, *gateways, *proposal.notes))
