"""`make bench-day`. `run.py` is the program, and `plan.py` has the rates."""
