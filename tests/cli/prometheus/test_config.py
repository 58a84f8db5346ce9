"""meshd's job and rules in an existing configuration of Prometheus."""

from __future__ import annotations

import pytest
import yaml

from meshd.cli.prometheus.config import add_mesh
from meshd.cli.prometheus.setup import Access, write_files
from meshd.errors import ConfigError
from meshd.net.address import Address

CONSOLE = Address("127.0.0.1", 15014)
EXISTING = """\
# A comment.
global: {external_labels: {site: no, rack: 010}}
rule_files:
scrape_configs:
- {job_name: meshd, static_configs: [{targets: ["10.0.0.5:15090"]}]}
- {job_name: node, static_configs: [{targets: ["localhost:9100"]}]}
- {job_name: meshd-control, static_configs: [{targets: ["127.0.0.1:15014"]}]}
"""


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("text", ["", "# Only a comment.\n", EXISTING, "{rule_files: [own.yaml], scrape_configs: []}"])
@pytest.mark.parametrize("has_credential", [False, True])
def test_a_second_run_changes_nothing(text, has_credential):
    edited = "# A new comment.\n" + add_mesh(text, CONSOLE, has_credential=has_credential)
    assert add_mesh(edited, CONSOLE, has_credential=has_credential) == edited


def test_other_settings_stay_and_the_previous_file_is_kept(tmp_path):
    file = tmp_path / "prometheus.yml"
    file.write_text(EXISTING)
    file.chmod(0o640)
    first = write_files(tmp_path, Access(CONSOLE, "", 1))
    second = write_files(tmp_path, Access(CONSOLE, "secret", 1))
    assert (first.read_text(), write_files(tmp_path, Access(CONSOLE, "secret", 1))) == (EXISTING, None)
    assert "{site: no, rack: 010}" in file.read_text()
    config = yaml.safe_load(file.read_text())
    assert [each["job_name"] for each in config["scrape_configs"]] == ["meshd", "node"]
    assert config["rule_files"] == ["meshd-alerts.yaml"]
    assert file.stat().st_mode & 0o777 == 0o640
    assert [each.stat().st_mode & 0o007 for each in (first, second, tmp_path / "meshd-credential")] == [0, 0, 0]


DEBIAN = """\
# Sample config for Prometheus.

global:
  scrape_interval:     15s # Set the scrape interval.
  external_labels: {site: Zürich}

rule_files:
  # - "first_rules.yml"

scrape_configs:
  # The job name is added as a label.
  - &defaults
    job_name: 'prometheus'
    static_configs:
      - targets: ['localhost:9090']

  - <<: *defaults
    job_name: node
"""


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("text", [DEBIAN, f"\ufeff{DEBIAN}", DEBIAN.partition("rule_files")[0].rstrip()])
def test_all_lines_stay_if_the_job_is_new(text):
    after = add_mesh(text, CONSOLE, has_credential=True)
    lines, config = iter(after.splitlines()), yaml.safe_load(after)
    assert all(each in lines for each in text.splitlines())
    assert (config["rule_files"], config["scrape_configs"][0]["job_name"]) == (["meshd-alerts.yaml"], "meshd")


def test_an_alias_of_a_list_does_not_change():
    config = yaml.safe_load(add_mesh("rule_files: &none []\nscrape_configs: *none", CONSOLE, has_credential=False))
    assert (config["rule_files"], len(config["scrape_configs"])) == (["meshd-alerts.yaml"], 1)


def test_a_second_run_keeps_the_settings_of_the_job_and_the_mode_of_the_credential(tmp_path):
    file, credential = tmp_path / "prometheus.yml", tmp_path / "meshd-credential"
    write_files(tmp_path, Access(CONSOLE, "secret", 1))
    file.write_text(file.read_text().replace("- job_name: meshd\n", "- job_name: meshd\n  sample_limit: 9\n"))
    credential.chmod(0o640)
    write_files(tmp_path, Access(Address("10.0.0.1", 15014), "secret", 1))
    (job,) = yaml.safe_load(file.read_text())["scrape_configs"]
    assert (job["sample_limit"], job["http_sd_configs"][0]["url"]) == (9, "http://10.0.0.1:15014/debug/prometheus")
    assert credential.stat().st_mode & 0o777 == 0o640


@pytest.mark.parametrize("text", ["a: [", "- a", "scrape_configs: {}", "a: 1\n---\nb: 2"])
def test_an_invalid_file_stays_as_it_is(tmp_path, text):
    (tmp_path / "prometheus.yml").write_text(text)
    with pytest.raises(ConfigError, match=r"prometheus\.yml"):
        write_files(tmp_path, Access(CONSOLE, "", 1))
    assert {each.name: each.read_text() for each in tmp_path.iterdir()} == {"prometheus.yml": text}
