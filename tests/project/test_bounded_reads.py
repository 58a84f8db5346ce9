"""Files and standard input are read with a limit (``meshd/disk/bounded.py``), because they may have no end."""

import ast
import re
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "meshd"
_MAY_READ = re.compile(r"\.read_(?:text|bytes)\b|stdin|\bopen\(")

UNLIMITED = {
    # Files of the kernel and of the system's resolver.
    "app/control/kubernetes/store.py": 1,
    "app/control/preflight.py": 2,
    "features/docker/programs/agent.py": 1,
    "app/process/resources.py": 2,
    "app/process/sockets.py": 1,
    "app/process/tree.py": 1,
    "app/proxy/localhost.py": 1,
    "features/docker/capture/kernel.py": 6,
    "features/docker/capture/versions.py": 1,
    "capture/kernel.py": 2,
    "capture/node/child.py": 1,
    "capture/node/status.py": 1,
    "control/discovery.py": 1,
    "net/access.py": 1,
    "net/linux.py": 4,
    "net/namespace.py": 1,
    "policy/adapters/process.py": 1,
    # Files of the package.
    "features/up/demo/bookinfo.py": 1,
    "features/up/demo/tour.py": 1,
    "cli/commit.py": 1,
    "features/rollouts/deploy/probes.py": 1,
    "cli/prometheus/setup.py": 1,
    "control/api/operator/console.py": 1,
    "internals/compiled.py": 1,
    "policy/lua/sandbox.py": 2,
    # What meshd has written itself.
    "features/docker/capture/log_files.py": 1,
    "features/docker/programs/proxy.py": 1,
    "features/up/demo/launcher.py": 2,
    "features/up/demo/processes.py": 1,
    "features/up/checkouts.py": 1,
    "features/up/project.py": 1,
    "features/rollouts/deploy/relay.py": 1,
    "features/rollouts/deploy/script.py": 1,
    "control/audit.py": 1,
    "control/quotas/counters.py": 1,
    "control/replicas/checkpoint.py": 1,
    "testing/processes.py": 1,
}
"""The number of different reads without a limit in each module."""


def unlimited_reads(source):
    """The calls and loops that take all of a file or of standard input."""
    tree = ast.parse(source)
    streams = {"sys.stdin", "sys.stdin.buffer"}
    for node in ast.walk(tree):
        if isinstance(node, ast.withitem) and node.optional_vars:
            if re.search(r"(?<!tarfile\.)open\(", ast.unparse(node.context_expr)):
                streams.add(ast.unparse(node.optional_vars))
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and node.attr in ("read_text", "read_bytes"):
            # The stores have a method of this name, which has a limit.
            if not ast.unparse(node.value).endswith(("self", "store", "deps")):
                yield ast.unparse(node)
        elif isinstance(node, ast.For | ast.comprehension) and ast.unparse(node.iter) in streams:
            yield ast.unparse(node.iter)
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
            if node.func.attr in ("read", "readline", "readlines") and not node.args:
                receiver = ast.unparse(node.func.value)
                if receiver in streams or "open(" in receiver:
                    yield ast.unparse(node.func)
            elif node.func.attr == "load" and node.args and ast.unparse(node.args[0]) in streams:
                yield ast.unparse(node.func)


@pytest.mark.parametrize(
    "source",
    [
        "path.read_text()",
        "run_sync(path.read_bytes)",
        "sys.stdin.buffer.read()",
        "[line for line in sys.stdin]",
        "open(path).read()",
        "with path.open() as file: file.readlines()",
        "with open(path) as file: json.load(file)",
    ],
)
def test_finds_an_unlimited_read(source):
    assert list(unlimited_reads(source))


@pytest.mark.slow
def test_only_files_of_the_system_and_of_meshd_are_read_without_a_limit():
    found = {}
    for path in sorted(PACKAGE.rglob("*.py")):
        source = path.read_text()
        if _MAY_READ.search(source) and (reads := sorted(set(unlimited_reads(source)))):
            found[str(path.relative_to(PACKAGE))] = reads
    new = {name: reads for name, reads in found.items() if len(reads) > UNLIMITED.get(name, 0)}
    assert not new, "use meshd.disk.bounded"
