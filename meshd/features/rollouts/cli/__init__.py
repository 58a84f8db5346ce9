"""``meshd rollout``. ``command.py`` has its subcommands, and ``client.py`` their requests."""
