"""Prints what each dependency of meshd costs at start: processor time and memory of its import.

python -m tools.dependency_costs            all dependencies
python -m tools.dependency_costs MODULE...  any installed modules, for example to compare a library before you choose it

Each number is the lowest of several new Python processes, because other programs on the machine can only increase it. It
contains the libraries that the dependency itself imports.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterable

RUNS = 5
MODULES = {
    "attrs": "attrs",
    "bcrypt": "bcrypt",
    "brotlicffi": "brotlicffi",
    "cattrs": "cattrs",
    "cryptography": "cryptography.x509",
    "dnspython": "dns.asyncresolver",
    "google-re2": "re2",
    "h11": "h11",
    "idna": "idna",
    "lupa": "lupa.luajit21",
    "outcome": "outcome",
    "passlib": "passlib.handlers.sha2_crypt",
    "pcre2": "pcre2",
    "protobuf": "google.protobuf.json_format",
    "python-dotenv": "dotenv",
    "pyyaml": "yaml",
    "trio": "trio",
    "typer": "typer",
    "watchfiles": "watchfiles",
}
"""The module that meshd imports from each dependency."""
MEASURE = """
import sys, time
def memory():
    with open("/proc/self/statm") as file:
        return int(file.read().split()[1]) * 4096
before, start = memory(), time.process_time()
__import__(sys.argv[1])
print(time.process_time() - start, memory() - before)
"""


def measure(module: str) -> tuple[float, float]:
    """Seconds of processor time and bytes of memory."""
    command = [sys.executable, "-c", MEASURE, module]
    # Python compiles the module in the first run, so this run does not count.
    runs = [
        subprocess.run(command, check=True, capture_output=True, text=True).stdout.split() for _ in range(RUNS + 1)
    ][1:]
    seconds, size = zip(*runs, strict=True)
    return min(map(float, seconds)), min(map(float, size))


def main(modules: Iterable[str]) -> None:
    """Print one line for each module."""
    for name in modules:
        seconds, size = measure(MODULES.get(name, name))
        print(f"{name:24} {seconds * 1000:5.0f} ms {size / 1e6:6.1f} MB")


if __name__ == "__main__":
    main(sys.argv[1:] or MODULES)
