"""Translates a proxy's snapshot into Envoy's own configuration, for proxies that use Envoy to carry the traffic. Pure.

Envoy gets its resources as JSON from ``runtime/``, which also runs the Envoy process. If Envoy does not
support a security setting, a ``ConfigError`` names it: without the setting, Envoy would allow more than the
configuration does.
"""
