"""The translators of Envoy's HTTP filters. ``patches/registry.py`` lists them."""
