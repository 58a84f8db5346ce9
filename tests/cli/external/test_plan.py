"""The resources that ``meshd external`` writes and deletes."""

from __future__ import annotations

import json

import pytest

from meshd.analysis.analyzers.registry import analyze
from meshd.cli.external.client import print_resources
from meshd.cli.external.plan import ApiOptions, ExternalApi, HeaderKey, Plan, api_rows, find_accounts
from meshd.config.documents.publish import resources_text
from meshd.errors import MeshdError
from meshd.protocol.messages.operator import ObjectRow
from meshd.protocol.messages.proxy import InstanceStatus, NodesResponse, NodeStatus
from tests.support.builders.documents import documents
from tests.support.builders.tls import CA

HOST = "api.pay.test"
KEY = HeaderKey("authorization", "Bearer ", "sk_first")
FIRST = ApiOptions(accounts=("default/worker", "shop/billing"), keys=(KEY,))


def rows_of(resources) -> list[ObjectRow]:
    return [
        ObjectRow(
            each["kind"],
            each["apiVersion"],
            each["metadata"]["namespace"],
            each["metadata"]["name"],
            origin="",
            value="" if each["kind"] == "Secret" else json.dumps(each),
        )
        for each in resources
    ]


def add(options: ApiOptions, stored=(), namespace: str = "default") -> Plan:
    return ExternalApi(HOST, namespace, rows_of(stored)).add(options, force=False)


def kinds(plan: Plan) -> list[str]:
    return [each["kind"] for each in plan.writes]


@pytest.mark.parametrize("ca_certificates", ["", CA.root_pem], ids=["system", "own"])
def test_the_resources_have_no_finding(ca_certificates):
    plan = add(ApiOptions(8443, FIRST.accounts, (KEY,), ca_certificates=ca_certificates))
    assert not list(analyze(documents(resources_text(plan.writes))))


def test_a_new_key_writes_only_its_secret_even_with_all_flags_again():
    options = ApiOptions(8443, FIRST.accounts, (KEY,), ca_certificates=CA.root_pem)
    stored = add(options).writes
    assert kinds(add(ApiOptions(keys=(KEY,)), stored)) == kinds(add(options, stored)) == ["Secret"]


def test_a_change_keeps_edits_and_other_settings():
    stored = add(FIRST).writes
    stored[1]["spec"]["trafficPolicy"]["portLevelSettings"][0]["connectionPool"] = {"tcp": {"maxConnections": 7}}
    plan = add(ApiOptions(accounts=("default/worker",), ca_certificates=CA.root_pem, allow_intercepts=True), stored)
    assert kinds(plan) == ["DestinationRule", "EgressPolicy", "ConfigMap"]
    assert "maxConnections: 7" in resources_text(plan.writes)
    assert plan.notes[0].startswith("shop/billing may no longer call")
    listed = {"host": HOST, "namespace": "default", "for": "worker", "intercepts": "allowed"}
    assert api_rows(rows_of(plan.writes)) == [listed | {"headers": "authorization (no Secret)"}]


def test_a_removed_header_and_a_removed_host_leave_no_key():
    stored = add(FIRST).writes
    plan = add(ApiOptions(keys=(HeaderKey("x_api_key", "", "k"),), removed_headers=("authorization",)), stored)
    assert [each.name for each in plan.deletions] == [f"external-{HOST}-authorization"]
    assert plan.writes[0]["spec"]["keys"] == [{"header": "x_api_key", "secret": f"external-{HOST}-x-api-key"}]
    assert len(ExternalApi(HOST, "default", rows_of(stored)).remove().deletions) == len(stored)


def test_errors():
    with pytest.raises(MeshdError, match="--for worker"):
        add(ApiOptions(keys=(KEY,)))
    with pytest.raises(MeshdError, match="add -n default"):
        add(FIRST, add(FIRST).writes, "shop")
    with pytest.raises(MeshdError, match="has no header x-key"):
        add(ApiOptions(removed_headers=("x-key",)), add(FIRST).writes)
    with pytest.raises(MeshdError, match="has not added"):
        ExternalApi(HOST, "default", []).remove()


@pytest.mark.parametrize("with_keys", [False, True])
def test_the_key_is_printed_only_on_request(capsys, with_keys):
    print_resources(add(FIRST), with_keys=with_keys)
    output = capsys.readouterr()
    assert (KEY.value in output.out, "kind: Secret" in output.out, "--print-keys" not in output.err) == (with_keys,) * 3


def proxy(name, account, service=""):
    return NodeStatus(name, "shop", account, "sidecar", service, "", "SYNCED", "", "", "", 0.0, 0.0, True, "")


def test_a_pod_has_the_names_of_its_services_and_of_its_workload():
    pods = {"a": ("web", ("web", "metrics", "web-v1")), "b": ("default", ("worker",)), "c": ("default", ("cron",))}
    nodes = tuple(proxy(name, account) for name, (account, _) in pods.items())
    instances = (InstanceStatus(pod, "shop", account, "serving", names=names) for pod, (account, names) in pods.items())
    proxies = NodesResponse(nodes, instances=tuple(instances))
    for name in ("web", "metrics", "web-v1"):
        assert find_accounts([name], "shop", proxies) == (("shop/web",), ())
    with pytest.raises(MeshdError, match=r"shares the service account shop/default with cron\.shop"):
        find_accounts(["worker"], "shop", proxies)


def test_a_service_stands_for_the_accounts_of_its_sidecars():
    accounts = {"worker": "jobs", "web": "default", "admin": "default"}
    nodes = NodesResponse(tuple(proxy(name, account, service=name) for name, account in accounts.items()))
    assert find_accounts(["worker.shop", "a/b"], "default", nodes) == (("a/b", "shop/jobs"), ())
    assert find_accounts(["web", "admin"], "shop", nodes) == (("shop/default",), ())
    found, notes = find_accounts(["wroker"], "shop", nodes)
    assert (found, "worker" in notes[0]) == (("shop/wroker",), True)
    with pytest.raises(MeshdError, match=r"shares the service account shop/default with admin\.shop"):
        find_accounts(["web"], "shop", nodes)


def test_a_forgotten_namespace_does_not_lock_the_service_out():
    nodes = NodesResponse((proxy("worker", "worker", service="worker"),))
    with pytest.raises(MeshdError, match="add -n shop"):
        find_accounts(["worker"], "default", nodes)
    assert find_accounts(["worker"], "staging", nodes)[0] == ("staging/worker",)
    with pytest.raises(MeshdError, match="add -n shop"):
        ExternalApi(HOST, "default", rows_of(add(FIRST, namespace="shop").writes)).remove()
