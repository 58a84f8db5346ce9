"""What the benchmark times. Each command and console route has a row here, or a reason in ``NOT_TIMED``."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import attrs

from meshd.control.store.api import ChangeApi
from tools.reference.cli import command_tree

SOURCE = Path(__file__).parents[2] / "meshd"
LIBRARY = "meshd.testing"


@attrs.frozen
class Row:
    """A command line without ``meshd``, a path of the console, or ``LIBRARY``. ``Lab.values`` has the ``$variables``."""

    text: str
    is_one_resource: bool = False
    is_question: bool = False
    """Whether it asks the control plane and changes nothing, so that it is repeated."""
    is_local: bool = False
    """Whether it needs no control plane."""
    body: object = None
    """The JSON of a POST request."""
    before: tuple[str, ...] = ()
    """Commands that prepare it. They are not timed, and neither are those that clean up. "!" starts a shell command."""
    after: tuple[str, ...] = ()
    codes: tuple[int, ...] = (0,)
    """The expected exit codes, or statuses."""

    @property
    def brings_yaml(self) -> bool:
        """Whether its question or its answer is YAML that the store does not have, so that it must be parsed."""
        return re.match(r"/debug/(apply|delete|traffic|rollback)|diff|propose (?!status|record)", self.text) is not None

    def is_about(self, subject: str) -> bool:
        """Whether this row times a command or route."""
        return re.match(rf"{re.escape(subject)}($|[ ?])", self.text) is not None


def local(text: str, **fields: Any) -> Row:
    """A command that reads only files."""
    return Row(text, is_local=True, **fields)


def whole(text: str, **fields: Any) -> Row:
    """A question about the whole mesh."""
    return Row(text, is_question=True, **fields)


def one(text: str, **fields: Any) -> Row:
    """A question about one resource."""
    return Row(text, is_one_resource=True, is_question=True, **fields)


def change(text: str, **fields: Any) -> Row:
    """A change of one thing."""
    return Row(text, is_one_resource=True, **fields)


def page(path: str, body: object = None, status: int = 200) -> Row:
    """A request of the console."""
    return one(path, body=body, codes=(status,))


JUDGES = (0, 1)
PROPOSES = (0, 65)
"""65 means that there is nothing to propose."""
CREATE, DELETE = "apply -f new.yaml", "delete -f new.yaml"
PUBLISH, UNPUBLISH = "publish $name.$namespace shop.localhost --no-cert", "unpublish shop.localhost"
ADD_API, REMOVE_API = "external add api.example.com --for $name.$namespace", "external remove api.example.com"
BAN, UNBAN = "cert ban default/probe", "cert unban default/probe"
ADD_OPERATOR, REMOVE_OPERATOR = "operator add anna --role viewer", "operator remove anna"
BACKUP = "backup $unique.tar.gz --store store --state state"
FIRST, LAST = "apply -f first-on-port.yaml", "delete -f first-on-port.yaml"
# The control plane remembers a release, so each row has its own service.
RELEASE = (
    "!mkdir $unique && for f in release candidate; do sed s/shop/$unique/g $$f.yaml > $unique/$$f.yaml; done",
    *(step for name in ("release", "candidate") for step in (f"apply -f $unique/{name}.yaml", "!sleep 2")),
)
START, ABORT, END_RELEASE = "rollout start $unique", "rollout abort $unique", "delete -f $unique"
RUN = "run --service once --upstream :9 --inbound 127.0.0.1:0 --outbound 127.0.0.1:0 --admin 127.0.0.1:0"
RUN += " --health off --stats off -- true"
LOSE_DIRECTORY = (
    "!mkdir linked && cp new.yaml linked && ln -s ../linked store/linked",
    "wait",
    "!rm -r linked && sleep 10",
)
ROUTE = {"name": "route.yaml", "text": "$route"}
CALL = {"method": "GET", "url": "http://$host:8080/api/part-1", "from": "$namespace/$name"}
EXPLAIN = f"explain GET {CALL['url']} --from {CALL['from']}"
PROPOSALS = ("policies", "sidecars", "timeouts", "outlier-detection")

PROCESSES = ("control", "sidecar", "gateway")
"""Their rows are their start, until they are idle."""

ROWS = (
    *(Row(name) for name in PROCESSES),
    local("analyze store", codes=JUDGES),
    local("analyze store --against HEAD", codes=JUDGES),
    local("analyze store --envoy", codes=JUDGES),
    local(f"{EXPLAIN} -f store", codes=(0, 3)),
    local("describe $name -n $namespace -f store"),
    local("diff -f route.yaml --current store --traffic calls.jsonl", codes=JUDGES),
    *(local(f"propose {each} -f store --traffic calls.jsonl", codes=PROPOSES) for each in PROPOSALS),
    local("propose policies -f store --from-log access.log"),
    local("test cases.yaml"),
    local(LIBRARY),
    local("inject -f deployments.yaml --proxy-image meshd:1 --ca-hash sha256:" + "0" * 64),
    local("convert mixer.yaml store", codes=JUDGES),
    local("compose compose.yaml"),
    local("init $unique"),
    local("schema"),
    local("version"),
    local("completion bash"),
    local("password anna"),
    local("eval 1==1"),
    local("cert show pki/server.crt"),
    local("cert verify pki/server.crt --trust-bundle pki/ca.crt"),
    # Questions about one resource come first, so that no other row has done their work.
    page("/debug/service?host=$host&namespace=$namespace"),
    page("/debug/explain", {"calls": [CALL], "rows": {"verbose": False}, "steps": False}),
    page("/debug/describe", {"describe": {"name": "$name", "namespace": "$namespace"}}),
    page("/debug/objects", {"kind": "VirtualService", "name": "$name", "namespace": "$namespace", "texts": True}),
    page("/debug/apply", {"texts": [ROUTE], "dry_run": True}),
    page("/debug/delete", {"texts": [{"name": "new.yaml", "text": "$new"}], "dry_run": True, "missing": True}),
    page("/debug/traffic", {"files": [ROUTE]}),
    page("/debug/configuration", {"proxy": "$proxy"}),
    page("/debug/wait", {"version": ""}),
    page("/debug/graph?seconds=60"),
    page("/debug/verdict?cached=1"),
    *(page(f"/debug/{name}") for name in ("sites", "nodes", "findings", "health", "calls", "rollouts", "quotas")),
    *(page(f"/debug/{name}") for name in ("history", "certificates", "sources", "authority", "advice")),
    *(page(path) for path in ("/debug/statistics", "/debug/prometheus", "/metrics", "/ready", "/")),
    one(EXPLAIN, codes=(0, 3)),
    one(EXPLAIN.replace("explain", "explain -o json"), codes=(0, 3)),
    one("describe $name -n $namespace"),
    one("get virtualservice $name -n $namespace -o yaml"),
    one("diff -f route.yaml", codes=JUDGES),
    one("diff -f route.yaml --traffic 1h", codes=JUDGES),
    one("edit virtualservice $name -n $namespace", codes=JUDGES),
    one("propose policies $name.$namespace"),
    one("publish"),
    one("external list"),
    one("history"),
    one("wait"),
    one("proxy-status"),
    one("tap --mesh --since 1m"),
    one("why 0123456789abcdef --mesh", codes=(0, 1, 4)),
    one("top"),
    one("graph"),
    one("quota"),
    one("rollout status"),
    one("token list"),
    one("operator list"),
    one("cert banned"),
    one("cert list", codes=JUDGES),
    one("ca show"),
    whole("get"),
    whole("get -A -o yaml"),
    whole("analyze", codes=JUDGES),
    whole("check", codes=JUDGES),
    whole("proxy-config clusters $proxy"),
    *(whole(f"propose {each}", codes=PROPOSES) for each in (*PROPOSALS, "record")),
    whole("propose status", codes=(0, 1, 4)),
    Row("bug-report --file $unique.tar.gz"),
    Row(BACKUP),
    Row("restore $unique.tar.gz --store $unique-store --state $unique-state --no-proxies", before=(BACKUP,)),
    change("prometheus $unique"),
    change("token create client"),
    change("token revoke $token", before=("token create client",)),
    change(ADD_OPERATOR, after=(REMOVE_OPERATOR,)),
    change(REMOVE_OPERATOR, before=(ADD_OPERATOR,)),
    change(CREATE, after=(DELETE,)),
    change(DELETE, before=(CREATE,)),
    # The first service on port 80 gives a sidecar all hosts of VirtualServices, and the last one takes them away.
    Row(FIRST, after=(LAST,)),
    Row(LAST, before=(FIRST,)),
    change("apply -f route.yaml --guard 10s", codes=(0, 1, 4), after=("rollback",)),
    change("propose enforce", before=("apply -f dry-run.yaml",), after=("delete -f dry-run.yaml",)),
    change(START, before=RELEASE, after=(END_RELEASE,)),
    change("rollout promote $unique", before=(*RELEASE, START), after=(END_RELEASE,)),
    change(ABORT, before=(*RELEASE, START), after=(END_RELEASE,)),
    change("rollout retry $unique", before=(*RELEASE, START, ABORT), after=(END_RELEASE,)),
    Row(RUN),
    change("forget once", before=(RUN,)),
    change("accept-loss files", before=LOSE_DIRECTORY, after=("!rm store/linked",)),
    change("rollback", before=(CREATE,)),
    attrs.evolve(page("/debug/rollback", {"dry_run": True}), before=(CREATE,), after=(DELETE,)),
    change(PUBLISH, after=(UNPUBLISH,)),
    change(UNPUBLISH, before=(PUBLISH,)),
    # Each other sidecar learns that it may not call the host.
    Row(ADD_API, after=(REMOVE_API,)),
    Row(REMOVE_API, before=(ADD_API,)),
    Row("reload $pid"),
    # On a busy machine, the replay of recent calls exceeds its time limit.
    Row("apply -f all-new.yaml", codes=(0, 4), after=("delete -f all-new.yaml",)),
    change("ca rotate prepare"),
    # A ban disturbs the sidecar, so it comes last.
    change(BAN, after=(UNBAN,)),
    change(UNBAN, before=(BAN,)),
)

_NEEDS_ROOT = "needs root, and reads no configuration"
_NEEDS_SHARED_STORE = "copies keys and credentials to or from etcd or Kubernetes, and no resources"
_NO_MESH_INPUT = "exchanges one credential or certificate with another machine or the node agent"

NOT_TIMED: Mapping[str, str] = {
    "demo": "runs a fixed example",
    "up": "grows with the processes of a Procfile, which are not services of a generated mesh",
    **dict.fromkeys(
        ("down", "restart", "logs", "attach"), "needs the processes of a Procfile, and reads no configuration"
    ),
    "join": "installs systemd units",
    "intercept": "starts a sidecar that gets only one namespace",
    "agent": "needs Docker or attested workloads: see benchmarks.idle_agent",
    "/debug/accept-loss": "`accept-loss` sends the same request",
    "/debug/guard": "`apply --guard` sends the same request",
    "/debug/requests": "needs an editor's credential; `tap` sends the same request",
    "notify test": "posts one fixed message to a webhook",
    "create-remote-secret": "needs the credential of a Kubernetes cluster",
    "cert retry": "asks an ACME server for one certificate",
    "cert local-ca": "needs a site with a certificate for a local name, and prints one file",
    **dict.fromkeys(("login", "logout", "cert fetch", "cert explain"), _NO_MESH_INPUT),
    **{f"capture {name}": _NEEDS_ROOT for name in ("install", "node", "wait", "remove")},
    "rollout deploy": "needs Docker; its work in the control plane is that of `rollout start` and `rollout status`",
    **{f"state {name}": _NEEDS_SHARED_STORE for name in ("load", "save", "mirror")},
}


def subjects() -> list[str]:
    """All commands, the routes of the console, and the library."""
    return [*_commands(command_tree()), *sorted(set(_routes())), LIBRARY]


def _commands(group: Any) -> Iterator[str]:
    for name, command in group.commands.items():
        if hasattr(command, "commands"):
            yield from (f"{name} {each}" for each in _commands(command))
        else:
            yield name


def _routes() -> Iterator[str]:
    """The console has no table of routes, but its sources name each one: as a path, or in a ``case`` for POST."""
    yield from ("/", "/ready", "/metrics")
    for file in SOURCE.rglob("console.py"):
        source = file.read_text()
        yield from re.findall(r"/debug/[a-z-]+", source)
        yield from (f"/debug/{name}" for name in re.findall(r'(?:case|\|) "([a-z-]+)"', source))
    for file in SOURCE.glob("features/*/control.py"):
        yield from (f"/debug/{name}" for name in re.findall(r'"([a-z-]+)": ConsolePage', file.read_text()))
    yield from (f"/debug/{name}" for name in vars(ChangeApi)["by_name"].fget(Mock()))


def missing() -> list[str]:
    """The subjects with neither a row nor a reason."""
    return [each for each in subjects() if each not in NOT_TIMED and not any(row.is_about(each) for row in ROWS)]
