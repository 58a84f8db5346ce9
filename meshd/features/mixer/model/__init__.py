"""The Mixer policies of Istio 1.4."""
