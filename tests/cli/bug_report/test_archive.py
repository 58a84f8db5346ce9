"""``meshd bug-report``: everything that can be had, and no secret."""

from __future__ import annotations

import json
import socket
import tarfile
from pathlib import Path

import pytest

from meshd.cli.bug_report.archive import MAX_PART_SIZE, BugReport, collect_report, listing, read_log, write_archive
from meshd.errors import MeshdError
from tests.support.system.programs import finished, running, running_control

PLANTED = "hush-hush-7261"
STORE = f"""
apiVersion: v1
kind: Secret
metadata: {{name: database}}
stringData: {{password: {PLANTED}}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {{name: hello}}
spec:
  hosts: [hello]
  http:
  - match: [{{headers: {{x-api-key: {{exact: {PLANTED}}}}}}}]
    route: [{{destination: {{host: hello}}}}]
  - headers: {{request: {{set: {{authorization: "Basic {PLANTED}", x-auth-token: {PLANTED}}}}}}}
    route: [{{destination: {{host: hello}}}}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {{name: hello}}
spec: {{action: DENY, rules: [{{when: [{{key: "request.headers[x-api-key]", values: [{PLANTED}]}}]}}]}}
"""


def test_without_a_mesh_it_says_what_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MESHD_SIDECAR_TOKEN", PLANTED)
    monkeypatch.setenv("MESHD_CONTROL_NOTIFY", "https://chat.test/hooks/a")
    monkeypatch.setenv("MESHD_NOTIFY", "https://chat.test/hooks/a")
    found = collect_report("")
    assert set(found.files) == {"platform.json"}
    assert set(found.missing) == {"control/", "proxies/"}
    platform_info = json.loads(found.files["platform.json"])
    assert platform_info["environment"]["MESHD_SIDECAR_TOKEN"] == "***"
    assert "chat.test" not in str(platform_info)
    assert "MESHD_RUNTIME_DIR" in platform_info["environment"]


def test_the_archive_is_its_owners_and_replaces_nothing(tmp_path: Path) -> None:
    found = BugReport({"a.txt": b"a"}, {"b.txt": "nobody answers"})
    write_archive(found, tmp_path / "r.tar.gz", 1_800_000_000.0)
    assert (tmp_path / "r.tar.gz").stat().st_mode & 0o777 == 0o600
    with tarfile.open(tmp_path / "r.tar.gz") as archive:
        assert archive.getnames() == ["meshd-bug-report/a.txt", "meshd-bug-report/contents.json"]
        contents = archive.extractfile("meshd-bug-report/contents.json")
        assert contents is not None
        assert json.loads(contents.read()) == list(listing(found))
    with pytest.raises(MeshdError, match="already exists"):
        write_archive(found, tmp_path / "r.tar.gz", 0.0)
    with pytest.raises(MeshdError, match="cannot be written"):
        write_archive(found, tmp_path / "nowhere" / "r.tar.gz", 0.0)


@pytest.mark.slow
def test_its_size_is_bounded() -> None:
    found = BugReport()
    for number in range(18):
        found.add(f"{number}", "a" * (MAX_PART_SIZE + 1))
    assert {len(data) for data in found.files.values()} == {MAX_PART_SIZE}
    assert len(found.files) == 16
    assert found.missing["17"] == "the report has reached its maximum size"


@pytest.mark.slow
def test_a_mesh_full_of_secrets_tells_none(tmp_path: Path) -> None:
    state = tmp_path / "state"
    ports = (f"--{name}=127.0.0.1:0" for name in ("inbound", "outbound", "admin", "health", "stats"))
    with socket.create_server(("127.0.0.1", 0)) as app, running_control(tmp_path, config=STORE):
        upstream = f"127.0.0.1:{app.getsockname()[1]}"
        with running(tmp_path, "sidecar", "--service", "hello", "--upstream", upstream, *ports) as sidecar:
            sidecar.wait_for("INFO ready")
            code, text = finished(tmp_path, "bug-report", "--file", "r.tar.gz")
            assert code == 0, text
    with tarfile.open(tmp_path / "r.tar.gz") as archive:
        files = {each.name: archive.extractfile(each).read().decode() for each in archive}  # type: ignore[union-attr]
    names = {name.rpartition("/")[2] for name in files}
    assert names >= {"nodes.json", "findings.json", "config.json", "clusters.json", "metrics.txt", "log.txt"}, text
    assert "x-api-key" in "".join(files.values())
    local = (state / "local-secret").read_text()
    keys = [path.read_text().splitlines()[1] for path in state.rglob("*.pem") if "PRIVATE" in path.read_text()]
    assert keys
    for name, content in files.items():
        for secret in (PLANTED, local, *keys):
            assert secret not in content, name


def test_a_cut_log_begins_with_a_whole_line(tmp_path, monkeypatch):
    (tmp_path / "log").write_text(f"token={PLANTED * 20_000}\ncafé\n", encoding="utf-8")
    monkeypatch.setattr("meshd.cli.bug_report.archive.Path", lambda _: tmp_path / "log")
    assert read_log(1)[:20] == "café\n"
