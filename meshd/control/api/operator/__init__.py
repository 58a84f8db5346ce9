"""The part of the control plane's API that operators, the console and commands use."""
