"""`make qualify` runs the long test targets on one release build, and keeps their results for as long as they hold.

plan.py lists the runs, and sources.py decides which files a result depends on. The package uses only the standard
library, because it starts in a new clone before `make deps` has run.
"""
