"""``meshd test``: runs configuration tests that are written in YAML, on virtual time."""

from __future__ import annotations

import gc
import importlib
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from meshd.cli.options import parsers, shared
from meshd.cli.options.shared import expand_flag_groups
from meshd.cli.output import OutputOption, emit_data, print_message
from meshd.disk import bounded
from meshd.errors import UNUSABLE
from meshd.unknown import UnknownResult

if TYPE_CHECKING:
    from meshd.testing.cases.reader import Suite
    from meshd.testing.cases.results import SuiteResult
    from meshd.testing.cases.runner import Options
    from meshd.testing.cases.schema import Case

FAILED = 1
MAX_SEED = 2**31 - 1


class TestFlags(NamedTuple):
    """The test cases to run, the configuration, and the output."""

    config: Annotated[
        list[Path] | None,
        typer.Option(
            "--config",
            "-c",
            metavar="FILE_OR_DIR",
            exists=True,
            help="The configuration to test, instead of the one that the files name (repeatable).",
        ),
    ] = None
    keyword: Annotated[
        str,
        typer.Option(
            "-k", "--keyword", metavar="TEXT", help="Run only cases with this text in their name or file name."
        ),
    ] = ""
    seed: Annotated[
        int | None,
        typer.Option(
            "--seed",
            metavar="N",
            min=0,
            max=MAX_SEED,
            help="The random seed.",
            show_default="the seed in the file",
        ),
    ] = None
    list_only: Annotated[
        bool, typer.Option("--list", envvar="MESHD_TEST_LIST", help="List the cases, but do not run them.")
    ] = False
    junit: Annotated[
        Path | None, parsers.file_option("--junit", help="Also write the results to this file as JUnit XML.")
    ] = None
    mesh_config: Annotated[
        Path | None, parsers.file_option("--mesh-config", exists=True, help="A MeshConfig for all files.")
    ] = None
    mesh_networks: Annotated[
        Path | None, parsers.file_option("--mesh-networks", exists=True, help="MeshNetworks for all files.")
    ] = None
    output: OutputOption = "table"


@expand_flag_groups
def run_tests(
    *,
    paths: Annotated[
        list[Path] | None,
        typer.Argument(metavar="[PATH]...", exists=True, help="Files with test cases, or directories of them."),
    ] = None,
    file: shared.FilesOption = None,
    flags: TestFlags,
) -> None:
    """Test a configuration: run test cases in a simulated mesh inside this process.

    A case has a request and the expected result. Proxies and control plane run their real code. Applications and time
    are simulated, and random decisions use a fixed seed. Exit code 0: all cases pass; 1: a case fails; 4: a case
    depends on what the simulation cannot run; 65: cases or configuration are not valid.

    Example: meshd test config/ --junit results.xml
    """
    _load_trio_testing()
    from meshd.testing.cases.reader import read_suites
    from meshd.testing.cases.runner import Options

    paths = [*(file or ()), *(paths or ())]
    if not paths:
        raise typer.BadParameter("give a file or directory with test cases", param_hint="--file")
    loaded = read_suites(paths)
    for finding in loaded.findings:
        print_message(str(finding))
    if not loaded.suites and not loaded.findings:
        where = ", ".join(map(str, paths))
        print_message(f"{where}: there is no resource of kind MeshTest (apiVersion meshd.dev/v1)")
        raise typer.Exit(UNUSABLE)
    selected = [(suite, cases) for suite in loaded.suites if (cases := _selected_cases(suite, flags.keyword))]
    if loaded.suites and not selected:
        raise typer.BadParameter(f"no case has {flags.keyword!r} in its name", param_hint="-k")
    code = 0
    if flags.list_only:
        _list_cases(selected, flags.output)
    elif selected:
        options = Options(tuple(flags.config or ()), flags.mesh_config, flags.mesh_networks, flags.seed)
        try:
            code = _run_suites(selected, options, flags.output, flags.junit)
        except UnknownResult:
            if not loaded.findings:
                raise
    raise typer.Exit(UNUSABLE if loaded.findings else code)


def _load_trio_testing() -> None:
    """Load ``trio.testing`` without pytest. It would use an installed one, which takes a tenth of the command."""
    if "pytest" in sys.modules:
        return
    # None makes the import fail.
    sys.modules["pytest"] = None  # type: ignore[assignment]
    try:
        importlib.import_module("trio.testing")
    finally:
        del sys.modules["pytest"]


def _selected_cases(suite: Suite, keyword: str) -> list[Case]:
    needle = keyword.lower()
    if needle in suite.name.lower() or needle in suite.file.name.lower():
        return list(suite.test.cases)
    return [case for case in suite.test.cases if needle in case.name.lower()]


def _list_cases(selected: Sequence[tuple[Suite, Sequence[Case]]], output: str) -> None:
    rows = [
        {"suite": suite.name, "case": case.name, "reference": str(suite.place("cases", suite.test.cases.index(case)))}
        for suite, cases in selected
        for case in cases
    ]
    if output != "table":
        emit_data(output, rows)
        return
    for row in rows:
        print(f"{row['reference']}: {row['suite']}: {row['case']}")


def _run_suites(
    selected: Sequence[tuple[Suite, Sequence[Case]]], options: Options, output: str, junit: Path | None
) -> int:
    import time

    from meshd.testing.cases import results, runner

    started = time.perf_counter()
    suite_results: list[SuiteResult] = []
    with _suppress_logs():
        for suite, cases in selected:
            if suite_results:
                # The previous mesh uses some MiB. Without automatic collections, all of it is in the first generation.
                gc.collect(0)
            suite_results.append(runner.run_suite(suite, cases, options))
            if output == "table":
                print("\n".join(results.result_lines(suite_results[-1:])), flush=True)
    if output == "table":
        print(results.summary(suite_results, time.perf_counter() - started))
    else:
        emit_data(output, results.to_json(suite_results))
    if junit is not None:
        _write_junit(junit, results.junit_xml(suite_results))
    if any(each.findings for each in suite_results):
        return UNUSABLE
    outcomes = [outcome for each in suite_results for outcome in each.outcomes]
    if any(outcome.has_failed for outcome in outcomes):
        return FAILED
    if reasons := dict.fromkeys(reason for outcome in outcomes for reason in outcome.unknown):
        raise UnknownResult(reasons)
    return 0


@contextmanager
def _suppress_logs() -> Iterator[None]:
    """Hide the log messages of the proxies: the cases cause errors on purpose."""
    import logging

    logger = logging.getLogger("meshd")
    level = logger.level
    logger.setLevel(logging.CRITICAL)
    try:
        yield
    finally:
        logger.setLevel(level)


JUNIT_MARK = b'<testsuites name="meshd test"'
"""An earlier report has this text, and needs no copy."""


def _write_junit(file: Path, text: str) -> None:
    from meshd.cli.replaced import keep_replaced

    try:
        if file.is_file() and JUNIT_MARK not in bounded.read_file(file):
            keep_replaced(file.parent, {file.name: text.encode()})
        file.write_text(text, encoding="utf-8")
    except OSError as error:
        raise typer.BadParameter(f"{file}: {error.strerror}", param_hint="--junit") from error
