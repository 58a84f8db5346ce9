"""The texts of an authority's errors."""

from meshd.certs.acme.problems import MAX_PROBLEM_LENGTH, error_from_document


def test_a_signed_link_stays_whole():
    detail = f"{'a' * 253} is paused: visit https://portal.test/unpause?jwt={'x' * 700}"
    assert error_from_document({"detail": detail}).detail == detail
    assert error_from_document({"subproblems": [{"detail": detail}]}).detail == detail
    assert len(error_from_document({"detail": detail * 9}).detail) == MAX_PROBLEM_LENGTH
