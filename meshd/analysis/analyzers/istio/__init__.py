"""Analyzers that Istio has, too, with the same codes and levels."""
