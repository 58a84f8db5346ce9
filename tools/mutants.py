"""Runs mutmut on the code that decides who gets in or can lose data, and lists the faults that no fast test notices.

``python -m tools.mutants [--base COMMIT] [PATH...]``. ``mutants.toml`` names the modules and the tests, and the
arguments select some of them. This module adds these things to mutmut:

- Mutations that remove a check. mutmut only inverts conditions, and every test of the usual case notices that.
- Mutations of properties, context managers and other functions with a decorator.
- A test runner that collects the tests once. A new pytest session for each mutant would take most of the time.
- An order of the tests. Hundreds of tests call a function, but most of them take the same way through it.
- A check that a test has failed because of the mutant, and not by itself or because the machine is busy.
- A record of the test that has caught each mutant.
"""

from __future__ import annotations

import argparse
import collections
import contextlib
import difflib
import functools
import importlib
import io
import itertools
import json
import os
import pkgutil
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import tomllib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from types import FrameType
from typing import NamedTuple, NoReturn
from unittest import mock

import libcst as cst
import libcst.matchers as m
import pytest
from _pytest.config import _prepareconfig
from hypothesis import Phase, settings
from mutmut import configuration

from tools.changes import git_paths
from tools.mutant_rules import CAUGHT, SURVIVED, SUSPICIOUS, TIMEOUT, judge, may_be_load, select_entries, select_modules

LISTS = tomllib.loads(Path(__file__).with_suffix(".toml").read_text("utf-8"))
# mutmut knows only pyproject.toml and setup.cfg, and reads its configuration while its other modules are imported.
configuration._config_reader = lambda: LISTS["mutmut"].get

# ruff: noqa: E402
from mutmut import __main__ as commands
from mutmut.configuration import config, get_mutants_dir
from mutmut.mutation import file_mutation, mutators, trampoline
from mutmut.mutation.data import MutantLineSpans, SourceFileMutationData
from mutmut.runners.harness import ListAllTestsResult, TestRunner
from mutmut.state import state
from mutmut.utils.file_utils import change_cwd, walk_mutatable_files
from mutmut.workers import isolation

HARMLESS = {change for group in LISTS["harmless"] for change in group["mutants"].splitlines()}
ONLY_FUNCTIONS = {path: set(names.split()) for path, names in LISTS.get("only_functions", {}).items()}
EXTRA_TIME, LONG_EXTRA_TIME = 0.4, 2.0
"""The processor time that a test gets beyond twice its usual time, in the first attempt and in later ones."""
MAX_CHEAP_TEST_TIME = 0.1
MAX_HARMLESS_TIME = 2.0
"""The seconds of tests for a mutant that is listed as harmless. Thousands of tests reach some of them."""
MAX_IDLE_TIME = 1.5
"""The seconds after which a test that uses no processor time counts as hanging. Fast tests do not sleep."""
NEARBY_LINES = range(-1, 4)
"""The lines around a change whose instructions show which way a test takes there."""
ORIGINAL = "__mutmut_orig"
ALL_LINES = ""
"""In place of the name of a test: all lines that have instructions."""

TRUE, FALSE = cst.Name("True"), cst.Name("False")
LOG_CALL = m.Call(func=m.Attribute(value=m.Name("logger") | m.Name("log") | m.Name("_log")))
LOG_STATEMENT = m.SimpleStatementLine([m.Expr(LOG_CALL)])
RAISING_CHECK = m.If(body=m.IndentedBlock([m.ZeroOrMore(), m.SimpleStatementLine([m.Raise()])]))
STATE = m.Attribute() | m.Subscript()
EFFECT = m.Expr(m.Call() | m.Await()) | m.Del() | m.AugAssign() | m.Assign([m.AssignTarget(STATE)]) | m.Raise(exc=None)
CONDITION = m.Comparison() | m.UnaryOperation(m.Not()) | m.Call(m.Name("any") | m.Name("all"))


def replace_condition(node: cst.If | cst.CompIf) -> Iterator[cst.CSTNode]:
    """Make a condition always true or always false, unless `remove_operand` makes a smaller fault of that kind."""
    if m.matches(node, m.If(body=m.IndentedBlock([LOG_STATEMENT]), orelse=None)):
        return
    # Every test of the usual case notices a check that always raises.
    if not m.matches(node.test, m.BooleanOperation(operator=m.And())) and not m.matches(node, RAISING_CHECK):
        yield node.with_changes(test=TRUE)
    if not m.matches(node.test, m.BooleanOperation(operator=m.Or())):
        yield node.with_changes(test=FALSE)


def remove_operand(node: cst.BooleanOperation) -> Iterator[cst.CSTNode]:
    """Replace ``a and b`` or ``a or b`` with one of the operands."""
    for operand in (node.left, node.right):
        yield operand.with_changes(lpar=[*node.lpar, *operand.lpar], rpar=[*operand.rpar, *node.rpar])


def replace_result(node: cst.Return | cst.Assign | cst.Arg | cst.Lambda) -> Iterator[cst.CSTNode]:
    """Make a predicate always true or always false."""
    field = "body" if isinstance(node, cst.Lambda) else "value"
    if m.matches(getattr(node, field), CONDITION):
        yield from (node.with_changes(**{field: result}) for result in (TRUE, FALSE))


def remove_effect(node: cst.SimpleStatementLine) -> Iterator[cst.CSTNode]:
    """Remove a statement that only calls, changes state or passes an exception on."""
    if m.matches(node, m.SimpleStatementLine([EFFECT]) & ~LOG_STATEMENT):
        yield node.with_changes(body=[cst.Pass()])


def swap_quantifier(node: cst.Call) -> Iterator[cst.CSTNode]:
    """Swap ``any`` with ``all``, and ``min`` with ``max``."""
    opposites = {"any": "all", "all": "any", "min": "max", "max": "min"}
    if isinstance(node.func, cst.Name) and node.func.value in opposites:
        yield node.with_changes(func=cst.Name(opposites[node.func.value]))


def remove_member(node: cst.ComparisonTarget) -> Iterator[cst.CSTNode]:
    """Omit one of the values in ``state in {"running", "paused"}``."""
    if m.matches(node, m.ComparisonTarget(m.In() | m.NotIn(), m.Set() | m.Tuple() | m.List())):
        members = node.comparator.elements
        for omitted in members:
            others = [each.with_changes(comma=cst.MaybeSentinel.DEFAULT) for each in members if each is not omitted]
            yield node.with_changes(comparator=cst.List(others))


OPERATORS = [
    (cst.If, "check", replace_condition),
    (cst.CompIf, "check", replace_condition),
    (cst.BooleanOperation, "check", remove_operand),
    (cst.ComparisonTarget, "check", remove_member),
    (cst.Return, "check", replace_result),
    (cst.Assign, "check", replace_result),
    (cst.Arg, "check", replace_result),
    (cst.Lambda, "check", replace_result),
    (cst.SimpleStatementLine, "check", remove_effect),
    (cst.Call, "check", swap_quantifier),
    (cst.Continue, "check", lambda _: [cst.Break()]),
]


class Visitor(file_mutation.MutationVisitor):
    """Also enters decorated functions, and omits the plain assignments of constructors."""

    def _skip_node_and_children(self, node: cst.CSTNode) -> bool:
        if isinstance(node, cst.FunctionDef) and node.decorators:
            # A setter or an overload has the name of another function.
            repeated = m.Decorator(m.Attribute(attr=m.Name("setter")) | m.Name("overload"))
            return m.matches(node.decorators[0], repeated)
        if isinstance(node, cst.SimpleStatementLine) and isinstance(node.body[0], cst.Assign):
            function = self.get_metadata(file_mutation.OuterFunctionProvider, node, None)
            if m.matches(function, m.FunctionDef(m.Name("__init__"))):
                return not m.findall(node, CONDITION | m.IfExp() | m.Name("True") | m.Name("False"))
        return super()._skip_node_and_children(node)


def select_mutations(create: Callable, path: str, *args: object) -> tuple:
    """Keep only the mutations of the listed functions, if ``mutants.toml`` has a list for the module."""
    module, mutations, *rest = create(path, *args)
    if names := ONLY_FUNCTIONS.get(str(path)):
        is_listed = m.FunctionDef(m.Name(m.MatchIfTrue(names.__contains__)))
        mutations = [each for each in mutations if m.matches(each.contained_by_top_level_function, is_listed)]
    return module, mutations, *rest


def arrange_function(arrange: Callable, function: cst.FunctionDef, *args: object, **kwargs: object) -> tuple:
    """Leave the decorators of a function only on mutmut's switch, and not on the copies that the switch calls."""
    declarations, (switch, *copies), *rest = arrange(function, *args, **kwargs)
    if not m.matches(function, m.FunctionDef(decorators=[m.Decorator(m.Name("classmethod") | m.Name("staticmethod"))])):
        copies = [copy.with_changes(decorators=[]) for copy in copies]
    return declarations, [switch, *copies], *rest


class Ways:
    """Records which instructions each test executes in each line of the mutated functions."""

    def __init__(self) -> None:
        self.directory = get_mutants_dir().resolve() / "ways"
        self.directory.mkdir(exist_ok=True)
        self.recorded = collections.defaultdict(dict)

    def record(self, test: str, run: Callable[[str], bool]) -> bool:
        """Run a test, and return its result."""
        executed = collections.defaultdict(set)

        def trace_call(frame: FrameType, *_: object) -> Callable | None:
            if ORIGINAL not in frame.f_code.co_qualname:
                return None
            frame.f_trace_lines, frame.f_trace_opcodes = False, True
            instructions = executed[frame.f_globals["__name__"], frame.f_code]
            return lambda frame, *_: instructions.add((frame.f_lineno or 0, frame.f_lasti))

        def start_trace(function: str, **_: object) -> None:
            # Tracing slows down all code, so it begins only when a test calls a mutated function.
            state()._stats.add(function)
            if threading.current_thread() is threading.main_thread():
                sys.settrace(trace_call)

        try:
            with mock.patch.object(trampoline, "record_trampoline_hit", start_trace):
                passed = run(test)
        finally:
            sys.settrace(None)
        for (module, code), instructions in executed.items():
            name = code.co_qualname.partition(ORIGINAL)[0].rpartition(".")[2]
            first_line = load_spans(module).span_by_function_name[name + ORIGINAL].start
            tests = self.recorded[f"{module}.{name}"]
            if ALL_LINES not in tests:
                # The first instructions belong to the signature, and cause no event.
                tests[ALL_LINES] = {
                    line - first_line: 1 for *_, line in code.co_lines() if (line or 0) > code.co_firstlineno
                }
            lines = tests.setdefault(test, collections.Counter())
            for line, offset in instructions:
                # The sum serves as a short checksum.
                lines[line - first_line] += 1 + offset**2
        return passed

    def load(self, function: str) -> dict[str, dict[str, int]]:
        """The checksums of a function, by test and line."""
        path = self.directory / function
        return json.loads(path.read_text("utf-8")) if path.exists() else {}

    def save(self) -> None:
        """Write the records into files, so that the process of a mutant loads only its own."""
        while self.recorded:
            function, tests = self.recorded.popitem()
            (self.directory / function).write_text(json.dumps(tests), "utf-8")

    def order(self, mutant: str, tests: list[str], cost: Callable[[str], float]) -> list[str]:
        """The tests that reach the change of a mutant. The same cost is spent on each way through it."""
        function = mutant.partition("__mutmut_")[0]
        pairs = itertools.zip_longest(*read_sources(mutant))
        changed = next((line for line, (old, new) in enumerate(pairs) if old != new), 0)
        lines = self.load(function)
        ways = {test: tuple(lines.get(test, {}).get(str(changed + each)) for each in NEARBY_LINES) for test in tests}
        if str(changed) in lines.get(ALL_LINES, ()):
            reaching = [test for test in tests if str(changed) in lines.get(test, ())]
        else:
            reaching = [test for test in tests if any(ways[test])] or tests
        # A test that calls the function in another thread has no record.
        reaching += [test for test in tests if test not in lines and test not in reaching]
        rows, costs = collections.Counter(), {}
        for test in reaching:
            # Each further row of a table is less likely to notice something new.
            rows[table := (function_of(test), ways[test])] += 1
            costs[test] = cost(test) * rows[table] ** 0.5
        spent, turns = collections.Counter(), {}
        for test in sorted(reaching, key=costs.get):
            spent[ways[test]] += costs[test]
            turns[test] = spent[ways[test]]
        return sorted(turns, key=turns.get)


def function_of(test: str) -> str:
    """The name of a test without its parameters."""
    return test.partition("[")[0]


class Failure(NamedTuple):
    """The test at which the process of a mutant has ended, and its seconds with and without a processor."""

    test: str
    cpu_time: float
    wait_time: float


class Catches:
    """The test that has caught each mutant."""

    def __init__(self) -> None:
        self.path = get_mutants_dir().resolve() / "catches.tsv"
        self.tests_by_function = collections.defaultdict(set)

    def of_function(self, mutant: str) -> set[str]:
        """The tests that have caught a mutant of the same function."""
        return self.tests_by_function[mutant.partition("__mutmut_")[0]]

    def add(self, mutant: str, test: str) -> None:
        self.of_function(mutant).add(test)
        with self.path.open("a", encoding="utf-8") as file:
            print(mutant, test, sep="\t", file=file)


class SessionRunner(TestRunner):
    """Runs tests in one pytest session, which the process of each mutant inherits."""

    failure_file: int | None = None
    """In a child process: the descriptor for its ``Failure``. It is opened early, because tests can break ``open``."""

    def __init__(self, test_paths: list[str]) -> None:
        self.test_paths = test_paths

    def prepare_main_test_run(self) -> None:
        with change_cwd(get_mutants_dir()):
            options = ["-qq", "--capture=no", "--tb=native", "--timeout=120", "-p", "no:cacheprovider"]
            # A warning about the garbage of an earlier test would fail the first test of every mutant.
            options += ["-p", "no:unraisableexception", "--assert=plain"]
            # With a seed, a test has the same order of tasks with and without a mutant.
            options += ["--trio-seed=0", "-m", "not slow"]
            pytest_config = _prepareconfig([*options, *self.test_paths], [self])
            pytest_config._do_configure()
            self.session = pytest.Session.from_config(pytest_config)
            pytest_config.hook.pytest_sessionstart(session=self.session)
            pytest_config.hook.pytest_collection(session=self.session)
            # Otherwise the process of each mutant would repeat the imports that stand inside functions.
            for module in pkgutil.walk_packages(["meshd"], "meshd."):
                if not module.name.startswith(("meshd.__main__", "meshd.cli")):
                    importlib.import_module(module.name)
        if self.session.testsfailed:
            pytest_config.pluginmanager.get_plugin("terminalreporter").summary_errors()
            sys.exit("The tests cannot be collected. If `make test` passes, `also_copy` may lack a file.")
        self.items = {item.nodeid: item for item in self.session.items if not item.get_closest_marker("xfail")}
        self.children = pytest_config._tmp_path_factory.mktemp("m")
        self.ways = Ways()
        self.catches = Catches()
        self.suspects: dict[str, str] = {}
        """For a mutant that runs again: the test that has failed."""
        for test in {item.function for item in self.session.items if hasattr(item.function, "hypothesis")}:
            # The search for the smallest failing example takes seconds.
            phases = (Phase.explicit, Phase.generate)
            test._hypothesis_internal_use_settings = settings(test._hypothesis_internal_use_settings, phases=phases)

    @pytest.hookimpl(tryfirst=True)
    def pytest_report_teststatus(self) -> tuple[str, str, str]:
        """Keep pytest's progress out of that of mutmut."""
        return "", "", ""

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo) -> None:
        """End the process of a mutant at its first failure, because the report would take longer than the test."""
        if self.failure_file and call.excinfo and not call.excinfo.errisinstance(pytest.skip.Exception):
            self.exit_with_failure(CAUGHT)

    def exit_with_failure(self, exit_code: int) -> NoReturn:
        """End a child process, and tell the parent which test was running."""
        test, started, cpu_before = self.running
        cpu_time = time.process_time() - cpu_before
        failure = Failure(test, cpu_time, os.times().elapsed - started - cpu_time)
        os.write(self.failure_file, json.dumps(failure).encode())
        os._exit(exit_code)

    def list_all_tests(self) -> ListAllTestsResult:
        return ListAllTestsResult(ids=set(self.items))

    def run_stats(self, *, tests: Iterable[str]) -> int:
        """Record the functions that each test calls, and its processor time."""
        for test in tests or self.items:
            clear_caches()
            state()._stats.clear()
            started = time.process_time()
            if not self.ways.record(test, self.passes):
                print(f"{test} fails without a mutant, so it is not used.", file=sys.__stderr__)
                continue
            state().duration_by_test[test] = time.process_time() - started
            for function in state()._stats:
                state().tests_by_mangled_function_name[function].add(test)
        clear_caches()
        self.ways.save()
        return 0

    def run_clean_tests(self, *, tests: Iterable[str]) -> int:  # noqa: ARG002 - `run_stats` has seen them pass.
        """Run one test of each file. Otherwise each child process would repeat the work of a first call."""
        used = set().union(*state().tests_by_mangled_function_name.values())
        durations = state().duration_by_test
        cheap = [test for test in durations if test in used and durations[test] < MAX_CHEAP_TEST_TIME]
        for test in {test.partition("::")[0]: test for test in cheap}.values():
            self.passes(test)
        clear_caches()
        return 0

    def run_forced_fail(self) -> int:
        used = set().union(*state().tests_by_mangled_function_name.values())
        return int(not all(map(self.passes, sorted(used, key=state().duration_by_test.get))))

    def run_tests(self, *, mutant_name: str, tests: Iterable[str]) -> int:
        """Run the tests that called the function, the most promising first, until one fails."""
        function = mutant_name.partition("__mutmut_")[0]
        killers = self.catches.of_function(mutant_name)
        *folders, module = function.split(".")[1:-1]
        folder = "/".join(["tests", *folders])
        nearest = f"{folder}/test_{module}"
        tables = set(map(function_of, killers))
        files = {test.partition("::")[0] for test in killers}

        def cost(test: str) -> float:
            """The time of a test, reduced by each sign that it checks this function."""
            signs = (
                test in killers,
                function_of(test) in tables,
                test.startswith(nearest) or test.partition("::")[0] in files,
                folder in test or "/security/" in test,
            )
            return state().duration_by_test[test] / 3 ** sum(signs)

        self.prepare_child(mutant_name)
        if (first := self.suspects.get(mutant_name)) in tests:
            self.run_in_child(first, LONG_EXTRA_TIME)
        is_harmless = describe_change(mutant_name) in HARMLESS
        for test in self.ways.order(mutant_name, [test for test in tests if test != first], cost):
            # With the short limit, two slow tests could take turns as the suspect forever.
            self.run_in_child(test, LONG_EXTRA_TIME if mutant_name in self.suspects else EXTRA_TIME)
            if is_harmless and time.process_time() > MAX_HARMLESS_TIME:
                break
        return SURVIVED

    def prepare_child(self, name: str) -> None:
        """Let this process end as soon as a test fails or hangs."""
        self.failure_file = os.open(self.children / name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        # pytest lists this directory for each test, so it must not collect the directories of all mutants.
        directory = Path(tempfile.mkdtemp(prefix="", dir=self.children))
        self.session.config._tmp_path_factory._basetemp = directory
        # With a shared file, a bug that one mutant reports would fail a test of another.
        with mock.patch.object(tempfile, "tempdir", str(directory)):
            self.session.config.pluginmanager.get_plugin("tests.support.bugs").pytest_configure(self.session.config)
        signal.signal(signal.SIGPROF, lambda *_: self.exit_with_failure(TIMEOUT))
        threading.Thread(target=self.exit_when_idle, daemon=True).start()

    def run_in_child(self, test: str, extra_cpu_time: float) -> None:
        """Return only if the test passes."""
        self.running = test, os.times().elapsed, time.process_time()
        signal.setitimer(signal.ITIMER_PROF, extra_cpu_time + 2 * state().duration_by_test[test])
        self.passes(test)
        signal.setitimer(signal.ITIMER_PROF, 0)

    def exit_when_idle(self) -> None:
        """End the process of a mutant that makes a test wait forever."""
        while True:
            before = time.process_time()
            time.sleep(MAX_IDLE_TIME)  # noqa: TID251 - This is a thread of its own.
            if time.process_time() - before < 0.005 and not may_be_starved():
                self.exit_with_failure(CAUGHT)

    def passes(self, test: str) -> bool:
        failures = self.session.testsfailed
        with change_cwd(self.session.config.rootpath):
            self.session.config.hook.pytest_runtest_protocol(item=self.items[test], nextitem=None)
        return self.session.testsfailed == failures


def may_be_starved() -> bool:
    """Whether another thread waits for a processor or a disk, or a child process still runs."""
    for thread in Path("/proc/self/task").glob("*"):
        with contextlib.suppress(OSError):
            status = (thread / "stat").read_text("utf-8").rpartition(")")[2].split()[0]
            if status in "RD" and int(thread.name) != threading.get_native_id():
                return True
    try:
        return os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None
    except ChildProcessError:
        return False


class ConfirmingRunner(isolation.ForkRunner):
    """Starts the processes of mutants, and repeats those whose failure may have another cause."""

    def __init__(self, **options: object) -> None:
        super().__init__(**options)
        self.submitted: dict[str, tuple] = {}
        self.clean_times: dict[str, float | None] = {}
        """The processor time of a test in a child process without a mutant; None if it fails there."""

    def submit(self, mutant: str, tests: list[str], *limits: float) -> None:
        self.submitted[mutant] = tests, *limits
        usable = [test for test in tests if self.clean_times.get(test, 0) is not None]
        if describe_change(mutant).partition(":")[0] in HARMLESS:
            # The entry says that the whole function decides nothing, which no test can disprove.
            usable = []
        super().submit(mutant, usable, *limits)

    def wait_for_result(self) -> isolation.MutantResult:
        while True:
            result = super().wait_for_result()
            mutant = result.mutant_name
            arguments = self.submitted.pop(mutant)
            if result.exit_code not in (CAUGHT, TIMEOUT):
                return result
            try:
                failure = Failure(*json.loads((self.test_runner.children / mutant).read_bytes()))
            except (OSError, ValueError):
                return isolation.MutantResult(mutant_name=mutant, exit_code=SUSPICIOUS, duration=result.duration)
            if self.confirm(mutant, failure, result.exit_code):
                self.test_runner.catches.add(mutant, failure.test)
                return result
            self.test_runner.suspects[mutant] = failure.test
            self.submit(mutant, *arguments)

    def confirm(self, mutant: str, failure: Failure, exit_code: int) -> bool:
        """Whether the mutant is the cause of a failure."""
        if may_be_load(exit_code, failure.wait_time):
            if self.test_runner.suspects.get(mutant) != failure.test:
                return False
            # The test must pass under the present load.
            self.clean_times.pop(failure.test, None)
        if failure.test not in self.clean_times:
            self.clean_times[failure.test] = self.run_without_mutant(failure.test)
        if (clean_time := self.clean_times[failure.test]) is None:
            return False
        return exit_code == CAUGHT or failure.cpu_time > 2 * clean_time

    def run_without_mutant(self, test: str) -> float | None:
        """A test that has passed once can still fail in its second run, or after a fork."""
        if (pid := os.fork()) == 0:
            try:
                sys.stdout = sys.stderr = io.StringIO()
                self.test_runner.prepare_child("clean")
                self.test_runner.run_in_child(test, extra_cpu_time=10)
                os._exit(SURVIVED)
            finally:
                os._exit(SUSPICIOUS)
        _, status, usage = os.wait4(pid, 0)
        if status:
            print(f"\n{test} fails in a child process without a mutant, so it is not used.")
            return None
        cpu_time = usage.ru_utime + usage.ru_stime
        # The time limit of later attempts follows from this.
        state().duration_by_test[test] = max(state().duration_by_test[test], cpu_time)
        return cpu_time


def print_progress(print_stats: Callable, calls: Iterator[int], results: dict, *, force_output: bool = False) -> None:
    """Count the results only now and then, because that takes longer than most tests."""
    if force_output or next(calls) % 100 == 0:
        print_stats(results, force_output=True)


@functools.cache
def find_caches() -> list[functools._lru_cache_wrapper]:
    """The memoized functions of the mutated modules, and those that test files define."""
    names = [".".join(path.with_suffix("").parts) for path in walk_mutatable_files()]
    values = [value for name in names if name in sys.modules for value in vars(sys.modules[name]).values()]
    caches = [value for value in values if isinstance(value, functools._lru_cache_wrapper)]
    for name in filter(re.compile(r"tests\b.*\.test_").match, list(sys.modules)):
        for value in vars(sys.modules[name]).values():
            if isinstance(value, functools._lru_cache_wrapper) and value.__module__ == name:
                caches.append(value)
    return caches


def clear_caches() -> None:
    """Forget memoized results, which would hide a mutant from the tests."""
    for cache in find_caches():
        cache.cache_clear()


@functools.cache
def load_spans(module: str) -> MutantLineSpans:
    """The places of the functions in the mutated file of a module."""
    return MutantLineSpans.load(Path(*module.split(".")).with_suffix(".py"))


def read_sources(mutant: str) -> list[list[str]]:
    """The lines of the original function and those of a mutant."""
    module, _, name = mutant.rpartition(".")
    original = name.partition("__mutmut_")[0] + ORIGINAL
    sources = load_spans(module).read_function_sources([original, name])
    return [source.replace(name, original).splitlines() for source in sources]


def describe_change(mutant: str) -> str:
    """The function of a mutant and its changed code. Unlike the mutant's number, this text survives other changes."""
    module, _, function = mutant.partition("__mutmut_")[0].rpartition(".")
    original, mutated = ([line for line in lines if line.strip()] for lines in read_sources(mutant))
    lines = list(difflib.unified_diff(original, mutated, n=0))[2:]
    old, new = (" ".join(line[1:].strip() for line in lines if line[0] == sign) for sign in "-+")
    return f"{module}.{function[2:].replace('ǁ', '.')}: {old} => {new}"


def report(modules: list[str]) -> bool:
    """Print the mutants that survived and are not listed, and the stale entries. Returns whether there are none."""
    results, entries = [], select_entries(HARMLESS, modules)
    for module in modules:
        data = SourceFileMutationData(path=Path(module))
        data.load()
        functions = {name[2:].rpartition("ǁ")[2] for name in data.hash_by_function_name}
        entries |= {f"{module} {name}" for name in ONLY_FUNCTIONS.get(module, set()) - functions}
        results += [(describe_change(mutant), exit_code) for mutant, exit_code in data.exit_code_by_key.items()]
    counts, problems = judge(results, entries)
    print(*problems, ", ".join(f"{count} {result}" for result, count in counts.most_common()), sep="\n")
    return not problems


def read_arguments() -> tuple[list[str], list[str]]:
    """The files to mutate, and the paths of the tests."""
    parser = argparse.ArgumentParser(prog="python -m tools.mutants")
    parser.add_argument("--base", metavar="COMMIT", help="only the modules that differ from this commit")
    parser.add_argument("paths", nargs="*", help="only these files or folders of meshd/, and only these of tests/")
    arguments = parser.parse_args()
    test_paths = [path for path in arguments.paths if Path(path).is_relative_to("tests")]
    source_paths = [path for path in arguments.paths if path not in test_paths]
    modules = sorted(map(str, walk_mutatable_files()))
    for path in source_paths:
        if not select_modules(modules, [path]):
            parser.error(f"{path} is no file or folder with a module that mutants.toml lists")
    if source_paths:
        modules = select_modules(modules, source_paths)
    if arguments.base:
        try:
            changed = git_paths("diff", "--name-only", arguments.base, "--")
        except subprocess.CalledProcessError:
            parser.error(f"Git cannot compare this checkout with {arguments.base}")
        modules = select_modules(modules, changed | git_paths("ls-files", "--others", "--exclude-standard"))
    return modules, test_paths or LISTS["tests"]["paths"]


def main() -> None:
    """Run the mutants of the selected modules."""
    modules, test_paths = read_arguments()
    print(f"Modules to mutate: {len(modules)}", flush=True)
    if not modules:
        return
    config().only_mutate[:] = modules
    mutators.mutation_operators.extend(OPERATORS)
    file_mutation.MutationVisitor = Visitor
    file_mutation.create_mutations = functools.partial(select_mutations, file_mutation.create_mutations)
    arrange = file_mutation.function_trampoline_arrangement
    file_mutation.function_trampoline_arrangement = functools.partial(arrange_function, arrange)
    isolation.PytestRunner = functools.partial(SessionRunner, test_paths)
    isolation.ForkRunner = ConfirmingRunner
    # mutmut never cancels this timeout, so its signal could reach a later process with the same ID.
    isolation.register_timeout = lambda **_: None
    commands.print_stats = functools.partial(print_progress, commands.print_stats, itertools.count())
    # mutmut would keep the results of an earlier run, also for tests that have changed since.
    shutil.rmtree(get_mutants_dir(), ignore_errors=True)
    # The process of a mutant that hangs needs no processor.
    commands.cli(["run", f"--max-children={2 * os.cpu_count()}"], standalone_mode=False)
    sys.exit(0 if report(modules) else 1)


if __name__ == "__main__":
    main()
