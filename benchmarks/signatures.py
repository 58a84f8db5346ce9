"""How many certificates an authority signs in a second of one processor, each for another request.

Beside it stands what of that time OpenSSL takes: to verify the request's signature, and to sign.
The parts are measured in turns, so that what else happens on the machine meets all of them.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Callable

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from benchmarks.figures import Figure, Goal
from benchmarks.lab import Lab
from meshd.app.process.runtime import GC_THRESHOLD
from meshd.certs.authority import CertificateAuthority, Subject
from meshd.certs.x509.ca_keys import make_root
from meshd.certs.x509.crypto import make_key_and_request

REQUESTS = 50
"""More than the authority remembers."""
DOMAIN = "cluster.local"


def speed(lab: Lab) -> list[Figure]:
    """Signatures a second, and OpenSSL's share of the time."""
    threshold = gc.get_threshold()
    # As a process of meshd's is.
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD, 20, 20)
    try:
        return _measure(lab)
    finally:
        gc.set_threshold(*threshold)
        gc.unfreeze()


def _measure(lab: Lab) -> list[Figure]:
    authority = CertificateAuthority(make_root(DOMAIN, time.time()), DOMAIN, time.time)
    subject = Subject(f"spiffe://{DOMAIN}/ns/default/sa/reviews")
    texts = [make_key_and_request().csr_pem for _ in range(REQUESTS)]
    requests = [x509.load_pem_x509_csr(each.encode()) for each in texts]
    key, algorithm = ec.generate_private_key(ec.SECP256R1()), ec.ECDSA(hashes.SHA256())
    whole, openssl = [], []
    until = time.monotonic() + lab.terms.rounds * lab.terms.seconds
    while time.monotonic() < until:
        whole.append(_cost(lambda: [authority.issue(each, subject) for each in texts]))
        verifying = _cost(lambda: [each.is_signature_valid for each in requests])
        openssl.append(
            verifying + _cost(lambda: [key.sign(each.tbs_certrequest_bytes, algorithm) for each in requests])
        )
    lab.say(f"# {len(whole)} turns of {REQUESTS} certificates")
    # The quickest turns: it is the same work each time, and what is more was taken by other programs.
    rate, share = 1 / min(whole), 100 * min(openssl) / min(whole)
    return [
        Figure("certificates signed in a second of one processor", rate, "/s", Goal(2000, 3000)),
        Figure("of that time in OpenSSL", share, "%"),
    ]


def _cost(work: Callable[[], object]) -> float:
    """Seconds of processor time for one of the requests."""
    began = time.process_time()
    work()
    return (time.process_time() - began) / REQUESTS
