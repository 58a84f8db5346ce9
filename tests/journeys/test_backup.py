"""`meshd backup` and `meshd restore` with a real etcd and a real API server."""

from __future__ import annotations

import base64
from pathlib import Path

import pytest

from meshd.app.control.backup.archive import unpack
from meshd.control.kubernetes.definitions.resources import DEFINED_KINDS, definition
from tests.support.builders.resources import manifest
from tests.support.servers.etcd import Etcd, needs_etcd
from tests.support.servers.kubernetes import kubernetes, needs_kubernetes
from tests.support.system.programs import finished_forked, run_until, running_forked, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), pytest.mark.undisturbed(reason="it is a restore itself")]

QUIET = ("--listen", "127.0.0.1:0", "--console", "off")
THIEF = "spiffe://cluster.local/ns/default/sa/thief"
WITHOUT_CERTIFICATE = 1
"""The exit code of a ban that affects no running proxy."""
SECRET = "{apiVersion: v1, kind: Secret, metadata: {name: key}, stringData: {cacert: not-hidden}}\n"
POLICY = manifest(
    "AuthorizationPolicy", "closed", {"rules": [{"to": [{"operation": {"methods": ["GET"]}}]}]}, namespace="shop"
)
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
POLICIES = "/apis/security.istio.io/v1/namespaces/shop/authorizationpolicies"


def run(home, *arguments, code=0):
    found, text = finished_forked(home, *arguments)
    assert found == code, text
    assert "Traceback" not in text
    return text


def create_state(home: Path, name: str) -> None:
    """The state directory of a new mesh with a ban."""
    (home / "empty").mkdir(exist_ok=True)
    run_until(home, ("control", "--store", "empty", "--state", name, *QUIET), "INFO serving")
    run(home, "cert", "ban", THIEF, "--state", name, code=WITHOUT_CERTIFICATE)


def contents(path: Path):
    """What must survive a restore."""
    backup = unpack(path.read_bytes())
    return backup.store, {
        name: data for name, data in backup.state.items() if name.startswith(("ca/", "bans/", "jwt/"))
    }


@needs_etcd
def test_etcd(tmp_path):
    (tmp_path / "key").write_bytes(base64.b64encode(bytes(32)))
    (tmp_path / "secret.yaml").write_text(SECRET)
    with Etcd(tmp_path / "etcd") as server:
        flags = ("--store", f"etcd://127.0.0.1:{server.port}", "--state-key", "key")
        with running_forked(tmp_path, "control", *flags, *QUIET) as control:
            control.wait_for("INFO serving")
            run(tmp_path, "apply", "-f", "secret.yaml")
            run(tmp_path, "backup", "first")
            assert b"not-hidden" in b"".join(contents(tmp_path / "first")[0].values())
            run(tmp_path, "cert", "ban", THIEF, code=WITHOUT_CERTIFICATE)
            assert "stop all of them" in run(tmp_path, "restore", "first", "--replace", "state", code=78)
            # The configuration comes back while the control plane runs, and the later ban stays.
            run(tmp_path, "delete", "secret", "key")
            assert "stays" in run(tmp_path, "restore", "first")
            run(tmp_path, "backup", "second")
            assert control.stop() == 0
        store, state = contents(tmp_path / "second")
        assert store == contents(tmp_path / "first")[0]
        assert any(name.startswith("bans/") for name in state)

        server.ask("kv/deleterange", {"key": "AA==", "range_end": "AA=="})
        assert "no state in etcd" in run(tmp_path, "backup", "third", code=78)
        run(tmp_path, "restore", "first")
        with running_forked(tmp_path, "control", *flags, *QUIET) as control:
            control.wait_for(f"restored to an older state.*{THIEF}")
            control.wait_for("INFO serving")
            run(tmp_path, "get", "secret", "key")
    assert "may lack recent changes" in run(tmp_path, "backup", "third", code=1)
    assert "was not overwritten" in run(tmp_path, "backup", "second", code=78)


@needs_kubernetes
def test_kubernetes(tmp_path, tmp_path_factory):
    for name in ("own", "other"):
        create_state(tmp_path, name)
    with kubernetes(tmp_path_factory.mktemp("cluster")) as cluster:
        store = ("--store", f"kubernetes://{cluster.kubeconfig()}")
        secret = ("--state-secret", "meshd-system/meshd-state")
        cluster.define_kinds("security.istio.io")
        for name in ("meshd-system", "shop"):
            cluster.create("/api/v1/namespaces", name)
        cluster.ask("POST", POLICIES, POLICY)
        run(tmp_path, "state", "load", "own", *store, *secret)
        assert "already has a state" in run(tmp_path, "state", "load", "other", *store, *secret, code=78)
        run(tmp_path, "backup", "first", *store)
        assert contents(tmp_path / "first")[1]["ca/key.pem"] == (tmp_path / "own/ca/key.pem").read_bytes()

        # Another mesh has taken the place, and the policy was opened.
        cluster.ask("DELETE", "/api/v1/namespaces/meshd-system/secrets?labelSelector=meshd.dev/state")
        run(tmp_path, "state", "load", "other", *store, *secret)
        cluster.ask("PATCH", f"{POLICIES}/closed", {"spec": {"rules": [{}]}})
        assert "--replace state --replace configuration" in run(tmp_path, "restore", "first", *store, code=78)
        run(tmp_path, "restore", "first", *store, "--replace", "state", "--replace", "configuration")
        run(tmp_path, "backup", "second", *store)
        assert contents(tmp_path / "second") == contents(tmp_path / "first")
        (before,) = tmp_path.glob("meshd-before-restore-*")
        assert contents(before)[1]["ca/key.pem"] == (tmp_path / "other/ca/key.pem").read_bytes()

        # As in a new cluster, the kind and the namespaces are missing. No controller finishes their deletion here.
        cluster.ask("DELETE", f"{DEFINITIONS}/authorizationpolicies.security.istio.io")
        until(lambda: "authorizationpolicies" not in str(cluster.ask("GET", "/apis/security.istio.io/v1")))
        cluster.ask("DELETE", "/api/v1/namespaces/meshd-system/secrets?labelSelector=meshd.dev/state")
        for name in ("meshd-system", "shop"):
            deleted = cluster.ask("DELETE", f"/api/v1/namespaces/{name}")
            cluster.ask("PUT", f"/api/v1/namespaces/{name}/finalize", deleted | {"spec": {}})
        assert "install the chart" in run(tmp_path, "restore", "first", *store, code=1)
        cluster.apply(definition(next(kind for kind in DEFINED_KINDS if kind.name == "AuthorizationPolicy")))
        until(lambda: "authorizationpolicies" in str(cluster.ask("GET", "/apis/security.istio.io/v1")))
        run(tmp_path, "restore", "first", *store)
        assert cluster.ask("GET", f"{POLICIES}/closed")["spec"] == POLICY["spec"]
        with running_forked(tmp_path, "control", *store, *secret, *QUIET) as control:
            control.wait_for("INFO serving")
            assert THIEF in run(tmp_path, "cert", "banned")
            run(tmp_path, "backup", "third")
        assert contents(tmp_path / "third")[1]["ca/key.pem"] == (tmp_path / "own/ca/key.pem").read_bytes()
