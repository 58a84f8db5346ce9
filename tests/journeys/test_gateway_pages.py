"""The examples of docs/gateway/ work. Each test has the name of its page."""

from __future__ import annotations

import re
import shutil
import subprocess
import textwrap
from pathlib import Path

import pytest

from tests.journeys.example_mesh import GATEWAY, LOCATION, STATUS, command, play_in_example_mesh, reloaded, rules, save
from tests.support.builders.resources import static_service
from tests.support.system.pages import example, needs_curl, read_page
from tests.support.system.paths import EXAMPLES
from tests.support.system.programs import finished, running_control, running_forked, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs_curl]
needs_openssl = pytest.mark.skipif(shutil.which("openssl") is None, reason="needs openssl")

TEST_CERTIFICATES = ("/etc/meshd/certs/", "certs/")


def service(name: str, port: int, protocol: str, target: int) -> str:
    """Save a service whose server runs on this machine."""
    host = name if "." in name else f"{name}.default.svc.cluster.local"
    return save(f"mesh/{name}.yaml", static_service(host, number=port, protocol=protocol, target=target))


def https(host: str = "shop", path: str = "/", options: str = "") -> str:
    name = f"{host}.example.com:8443"
    return f"curl --silent --cacert certs/ca.crt {options} --resolve {name}:127.0.0.1 https://{name}{path}"


def test_publish(environ: dict[str, str], tmp_path: Path) -> None:
    name = "gateway/publish.md"
    text = (
        command("rm mesh/gateway.yaml")
        + service("api", 80, "HTTP", 9002)
        + service("db", 5432, "TCP", 9002)
        + save("mesh/route.yaml", example(name, "name: shop-public"))
        + command(f'{GATEWAY} "http://127.0.0.1:8080/?[1-30]" | cut -d " " -f 1 | sort -u | xargs', "v1 v2")
        + command(f'curl --silent {STATUS} --header "host: other.example.com" http://127.0.0.1:8080/', "404")
        + save("mesh/gateway.yaml", example(name, "name: shop-public").partition("---")[0])
        + rules(example(name, "prefix: /api/"))
        + reloaded()
        + command(f"{GATEWAY} http://127.0.0.1:8080/api/orders", "v2 /api/orders")
        + command(f"{GATEWAY} http://127.0.0.1:8080/apidocs", "v1 /apidocs")
        + save("mesh/database.yaml", example(name, "name: database"))
        + command("curl --silent http://127.0.0.1:8432/tcp", "v2 /tcp")
    )
    play_in_example_mesh(text, environ, tmp_path)


@needs_openssl
@pytest.mark.undisturbed(reason="it sends no requests")
def test_publish_and_then_https_for_a_service_with_a_sidecar(tmp_path: Path) -> None:
    subprocess.run(["sh", EXAMPLES / "traffic/certificates.sh"], cwd=tmp_path, capture_output=True, check=True)
    files = re.findall(r"^tls: .*serverCertificate.*$", read_page("gateway/https.md"), re.MULTILINE)[0]
    https_gateway = example("gateway/https.md", "kind: Gateway").replace("tls: {mode: SIMPLE}", files)
    steps = (
        ("http", example("gateway/publish.md", "name: shop-public")),
        ("https", https_gateway.replace(*TEST_CERTIFICATES)),
    )
    free = "127.0.0.1:0"
    with (
        running_control(tmp_path),
        running_forked(tmp_path, "sidecar", "--service", "shop", "--upstream", ":8080", "--inbound", free),
    ):
        until(lambda: "SYNCED" in finished(tmp_path, "status")[1])
        for scheme, text in steps:
            (tmp_path / "step.yaml").write_text(text)
            code, output = finished(tmp_path, "apply", "-f", "step.yaml", "--wait")
            assert code == 0, output
            url = f"{scheme}://shop.example.com/"
            assert (
                "outbound|80||shop"
                in finished(tmp_path, "explain", "--through", "ingressgateway", "-o", "json", "GET", url)[1]
            )


def test_protect(environ: dict[str, str], tmp_path: Path) -> None:
    name = "gateway/protect.md"
    (tmp_path / "adapters").mkdir()
    (uploads,) = re.findall(r"```python\n(.*?)```", read_page(name), re.DOTALL)
    head = example(name, "kind: Password").partition("  to:")[0]
    adapter = head.replace("Password", "Adapter") + "  file: uploads.py\n  timeout: 60s\n"
    text = (
        read_page(name)
        + command(f"{GATEWAY} http://127.0.0.1:8080/account/", "Unauthorized")
        + command(f"{GATEWAY} --user admin:a-long-random-password http://127.0.0.1:8080/account/", "v1 /account/")
        + save("adapters/uploads.py", uploads)
        + save("mesh/uploads.yaml", adapter)
        + command("head -c 2000000 /dev/zero > upload")
        + command(
            f'{GATEWAY} --header "expect:" --data-binary @upload http://127.0.0.1:8080/', "the upload is too large"
        )
        + rules(example(name, "user-agent"))
        + command(f"{GATEWAY} {STATUS} --user-agent GPTBot/1 http://127.0.0.1:8080/", "403")
    )
    play_in_example_mesh(text, environ, tmp_path, "--adapters adapters")


@needs_openssl
def test_https(environ: dict[str, str], tmp_path: Path) -> None:
    name = "gateway/https.md"
    gateway = example(name, "kind: Gateway")
    files = re.search(r"^tls: .*serverCertificate.*$", read_page(name), re.MULTILINE)
    secret = re.search(r"^meshd apply -f - (<<END\n.*?^END)$", read_page(name), re.MULTILINE | re.DOTALL)
    assert files
    assert secret
    with_files = gateway.replace("tls: {mode: SIMPLE}", files[0].replace(*TEST_CERTIFICATES))
    with_secret = gateway.replace("tls: {mode: SIMPLE}\n", example(name, "credentialName"))
    several = gateway.partition("  - port")[0] + textwrap.indent(example(name, "name: https-blog"), "  ")
    exceptions = example(name, "acme-challenge") + example(name, "exact: /health")
    serial = "openssl x509 -noout -serial"
    served = f"openssl s_client -connect 127.0.0.1:8443 -servername shop.example.com </dev/null | {serial}"
    text = (
        command("sh certificates.sh")
        + save("mesh/gateway.yaml", with_files)
        + command(https(), "v1 /")
        + command(f"{GATEWAY} {LOCATION} http://127.0.0.1:8080/cart", "301 https://shop.example.com/cart")
        # The gateway serves a replaced certificate.
        + command(
            "cd certs && openssl x509 -req -in shop.csr -CA ca.crt -CAkey ca.key -set_serial 7"
            " -copy_extensions copy -out shop.crt"
        )
        + command(served, "serial=07")
        + command("meshd cert show 127.0.0.1:8443 --sni shop.example.com")
        + save("mesh/gateway.yaml", several.replace(*TEST_CERTIFICATES))
        + command(https("blog", options=STATUS), "404")
        + command(https(), "v1 /")
        + command(f"cd certs && cat > ../mesh/secret.yaml {secret[1]}")
        + save("mesh/gateway.yaml", with_secret.replace("    tls: {httpsRedirect: true}\n", ""))
        + rules(exceptions)
        + service("certbot.internal", 80, "HTTP", 9002)
        + command(f"{GATEWAY} http://127.0.0.1:8080/.well-known/acme-challenge/a", "v2 /.well-known/acme-challenge/a")
        + command(f"{GATEWAY} {STATUS} http://127.0.0.1:8080/health", "200")
        + command(f"{GATEWAY} {LOCATION} http://127.0.0.1:8080/cart", "301 https://shop.example.com/cart")
        + command(https(), "v1 /")
    )
    play_in_example_mesh(text, environ, tmp_path)


@needs_openssl
def test_client_certificates_and_passthrough(environ: dict[str, str], tmp_path: Path) -> None:
    name = "gateway/client-certificates-and-passthrough.md"
    mutual = example(name, "mode: MUTUAL").replace(*TEST_CERTIFICATES)
    client = "--cert certs/client.crt --key certs/client.key"
    server = "openssl s_server -accept 127.0.0.1:9443 -cert certs/blog.crt -key certs/blog.key -WWW -quiet"
    text = (
        command("sh certificates.sh && echo blog > index.html")
        + save("mesh/gateway.yaml", mutual)
        + command(https(options=client), "v1 /")
        + command(f"{https()} || echo refused", "refused")
        + save("mesh/gateway.yaml", mutual.replace("MUTUAL", "OPTIONAL_MUTUAL"))
        + save("mesh/policy.yaml", example(name, "kind: AuthorizationPolicy"))
        + command(https(), "v1 /")
        + command(https(path="/admin", options=f'{STATUS} --header "host: shop.example.com"'), "403")
        + command(https(path="/admin", options=f'{client} --header "host: shop.example.com"'), "v1 /admin")
        + f"```sh background\n{server}\n```\n\n"
        + command("rm mesh/policy.yaml")
        + service("blog", 443, "TLS", 9443)
        + save("mesh/passthrough.yaml", example(name, "mode: PASSTHROUGH"))
        + command(https("blog", "/index.html"), "blog")
    )
    assert "reason=tls_handshake" in play_in_example_mesh(text, environ, tmp_path)
