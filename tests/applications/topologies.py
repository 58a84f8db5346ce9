"""The topologies of popular self-hosted projects, and what their users do. ``stacks/NAME.yaml`` has the services."""

from __future__ import annotations

from collections.abc import Mapping

import attrs

SERVER = "198.51.100.1"
VISITOR = "ip netns exec visitor"
CURL = "curl --silent --show-error --insecure --max-time 60"
CI_PACKAGES = ("postgresql",)
PACKAGES = (*CI_PACKAGES, "mariadb-server", "redis-server", "memcached", "nginx", "php-fpm", "php-mysql", "postfix")
PACKAGES += ("dnsmasq-base", "unbound", "bind9-dnsutils", "iputils-ping", "openssh-server", "ssl-cert")


@attrs.frozen
class Stack:
    title: str
    """The name of the project in the manual."""
    visits: Mapping[str, str]
    """Commands in the directory of the project, each with a pattern for its output."""
    private: tuple[str, str]
    """A network, and a command with which an unlabelled container there reaches a port that is not published."""
    projects: tuple[str, ...] = ()
    """In the order of their start. The default is the project with the name of the stack."""
    preparation: str = "true"
    in_ci: bool = False

    @property
    def name(self):
        return self.title.lower().replace("-ngx", "").replace("-", "")

    @property
    def packages(self):
        return CI_PACKAGES if self.in_ci else PACKAGES


def visit(port, path="/", scheme="http"):
    return f"{VISITOR} {CURL} {scheme}://{SERVER}:{port}{path}"


def local_visit(port):
    return f"{CURL} http://127.0.0.1:{port}/"


def dig(arguments):
    """A query of the visitor, with the program in the container of Pi-hole."""
    namespaces = "--target $(docker inspect --format '{{.State.Pid}}' pihole) --mount --net=/run/netns/visitor"
    return f"nsenter {namespaces} dig +short +tries=1 +timeout=20 @{SERVER} {arguments}"


def postgres(network, host):
    return network, f"pg_isready --timeout 20 --host {host}"


def http(network, url):
    return network, f"{CURL} --fail {url}"


SEND_MAIL = f"""python3 -c "import smtplib; smtplib.SMTP('{SERVER}', 25, 'a.test').sendmail('a@a.test', '%s', '')" """
MEDIA = f"env NAME=media A_URL=udp://{SERVER}:10000 B_URL=udp://{SERVER}:10001 python3 app.py once"

STACKS = (
    Stack(
        "Plausible",
        {local_visit(8000): r"^plausible\(postgres events\(\)\)$"},
        postgres("plausible_default", "plausible_db"),
        in_ci=True,
    ),
    Stack(
        "Nextcloud",
        {visit(80): "^php mariadb$", visit(443, scheme="https"): "^php mariadb$"},
        http("nextcloud_proxy-tier", "http://web/"),
    ),
    Stack(
        "Immich",
        {visit(2283): r"^immich\(postgres learning\(\) redis\)$"},
        postgres("immich_default", "database"),
    ),
    Stack(
        "Paperless-ngx",
        {visit(8000): r"^paperless\(redis postgres gotenberg\(\) tika\(\)\)$"},
        http("paperless_default", "http://tika:9998/"),
    ),
    Stack(
        "Gitea",
        {
            visit(3000): r"^gitea\(postgres\)$",
            f"{VISITOR} bash -c 'head -n 1 </dev/tcp/{SERVER}/222'": "^SSH-2.0",
            local_visit(8088): r"^runner\(gitea\(postgres\)\)$",
        },
        postgres("gitea_gitea", "db"),
    ),
    Stack(
        "Mastodon",
        {local_visit(3000): r"^web\(postgres sidekiq\(postgres\)\)$", local_visit(4000): r"^streaming\(redis\)$"},
        postgres("mastodon_internal_network", "db"),
    ),
    Stack(
        "Authentik",
        dict.fromkeys((visit(9000), visit(9443, scheme="https")), r"^authentik\(postgres worker\(postgres\)\)$"),
        http("authentik_default", "http://server:9300/health"),
    ),
    Stack(
        "Pi-hole",
        {
            dig("ads.test"): r"^0\.0\.0\.0$",
            dig("www.example.test"): r"^192\.0\.2\.80$",
            dig("+tcp www.example.test"): r"^192\.0\.2\.80$",
            visit(80): r"^pihole\(\)$",
        },
        ("pihole_dns", "dig +tcp +tries=1 +timeout=20 -p 5335 @unbound www.example.test"),
        preparation="docker create --name base applications:local true; "
        "docker commit --change 'EXPOSE 53 53/udp 67/udp 123/udp 80 443' base pihole:local; docker rm base",
    ),
    Stack(
        "WordPress",
        {
            visit(443, scheme="https"): "^php mariadb$",
            "docker compose run --rm --no-TTY cli": r"cli\(mariadb\)",
        },
        http("proxy", "http://blog/"),
        projects=("wordpress", "proxy"),
        preparation="docker network create $NETWORK_FLAGS proxy",
    ),
    Stack(
        "Sentry",
        {visit(9000): r"^web\(memcached worker\(smtp\) udp\)$"},
        postgres("sentry_default", "postgres"),
    ),
    Stack(
        "n8n",
        {
            visit(5678): r"^n8n\(worker\(postgres\)\)$",
            f"docker compose exec -T n8n {CURL} n8n-runner:5680": r"^runner\(ok\)$",
        },
        http("n8n_default", "http://n8n:5679/health"),
    ),
    Stack(
        "Mailcow",
        {
            visit(443, scheme="https"): "^php mariadb$",
            f"{VISITOR} {SEND_MAIL % 'root@mail.test'} && echo sent": "^sent$",
            f"! {VISITOR} {SEND_MAIL % 'b@other.test'} 2>&1": "Relay access denied",
            "docker compose exec -T php-fpm-mailcow getent ahostsv4 www.example.test": r"^192\.0\.2\.80 ",
            local_visit(8099): r"^netfilter\(redis\)$",
        },
        ("mailcow_mailcow-network", "dig +tcp +tries=1 +timeout=20 @unbound www.example.test"),
    ),
    Stack(
        "Jitsi",
        {
            visit(8443, scheme="https"): r"^prosody\(\)$",
            local_visit(8888): r"^jicofo\(prosody\(\)\)$",
            local_visit(8080): r"^jvb\(udp prosody\(\)\)$",
            f"{VISITOR} {MEDIA}": r"^media\(udp udp\)$",
        },
        http("jitsi_meet.jitsi", "http://xmpp.meet.jitsi:5280/"),
    ),
    Stack(
        "Supabase",
        {visit(8000): r"^studio\(analytics\(postgres\)\)$", visit(8000, "/realtime"): r"^realtime\(postgres\)$"},
        postgres("supabase_default", "db"),
    ),
)
