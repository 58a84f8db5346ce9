"""The state machine of an HTTP/1.1 connection: every state, every event, and the state that follows. Pure.

Theory of operation. A connection carries one exchange at a time. The two messages of an exchange overlap, because a
server may respond before the request has ended. So a state describes both messages. This table uses h11's names
(``h11/_state.py``) for them:

===========  ===============  ===============  ==================================================
state        request          response         meaning
===========  ===============  ===============  ==================================================
IDLE         IDLE             IDLE             between exchanges
BEGUN        IDLE             IDLE             a request head is being read or written
ASKING       SEND_BODY        SEND_RESPONSE    the request body is being transferred
ASKED        DONE             SEND_RESPONSE    the request is complete
OFFERED      MIGHT_SWITCH     SEND_RESPONSE    the same, and it asks for another protocol
EARLY        SEND_BODY        SEND_BODY        the response has begun before the end of the request
ANSWERING    DONE             SEND_BODY        the response body is being transferred
ANSWERED     SEND_BODY        DONE             the response has ended before the request
DONE         DONE             DONE             both are complete: another exchange may follow
SWITCHED     SWITCHED         SWITCHED         a tunnel: each direction continues until its end
CUT          ERROR            ERROR            aborted, but some code still uses the exchange
CLOSED       CLOSED           CLOSED           the connection has ended
===========  ===============  ===============  ==================================================

Each state of an exchange has a second version (``say_close``) for connections that will carry no further exchange:
one side has sent ``connection: close``, or the start of another request would be unknown. A connection cannot leave
these versions, so ``DONE.say_close`` is h11's MUST_CLOSE. An exchange that offers another protocol is always the last
one, even if the server refuses: data for the tunnel may still arrive, and must not be read as HTTP.

``H1Transport.state`` is the state of a connection. Each event is an attribute with the next state: ``line.state =
line.state.respond``. An event that is not allowed has no attribute, and raises ``AttributeError``, because this is a
bug of the caller. This module does not know whether it runs for a client or a server, so both codecs follow the same
rules. The sender of a message reports its end. For a received message, its body knows the end, and it is reported
when the exchange is over.
"""

from __future__ import annotations

from typing import Final


class State:
    """The state of a connection. States never change after this module is loaded.

    Args:
        name: The name in the table above, in lower case.
        last: Whether no other exchange will follow.
    """

    # Events
    begin: State
    """A request head is being read, or a connection is taken to write one."""
    request: State
    """The request head, with a body that follows."""
    whole_request: State
    offer: State
    """A complete request that asks for another protocol: an upgrade, or CONNECT."""
    end_request: State
    respond: State
    """The final response head, with a body that follows."""
    whole_response: State
    switch: State
    """The response head that accepts another protocol."""
    end_response: State
    say_close: State
    let_go: State
    """The exchange is no longer used. Another one may follow only if this state is ``IDLE``."""
    close: State
    """The connection must end now: ``CLOSED`` without a running exchange, otherwise ``CUT``."""

    __slots__ = (
        "answerable",
        "begin",
        "close",
        "end_request",
        "end_response",
        "last",
        "let_go",
        "name",
        "offer",
        "request",
        "requesting",
        "respond",
        "responding",
        "say_close",
        "switch",
        "whole_request",
        "whole_response",
    )

    def __init__(self, name: str, *, last: bool = False) -> None:
        self.name = name
        self.last = last
        self.answerable = False
        """Whether an informational or final response head may be sent."""
        self.requesting = False
        """Whether more data of the request may be sent."""
        self.responding = False
        """Whether more data of the response may be sent."""
        self.say_close = self

    def __repr__(self) -> str:
        return f"<{self.name}, the last>" if self.last else f"<{self.name}>"


def _with_twin(name: str) -> State:
    state = State(name)
    state.say_close = State(name, last=True)
    return state


IDLE: Final = State("idle")
BEGUN: Final = State("begun")
ASKING: Final = _with_twin("asking")
ASKED: Final = _with_twin("asked")
OFFERED: Final = State("offered", last=True)
EARLY: Final = _with_twin("early")
ANSWERING: Final = _with_twin("answering")
ANSWERED: Final = _with_twin("answered")
DONE: Final = _with_twin("done")
SWITCHED: Final = State("switched", last=True)
CUT: Final = State("cut")
CLOSED: Final = State("closed")

_ASK: Final = {"request": ASKING, "whole_request": ASKED, "offer": OFFERED}
TABLE: Final[dict[State, dict[str, State]]] = {
    IDLE: {"begin": BEGUN, **_ASK},
    BEGUN: _ASK,
    ASKING: {"end_request": ASKED, "respond": EARLY, "whole_response": ANSWERED},
    ASKED: {"respond": ANSWERING, "whole_response": DONE},
    OFFERED: {
        "end_request": OFFERED,
        "respond": ANSWERING.say_close,
        "whole_response": DONE.say_close,
        "switch": SWITCHED,
    },
    EARLY: {"end_request": ANSWERING, "end_response": ANSWERED},
    ANSWERING: {"end_response": DONE},
    ANSWERED: {"end_request": DONE},
    DONE: {},
    SWITCHED: {"end_request": ANSWERING.say_close, "end_response": ANSWERED.say_close},
}
"""The next states for the events of messages. The second versions are derived from them."""


def _enter(state: State, row: dict[str, State]) -> None:
    for event, after in row.items():
        setattr(state, event, after)
    state.answerable = "respond" in row
    state.requesting = "end_request" in row
    state.responding = "end_response" in row
    state.let_go = CLOSED
    state.close = CUT


for _state, _row in TABLE.items():
    _enter(_state.say_close, {event: after.say_close for event, after in _row.items()})
    _enter(_state, _row)
for _state in (CUT, CLOSED):
    # Two tasks may use the exchange. The other one can no longer change the state; the connection reports the end to
    # it.
    _enter(_state, dict.fromkeys((event for row in TABLE.values() for event in row), _state))
DONE.let_go = IDLE
IDLE.close = CLOSED.close = CLOSED
