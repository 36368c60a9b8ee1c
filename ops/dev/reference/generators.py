"""The list of generators."""

from collections.abc import Callable

from . import metrics
from .product import Product

ALL: list[Callable[[Product], dict[str, str]]] = [
    metrics.blocks,
]


def blocks(product: Product) -> dict[str, str]:
    """Returns the Markdown of every block by its name."""
    return {name: text for generate in ALL for name, text in generate(product).items()}
