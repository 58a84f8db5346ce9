"""Replaces the ACME CA in a test's mesh: each host gets its automatic certificate at once, without an order."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from meshd.certs.acme.snapshot import OrderedCertificates, problem_of_host
from meshd.certs.spiffe.svid import SecretMaterial
from meshd.certs.x509.ca_keys import ROOT_LIFETIME, CaMaterial, hash_for, key_id, load_key, make_root, to_pem
from meshd.certs.x509.crypto import key_to_pem, load_certificates, start_certificate
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.model.resource import NamedResource
from meshd.config.model.secrets import automatic_hosts
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot.root import ACME_CERTIFICATE
from meshd.testing.machines import START_TIME


class WebAuthority:
    """A CA that the clients outside the mesh trust. Its certificates last as long as its root. Created by the mesh."""

    def __init__(self) -> None:
        self._issued: dict[str, SecretMaterial] = {}

    @cached_property
    def _root(self) -> CaMaterial:
        return make_root("test CA", START_TIME)

    @property
    def root_pem(self) -> str:
        """Its root certificate."""
        return self._root.certificate_pem

    def certificates_for(self, documents: Iterable[Document]) -> OrderedCertificates | None:
        """The certificates so far, including those that these resources need; None if there are none."""
        gateways = (NamedResource.of(each, each.resource) for each in documents if isinstance(each.resource, Gateway))
        for host in sorted(automatic_hosts(gateways)):
            name = f"{ACME_CERTIFICATE}{host}"
            if name not in self._issued and not problem_of_host(host, uses_dns=True):
                self._issued[name] = SecretMaterial(name, "1", *self._issue(host))
        return OrderedCertificates(dict(self._issued)) if self._issued else None

    def _issue(self, host: str) -> tuple[str, str]:
        key, signer = ec.generate_private_key(ec.SECP256R1()), load_key(self._root.key_pem)
        (root,) = load_certificates(self.root_pem)
        begin, end = root.not_valid_before_utc.timestamp(), START_TIME + ROOT_LIFETIME
        certificate = (
            start_certificate(x509.Name([]), root.subject, key.public_key(), begin, end)
            .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=True)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id(root)), critical=False)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .sign(signer, hash_for(signer))
        )
        return to_pem(certificate), key_to_pem(key)
