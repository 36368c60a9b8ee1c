"""The columns, indexes and values of the table on which search_rounds.py runs its searches.

Rows and queries draw from the same skewed values, so that a search matches anything from no row to all. Many values are
equal although their bytes differ, such as 1 and 1.0, which an index must not tell apart.
"""

from __future__ import annotations

import json
import random
from collections.abc import Callable

# A column whose type is an extension exists only if that is installed.
EXTENSIONS = ["pg_trgm", "btree_gin", "hstore", "citext"]
COLUMNS = {
    "ts": "date", "a": "integer", "b": "integer", "g": "integer", "price": "numeric", "label": "text", "body": "text", "doc": "jsonb",
    "ints": "integer[]", "tags": "text[]", "decimals": "numeric[]", "floats": "float8[]", "names": "citext[]", "words": "tsvector", "pairs": "hstore",
}  # fmt: skip
# Each line has the extensions that an index needs, and the lists of keys from which a round chooses one.
GIN_KEYS = [
    ([], ["doc", "doc jsonb_path_ops"]),
    ([], ["(doc -> 'list')", "(doc -> 'list') jsonb_path_ops"]),
    ([], ["ints", "ints, doc jsonb_path_ops"]),
    ([], ["tags", "words, tags", "tags, doc, ints"]),
    ([], ["decimals, floats"]),
    ([], ["words"]),
    ([], ["to_tsvector('english', body)"]),
    ([], ["string_to_array(body, ' ')", "(ARRAY[a, b])"]),
    (["pg_trgm"], ["body gin_trgm_ops", "body gin_trgm_ops, lower(label) gin_trgm_ops"]),
    (["btree_gin"], ["g, price", "g, tags", "label, price, ts"]),
    (["hstore"], ["pairs"]),
    (["citext"], ["names"]),
]
OTHER_INDEXES = ["(a)", "(b, ts)", "(lower(label))", "(price) WHERE b < 5", "USING hash (label)"]
PREDICATES = ["b < 5", "a IS NOT NULL"]
# jsonb_ops hashes a string of more than 125 bytes.
WORDS = ["cat", "cats", "catalog", "Cat", "dog", "the", "running", "run", "é", "Émile", "straße", "東京都", "a", "ab", "1", "true", "x" * 130]
SYLLABLES = ["ka", "to", "mi", "ren", "sol", "du", "ver", "pa", "lin", "zo", "qui", "bé"]
KEYS = ["k", "n", "list", "cat", "é", ""]


def quoted(text: str | None) -> str:
    """Returns an element of an array or an hstore."""
    return "NULL" if text is None else '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def array_of(elements: list[str | None]) -> str:
    return "{" + ",".join(map(quoted, elements)) + "}"


class Values(random.Random):
    """Draws values in PostgreSQL's input format. Each column has a method of its name."""

    def pick(self, *choices):
        return self.choice(choices)

    def chance(self, probability: float) -> bool:
        return self.random() < probability

    def rank(self, limit: int) -> int:
        """Returns a number below the limit. Every order of magnitude is equally likely."""
        return int((limit + 1) ** self.random()) - 1

    def nullable(self, draw: Callable[[], str], probability: float = 0.04) -> str | None:
        return None if self.chance(probability) else draw()

    def length(self) -> int:
        return 60 if self.chance(0.005) else self.pick(0, 1, 1, 1, 1, 1, 2, 2, 2, 3, 5)

    def word(self) -> str:
        if self.chance(0.3):
            return self.choice(WORDS)
        number, base = self.rank(1500), len(SYLLABLES)
        return "".join(SYLLABLES[number // base**position % base] for position in range(3))

    def array(self, draw: Callable[[], str]) -> str:
        elements = [self.nullable(draw) for _ in range(self.length())]
        text = array_of(elements)
        if elements and self.chance(0.02):
            return self.pick(f"{{{text},{text}}}", f"[0:{len(elements) - 1}]={text}")
        return text

    def ts(self) -> str:
        """Four rows in five are cold."""
        return f"{self.pick(2020, 2020, 2020, 2020, 2021)}-{self.randint(1, 12):02}-{self.randint(1, 28):02}"

    def a(self) -> str:
        return str(self.rank(1000))

    def b(self) -> str:
        return str(self.randrange(12))

    def g(self) -> str:
        return str(self.rank(300) * self.pick(1, -1))

    def price(self) -> str:
        return self.pick("NaN", "Infinity", "-1") if self.chance(0.04) else f"{self.rank(100)}{self.pick('', '.0', '.00', '.5', '.50')}"

    def label(self) -> str:
        return self.pick("", " ", "100%", "a_b", "it's", 'a"\\b') if self.chance(0.05) else self.word()

    def body(self) -> str:
        return " ".join(self.label() for _ in range(self.length()))

    def ints(self) -> str:
        return self.array(self.a)

    def tags(self) -> str:
        return self.array(self.label)

    def decimals(self) -> str:
        return self.array(self.price)

    def floats(self) -> str:
        return self.array(self.price)

    def names(self) -> str:
        return self.array(lambda: self.pick(str.lower, str.upper, str.title)(self.word()))

    def key(self) -> str:
        return KEYS[self.rank(len(KEYS))] if self.chance(0.8) else self.word()

    def scalar(self) -> object:
        return self.pick(self.rank(100), float(self.rank(100)), self.word(), self.word(), self.pick(True, False, None, "", "k"))

    def scalars(self) -> list:
        return [self.scalar() for _ in range(self.length())]

    def member(self, key: str) -> object:
        if key == "list":
            return self.scalars()
        return self.scalar() if self.chance(0.8) else self.pick({"k": self.scalar()}, [{"k": self.scalar()}], [self.scalars()], {})

    def doc(self) -> str:
        if self.chance(0.1):
            return self.doc_list()
        keys = [self.key() for _ in range(self.length())]
        return json.dumps({key: self.member(key) for key in keys})

    def doc_list(self) -> str:
        return json.dumps(self.scalars() if self.chance(0.7) else self.scalar())

    def words(self) -> str:
        return " ".join(f"{self.word()}:{position + 1}{self.choice('ABCDD')}" for position in range(self.length())) if self.chance(0.9) else self.word()

    def pairs(self) -> str:
        return ",".join(f"{quoted(self.key())}=>{quoted(self.nullable(self.label))}" for _ in range(self.length()))

    def value_of(self, column: str) -> str | None:
        return self.nullable(getattr(self, column), 0 if column == "ts" else 0.08)

    def tsquery(self, depth: int = 2) -> str:
        if depth == 2 and self.chance(0.03):
            return ""
        if depth and self.chance(0.45):
            text = f"({self.tsquery(depth - 1)} {self.pick('&', '&', '|', '|', '<->', '<2>')} {self.tsquery(depth - 1)})"
        else:
            word, weights = self.word(), self.pick("A", "BC", "D")
            text = self.pick(word, word, word, f"{word[: self.randint(1, 5)]}:*", f"{word}:{weights}", f"{word[:3]}:*{weights}")
        return f"!{text}" if self.chance(0.15) else text

    def path_predicate(self, root: str, depth: int = 2) -> str:
        if depth and self.chance(0.35):
            left, right = (self.path_predicate(root, depth - 1) for _ in range(2))
            return self.pick(f"({left} && {right})", f"({left} || {right})", f"!({left})")
        path = root + self.pick(".k", ".k", ".n", ".list[*]", ".list", ".list[0]", ".k.k", ".*", ".**", "[*]", "")
        return f"exists({path})" if self.chance(0.15) else f"{path} {self.pick('==', '==', '==', '==', '!=', '>')} {json.dumps(self.scalar())}"

    def path_match(self) -> str:
        return self.pick("", "", "strict ") + self.path_predicate("$")

    def path_exists(self) -> str:
        paths = f"$ ? ({self.path_predicate('@')})", f"$.list[*] ? (@ == {json.dumps(self.scalar())})", f"$.{json.dumps(self.key())}"
        return self.pick("", "", "strict ") + self.choice(paths)

    def like_pattern(self) -> str:
        word = self.word()
        if self.chance(0.1):
            return self.pick("", "%", "_", "%\\%%", "%a\\_b%", "% %")
        return self.pick(f"%{word}%", f"{word}%", f"%{word}", word, f"%{word[1:5]}%", f"%{word.upper()}%", f"%{word[:3]}_{word[4:]}%", f"%{word}%ka%")

    def regular_expression(self) -> str:
        one, other = self.word(), self.word()
        return self.pick(one, f"^{one}", f"{one}$", f"({one}|{other})", f"{one}.*{other}", f"[a-m]{one[1:]}", f"\\m{one.upper()}", f"({one})?", "")

    def misspelled(self) -> str:
        word = self.word()
        return self.pick(word, word[:-1], f"{word}s", self.body())

    def indexes(self, extensions: list[str]) -> list[str]:
        definitions = list(OTHER_INDEXES)
        for needed, choices in GIN_KEYS:
            if set(needed) <= set(extensions):
                definitions.append(f"USING gin ({self.choice(choices)})" + (f" WHERE {self.choice(PREDICATES)}" if self.chance(0.15) else ""))
        self.shuffle(definitions)
        return [f"CREATE INDEX ON t {definition}" for definition in definitions]


def columns_with(extensions: list[str]) -> dict[str, str]:
    missing = set(EXTENSIONS) - set(extensions)
    return {column: type_name for column, type_name in COLUMNS.items() if type_name.removesuffix("[]") not in missing}
