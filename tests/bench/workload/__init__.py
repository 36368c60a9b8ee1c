"""The tables and statements of `make bench WHAT=application`. A test can run them on small tables:

    from bench.workload import STATEMENTS, Comparison, Shop

    with Shop(directory, rows=10_000, layouts=("rows",), **{"coldfront.drain_ms": "0"}) as shop, Comparison(shop) as comparison:
        for statement in STATEMENTS.values():
            result = comparison.measure(statement, batches=[1])
            assert result.faults == {}
            assert "rows" not in statement.hot or result.requests["rows"] == [0]
        assert comparison.differences_after_drain() == {}

The engine counts the requests of all sessions together, so an exact count requires that automatic drains are off.
"""

from .comparison import Comparison, Result
from .statements import STATEMENTS, Statement
from .tables import BASELINES, ROWS_MIN, Shop

__all__ = ["BASELINES", "ROWS_MIN", "STATEMENTS", "Comparison", "Result", "Shop", "Statement"]
