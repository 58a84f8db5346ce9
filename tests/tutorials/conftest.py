"""All tests use one node. With MESHD_KEEP_NODE=DIRECTORY, it keeps running there for the next run."""

from __future__ import annotations

import os
import shutil
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.builders.corpus import corpus_path
from tests.support.servers.node import REASON, reason_against_programs
from tests.tutorials import outside
from tests.tutorials.cluster import Cluster

HERE = Path(__file__).parent


@pytest.fixture(scope="package")
def node(tmp_path_factory):
    if reason := REASON or reason_against_programs({name: name for name in ("openssl", "prometheus", "tinyproxy")}):
        pytest.skip(reason)
    kept = os.environ.get("MESHD_KEEP_NODE")
    cluster = Cluster(Path(kept).absolute() if kept else tmp_path_factory.mktemp("tutorials"))
    cluster.directory.mkdir(exist_ok=True)
    with ExitStack() as stack:
        if not kept:
            stack.callback(shutil.rmtree, cluster.directory / "node1/varlib", ignore_errors=True)
            stack.callback(cluster.control, "down")
        if cluster.attempt("true").returncode:
            cluster.control("up")
            cluster.run(f"rm -f loaded; bash {HERE}/prepare.sh {outside.ADDRESS}")
        (cluster.directory / "jwks.json").write_text(cluster.signer.jwks)
        stack.enter_context(cluster.background(f"PYTHONPATH={HERE.parents[1]} {sys.executable} -m {outside.__name__}"))
        cluster.status("www.example.org", 200)
        yield cluster


@pytest.fixture
def loaded(node):
    node.load_release(corpus_path("istio/samples"))
    for path in node.directory.glob("*.jsonl"):
        path.unlink()
    yield node
    node.clean()


@pytest.fixture
def cluster(loaded):
    marker = loaded.directory / "installed"
    if not marker.exists():
        loaded.uninstall()
        loaded.install()
        marker.touch()
    return loaded


@pytest.fixture(params=[False, True], ids=["istio", "gateway-api"])
def gateway_api(request):
    """Whether the test follows the page's tab for the Gateway API."""
    return request.param
