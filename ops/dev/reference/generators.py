"""The list of generators."""

from collections.abc import Callable

from . import features, functions, metrics, programs, pushdown, settings, table_options, views
from .product import Product

ALL: list[Callable[[Product], dict[str, str]]] = [
    settings.blocks,
    functions.blocks,
    views.blocks,
    table_options.blocks,
    programs.blocks,
    features.blocks,
    metrics.blocks,
    pushdown.blocks,
]


def blocks(product: Product) -> dict[str, str]:
    """Returns the Markdown of every block by its name."""
    return {name: text for generate in ALL for name, text in generate(product).items()}
