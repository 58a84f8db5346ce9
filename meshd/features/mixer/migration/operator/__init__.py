"""Converts an IstioOperator into values for the Helm chart."""
