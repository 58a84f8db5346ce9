"""Chromium browses real sites through a good release, a bad one and a return."""

from __future__ import annotations

import json
import shlex
import sys
from collections import Counter
from itertools import groupby
from pathlib import Path

import pytest

from meshd import __version__
from tests.interop.sites.builds import PYTHON, SERVERS, VERSIONS, build_site
from tests.kubernetes.shop import SHOP, SYSTEM, gateway_url
from tests.kubernetes.workloads import CONTROL, template, workload
from tests.support.builders.resources import resource
from tests.support.servers import docker, node

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(2400)]

ROOT = Path(__file__).parents[3]
NO_DOCKER = docker.reason_against(node.RELEASE)
PROJECT = """
services:
  web:
    image: site:${{TAG}}
    init: true
    command: {command}
    expose: [8000]
    volumes: ["/usr:/usr:ro", "/lib:/lib:ro", "/lib64:/lib64:ro", ".:/site:ro"]
    labels: {{sidecar.istio.io/inject: "true", meshd.dev/host: {kind}.localhost, meshd.dev/rollout: 10s}}
"""


def browse(machine, url, command, verdict, *orders):
    """Check the visits during a release. ``orders``: the sequences of versions that a visitor may see."""
    program = shlex.join([sys.executable, "-m", "tests.interop.sites.browse", url, command])
    done = machine.attempt(f"PYTHONPATH={ROOT} {program}", timeout=700)
    assert done.returncode == 0, done.stderr
    visitors = json.loads(done.stdout)
    seen = Counter((name.split()[0], each["page"], each.get("part")) for name in visitors for each in visitors[name])
    print(done.stderr[-1500:], seen)  # noqa: T201 - for `pytest -s`
    assert verdict in done.stderr
    for name, visits in visitors.items():
        versions = [version for version, _ in groupby(visit["page"] for visit in visits)]
        assert " ".join(versions) in orders, name
        assert sum(visit["is_new_session"] for visit in visits) <= len(versions), name
        assert [each for each in visits if each["page"] not in ("bad", each.get("part", each["page"]))] == [], name


def release_all(machine, url, command):
    """``command`` releases the version in ``$TAG``, and prints the verdict."""
    browse(machine, url, f"export TAG=v2; {command}", "v2 was promoted", "v1 v2")
    browse(machine, url, f"export TAG=bad; {command}", "bad was rolled back", "v2", "v2 bad v2")
    browse(machine, url, f"export TAG=v1; {command}", "v1 is stable", "v2 v1")


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    with docker.started(tmp_path_factory.mktemp("sites"), node.RELEASE) as engine:
        engine.run("rm -f .env; mkdir -p -m 755 meshd meshd/mesh; cp deploy/compose.yaml meshd")
        engine.run("docker compose --project-directory meshd up --detach --wait")
        engine.run("docker create --name base busybox:local sh")
        for version in VERSIONS:
            engine.run(f"docker commit --change 'ENV VERSION={version}' base site:{version}")
        yield engine


@pytest.mark.skipif(bool(NO_DOCKER), reason=NO_DOCKER)
@pytest.mark.parametrize("kind", SERVERS)
def test_a_site_with_only_labels_in_compose(engine, kind):
    build_site(kind, engine.directory / kind)
    command = f"{PYTHON} {SERVERS[kind].format(port=8000, directory='/site/${TAG}')}"
    (engine.directory / kind / "compose.yaml").write_text(PROJECT.format(command=command, kind=kind))
    url, deploy = f"http://{kind}.localhost/", f"cd {kind}; {sys.executable} -m meshd rollout deploy web"
    try:
        engine.run(f"export TAG=v1; {deploy}")
        engine.until(f"curl --silent {url}", "<title>v1")
        release_all(engine, url, deploy)
    finally:
        engine.run(f"cd {kind}; TAG=v1 docker compose down")


def deployment(directory, version):
    """The pods listen at the port of the Service in ``SHOP``."""
    web = {
        "name": "web",
        "image": node.IMAGE,
        "command": ["python", *SERVERS["vite"].format(port=8080, directory=f"/site/{version}").split()],
        "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 2, "timeoutSeconds": 10},
        "volumeMounts": [{"name": "site", "mountPath": "/site"}],
    }
    volumes = [{"name": "site", "hostPath": {"path": str(directory)}}]
    return workload(
        "Deployment",
        "reviews",
        template({"app": "reviews", "version": version}, web, volumes=volumes),
        selector={"matchLabels": {"app": "reviews"}},
    )


@pytest.mark.skipif(bool(node.REASON), reason=node.REASON)
@pytest.mark.parametrize("envoy", ["false", "true"])
def test_a_site_on_a_node(tmp_path, envoy):
    build_site("vite", tmp_path / "site")
    for version in VERSIONS:
        (tmp_path / f"{version}.json").write_text(deployment(tmp_path / "site", version))
    values = f"image={node.IMAGE},envoyImage=docker.io/library/envoy:local,gateway.envoy={envoy}"
    values += ",control.replicas=1,gateway.replicas=1"
    with node.started(tmp_path) as cluster:
        cluster.run(node.blocks("install", "2. Install the mesh")[0])
        cluster.run(f"helm install meshd meshd-chart-{__version__}.tgz --namespace meshd-system --set {values}")
        cluster.run("kubectl create namespace shop; kubectl label namespace shop istio-injection=enabled")
        cluster.until(f"{SYSTEM} rollout status deployment")
        cluster.apply(f"{SHOP}---\n{resource('Rollout', 'reviews', '{stepDuration: 10s}', namespace='shop')}")
        cluster.run("kubectl -n shop apply -f v1.json")
        url = gateway_url(cluster)
        cluster.until(f"curl --silent {url}", "<title>v1")
        status = f"{CONTROL} meshd rollout status reviews --namespace shop"
        update = "kubectl -n shop rollout status deployment/reviews"
        wait = f"if [ $TAG = bad ]; then {status} --wait --version bad; else {update}; {status}; fi"
        release_all(cluster, url, f"kubectl -n shop apply -f $TAG.json; {wait}")
