"""How the processes of `meshd up` call each other."""

import re
import sys

import pytest

from tests.support.system.procfiles import running_up, write_procfile
from tests.support.system.programs import until

pytestmark = pytest.mark.slow

# Like MySQL, it sends first.
STORE = """\
import os, socket
server = socket.create_server(("127.0.0.1", int(os.environ["MESH_DB_PORT"])))
assert os.environ["MESH_DB_PORT"] == os.environ["PORT"]
while True:
    with server.accept()[0] as client:
        client.sendall(b"ready")
"""
CLIENT = """\
import contextlib, os, socket, time
while True:
    greeting = b""
    with contextlib.suppress(OSError), socket.create_connection(("localhost", os.environ["MESH_DB_PORT"])) as store:
        greeting = store.recv(100)
    print("got", greeting.decode() or "nothing")
    time.sleep(0.2)
"""
ONLY_API = """\
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  rules: [{from: [{source: {serviceAccounts: [api]}}]}]
"""


def test_the_port_of_a_store_leads_through_the_mesh(tmp_path):
    (tmp_path / "store.py").write_text(STORE)
    (tmp_path / "client.py").write_text(CLIENT)
    client = f"{sys.executable} client.py"
    write_procfile(tmp_path, db=f"{sys.executable} store.py", api=client, web=client)
    (tmp_path / "mesh").mkdir()
    (tmp_path / "mesh/db.yaml").write_text(ONLY_API)
    with running_up(tmp_path) as up:
        up.wait_for(r"api +\| got ready")
        up.wait_for(r"web +\| got (nothing|ready)")
        assert not re.search(r"web +\| got ready", up.text)
        until(lambda: re.search(r"api +db ", up.run_meshd("graph")[1]))
