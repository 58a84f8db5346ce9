"""What an agent tells a control plane about the age of its data."""

from contextlib import closing

from meshd.agent.origin import DataOrigin
from meshd.certs.storage import Keystore
from meshd.control.staleness.stamps import Stamp, hash_version, write_stamps
from meshd.net.http.headers import Headers
from meshd.protocol.messages.proxy import STAMP_HEADER, UNCONFIRMED_HEADER


def test_the_stamp_of_a_response_is_sent_back_also_after_a_restart(tmp_path):
    stamp = write_stamps([Stamp(hash_version(each), 1) for each in "ab"])
    with closing(Keystore.open(tmp_path / "state")) as keystore:
        origin = DataOrigin()
        origin.load(keystore)
        origin.is_unconfirmed = False
        assert origin.headers() == ()
        origin.take_stamp(Headers.of([(STAMP_HEADER, stamp)]))
    with closing(Keystore.open(tmp_path / "state")) as keystore:
        origin = DataOrigin()
        origin.load(keystore)
        origin.is_unconfirmed = True
        assert dict(origin.headers()) == {STAMP_HEADER: stamp, UNCONFIRMED_HEADER: b"1"}
