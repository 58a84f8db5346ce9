"""A record of Envoy counts only for the input that it was made with."""

import pytest

from tests.interop.agreement.scenario import Ask, Scenario, host
from tests.support.fakes.backends import answer, early
from tests.support.servers.records import RECORD_VARIABLE, Records


def inputs(behaviour=answer, status=200, body=b"", timeout="1s"):
    return {"case": (Scenario("case", {"a": host(behaviour(status))}, (Ask(body=body),)), {"timeout": timeout})}


@pytest.mark.parametrize("change", [{"behaviour": early}, {"status": 503}, {"body": b"a"}, {"timeout": "2s"}])
def test_another_input_has_no_record(tmp_path, monkeypatch, change):
    path = tmp_path / "records.yaml"
    records = Records(path, inputs())
    records.results["case"] = {"status": 200}
    monkeypatch.delenv(RECORD_VARIABLE, raising=False)
    records.save()
    assert not path.exists()
    monkeypatch.delenv("PYTEST_XDIST_WORKER", raising=False)
    monkeypatch.setenv(RECORD_VARIABLE, "1")
    records.save()
    assert Records(path, inputs()).results == {"case": {"status": 200}}
    changed = Records(path, inputs(**change))
    assert (changed.results, changed.missing) == ({}, ["case"])
