"""Tells operators about incidents and failed Rollouts: in the log, and at the webhook of ``--notify``.

``log.py`` writes the log lines of one control plane. ``notifier.py`` does the rest, in two steps. It adds what is new
to a state that all control planes share (``state.py``, ``store.py``), by the rules of ``news.py``. Then any control
plane takes the waiting notices (``outbox.py``), and posts them as one message (``message.py``, ``formats.py``,
``receiver.py``). So there is no leader, and a control plane that restarts continues where it or another one has stopped.
"""
