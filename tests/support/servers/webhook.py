"""A webhook in a container of BusyBox, and a crash loop for it to hear of, for Docker and Kubernetes.

A visitor calls web, which calls search. The file ``/tmp/crashing`` starts the loop of search, which ends by itself.
"""

import json
import re
import time

from tests.support.servers.incidents import SERVER, USUAL_TIME

RECEIVER = r"""
mkdir -p /tmp/cgi-bin
touch /tmp/messages
cat > /tmp/cgi-bin/hook <<'END'
#!/bin/sh
echo "$REMOTE_ADDR $(head -c $CONTENT_LENGTH)" | tr -d '\n' >> /tmp/messages
echo >> /tmp/messages
printf 'Content-Length: 2\r\n\r\nok'
END
chmod +x /tmp/cgi-bin/hook
exec httpd -f -p 8080 -h /tmp
"""
PATH = "/cgi-bin/hook/xoxhook"
SEARCH_VISITOR = "while sleep 0.5; do wget -q -O /dev/null http://web:8080/cgi-bin/call/search 2>/dev/null & done"
SILENCE = 75
"""Seconds in which a repeated message would arrive."""


def crashing_server(crashes):
    return f"""
if [ -f /tmp/crashing ]; then
  echo >> /tmp/restarts
  [ $(wc -l < /tmp/restarts) -lt {crashes} ] || rm /tmp/crashing
fi
{SERVER}"""


class Webhook:
    """``in_container`` returns the prefix for a command in the container of a service."""

    def __init__(self, machine, meshd, in_container):
        self.machine, self.meshd, self.in_container = machine, meshd, in_container
        self.senders, self.texts = [], []

    def wait_for(self, count, timeout=180):
        deadline = time.monotonic() + timeout
        while True:
            lines = self.machine.run(f"{self.in_container('receiver')} cat /tmp/messages").splitlines()
            self.senders = [re.search(r"(\d+\.){3}\d+", line)[0] for line in lines]
            self.texts = [json.loads(line.partition(" ")[2])["text"] for line in lines]
            (self.machine.directory / "messages.txt").write_text("\n".join(self.texts))
            if len(lines) >= count:
                return
            assert time.monotonic() < deadline, (self.texts, self.machine.state())
            time.sleep(3)

    def start_crash_loop(self):
        self.machine.until(f"{self.meshd} describe search", r"[1-9][.\d]* requests/s, 0.0% errors")
        self.machine.until(f"{self.meshd} notify test")
        time.sleep(USUAL_TIME)
        self.machine.run(f"{self.in_container('search')} touch /tmp/crashing")
        self.wait_for(2)

    def expect_end(self, timeout):
        self.wait_for(3, timeout)
        assert "meshd: Incident ended" in self.texts[2], self.texts
        self.machine.run(f"{self.in_container('search')} test ! -f /tmp/crashing")
        time.sleep(SILENCE)
        self.wait_for(3)
        events = [re.findall(r"meshd: Incident (.*)\n```\n(\w+)", text) for text in self.texts[1:]]
        # The errors of web can be found before the rules join them with their cause.
        assert events[0], self.texts
        assert set(events[0]) <= {("began", "search"), ("began", "web")}, self.texts
        assert events[1:] == [[("ended", "search")]], self.texts
        assert "is unknown" not in self.texts[-1]
