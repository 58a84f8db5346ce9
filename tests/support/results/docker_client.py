"""A ``docker`` command that passes its arguments and its input to the fake engine at the socket in ``ENGINE``."""

# ruff: noqa: T201
import json
import os
import socket
import sys

if __name__ == "__main__":
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(os.environ["ENGINE"])
        stream = connection.makefile("rw")

        def ask(message):
            print(json.dumps(message), file=stream, flush=True)
            response = json.loads(stream.readline())
            if response is None:
                sys.exit("the engine does not respond")
            return response

        output = ask(sys.argv[1:])
        if "--interactive" not in sys.argv:
            print(output)
            sys.exit()
        for line in sys.stdin:
            print(ask(line.rstrip("\n")), flush=True)
