"""The claims of a token, as policies compare them."""

from meshd.protocol.snapshot.claims import claim_path, principal, texts


def test_incomplete_names_and_other_types_match_nothing():
    assert not any(map(claim_path, ("[]", "[ab", "ab]", ".")))
    assert (texts({"a": [1, "b"]}, ("a",)), principal({"sub": "a"})) == ([b"b"], [])
