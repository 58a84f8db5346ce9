"""Disturbs real processes: those of a page, or the ``Program`` objects of a test."""

from __future__ import annotations

import re
import shutil
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Protocol

from tests.support.disturbances.plan import LastPart
from tests.support.system.pages import Terminal
from tests.support.system.programs import Waiting, run_command, until

PROXIES = ("sidecar", "gateway", "run", "agent")
MAX_COMMANDS = 3
RESPONSE_COUNT = 3
"""How often a command must have printed the same text."""


class Process(Protocol):
    """A ``Program`` or a ``Terminal``."""

    arguments: Sequence[str]
    home: Path
    """Its home directory and working directory."""
    text: str

    def start(self) -> None: ...
    def signal(self, number: int) -> None: ...
    def wait(self) -> int: ...
    def run_meshd(self, *arguments: str) -> tuple[int, str]: ...


class DisturbedProcesses:
    """Has a method for each disturbance that real processes get. The checks are those of the ``LastPart``."""

    def __init__(self, part: LastPart, processes: Sequence[Process]) -> None:
        self._part = part
        self._controls = [each for each in processes if each.arguments[:1] == ("control",)]
        self._proxies = [each for each in processes if each.arguments[:1] and each.arguments[0] in PROXIES]
        self._starts: dict[Process, int] = {}
        self._synced = 0

    def run(self) -> None:
        possible = {"reload"} if self._controls or self._proxies else set()
        if self._proxies:
            possible |= {"each_proxy", "everything"}
        if self._controls:
            possible |= {"control_stop", "control_kill", "without_control" if self._proxies else ""}
            possible |= {"replica"} if len(self._controls) > 1 else {"restore"} if self._has_directory() else set()
        names = self._part.choose(possible)
        if names and self._controls:
            self._synced = self._count_synced()
        for name in names:
            with self._part.noting(name):
                getattr(self, name)()
                self._wait_synced()
                self._check()
                for check in self._part.final_checks:
                    check()
        assert not any("Traceback" in each.text for each in (*self._controls, *self._proxies))

    def _has_directory(self) -> bool:
        return "://" not in flag_of(self._controls[0], "--store")

    # The checks.

    def _check(self) -> None:
        for check in self._part.checks:
            check()

    def _check_soon(self) -> None:
        """Callers need a moment to learn that a sidecar is back."""
        waiting = Waiting()
        while True:
            try:
                self._check()
            except (AssertionError, OSError) as error:
                waiting.pause(error)
            else:
                return

    def _count_synced(self) -> int:
        return len(re.findall(r"\bSYNCED\b", self._controls[-1].run_meshd("proxy-status")[1]))

    def _wait_synced(self, check: Callable[[], None] = lambda: None) -> None:
        def is_synced() -> bool:
            check()
            return not self._controls or self._count_synced() >= self._synced

        until(is_synced, "the proxies do not return to the control plane")

    @contextmanager
    def _unnoticed(self) -> Iterator[None]:
        """The checks pass all the time after this block, and no proxy gets another configuration."""
        before = [each.text.count("configuration applied") for each in self._proxies]
        yield
        self._wait_synced(self._check)
        self._check()
        assert [each.text.count("configuration applied") for each in self._proxies] == before

    def _end(self, process: Process, number: int = 0) -> None:
        number = number or self._part.rng.choice((signal.SIGTERM, signal.SIGKILL))
        process.signal(number)
        code = process.wait()
        assert code == 0 or number == signal.SIGKILL or process.arguments[0] == "run", process.text

    def _start(self, process: Process) -> None:
        self._starts[process] = len(process.text)
        process.start()

    def _wait_ready(self, process: Process, check: Callable[[], None] = lambda: None) -> None:
        def is_ready() -> bool:
            check()
            return bool(
                re.search(
                    r'(INFO |"message": ?")(ready|serving)\b',
                    process.text[self._starts[process] :],
                )
            )

        until(is_ready, f"meshd {process.arguments[0]} does not become ready again")

    def _restart_proxy(self, proxy: Process) -> None:
        self._end(proxy)
        self._start(proxy)
        self._wait_ready(proxy)
        (self._check_soon if "--upstream" in proxy.arguments else self._check)()

    def _restart_control(self, number: int) -> None:
        for control in self._controls:
            with self._unnoticed():
                self._end(control, number)
                self._check()
                self._start(control)
                self._wait_ready(control, self._check)

    # The disturbances.

    def control_stop(self) -> None:
        self._restart_control(signal.SIGTERM)

    def control_kill(self) -> None:
        self._restart_control(signal.SIGKILL)

    def each_proxy(self) -> None:
        for proxy in self._proxies:
            self._restart_proxy(proxy)

    def without_control(self) -> None:
        for control in self._controls:
            self._end(control, signal.SIGKILL)
        for proxy in self._proxies:
            self._restart_proxy(proxy)
        for control in self._controls:
            self._start(control)
            self._wait_ready(control, self._check)
        self._wait_synced(self._check)

    def everything(self) -> None:
        rng, processes = self._part.rng, [*self._controls, *self._proxies]
        for process in rng.sample(processes, len(processes)):
            self._end(process)
        for process in rng.sample(processes, len(processes)):
            self._start(process)
        for process in processes:
            self._wait_ready(process)
        self._check_soon()

    def reload(self) -> None:
        with self._unnoticed():
            for process in (*self._controls, *self._proxies):
                process.signal(signal.SIGHUP)
                self._check()

    def restore(self) -> None:
        (control,) = self._controls
        given = flag_of(control, "--state")
        flags = ("--store", flag_of(control, "--store"), *(("--state", given) if given else ()))
        with self._unnoticed():
            code, text = control.run_meshd("backup", "last-part.tar.gz", *flags)
            assert code == 0, text
            self._end(control, signal.SIGKILL)
            shutil.rmtree(state_directory(control))
            code, text = control.run_meshd("restore", "last-part.tar.gz", *flags)
            assert code == 0, text
            self._start(control)
            self._wait_ready(control, self._check)

    def replica(self) -> None:
        """The last control plane gets a new disk, and takes over at once. The proxies then restart with only this one."""
        *others, last = self._controls
        with self._unnoticed():
            self._end(last)
            shutil.rmtree(state_directory(last))
            self._start(last)
            self._wait_ready(last, self._check)
            for other in others:
                self._end(other)
        self.each_proxy()


def flag_of(process: Process, flag: str) -> str:
    """The last value of a flag, "" without one."""
    pairs = zip(process.arguments, process.arguments[1:], strict=False)
    return ["", *(value for name, value in pairs if name == flag)][-1]


def state_directory(control: Process) -> Path:
    return control.home / (flag_of(control, "--state") or ".local/state/meshd/control")


def disturb(part: LastPart, processes: Sequence[Process], *checks: Callable[[], object]) -> None:
    """The last part of a journey that starts its programs itself. Each check returns whether it has passed."""

    def require(check: Callable[[], object]) -> None:
        assert check(), check

    part.checks += [partial(require, check) for check in checks]
    if part.begin():
        DisturbedProcesses(part, processes).run()


def is_request(command: str) -> bool:
    """Whether a command asks a proxy or an agent, and changes nothing."""
    return bool(re.search(r"\bcurl |meshd cert fetch", command)) and not re.search(r"meshd (?!cert fetch)", command)


def disturb_page(part: LastPart, terminals: Sequence[Terminal], steps: Sequence[tuple[str, str | None]]) -> None:
    """The last part of a page. ``steps``: the commands and their outputs since the reader last saved a file."""

    def has_output(command: str, expected: str | None) -> bool:
        result = run_command(command, shell=True, cwd=terminals[0].home, env=terminals[0].environment, timeout=120)
        return result.returncode == 0 and (expected is None or result.stdout.rstrip() == expected.rstrip())

    if not part.begin() or not terminals:
        return
    # A page can end with a saved file that the proxies do not have yet.
    for control in (each for each in terminals if each.arguments[:1] == ("control",)):
        control.run_meshd("wait")
    requests = [step for step in dict.fromkeys(steps) if is_request(step[0])]
    # A later command may have changed the result, or the request itself uses up a limit.
    checks = [partial(has_output, *step) for step in requests[-MAX_COMMANDS:]]
    disturb(part, terminals, *(check for check in checks if all(check() for _ in range(RESPONSE_COUNT))))
