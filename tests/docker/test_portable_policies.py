"""The policies that `meshd propose` writes in `meshd up` decide the same calls in two Compose projects."""

from __future__ import annotations

import json
import re
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.servers.docker import commands_of, reason_against, started
from tests.support.servers.node import RELEASE
from tests.support.system.pages import example

REASON = reason_against(RELEASE)
pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

GUIDE = "start/procfile-to-compose.md"
PROJECTS = ("shop", "staging")
SERVERS = {"web": ("http", 3000), "api": ("http", 8000), "db": ("tcp", 5432), "redis": ("tcp", 6379)}
TARGETS = {"page": ("web", "/"), "orders": ("api", "/orders"), "admin": ("api", "/admin")}
TARGETS |= {"db": ("db", ""), "redis": ("redis", "")}
ALLOWED = {"web": "orders", "api": "db redis", "worker": "db redis"}
STATUS = "curl --silent --output /dev/null --write-out '%{http_code} '"
LAPTOP = f"""
cd shop; umask 022
export PATH={Path(sys.executable).parent}:$PATH XDG_STATE_HOME=$PWD/../state MESHD_RUNTIME_DIR=/run/laptop
meshd up >../up.log 2>&1 &
until curl --silent --fail http://localhost:15080/; do sleep 0.5; done
"""


def call_in_up(caller, names):
    urls = (f"{name}=$MESH_{TARGETS[name][0].upper()}_URL{TARGETS[name][1]}" for name in names)
    return f"meshd run --service {caller} -- sh -c 'python3 shop.py call {' '.join(urls)}' | grep -o 'reached:.*'\n"


def call_in_compose(project, caller):
    # A container reaches its own address without its sidecar.
    others = [(name, target) for name, target in TARGETS.items() if target[0] != caller]
    urls = (f"{name}=http://{host}:{SERVERS[host][1]}{path}" for name, (host, path) in others)
    return f"docker exec {project}-{caller}-1 /usr/bin/python3 /shop.py call {' '.join(urls)}"


def stand_ins():
    """An override of the guide's Compose file, whose images do not exist here."""
    mounts = [f"{path}:{path}:ro" for path in ("/usr", "/lib", "/lib64") if Path(path).exists()]
    common = {"image": "busybox:local", "init": True, "volumes": [*mounts, "./shop.py:/shop.py:ro"]}
    services = {"worker": {**common, "command": "sleep 3600"}}
    services["tests"] = {**services["worker"], "labels": {"sidecar.istio.io/inject": "true"}}
    for name, (kind, port) in SERVERS.items():
        variables = {"HOST": "0.0.0.0", "PORT": port}
        services[name] = {
            **common,
            "command": f"/usr/bin/python3 /shop.py {kind}",
            "environment": variables,
            "expose": [port],
        }
    return json.dumps({"services": services})


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    with started(tmp_path_factory.mktemp("portable"), RELEASE) as engine:
        engine.run("rm -f .env; mkdir -p -m 755 meshd meshd/mesh shop; touch shop/db.env")
        shutil.copy(Path(__file__).with_name("shop.py"), engine.directory / "shop")
        yield engine


def test_the_laptop_allows_only_the_recorded_calls(engine):
    lines = [f"{name}: python3 shop.py {kind}\n" for name, (kind, _) in SERVERS.items()]
    engine.run("cat >shop/Procfile", "".join(lines) + "worker: sleep 3600\n")
    script = LAPTOP + "".join(call_in_up(caller, names.split()) for caller, names in ALLOWED.items())
    script += call_in_up("tests", ["db"]) + "meshd publish api web.localhost/api >&2\n"
    script += "until [ $(meshd propose record | wc -l) -ge 8 ]; do sleep 1; done\n"
    script += commands_of(GUIDE, "propose") + "".join(call_in_up(caller, TARGETS) for caller in ALLOWED)
    script += call_in_up("tests", TARGETS)
    script += f"{STATUS} http://localhost:15080/ http://localhost:15080/other --output /dev/null; kill %1; wait"
    done = engine.attempt(script, timeout=300)
    log = done.stdout + done.stderr + (engine.directory / "up.log").read_text()
    assert re.findall(r"reached: ?(.*)\.", done.stdout) == [*ALLOWED.values(), "db"] * 2, log
    assert done.stdout.endswith("200 403 "), log
    assert example(GUIDE, "kind: AuthorizationPolicy") in (engine.directory / "shop/mesh/policies.yaml").read_text()


def expect_the_same_calls(engine):
    for project in PROJECTS:
        for caller, names in ALLOWED.items():
            engine.until(call_in_compose(project, caller), rf"^reached: {names}\.")
        engine.until(call_in_compose(project, "tests"), r"^reached:\.")
        site = f"http://{project}.localhost"
        engine.until(f"{STATUS} {site}/ {site}/other --output /dev/null", "^200 403 ")


def test_copies_decide_the_same_calls_in_both_projects(engine):
    engine.run("umask 022; cat >meshd/mesh/strict.yaml", example("install/compose.md", "kind: PeerAuthentication"))
    engine.run("cp deploy/compose.yaml meshd; docker compose --project-directory meshd up --detach --wait")
    engine.run("cat >shop/compose.yaml", example(GUIDE, "x-mesh"))
    engine.run("cat >shop/compose.override.yaml", stand_ins())
    engine.run("umask 022\n" + commands_of(GUIDE, "rsync"))
    expect_the_same_calls(engine)
    engine.until(commands_of(GUIDE, "meshd check"))
    engine.until("docker exec meshd-mesh-1 meshd analyze --failure-threshold Warning")


def test_one_directory_can_be_mounted_twice(engine):
    engine.run("cat >meshd/compose.override.yaml", example("reference/namespace-directories.md", "volumes:"))
    engine.run("docker compose --project-directory meshd stop mesh; rm -r meshd/mesh/namespace=*/*")
    engine.run("docker compose --project-directory meshd up --detach --wait")
    expect_the_same_calls(engine)
    engine.run("sed -i 's/api, worker/api/' shop/mesh/policies.yaml")
    for project in PROJECTS:
        engine.until(call_in_compose(project, "worker"), r"^reached:\.")
        engine.until(call_in_compose(project, "api"), r"^reached: db redis\.")
