"""``--workers N``: several processes that work as one proxy, with a supervisor."""
