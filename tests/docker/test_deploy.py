"""``meshd rollout deploy`` on a real engine, installed from the image as the manual says."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.builders.resources import resource
from tests.support.servers.docker import commands_of, reason_against, started
from tests.support.servers.node import RELEASE

REASON = reason_against(RELEASE)
pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.skipif(bool(REASON), reason=REASON)]

PAGE = "traffic/deploy.md"
SHOP = """
x-python: &python
  image: busybox:local
  init: true
  entrypoint: [/usr/bin/python3, /replaced.py]
  environment: {PAUSE: "0.7"}
  volumes: ["/usr:/usr:ro", "/lib:/lib:ro", "/lib64:/lib64:ro", "./replaced.py:/replaced.py:ro"]
services:
  web:
    <<: *python
    image: web:${TAG}
    restart: unless-stopped
    labels: {sidecar.istio.io/inject: "true", meshd.dev/host: shop.localhost, meshd.dev/rollout: "true"}
  caller:
    <<: *python
    command: [web, "8080", shop.example.com]
    depends_on: [web]
    labels: {sidecar.istio.io/inject: "true"}
  visitor:
    <<: *python
    command: [127.0.0.1, "80", shop.localhost]
    network_mode: host
"""
BLOG = """
services:
  web:
    image: web:${TAG}
    command: [sh, -c, "echo $$VERSION >/tmp/index.html; exec httpd -f -p 8000 -h /tmp"]
    init: true
    profiles: [site]
    restart: always
    env_file: prod.env
    deploy: {replicas: 2}
    healthcheck: {test: "true", interval: 5s}
    depends_on: {migrate: {condition: service_completed_successfully}}
    volumes: ["data:/data", /cache]
  migrate:
    image: web:${TAG}
    command: [sh, -c, "echo $$VERSION >>/data/migrations"]
    volumes: ["data:/data"]
volumes: {data: {}}
"""
BLOG_LABELS = 'services: {web: {labels: {sidecar.istio.io/inject: "true", meshd.dev/host: blog.localhost}}}'
BLOG_FLAGS = "-p blog -f base.yaml -f mesh.yaml --env-file prod.env"
DEPLOY_BLOG = f"meshd rollout deploy web {BLOG_FLAGS} --share-volumes --renew-anon-volumes"
IMAGES = {"1": "VERSION=v1", "2": "VERSION=v2", "3": "VERSION=broken", "4": "PYTHONHOME=/none"}
IMAGES |= {"5": "VERSION=v5", "6": "VERSION=v6"}
LOGS = "{ docker logs shop-caller-1; docker logs shop-visitor-1; }"


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    with started(tmp_path_factory.mktemp("deploy"), RELEASE) as engine:
        prepare(engine)
        yield engine


def prepare(engine):
    engine.run("rm -f .env; mkdir -p -m 755 meshd meshd/mesh shop blog local; cp deploy/compose.yaml meshd")
    files = {"shop/compose.yaml": SHOP, "blog/base.yaml": BLOG, "blog/mesh.yaml": BLOG_LABELS}
    for project in ("shop", "blog"):
        # A busy machine delays one container more than another.
        spec = "{steps: [50], stepDuration: 2s, maxLatencyFactor: 1000}"
        files[f"meshd/mesh/{project}.yaml"] = resource("Rollout", "web", spec, namespace=project)
    for name, text in files.items():
        engine.run(f"umask 022; cat >{name}", text)
    shutil.copy(Path(__file__).with_name("replaced.py"), engine.directory / "shop")
    engine.run(
        "docker compose --project-directory meshd up --detach --wait; docker create --name base busybox:local sh"
    )
    for tag, variable in IMAGES.items():
        engine.run(f"docker commit --change 'ENV {variable}' base web:{tag}")
    install = commands_of(PAGE, "meshd-export").replace("sudo ", "").replace("/usr/local", "local")
    # The PATH of the tests may have another meshd.
    engine.run(install.replace("command -v meshd", "command -v local/bin/meshd"))


def run_in(engine, project, commands, code=0):
    done = engine.attempt(f"exec 2>&1; PATH=$PWD/local/bin:$PATH; cd {project}\n{commands}", timeout=400)
    assert done.returncode == code, done.stdout
    return done.stdout


def images_of(engine, project):
    """Those of the service's containers. Nothing else may be left."""
    listing = f"docker ps --all --filter name={project}-web --filter name=deploy --format '{{{{.Image}}}}'"
    images = engine.run(listing).split()
    applications = [each for each in images if each.startswith("web:")]
    assert images == applications, engine.run("docker ps --all")
    return applications


def failures(engine):
    return [each for each in engine.run(LOGS).splitlines() if ": 200 v" not in each]


def test_five_releases_change_only_the_tag(engine):
    deploy = commands_of(PAGE, "rollout deploy web\n")

    def release(tag, code):
        return run_in(engine, "shop", f"echo TAG={tag} >.env; {deploy}", code)

    assert "no other version" in release(1, 0)
    engine.until("curl --silent http://shop.localhost/", "v1")
    run_in(engine, "shop", "docker compose up --detach")
    assert "2 was promoted" in release(2, 0)
    assert (images_of(engine, "shop"), failures(engine)) == (["web:2"], [])

    output = release(3, 1)
    assert '" 500 -' in output
    assert "still names the new version (web:3)" in output
    failed = failures(engine)
    assert all(": 500 broken" in each for each in failed)
    assert "Fatal Python error" in release(4, 1)
    assert images_of(engine, "shop") == ["web:2"]

    assert "5 was promoted" in release(5, 0)
    assert "6 was promoted" in release(6, 0)
    assert "nothing has changed" in release(6, 0)
    assert "a return is not evaluated" in release(5, 0)
    assert "5 is stable again" in run_in(engine, "shop", "meshd rollout status web --wait --version 5")
    assert "Recreate" not in run_in(engine, "shop", "docker compose up --detach")
    assert (images_of(engine, "shop"), failures(engine)) == (["web:5"], failed)
    run_in(engine, "shop", "docker compose down")


def test_a_quiet_project_with_replicas_volumes_and_a_migration(engine):
    run_in(engine, "blog", f"echo TAG=1 >prod.env; {DEPLOY_BLOG}; echo TAG=2 >prod.env")
    assert "--share-volumes" in run_in(engine, "blog", f"meshd rollout deploy web {BLOG_FLAGS}", 65)
    volumes = set(engine.run("docker volume ls --quiet").split())
    assert "The old version stays" in run_in(engine, "blog", f"{DEPLOY_BLOG} --timeout 40s --probe /missing", 1)
    assert images_of(engine, "blog") == ["web:1", "web:1"]

    run_in(engine, "blog", f"{DEPLOY_BLOG} >log 2>&1 & until grep -q '2 gets' log; do sleep 1; done; kill -9 $!")
    engine.control("reboot")
    # A request that fails at the new version would hold the release, because probes do not outweigh it.
    engine.until("docker exec meshd-mesh-1 meshd check", "all run their configuration")
    engine.until("curl --silent http://blog.localhost/", "^v")
    probing = f"{DEPLOY_BLOG} --probe / --probe :8000/index.html"
    output = run_in(engine, "blog", f"{probing} & {probing}; wait $!")
    for text in ("waiting for another deployment", "2 was promoted", "nothing has changed"):
        assert text in output
    assert "warning" not in output
    assert images_of(engine, "blog") == ["web:2", "web:2"]
    assert volumes <= set(engine.run("docker volume ls --quiet").split())
    migrations = run_in(engine, "blog", f"docker compose {BLOG_FLAGS} exec web uniq /data/migrations")
    assert migrations.split() == ["v1", "v2"]


API = """
services:
  web:
    image: busybox:local
    init: true
    restart: unless-stopped
    expose: [80]
    command: [sh, -c, "cd /tmp; echo ${VERSION} >items; httpd; sleep ${LIFE}; exit 1"]
    labels: {sidecar.istio.io/inject: "true", meshd.dev/host: api.localhost, meshd.dev/rollout: "${STEP}"}
"""


@pytest.mark.timeout(900)
def test_probes_of_an_api_cause_no_advice_and_a_single_crash_counts(engine):
    def deploy(version, life, step):
        return f"VERSION={version} LIFE={life} STEP={step} meshd rollout deploy web"

    engine.run("mkdir -p api; cat >api/compose.yaml", API)
    run_in(engine, "api", deploy("v1", 9000, "5s"))
    visit = "curl --silent http://api.localhost/items"
    engine.until(visit, "v1")
    output = run_in(engine, "api", f"while sleep 20; do {visit}; done >/dev/null & {deploy('v2', 9000, '5s')}")
    assert ("sends some to its site" in output, "sticky" in output) == (True, False), output
    assert "404" not in engine.attempt("docker exec meshd-mesh-1 meshd check").stdout
    assert "crashed after serving requests" in run_in(engine, "api", f"{deploy('v3', 40, '2m')} --probe /items", 1)
    assert engine.run(visit).strip() == "v2"
