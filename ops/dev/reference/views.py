"""The columns of the public views. Their descriptions are in extension/sql/finalize/view_columns.sql."""

from . import pages
from .functions import shorten
from .product import Product
from .prose import markdown

QUERY = """
SELECT relname, attname, format_type(atttypid, NULL), col_description(attrelid, attnum)
  FROM pg_class AS c JOIN pg_attribute ON attrelid = c.oid
 WHERE relnamespace = 'coldfront'::regnamespace AND relkind = 'v' AND relname !~ '^_'
 ORDER BY attnum
"""


def blocks(product: Product) -> dict[str, str]:
    views: dict[str, list[list[str]]] = {}
    for view, column, type_name, description in product.db.execute(QUERY):
        views.setdefault(view, []).append([f"`{column}`", f"`{shorten(type_name)}`", markdown(description, f"{view}.{column}")])
    return {f"view {view}": pages.table(["Column", "Type", "Description"], rows) for view, rows in views.items()}
