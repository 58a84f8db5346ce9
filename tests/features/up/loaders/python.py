import json
import os
import sys

from dotenv import load_dotenv

for directory, given in json.load(sys.stdin):
    os.environ.clear()
    os.environ.update(given)
    load_dotenv(f"{directory}/.env")
    sys.stdout.write(json.dumps(dict(os.environ)) + "\n")
