"""A shop goes from `meshd up` to two Compose projects, with the policies that `meshd propose` has written.

Its front end is Vite's development server on the laptop, and a production build behind nginx in Compose.
"""

from __future__ import annotations

import json
import re
import shutil
import sys
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.support.servers.docker import commands_of, reason_against, started
from tests.support.servers.node import RELEASE, reason_against_programs
from tests.support.sites.builds import VITE
from tests.support.system.pages import example, read_page

REASON = reason_against(RELEASE) or reason_against_programs({"node": "nodejs", "nginx": "nginx", "psql": "postgresql"})
pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(1200),
    pytest.mark.skipif(bool(REASON), reason=REASON),
    pytest.mark.skipif(not VITE.exists(), reason="needs Vite: run .ci/install"),
]

GUIDE = "start/procfile-to-compose.md"
PROJECTS = ("shop", "staging")
ON_LAPTOP = {
    "web": "$MESH_WEB_URL",
    "api": "$MESH_API_URL",
    "db": "postgres://shop@localhost:$MESH_DB_PORT/shop",
    "redis": "redis://localhost:$MESH_REDIS_PORT",
}
IN_COMPOSE = {
    "web": "http://web:3000",
    "api": "http://api:8000",
    "db": "postgres://shop@db:5432/shop",
    "redis": "redis://redis:6379",
}
ALLOWED = {"web": "api", "api": "db redis", "worker": "db redis"}
FILES = {
    "index.html": '<title>shop</title><script type="module" src="/main.js"></script>',
    "main.js": 'fetch("/api/orders").then((response) => response.text()).then(console.log);',
    "vite.config.mjs": 'export default {server: {proxy: {"/api": process.env.API_URL}}};',
    "nginx.conf": """
        daemon off; master_process off; pid /tmp/nginx.pid; events {}
        http {
          access_log off;
          client_body_temp_path /tmp; proxy_temp_path /tmp; fastcgi_temp_path /tmp; uwsgi_temp_path /tmp;
          scgi_temp_path /tmp;
          server {
            listen 3000;
            root /shop/dist;
            location /api/ { resolver 127.0.0.11; set $api http://api:8000; proxy_pass $api; }
          }
        }
    """,
    "db.sh": """
        cd /usr/lib/postgresql/*/bin
        ./initdb --no-sync --locale=C --username=shop "$1"
        echo 'host all all all trust' >"$1/pg_hba.conf"
        echo 'create database shop' | ./postgres --single -F -D "$1" postgres
        exec ./postgres -F -D "$1" -h "${HOST:-127.0.0.1}" -p "$PORT" -k ''
    """,
    "db.env": "",
    "Procfile": f"""
        web: node {VITE}
        api: python3 shop.py api
        worker: python3 shop.py worker
        db: mkdir -m 777 /run/db; setpriv --reuid=65534 --regid=65534 --clear-groups sh -c "$(cat db.sh)" - /run/db/data
        redis: python3 shop.py redis
    """,
}
LAPTOP = f"""
cd shop; umask 022
export PATH={Path(sys.executable).parent}:$PATH XDG_STATE_HOME=$PWD/../state MESHD_RUNTIME_DIR=/run/laptop
meshd up >../up.log 2>&1 &
until curl --silent http://web.localhost:15080/api/orders | grep 'orders: [1-9]'; do sleep 0.5; done
visit() {{ for path in / /@vite/client /main.js; do curl --silent --fail http://web.localhost:15080$path >/dev/null; done; }}
visit
"""


def call_in_up(caller, names):
    urls = (f"{name}={ON_LAPTOP[name]}" for name in names)
    return f"meshd run --service {caller} -- sh -c 'python3 shop.py call {' '.join(urls)}' | grep -o 'reached:.*'\n"


def call_in_compose(project, caller):
    # A container reaches its own address without its sidecar.
    urls = (f"{name}={url}" for name, url in IN_COMPOSE.items() if name != caller)
    return f"docker exec {project}-{caller}-1 /usr/bin/python3 /shop/shop.py call {' '.join(urls)}"


def without_registry():
    """An override of the guide's Compose file, which takes the programs from this machine."""
    mounts = [f"{path}:{path}:ro" for path in ("/usr", "/lib", "/lib64", "/etc/passwd") if Path(path).exists()]
    common = {"image": "busybox:local", "init": True, "user": "65534", "volumes": [*mounts, ".:/shop:ro"]}
    services = {"worker": {**common, "command": "/usr/bin/python3 /shop/shop.py worker"}}
    services["tests"] = {**common, "command": "sleep 3600", "labels": {"sidecar.istio.io/inject": "true"}}
    commands = {"web": "/usr/sbin/nginx -e stderr -c /shop/nginx.conf", "db": "sh /shop/db.sh /tmp/data"}
    for name, url in IN_COMPOSE.items():
        port = urlsplit(url).port
        command = commands.get(name, f"/usr/bin/python3 /shop/shop.py {name}")
        services[name] = {
            **common,
            "command": command,
            "environment": {"HOST": "0.0.0.0", "PORT": port},
            "expose": [port],
        }
    return json.dumps({"services": services})


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    with started(tmp_path_factory.mktemp("portable"), RELEASE) as engine:
        engine.run("rm -f .env; mkdir -p -m 755 meshd meshd/mesh shop")
        shop = engine.directory / "shop"
        shutil.copy(Path(__file__).with_name("shop.py"), shop)
        (variables,) = re.findall(r"```dotenv\n(.*?)```", read_page(GUIDE), re.DOTALL)
        for name, text in {**FILES, ".env": variables}.items():
            (shop / name).write_text(text)
        yield engine


def test_the_laptop_allows_only_the_recorded_calls(engine):
    # The processes themselves make all other calls.
    script = LAPTOP + call_in_up("api", ["redis"]) + call_in_up("worker", ["redis"])
    script += f"meshd up -- sh -c 'python3 shop.py call db={ON_LAPTOP['db']}'\n"
    script += "meshd publish api web.localhost/other >&2\n"
    # Each of the five policies needs the report of its own sidecar.
    count = r"meshd propose policies | grep -cE 'api, worker|\[web\]|sa/(tests|istio)'"
    script += f"until [ $({count}) = 5 ]; do sleep 1; done\n"
    script += commands_of(GUIDE, "propose") + "".join(call_in_up(caller, ON_LAPTOP) for caller in (*ALLOWED, "tests"))
    script += "visit; meshd analyze --failure-threshold Warning; kill %1; wait\n"
    script += "meshd analyze --complete --failure-threshold Warning"
    done = engine.attempt(script, timeout=300)
    log = done.stdout + done.stderr + (engine.directory / "up.log").read_text()
    assert done.returncode == 0, log
    assert re.findall(r"reached: ?(.*)\.", done.stdout) == ["redis", "redis", "db", *ALLOWED.values(), "db"], log
    assert example(GUIDE, "kind: AuthorizationPolicy") in (engine.directory / "shop/mesh/policies.yaml").read_text()


def expect_the_same_calls(engine):
    for project in PROJECTS:
        for caller, names in ALLOWED.items():
            engine.until(call_in_compose(project, caller), rf"^reached: {names}\.")
        engine.until(call_in_compose(project, "tests"), r"^reached:\.")
        fetch = f"curl --silent --fail http://{project}.localhost"
        (script,) = re.findall(r"/assets/index-[\w-]+\.js", engine.until(f"{fetch}/"))
        assert "/api/orders" in engine.run(fetch + script)
        engine.until(f"{fetch}/api/orders", "^orders: [1-9]")


def test_copies_decide_the_same_calls_in_both_projects(engine):
    engine.run(f"cd shop; node {VITE} build; chmod -R a+rX .")
    engine.run("umask 022; cat >meshd/mesh/strict.yaml", example("install/compose.md", "kind: PeerAuthentication"))
    engine.run("cp deploy/compose.yaml meshd; docker compose --project-directory meshd up --detach --wait")
    engine.run("cat >shop/compose.yaml", example(GUIDE, "x-mesh"))
    engine.run("cat >shop/compose.override.yaml", without_registry())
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
