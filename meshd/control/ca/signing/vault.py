"""The address of the Vault server that signs for the mesh, and the login method. Pure values."""

from __future__ import annotations

from pathlib import Path

import attrs

from meshd.errors import ConfigError

SERVICE_ACCOUNT_TOKEN_FILE = Path("/var/run/secrets/kubernetes.io/serviceaccount/token")
"""The token file that Kubernetes creates."""
LOGIN_FORMS = (
    "token:FILE, approle:ROLE_ID:SECRET_ID_FILE, kubernetes:ROLE[:TOKEN_FILE] or cert:CERTIFICATE_FILE:KEY_FILE[:ROLE]"
)


@attrs.frozen
class Login:
    """How to log in. The files are read for each login, because other programs renew them."""

    method: str = "token"
    """``token``, ``approle``, ``kubernetes`` or ``cert``."""
    mount: str = ""
    """The mount path of the method in Vault; "" is the method's name."""
    role: str = ""
    """The role ID for AppRole, otherwise the role's name; "" lets Vault choose (``cert``)."""
    secret: Path | None = None
    """The file with the token, the secret ID of AppRole, or the service account token."""
    token: str = attrs.field(default="", repr=False)
    """The token itself, if it is not in a file."""
    certificate: Path | None = None
    key: Path | None = None

    @classmethod
    def parse(cls, text: str) -> Login:
        """Parse one of ``LOGIN_FORMS``. If Vault has the method at another path, write ``approle@MOUNT``.

        Raises:
            ConfigError: the text has another form.
        """
        named, *rest = text.split(":")
        method, _, mount = named.partition("@")
        match method, rest:
            case "token", [file] if file and not mount:
                return cls(secret=Path(file))
            case "approle", [role, file] if role and file:
                return cls(method, mount, role, Path(file))
            case "kubernetes", [role] if role:
                return cls(method, mount, role, SERVICE_ACCOUNT_TOKEN_FILE)
            case "kubernetes", [role, file] if role and file:
                return cls(method, mount, role, Path(file))
            case "cert", [certificate, key, *role] if certificate and key and len(role) < 2:
                return cls(method, mount, "".join(role), certificate=Path(certificate), key=Path(key))
        raise ConfigError(f"{text!r} is not a valid Vault login: expected {LOGIN_FORMS}")


@attrs.frozen
class VaultSettings:
    """The address of a Vault server and its CA."""

    url: str
    """``https://vault.example.com:8200``."""
    mount: str = "pki"
    """The mount path of the CA; ``pki/issuer/NAME`` for one of several issuers."""
    login: Login = Login()
    roots: Path | None = None
    """The root certificates for the connection to Vault; None: the system's certificate authorities."""
    namespace: str = ""
    ttl: float = 7 * 86400.0
    """The requested lifetime of an intermediate."""

    @property
    def origin(self) -> str:
        """The address of the CA, for messages."""
        return f"{self.url}/{self.mount}"
