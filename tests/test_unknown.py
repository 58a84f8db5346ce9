from meshd.unknown import Unknown, UnknownResult

NO_CALLS = Unknown("no call was recorded", "send some requests")


def test_one_reason_is_one_line():
    error = UnknownResult([NO_CALLS], "nothing is applied")
    assert str(error) == "the result is unknown, and nothing is applied: no call was recorded; send some requests"
    assert error.exit_code == 4


def test_each_of_several_reasons_has_its_own_line():
    error = UnknownResult([NO_CALLS, Unknown("web does not respond", "start it")])
    assert str(error).splitlines() == [
        "the result is unknown:",
        "  no call was recorded; send some requests",
        "  web does not respond; start it",
    ]
