"""A token issuer for experiments; see docs/security/user-tokens.md.

It writes its public key to keys.json, and two tokens that are valid for an hour to admin.jwt and staff.jwt.
"""

import json
import time
from base64 import urlsafe_b64encode
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey


def base64url(data: bytes) -> str:
    """The encoding of all parts of a token."""
    return urlsafe_b64encode(data).rstrip(b"=").decode()


key = Ed25519PrivateKey.generate()
public = {"kty": "OKP", "crv": "Ed25519", "kid": "1", "x": base64url(key.public_key().public_bytes_raw())}
Path("keys.json").write_text(json.dumps({"keys": [public]}))
expiry = int(time.time()) + 3600  # noqa: TID251 - a script, without a clock to pass in
for group in ("admin", "staff"):
    claims = {"iss": "http://issuer.example", "sub": f"{group}-1", "groups": [group], "exp": expiry}
    signed = base64url(b'{"alg":"EdDSA","kid":"1"}') + "." + base64url(json.dumps(claims).encode())
    Path(f"{group}.jwt").write_text(signed + "." + base64url(key.sign(signed.encode())))
