"""A plugin for ``--essential``, ``--slice`` and ``--oversized``. Each slow or long test is in one of these selections.

``tests/selection.toml`` has their lists, and docs/develop/ci.md explains them.
"""

import tomllib
from collections import defaultdict
from itertools import chain

import attrs
import pytest

from tests.support.groups import group_of
from tests.support.slices import DEFAULT_SECONDS, choose_cases, format_durations, parse_durations, rotate

LISTS, DURATIONS = "tests/selection.toml", "tests/durations.txt"
ON_MACHINES = ("tests/applications/", "tests/docker/", "tests/kubernetes/")
"""The tests that need a Docker engine or a Kubernetes node."""


def pytest_addoption(parser):
    parser.addoption("--essential", action="store_true", help="only the slow tests that CI runs every time")
    parser.addoption("--slice", type=int, help="only the slice of the commit with this number")
    parser.addoption("--oversized", action="store_true", help="only the tests that are too long for a slice")
    parser.addoption("--record-durations", action="store_true", help=f"write the durations of this run to {DURATIONS}")


def pytest_configure(config):
    if config.option.essential:
        config.pluginmanager.register(Essential(config))
    elif config.option.oversized:
        config.pluginmanager.register(Oversized(config))
    elif config.option.slice is not None:
        if config.option.record_durations:
            raise pytest.UsageError("a slice has only some cases of each module: name the modules to record instead")
        config.pluginmanager.register(Slice(config))
    elif config.option.record_durations:
        config.pluginmanager.register(Recording(config))


def module_of(test):
    return test.partition("::")[0]


def is_long(item):
    return item.get_closest_marker("long") is not None


def is_listed(test, entries):
    """Whether an entry is the folder, module, function or ID of a test. A module can take the place of the test."""
    return any(test == entry or test.startswith((f"{entry}/", f"{entry}::", f"{entry}[")) for entry in entries)


@attrs.frozen
class Lists:
    essential: list[str]
    oversized: list[str]
    elsewhere: list[str]
    expensive: list[str]
    divisible: list[str]

    @classmethod
    def read(cls, root):
        lists = tomllib.loads((root / LISTS).read_text("utf-8"))
        essential = [entry for entries in lists.pop("essential").values() for entry in entries]
        return cls(essential, **lists)

    def is_whole(self, module):
        """Whether the tests of a module continue with each other's containers."""
        return module.startswith(ON_MACHINES) and not is_listed(module, self.divisible)

    def is_essential(self, item):
        if is_long(item):
            return item.nodeid in self.essential
        return is_listed(item.nodeid, self.essential)

    def is_oversized(self, item):
        return is_long(item) and is_listed(item.nodeid, self.oversized)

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


class AllSlices(Selection):
    def __init__(self, config):
        super().__init__(config)
        self.durations = parse_durations((self.root / DURATIONS).read_text("utf-8"))

    def needs(self, module):
        return not is_listed(module, self.lists.elsewhere)

    def select(self, items):
        return list(filter(self.lists.is_in_slices, items))


class Slice(AllSlices):
    """A case of each module that needs no engine or node, and the next of the tests that need one."""

    def select(self, items):
        number = self.config.option.slice
        cases_by_module = defaultdict(list)
        for item in super().select(items):
            cases_by_module[module_of(item.nodeid)].append(item)
        with_essential = {module_of(item.nodeid) for item in items if self.lists.is_essential(item)}

        seconds, machine_parts, chosen = {}, [], set()
        for module, cases in cases_by_module.items():
            seconds |= dict.fromkeys(cases, self.durations.get(module, DEFAULT_SECONDS) / len(cases))
            if self.lists.is_whole(module):
                machine_parts.append(cases)
            elif module.startswith(ON_MACHINES):
                machine_parts += [[case] for case in cases]
            else:
                short = [case for case in cases if not is_long(case)]
                long = [case for case in cases if is_long(case)]
                needs_case = module not in with_essential and module not in self.lists.expensive
                chosen.update(choose_cases(module, number, short=short, long=long, needs_case=needs_case))
        # If there are more parts than slices, this order pairs the longest with the shortest.
        machine_parts.sort(key=lambda cases: sum(map(seconds.get, cases)))
        chosen.update(*rotate(machine_parts, number))
        return self.longest_first([item for item in items if item in chosen], seconds)

    def longest_first(self, items, seconds):
        """A long test that started last would delay the end. Tests that share a fixture keep their order."""
        groups = defaultdict(list)
        for item in items:
            module = module_of(item.nodeid)
            group = module if self.lists.is_whole(module) else group_of(self.config, item.nodeid)
            groups[group].append(item)

        def length(cases):
            # The seconds are the average of a module, which is too low for its long cases.
            is_extended = any(is_long(case) or case.nodeid.startswith(ON_MACHINES) for case in cases)
            return is_extended, sum(map(seconds.get, cases))

        return list(chain.from_iterable(sorted(groups.values(), key=length, reverse=True)))

    def pytest_report_header(self):
        number = self.config.option.slice
        return f"slice {number}; to repeat it: sudo SLICE={number} .ci/run slice"


class Recording(AllSlices):
    """Writes the durations of the modules that have run, unless a test has failed."""

    def __init__(self, config):
        super().__init__(config)
        self.measured = defaultdict(float)

    def pytest_runtest_logreport(self, report):
        self.measured[module_of(report.nodeid)] += report.duration

    def pytest_sessionfinish(self, exitstatus):
        is_worker = hasattr(self.config, "workerinput")
        if is_worker or exitstatus:
            return
        durations = {module: seconds for module, seconds in self.durations.items() if (self.root / module).exists()}
        (self.root / DURATIONS).write_text(format_durations(durations | self.measured), "utf-8")
