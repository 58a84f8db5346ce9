"""Commands that write files, or copy a control plane's state."""

import base64
import json
import os
import urllib.request

import pytest

from meshd.app.control.backup.archive import unpack
from tests.support.builders.resources import resource
from tests.support.results.lost import Relay
from tests.support.servers.etcd import Etcd, needs_etcd
from tests.support.system.programs import control_arguments, finished_forked, running_forked, until

DENY = resource("AuthorizationPolicy", "nobody", "{}")
COMPOSE = "name: shop\nservices: {web: {image: nginx}}\n"


def start_control(trial, config=DENY, *flags):
    control = trial.enter(running_forked(trial.home, *control_arguments(trial.home, config), *flags))
    control.wait_for("INFO serving")
    until((trial.home / "state/last-good/index.json").exists)
    return control


def first_backup(trial):
    control = start_control(trial)
    trial.run("backup", "backup.tar.gz")
    return control, (trial.home / "backup.tar.gz").read_bytes()


def backup_has_the_policy(trial):
    start_control(trial)
    trial.judge("backup", "backup.tar.gz", says="1 file of configuration")
    assert unpack((trial.home / "backup.tar.gz").read_bytes()).store == {"mesh.yaml": DENY.encode()}


def state_file_is_damaged(trial):
    control, good = first_backup(trial)
    control.stop()
    trial.write("state/last-good/index.json", "[")
    trial.judge("backup", "new.tar.gz", "--state", "state", says="the backup is incomplete")
    assert unpack((trial.home / "new.tar.gz").read_bytes()).store == unpack(good).store


def backup_is_intact(trial):
    first_backup(trial)
    trial.judge("backup", "--verify", "backup.tar.gz", says="is intact")


def backup_is_cut(trial):
    _, good = first_backup(trial)
    (trial.home / "backup.tar.gz").write_bytes(good[:-100])
    trial.judge("backup", "--verify", "backup.tar.gz", says="damaged")


def restore_into_new_directories(trial):
    first_backup(trial)
    trial.judge("restore", "backup.tar.gz", "--store", "new/store", "--state", "new/state", says="restored the state")
    assert (trial.home / "new/store/mesh.yaml").read_text() == DENY


def restore_over_other_files(trial):
    first_backup(trial)
    own = trial.write("new/store/mesh.yaml", "# mine\n")
    trial.judge("restore", "backup.tar.gz", "--store", "new/store", "--state", "new/state", says="nothing was restored")
    assert own.read_text() == "# mine\n"


def init_beside_a_file(trial):
    own = trial.write("gw.yaml", "# mine\n")
    trial.judge("init", says="kept +gw.yaml")
    assert own.read_text() == "# mine\n"
    assert (trial.home / "config/mtls.yaml").exists()


def init_below_a_file(trial):
    trial.write("file", "")
    trial.judge("init", "file/project", says="cannot write")


def join_arguments(trial):
    api = start_control(trial).wait_for(r"api=(https://\S+)")[1]
    made = json.loads(trial.run("token", "create", "--service-account", "shop", "-o", "json"))
    return "join", f"{api}#{made['ca_hash']}", made["token"]


def token_is_valid(trial):
    trial.judge(*join_arguments(trial), says="joined https://")
    assert list(trial.home.glob(".local/state/meshd/joined/*/identity.json"))


def token_is_used(trial):
    arguments = join_arguments(trial)
    trial.run(*arguments)
    trial.judge(*arguments, says="used already")


def certificate_is_lost(trial):
    command, url, token = join_arguments(trial)
    api, _, pin = url.partition("#")
    relay = trial.enter(Relay(int(api.rpartition(":")[2])))
    relay.is_cut = lambda: any(trial.home.glob("state/tokens/*.used"))
    trial.judge(command, f"{relay.url}#{pin}", token, says="the token may be used")


def etcd_flags(trial):
    if needs_etcd.args[0]:
        pytest.skip(needs_etcd.kwargs["reason"])
    start_control(trial).stop()
    (trial.home / "key").write_bytes(base64.b64encode(bytes(32)))
    server = trial.enter(Etcd(trial.home / "etcd"))
    return "--store", f"etcd://127.0.0.1:{server.port}", "--state-key", "key"


def load_into_an_empty_store(trial):
    flags = etcd_flags(trial)
    trial.judge("state", "load", "state", *flags, says="copied")
    trial.run("state", "save", "copy", *flags)


def load_a_second_state(trial):
    flags = etcd_flags(trial)
    trial.run("state", "load", "state", *flags)
    trial.judge("state", "load", "state", *flags, says="already has a state")


def confirmation_is_lost(trial):
    _, url, *key = etcd_flags(trial)
    port = int(url.rpartition(":")[2])
    relay = trial.enter(Relay(port))

    def has_keys():
        everything = json.dumps({"key": "AA==", "range_end": "AA=="}).encode()
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/v3/kv/range", everything) as response:
            return "kvs" in json.load(response)

    relay.is_cut = has_keys
    store = relay.url.replace("https", "etcd")
    trial.judge("state", "load", "state", "--store", store, *key, says="may have been copied")


def save_into_a_new_directory(trial):
    flags = etcd_flags(trial)
    trial.run("state", "load", "state", *flags)
    trial.judge("state", "save", "copy", *flags, says="copied")
    assert (trial.home / "copy/ca/key.pem").read_bytes() == (trial.home / "state/ca/key.pem").read_bytes()


def save_into_a_directory_with_files(trial):
    own = trial.write("copy/notes", "mine")
    own.parent.chmod(0o700)
    trial.judge("state", "save", "copy", *etcd_flags(trial), says="is not empty")
    assert list(own.parent.iterdir()) == [own]


def compose_project_is_valid(trial):
    trial.judge("compose", trial.write("compose.yaml", COMPOSE), says="services:")


def compose_project_is_invalid(trial):
    trial.judge("compose", trial.write("compose.yaml", "services: ["), says="has failed")


def prometheus_gets_the_job(trial):
    start_control(trial)
    trial.judge("prometheus", "monitoring", says="has the job meshd")
    assert "meshd" in (trial.home / "monitoring/prometheus.yml").read_text()


def prometheus_file_is_invalid(trial):
    start_control(trial)
    own = trial.write("monitoring/prometheus.yml", "global: [")
    trial.judge("prometheus", "monitoring", says="prometheus.yml")
    assert own.read_text() == "global: ["


def start_agent(trial):
    spec = f"{{serviceAccount: shop, nodes: ['*'], selectors: {{uids: [{os.geteuid()}]}}}}"
    start_control(trial, resource("WorkloadIdentity", "shop", spec))
    trial.enter(running_forked(trial.home, "agent", "--admin", "off"))
    until(lambda: finished_forked(trial.home, "cert", "fetch")[0] == 0)


def certificate_is_written(trial):
    start_agent(trial)
    trial.write("certs/key.pem", "my key")
    trial.judge("cert", "fetch", "--write", "certs", says="sa/shop")
    assert "PRIVATE KEY" in (trial.home / "certs/key.pem").read_text()
    assert [file.read_text() for file in trial.home.glob(".local/state/meshd/replaced-files/*/key.pem")] == ["my key"]


def identity_is_of_another_process(trial):
    start_agent(trial)
    other = "spiffe://cluster.local/ns/default/sa/other"
    trial.judge("cert", "fetch", "--write", "certs", "--id", other, says="does not have the identity")
    assert not (trial.home / "certs").exists()


def bug_report_is_written(trial):
    start_control(trial)
    trial.judge("bug-report", "--file", "report.tar.gz", says="written to")
    assert (trial.home / "report.tar.gz").stat().st_size


def bug_report_file_exists(trial):
    start_control(trial)
    own = trial.write("report.tar.gz", "mine")
    trial.judge("bug-report", "--file", own, says="already exists")
    assert own.read_text() == "mine"


SCENARIOS = {
    ("backup", "yes"): backup_has_the_policy,
    ("backup", "no"): state_file_is_damaged,
    ("backup --verify", "yes"): backup_is_intact,
    ("backup --verify", "no"): backup_is_cut,
    ("restore", "yes"): restore_into_new_directories,
    ("restore", "no"): restore_over_other_files,
    ("state load", "yes"): load_into_an_empty_store,
    ("state load", "no"): load_a_second_state,
    ("state load", "unknown"): confirmation_is_lost,
    ("state save", "yes"): save_into_a_new_directory,
    ("state save", "no"): save_into_a_directory_with_files,
    ("init", "yes"): init_beside_a_file,
    ("init", "no"): init_below_a_file,
    ("join", "yes"): token_is_valid,
    ("join", "no"): token_is_used,
    ("join", "unknown"): certificate_is_lost,
    ("compose", "yes"): compose_project_is_valid,
    ("compose", "no"): compose_project_is_invalid,
    ("prometheus", "yes"): prometheus_gets_the_job,
    ("prometheus", "no"): prometheus_file_is_invalid,
    ("cert fetch", "yes"): certificate_is_written,
    ("cert fetch", "no"): identity_is_of_another_process,
    ("bug-report", "yes"): bug_report_is_written,
    ("bug-report", "no"): bug_report_file_exists,
}
