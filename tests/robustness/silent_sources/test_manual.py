"""Each copy in the manual's table has tests, and each tested copy is in the table."""

from __future__ import annotations

from pathlib import Path

from tests.robustness.silent_sources.copies import COPIES
from tests.support.features import needs_all_features

ROOT = Path(__file__).parents[3]
OTHER_TESTS = {
    "resources in files": (
        "robustness/silent_sources/test_files.py::test_a_read_that_hangs_is_reported_until_it_ends",
        "control/sources/test_files.py::test_the_life_of_a_file",
        "control/sources/test_last_valid.py::test_garbage_is_worth_nothing",
    ),
    "shared state in etcd": (
        "robustness/silent_sources/test_servers.py::test_an_etcd_watch_whose_connection_alone_is_lost",
        "control/replicas/test_transactions.py::test_without_an_etcd_nothing_is_decided",
        "control/replicas/test_transactions.py::test_who_removes_a_directory_lets_nobody_in",
    ),
    "objects of another cluster": (
        "robustness/silent_sources/test_saved_copies.py::test_the_objects_of_another_cluster",
    ),
    "certificate of a proxy": (
        "robustness/silent_sources/test_saved_copies.py::test_each_file_of_a_proxy",
        "robustness/silent_sources/test_servers.py::test_a_certificate_is_renewed_while_a_control_plane_hangs",
    ),
    "identities from the node agent": (
        "agent/test_node.py::test_keys_that_are_kept_outlive_a_restart_without_a_control_plane",
        "agent/test_workload_api.py::test_an_agent_that_goes_away_takes_nothing_with_it",
    ),
    "certificate from ACME": (
        "certs/acme/test_renewer.py::test_an_authority_that_hangs",
        "certs/acme/test_renewer.py::test_an_authority_that_is_down_for_a_day",
        "certs/acme/test_renewer.py::test_a_lost_response_at_every_step",
    ),
    "certificate in files": (
        "app/proxy/certs/test_files.py::test_the_last_valid_pair_continues_until_both_files_are_replaced",
    ),
    "results of a Mixer adapter": (
        "features/mixer/filters/test_grpc.py::test_answers_are_kept_as_long_as_they_say",
        "features/mixer/filters/test_grpc.py::test_without_an_answer_nobody_passes",
    ),
    "Wasm module": ("envoy/runtime/test_modules.py::test_load",),
    "addresses of a service in DNS": (
        "robustness/silent_sources/test_dns.py::test_failures_cause_a_lookup",
        "proxy/upstream/test_discovery.py::test_only_an_answer_takes_hosts_away",
    ),
    "addresses of other DNS names": (
        "net/dns/test_resolver.py::test_a_hung_dns_server_delays_clients_only_once_and_its_late_answer_is_used",
    ),
    "name servers of the DNS proxy": (
        "proxy/dns/test_server.py::test_the_next_server_is_asked",
        "proxy/dns/test_server.py::test_a_changed_resolv_conf_is_used",
    ),
}
"""The copies that ``test_servers.py`` cannot run with every fault."""


@needs_all_features
def test_each_row_has_tests():
    page = (ROOT / "docs/reference/state.md").read_text(encoding="utf-8")
    lines = page.partition("### All copies")[2].partition("\n#")[0].splitlines()
    rows = [line.split("|")[1].strip() for line in lines if line.startswith("| ")][1:]
    assert sorted(rows) == sorted({*OTHER_TESTS, *(copy.row for copy in COPIES)})
    for tests in OTHER_TESTS.values():
        for file, _, name in (test.partition("::") for test in tests):
            assert f"def {name}(" in (ROOT / "tests" / file).read_text(encoding="utf-8"), name
