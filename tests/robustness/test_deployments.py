"""Real programs change a store under a steady client: no denied call is admitted, and no allowed one fails."""

import shutil
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection

import pytest

from tests.support.builders.resources import resource
from tests.support.system.programs import answering, gateway_port, output_of, running, running_control, until

pytestmark = pytest.mark.slow

LONG = (pytest.mark.long, pytest.mark.timeout(900))
GIT = "git -c user.name=test -c user.email=test@example.com -c commit.gpgsign=false"
WRITERS = {
    "pull": "git -C store pull -q --ff-only",
    "rsync": "rsync -ac --delete --exclude .git origin/ store/",
    "reset": "git -C store fetch -q ../origin && git -C store reset -q --hard FETCH_HEAD",
    "copy": "rm -rf store && sleep 0.5 && cp -a origin store",
    "tar": "rm -r store/team* && tar -C origin --exclude .git -cf - . | tar -C store -xf -",
    "move": "cp -a origin new && mv store old && mv new store && rm -rf old",
}
GATEWAY = (
    "gateway",
    "--port=8080=127.0.0.1:0",
    "--admin=127.0.0.1:0",
    "--health=off",
    "--stats=off",
    "--access-log=off",
)


def commit(home, number):
    """Each version renames the directory, and its two policies exchange their rules."""
    origin = home / "origin"
    shutil.rmtree(origin / f"team{number - 1}", ignore_errors=True)
    team = origin / f"team{number}"
    team.mkdir(parents=True)
    (team / "gateway.yaml").write_text(answering(8080, f"version-{number}"))
    for name, path in zip("az", ("/admin", "/other") if number % 2 else ("/other", "/admin"), strict=True):
        spec = f'{{action: DENY, rules: [{{to: [{{operation: {{ports: ["8080"], paths: [{path}]}}}}]}}]}}'
        (team / f"{name}.yaml").write_text(resource("AuthorizationPolicy", name, spec, namespace="istio-system"))
    for each in range(100):
        spec = f"{{hosts: [s{each}.test], ports: [{{number: 80, name: http, protocol: HTTP}}]}}"
        (team / f"s{each}.yaml").write_text(resource("ServiceEntry", f"s{each}", spec))
    output_of(f"git init -q && git add -A && {GIT} commit -qm change", shell=True, cwd=origin)


def get(port, path):
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode().strip()


@contextmanager
def steady_client(ports):
    stop, calls = threading.Event(), Counter()

    def call():
        while not stop.wait(0.01):
            calls.update((path, get(port, path)[0]) for port in ports for path in ("/", "/admin"))

    with ThreadPoolExecutor() as threads:
        client = threads.submit(call)
        try:
            yield
        finally:
            stop.set()
        client.result()
    print(calls)  # noqa: T201 - the figures of a run with -s
    assert calls.keys() == {("/", 200), ("/admin", 403)}


@pytest.fixture
def mesh(tmp_path):
    """A control plane, a gateway with ``--config``, and the ports of that one and of the control plane's gateway."""
    if not shutil.which("git"):
        pytest.skip("needs git")
    commit(tmp_path, 0)
    output_of(["git", "clone", "-q", "origin", "store"], cwd=tmp_path)
    (tmp_path / "alone").mkdir()
    with (
        running_control(tmp_path) as control,
        running(tmp_path, *GATEWAY) as gateway,
        running(tmp_path / "alone", *GATEWAY, "--config", str(tmp_path / "store")) as alone,
    ):
        yield control, alone, [gateway_port(gateway), gateway_port(alone)]


@pytest.mark.parametrize(
    "writers",
    [
        pytest.param(["pull"] * 3 + ["rsync"] * 3, id="sample"),
        *(pytest.param([each] * 20, id=each, marks=LONG) for each in ("pull", "rsync")),
        pytest.param(["reset", "tar", "copy", "move"] * 5, id="others", marks=LONG),
    ],
)
def test_a_deployment_with_renames(tmp_path, mesh, writers):
    if "rsync" in writers and not shutil.which("rsync"):
        pytest.skip("needs rsync")
    control, alone, ports = mesh
    with steady_client(ports):
        for number, writer in enumerate(writers, 1):
            commit(tmp_path, number)
            output_of(WRITERS[writer], shell=True, cwd=tmp_path)
            until(lambda number=number: all(get(port, "/")[1] == f"version-{number}" for port in ports))
    assert "a policy was removed" not in control.text + alone.text


def test_a_lost_store_stays_in_force_until_the_loss_is_accepted(tmp_path, mesh):
    control, alone, ports = mesh
    assert control.run_meshd("accept-loss", "files")[0] == 1
    with steady_client(ports):
        control.stop()
        (tmp_path / "store").rename(tmp_path / "away")
        control.start()
        for program in (control, alone):
            program.wait_for("meshd accept-loss files")
            code, text = program.run_meshd("check")
            assert code, text
            assert "meshd accept-loss files" in " ".join(text.split())
    (tmp_path / "new.yaml").write_text(resource("PeerAuthentication", "new", "{}"))
    assert "gone or unmounted" in control.run_meshd("apply", "-f", "new.yaml")[1]
    for program, flags in ((control, ()), (alone, ("--proxy", str(alone.process.pid)))):
        code, text = program.run_meshd("accept-loss", "files", *flags)
        assert code == 0, text
        program.wait_for("a policy was removed.*istio-system/z")


def test_a_kept_resource_is_named_and_can_be_deleted(tmp_path, mesh):
    control, alone, ports = mesh
    (tmp_path / "store/team0/z.yaml").write_text("kind: [")
    name = "AuthorizationPolicy istio-system/z"
    for program in (control, alone):
        program.wait_for("MD0275")
        code, text = program.run_meshd("check")
        assert code, text
        assert name in " ".join(text.split())
    assert name in control.run_meshd("wait")[1]
    assert get(ports[0], "/admin")[0] == 403
    code, text = control.run_meshd("delete", "authorizationpolicy", "z", "-n", "istio-system")
    assert code == 0, text
    until(lambda: get(ports[0], "/admin")[0] == 200)
    assert (tmp_path / "store/team0/z.yaml").read_text() == "kind: ["
