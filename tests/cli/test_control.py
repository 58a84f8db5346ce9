"""The flags of ``meshd control``."""

from __future__ import annotations

from meshd.cli.control import CaFlags


def test_only_an_empty_optional_directory_means_no_ca(tmp_path):
    (tmp_path / "..data").mkdir()
    assert CaFlags(ca_dir=tmp_path, ca_dir_optional=True).files() is None
    assert CaFlags(ca_dir=tmp_path).files()
    assert CaFlags(ca_dir=tmp_path / "missing", ca_dir_optional=True).files()
    (tmp_path / "misspelt.pem").touch()
    assert CaFlags(ca_dir=tmp_path, ca_dir_optional=True).files()
