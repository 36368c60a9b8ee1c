"""The functions that are pushed down, from extension/src/deparse/functions.txt."""

import function_table  # type: ignore[import-not-found]

from .product import Product


def blocks(_product: Product) -> dict[str, str]:
    return {"pushdown functions": function_table.tables()}
