"""The protobuf messages of the Workload API and of SDS. Loading this module loads the protobuf library.

Sources: ``workloadapi.proto`` of SPIFFE, and Envoy's ``discovery.proto``, ``secret.proto`` and their imports, with
only the necessary fields.
"""

from __future__ import annotations

from meshd.net.grpc.messages import declare

WORKLOAD = declare(
    "meshd.workload",
    {
        "X509SVID": {
            "spiffe_id": (1, "string"),
            "x509_svid": (2, "bytes"),
            "x509_svid_key": (3, "bytes"),
            "bundle": (4, "bytes"),
            "hint": (5, "string"),
        },
        "X509SVIDResponse": {
            "svids": (1, "repeated X509SVID"),
            "crl": (2, "repeated bytes"),
            "federated_bundles": (3, "map<string, bytes>"),
        },
        "X509BundlesResponse": {"crl": (1, "repeated bytes"), "bundles": (2, "map<string, bytes>")},
        "JWTSVIDRequest": {"audience": (1, "repeated string"), "spiffe_id": (2, "string")},
        "JWTSVID": {"spiffe_id": (1, "string"), "svid": (2, "string"), "hint": (3, "string")},
        "JWTSVIDResponse": {"svids": (1, "repeated JWTSVID")},
        "JWTBundlesResponse": {"bundles": (1, "map<string, bytes>")},
        "ValidateJWTSVIDRequest": {"audience": (1, "string"), "svid": (2, "string")},
        "ValidateJWTSVIDResponse": {"spiffe_id": (1, "string"), "claims": (2, "google.protobuf.Struct")},
    },
)

SECRETS = declare(
    "meshd.secrets",
    {
        "Status": {"code": (1, "int32"), "message": (2, "string")},
        "Node": {"id": (1, "string"), "metadata": (3, "google.protobuf.Struct")},
        "DiscoveryRequest": {
            "version_info": (1, "string"),
            "node": (2, "Node"),
            "resource_names": (3, "repeated string"),
            "type_url": (4, "string"),
            "response_nonce": (5, "string"),
            "error_detail": (6, "Status"),
        },
        "DiscoveryResponse": {
            "version_info": (1, "string"),
            "resources": (2, "repeated google.protobuf.Any"),
            "type_url": (4, "string"),
            "nonce": (5, "string"),
        },
        "DataSource": {"inline_bytes": (2, "bytes")},
        "TlsCertificate": {"certificate_chain": (1, "DataSource"), "private_key": (2, "DataSource")},
        "TypedExtensionConfig": {"name": (1, "string"), "typed_config": (2, "google.protobuf.Any")},
        "CertificateValidationContext": {
            "trusted_ca": (1, "DataSource"),
            "custom_validator_config": (12, "TypedExtensionConfig"),
        },
        "Secret": {
            "name": (1, "string"),
            "tls_certificate": (2, "TlsCertificate"),
            "validation_context": (4, "CertificateValidationContext"),
        },
        "TrustDomain": {"name": (1, "string"), "trust_bundle": (2, "DataSource")},
        "SpiffeValidator": {"trust_domains": (1, "repeated TrustDomain")},
    },
)
