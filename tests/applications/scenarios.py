"""What people do with applications that care about addresses and connections. Each has a restart and a failure."""

from __future__ import annotations

import time
from collections.abc import Callable

import attrs

from tests.applications.project import Project


@attrs.frozen
class Scenario:
    title: str
    """The name of the application in the manual."""
    packages: tuple[str, ...]
    in_ci: bool
    play: Callable[[Project], None]

    @property
    def name(self):
        return self.play.__name__


SCENARIOS: list[Scenario] = []
CLOSED_PORT_DELAY = 1.5
"""The manual allows ``connect`` to succeed for a second after a port was closed. The agent then changes the rules."""


def scenario(title, *packages, in_ci=False):
    return lambda play: SCENARIOS.append(Scenario(title, packages, in_ci, play))


def listens(port):
    """A command that tests a port without a connection, so that the mesh learns nothing from it."""
    return f"busybox netstat -ltn | grep ':{port} '"


@scenario("PostgreSQL", "postgresql")
def postgresql(project):
    def psql(query, target="host=db1,db2 target_session_attrs=read-write"):
        return f"psql '{target} user=postgres connect_timeout=30' -Atc \"{query}\""

    local = "host=/tmp"
    who = psql("select current_setting('cluster_name'), inet_client_addr(), inet_server_addr(), count(*) from orders")
    replicas = psql("select client_addr, state from pg_stat_replication", local)
    project.wait("db2", "pg_isready")
    project.run("client", psql("create table orders as select 1"))
    project.report("addresses", "client", who, r"db1\|<app-client-1>")
    project.wait("db1", replicas, "streaming")
    project.report("replicas", "db1", replicas, "<app-db2-1>")
    project.docker("restart", "db1")
    project.wait("db1", replicas, "streaming")
    project.report("after a restart", "client", who, r"^db1\|")
    project.run("db1", "pg_ctl stop --mode fast")
    project.run("db2", "pg_ctl promote")
    time.sleep(CLOSED_PORT_DELAY)
    project.report("stopped server", "client", psql("select 1", "host=db1"), "Connection refused")
    project.report("second host", "client", who, r"^db2\|")
    project.docker("kill", "db1")
    project.report("second host, without the first container", "client", who, r"^db2\|")


@scenario("Redis", "redis-server", "redis-sentinel")
def redis(project):
    sentinel = "redis-cli -h sentinel -p 26379 sentinel"
    master = f"{sentinel} get-master-addr-by-name main | sed -n 1p"
    replicas = "redis-cli info replication | grep -o 'ip=.*state=online'"
    project.wait("redis-1", replicas)
    project.report("replicas", "redis-1", replicas, "<app-redis-2>")
    roles = "for i in 1 2 3 4 5 6; do redis-cli -h app-redis-2 role | sed -n 1p; done | uniq"
    project.report("one instance", "sentinel", roles, "^slave$")
    project.wait("sentinel", f"{sentinel} replicas main", "master-link-status\nok")
    project.run("sentinel", "redis-cli -h app-redis-1 set order 1")
    project.docker("restart", "redis-2")
    project.wait("redis-2", "redis-cli get order", "^1")
    project.wait("sentinel", f"{sentinel} replicas main", "flags\nslave\n")
    project.report("master", "sentinel", master, "<app-redis-1>")
    project.docker("kill", "redis-1")
    project.wait("sentinel", f"{sentinel} master main", "config-epoch\n[1-9]")
    project.report("new master", "sentinel", f"{master}; redis-cli -h $({master}) incr order", "^2\n<app-redis-2>")


@scenario("MariaDB", "mariadb-server")
def mariadb(project):
    login = "mariadb --host db --user shop --password=secret --connect-timeout 10 -Nse 'select current_user()'"
    project.wait("db", "mariadb-admin ping")
    address = project.run("shop", "hostname -i")
    project.run("db", f"mariadb -e \"create user shop@'{address}' identified by 'secret'\"")
    project.wait("shop", login)
    project.report("granted host", "shop", login, "shop@<app-shop-1>")
    project.report("other host", "other", login, "Host .*other.* is not allowed")
    project.docker("restart", "db")
    project.wait("db", "mariadb-admin ping")
    project.report("after a restart", "shop", f"for i in $(seq 20); do {login}; done | uniq -c", "^20 shop@")
    # MariaDB blocks a host after too many connections without a login.
    project.report("aborted logins", "db", "mariadb -Nse \"show status like 'Aborted_connects'\"", r"\t0")
    project.run("db", "pkill -KILL mariadbd; while pgrep mariadbd; do sleep 0.1; done")
    project.report("killed server", "shop", login, "Can't connect")


@scenario("etcd", "etcd-server", "etcd-client")
def etcd(project):
    def etcdctl(*numbers):
        endpoints = ",".join(f"app-etcd-{number}:2379" for number in numbers)
        return f"etcdctl --dial-timeout 20s --command-timeout 20s --endpoints {endpoints}"

    project.wait("etcd-1", f"{etcdctl(1, 2, 3)} endpoint health")
    members = f"{etcdctl(1, 2, 3)} endpoint status | cut -d, -f1,2"
    project.report("members", "etcd-1", members, "(?s)etcd-1.*etcd-2.*etcd-3")
    project.start("etcd-1", f"{etcdctl(2)} watch --rev 1 order >/tmp/events")
    project.wait("etcd-1", f"{etcdctl(3)} put order first")
    project.wait("etcd-1", "grep first /tmp/events")
    project.docker("restart", "etcd-2")
    project.wait("etcd-1", f"{etcdctl(1, 2, 3)} endpoint health")
    project.docker("kill", "etcd-3")
    project.wait("etcd-1", f"{etcdctl(1)} put order second")
    project.wait("etcd-1", "grep second /tmp/events")
    reads = f"for i in 1 2 3 4; do {etcdctl(3, 2)} get order --print-value-only; done | uniq -c"
    project.report("a client with a dead member", "etcd-1", reads, "^4 second$")
    project.report("watch", "etcd-1", "sort -u /tmp/events", "(?s)first.*second")


@scenario("RabbitMQ", "rabbitmq-server", "amqp-tools")
def rabbitmq(project):
    def amqp(command, host, user="shop"):
        return f"amqp-{command} --url amqp://{user}:{user}@{host}"

    for instance in ("rabbit1", "rabbit2"):
        project.wait(instance, listens(5672))
    project.run("rabbit2", "rabbitmqctl stop_app && rabbitmqctl join_cluster rabbit@rabbit1")
    project.run("rabbit2", "rabbitmqctl start_app")
    project.run("rabbit1", "rabbitmqctl add_user shop shop && rabbitmqctl set_permissions shop '.*' '.*' '.*'")
    # The user guest may log in only from the loopback range.
    project.report("guest", "client", f"{amqp('declare-queue', 'rabbit1', 'guest')} -q orders", "ACCESS_REFUSED")
    project.run("client", f"{amqp('declare-queue', 'rabbit1')} --durable -q orders")
    project.docker("restart", "rabbit2")
    project.wait("rabbit2", listens(5672))
    nodes = "rabbitmqctl eval 'lists:sort(rabbit_nodes:list_running()).'"
    project.report("cluster", "rabbit1", nodes, "rabbit1,rabbit@rabbit2")
    receive = f"{amqp('consume', 'rabbit1')} -q orders --count 1 cat"
    project.report("message", "client", f"{amqp('publish', 'rabbit2')} -r orders -b first; {receive}", "^first$")
    project.docker("kill", "rabbit2")
    project.wait("rabbit1", nodes, r"\[rabbit@rabbit1\]")
    project.report("one node", "client", f"{amqp('publish', 'rabbit1')} -r orders -b second; {receive}", "^second$")


@scenario("NATS", "nats-server", "jq")
def nats(project):
    def wait_routes(count):
        for instance in ("nats-1", "nats-2"):
            project.wait(
                instance, "curl -s localhost:8222/routez | jq '[.routes[].remote_id] | unique | length'", count
            )

    wait_routes("2")
    peers = "curl -s localhost:8222/routez | jq -r '[.routes[].ip] | unique[]'"
    project.report("discovered servers", "nats-2", peers, "<app-nats-1>\n<app-nats-3>")
    message = "python3 /project/nats_client.py app-nats-1 app-nats-2"
    project.report("message", "nats-3", message, "hello")
    project.docker("restart", "nats-1")
    wait_routes("2")
    project.docker("kill", "nats-3")
    wait_routes("1")
    project.report("two servers", "nats-1", message, "hello")


@scenario("Postfix", "postfix", in_ci=True)
def postfix(project):
    def send(host, recipient):
        client = f"smtplib.SMTP('{host}', 25, 'client.test', timeout=20)"
        return f"python3 -c \"import smtplib; print({client}.sendmail('a@client.test', '{recipient}', ''))\" 2>&1 | tail -n 1"

    project.wait("client", send("mail", "root@mail.test"))
    for moment in ("at first", "after a restart"):
        project.report(f"visitor {moment}", "visitor", send("198.51.100.1", "b@other.test"), "Relay access denied")
        project.report(f"container {moment}", "client", send("mail", "b@other.test"), "Relay access denied")
        project.report(f"own name {moment}", "mail", send("mail", "b@other.test"), "Relay access denied")
        project.report(f"loopback {moment}", "mail", send("127.0.0.1", "b@other.test"), "^{}$")
        if moment == "at first":
            project.docker("restart", "mail")
            project.wait("mail", listens(25))
    project.report("clients", "mail", "grep -o ' connect from .*' /var/log/mail | sort -u", "198.51.100.7")
    project.run("mail", "postfix abort")
    project.wait("mail", f"! {listens(25)}")
    time.sleep(CLOSED_PORT_DELAY)
    project.report("stopped server", "client", send("mail", "root@mail.test"), "Connection refused")


@scenario("OpenSSH", "openssh-server", "openssh-client")
def openssh(project):
    ssh = "ssh -i /etc/ssh/ssh_host_ed25519_key -o StrictHostKeyChecking=no -o LogLevel=error"
    addresses = f"{ssh} server 'echo $SSH_CONNECTION' | cut -d' ' -f1,3,4"
    project.wait("server", listens(22))
    project.report("addresses", "client", addresses, "<app-client-1> <app-server-1> 22")
    project.report("greeting", "client", "timeout 10 head -n 1 </dev/tcp/server/22", "^SSH-2.0")
    project.report("upload", "client", f"head -c 20000000 /dev/zero | {ssh} server wc -c", "^20000000$")
    project.docker("restart", "server")
    project.wait("server", listens(22))
    project.report("after a restart", "client", addresses, "<app-client-1>")
    project.report("closed port", "client", f"{ssh} -p 2222 server true", "Connection refused")
    session = f"{ssh} -o ServerAliveInterval=2 server 'echo open; sleep 600'; echo ended with $?"
    project.start("client", f"({session}) >/tmp/session")
    project.wait("client", "grep open /tmp/session")
    project.cut_network("server")
    project.wait("client", "grep ended /tmp/session")
    project.report("lost server", "client", "cat /tmp/session", "ended with 255")


@scenario("Mosquitto", "mosquitto", "mosquitto-clients")
def mosquitto(project):
    project.wait("broker", listens(1883))
    project.run("display", "mosquitto_pub -h broker -t state -m first --retain --qos 1")
    project.start("display", "mosquitto_sub -h broker -t state >/tmp/messages")
    will = "--keepalive 5 --will-topic state --will-payload lost"
    project.start("sensor", f"mosquitto_sub -h broker -t state {will} >/tmp/messages")
    for instance in ("display", "sensor"):
        project.wait(instance, "grep first /tmp/messages")
    project.docker("restart --time 0", "broker")
    project.wait("broker", listens(1883))
    project.run("display", "mosquitto_pub -h broker -t state -m second --retain --qos 1")
    for instance in ("display", "sensor"):
        project.wait(instance, "grep second /tmp/messages")
    project.cut_network("sensor")
    project.wait("display", "grep lost /tmp/messages")
    project.report("messages", "display", "sort -u /tmp/messages", "^first\nlost\nsecond$")
    clients = "grep -o 'connection from [0-9.]*' /var/log/mosquitto/mosquitto.log | sort -u"
    project.report("clients", "broker", clients, "<app-sensor-1>")
    project.report("port of the loopback address", "display", "mosquitto_pub -h broker -p 1884 -t a -n", "refused")


@scenario("Prometheus", "prometheus", "prometheus-node-exporter", "jq")
def prometheus(project):
    def query(expression, field):
        request = f"curl -s localhost:9090/api/v1/query --data-urlencode 'query={expression}'"
        return f"{request} | jq -r '.data.result[] | .metric.instance + \" \" + {field}'"

    def wait_targets(count):
        project.wait("prometheus", query("sum(min_over_time(up[6s]))", ".value[1]"), f" {count}")

    # A scrape that reached another instance would give a target a second host name.
    names = query("count by (instance) (last_over_time(node_uname_info[1h]))", ".value[1]")
    wait_targets(2)
    project.docker("restart", "node-1")
    project.wait("node-1", listens(9100))
    project.wait("prometheus", query("count(sum_over_time(up[1h]) > 8)", ".value[1]"), " 2")
    wait_targets(2)
    project.report("host names of each target", "prometheus", names, "^<app-node-1>:9100 1\n<app-node-2>:9100 1$")
    project.run("node-2", "pkill prometheus-node")
    errors = "curl -s localhost:9090/api/v1/targets | jq -r '.data.activeTargets[].lastError'"
    project.wait("prometheus", errors, "connection refused")
    wait_targets(1)
    project.report("targets", "prometheus", query("up", ".value[1]"), "<app-node-2>:9100 0")


@scenario("gRPC", "python3-grpcio")
def grpc(project):
    client = "python3 /project/grpc_program.py"

    def break_stream(title, action):
        project.run("client", "rm -f /tmp/stream")
        project.start("client", f"{client} stream >/tmp/stream 2>/dev/null")
        project.wait("client", "grep open /tmp/stream")
        action()
        project.wait("client", "grep StatusCode /tmp/stream")
        project.report(title, "client", "cat /tmp/stream", "UNAVAILABLE")

    project.wait("server", listens(50051))
    project.report("caller", "client", f"{client} call", "<app-client-1>")
    break_stream("restart", lambda: project.docker("restart", "server"))
    project.wait("server", listens(50051))
    break_stream("frozen server", lambda: project.run("server", "pkill -STOP python3"))
    project.run("server", "pkill -CONT python3")
    break_stream("lost server", lambda: project.cut_network("server"))
    project.restore_network("server")
    project.report("after the failures", "client", f"{client} call", "<app-client-1>")
