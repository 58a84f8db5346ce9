"""What the log says about the configuration."""

from __future__ import annotations

import logging

import pytest

from meshd.app.findings import MAX_LINES_PER_CHANGE, FindingLog, without_applied_trust_domain
from meshd.config.model.findings import Finding
from tests.support.builders.documents import load_paths

BROKEN = "apiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: {name: a%d}\nspec: {host: [a]}\n---\n"


@pytest.fixture
def found(tmp_path, caplog):
    caplog.set_level(logging.INFO, "meshd.app.findings")

    def find(text: str) -> tuple[Finding, ...]:
        (tmp_path / "a.yaml").write_text(text)
        return tuple(load_paths([str(tmp_path)])[1])

    return find


def test_each_once_for_as_long_as_it_holds(found, caplog):
    log = FindingLog()
    one = found(BROKEN % 1)
    log.update(one)
    message = len(caplog.records)
    assert message == len(one) > 0
    assert "a.yaml:4:8" in caplog.text
    log.update(one)
    assert len(caplog.records) == message


def test_all_mended_is_said_once(found, caplog):
    log = FindingLog()
    log.update(())
    assert not caplog.records
    log.update(found(BROKEN % 1))
    caplog.clear()
    log.update(())
    log.update(())
    assert [record.getMessage() for record in caplog.records] == ["the configuration has no errors any more"]


@pytest.mark.slow
def test_a_directory_of_nonsense_does_not_fill_the_log(found, caplog):
    many = found("".join(BROKEN % number for number in range(2 * MAX_LINES_PER_CHANGE)))
    FindingLog().update(many)
    assert len(caplog.records) == MAX_LINES_PER_CHANGE + 1
    assert caplog.records[-1].getMessage() == f"and {len(set(map(str, many))) - MAX_LINES_PER_CHANGE} more findings"


def test_what_configures_no_proxy_has_one_line(found, caplog):
    log = FindingLog()
    jobs = "".join(f"apiVersion: batch/v1\nkind: Job\nmetadata: {{name: a{number}}}\n---\n" for number in range(9))
    log.update(found(jobs + "replicas: 3\n"))
    [line] = [record.getMessage() for record in caplog.records]
    assert line.startswith("10 documents are not proxy configuration, in ")
    log.update(found(jobs + "replicas: 3\n"))
    assert len(caplog.records) == 1


@pytest.mark.parametrize("field", ["trustDomain", "trust_domain"])
@pytest.mark.parametrize(("in_force", "count"), [("a.test", 1), ("b.test", 2)])
def test_a_trust_domain_in_force_gets_no_warning(found, field, in_force, count) -> None:
    findings = found(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: istio, namespace: istio-system}\n"
        f"data: {{mesh: '{{{field}: a.test, proxyListenPort: 1}}'}}\n"
    )
    assert len(without_applied_trust_domain(findings, "a.test", in_force)) == count
