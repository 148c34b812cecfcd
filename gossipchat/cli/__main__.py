"""Run the ``gossipchat`` command as ``python -m gossipchat.cli``."""

from gossipchat.cli.main import main

main()
