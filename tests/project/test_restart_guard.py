"""A restart of a child process fails a test."""

from types import SimpleNamespace

import pytest

from meshd.net.owners import record_restart
from tests.support import bugs
from tests.support.system.paths import ROOT


def end_test(config, *fixtures):
    list(bugs.pytest_runtest_teardown(SimpleNamespace(config=config, fixturenames=fixtures)))


def test_only_its_own_fixture_allows_a_restart(pytestconfig):
    record_restart("worker 1", "SIGKILL")
    end_test(pytestconfig, "expected_restarts")
    record_restart("worker 2", "SIGKILL")
    with pytest.raises(pytest.fail.Exception, match="worker 2: SIGKILL"):
        end_test(pytestconfig, "expected_bugs")


@pytest.mark.parametrize("module", ["app/workers/supervisor", "envoy/runtime/process", "policy/adapters/supervisor"])
def test_the_log_message_of_each_supervisor_fails_one_test(pytestconfig, module):
    with bugs.watch_logs(ROOT / "meshd", f"{module}.py"):
        with pytest.raises(pytest.fail.Exception, match="restarted a process"):
            end_test(pytestconfig)
        end_test(pytestconfig)
