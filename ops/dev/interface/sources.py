"""The parts of the interface that only the source tree shows. Each function takes the root of such a tree."""

import re
import tomllib
from collections.abc import Iterator
from pathlib import Path

from .records import Record


def extension_code(root: Path) -> Iterator[str]:
    return (path.read_text() for path in (root / "extension/src").rglob("*.rs"))


def setting_names(root: Path) -> set[str]:
    """Includes the settings that pg_settings does not show."""
    code = "".join(path.read_text() for path in (root / "extension/src").rglob("*.rs") if "gucs" in str(path.relative_to(root)))
    return set(re.findall(r'c"((?:coldfront|duckdb)\.\w+)"', code))


def explain_keys(root: Path) -> set[str]:
    """A key is a capitalized C string in a statement that adds a property to the output of EXPLAIN."""
    statements = (found for code in extension_code(root) if "Explain" in code for found in re.findall(r"\b(?:text|number|list)\([^;]*", code))
    return {key for statement in statements for key in re.findall(r'c"([A-Z]\w*(?: [A-Z]\w*)*)"', statement)}


def catalog_routes(root: Path) -> list[tuple[str, str]]:
    """Returns the method and the path of each operation of the endpoint. A variable segment is `{}`."""
    arms = re.findall(r'^ +\("([A-Z]+)", &?\[(.*?)\]\) => (?!Operation::Refused)', (root / "endpoint/src/route.rs").read_text(), re.MULTILINE)
    return [(method, "/".join(part.strip('"') if '"' in part else "{}" for part in segments.split(", "))) for method, segments in arms]


def configuration_keys(source: str) -> Record:
    """Returns the keys of the programs' configuration file, given the module that defines them."""
    structs = {name: (attributes, body) for attributes, name, body in re.findall(r"((?:#\[.*\]\n)*)pub struct (\w+) \{\n((?:.*\n)*?)\}", source)}

    def keys(struct: str) -> Iterator[str]:
        attributes, body = structs[struct]
        for field, kind in re.findall(r"pub (\w+): (\w+)", body):
            name = field.replace("_", "-") if "kebab-case" in attributes else field
            yield from ([f"{name}.{key}" for key in keys(kind)] if kind in structs else [name])

    return {f"configuration {key}": set() for key in keys("ConfigFile")}


def packaged_ports(root: Path) -> Record:
    """Returns the ports of the packaged configuration file, the Compose files and the Kubernetes manifest."""
    found: Record = {}
    for path in root.glob("ops/systemd/coldfront.toml"):
        for program, table in tomllib.loads(path.read_text()).items():
            found |= {f"port {path.name} {program}.{key}": {value.rpartition(":")[2]} for key, value in table.items() if key.endswith("listen")}
    for path in [*root.glob("docker/compose*.yml"), *root.glob("ops/kubernetes/*.yaml")]:
        text = path.read_text()
        if ports := re.findall(r"engine_metrics_listen[=:] ?[\d.]+:(\d+)", text):
            found[f"port {path.name} coldfront.engine_metrics_listen"] = set(ports)
        if ports := re.findall(r'"(?:[\d.]+:)?(\d+:\d+)"', " ".join(re.findall(r"^ +ports: .*", text, re.MULTILINE))):
            found[f"port {path.name} published"] = set(ports)
    return found
