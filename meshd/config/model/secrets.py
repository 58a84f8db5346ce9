"""Decides which proxy gets which private material, and reads it from Secrets and ConfigMaps. Pure.

Source: Istio's ``pilot/pkg/credentials/kube``: ``tls.crt``, ``tls.key``, ``ca.crt`` and ``ca.crl``, or ``cert``,
``key``, ``cacert`` and ``crl``.
"""

from __future__ import annotations

import base64
import hashlib
import json
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from enum import Enum
from itertools import product
from typing import Any, Final
from weakref import WeakKeyDictionary

from meshd.config.extensions.egress_policy import EgressPolicy
from meshd.config.kinds.fields import DEFAULT_NAMESPACE, Map
from meshd.config.kinds.kubernetes import Secret
from meshd.config.kinds.networking.proxies import Gateway, ServerTLSmode
from meshd.config.model.discovery.kubernetes import GATEWAY_ACCOUNT
from meshd.config.model.gateway_api.annotations import CONFIG_MAP, CREDENTIAL
from meshd.config.model.hosts import GATEWAY_NAMESPACE
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.replacement import CHART_NAMESPACE
from meshd.config.model.resource import NamedResource
from meshd.config.validation.fields import HTTP, parse_protocol_name
from meshd.config.validation.gateway import names_no_certificate
from meshd.config.yaml.document import Document
from meshd.protocol.messages.proxy import MAX_PEM_SIZE, MAX_SECRET_SIZE, SecretResponse
from meshd.protocol.snapshot.root import ACME_CERTIFICATE, ACME_CHALLENGE, SecretRef
from meshd.text import NotText, read_text

KUBERNETES_PREFIX: Final = "kubernetes://"
CA_SUFFIX: Final = "-cacert"
"""The suffix of a certificate's name that means the CA certificates for the verification of clients."""
CONFIG_MAP_PREFIX: Final = "configmap/"
"""The prefix of a ConfigMap's name among Secrets; no Secret has such a name."""
PASSWORD_FILE: Final = "htpasswd://"  # noqa: S105 - a scheme
"""The prefix of ``NAMESPACE/NAME`` for the password hashes in the key ``auth`` of a Secret."""
PASSWORD_MAP: Final = "htpasswd-map://"  # noqa: S105 - a scheme
"""The same for a Secret with one key for each user."""
LIST_ENTRIES: Final = "entries://"
"""The same for the key ``entries``, which has the API keys or other entries of an AccessList."""
PASSWORD_PREFIXES: Final = (PASSWORD_FILE, PASSWORD_MAP, LIST_ENTRIES)
HEADER_CREDENTIAL: Final = "credential://"
"""The prefix of ``NAMESPACE/NAME`` for the value of a header, which is in the key ``CREDENTIAL_KEY``."""
CREDENTIAL_KEY: Final = "credential"
"""The key is fixed, so that the author of an EgressPolicy cannot have any other Secret sent to a host."""
MAX_CREDENTIAL_SIZE: Final = 8000
"""Common servers accept 8 KiB for one header line."""
_INLINE_USERS: Final = "Password/"
"""The prefix of a Password's name among Secrets, for its field ``users``."""
VERSION_LENGTH: Final = 16
_GATEWAY_ACCOUNTS: Final = ("istio-ingressgateway", GATEWAY_ACCOUNT)
_ALL_HOSTS: Final = "/"
"""No Gateway can name this host."""
_MESH_MODES: Final = (ServerTLSmode.ISTIO_MUTUAL, ServerTLSmode.AUTO_PASSTHROUGH)
_PEM_KEYS: Final = frozenset({"tls.crt", "cert", "tls.key", "key", "ca.crt", "cacert", "ca.crl", "crl"})
_SIGNATURE_SIZE: Final = 16
"""The first bytes of a binary value, from which ``pem_problem`` recognizes its format."""


class KeyAccess(Enum):
    """Which of the keys for its namespace Kubernetes RBAC leaves to an identity."""

    ALL = "all"
    GATEWAY_API = "gateway-api"
    """Those that Gateways of the Gateway API refer to, and the entries of Passwords and AccessLists."""
    NONE = "none"


def may_have_key(
    namespace: str,
    service_account: str,
    name: str,
    granted: Collection[tuple[str, str]],
    access: KeyAccess = KeyAccess.ALL,
) -> bool:
    """Whether an identity may have the private key or the password hashes of a secret.

    Only ``credential_grants`` also make such a decision. It takes only what a certificate proves, because a proxy declares its own kind,
    labels and name. ``granted`` is ``Mesh.gateway_secrets``, or ``acme_grants`` for an automatic certificate.
    """
    if name.startswith(PASSWORD_FILE) and f"/{_INLINE_USERS}" in name:
        # Kubernetes has no such Secret, so its RBAC does not apply.
        return (namespace, name) in granted
    if access is KeyAccess.NONE:
        return False
    if access is KeyAccess.GATEWAY_API and not name.startswith((CREDENTIAL, *PASSWORD_PREFIXES)):
        return False
    if name.startswith((ACME_CERTIFICATE, ACME_CHALLENGE)):
        host = name.removeprefix(ACME_CHALLENGE).removeprefix(ACME_CERTIFICATE)
        # Every Gateway and workload that names no namespace is in this one, so it does not show a common owner.
        is_owner = (namespace, host) in granted and (
            namespace != DEFAULT_NAMESPACE or service_account in _GATEWAY_ACCOUNTS
        )
        return is_owner or (namespace, _ALL_HOSTS) in granted
    if name.startswith(KUBERNETES_PREFIX):
        return split_secret_name(name, namespace) is not None
    is_private = name.startswith(PASSWORD_PREFIXES) or (name.startswith(CREDENTIAL) and not name.endswith(CA_SUFFIX))
    return is_private and (namespace, name) in granted


def acme_grants(
    gateways: Iterable[NamedResource[Gateway]], root_namespace: str, owners: Iterable[tuple[str, str]]
) -> frozenset[tuple[str, str]]:
    """The namespaces, each with a host whose automatic certificate it may have.

    If the certificate would be valid for a host that another namespace serves with TLS, it stays with its previous
    owner (``OrderedCertificates.owners``), or else belongs to none of them. The age of a Gateway cannot decide, because
    its author can write any time into a file.
    """
    wanted: set[tuple[str, str]] = set()
    # The namespaces by their hosts, by the wildcard that covers such a host, and by hosts with other certificates.
    named, covered, external = (defaultdict[str, set[str]](set) for _ in range(3))
    for namespace, host, is_automatic in _tls_hosts(gateways):
        name = host.removesuffix(".")
        named[name].add(namespace)
        covered[_wildcard_of(name)].add(namespace)
        if is_automatic:
            wanted.add((namespace, host))
        else:
            external[name].add(namespace)

    def is_exclusive(namespace: str, host: str) -> bool:
        # An automatic wildcard covers one label. Any other certificate may have each name that its server matches.
        patterns = ("*", *(f"*{host[index:]}" for index, each in enumerate(host) if each == "."))
        users = (named[host], named[_wildcard_of(host)], covered[host], *(external[each] for each in patterns))
        return all(each <= {namespace} for each in users)

    granted = {each for each in wanted if is_exclusive(*each)} | wanted.intersection(owners)
    return frozenset({(GATEWAY_NAMESPACE, _ALL_HOSTS), (root_namespace, _ALL_HOSTS), *granted})


def automatic_hosts(gateways: Iterable[NamedResource[Gateway]]) -> set[str]:
    """The hosts of all servers that need an automatic certificate."""
    return {host for _, host, is_automatic in _tls_hosts(gateways) if is_automatic}


def _tls_hosts(gateways: Iterable[NamedResource[Gateway]]) -> Iterator[tuple[str, str, bool]]:
    """The namespace and host of each certificate for external clients, and whether it is automatic."""
    for gateway in gateways:
        for server in gateway.resource.servers:
            # A plaintext server has ``tls`` for its redirect.
            is_plain = parse_protocol_name(server.port.protocol) in HTTP
            is_automatic = names_no_certificate(server.tls)
            if is_automatic or (server.tls is not None and server.tls.mode not in _MESH_MODES and not is_plain):
                yield from ((gateway.namespace, each.rpartition("/")[2].lower(), is_automatic) for each in server.hosts)


def _wildcard_of(host: str) -> str:
    return f"*.{host.partition('.')[2]}"


def policy_secret(policy: NamedResource[Any]) -> str:
    """The name in a snapshot for the private entries of a Password or an AccessList; "" if there are none."""
    if policy.kind == "Password" and not policy.resource.file:
        return f"{PASSWORD_FILE}{policy.namespace}/{policy.resource.secret or _INLINE_USERS + policy.name}"
    if policy.kind == "AccessList" and policy.resource.secret:
        return f"{LIST_ENTRIES}{policy.namespace}/{policy.resource.secret}"
    return ""


def policy_grants(policies: Iterable[NamedResource[Any]], root_namespace: str) -> Iterator[tuple[str, str]]:
    """The namespaces, each with a ``policy_secret`` that it may have.

    A selector grants nothing, because a proxy declares its own labels. So the secrets of the root namespace go only to
    the namespaces of the mesh's own gateways.
    """
    for policy in policies:
        if name := policy_secret(policy):
            yield policy.namespace, name
            if policy.namespace in (root_namespace, GATEWAY_NAMESPACE):
                yield from ((GATEWAY_NAMESPACE, name), (CHART_NAMESPACE, name))


def credential_name(namespace: str, secret: str) -> str:
    """The name in a snapshot for the value of a header."""
    return f"{HEADER_CREDENTIAL}{namespace}/{secret}"


def credential_grants(policies: Iterable[NamedResource[EgressPolicy]]) -> Iterator[tuple[str, str]]:
    """Each ``_credential_holder`` with a ``credential_name`` that it may have.

    Kubernetes RBAC does not apply, because a Role to list Secrets would give the key to the application too.
    """
    for policy in policies:
        spec = policy.resource
        for account, key in product(spec.accounts(policy.namespace), spec.keys):
            name = credential_name(policy.namespace, key.secret)
            yield account, name
            if spec.allowIntercepts:
                yield f"{account}/intercept", name


def _credential_holder(scope: ProxyAttributes) -> str:
    """What the certificate of a proxy proves. That of an intercept is valid only for an intercept."""
    account = f"{scope.namespace}/{scope.service_account}"
    return f"{account}/intercept" if scope.intercept else account


def credential_problem(text: str) -> str:
    """Why a text without surrounding whitespace cannot be the value of a header; "" if it can. It quotes nothing."""
    if not text:
        return "is empty"
    if len(text) > MAX_CREDENTIAL_SIZE:
        return f"has more than {MAX_CREDENTIAL_SIZE} characters"
    if "\n" in text:
        return "has several lines, but a header has only one"
    if not (text.isascii() and text.isprintable()):
        return "has a character that is not printable ASCII"
    return ""


def credential_ref(secrets: Mapping[tuple[str, str], Secret], name: str) -> SecretRef:
    """The reference to the value of a header. An invalid one counts as missing."""
    secret = secret_at(secrets, name, "")
    return SecretRef(name, version(secret) if secret is not None and _credential(secret) else "")


def _credential(secret: Secret) -> str:
    """The value of a header; "" if it is invalid."""
    text = credential_text(secret)
    return "" if credential_problem(text) else text


def credential_text(secret: Secret) -> str:
    """The key ``CREDENTIAL_KEY``, without the line end of the file from which it came."""
    return value_of(secret, CREDENTIAL_KEY).strip()


def inline_users(policies: Iterable[NamedResource[Any]]) -> dict[tuple[str, str], Secret]:
    """The ``users`` of Passwords in the form of ``Mesh.secrets``, so that no snapshot contains a hash."""
    return {
        (each.namespace, _INLINE_USERS + each.name): Secret(stringData=Map({"auth": "\n".join(each.resource.users)}))
        for each in policies
        if each.kind == "Password" and each.resource.users
    }


def find_secret(
    secrets: Mapping[tuple[str, str], Secret],
    scope: ProxyAttributes,
    name: str,
    granted: Collection[tuple[str, str]] = (),
    access: KeyAccess = KeyAccess.ALL,
) -> SecretResponse | None:
    """A secret by its name in a snapshot; None if it does not exist, or if the proxy may not have it.

    Args:
        secrets: By namespace and name (``Mesh.secrets``).
        scope: The proxy.
        name: ``kubernetes://NAME`` in the proxy's own namespace,
            ``kubernetes-gateway://NAMESPACE/NAME``, or ``configmap://NAMESPACE/NAME``, which all proxies may have.
            Names of files on the proxy's machine have no result here.
        granted: Secrets that proxies of other namespaces may have too (``Mesh.gateway_secrets``).
        access: What Kubernetes RBAC allows.
    """
    if name.startswith(HEADER_CREDENTIAL):
        secret = secret_at(secrets, name, "") if (_credential_holder(scope), name) in granted else None
        return None if secret is None else SecretResponse(name, version(secret), key=_credential(secret))
    # A key would stay on the developer's machine after the end of the intercept.
    has_key = not scope.intercept and may_have_key(scope.namespace, scope.service_account, name, granted, access)
    if name.startswith(PASSWORD_PREFIXES):
        secret = secret_at(secrets, name, "") if has_key else None
        return None if secret is None else SecretResponse(name, version(secret), key=password_file(secret, name))
    names = (name, name.removesuffix(CA_SUFFIX))
    if name.startswith(CREDENTIAL) and not any((scope.namespace, each) in granted for each in names):
        return None
    secret = secret_at(secrets, name, scope.namespace)
    if secret is None:
        return None
    key_pair = (value_of(secret, "tls.crt", "cert"), value_of(secret, "tls.key", "key")) if has_key else ("", "")
    texts = (*key_pair, value_of(secret, "ca.crt", "cacert"), value_of(secret, "ca.crl", "crl"))
    # A proxy refuses only the connections that need an empty secret. An error would stop its whole configuration.
    return SecretResponse(name, version(secret), *(texts if max(map(len, texts)) <= MAX_SECRET_SIZE else ()))


_PASSWORD_FILES: WeakKeyDictionary[Secret, dict[str, str]] = WeakKeyDictionary()
"""A proxy without a control plane asks for them in each request."""


def password_file(secret: Secret, name: str) -> str:
    """The text that proxies get for a name with one of the ``PASSWORD_PREFIXES``."""
    texts = _PASSWORD_FILES.setdefault(secret, {})
    if name not in texts:
        texts[name] = _decode_password_file(secret, name)
    return texts[name]


def _decode_password_file(secret: Secret, name: str) -> str:
    """Hashes as in htpasswd, or list entries; "" if they are too large. Proxies protect them like a private key."""
    lines = (f"{user}:{value_of(secret, user).strip()}" for user in sorted({*secret.data, *secret.stringData}))
    key = "entries" if name.startswith(LIST_ENTRIES) else "auth"
    text = "\n".join(lines) if name.startswith(PASSWORD_MAP) else value_of(secret, key)
    return text if len(text) <= MAX_PEM_SIZE else ""


def secret_at(secrets: Mapping[tuple[str, str], Secret], name: str, namespace: str) -> Secret | None:
    """The content for the name of a secret in a snapshot. CA certificates may be in the same Secret as the certificate."""
    key = split_secret_name(name, namespace)
    if key is None:
        return None
    secret = secrets.get(key)
    if secret is None and name.endswith(CA_SUFFIX):
        secret = secrets.get((key[0], key[1].removesuffix(CA_SUFFIX)))
    return secret


def available_secret_names(
    scope: ProxyAttributes, secrets: Mapping[tuple[str, str], Secret], granted: Collection[tuple[str, str]]
) -> Iterator[str]:
    """All names for which a proxy gets a secret; the arguments are those of ``find_secret``."""
    for (namespace, name), secret in secrets.items():
        if name.startswith(CONFIG_MAP_PREFIX):
            yield f"{CONFIG_MAP}{namespace}/{name.removeprefix(CONFIG_MAP_PREFIX)}{CA_SUFFIX}"
        elif namespace == scope.namespace and not name.startswith(_INLINE_USERS):
            yield f"{KUBERNETES_PREFIX}{name}"
            if (namespace, f"{name}{CA_SUFFIX}") not in secrets and value_of(secret, "ca.crt", "cacert"):
                yield f"{KUBERNETES_PREFIX}{name}{CA_SUFFIX}"
    for name in sorted(name for namespace, name in granted if namespace == scope.namespace):
        names = (
            (name,) if name.endswith(CA_SUFFIX) or name.startswith(PASSWORD_PREFIXES) else (name, f"{name}{CA_SUFFIX}")
        )
        yield from (each for each in names if secret_at(secrets, each, "") is not None)
    credentials = sorted(name for holder, name in granted if holder == _credential_holder(scope))
    yield from (name for name in credentials if secret_at(secrets, name, "") is not None)


def ca_config_maps(config_maps: Iterable[Document]) -> dict[tuple[str, str], Secret]:
    """The ConfigMaps that contain CA certificates, in the form of ``Mesh.secrets``."""
    return {
        (each.namespace, f"{CONFIG_MAP_PREFIX}{each.name}"): Secret(stringData=each.resource.data)
        for each in config_maps
        if not each.resource.data.keys().isdisjoint(("ca.crt", "cacert"))
    }


def value_of(secret: Secret, *names: str) -> str:
    """The text of the first of these keys that has one; "" if none has, or if none can be decoded.

    A binary value in place of PEM is not "", because a proxy would then use the system's roots, or no revocation list.
    """
    for name in names:
        if text := secret.stringData.get(name, ""):
            return text
        if data := secret.data.get(name, ""):
            try:
                source = base64.b64decode(data, validate=True)
            except ValueError:
                return ""
            try:
                return read_text(source)
            except NotText:
                # Blocks are ASCII. The text around them may have another encoding.
                kept = source if b"-----BEGIN " in source else source[:_SIGNATURE_SIZE]
                return kept.decode("ascii", "replace") if name in _PEM_KEYS else ""
    return ""


def split_secret_name(name: str, namespace: str) -> tuple[str, str] | None:
    """Namespace and name of a Secret by its name in a snapshot; None for other names.

    Args:
        name: ``kubernetes://NAME``, ``kubernetes-gateway://NAMESPACE/NAME`` or ``configmap://NAMESPACE/NAME``.
        namespace: The namespace of the proxy, for Secrets without a namespace.
    """
    if name.startswith(KUBERNETES_PREFIX):
        # The name may contain the namespace, but proxies may not have Secrets of other namespaces.
        owner, _, short_name = name.removeprefix(KUBERNETES_PREFIX).rpartition("/")
        return (namespace, short_name) if owner in {"", namespace} else None
    if name.startswith((CREDENTIAL, HEADER_CREDENTIAL, *PASSWORD_PREFIXES)):
        owner, _, short_name = name.partition("://")[2].partition("/")
        return owner, short_name
    if name.startswith(CONFIG_MAP):
        owner, slash, short_name = name.removeprefix(CONFIG_MAP).rpartition("/")
        return owner if slash else namespace, f"{CONFIG_MAP_PREFIX}{short_name}"
    return None


_VERSIONS: WeakKeyDictionary[Secret, str] = WeakKeyDictionary()
"""An ordinary cache would keep the keys of deleted Secrets in memory."""


def version(secret: Secret) -> str:
    """A digest that changes with the content and does not reveal it."""
    version = _VERSIONS.get(secret)
    if version is None:
        content = json.dumps([sorted(secret.data.items()), sorted(secret.stringData.items())])
        digest = hashlib.sha256(b"meshd secret version\0" + content.encode())
        version = _VERSIONS[secret] = digest.hexdigest()[:VERSION_LENGTH]
    return version
