"""``browse URL COMMAND`` visits a site while a shell command runs, and prints the visits as JSON.

A few visitors use Chromium, and scripted ones provide the requests for a verdict. A page stays open for a while before
it loads a further part. Run this only in a network namespace, because a browser may call other hosts.
"""

from __future__ import annotations

import http.client
import itertools
import json
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from urllib.parse import urlsplit

from tests.support.system.browser import chromium

BROWSERS, BROWSER_PAUSE = 3, 1.0
SCRIPTED, SCRIPTED_PAUSE = 20, 0.3
MISSING = "missing"


class BrowserVisitor:
    def __init__(self, browser, url, name):
        self.url, self.name, self.visits = url, name, []
        context = browser.new_context(user_agent=name)
        context.set_default_timeout(120_000)
        self.page = context.new_page()
        # The cache would hide a file that the other version lacks.
        session = context.new_cdp_session(self.page)
        session.send("Network.enable")
        session.send("Network.setCacheDisabled", {"cacheDisabled": True})

    def visit(self):
        if self.visits:
            self.visits[-1]["part"] = self.page.evaluate(f"window.more?.().catch(() => '{MISSING}') ?? '{MISSING}'")
            self.visits[-1]["ended_at"] = time.time()
        self.visits.append(visit_of(self.page.goto(self.url).text()))


class ScriptedVisitor:
    def __init__(self, url, name):
        self.url, self.name, self.visits, self.cookies = url, name, [], {}

    def get(self, path, **headers):
        host = urlsplit(self.url).netloc
        headers |= {"host": host, "user-agent": self.name, "cookie": "; ".join(self.cookies.values())}
        with closing(http.client.HTTPConnection("127.0.0.1" if ".localhost" in host else host, timeout=120)) as client:
            client.request("GET", path, headers=headers)
            response = client.getresponse()
            for cookie in response.headers.get_all("set-cookie", ()):
                self.cookies[cookie.partition("=")[0]] = cookie.partition(";")[0]
            return response.read().decode()

    def visit(self):
        page = self.get("/", accept="text/html")
        script = self.get(find(r'src="(.*?)"', page), referer=self.url)
        path = find(r'"(/cart|\./cart-.*?)"', script).replace("./", "/assets/")
        self.visits.append(visit_of(page) | {"part": find(r"\b(v1|v2|bad)\b", self.get(path, referer=self.url))})
        self.visits[-1]["ended_at"] = time.time()


def find(pattern, text):
    found = re.search(pattern, text)
    return found[1] if found else MISSING


def visit_of(page):
    return {"page": find("<title>(.*)</title>", page), "is_new_session": "new session" in page}


def browse(visitors, pause, process):
    for visitor in itertools.cycle(visitors):
        if process.poll() is not None:
            break
        visitor.visit()
        time.sleep(pause)
    for visitor in visitors:
        visitor.visit()


def main(url, command):
    with chromium() as browser, ThreadPoolExecutor(1) as pool:
        real = [BrowserVisitor(browser, url, f"Chromium {number}") for number in range(BROWSERS)]
        scripted = [ScriptedVisitor(url, f"script {number}") for number in range(SCRIPTED)]
        for visitor in (*real, *scripted):
            visitor.visit()
        with subprocess.Popen(command, shell=True, stdin=subprocess.DEVNULL, stdout=sys.stderr) as process:
            running = pool.submit(browse, scripted, SCRIPTED_PAUSE, process)
            browse(real, BROWSER_PAUSE, process)
            running.result()
    json.dump({visitor.name: visitor.visits for visitor in (*real, *scripted)}, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
