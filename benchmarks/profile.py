"""For what a proxy of meshd uses its processor time: ``python -m benchmarks.profile``.

``perf`` samples which library runs: the kernel (system calls), OpenSSL, or Python. ``py-spy`` samples the running Python
function, and shows how the time of Python divides into Trio and meshd. It only counts samples that hold Python's lock,
because system calls and OpenSSL release it. ``py-spy`` does not see compiled functions. So for a compiled meshd,
``perf`` alone divides this time, into the compiled modules and the interpreter.

The load runs before, during and after both profiles. A profile of a proxy that was idle for most of the time is an
error, because it would show the timers of the proxy and not its requests.
"""

from __future__ import annotations

import argparse
import re
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from pathlib import Path

from benchmarks.figures import Sample
from benchmarks.http2 import PATHS, STREAMS
from benchmarks.lab import PATIENCE, Lab, Terms, cpu_seconds
from benchmarks.load import Door, h2load, traffic
from benchmarks.pair import grpc_load, grpc_pairs, pairs
from benchmarks.targets import backend, gateways
from meshd.net import timers

ROWS = ("http1", "tls", "pair", "http2", "grpc")
PARTS = ("system calls", "TLS", "Trio", "meshd and the rest of Python")
COMPILED_PARTS = ("system calls", "TLS", "compiled modules", "Python and its libraries")
IS_COMPILED = not timers.__file__.endswith(".py")
LEAST_WORK = 0.1
"""The part of a profile's time in which the proxy must use a processor."""
MARGIN = 10
"""Seconds of load in addition to the two profiles: the profilers need time to start."""

Load = Callable[[], Sample]


def loads(lab: Lab, row: str) -> Iterator[tuple[str, tuple[int, ...], Load]]:
    """The kinds of load of one row: name, processes, and a function that sends requests for a while."""
    seconds = 2 * lab.terms.seconds + MARGIN
    log = lab.folder / "requests.tsv"
    if row == "http2":
        gateway = gateways(lab, "http", "meshd")["meshd"]
        url = f"http://127.0.0.1:{gateway.ports['http']}/"
        urls = lab.folder / "urls"
        urls.write_text("\n".join(f"{url}api/items/{number:05d}?page={number % 97}" for number in range(PATHS)))
        door = Door(url, gateway.pids, options=(f"--input-file={urls}",))
        yield "HTTP/2 in, HTTP/1.1 out", door.pids, partial(h2load, door, log=log, seconds=seconds, options=STREAMS)
        return
    if row == "grpc":
        door = grpc_pairs(lab)["meshd"]
        yield "sidecar pair, gRPC", door.pids, partial(grpc_load, door, seconds=seconds)
        return
    if row == "pair":
        name, door = "sidecar pair, HTTP/1.1 with mutual TLS", pairs(lab, backend(lab))["meshd"]
    else:
        listener, host = ("http", "127.0.0.1") if row == "http1" else ("https", "localhost")
        gateway = gateways(lab, listener, "meshd")["meshd"]
        door = Door(f"{listener}://{host}:{gateway.ports[listener]}/", gateway.pids)
        name = "HTTP/1.1" if row == "http1" else "HTTP/1.1 with TLS"
    load = traffic(lab, "backend", connections=16, seconds=seconds)["mixed traffic"]
    yield f"{name}, mixed traffic", door.pids, partial(load, door)


def profile(lab: Lab, pids: Sequence[int], load: Load) -> tuple[Sample, list[float]]:
    """What the load generator counted, and the parts of the processor time, in percent.

    The parts are ``PARTS``, or ``COMPILED_PARTS``.

    Raises:
        SystemExit: the proxy had too little work during a profile.
    """
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(load)
        _wait_for_work(pids)
        libraries = _busy(pids, running, lambda: _libraries(lab, pids))
        functions = Counter[str]() if IS_COMPILED else _busy(pids, running, lambda: _functions(lab, pids))
        sample = running.result()
    if not sample.done or sample.errors > sample.done / 1000:
        raise SystemExit(f"{sample.done} requests succeeded, {sample.errors} failed")
    if IS_COMPILED:
        return sample, [libraries[part] for part in COMPILED_PARTS]
    python, total = libraries[COMPILED_PARTS[-1]], sum(functions.values())
    trio = python * functions["Trio"] / total
    return sample, [libraries["system calls"], libraries["TLS"], trio, python - trio]


def _wait_for_work(pids: Sequence[int]) -> None:
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        before = cpu_seconds(*pids)
        time.sleep(0.2)
        if cpu_seconds(*pids) - before > 0.2 * LEAST_WORK:
            return
    raise SystemExit("the proxy has no work: are the load generator and the backend running?")


def _busy(pids: Sequence[int], running: Future[Sample], sample: Callable[[], Counter[str]]) -> Counter[str]:
    """Take samples, and check that the proxy had requests for all of the time."""
    before, started = cpu_seconds(*pids), time.monotonic()
    found = sample()
    used = (cpu_seconds(*pids) - before) / (time.monotonic() - started)
    if running.done():
        raise SystemExit("the load ended before the profile: the machine is too busy")
    if used < LEAST_WORK or not found:
        raise SystemExit(f"the proxy used only {used:.0%} of a processor during the profile: the machine is too busy")
    return found


def _libraries(lab: Lab, pids: Sequence[int]) -> Counter[str]:
    """Percent of the samples by the kind of library."""
    samples = lab.folder / "perf.data"
    perf = ["perf", "record", "--quiet", "-e", "cpu-clock", "-F", "997", "-p", ",".join(map(str, pids))]
    subprocess.run([*perf, "-o", str(samples), "--", "sleep", str(lab.terms.seconds)], check=True)
    report = ["perf", "report", "--stdio", "--sort", "dso", "-i", str(samples)]
    text = subprocess.run(report, check=True, capture_output=True, text=True).stdout
    found: Counter[str] = Counter()
    for percent, library in re.findall(r"(?m)^\s*([\d.]+)%\s+(\S+)", text):
        if library.startswith("[") and "vdso" not in library:
            kind = "system calls"
        elif "libssl" in library or "libcrypto" in library:
            kind = "TLS"
        else:
            kind = "compiled modules" if library.startswith("meshd__mypyc") else COMPILED_PARTS[-1]
        found[kind] += float(percent)  # type: ignore[assignment]
    return found


def _functions(lab: Lab, pids: Sequence[int]) -> Counter[str]:
    """Samples by the innermost function of Trio or meshd. Functions of other libraries belong to their callers."""
    traces = [lab.folder / f"{pid}.txt" for pid in pids]
    spy = ["py-spy", "record", "--gil", "--nolineno", "--full-filenames", "--format", "raw", "--rate", "200"]
    spy += ["--duration", str(lab.terms.seconds)]
    started = [
        subprocess.Popen([*spy, "--pid", str(pid), "--output", str(trace)], stdout=subprocess.DEVNULL)
        for pid, trace in zip(pids, traces, strict=True)
    ]
    found: Counter[str] = Counter()
    for process, trace in zip(started, traces, strict=True):
        if process.wait():
            raise SystemExit(f"py-spy failed with exit code {process.returncode}")
        for line in trace.read_text().splitlines():
            stack, _, count = line.rpartition(" ")
            owners = re.findall(r"/(trio|outcome|meshd)/(?:[^/ ;]+/)*[^/ ;]+\.py", stack)
            if owners:
                found["meshd" if owners[-1] == "meshd" else "Trio"] += int(count)
    return found


def main() -> None:
    """Measure and print the rows as a table in Markdown."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.profile", description=__doc__)
    parser.add_argument("--only", default=",".join(ROWS), help=f"comma-separated: {', '.join(ROWS)}")
    parser.add_argument("--seconds", type=int, default=5, help="of each of the two profiles of a row")
    arguments = parser.parse_args()
    parts = COMPILED_PARTS if IS_COMPILED else PARTS
    print(f"| load | time for a request | {' | '.join(parts)} |\n|{'---|' * (len(parts) + 2)}", flush=True)
    for row in arguments.only.split(","):
        with tempfile.TemporaryDirectory(prefix="meshd-bench-") as folder:
            lab = Lab(Terms(seconds=arguments.seconds, peers=frozenset({"meshd"})), Path(folder), lambda _: None)
            try:
                for name, pids, load in loads(lab, row):
                    sample, percents = profile(lab, pids, load)
                    shares = " | ".join(f"{percent:.0f} %" for percent in percents)
                    print(f"| {name} | {sample.cpu / sample.done * 1e6:.0f} µs | {shares} |", flush=True)
            finally:
                lab.close()


if __name__ == "__main__":
    main()
