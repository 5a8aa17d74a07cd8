"""A node is killed, and all its phones return at once. `run.py` is the entry point."""
