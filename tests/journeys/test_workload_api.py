"""Run every step of docs/security/workload-api.md and compare the output with the page."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.system.pages import play, read_strictly, saved_files, steps

pytestmark = pytest.mark.slow


RUNUSER = f"""#!{sys.executable}
# As runuser(1), for a Python that only its owner may run: everything is loaded before we become another.
import os, pwd, sys
import meshd.cli.cert.command, meshd.cli.main, meshd.cli.cert.fetch, meshd.certs.x509.crl, meshd.certs.spiffe.federation
_, _, user, _, *sys.argv = sys.argv
who = pwd.getpwnam(user)
os.setgroups([])
os.setgid(who.pw_gid)
os.setuid(who.pw_uid)
meshd.cli.main.main()
"""
# "A new resource takes effect immediately."
ANOTHER_USER = """
Save this as **mesh/orders.yaml**:

```yaml
apiVersion: meshd.dev/v1
kind: WorkloadIdentity
metadata: {name: orders, namespace: shop}
spec: {serviceAccount: orders, nodes: ["*"], selectors: {users: [nobody]}}
```

```sh
runuser -u nobody -- meshd cert fetch | grep spiffe://cluster.local/ns/shop/sa/orders
```
"""


@pytest.fixture
def door() -> Iterator[Path]:
    """A directory that every user may enter, unlike a test's own."""
    with tempfile.TemporaryDirectory() as made:
        Path(made).chmod(0o755)
        yield Path(made)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root, who can become other users")
@pytest.mark.state("identities of a node agent")
@pytest.mark.undisturbed("without_control", reason="an agent without --keep-keys needs the control plane at its start")
def test_the_page_works(environ: dict[str, str], tmp_path: Path, door: Path) -> None:
    runuser = tmp_path / "bin" / "runuser"
    runuser.write_text(RUNUSER)
    runuser.chmod(0o755)
    # The agent of this very machine, if it has one, is left alone.
    sockets = {"MESHD_AGENT_SOCKET": f"{door}/agent.sock", "SPIFFE_ENDPOINT_SOCKET": f"unix://{door}/agent.sock"}
    told = steps(read_strictly("security/workload-api.md") + ANOTHER_USER, ())
    assert saved_files(told) == ["mesh/payments.yaml", "mesh/orders.yaml"]
    logs = play(told, environ | sockets, tmp_path)
    assert "user=nobody groups=" in logs
