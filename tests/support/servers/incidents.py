"""Three incidents at the same time in containers of BusyBox, for Docker and Kubernetes.

A visitor calls web, which calls stock, pay or search. Each of the three is broken by a file in its ``/tmp``.
"""

import json
import re
import time

SERVER = r"""
mkdir -p /tmp/cgi-bin
cat > /tmp/cgi-bin/call <<'END'
#!/bin/sh
status=200
[ -f /tmp/slow ] && sleep 2
[ -f /tmp/failing ] && status=500
[ -z "$PATH_INFO" ] || wget -q -O /dev/null "http:/$PATH_INFO:8080/cgi-bin/call" || status=500
printf 'Status: %s Result\r\nContent-Length: 0\r\n\r\n' $status
END
chmod +x /tmp/cgi-bin/call
httpd -p 8080 -h /tmp
until [ -f /tmp/crashing ]; do sleep 1; done
sleep 3
exit 3
"""
VISITOR = """
while sleep 0.4; do
  for service in stock pay search; do wget -q -O /dev/null http://web:8080/cgi-bin/call/$service 2>/dev/null & done
done
"""
REPLICAS = {"web": 1, "stock": 2, "pay": 1, "search": 1}
FAULTS = {"stock": "failing", "pay": "slow", "search": "crashing"}
USUAL_TIME = 40


def warnings_in(output):
    """The lines about incidents in the JSON of `meshd check`, by their place."""
    lines = [line for line in json.loads(output) if line["part"] == "incidents" and line["state"] != "ok"]
    return {re.split("[.:]", line["text"])[0]: "\n".join((line["text"], *line["details"])) for line in lines}


def expect_three_incidents(machine, meshd, touch):
    """``meshd``: the command on the machine. ``touch`` returns the command that creates a file in one instance."""
    check = f"{meshd} check -o json || true"
    for service in FAULTS:
        machine.until(f"{meshd} describe {service}", r"[1-9][.\d]* requests/s, 0.0% errors")
    time.sleep(USUAL_TIME)
    assert not warnings_in(machine.run(check))

    for service, fault in FAULTS.items():
        machine.run(touch(service, f"/tmp/{fault}"))
    time.sleep(USUAL_TIME)
    found = warnings_in(machine.until(check, r"(?s)(?=.*since)(?=.*median latency)(?=.*\d restarts)"))
    assert sorted(found) == sorted(FAULTS), found
    assert re.search(r"(?s)failed.*only instance [\d.]+.*responded with 500.*affected: web", found["stock"])
    assert re.search(r"median latency has been 2\.\d s", found["pay"])
    assert re.search(r"([2-9]|\d\d) restarts", found["search"])
    assert re.search(r"([2-9]|\d\d)\s+restarts", machine.run(f"{meshd} describe search"))
    assert re.search(r" 0\s+restarts", machine.run(f"{meshd} describe pay"))


class Timeline:
    """Checks the mesh again and again, and notes when the incident of each service begins and ends."""

    def __init__(self, machine, meshd):
        self.machine, self.check = machine, f"{meshd} check -o json || true"
        self.lines = []
        self.changes = {}

    def of(self, service):
        """The state, text and details of its continuing incident; "" if it has none."""
        for line in self.lines:
            if line["part"] == "incidents" and line["state"] != "ok" and re.split("[.:]", line["text"])[0] == service:
                return "\n".join((f"{line['state']} {line['text']}", *line["details"]))
        return ""

    def until(self, condition, timeout=180):
        deadline = time.monotonic() + timeout
        while True:
            output = self.machine.run(self.check)
            self.lines, continuing = json.loads(output), warnings_in(output)
            for service in {*continuing, *self.changes}:
                changes = self.changes.setdefault(service, [])
                change = "begin" if service in continuing else "end"
                if changes[-1:] != [change]:
                    changes.append(change)
            if condition():
                return
            assert time.monotonic() < deadline, [line for line in self.lines if line["state"] != "ok"]
            time.sleep(4)

    def wait(self, seconds):
        end = time.monotonic() + seconds
        self.until(lambda: time.monotonic() > end, seconds + 60)
