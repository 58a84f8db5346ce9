"""Findings for people."""

from __future__ import annotations

from meshd.analysis.analyzers.registry import CODES
from meshd.cli.analyze.report import (
    MAX_SIMILAR_FINDINGS,
    Style,
    grouped_lines,
    log_line,
    log_lines,
    report_lines,
    summary,
)
from meshd.config.kinds.problems import Level
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Origin

ERROR = Finding("IST0101", Level.ERROR, "one two three four five six seven", "Gateway a/b", Origin("f.yaml", 10, 3))
INFO = Finding("IST0118", Level.INFO, "m", "Service a/c", Origin("f.yaml", 2, 1), "spec.ports")


def test_columns_are_aligned_within_a_file() -> None:
    assert list(report_lines([ERROR, INFO], {}, Style())) == [
        "f.yaml",
        "  2:1   Info   IST0118  Service a/c",
        "        spec.ports: m",
        "  10:3  Error  IST0101  Gateway a/b",
        "        one two three four five six seven",
        "",
    ]


def test_long_lines_are_broken_at_words() -> None:
    assert list(
        report_lines(
            [ERROR], {"IST0101": Code("IST0101", "n", Level.ERROR, "m", "do this and that and more")}, Style(width=32)
        )
    ) == [
        "f.yaml",
        "  10:3  Error  IST0101  Gateway a/b",
        "        one two three four five",
        "        six seven",
        "",
        "How to fix it",
        "  IST0101  do this and that and",
        "           more",
        "",
    ]


def test_colours_only_where_they_are_wanted() -> None:
    assert not any("\x1b" in line for line in report_lines([ERROR], {}, Style()))
    assert "\x1b[31mError\x1b[0m" in "".join(report_lines([ERROR], {}, Style(colour=True)))


def test_many_alike_are_counted() -> None:
    many = [
        Finding("IST0118", Level.INFO, "m", f"Service a/{number}", Origin("f", number, 1)) for number in range(1, 9)
    ]
    written = list(report_lines(many, CODES, Style()))
    assert sum("IST0118  Service" in line for line in written) == MAX_SIMILAR_FINDINGS
    assert "  5 more IST0118 PortNameIsNotUnderNamingConvention (all with -o json)" in written
    errors = [
        Finding("IST0101", Level.ERROR, "m", f"Service a/{number}", Origin("f", number, 1)) for number in range(1, 9)
    ]
    assert sum("IST0101" in line for line in report_lines(errors, {}, Style())) == 8


def test_what_meshd_cannot_do_hides_no_mistake() -> None:
    many = [Finding("MD0003", Level.WARNING, "m", f"EnvoyFilter a/{n}", Origin("f", n, 1)) for n in range(1, 9)]
    written = list(report_lines([*many, ERROR], CODES, Style()))
    assert sum("MD0003  EnvoyFilter" in line for line in written) == MAX_SIMILAR_FINDINGS
    assert "  5 more MD0003 KindNotSupported (all with -o json)" in written


def test_what_configures_no_mesh_has_one_line() -> None:
    one = Finding("MD0004", Level.INFO, "m", "Job a/b", Origin("a/f", 1, 1))
    written = list(report_lines([one], {}, Style()))
    assert written == ["1 resource is not mesh configuration, in f (MD0004; all with -o json).", ""]
    assert next(report_lines([one], {}, Style(show_all="`meshd analyze`"))).endswith("all with `meshd analyze`).")
    others = [Finding("MD0067", Level.INFO, "m", "", Origin(f"a/g{number}", 1, 1)) for number in range(5)]
    [*_, last, _] = report_lines([ERROR, one, *others], {}, Style())
    assert last.startswith("6 resources are not mesh configuration, in f, g0, g1 and 3 more files ")
    assert list(log_lines([one, ERROR, *others])) == [
        log_line(ERROR),
        "Info [MD0004] (f) 1 resource is not mesh configuration (all with -o json)",
        "Info [MD0067] (g0, g1, g2 and 2 more files) 5 resources are not mesh configuration (all with -o json)",
    ]
    named = Finding("MD0067", Level.ERROR, "m", "", Origin("values.yaml", 1, 1))
    assert next(report_lines([named], {}, Style())) == "values.yaml"


def test_what_many_files_have_in_common_is_said_once() -> None:
    templates = [Finding("MD0001", Level.ERROR, "a template", origin=Origin(f"{each}.yaml", 7, 1)) for each in "abcd"]
    assert list(report_lines([*templates, ERROR], {}, Style())) == [
        "f.yaml",
        "  10:3  Error  IST0101  Gateway a/b",
        "        one two three four five six seven",
        "",
        "4 files",
        "  Error  MD0001",
        "    a template",
        "    a.yaml:7:1, b.yaml:7:1, c.yaml:7:1 and 1 more",
        "",
    ]
    assert "4 files" not in list(report_lines(templates[:3], {}, Style()))


def test_what_has_no_place() -> None:
    assert list(report_lines([Finding("MD0007", Level.ERROR, "m")], {}, Style())) == [
        "(not from a file)",
        "  -  Error  MD0007",
        "     m",
        "",
    ]


def test_the_last_line() -> None:
    assert summary([ERROR, ERROR, INFO], "3 documents", 0) == "2 errors, 1 info in 3 documents."
    assert summary([], "3 documents", 2) == "No problems in 3 documents (2 suppressed)."


def test_a_line_of_istioctls() -> None:
    assert log_line(INFO) == "Info [IST0118] (Service a/c f.yaml:2:1) spec.ports: m"


def test_nothing_that_a_terminal_would_obey() -> None:
    evil = Finding("MD0007", Level.ERROR, "a\x1b[2J", origin=Origin("f\x1b[2J"))
    assert not any("\x1b" in line for line in (*report_lines([evil], {}, Style()), log_line(evil)))


def test_equal_findings_are_grouped() -> None:
    equal = [Finding("IST0101", Level.ERROR, "m", f"Gateway a/{n}", Origin("f", n)) for n in range(1, 9)]
    similar = [Finding("IST0138", Level.WARNING, f"w{n}", f"Gateway a/{n}", Origin("f", n)) for n in range(1, 6)]
    infos = [Finding("IST0118", Level.INFO, f"i{n}") for n in range(11)]
    assert list(grouped_lines([*equal, *similar, *infos], {}, Style())) == [
        "Error  IST0101",
        "  m",
        "    Gateway a/1 (f:1), Gateway a/2 (f:2), Gateway a/3 (f:3) and 5 more",
        "",
        "Warning  IST0138",
        "  w1",
        "    Gateway a/1 (f:1)",
        "  w2",
        "    Gateway a/2 (f:2)",
        "  3 more (all with -o log)",
        "",
        "11 infos: 11 IST0118 (all with -o log).",
    ]
    assert list(grouped_lines([ERROR, INFO], {}, Style())) == list(report_lines([ERROR, INFO], {}, Style()))


def test_a_port_in_use_gets_no_advice_about_lists() -> None:
    in_use = Finding("MD0105", Level.ERROR, "cannot listen on :80: Address already in use", "Gateway default/g")
    assert "--lists" not in "\n".join(report_lines([in_use], CODES, Style()))
