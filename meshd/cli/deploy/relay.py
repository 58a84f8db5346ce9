"""``python -m meshd.cli.deploy.relay``.

A command runs this in the container of a control plane that may have another release, so the name never changes.
"""

from meshd.features import load_part

if __name__ == "__main__":
    load_part("rollouts", "relay")()
