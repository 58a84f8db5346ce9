"""The snapshot, which is the compiled configuration of one proxy, and its encoding.

* ``root.py`` defines the ``Snapshot``.
* ``encoder.py`` and ``decoder.py`` convert it to and from a tree of parts, which are named by their hashes
  (``merkle.py``).
* ``formats.py`` lists what each version of the format has added, and explains how to add a field.
* ``ciphers.py`` reads lists of cipher suites, as Istio, Envoy and OpenSSL write them.
"""
