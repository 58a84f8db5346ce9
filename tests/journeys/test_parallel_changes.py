"""Several operators change one mesh at the same time, on each kind of store. All succeed, and no change is lost."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import cycle

import pytest

from tests.support.results.changes import SERVICE
from tests.support.servers.etcd import Etcd, needs_etcd
from tests.support.servers.kubernetes import needs_kubernetes
from tests.support.system.programs import finished_forked, running_control, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), pytest.mark.undisturbed(reason="it has no proxies")]


def change_in_parallel(homes):
    def run(home, command):
        code, output = finished_forked(home, *command.split())
        assert code == 0, output
        return output

    def run_all(*commands):
        with ThreadPoolExecutor(len(commands)) as pool:
            return list(pool.map(lambda home, command: finished_forked(home, *command.split()), cycle(homes), commands))

    def succeed(*commands):
        for code, output in run_all(*commands):
            assert code == 0, output
        for home in homes:
            run(home, "wait")

    def sites():
        return sorted(row["url"] for row in json.loads(run(homes[0], "publish -o json")))

    first = homes[0]
    (first / "shop.yaml").write_text(SERVICE)
    (first / "other.yaml").write_text(SERVICE.replace("shop", "other"))
    succeed(f"apply -f {first}/shop.yaml")
    # The paths of a host share their resources.
    publish = "publish shop --no-wait http://shop.test/"
    succeed(f"{publish}a", f"{publish}b", f"{publish}c", "external add api.test --for shop --no-wait")
    succeed("unpublish shop.test/a", f"{publish}d --force", f"apply -f {first}/other.yaml", "delete vs -l a=b")
    expected = [f"http://shop.test/{path}" for path in "bcd"]
    assert sites() == expected
    assert "api.test" in run(first, "external list")
    assert "other" in run(first, "get se")

    succeed(f"{publish}bad")
    results = run_all("rollback", "rollback")
    assert sorted(code for code, _ in results) == [0, 1], results
    for home in homes:
        run(home, "wait")
        assert finished_forked(home, "rollback")[0] == 1
    assert sites() == expected


def with_control_planes(tmp_path, count, *flags):
    homes = [tmp_path / f"control-{number}" for number in range(count)]
    with ExitStack() as stack:
        for home in homes:
            home.mkdir()
            stack.enter_context(running_control(home, *flags))
            until(lambda home=home: finished_forked(home, "history")[0] == 0)
        change_in_parallel(homes)


@pytest.mark.long
@pytest.mark.parametrize("is_separate", [False, True])
def test_a_directory(tmp_path, is_separate):
    with_control_planes(tmp_path, 1, *(("--applied", str(tmp_path / "applied")) if is_separate else ()))


@needs_etcd
def test_two_control_planes_with_one_etcd(tmp_path):
    with Etcd(tmp_path / "etcd") as server:
        with_control_planes(tmp_path, 2, "--store", f"etcd://127.0.0.1:{server.port}/shop")


@needs_kubernetes
@pytest.mark.long
def test_two_control_planes_with_one_cluster(cluster, tmp_path):
    cluster.define_kinds("istio.io", "meshd.dev")
    cluster.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "istio-system"}})
    with_control_planes(tmp_path, 2, "--store", f"kubernetes://{cluster.kubeconfig()}")
