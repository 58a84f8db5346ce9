"""The file by which local proxies and commands find a control plane."""

import errno
import os
import time
from unittest.mock import Mock

import trio

from meshd.app.control.local import ControlPlaneDescriptor
from meshd.control import discovery
from meshd.control.ca.authority import open_authority
from meshd.net.address import Address


async def test_it_is_written_once_the_disk_has_space(tmp_path, monkeypatch, autojump_clock, caplog):
    authority = open_authority(tmp_path, "cluster.local", time.time)
    descriptor = ControlPlaneDescriptor(authority, "secret", Address("127.0.0.1", 1), None, tmp_path, tmp_path / "run")
    with monkeypatch.context() as patches, trio.move_on_after(20):
        patches.setattr(os, "fsync", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        descriptor.publish()
        await descriptor.retry()
    assert caplog.text.count("cannot find this control plane") == 1
    await descriptor.retry()
    assert discovery.find(tmp_path / "run").url == "https://127.0.0.1:1"
