"""A plugin for ``--essential``, ``--slice`` and ``--oversized``. Each slow or long test is in one of these selections.

``tests/selection.toml`` has their lists, and docs/develop/ci.md explains them.
"""

import tomllib
from collections import Counter, defaultdict

import attrs
import pytest

from tests.support.groups import group_of
from tests.support.slices import DEFAULT_SECONDS, ON_MACHINES, format_durations, parse_durations, plan_slices

LISTS, DURATIONS = "tests/selection.toml", "tests/durations.txt"


def pytest_addoption(parser):
    parser.addoption("--essential", action="store_true", help="only the slow tests that CI runs every time")
    parser.addoption("--slice", type=int, help="only this slice; a number after the last one begins again at the first")
    parser.addoption("--oversized", action="store_true", help="only the tests that are too long for a slice")
    parser.addoption("--record-durations", action="store_true", help=f"write the durations of this run to {DURATIONS}")


def pytest_configure(config):
    if config.option.essential:
        config.pluginmanager.register(Essential(config))
    elif config.option.oversized:
        config.pluginmanager.register(Oversized(config))
    elif config.option.slice is not None or config.option.record_durations:
        config.pluginmanager.register(Slice(config))


def module_of(test):
    return test.partition("::")[0]


def is_listed(test, entries):
    """Whether an entry is the folder, module, function or ID of a test. A module can take the place of the test."""
    return any(test == entry or test.startswith((f"{entry}/", f"{entry}::", f"{entry}[")) for entry in entries)


@attrs.frozen
class Lists:
    essential: list[str]
    oversized: list[str]
    elsewhere: list[str]
    divisible: list[str]

    @classmethod
    def read(cls, root):
        lists = tomllib.loads((root / LISTS).read_text("utf-8"))
        essential = [entry for entries in lists.pop("essential").values() for entry in entries]
        return cls(essential, **lists)

    def is_whole(self, module):
        """Whether the tests of a module continue with each other's containers."""
        return module.startswith(ON_MACHINES) and module not in self.divisible

    def is_essential(self, item):
        if item.get_closest_marker("long"):
            return item.nodeid in self.essential
        return is_listed(item.nodeid, self.essential)

    def is_oversized(self, item):
        return bool(item.get_closest_marker("long")) and is_listed(item.nodeid, self.oversized)

    def is_in_slices(self, item):
        if self.is_oversized(item):
            return False
        return self.is_whole(module_of(item.nodeid)) or not self.is_essential(item)


class Selection:
    """Collects only the modules that a subclass ``needs``, and runs those of their slow tests that it ``select``s."""

    def __init__(self, config):
        self.config = config
        self.root = config.rootpath
        self.lists = Lists.read(self.root)

    def pytest_ignore_collect(self, collection_path):
        """The import of all modules would cost each worker half a minute."""
        is_module = collection_path.name.startswith("test_") and collection_path.suffix == ".py"
        if is_module and not self.needs(collection_path.relative_to(self.root).as_posix()):
            return True
        return None

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items):
        selected = self.select([item for item in items if item.get_closest_marker("slow")])
        self.config.hook.pytest_deselected(items=list(set(items) - set(selected)))
        items[:] = selected


class Essential(Selection):
    def needs(self, module):
        return is_listed(module, map(module_of, self.lists.essential))

    def select(self, items):
        return list(filter(self.lists.is_essential, items))


class Oversized(Selection):
    def needs(self, module):
        return is_listed(module, map(module_of, self.lists.oversized))

    def select(self, items):
        return [item for item in items if self.lists.is_oversized(item) or self.lists.is_whole(module_of(item.nodeid))]


class Slice(Selection):
    """One slice, or without a number the tests of all slices."""

    def __init__(self, config):
        super().__init__(config)
        self.durations = parse_durations((self.root / DURATIONS).read_text("utf-8"))
        self.measured = Counter()
        slices = plan_slices(self.find_modules(), self.durations, self.lists.is_whole)
        self.count, self.number = len(slices), config.option.slice
        if self.number is not None:
            self.number = (self.number - 1) % self.count + 1
            slices = [slices[self.number - 1]]
        self.parts = defaultdict(list)
        for part in sorted(part for parts in slices for part in parts):
            self.parts[part.module].append(part)

    def find_modules(self):
        modules = []
        for folder in self.config.getini("testpaths"):
            modules += [path.relative_to(self.root).as_posix() for path in (self.root / folder).rglob("test_*.py")]
        return [module for module in modules if not is_listed(module, self.lists.elsewhere)]

    def needs(self, module):
        return module in self.parts

    def select(self, items):
        cases = defaultdict(list)
        for item in filter(self.lists.is_in_slices, items):
            cases[module_of(item.nodeid)].append(item)

        def seconds_per_group(module):
            groups = {group_of(self.config, item.nodeid) for item in cases[module]}
            return self.durations.get(module, DEFAULT_SECONDS) / len(groups)

        selected = []
        # A long test that started last would delay the end.
        for module in sorted(cases, key=seconds_per_group, reverse=True):
            for part in self.parts.get(module, ()):
                selected += cases[module][part.index :: part.count]
        return selected

    def pytest_report_header(self):
        if self.number is None:
            return None
        lines = [f"slice {self.number} of {self.count}; to repeat it: sudo SLICE={self.number} .ci/run slice"]
        unrecorded = 0
        for module, parts in self.parts.items():
            if module in self.durations:
                lines += map(str, parts)
            else:
                unrecorded += 1
        return [*lines, f"and the slow tests of {unrecorded} modules that have no recorded duration"]

    def pytest_runtest_logreport(self, report):
        self.measured[module_of(report.nodeid)] += report.duration

    def pytest_sessionfinish(self, exitstatus):
        is_worker = hasattr(self.config, "workerinput")
        if not self.config.option.record_durations or is_worker or exitstatus:
            return
        durations = {module: seconds for module, seconds in self.durations.items() if (self.root / module).exists()}
        for module, seconds in self.measured.items():
            parts = self.parts[module]
            durations[module] = seconds * parts[0].count / len(parts)
        (self.root / DURATIONS).write_text(format_durations(durations), "utf-8")
