"""``meshd analyze``."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from meshd.cli.options import parsers
from meshd.cli.options.shared import FilesOption, expand_flag_groups, other_flags
from meshd.cli.output import emit, emit_data, use_colour
from meshd.errors import UNUSABLE, WRONG_USAGE, StartError, describe_os_error
from meshd.text import format_count
from meshd.unknown import Unknown, UnknownResult

if TYPE_CHECKING:
    from meshd.analysis.analyzers.context import Analyzer
    from meshd.analysis.analyzers.suppression import Suppression
    from meshd.analysis.repository.runner import Surroundings
    from meshd.analysis.repository.selection import Report, Request
    from meshd.cli.analyze.report import Style
    from meshd.config.model.findings import Finding

PROBLEMS_FOUND = 1

FORMATS = ("table", "log", "json", "yaml")
LEVELS = ("Info", "Warning", "Error")


def suppression_of(text: str) -> Suppression:
    """Parse ``CODE=KIND NAMESPACE/NAME``."""
    from meshd.analysis.analyzers.suppression import Suppression

    return parsers.flag_parser(Suppression.parse)(text)


def analyzer_of(text: str) -> str:
    """Check the name of an analyzer."""
    from meshd.analysis.repository.runner import resolve_analyzer_name

    name = resolve_analyzer_name(text)
    if name is None:
        raise typer.BadParameter(f"there is no analyzer {text!r}; --list-analyzers prints the names")
    return name


class OutputFlags(NamedTuple):
    """Which findings are shown, and which of them make the command fail."""

    output: Annotated[str, parsers.choice_option("--output", "-o", choices=FORMATS, help="The output format.")] = (
        "table"
    )
    failure_threshold: Annotated[
        str,
        parsers.choice_option(
            "--failure-threshold",
            choices=LEVELS,
            convert=str.capitalize,
            help="Fail on findings at or above this level.",
        ),
    ] = "Error"
    output_threshold: Annotated[
        str,
        parsers.choice_option(
            "--output-threshold",
            choices=LEVELS,
            convert=str.capitalize,
            help="Show findings at or above this level.",
        ),
    ] = "Info"


class AnalysisFlags(NamedTuple):
    """The configuration to analyze, and the rules."""

    suppress: Annotated[
        list[str] | None,
        typer.Option(
            "--suppress",
            "-S",
            parser=suppression_of,
            metavar="CODE=RESOURCE",
            help="Hide these findings, as in 'IST0118=Service default/*' (repeatable). The annotation galley.istio.io/analyze-suppress "
            "of a resource does the same.",
        ),
    ] = None
    namespace: Annotated[
        str,
        parsers.namespace_option(
            help="The default namespace for resources. Only its findings are shown.",
            show_default="default, with the findings of all namespaces",
        ),
    ] = ""
    all_namespaces: Annotated[
        bool,
        typer.Option("--all-namespaces", "-A", help="Show the findings of all namespaces, even with --namespace."),
    ] = False
    mesh_config: Annotated[
        Path | None,
        parsers.file_option("--mesh-config", help="A file with a MeshConfig, or with the ConfigMap that holds it."),
    ] = None
    mesh_networks: Annotated[
        Path | None,
        parsers.file_option("--mesh-networks", help="A file with MeshNetworks, or with the ConfigMap that holds them."),
    ] = None
    recursive: Annotated[
        bool,
        typer.Option("--recursive/--no-recursive", "-R", help="Also read subdirectories."),
    ] = True
    ignore_unknown: Annotated[
        bool,
        typer.Option("--ignore-unknown", help="Do not report files and YAML documents that are not configuration."),
    ] = False
    render: Annotated[
        bool,
        typer.Option(
            "--render",
            help="Render Helm charts (with their default values) and kustomizations with your `helm`, `kustomize` or "
            "`kubectl`, without network. Without this flag they are skipped.",
        ),
    ] = False
    complete: Annotated[
        bool | None,
        typer.Option(
            "--complete/--incomplete",
            help="Whether the files have all resources of the mesh. If not, a reference to an absent one is an Info.",
            show_default="incomplete for most Git repositories, charts and kustomizations",
        ),
    ] = None
    analyzer: Annotated[
        list[str] | None,
        typer.Option("--analyzer", parser=analyzer_of, metavar="NAME", help="Run only this analyzer (repeatable)."),
    ] = None
    envoy: Annotated[
        bool,
        typer.Option("--envoy", help="Also show what would be different if all proxies ran with --envoy."),
    ] = False

    def request(self, paths: list[Path] | None) -> Request:
        """What to analyze, from these flags."""
        from meshd.analysis.repository.selection import Request

        return Request(
            paths=tuple(paths or ()),
            everywhere=self.all_namespaces,
            suppress=tuple(self.suppress or ()),  # type: ignore[arg-type]
            analyzers=tuple(self.analyzer or ()),
            packages=True,
            **other_flags(self, "all_namespaces", "suppress", "analyzer"),
        )


@expand_flag_groups
def analyze(
    *,
    paths: Annotated[
        list[Path] | None,
        typer.Argument(metavar="PATH...", help="Files and directories of YAML; `-` is standard input."),
    ] = None,
    file: FilesOption = None,
    control: Annotated[
        str,
        typer.Option(
            "--control",
            metavar="URL",
            help="Show the findings of a running control plane: https://HOST:15012, or its console at http://HOST:15014.",
            show_default="without PATH, your control plane on this machine, else the one of the last `meshd login`",
        ),
    ] = "",
    against: Annotated[
        str | None,
        typer.Option(
            "--against",
            metavar="REV",
            help="Compare with this Git commit, branch or tag. A reference that resolved there and does not now is an "
            "Error, and only new findings are shown and can fail the command.",
        ),
    ] = None,
    output_flags: OutputFlags,
    analysis_flags: AnalysisFlags,
    list_analyzers: Annotated[
        bool, typer.Option("--list-analyzers", "-L", help="List the analyzers and what they check, then exit.")
    ] = False,
) -> None:
    """Validate and analyze configuration files, without a running mesh.

    It uses Istio's message codes and some of its own. Without PATH it shows the findings of a running control plane.
    In a project whose `meshd up` does not run, it analyzes ./mesh.

    Exit code 1: a finding reaches the failure threshold; 4: the result is unknown, because something was not analyzed;
    65: a file cannot be read; 69: the control plane is unreachable.
    """
    if list_analyzers:
        _list_analyzers(output_flags.output)
        return
    paths = [*(file or ()), *(paths or ())]
    if paths and control:
        raise typer.BadParameter("give PATH or --control, not both", param_hint="--control")
    if not paths and not control:
        paths = _store_of_stopped_project()
    if against is not None and not paths:
        raise typer.BadParameter("needs PATH: name the files in a Git repository, such as `.`", param_hint="--against")
    request = analysis_flags.request(paths)
    report, subject = _analyze_files(request, against) if paths else _fetch_report(control, request)
    threshold = output_flags.output_threshold
    findings = [each for each in report.findings if _reaches_threshold(each, threshold) or each in report.unknown]
    if output_flags.output != "table":
        _print_findings(findings, report, output_flags.output)
    elif against is not None:
        _print_comparison(report, subject, findings, against)
    else:
        _print_table(report, subject, findings, request)
    _raise_unless_passed(report, output_flags.failure_threshold)


def _store_of_stopped_project() -> list[Path]:
    """In a pipeline, the mesh of a project does not run, so its files are analyzed."""
    from meshd.app.project import STORE, find_project
    from meshd.control import discovery

    place = find_project(os.environ)
    if place is None or place.directory is None or discovery.find(place.runtime) is not None:
        return []
    store = place.directory / STORE
    return [Path(os.path.relpath(store))] if store.is_dir() else []


def _raise_unless_passed(report: Report, threshold: str) -> None:
    if report.unreadable:
        raise typer.Exit(UNUSABLE)
    decisive = (each for each in report.findings if each not in report.unknown and each not in report.excused)
    if any(_reaches_threshold(each, threshold) for each in decisive):
        raise typer.Exit(PROBLEMS_FOUND)
    if report.unknown:
        from meshd.cli.analyze.verdict import unknown_reasons

        raise UnknownResult(unknown_reasons(report.unknown))


class _Analysis(NamedTuple):
    report: Report
    subject: str
    """What was analyzed, for the last line."""


def _analyze_files(request: Request, against: str | None) -> _Analysis:
    from datetime import UTC, datetime

    from meshd.analysis.repository.runner import Surroundings, documents_text, report_of, run_analysis
    from meshd.cli.analyze.registrations import fetch_registrations

    registered = fetch_registrations(request.paths)
    additional: tuple[Analyzer, ...] = ()
    if request.envoy:
        from meshd.app.envoy.preview import check_switch

        additional = (check_switch,)
    surroundings = Surroundings(datetime.now(UTC), registered.documents, registered.proxies, additional)
    if against is None:
        report = report_of(run_analysis(request, surroundings), request)
    else:
        report = _compare_files(request, surroundings, against)
    services = sum(document.kind == "Service" for document in registered.documents)
    suffix = f" and {format_count(services, 'service')} registered with the control plane" if services else ""
    return _Analysis(report, documents_text(report) + suffix)


def _compare_files(request: Request, surroundings: Surroundings, revision: str) -> Report:
    from meshd.analysis.comparison.git import GitError, RevisionError
    from meshd.analysis.comparison.runner import compare

    try:
        return compare(request, surroundings, revision)
    except RevisionError as error:
        raise StartError(f"--against: {error}", exit_code=WRONG_USAGE) from error
    except GitError as error:
        reason = Unknown(
            f"{revision!r} cannot be read: {error}", "correct what Git reports, or clone the repository again"
        )
        raise UnknownResult([reason]) from error
    except OSError as error:
        missing = f"the files of {revision!r} cannot be written: {describe_os_error(error)}"
        raise UnknownResult([Unknown(missing, "to use another directory, set TMPDIR")]) from error


def _fetch_report(control: str, request: Request) -> _Analysis:
    """The findings of a running control plane. "" selects the control plane of this user."""
    from meshd.cli.clients.control import resolve_control_plane
    from meshd.cli.clients.meshes import belongs_to_systemd, has_default_control_plane

    if not control and not has_default_control_plane():
        hint = (
            "Use `sudo` to see the findings of the control plane that systemd runs."
            if belongs_to_systemd()
            else "(No control plane of yours runs on this machine, and you have not used `meshd login`.)"
        )
        raise typer.BadParameter(
            f"give files or directories to analyze; `-` is standard input. {hint}", param_hint="PATH..."
        )
    file_flags = {
        "--mesh-config": request.mesh_config,
        "--mesh-networks": request.mesh_networks,
        "--analyzer": request.analyzers,
        "--ignore-unknown": request.ignore_unknown,
        "--render": request.render,
        "--incomplete": request.complete is False,
        "--no-recursive": not request.recursive,
    }
    for flag, value in file_flags.items():
        if value:
            raise typer.BadParameter(
                "needs PATH: a control plane has analyzed its configuration already", param_hint=flag
            )
    from meshd.cli.analyze.remote import FALLBACK_HINT, fetch_findings

    service = resolve_control_plane(parsers.control_or_console_url(control), fallback_hint=FALLBACK_HINT)
    return _Analysis(fetch_findings(service, request), f"the configuration of {service.name}")


def _reaches_threshold(finding: Finding, threshold: str) -> bool:
    return LEVELS.index(finding.level.value) >= LEVELS.index(threshold)


def _list_analyzers(output: str) -> None:
    from meshd.analysis.repository.runner import catalog

    rows = [
        {"name": analyzer.name, "codes": [each.code for each in analyzer.codes], "checks_that": analyzer.about}
        for analyzer in catalog()
    ]
    if output in {"table", "log"}:
        table_rows = [{**row, "codes": " ".join(row["codes"])} for row in rows]
        emit("table", ("name", "codes", "checks_that"), table_rows, empty="there are none")
    else:
        emit_data(output, rows)


def _print_findings(findings: list[Finding], report: Report, output: str) -> None:
    from meshd.cli.analyze.report import log_lines

    if output == "log":
        for line in log_lines(findings):
            print(line)
    else:
        emit_data(output, [_finding_data(finding, report) for finding in findings])


def _finding_data(finding: Finding, report: Report) -> Mapping[str, object]:
    if finding not in report.unknown:
        return finding.to_json()
    from meshd.cli.analyze.verdict import unknown_reasons

    reasons = [{"missing": reason.missing, "hint": reason.hint} for reason in unknown_reasons([finding])]
    return {**finding.to_json(), "unknown": reasons}


def _terminal_style() -> Style:
    from meshd.cli.analyze.report import Style

    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else 0
    return Style(use_colour(sys.stdout), width)


def _print_table(report: Report, subject: str, findings: list[Finding], request: Request) -> None:
    """Print the findings. Only an analysis of files with all analyzers can have a verdict."""
    from meshd.cli.analyze.report import CODES, grouped_lines, summary
    from meshd.cli.analyze.verdict import (
        coverage_lines,
        extent_lines,
        has_verdict,
        is_about_absence,
        skipped_text,
        verdict_lines,
        without_repetition,
    )

    style = _terminal_style()
    is_whole_analysis = bool(request.paths) and not request.analyzers
    with_verdict = is_whole_analysis and (report.of_repository or has_verdict(report.unsuppressed))
    for line in grouped_lines(without_repetition(findings) if with_verdict else findings, CODES, style):
        print(line)
    if with_verdict:
        for line in verdict_lines(report.unsuppressed, report.resources, CODES, style):
            print(line)
        print(*coverage_lines(report.checked, report.unchecked, style), "", sep="\n")
    if with_verdict or request.complete is not None or any(map(is_about_absence, report.findings)):
        print(*extent_lines(report.extent, report.findings, style), sep="\n")
    print(summary(findings, subject, report.suppressed, skipped_text(report.unsuppressed)))


def _print_comparison(report: Report, subject: str, findings: list[Finding], revision: str) -> None:
    from meshd.cli.analyze.report import CODES, excused_line, grouped_lines, new_path_line, old_findings_line, summary
    from meshd.cli.analyze.verdict import skipped_text

    for line in grouped_lines(findings, CODES, _terminal_style()):
        print(line)
    for path in report.new_paths:
        print(new_path_line(path, revision))
    if report.excused:
        print(excused_line(len(report.excused)))
    print(old_findings_line(report.old, revision))
    print(
        summary(
            findings, subject, report.suppressed, skipped_text(report.unknown or report.unsuppressed), only_new=True
        )
    )
