"""Rewrites the pages whose generated blocks are out of date."""

from . import generators, pages
from .product import ROOT, running_product

with running_product() as product:
    stale = pages.stale(generators.blocks(product))
for page, text in stale.items():
    page.write_text(text)
    print(f"wrote {page.relative_to(ROOT)}")
print(f"reference: {len(stale)} pages changed")
