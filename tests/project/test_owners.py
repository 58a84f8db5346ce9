"""Every task, thread and callback of the long-running programs has an owner (``meshd/net/owners.py``)."""

import ast
import re
import tomllib
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "meshd"
COMMANDS = (
    "cli/",
    "testing/",
    "features/up/",
    "features/mixer/cli/",
    "features/rollouts/cli/",
    "features/rollouts/deploy/",
    "features/docker/cli/",
    "app/control/backup/",
)
"""A bug in a command or a test ends it."""
STARTS = re.compile(r"(\.start_soon|nursery\.start|spawn_system_task|run_sync_soon|start_thread_soon|\bThread)\(")
TIMERS = re.compile(r"timers\.(at|after)\(")
SIGNALS = re.compile(r"signal\.signal\(")
CATCHES = re.compile(r"\b(Base)?Exception\b")
REPORTS = re.compile(r"\b(report_bug|abort_owner|raise)\b")
WRAPPERS = {"run_job", "run_job_in", "run_owned", "report_bug", "abort_owner"}


def name_of(node):
    if isinstance(node, ast.Call):
        return name_of(node.args[0] if ast.unparse(node.func) == "partial" else node.func)
    return getattr(node, "attr", None) or getattr(node, "id", "lambda")


def last_names(node):
    """The last two parts of a dotted name."""
    if isinstance(node, ast.Attribute):
        return f"{getattr(node.value, 'attr', None) or getattr(node.value, 'id', '')}.{node.attr}"
    return getattr(node, "id", "")


def find_unowned(node, function=""):
    """Yield the functions that start without a stated owner, and those that catch a bug without a report."""
    if isinstance(node, ast.ExceptHandler) and CATCHES.search(ast.unparse(node.type)):
        if not REPORTS.search(ast.unparse(node)):
            yield f"except in {function}"
    elif isinstance(node, ast.Call):
        call, arguments = f"{last_names(node.func)}(", [*node.args, *(each.value for each in node.keywords)]
        if STARTS.search(call) and name_of(arguments[0]) not in WRAPPERS:
            yield name_of(arguments[0])
        elif (TIMERS.search(call) or SIGNALS.search(call)) and len(arguments) == 2:
            yield "signal handler" if SIGNALS.search(call) else f"timer {name_of(arguments[1])}"
        elif call.endswith("suppress(") and CATCHES.search(ast.unparse(node)):
            yield f"except in {function}"
    for child in ast.iter_child_nodes(node):
        yield from find_unowned(
            child, node.name if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) else function
        )


def unowned_in_package():
    for path in sorted(PACKAGE.rglob("*.py")):
        module, text = path.relative_to(PACKAGE).as_posix(), path.read_text()
        is_relevant = any(
            word in text for word in ("_soon", "nursery", "spawn_", "Thread(", "timers.", "signal.signal")
        )
        if not module.startswith(COMMANDS) and (is_relevant or CATCHES.search(text)):
            yield from ((module, name) for name in find_unowned(ast.parse(text)))


def test_everything_has_an_owner():
    tables = tomllib.loads(Path(__file__).with_name("owners.toml").read_text())
    listed = {(module, name) for table in tables.values() for module, names in table.items() for name in names}
    missing = sorted(set(unowned_in_package()) - listed)
    assert not missing, f"use a tool of meshd/net/owners.py, or name the owner in tests/project/owners.toml: {missing}"


@pytest.mark.parametrize(
    ("code", "found"),
    [
        ("nursery.start_soon(self.loop)", ["loop"]),
        ("nursery.start_soon(run_job, self.loop)", []),
        ("trio.lowlevel.current_trio_token().run_sync_soon(wake)", ["wake"]),
        ("threading.Thread(target=watch).start()", ["watch"]),
        ("self._timers.after(1, partial(check, 2))", ["timer check"]),
        ("self._timers.after(1, check, connection)", []),
        ("def f():\n try: g()\n except Exception: pass", ["except in f"]),
        ("def f():\n try: g()\n except (OSError, BaseException): pass", ["except in f"]),
    ],
)
def test_finds_code_without_an_owner(code, found):
    assert list(find_unowned(ast.parse(code))) == found
