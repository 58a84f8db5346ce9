"""The commands name what a running Envoy cannot do."""

import json

import pytest

from tests.support.builders.resources import ingress_policy
from tests.support.servers.envoy import envoy_path
from tests.support.system.programs import (
    QUIET,
    answering,
    finished,
    needs_linux,
    replace_file,
    running,
    running_control,
    until,
)

pytestmark = [pytest.mark.slow, needs_linux]

SITE = answering(80)
REWRITE = ingress_policy("HeaderPolicy", "old", "rules: [{rewrite: {uri: /new}}]")
NAME = "HeaderPolicy istio-system/old"
GATEWAY = ("gateway", "--port", "80=127.0.0.1:0", *QUIET, "--admin", "127.0.0.1:0")


@pytest.fixture
def meshd(tmp_path):
    return lambda *arguments: finished(tmp_path, *arguments, forked=True)


def test_from_the_question_to_the_correction(tmp_path, meshd):
    def named(*flags):
        return [row["code"] for row in json.loads(meshd("analyze", "-o", "json", *flags)[1]) if row["origin"] == NAME]

    file = tmp_path / "rewrite.yaml"
    file.write_text(REWRITE)
    with running_control(tmp_path, config=SITE):
        with running(tmp_path, *GATEWAY, "--limit", "recorded=0") as gateway:
            gateway.wait_for("INFO ready")
            assert "Envoy" not in meshd("apply", "-f", str(file))[1]
            assert (named(), named("--envoy")) == ([], ["MD0254"])
            assert "cannot record requests, because of --limit recorded=0" in meshd("why", "abcd")[1]
            assert meshd("delete", "-f", str(file))[0] == 0
            assert gateway.stop() == 0
        with running(tmp_path, *GATEWAY, "--envoy", envoy_path(), "--workers", "1") as gateway:
            gateway.wait_for("INFO ready")
            code, text = meshd("apply", "-f", str(file), "--wait")
            assert code == 0, text
            assert "MD0254" in text
            code, text = meshd("check")
            assert (code, NAME in text) == (1, True), text
            assert named() == named("--envoy") == ["MD0254"]
            for command in (("why", "abcd"), ("tap", "--since", "1m")):
                for flags in ((), ("--mesh",)):
                    assert "cannot record requests, because of --envoy" in meshd(*command, *flags)[1]
            assert meshd("delete", "-f", str(file))[0] == 0
            until(lambda: not named())


def test_a_proxy_with_its_own_files(tmp_path, meshd):
    file = tmp_path / "gateway.yaml"
    file.write_text(f"{SITE}\n---\n{REWRITE}")
    with running(tmp_path, *GATEWAY, "--config", str(file), "--envoy", envoy_path(), "--workers", "1") as gateway:
        gateway.wait_for("INFO ready")
        code, text = meshd("check")
        assert (code, NAME in text) == (1, True), text
        replace_file(file, SITE)
        until(lambda: NAME not in meshd("check")[1])
