"""The instructions for trusting the local CA. meshd itself changes no trust store. Pure.

Each command keeps what the client already trusts, including other roots of meshd. They may be printed in a container or
by a control plane, so the user's shell decides everything that depends on the user's machine.
"""

from __future__ import annotations

import hashlib
import shlex
from typing import Final

LOCAL_ISSUER: Final = "local CA"
"""The ``issuer`` of its certificates in `meshd cert list`."""
SAVED_ROOT: Final = "meshd-local-ca.crt"
"""The name for a copy of the root."""


def trust_commands(root: str, path: str, platform: str) -> dict[str, str]:
    """How each kind of client gets a root (PEM) from this file. ``platform``: the value of ``sys.platform``."""
    file = shlex.quote(path)
    # A store keeps one root for each name.
    name = f"meshd-local-ca-{hashlib.sha256(root.encode()).hexdigest()[:8]}"
    commands = {"curl": f"curl --cacert {file} URL", "Node.js": _node_command(file, name)}
    if platform == "darwin":
        commands["macOS"] = f"security add-trusted-cert -p ssl -k ~/Library/Keychains/login.keychain-db {file}"
    else:
        commands["Chromium"] = _chromium_command(file, name)
        copy = f"sudo install -m 644 {file} /usr/local/share/ca-certificates/{name}.crt"
        commands["Debian"] = f"{copy} && sudo update-ca-certificates"
    commands["Firefox"] = "import the file in Settings, Certificates, View Certificates, Authorities"
    return commands


def _node_command(file: str, name: str) -> str:
    """Node.js takes one file, and looks for a relative one in the directory of each process."""
    # The substitution reads the files before the shell empties the target, which is one of them the second time.
    read = f'roots=$(cat "${{NODE_EXTRA_CA_CERTS:-}}" 2>/dev/null || :; echo; cat {file})'
    return f'{read} && printf "%s\\n" "$roots" > ~/.{name}.pem && export NODE_EXTRA_CA_CERTS=~/.{name}.pem'


def _chromium_command(file: str, name: str) -> str:
    """Chromium 146 and later use the database in ~/.local/share only while ~/.pki/nssdb does not exist."""
    create = 'new=${XDG_DATA_HOME:-~/.local/share}/pki/nssdb; [ -d "$new" ] || mkdir -p ~/.pki/nssdb'
    snap = "~/snap/chromium/current"
    databases = f'"$new" ~/.pki/nssdb {snap}/.pki/nssdb {snap}/.local/share/pki/nssdb'
    add = f'certutil -d "sql:$db" -A -t C,, -n {name} -i {file}'
    return f'{create}; (for db in {databases}; do [ ! -d "$db" ] || {add} || exit; done)'


def trust_text(root: str, path: str, platform: str) -> str:
    """``trust_commands`` as indented lines."""
    commands = trust_commands(root, path, platform)
    return "\n".join(f"  {client + ':':<10}{command}" for client, command in commands.items())
