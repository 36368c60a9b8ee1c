"""Generates parts of the manual from the installed product. `make reference` runs it.

A page marks such a part with the lines `<!-- generated: NAME -->` and `<!-- end generated -->`. Each module in
`generators.ALL` has a function `blocks()`, which returns the text for some of these names. That text must not depend on
the machine or the day, because tests/repository/test_reference.py fails if a page differs from it.
"""
