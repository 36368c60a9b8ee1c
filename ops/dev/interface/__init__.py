"""Records the interface that the installed build offers to programs, apart from its SQL objects.

tests/upgrades/test_interface.py compares the record of each release with that of the installed build. A record must not
depend on the machine or the day. To write the record of a release, run this command in its checkout:

    PYTHONPATH=ops/dev:tests/lib .local/venv/bin/python -m interface
"""
