"""The rules for the structure of the code: imports, pure modules, names and sizes.

These tests read the source and import none of it.
"""

from __future__ import annotations

import ast
import functools
import gc
import graphlib
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.features import core_part
from tools.changes import imported_names

PACKAGE = Path(__file__).parents[1] / "meshd"

# A package imports only those before it.
ORDER = [
    "errors", "features", "text", "unknown", "pem", "htpasswd", "masking", "units", "streams", "durations", "reloader", "caches", "grouping", "optional", "incremental",
    "internals", "disk",
    "net", "children", "protocol", "request", "certs", "telemetry", "policy", "config", "agent", "capture", "proxy", "envoy", "control",
    "analysis", "app", "testing", "cli",
]  # fmt: skip
# What a part may import besides itself and the modules of EVERYWHERE. A module belongs to the longest name that fits.
EVERYWHERE = "errors features text unknown pem htpasswd masking units streams durations reloader caches grouping children optional incremental internals disk"
PROTOCOL = "protocol.snapshot protocol.messages"
EXCHANGE = f"request net net.http {PROTOCOL}"
KINDS = "config.kinds config.yaml config.extensions"
MODEL = f"{KINDS} config.model config.validation config.documents {PROTOCOL}"
LANGUAGES = "policy policy.language telemetry.cel"
PARTS = {
    **dict.fromkeys(EVERYWHERE.split(), ""),
    "children": "net",
    "net": "",
    "net.protobuf": "",
    "net.http": "net",
    "net.grpc": "net net.http net.protobuf",
    "net.clients": "net net.http",
    "protocol.snapshot": "",
    "protocol.messages": "protocol.snapshot",
    "request": "net net.http protocol.snapshot",
    "certs": "net net.http net.clients protocol.snapshot",
    "certs.acme": "certs certs.acme.snapshot net net.http net.clients protocol.snapshot",
    "certs.acme.snapshot": "certs protocol.snapshot",
    "certs.local.names": "",
    "certs.local": "certs certs.local.names net protocol.snapshot",
    "certs.workload_api": "certs net net.http net.grpc protocol.messages",
    "telemetry.cel": "protocol.snapshot",
    "telemetry": f"{EXCHANGE} certs telemetry.cel net.grpc net.protobuf",
    "telemetry.calls": f"{EXCHANGE} telemetry",
    "policy.language": "net.protobuf protocol.snapshot",
    "policy": f"{EXCHANGE} {LANGUAGES} telemetry certs net.grpc net.protobuf net.clients",
    "config.kinds": KINDS,
    "config.yaml": KINDS,
    # The loader imports these kinds, so they do not import the compiler.
    "config.extensions": f"{KINDS} config.validation config.model {PROTOCOL} policy net.http",
    "config.model": f"{MODEL} {LANGUAGES} certs.acme.snapshot net.http net.protobuf",
    "config.validation": f"{MODEL} {LANGUAGES} certs.local.names net.http",
    "config.documents": f"{MODEL} certs.local.names",
    "config.compiler": f"{MODEL} policy certs.acme.snapshot certs.local.names",
    "config.migration": f"{MODEL} {LANGUAGES} net.grpc",
    "agent": f"{PROTOCOL} certs certs.workload_api net net.clients net.http net.grpc net.protobuf",
    "capture": "net protocol.snapshot",
    "capture.node": "capture net",
    "capture.docker": f"{PROTOCOL} capture config.documents config.model net net.http",
    "proxy": f"{EXCHANGE} policy telemetry certs net.protobuf",
    "proxy.tunnels": f"{EXCHANGE} proxy telemetry certs net.clients",
    "proxy.health": "protocol.snapshot net net.http net.grpc net.protobuf net.clients",
    "envoy": "protocol.snapshot policy telemetry telemetry.cel certs net.http net.protobuf net.clients",
    "envoy.patches": "protocol.snapshot envoy net.http",
    "envoy.runtime": f"{PROTOCOL} envoy envoy.patches proxy policy request telemetry certs net net.http net.grpc net.protobuf net.clients",
    "control.kubernetes.injection": "protocol.messages protocol.snapshot config.kinds config.yaml",
    "control": f"{MODEL} control.kubernetes.injection telemetry.calls certs certs.local certs.local.names net net.http net.clients",
    "analysis.analyzers": f"{MODEL} {EXCHANGE} config.compiler control.kubernetes.injection policy certs proxy",
    "analysis.repository": f"{MODEL} analysis.analyzers analysis.protections control policy",
    "analysis.comparison": f"{MODEL} analysis.analyzers analysis.explain analysis.repository",
    "analysis.explain": f"{MODEL} {EXCHANGE} config.compiler analysis.analyzers proxy policy certs certs.local.names",
    "analysis.protections": f"{MODEL} {EXCHANGE} config.compiler analysis.analyzers analysis.explain proxy policy",
    "analysis.describe": f"{MODEL} config.compiler analysis.explain analysis.protections",
    "analysis.sites": f"{MODEL} certs.local",
    "analysis.traffic": f"{MODEL} {EXCHANGE} analysis.explain analysis.protections telemetry.calls policy certs",
}
# These packages connect the parts, so only ORDER limits them.
UNLIMITED = frozenset({"app", "testing", "cli"})

# The only imports between the packages of `features/`. The importer checks that the other feature is listed.
NEEDED_FEATURES = {"meshd.features.rollouts.deploy": "docker"}
# These optional features are still inside the packages of the core.
OPTIONAL = {
    "Envoy": "envoy",
    "EnvoyFilter": """analysis.analyzers.istio.envoy_filters analysis.protections.patches config.compiler.patches
        config.model.patches config.model.unsupported.envoy_filters config.model.unsupported.envoy_values policy.lua
        proxy.http.envoy_filters""",
    "Kubernetes": """capture.node control.instances.kubernetes control.instances.missing control.kubernetes control.peers.kubernetes
        control.replicas.kubernetes control.sources.kubernetes control.store.kubernetes""",
    "tunnels": """config.compiler.intercepts config.compiler.tunnels config.model.discovery.tunnels config.model.intercepts
        control.intercepts control.sources.sidecars.tunnels proxy.http.intercepts proxy.tunnels telemetry.tunnels""",
}
OPTIONAL_IMPORTS = Path(__file__).with_name("optional_imports.txt")

# A pure module gets the results of these modules as arguments.
SIDE_EFFECTS = frozenset({"trio", "socket", "ssl", "time", "random", "logging"})
# What a plain sidecar cannot afford; it never loads these.
TOO_HEAVY = frozenset(
    {
        "yaml",
        "cattrs",
        "cryptography",
        "google",
        "typer",
        "asyncio",
        "rich",
        "pydantic",
        "watchfiles",
        "httpx2",
        "opentelemetry",
    }
)
SIDECAR_PARTS = frozenset({"proxy", "agent", "net", "net.http", "protocol.snapshot", "request", "policy", "telemetry"})

INSTANCE_SOURCES = (
    "meshd.control.registry.status.Node.",
    "meshd.control.registry.proxies.",
    "meshd.control.registry.pods.",
    "meshd.control.sources.kubernetes.",
    "meshd.protocol.messages.docker.",
)
STATUS_READ = re.compile(r"look_up\w*\([\w.]+\.status\b|[\w.]+\.status[.\[]")

# Neither a sidecar nor the list of commands loads these packages, so only a large saving justifies a late import.
OUTSIDE_THE_START = (
    "meshd.analysis",
    "meshd.config",
    "meshd.control",
    "meshd.testing",
    "meshd.app.control",
    "meshd.app.envoy",
    "meshd.envoy.runtime",
)
MIN_SAVED_MODULES = 20
# Readers follow a request through ``proxy/``, so it has the same minimum. These imports save fewer modules, and are late
# because most sidecars would never use their memory. Each number is what one adds to a sidecar, in KiB (tracemalloc).
COSTLY_IN_PROXY = {
    "meshd.proxy.http.subrequests": 2066,
    "meshd.policy.error_pages": 1993,
    "meshd.protocol.snapshot.filters": 1973,
    "meshd.net.http.h2.client": 728,
    "meshd.net.http.h2.connection": 631,
    "meshd.proxy.services": 199,
    "meshd.policy.local_replies": 176,
    "meshd.protocol.snapshot.catalog": 120,
    "meshd.proxy.http.intercepts": 113,
    "meshd.protocol.snapshot.mutations": 101,
    "meshd.proxy.http.sessions": 94,
    "meshd.proxy.upstream.weights": 92,
    "meshd.net.local.tls": 91,
    "meshd.policy.authz.aliases": 65,
    "meshd.proxy.upstream.discovery": 63,
    "meshd.proxy.upstream.outliers.runner": 62,
    "meshd.proxy.upstream.affinity": 51,
    "meshd.certs.spiffe.federation": 49,
    "meshd.proxy.downstream.certificates": 41,  # Much more in a sidecar without TLS.
    "meshd.certs.tls.untrusted": 23,
}

TIMER_OR_HEADER_EDIT = re.compile(r"(timers\.(after|at)|\.end_at|\.limit_idle|headers\.(put|set|add|append|remove))$")
# The modules that a reader opens first.
REQUEST_PATH = (
    "proxy/engine.py",
    "proxy/runtime.py",
    "proxy/config.py",
    "proxy/compiler.py",
    "proxy/downstream/",
    "proxy/http/request.py",
    "proxy/http/forwarder.py",
    "proxy/http/attempts.py",
    "proxy/upstream/cluster.py",
    "proxy/upstream/pool.py",
)

WARN_MODULE, FAIL_MODULE = 800, 900
WARN_FUNCTION, FAIL_FUNCTION = 40, 60
MOST_POSITIONAL = 5


def modules() -> list[Path]:
    return sorted(PACKAGE.rglob("*.py"))


def name_of(path: Path) -> str:
    parts = [*path.relative_to(PACKAGE.parent).with_suffix("").parts]
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


def part_of(module: str) -> str:
    """The part of a module; "" for the ``__init__.py`` of a package that only holds parts."""
    if part := core_part(module):
        module = f"meshd.{part}"
    fitting = [part for part in (*PARTS, *UNLIMITED) if f"{module}.".startswith(f"meshd.{part}.")]
    return max(fitting, key=len, default="")


@functools.cache
def landmarks(tree: ast.AST) -> list[ast.AST]:
    """The imports and functions of a module: every test asks for them, and a walk takes long."""
    kinds = (ast.Import, ast.ImportFrom, ast.FunctionDef, ast.AsyncFunctionDef)
    return [node for node in statements(tree) if isinstance(node, kinds)]


def statements(node: ast.AST) -> Iterator[ast.AST]:
    """A node and the statements in it. Most other nodes are expressions, which contain none."""
    yield node
    for field in ("body", "handlers", "cases", "orelse", "finalbody"):
        for child in getattr(node, field, ()):
            yield from statements(child)


def imports(tree: ast.AST) -> Iterator[tuple[int, str]]:
    """(line, dotted name) of every import, also those inside functions."""
    for node in landmarks(tree):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield node.lineno, alias.name
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, f"line {node.lineno}: relative imports hide the package"
            assert node.module
            for alias in node.names:
                yield node.lineno, f"{node.module}.{alias.name}"


def pure(tree: ast.Module) -> bool:
    """Does the module's docstring say that it is pure?"""
    return re.search(r"\bPure\b", ast.get_docstring(tree) or "") is not None


def outline(path: Path) -> ast.Module:
    """The statements of a module, without the values that no test here reads. They would need most of the memory."""
    tree = ast.parse(path.read_text(encoding="utf-8"), str(path))
    for node in statements(tree):
        if not isinstance(getattr(node, "value", None), ast.Constant):
            for field in ("value", "targets", "iter", "exc", "annotation", "returns"):
                if hasattr(node, field):
                    setattr(node, field, None)
    return tree


@pytest.fixture(scope="module")
def trees() -> dict[Path, ast.Module]:
    # The nodes all stay: the collector would look at them again and again, which is most of the time.
    gc.disable()
    try:
        return {path: outline(path) for path in modules()}
    finally:
        gc.freeze()
        gc.enable()


def test_every_module_says_its_job(trees: dict[Path, ast.Module]) -> None:
    silent = [name_of(path) for path, tree in trees.items() if not ast.get_docstring(tree)]
    assert silent == []


def test_parts_import_only_what_they_may(trees: dict[Path, ast.Module]) -> None:
    forbidden = []
    for path, tree in trees.items():
        part = part_of(name_of(path))
        assert part or path.name.startswith("__"), f"{path}: add its package to PARTS"
        for line, target in imports(tree):
            other = part_of(target)
            if part and other and not may_import(part, other):
                forbidden.append(f"{path.relative_to(PACKAGE.parent)}:{line}: {part} may not import {target}")
    assert forbidden == []


def may_import(part: str, other: str) -> bool:
    if part == other:
        return True
    if ORDER.index(other.partition(".")[0]) > ORDER.index(part.partition(".")[0]):
        return False
    return part in UNLIMITED or other in f"{PARTS[part]} {EVERYWHERE}".split()


def feature_of(module: str) -> str:
    """The package in ``features/`` that has a module; "" for the core."""
    found = re.match(r"meshd\.features\.(\w+)", module)
    return found[1] if found and (PACKAGE / "features" / found[1]).is_dir() else ""


def test_nothing_outside_a_feature_imports_it(trees: dict[Path, ast.Module]) -> None:
    forbidden = []
    for path, tree in trees.items():
        name = name_of(path)
        needed = [feature for package, feature in NEEDED_FEATURES.items() if name.startswith(f"{package}.")]
        for line, target in imports(tree):
            if feature_of(target) not in ("", feature_of(name), *needed):
                forbidden.append(f"{name}:{line}: {target}")
    assert forbidden == [], "name the part in meshd/features/__init__.py, or move what both need to the core"


@functools.cache
def optional_feature_of(module: str) -> str:
    for feature, packages in OPTIONAL.items():
        if any(f"{module}.".startswith(f"meshd.{package}.") for package in packages.split()):
            return feature
    return ""


def test_the_core_gets_no_new_import_of_an_optional_feature(trees: dict[Path, ast.Module]) -> None:
    found = set()
    for path, tree in trees.items():
        name = name_of(path)
        if part_of(name) not in UNLIMITED and not feature_of(name) and not optional_feature_of(name):
            features = filter(None, (optional_feature_of(target) for _, target in imports(tree)))
            found |= {f"{feature} {name}" for feature in features}
    known = {line for line in OPTIONAL_IMPORTS.read_text().splitlines() if not line.startswith("#")}
    assert sorted(found - known) == [], "connect these in app/, because the list may only shrink"
    assert sorted(known - found) == [], f"remove these lines from {OPTIONAL_IMPORTS.name}"


def test_pure_modules_import_nothing_with_side_effects(trees: dict[Path, ast.Module]) -> None:
    impure = [
        f"{path.relative_to(PACKAGE.parent)}:{line}: says it is pure and imports {target}"
        for path, tree in trees.items()
        if pure(tree)
        for line, target in imports(tree)
        if target.split(".")[0] in SIDE_EFFECTS
    ]
    assert impure == []


def test_the_parts_that_decide_have_pure_modules(trees: dict[Path, ast.Module]) -> None:
    parts = {part_of(name_of(path)) for path, tree in trees.items() if pure(tree)}
    assert {"protocol.snapshot", "net.http", "request", "policy", "certs", "config.model", "config.compiler"} <= parts


def platform_reads(tree: ast.AST) -> Iterator[str]:
    """The places where a module learns about an instance from its proxy, its container or its pod."""
    for line, imported in imports(tree):
        if imported.rpartition(".")[2].startswith("POD_") or f"{imported}.".startswith(INSTANCE_SOURCES):
            yield f"{line}: imports {imported}"
    for node in ast.walk(tree):
        # The status of a call is a number, which nobody searches.
        if isinstance(node, ast.Attribute | ast.Subscript | ast.Call) and STATUS_READ.match(ast.unparse(node)):
            yield f"{node.lineno}: {ast.unparse(node)}"


@pytest.mark.slow
def test_rollouts_and_incidents_know_instances_only_from_the_inventory() -> None:
    folders = ("features/rollouts/releases", "control/guards", "control/health/incidents")
    paths = (path for folder in folders for path in (PACKAGE / folder).rglob("*.py"))
    wrong = [f"{path.name}:{read}" for path in paths for read in platform_reads(ast.parse(path.read_bytes()))]
    assert wrong == [], "add the fact to control/instances/instance.py"


@pytest.mark.parametrize(
    "text",
    [
        "from meshd.control.registry.status import Node",
        "from meshd.protocol.messages.docker import ContainerStatus",
        "from meshd.control.registry.pods import problem_of",
        "pod.status.get('phase')",
        "pod.status['phase']",
        "look_up_text(pod.status, 'phase')",
    ],
)
def test_a_read_of_a_platform_is_found(text: str) -> None:
    assert list(platform_reads(ast.parse(text)))


def test_the_sidecar_path_loads_nothing_heavy(trees: dict[Path, ast.Module]) -> None:
    heavy = [
        f"{path.relative_to(PACKAGE.parent)}:{line}: {target}"
        for path, tree in trees.items()
        if part_of(name_of(path)) in SIDECAR_PARTS
        for line, target in imports(tree)
        if target.split(".")[0] in TOO_HEAVY
        # Only proxies with a threaded Adapter load these modules.
        and not (target == "asyncio" and path.match("policy/adapters/thread*.py"))
    ]
    assert heavy == []


RUNS_REQUESTS = ("meshd.policy.chain.", "meshd.policy.plan.", "meshd.proxy.http.router.", "meshd.proxy.compiler.")
DRY_RUN = {"meshd.analysis.explain.routing", "meshd.analysis.explain.walk"}


def test_only_the_dry_run_builds_routers_and_filters(trees: dict[Path, ast.Module]) -> None:
    others = {name_of(path): tree for path, tree in trees.items() if name_of(path) not in DRY_RUN}
    builders = [
        f"{name}:{line}"
        for name, tree in others.items()
        if name.startswith("meshd.analysis.")
        for line, imported in imports(tree)
        if f"{imported}.".startswith(RUNS_REQUESTS)
    ]
    assert builders == [], "send the request through analysis/explain/hops.py or walk.py"


def test_a_sidecar_creates_its_sockets_in_its_own_network() -> None:
    """In Docker, its process has no network. ``net/namespace.py`` creates the sockets."""
    folders = ("agent", "app/proxy", "certs", "net", "policy", "proxy", "request", "telemetry")
    found = {
        path.relative_to(PACKAGE).as_posix()
        for folder in folders
        for path in (PACKAGE / folder).rglob("*.py")
        # A socket at a path belongs to no network.
        if re.search(
            r"socket\.(socket|create_connection)\((?!fileno=|socket.AF_UNIX)", path.read_text(encoding="utf-8")
        )
    }
    # The second place lists the addresses of a machine, which only a gateway and commands need.
    assert found == {"net/namespace.py", "net/linux.py"}


def test_imports_have_no_cycles(trees: dict[Path, ast.Module]) -> None:
    """Imports for types count: they are what a reader must know too."""
    names = {name_of(path) for path in trees}
    graph: dict[str, set[str]] = {}
    for path, tree in trees.items():
        name = name_of(path)
        for node in landmarks(tree):
            if isinstance(node, ast.ImportFrom) and node.module:
                inner = {f"{node.module}.{alias.name}" for alias in node.names} & names
                graph.setdefault(name, set()).update(inner or {node.module})
            elif isinstance(node, ast.Import):
                graph.setdefault(name, set()).update(alias.name for alias in node.names)
        graph.get(name, set()).discard(name)
    try:
        graphlib.TopologicalSorter(graph).prepare()
    except graphlib.CycleError as error:
        pytest.fail("these modules import each other: " + " <- ".join(error.args[1]))


def imported_modules(nodes, names) -> set[str]:
    """The modules and packages that these import statements load."""
    targets = {target for node in nodes if isinstance(node, ast.Import | ast.ImportFrom) for _, target in imports(node)}
    prefixes = {target.rsplit(".", count)[0] for target in targets for count in range(target.count(".") + 1)}
    return {prefix for prefix in prefixes if prefix in names or not prefix.startswith("meshd.")}


def min_saved_modules(importer: str, saved: frozenset[str]) -> int:
    if importer.startswith(OUTSIDE_THE_START) or f"meshd.{core_part(importer)}".startswith(OUTSIDE_THE_START):
        return MIN_SAVED_MODULES
    # The admin server loads each page for its first request, and is not on the path of other requests.
    if importer.startswith("meshd.proxy.") and importer != "meshd.proxy.admin.server":
        return MIN_SAVED_MODULES if saved.isdisjoint(COSTLY_IN_PROXY) else 1
    return 1


def needless_late_imports(trees: dict[Path, ast.Module]) -> Iterator[tuple[Path, ast.stmt]]:
    modules = {name_of(path): tree for path, tree in trees.items()}
    at_top = {name: imported_modules(tree.body, modules) for name, tree in modules.items()}

    @functools.cache
    def loaded_with(name: str) -> frozenset[str]:
        return frozenset({name}).union(*(loaded_with(each) for each in at_top.get(name, ()) if each != name))

    for path, tree in trees.items():
        name = name_of(path)
        spans = [range(function.lineno, function.end_lineno + 1) for function in functions(tree)]
        for node in landmarks(tree):
            if isinstance(node, ast.Import | ast.ImportFrom) and any(node.lineno in span for span in spans):
                saved = frozenset().union(*map(loaded_with, imported_modules([node], modules))) - loaded_with(name)
                saves_library = any(each.split(".")[0] not in {"meshd", *sys.stdlib_module_names} for each in saved)
                if not saves_library and len(saved) < min_saved_modules(name, saved):
                    yield path, node


@pytest.mark.slow
def test_an_import_inside_a_function_shortens_a_start(trees: dict[Path, ast.Module]) -> None:
    needless = sorted(f"{name_of(path)}:{node.lineno}" for path, node in needless_late_imports(trees))
    assert needless == [], "move these imports to the top of the module: see CONTRIBUTING.md"


def functions(tree: ast.Module) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    for node in landmarks(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node


def code_lines(node: ast.FunctionDef | ast.AsyncFunctionDef) -> int:
    """Lines of a function, its signature and docstring not counted."""
    body = node.body[1:] if ast.get_docstring(node) is not None and len(node.body) > 1 else node.body
    return (node.end_lineno or 0) - body[0].lineno + 1


def test_modules_and_functions_are_short(trees: dict[Path, ast.Module]) -> None:
    large: list[str] = []
    too_large: list[str] = []
    for path, tree in trees.items():
        where = str(path.relative_to(PACKAGE.parent))
        lines = len(path.read_text(encoding="utf-8").splitlines())
        if lines > WARN_MODULE:
            (too_large if lines > FAIL_MODULE else large).append(f"{where}: {lines} lines")
        for function in functions(tree):
            lines = code_lines(function)
            if lines > WARN_FUNCTION:
                entry = f"{where}:{function.lineno}: {function.name} has {lines} lines"
                (too_large if lines > FAIL_FUNCTION else large).append(entry)
    if large:
        print("growing:", *large, sep="\n  ")  # noqa: T201 - pytest shows it with -s or on failure
    assert too_large == [], f"beyond {FAIL_MODULE} lines a module or {FAIL_FUNCTION} a function: find the missing part"


def test_few_positional_arguments(trees: dict[Path, ast.Module]) -> None:
    crowded = []
    for path, tree in trees.items():
        for function in functions(tree):
            arguments = [
                a.arg for a in (*function.args.posonlyargs, *function.args.args) if a.arg not in {"self", "cls"}
            ]
            # typer reads a command's flags from its signature; that is its form, not a call of ours.
            if len(arguments) > MOST_POSITIONAL and part_of(name_of(path)) != "cli":
                crowded.append(f"{path.relative_to(PACKAGE.parent)}:{function.lineno}: {function.name}")
    assert crowded == [], f"more than {MOST_POSITIONAL} positional arguments: find the missing type"


def proxy_nodes() -> Iterator[tuple[str, ast.AST]]:
    """The statements in ``proxy/`` with their values, which ``trees`` lacks. Each comes with its file and line."""
    for path in sorted((PACKAGE / "proxy").rglob("*.py")):
        for node in statements(ast.parse(path.read_text(encoding="utf-8"))):
            yield f"{path.relative_to(PACKAGE).as_posix()}:{getattr(node, 'lineno', 0)}", node


def side_effects(constructor: ast.FunctionDef) -> Iterator[str]:
    """The calls that start a timer or edit headers. Those in other methods are not found."""
    for node in ast.walk(constructor):
        if isinstance(node, ast.Call) and TIMER_OR_HEADER_EDIT.search(ast.unparse(node.func)):
            yield ast.unparse(node)


@pytest.mark.slow
def test_no_constructor_of_the_proxy_starts_a_timer_or_edits_headers() -> None:
    found = [
        f"{where}: {call}"
        for where, node in proxy_nodes()
        if isinstance(node, ast.FunctionDef) and node.name in {"__init__", "__attrs_post_init__"}
        for call in side_effects(node)
    ]
    assert found == [], "move these calls to a method such as `start`"


def has_several_assignments(node: ast.AST) -> bool:
    """``a = b = 1`` and ``a, b = 1, 2`` have. ``a, b = pair`` unpacks one value."""
    if not isinstance(node, ast.Assign):
        return False
    return len(node.targets) > 1 or (isinstance(node.targets[0], ast.Tuple) and isinstance(node.value, ast.Tuple))


@pytest.mark.slow
def test_the_path_of_a_request_has_one_assignment_a_line() -> None:
    found = [where for where, node in proxy_nodes() if where.startswith(REQUEST_PATH) and has_several_assignments(node)]
    assert found == []


def test_module_names_are_short() -> None:
    wrong = [
        str(path.relative_to(PACKAGE.parent))
        for path in modules()
        if len(path.stem) > 20 or "_and_" in path.stem or path.stem == path.parent.name != "meshd"
    ]
    assert wrong == [], "a name has one or two words, and does not repeat its folder"


def test_the_folders_of_tests_are_those_of_the_code() -> None:
    tests = PACKAGE.parent / "tests"
    folders = {path.parent.relative_to(tests) for path in tests.rglob("test_*.py")}
    own = {"journeys", "kubernetes", "docker", "server", "applications", "tutorials"}
    own |= {"interop", "robustness", "security", "project"}
    unmirrored = [each for each in folders if not (PACKAGE / each).is_dir()]
    assert [each for each in unmirrored if each.parts[0] not in own and each.name != "interop"] == []


def import_problem(path: Path, imported: str) -> str:
    """Why a file below ``tests`` must not import this dotted name; "" if it may."""
    top, *parts = imported.split(".")
    if top == "benchmarks":
        return "a benchmark"
    if top != "tests":
        return ""
    if any(part.startswith("test_") or part == "conftest" for part in parts):
        return "a test file or a conftest"
    return "" if parts[:1] in (["support"], [path.parts[0]]) else "a helper of another directory"


@pytest.mark.slow
def test_shared_helpers_of_tests_are_in_support() -> None:
    tests = PACKAGE.parent / "tests"
    wrong = [
        f"{path.relative_to(tests)} imports {problem}: {imported}"
        for path in sorted(tests.rglob("*.py"))
        for imported in imported_names(path.read_text(encoding="utf-8"))
        if (problem := import_problem(path.relative_to(tests), imported))
    ]
    assert wrong == [], "move what is shared to tests/support"
