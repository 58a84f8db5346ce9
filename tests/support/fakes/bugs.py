"""Raises exceptions in running tasks.

As a script, it runs ``meshd``, and does this in the tasks whose names begin with a word of the file ``bugs-PID``.
"""

import inspect
import os
import runpy
import sys
from itertools import count
from pathlib import Path

import trio

from meshd.net.owners import process_problems

PARENTS = {
    "Process._run",
    "Proxy._run_source",
    "AdminServers.run",
    "LocalDataPlane.run",
    "BackgroundTasks.run",
    "Timers.run",
}
"""These only wait for other tasks or for the end of the process."""


class Injected(Exception):
    pass


def fail():
    raise Injected


def failing_once(function):
    calls = count()
    return lambda *arguments: function(*arguments) if next(calls) else fail()


def kind_of(task):
    """The outermost function of a task, or of the innermost job in it."""
    name, coroutine = "", task.coro
    while inspect.iscoroutine(coroutine):
        name = "" if coroutine.__qualname__ in {"run_job", "run_owned"} else name or coroutine.__qualname__
        if coroutine.__qualname__ == "accept_next":
            return "accept"
        coroutine = coroutine.cr_await
    return name


def all_tasks():
    tasks = [trio.lowlevel.current_root_task()]
    for task in tasks:
        tasks.extend(child for nursery in task.child_nurseries for child in nursery.child_tasks)
    return sorted(tasks, key=lambda task: task._counter)


def waiting_tasks():
    """The newest task of each kind. One that only waits for its children has no code that could fail."""
    return {kind_of(task): task for task in all_tasks() if task._abort_func and not is_parent(task)}


def is_parent(task):
    return any(frame.f_code.co_name == "_nested_child_finished" for frame, _ in task.iter_await_frames())


async def fail_task(kind):
    """Raise in a task of this kind, as soon as one waits."""
    with trio.fail_after(100):
        while True:
            if task := waiting_tasks().get(kind):
                task._attempt_abort(fail)
                if task._abort_func is None:
                    return
            await trio.sleep(0.05)


async def fail_listed_tasks(file):
    while not file.exists():  # noqa: ASYNC110 - another process writes it
        await trio.sleep(0.05)
    for kind in sorted(waiting_tasks()):
        if kind.startswith(tuple(file.read_text().split())):
            reported = trio.Event()
            process_problems().on_bug.append(lambda _, event=reported: event.set())
            await fail_task(kind)
            sys.stderr.write(f"raised in {kind}\n")
            await reported.wait()
    file.unlink()


if __name__ == "__main__":
    run = trio.run

    async def main(function, *arguments):
        trio.lowlevel.spawn_system_task(fail_listed_tasks, Path(f"bugs-{os.getpid()}"))
        return await function(*arguments)

    trio.run = lambda *arguments, **options: run(main, *arguments, **options)
    module = sys.argv[2]
    del sys.argv[1:3]
    if module == "meshd":
        from meshd.app.workers import handle

        handle.COMMAND = (sys.executable, "-P", __file__, *handle.COMMAND[1:])
    else:
        sys.stderr.write(f"worker with the PID {os.getpid()}\n")
    runpy.run_module(module, run_name="__main__")
