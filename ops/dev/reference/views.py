"""The columns of the public views. Their descriptions are in extension/sql/finalize/view_columns.sql."""

from . import pages
from .functions import shorten
from .product import Product
from .prose import code_list, markdown

QUERY = """
SELECT relname, attname, format_type(atttypid, NULL), col_description(attrelid, attnum)
  FROM pg_class AS c JOIN pg_attribute ON attrelid = c.oid
 WHERE relnamespace = 'coldfront'::regnamespace AND relkind = 'v' AND relname !~ '^_'
 ORDER BY attnum
"""
# The manual only names the columns of these views, which explain themselves or are seldom read.
BRIEF = {"dropped_tables", "stat_activity", "stat_pushdown", "storage_secret", "tiering_progress", "vector_centroids"}


def block(view: str, columns: dict[str, tuple[str, str]]) -> str:
    if view in BRIEF:
        return f"The columns are {code_list(list(columns))}."
    return pages.table(["Column", "Description"], ([f"`{name} {type_name}`", description] for name, (type_name, description) in columns.items()))


def blocks(product: Product) -> dict[str, str]:
    views: dict[str, dict[str, tuple[str, str]]] = {}
    for view, column, type_name, description in product.db.execute(QUERY):
        views.setdefault(view, {})[column] = (shorten(type_name), markdown(description, f"{view}.{column}"))
    return {f"view {view}": block(view, columns) for view, columns in views.items()}
