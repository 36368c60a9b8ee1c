"""The settings, from pg_settings. Their descriptions are in extension/src/gucs/."""

from dataclasses import dataclass

from psycopg.rows import class_row

from . import layout, pages
from .product import Product
from .prose import link, other_values

# Unlike the current value, boot_val depends neither on the configuration nor on the machine.
QUERY = """
SELECT split_part(name, '.', 2) AS name, boot_val, unit, context, enumvals, concat_ws(' ', short_desc, extra_desc) AS description
  FROM pg_settings WHERE starts_with(name, 'coldfront.')
"""
CONTEXTS = {"user": "User", "superuser": "Superuser", "sighup": "Reload", "postmaster": "Restart"}
# PostgreSQL reloads these, but the engine gets them on its command line.
ENGINE_ARGUMENTS = {
    "engine_memory_total_mb", "engine_memory_limit_mb", "engine_threads", "engine_spill_limit_mb", "engine_cache_size_mb",
    "engine_metrics_listen", "head_refresh_ms", "topology",
}  # fmt: skip
LARGER_UNITS = {"ms": (1000, "s"), "s": (60, "min"), "min": (60, "h"), "h": (24, "d"), "MB": (1024, "GB")}


@dataclass(frozen=True)
class Setting:
    name: str
    boot_val: str | None
    unit: str | None
    context: str
    enumvals: list[str] | None
    description: str


def with_unit(value: str, unit: str | None) -> str:
    """Writes a value as SHOW does, in the largest unit that leaves a whole number."""
    if unit is None or int(value) <= 0:
        return value
    factor, larger = LARGER_UNITS.get(unit, (0, ""))
    return with_unit(str(int(value) // factor), larger) if factor and int(value) % factor == 0 else value + unit


def row(setting: Setting, is_public: bool, page: str) -> list[str]:
    description = layout.description(setting.name, setting.description)
    is_unit_in_name = setting.name.endswith(("_ms", "_mb"))
    return [
        link(f"`coldfront.{setting.name}`", page) + (f" ({setting.unit})" if setting.unit and not is_unit_in_name else "") + ("" if is_public else " †"),
        f"`{with_unit(setting.boot_val, setting.unit)}`" if setting.boot_val else "Empty",
        "Engine restart" if setting.name in ENGINE_ARGUMENTS else CONTEXTS[setting.context],
        f"{description} {other_values(setting.enumvals or [], description)}",
    ]


def blocks(product: Product) -> dict[str, str]:
    cursor = product.db.cursor(row_factory=class_row(Setting))
    settings = {setting.name: setting for setting in cursor.execute(QUERY)}
    with product.db.transaction(force_rollback=True):
        cursor.execute("CREATE ROLE ordinary; SET LOCAL ROLE ordinary")
        public = {setting.name for setting in cursor.execute(QUERY)}
    return {
        block: pages.table(["Setting", "Default", "Context", "Description"], (row(settings[name], name in public, page) for name, page in names.items()))
        for block, names in layout.groups("settings", settings).items()
    }
