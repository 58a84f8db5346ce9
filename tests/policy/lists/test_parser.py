"""Lists as people save them, and what is said of those that are none."""

from __future__ import annotations

from collections.abc import Iterable
from ipaddress import ip_address, ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.errors import ConfigError
from meshd.policy.lists import parser
from meshd.policy.lists.parser import (
    MAX_LIST_SIZE,
    EntryType,
    SearchableList,
    is_heading,
    read_entries,
    read_list,
    run_all_steps,
)


def addresses(text: str | bytes) -> SearchableList:
    return run_all_steps(read_list(text if isinstance(text, bytes) else text.encode(), EntryType.ADDRESSES))


PLAIN = "192.0.2.7\n198.51.100.0/24\n2001:db8::/32\n"
SAVED = {
    "plain": PLAIN,
    "no end of line": PLAIN.rstrip(),
    "lines of Windows": PLAIN.replace("\n", "\r\n"),
    "lines of old Macs": PLAIN.replace("\n", "\r"),
    "marked": PLAIN.encode("utf-8-sig"),
    "UTF-16": PLAIN.encode("utf-16"),
    "UTF-16 without a mark": PLAIN.encode("utf-16-le"),
    "comments and space": "# who\n; what\n\n  192.0.2.7  # Ann\n198.51.100.0/24 ; SBL1\n\t2001:db8::/32\n\n",
    "commas": "192.0.2.7,\n198.51.100.0/24,\n2001:db8::/32\n",
    "JSON's lines": '"192.0.2.7",\n"198.51.100.0/24",\n"2001:db8::/32"\n',
    "quotes": "'192.0.2.7'\n\"198.51.100.0/24\"\n 2001:db8::/32",
    "CSV": 'IP address,why\n192.0.2.7,"spam, again"\n198.51.100.0/24,\n2001:db8::/32,2024-01-01\n',
    "a German spreadsheet's CSV": "sep=;\r\nip_address;Grund\r\n192.0.2.7;Spam\r\n198.51.100.0/24;\r\n2001:db8::/32;x\r\n",
    "tabs": "CIDR\twhy\n192.0.2.7\tspam\n198.51.100.0/24\t\n2001:db8::/32\t\n",
    "YAML": "whitelist:\n- 192.0.2.7\n- '198.51.100.0/24'\n- 2001:db8::/32\n",
    "bits behind the prefix": "192.0.2.7/32\n198.51.100.77/24\n2001:db8::7/32\n",
    "a mask": "192.0.2.7/255.255.255.255\n198.51.100.0/255.255.255.0\n2001:db8::/32",
    "a column of masks": "192.0.2.7,255.255.255.255\n198.51.100.0 255.255.255.0\n2001:db8::;/32",
    "a column of prefixes": 'Network,Prefix length,why\n192.0.2.7,,a\n"198.51.100.0","24.0"\n2001:db8::,32',
    "a column of counts": "ip,reports\n192.0.2.7,24\n198.51.100.0/24,8\n2001:db8::/32,1\n192.0.0.0,8",
    "counts without a heading": "192.0.2.7\t24\n224.0.0.0\t3\n203.0.113.9\t2\n198.51.100.0/24\t8\n2001:db8::/32",
    "IPv4 as IPv6": "::ffff:192.0.2.7\n::ffff:198.51.100.0/120\n2001:DB8:0::/32\n",
    "twice, and one in another": PLAIN + PLAIN + "198.51.100.7\n",
}


@pytest.mark.parametrize("line", ["192.0.2.0,24", '"192.0.2.0";"24";office', "192.0.2.128\t25", "2001:db8::,32"])
def test_a_number_that_may_be_a_prefix_length_is_not_dropped(line: str) -> None:
    with pytest.raises(ConfigError, match="line 2 has a number that may be a prefix length"):
        addresses(f"198.51.100.7,32\n{line}\n")


@pytest.mark.parametrize("saved", SAVED.values(), ids=SAVED)
def test_however_it_is_saved(saved: str | bytes) -> None:
    found = addresses(saved)
    inside = ("192.0.2.7", "198.51.100.0", "198.51.100.255", "2001:db8::1", "::ffff:192.0.2.7", "2001:db8::1%eth0")
    assert all(found.find(each) for each in inside)
    outside = (
        "192.0.2.6",
        "192.0.2.8",
        "198.51.99.255",
        "198.51.101.0",
        "2001:db9::",
        "0.0.0.0",
        "",
        "192.0.2.7/32",
        "pipe",
    )
    assert not any(found.find(each) for each in outside)


def test_lines_are_those_of_the_file() -> None:
    found = addresses("# who\r\n\r\n10.0.0.0/8\r\n192.0.2.7\r\n10.1.0.0/16\r\n")
    assert (found.find("192.0.2.7"), found.find("10.1.2.3"), found.entries) == (4, 3, 3)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("10.0.0.1\n10.0.0.300\n", "line 2: '10.0.0.300' is not an IP address; expected four numbers from 0 to 255"),
        ("10.0.0.1/33", "line 1: '10.0.0.1/33' is not an IP address; an IPv4 prefix has at most 32 bits"),
        *(
            (each, "is not an IP address")
            for each in ("256.0.0.1", "1.256.0.1", "1.0.256.1", "'1.1.1.12", "1.1.1.1\nCIDR")
        ),
        ("010.0.0.1", "without leading zeros"),
        ("10.0.0.1 - 10.0.0.9", "write a range as blocks"),
        (
            "10.0.0.1,10.0.0.9,DE",
            "line 1: '10.0.0.1,10.0.0.9,DE' has several addresses; write each on its own line",
        ),
        ("1.1.1.1\nexample.com", "line 2: 'example.com' is not an IP address; expected 192.0.2.7"),
        ("a\nb\nc\nd\n", "line 1: 'a' is not an IP address"),
        ("a\nb\nc\nd\n", "and # before a comment; and more"),
        (" <!doctype html>\n<p>Sign in</p>", "is a web page or XML, not a list"),
        ("\ufeff\r\n", "is empty; a list without entries must contain a comment"),
        (b"\xff\xfeB\xd8\n", "not valid UTF-16-LE text"),
        (b"10.0.0.1 # B\xe4cker", "line 1: the file is not UTF-8 text: the byte 0xE4"),
        (b" " * (MAX_LIST_SIZE + 1), "has more than 16 MiB"),
    ],
)
def test_what_is_no_list_says_where_and_why(text: str | bytes, said: str) -> None:
    with pytest.raises(ConfigError) as caught:
        addresses(text)
    assert said in str(caught.value)


def test_there_is_an_end_to_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parser, "MAX_ENTRIES", 3)
    assert run_all_steps(read_list(b"a\nb\nc\n", EntryType.VALUES)).entries == 3
    with pytest.raises(ConfigError, match="more than 3 entries"):
        run_all_steps(read_list(b"a\nb\nc\nd\n", EntryType.VALUES))


def test_what_a_url_leads_to_is_not_repeated() -> None:
    with pytest.raises(ConfigError) as caught:
        run_all_steps(read_list(b"password: secret", EntryType.ADDRESSES, quote_entries=False))
    assert str(caught.value).startswith("line 1 is not an IP address; ")


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("key-1", b"key-1"),
        ("key-1,", b"key-1"),
        ("key-1  # Ann's", b"key-1"),
        ('"key-1",', b"key-1"),
        ('"key #1"  # Ann', b"key #1"),
        ('"a ""b"", c"', b'a "b", c'),
        ("'key 1'", b"key 1"),
        ("Mozilla/5.0 (X11; Linux)", b"Mozilla/5.0 (X11; Linux)"),
        ("C#", b"C#"),
        ("CIDR", b"CIDR"),
    ],
)
def test_values_are_whole_lines(line: str, value: bytes) -> None:
    found = run_all_steps(read_list(f"; keys\n{line}\n".encode(), EntryType.VALUES))
    assert (found.find(value), found.entries) == (2, 1)


@pytest.mark.parametrize("line", ["key-1,Ann", "key-1;Ann", "key-1\tAnn", '"key-1","Ann"', "like Gecko, or not"])
def test_a_value_that_could_be_a_column_is_refused(line: str) -> None:
    with pytest.raises(ConfigError, match=r"^line 1 may have several columns; keep only one, or "):
        run_all_steps(read_list(line.encode(), EntryType.VALUES))


def test_principals() -> None:
    text = "Principal,team\nspiffe://cluster.local/ns/shop/sa/web,10.0.0.1\ncluster.local/ns/bank/*\n*/sa/robot\n"
    found = run_all_steps(read_list(text.encode(), EntryType.PRINCIPALS))
    names = ("cluster.local/ns/shop/sa/web", "cluster.local/ns/bank/sa/x", "other/ns/a/sa/robot")
    assert [found.find(each.encode()) for each in names] == [2, 3, 4]
    assert not found.find(b"cluster.local/ns/shop/sa/web2")
    with pytest.raises(ConfigError, match="line 1: 'not found' is not a principal"):
        run_all_steps(read_list(b"not found", EntryType.PRINCIPALS))


def test_entries_of_a_document_count_from_one() -> None:
    assert read_entries(["a*", "ab*", "*z", "c", "*"], EntryType.VALUES).find(b"abc") == 5
    found = read_entries(["a*", "ab*", "*z", "c", "*yz"], EntryType.VALUES)
    assert [found.find(each) for each in (b"abc", b"a", b"xyz", b"c", b"d", b"")] == [1, 1, 3, 4, 0, 0]


def _blocks() -> st.SearchStrategy[str]:
    """Few numbers, so that blocks lie in one another."""
    four = st.builds(
        lambda a, b, bits: f"10.{a}.0.{b}/{bits}", st.integers(0, 3), st.integers(0, 3), st.integers(0, 32)
    )
    six = st.builds(
        lambda a, b, bits: f"2001:{a}::{b}/{bits}", st.integers(0, 3), st.integers(0, 3), st.integers(0, 128)
    )
    return four | six


@given(st.lists(_blocks(), max_size=30), st.lists(_blocks(), max_size=10))
def test_who_is_inside_is_what_the_library_says(blocks: list[str], asked: Iterable[str]) -> None:
    found = read_entries(blocks, EntryType.ADDRESSES)
    networks = [ip_network(each, strict=False) for each in blocks]
    for each in asked:
        host = each.partition("/")[0]
        line = found.find(host)
        inside = [ip_address(host) in network for network in networks]
        assert bool(line) is any(inside)
        assert not line or inside[line - 1]


@given(st.lists(st.text("ab*", min_size=1, max_size=4), max_size=20), st.text("ab", max_size=6))
def test_values_are_those_that_each_entry_means(entries: list[str], value: str) -> None:
    def means(entry: str) -> bool:
        if entry.endswith("*"):
            return value.startswith(entry[:-1])
        return value.endswith(entry[1:]) if entry.startswith("*") else value == entry

    line = read_entries(entries, EntryType.VALUES).find(value.encode())
    assert bool(line) is any(map(means, entries))
    assert not line or means(entries[line - 1])


@pytest.mark.parametrize(("data", "problem"), [(b' ["a"]', "is JSON"), ("a\u200bb".encode(), "not printable")])
def test_values_that_would_match_no_caller_are_refused(data: bytes, problem: str) -> None:
    with pytest.raises(ConfigError, match=problem):
        run_all_steps(read_list(data, EntryType.VALUES))


def test_no_entry_is_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parser, "ENTRIES_PER_STEP", 2)
    hosts = ["10.0.0.4", "10.0.0.3", "10.0.0.2", "10.0.0.1", "fe80::1%eth0"]
    assert read_entries(["fe80::%eth0/64"], EntryType.ADDRESSES).find("fe80::2")
    assert all(map(read_entries(hosts, EntryType.ADDRESSES).find, hosts))
    assert read_entries(["a*", "b*"], EntryType.VALUES).find(b"bc") == 2
    with pytest.raises(ConfigError, match="not an IP address"):
        read_entries(["CIDR"], EntryType.ADDRESSES)


def test_only_lists_of_addresses_and_principals_have_headings():
    assert {each for each in EntryType if is_heading("Identity", each)} == {EntryType.ADDRESSES, EntryType.PRINCIPALS}


def test_an_invalid_prefix_length_is_not_dropped() -> None:
    with pytest.raises(ConfigError, match=r"line 2: '192\.0\.2\.0/N/A' is not an IP address"):
        addresses("address,prefix\n192.0.2.0,N/A\n")
