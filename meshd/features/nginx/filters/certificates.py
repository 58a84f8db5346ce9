"""Checks the client certificate of a request, and describes it in the headers ``ssl-client-*``. Pure."""

from __future__ import annotations

from urllib.parse import quote

from meshd.certs.x509.details import subject_and_issuer
from meshd.features.nginx.filters.request import NginxRequest
from meshd.features.nginx.filters.variables import Names, compile_header
from meshd.protocol.snapshot.nginx import ClientCertificate
from meshd.protocol.snapshot.pcre import find_groups
from meshd.request.exchange import Reply


class CertificateCheck:
    """The rules of one host.

    Raises (when created):
        ConfigError: the pattern or the template is invalid.
    """

    def __init__(self, rules: ClientCertificate, resource: str, names: Names) -> None:
        self._rules = rules
        self._resource = resource
        self._match_subject = find_groups(rules.subject)
        self._error_page = compile_header(rules.error_page, names)

    def __call__(self, request: NginxRequest) -> Reply | None:
        rules, headers, tls = self._rules, request.headers, request.exchange.tls_info()
        if tls is None or not tls.peer_certificate:
            headers.set(b"ssl-client-verify", b"NONE")
            return self._missing(request) if rules.required else self._check_subject(request, b"")
        if rules.max_intermediates is not None and tls.peer_intermediates > rules.max_intermediates:
            reason = f"the chain of the client certificate is too long: raise auth-tls-verify-depth of {self._resource}"
            return self._refusal(
                request, Reply(400, b"The SSL certificate error", detail="client_certificate_denied", reason=reason)
            )
        subject, issuer = subject_and_issuer(tls.peer_certificate)
        result = b"SUCCESS" if tls.trusted else b"FAILED:unable to verify the certificate"
        escaped = quote(tls.peer_pem(), safe="").encode()
        request.variables.update(
            ssl_client_verify=result, ssl_client_s_dn=subject, ssl_client_i_dn=issuer, ssl_client_escaped_cert=escaped
        )
        headers.set(b"ssl-client-verify", result)
        headers.set(b"ssl-client-subject-dn", subject)
        headers.set(b"ssl-client-issuer-dn", issuer)
        if rules.forwarded:
            headers.set(b"ssl-client-cert", escaped)
        return self._check_subject(request, subject)

    def _check_subject(self, request: NginxRequest, subject: bytes) -> Reply | None:
        if (groups := self._match_subject(subject)) is None:
            reason = f"the subject of the client certificate does not match auth-tls-match-cn of {self._resource}"
            return Reply(403, b"client certificate unauthorized", detail="client_certificate_denied", reason=reason)
        if self._rules.subject and request.needs_server_script:
            request.groups = groups
        return None

    def _missing(self, request: NginxRequest) -> Reply:
        body, reason = b"No required SSL certificate was sent", f"{self._resource} requires a client certificate"
        return self._refusal(request, Reply(400, body, detail="client_certificate_missing", reason=reason))

    def _refusal(self, request: NginxRequest, reply: Reply) -> Reply:
        if self._rules.error_page:
            reply.status, reply.body, reply.headers = 302, b"", ((b"location", self._error_page(request)),)
        return reply
