"""Reads recorded calls and access logs, and evaluates them with configuration files, without a running mesh."""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import chain
from pathlib import Path
from typing import BinaryIO

import attrs

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.repository.lists import with_lists
from meshd.analysis.traffic.comparison import Comparison, compare
from meshd.analysis.traffic.fields import ComparedParts
from meshd.analysis.traffic.gaps import GapSearch
from meshd.analysis.traffic.logs import AccessLogReader
from meshd.analysis.traffic.proposals.registry import Gaps
from meshd.cli.files.logs import MAX_LINE_LENGTH, read_lines
from meshd.cli.progress import ProgressLine
from meshd.config.documents.input import STDIN, standard_input
from meshd.config.documents.offline import load
from meshd.config.yaml.document import Document
from meshd.errors import UNUSABLE, ConfigError, StartError, describe_os_error
from meshd.protocol.messages.calls import RecordedCalls
from meshd.telemetry.calls.file import read_call
from meshd.unknown import Unknown


def compare_with_files(
    paths: Sequence[Path], current: Sequence[Path], record: Path, namespace: str
) -> tuple[Comparison, tuple[str, ...]]:
    """What recorded calls would get with new resources, and notes about what is missing in the calls.

    Args:
        paths: The files with new and changed resources.
        current: The files of the present configuration.
        record: The recorded calls, or an access log.
        namespace: The namespace of resources that do not name one.

    Raises:
        StartError: A file is not usable (exit code 65).
    """
    before, new = (read_documents(each, namespace) for each in (current, paths))
    after = MeshConfiguration.of({each.key: each for each in (*before, *new)}.values())
    config = MeshConfiguration.of(before)
    headers = ComparedParts.of(config.mesh, after.mesh).headers
    with ProgressLine() as progress:
        traffic = RecordedTraffic.of([record], config, progress.show, headers)
        after.trust_domain = config.trust_domain
        comparison = compare(config, after, traffic.calls, progress=progress.evaluated)
    search = GapSearch(config, after)
    unknown = list(comparison.unknown)
    if name := search.endangered(sorted(traffic.gaps.services)):
        reason = f"the change may refuse calls to {name}, but the log is not from its own sidecars"
        unknown.append(Unknown(reason, "add their logs to the file"))
    unknown = unknown or list(search.without_calls(traffic.calls))
    return attrs.evolve(comparison, unknown=tuple(unknown)), traffic.notes


@attrs.frozen
class RecordedTraffic:
    """The calls of files."""

    calls: tuple[RecordedCalls, ...]
    notes: tuple[str, ...] = ()
    """The lines that are not used, and the pods without lines."""
    gaps: Gaps = Gaps()

    @classmethod
    def of(
        cls,
        files: Sequence[Path],
        config: MeshConfiguration,
        on_progress: Callable[[str], None],
        headers: frozenset[str] | None = None,
    ) -> RecordedTraffic:
        """The calls of records and access logs. The first line shows which one a file is.

        Args:
            files: The files; ``-`` is standard input.
            config: The configuration with the services and workloads. It gets the trust domain of the calls.
            on_progress: Gets messages about the progress.
            headers: For a comparison, the headers that rules compare. None for a proposal.

        Raises:
            StartError: A file cannot be read, or there are no usable calls (exit code 65).
        """
        config.trust_domain = config.mesh.config.trustDomain or config.trust_domain
        reader = AccessLogReader(config, headers or frozenset(), fold_names=headers is None)
        recorded: list[RecordedCalls] = []
        for file in dict.fromkeys(files):
            try:
                with sys.stdin.buffer if str(file) == STDIN else file.open("rb") as stream:
                    recorded += _read_calls(stream, str(file), reader, on_progress)
            except OSError as error:
                reason = describe_os_error(error)
                raise StartError(f"{file}: cannot be read: {reason}", exit_code=UNUSABLE) from error
            except ConfigError as error:
                raise StartError(str(error), exit_code=UNUSABLE) from error
        calls, notes = (*recorded, *reader.calls()), tuple(reader.notes())
        if not calls:
            raise StartError("; ".join(("no line of the logs can be used", *notes)), exit_code=UNUSABLE)
        # Files need not contain the trust domain of the mesh.
        domains = Counter(domain for each in calls if (domain := each.kind.caller.partition("/")[0]))
        config.trust_domain = next((domain for domain, _ in domains.most_common(1)), config.trust_domain)
        if recorded:
            # A record has the calls of the whole mesh.
            return cls(calls, notes)
        gaps = Gaps(reader.unknown_services(), reader.unseen_namespaces(), "add the logs of their own sidecars")
        return cls(calls, (*notes, *reader.missing_pods()), gaps)


def _read_calls(
    stream: BinaryIO, name: str, reader: AccessLogReader, on_progress: Callable[[str], None]
) -> list[RecordedCalls]:
    """The calls of a record. Those of an access log are added to the reader."""
    more_lines = read_lines(stream, name, on_progress)
    first = next(more_lines, (0, ""))
    lines = chain([first], more_lines)
    if _is_record(first[1] or ""):
        return [read_call((line or "").encode(), f"{name}:{number}") for number, line in lines]
    before, too_long = reader.lines, ""
    for number, line in lines:
        if line is None:
            too_long = f"they are longer than {MAX_LINE_LENGTH // 1024 // 1024} MiB"
            reader.skip(too_long, name, number)
        else:
            reader.add(line, name, number)
    if reader.lines == before:
        message = "expected recorded calls, or an access log of Istio or Envoy with one entry in each line"
        raise ConfigError(f"{message}; some lines are left out: {too_long}" if too_long else message, origin=name)
    return []


def _is_record(line: str) -> bool:
    try:
        value = json.loads(line)
    except (ValueError, RecursionError):
        return line.startswith('{"count":')
    return isinstance(value, dict) and "count" in value and isinstance(value.get("kind"), dict)


def read_documents(paths: Sequence[Path], namespace: str) -> tuple[Document, ...]:
    """The resources of files.

    Raises:
        StartError: One of them is not valid.
    """
    stdin = standard_input() if any(str(path) == STDIN for path in paths) else None
    loaded = load(paths, stdin=stdin, namespace=namespace)
    if loaded.errors:
        raise StartError("; ".join(str(finding) for finding in loaded.errors[:5]), exit_code=UNUSABLE)
    if not loaded.documents:
        raise StartError(f"there is no resource in {', '.join(map(str, paths))}", exit_code=UNUSABLE)
    return with_lists(loaded.documents)
