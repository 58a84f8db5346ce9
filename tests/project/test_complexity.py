"""No new function has a cyclomatic complexity above 20, as lizard counts it. ``complex_functions.txt`` lists the old ones."""

import re
import textwrap
from collections import Counter
from pathlib import Path

import lizard

from tests.support.features import needs_all_features
from tests.support.system.paths import ROOT

MAX_COMPLEXITY = 20
KNOWN = Path(__file__).with_name("complex_functions.txt")
CLASS_OR_FUNCTION = re.compile(r"\n(?=class |def |async def )")
METHOD = re.compile(r"\n(?=    (?:async )?def )")
BRANCH = re.compile(r"\s(?:if|elif|for|while|and|or|except|finally|case)\b")


def complex_functions(source):
    """lizard needs 15 s for all of meshd, so it reads only the functions that have enough keywords."""
    for part in CLASS_OR_FUNCTION.split(source):
        for text in METHOD.split(part) if part.startswith("class ") else [part]:
            if len(BRANCH.findall(text)) >= MAX_COMPLEXITY:
                functions = lizard.analyze_file.analyze_source_code("part.py", textwrap.dedent(text)).function_list
                yield from (each.name for each in functions if each.cyclomatic_complexity > MAX_COMPLEXITY)


@needs_all_features
def test_no_new_function_is_complex():
    found = Counter(
        f"{path.relative_to(ROOT)} {name}"
        for path in ROOT.glob("meshd/**/*.py")
        for name in complex_functions(path.read_text("utf-8"))
    )
    known = Counter(KNOWN.read_text("utf-8").splitlines())
    assert sorted(found - known) == [], (
        f"split these functions: `lizard -w -C {MAX_COMPLEXITY} FILE` shows their complexity"
    )
    assert sorted(known - found) == [], f"remove these lines from {KNOWN.name}"


def test_the_limit_applies_to_functions_and_methods():
    source = "".join(f"async def has_{each}(a):\n    return {' or '.join('a' * each)}\n\n" for each in (20, 21))
    assert list(complex_functions(f"{source}class A:\n{textwrap.indent(source, '    ')}")) == ["has_21"] * 2
