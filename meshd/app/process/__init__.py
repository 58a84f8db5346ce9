"""What every long-running process needs: event loop, signals, logs, child processes and systemd."""
