"""The command line: one module or folder for each command. A command imports large modules only when it runs."""
