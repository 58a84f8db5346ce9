"""A real OpenID provider on loopback: Glewlwyd, with its own login page."""

from __future__ import annotations

import json
import shutil
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.support.servers.web import listens
from tests.support.system.http import fetch
from tests.support.system.ports import free_port
from tests.support.system.programs import ServerProcess

SCHEMA = Path("/usr/share/dbconfig-common/data/glewlwyd/install/sqlite3")
SHARED = Path("/usr/share/glewlwyd")
PASSWORD = "password"
"""That of all users, and of the administrator in a new database."""
USERS = {"staff": "staff@example.com", "sales": "sales@example.com", "guest": "guest@example.org"}
SCOPES = ["openid", "email", "profile", "tools"]
TYPES = {"html": "text/html", "css": "text/css", "js": "application/javascript", "json": "application/json"}


class Provider:
    """A running provider. Clients can also register themselves (RFC 7591)."""

    def __init__(self, url: str) -> None:
        self.url, self.issuer = url, f"{url}/api/oidc"
        session = fetch(
            f"{url}/api/auth/", "POST", {"username": "admin", "password": PASSWORD}, content_type=TYPES["json"]
        )
        self._cookie = session.headers["set-cookie"].partition(";")[0]

    def configure(self, path: str, method: str = "POST", **fields: object) -> None:
        response = fetch(f"{self.url}/api/{path}", method, fields, content_type=TYPES["json"], cookie=self._cookie)
        assert response.status == 200, response.text

    def register(self, client: str, secret: str, redirects: Sequence[str]) -> None:
        self.configure(
            "client/",
            client_id=client,
            name=client,
            confidential=True,
            password=secret,
            redirect_uri=list(redirects),
            authorization_type=["code", "refresh_token"],
            token_endpoint_auth_method=["client_secret_basic", "client_secret_post"],
            scope=[],
            enabled=True,
        )

    def log_in(self, page, user: str) -> None:
        """Fill in the forms of the provider for the first login of a user at a client."""
        page.fill("#username", user)
        page.fill("#password", PASSWORD)
        page.keyboard.press("Enter")
        grant = page.get_by_role("button", name="Grant access")
        grant.wait_for()
        for each in page.get_by_role("checkbox").all():
            each.check()
        grant.click()
        page.get_by_role("button", name="Continue").click()
        page.wait_for_url(lambda url: not url.startswith(self.url))


def _write_files(home: Path, port: int) -> None:
    with closing(sqlite3.connect(home / "database")) as database:
        database.executescript(f"PRAGMA synchronous = OFF; {SCHEMA.read_text()}")
    # The package has a directory in place of the settings of the pages.
    shutil.copytree(SHARED / "webapp", home / "pages", ignore=shutil.ignore_patterns("config.json", "*.map"))
    shutil.copy(SHARED / "templates/config.json", home / "pages")
    settings = {
        "port": port,
        "bind_address": "127.0.0.1",
        "external_url": f"http://127.0.0.1:{port}",
        "login_url": "login.html",
        "api_prefix": "api",
        "static_files_path": f"{home}/pages/",
        "log_mode": "console",
        "log_level": "DEBUG",
        "cookie_secure": 0,
        "admin_scope": "g_admin",
        "profile_scope": "g_profile",
        **{f"{each}_module_path": f"/usr/lib/glewlwyd/{each}" for each in ("user", "client", "plugin")},
        "user_auth_scheme_module_path": "/usr/lib/glewlwyd/scheme",
    }
    types = ", ".join(f'{{extension = ".{name}"; mime_type = "{value}"}}' for name, value in TYPES.items())
    lines = [f"{name} = {json.dumps(value)}" for name, value in settings.items()]
    lines += [f'database = {{type = "sqlite3"; path = "{home}/database"}}', f"static_files_mime_types = ({types})"]
    (home / "settings").write_text("\n".join(lines) + "\n")


def _protocol_settings(issuer: str, resources: Sequence[str]) -> dict[str, object]:
    key, pem = rsa.generate_private_key(65537, 2048), serialization.Encoding.PEM
    return {
        "iss": issuer,
        "jwt-type": "rsa",
        "jwt-key-size": "256",
        "key": key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode(),
        "cert": key.public_key().public_bytes(pem, serialization.PublicFormat.SubjectPublicKeyInfo).decode(),
        "access-token-duration": 3600,
        "refresh-token-duration": 3600,
        "code-duration": 600,
        "subject-type": "public",
        "email-claim": "mandatory",
        "allowed-scope": SCOPES,
        "resource-scope": {each: list(resources) for each in SCOPES},
        **dict.fromkeys(("auth-type-code-enabled", "auth-type-refresh-enabled", "jwks-show", "pkce-allowed"), True),
        **dict.fromkeys(("register-client-allowed", "resource-allowed", "allow-non-oidc"), True),
    }


@contextmanager
def openid_provider(home: Path, resources: Sequence[str] = ()) -> Iterator[Provider]:
    """Start a provider with ``USERS``. Clients may ask for tokens whose audience is one of ``resources`` (RFC 8707)."""
    program, port = shutil.which("glewlwyd"), free_port()
    if program is None or not SCHEMA.exists():
        pytest.skip("needs the Debian package glewlwyd")
    home.mkdir()
    _write_files(home, port)
    with ServerProcess([program, f"--config-file={home}/settings"], home / "log", lambda: listens(port)):
        provider = Provider(f"http://127.0.0.1:{port}")
        for name in SCOPES:
            path, method = (f"scope/{name}", "PUT") if name == "openid" else ("scope/", "POST")
            provider.configure(
                path, method, name=name, display_name=name, description=name, password_required=True, scheme={}
            )
        for name, email in USERS.items():
            provider.configure(
                "user/", username=name, name=name, email=email, password=PASSWORD, scope=SCOPES, enabled=True
            )
        parameters = _protocol_settings(provider.issuer, resources)
        provider.configure("mod/plugin/", module="oidc", name="oidc", display_name="oidc", parameters=parameters)
        yield provider
