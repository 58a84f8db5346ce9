"""Which files of a directory are read, and which of the others are named."""

import os

import pytest

from meshd.config.documents.files import is_config_name, skipped_reason

POLICY = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: deny}\n"


@pytest.mark.parametrize("name", ["a.yaml", "a.YAML", "A.Yml", "a.JSON"])
def test_a_suffix_counts_in_any_letter_case(name):
    assert is_config_name(name)


@pytest.mark.parametrize("name", ["deny", "deny.yaml.txt", "deny.yam", "deny.yaml ", "deny.yaml.off", ".deny.yaml"])
@pytest.mark.parametrize(
    "content",
    [
        POLICY.encode(),
        f"# Why\n\n---\n{POLICY}".replace("\n", "\r\n").encode("utf-8-sig"),
        POLICY.encode("utf-16"),
        b'{"kind":"Service","apiVersion":"v1"}',
    ],
)
def test_configuration_with_another_name_is_named(tmp_path, name, content):
    (tmp_path / name).write_bytes(content)
    assert "is not read, because its name" in skipped_reason(tmp_path / name)


@pytest.mark.parametrize("name", ["a.YAML", "a.yaml~", "a.yaml.BAK", "a.yaml.save.1", ".#a.yaml", ".a.yaml.x8Ub2k"])
def test_read_files_and_backups_are_not_named(tmp_path, name):
    (tmp_path / name).write_text(POLICY)
    assert not skipped_reason(tmp_path / name)


@pytest.mark.parametrize(
    "text", ["", "a: b\n", "kind: b\n", f"#!/bin/sh\nmeshd apply - <<E\n{POLICY}E\n", f"Example:\n{POLICY}"]
)
def test_other_content_is_not_named(tmp_path, text):
    (tmp_path / "notes").write_text(text)
    assert not skipped_reason(tmp_path / "notes")


def test_a_pipe_is_not_opened(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    assert not skipped_reason(tmp_path / "pipe")


def test_a_file_that_is_gone_has_no_warning(tmp_path):
    assert not skipped_reason(tmp_path / "a.yaml.off")


def test_an_unreadable_file_is_judged_by_its_name(tmp_path):
    name = "too long" * 50
    assert [bool(skipped_reason(tmp_path / f"{name}.{each}")) for each in ("YAML.off", "off")] == [True, False]
