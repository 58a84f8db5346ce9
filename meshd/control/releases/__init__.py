"""Releases and changes that take themselves back: the control plane compares calls, and acts on the verdict."""
