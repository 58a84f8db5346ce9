"""``visitor.py GATEWAY HOST FILE`` sends POST requests, which no proxy repeats, while the file exists.

It appends a line for each: the status, and for a response of the application its tag and pod.
"""

import http.client
import sys
import time
from pathlib import Path

PAUSE = 0.15
MAX_REQUESTS = 20_000


def visit(gateway, host, path):
    connection = http.client.HTTPConnection(gateway, timeout=30)
    with path.open("a", buffering=1) as lines:
        for _ in range(MAX_REQUESTS):
            if not path.exists():
                return
            try:
                connection.request("POST", "/cgi-bin/order", b"", {"Host": host})
                response = connection.getresponse()
                lines.write(f"{response.status} {' '.join(response.read().decode().split())}\n")
            except (OSError, http.client.HTTPException) as error:
                lines.write(f"0 {error!r}\n")
                connection.close()
            time.sleep(PAUSE)


if __name__ == "__main__":
    visit(sys.argv[1], sys.argv[2], Path(sys.argv[3]))
