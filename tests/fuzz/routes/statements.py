"""Random transactions on the relations of a scene. Each statement has one right result, whatever its plan is."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from routes.scenes import OWNER, USER
from routes.terms import EVENTS, IDS, NAMES, Relation, Terms, qualified

JOIN_METHODS = ("nestloop", "hashjoin", "mergejoin")
OTHER_METHODS = ("seqscan", "indexscan", "bitmapscan", "tidscan", "material", "memoize", "hashagg", "sort")
# These heap tables keep system columns from one statement to another. `versions` has only those of committed rows.
NOTES = "CREATE TABLE versions (relation text, id int, version text, content text); CREATE TABLE marks (id int, version xid, part oid, place tid)"


@dataclass(frozen=True)
class Step:
    sql: str
    # Settings and savepoints are not counted.
    is_statement: bool = True


class Statements:
    def __init__(self, terms: Terms):
        self.terms, self.dice = terms, terms.dice
        self.role = USER

    def transaction(self) -> list[Step]:
        """Returns the steps from BEGIN on, without the end."""
        terms = self.terms
        self.role = terms.one_of(USER, USER, OWNER)
        begin = f"BEGIN ISOLATION LEVEL {terms.one_of(*['READ COMMITTED'] * 3, 'REPEATABLE READ', 'SERIALIZABLE')}"
        steps = [Step(sql, False) for sql in (begin, *self.settings(), f"SET LOCAL ROLE {self.role}")]
        if terms.chance(0.15):
            steps += map(Step, self.note_versions())
        has_savepoint = False
        for _ in range(self.dice.randint(2, 9)):
            if terms.chance(0.2):
                steps.append(Step("ROLLBACK TO s" if has_savepoint and terms.chance(0.4) else "SAVEPOINT s", False))
                has_savepoint = True
            steps += map(Step, self.statements())
        return steps

    def settings(self) -> list[str]:
        terms = self.terms
        off = self.dice.sample(JOIN_METHODS, self.dice.choice([0, 1, 2, 2, 2])) + [method for method in OTHER_METHODS if terms.chance(0.12)]
        others = ["coldfront.whole_queries = off", "coldfront.bulk_rows = 2", "plan_cache_mode = force_generic_plan"]
        return [f"SET LOCAL {setting}" for setting in [*(f"enable_{method} = off" for method in off), *(each for each in others if terms.chance(0.1))]]

    def statements(self) -> list[str]:
        """A method returns nothing if the scene has no relation that suits it."""
        simple = {self.select: 16, self.write: 46, self.upsert: 5, self.merge: 9, self.writing_cte: 4, self.truncate: 0.3}
        special = {self.whole_rows: 3, self.barrier: 2, self.system_columns: 6, self.marked_rows: 2, self.cursor: 2, self.loop: 1, self.prepared: 1}
        while not (found := self.terms.weighted(simple | special)()):
            pass
        return [found] if isinstance(found, str) else found

    def relation(self, suits: Callable[[Relation], object]) -> Relation | None:
        suitable = [relation for relation in self.terms.relations if suits(relation)]
        return self.dice.choice(suitable) if suitable else None

    def target(self) -> Relation:
        """Prefers the relations that have something of their own to test."""
        return self.terms.chance(0.4) and self.relation(lambda each: each.is_writable and each.is_active) or self.relation(lambda each: each.is_writable)

    def select(self) -> str:
        terms = self.terms
        if terms.chance(0.25) and (locked := self.relation(lambda each: each.is_writable and not each.has_instead_triggers)):
            joined = terms.maybe(0.6, f" {terms.one_of('', 'LEFT ')}JOIN {terms.source()} AS j ON {terms.link('t', 'j')}")
            return f"SELECT * FROM {locked.name} AS t{joined} WHERE {terms.condition('t')} FOR {terms.one_of('UPDATE', 'SHARE', 'KEY SHARE')} OF t"
        aliases, sources = ["t"], f"{terms.source()} AS t"
        if terms.chance(0.6):
            aliases.append("j")
            sources += f" {terms.one_of('', '', 'LEFT ', 'RIGHT ', 'FULL ')}JOIN {terms.source()} AS j ON {terms.link('t', 'j')}"
        rest = f"FROM {sources} WHERE {terms.condition(*aliases)}"
        return terms.one_of(f"SELECT * {rest}", f"SELECT {', '.join(aliases)} {rest}", f"SELECT t.k, count(*), sum({aliases[-1]}.v) {rest} GROUP BY 1")

    def whole_rows(self) -> str:
        name = self.dice.choice(self.terms.relations).name
        return self.terms.one_of(
            f"SELECT t, count(*) FROM {name} AS t GROUP BY t",
            f"SELECT t IS NULL, t IS NOT NULL, row_to_json(t), (t).v FROM {name} AS t",
            f"SELECT t.id, u.id FROM {name} AS t JOIN {name} AS u ON t {self.terms.one_of('=', '<')} u",
            f"SELECT array_agg(t ORDER BY t), count(DISTINCT t) FROM {name} AS t",
            f"SELECT hash_record(t), t::text::{name} FROM {name} AS t",
        )

    def barrier(self) -> str | None:
        """The division fails if it sees a hidden row."""
        relation = self.relation(lambda each: each.hidden and (self.role == USER or not each.is_table))
        return relation and f"SELECT * FROM {relation.name} WHERE 100 / (k - {relation.hidden}) > 0"

    def returning(self, relation: Relation, events: list[str], joined: str = "t") -> str:
        terms = self.terms
        if relation.silent.intersection(events) or terms.chance(0.5):
            return ""
        choices = ["t.*", "t", "t.id, t.v + 1"]
        if not relation.rules:
            choices += [f"t.id, {joined}.*", "old.*, new.*", "old, new.v", f"t.id, {terms.value(['t'])}"]
            choices += [f"t.id, {self.is_own_oid(relation, 't')}"] * relation.is_table
        return f" RETURNING {terms.one_of(*choices)}"

    def write(self) -> str:
        target, event = self.target(), self.terms.one_of(*EVENTS, "UPDATE", "UPDATE")
        sql, joined = self.change(target, event)
        return sql + self.returning(target, [event], joined)

    def change(self, target: Relation, event: str) -> tuple[str, str]:
        """Returns a statement without RETURNING, and the alias of the last row that the changed one determines."""
        terms = self.terms
        if event == "INSERT":
            return f"INSERT INTO {target.name} AS t ({NAMES}) {self.new_rows(0.15 if target.key else 0.8)}", "t"
        aliases, joined, where = ["t"], "", terms.condition("t")
        if terms.chance(0.25):
            aliases, joined = ["t", "j"], f"{terms.unique_source()} AS j"
            where = f"t.{terms.one_of('id', 'k')} = j.id AND {terms.condition('t', 'j')}"
        elif terms.chance(0.2):
            joined, where = f"{terms.source()} AS j", f"{terms.link('t', 'j')} AND {terms.condition('t', 'j')}"
        if event == "DELETE":
            return f"DELETE FROM {target.name} AS t{joined and ' USING ' + joined} WHERE {where}", aliases[-1]
        return f"UPDATE {target.name} AS t SET {terms.assignments(aliases, may_move=True)}{joined and ' FROM ' + joined} WHERE {where}", aliases[-1]

    def new_rows(self, share_of_used_ids: float) -> str:
        """No two of the rows have the same id."""
        terms = self.terms
        first = 0 if terms.chance(share_of_used_ids) else terms.new_ids()
        if terms.chance(0.6):
            return terms.rows(self.dice.sample(range(first + 1, first + IDS + 3), self.dice.randint(1, 3)))
        return f"SELECT j.id + {first}, j.k, j.v, j.s, j.ts FROM {terms.unique_source()} AS j WHERE j.id < 100 AND {terms.test('j')}"

    def upsert(self) -> str | None:
        terms = self.terms
        target = self.relation(lambda each: each.key and each.is_writable and not each.rules and not each.has_instead_triggers)
        if not target:
            return None
        update = f"UPDATE SET {terms.assignments(['t', 'excluded'])}{terms.maybe(0.3, ' WHERE ' + terms.test(terms.one_of('t', 'excluded')))}"
        has_xmax = target.is_table and not target.is_partitioned and terms.chance(0.5)
        returning = " RETURNING t.id, t.xmax = 0" if has_xmax else self.returning(target, [])
        return f"INSERT INTO {target.name} AS t ({NAMES}) {self.new_rows(1)} ON CONFLICT ({target.key}) DO {terms.one_of(update, update, 'NOTHING')}{returning}"

    def merge(self) -> str | None:
        terms = self.terms
        if not (target := self.relation(lambda each: each.is_writable and not each.rules)):
            return None
        column, may_delete = terms.one_of("id", "id", "k"), terms.chance(0.4)
        # An id that the join did not find can be inserted, but any other must be new, or a deletion could free it in time.
        new_id = "j.id" if column == "id" else f"j.id % 100 + {terms.new_ids()}"
        actions = [
            f"WHEN MATCHED AND {terms.condition('t', 'j')} THEN {'DELETE' if may_delete else 'DO NOTHING'}",
            f"WHEN MATCHED THEN UPDATE SET {terms.assignments(['t', 'j'])}{terms.maybe(0.2 * (not may_delete), ', ts = ' + terms.day())}",
            f"WHEN NOT MATCHED AND {terms.test('j')} THEN INSERT ({NAMES}) VALUES ({new_id}, j.k, j.v, j.s, j.ts)",
            f"WHEN NOT MATCHED BY SOURCE AND {terms.test('t')} THEN {'DELETE' if may_delete else 'UPDATE SET ' + terms.assignments(['t'])}",
        ]
        if target.is_partitioned and target.has_transition_tables:
            # On heap tables too, PostgreSQL 18 puts an inserted row into the transition table of the next other action.
            del actions[2]
        # INSTEAD OF triggers change all rows with an id, so the order of different actions would matter.
        chosen = sorted(self.dice.sample(range(len(actions)), 1 if target.has_instead_triggers else self.dice.randint(2, len(actions))))
        returning = terms.maybe(0.5, f" RETURNING merge_action(), {terms.one_of('t.*, j.id', 't', 'old.*, new.*')}")
        return f"MERGE INTO {target.name} AS t USING {terms.unique_source()} AS j ON t.{column} = j.id {' '.join(actions[at] for at in chosen)}{returning}"

    def writing_cte(self) -> str | None:
        terms = self.terms
        if not (first := self.relation(lambda each: each.is_writable and not each.is_active)):
            return None
        cte = f"WITH w AS ({self.change(first, terms.one_of(*EVENTS))[0]} RETURNING {qualified('t')})"
        choices = [f"SELECT * FROM w LEFT JOIN {terms.source()} AS j ON {terms.link('w', 'j')}"]
        if second := self.relation(lambda each: each.is_writable and not each.is_active and each.rank != first.rank):
            choices += [
                f"INSERT INTO {second.name} ({NAMES}) SELECT id % 100 + {terms.new_ids()}, k, v, s, ts FROM w",
                f"UPDATE {second.name} AS t SET {terms.assignments(['t'])} FROM w WHERE {terms.link('t', 'w')}",
                f"DELETE FROM {second.name} WHERE k IN (SELECT id FROM w)",
            ]
        return f"{cte} {terms.one_of(*choices)}"

    def truncate(self) -> str:
        return f"TRUNCATE {self.relation(lambda each: each.is_table).name}"

    def prepared(self) -> list[str]:
        name, target = self.terms.name("prepared"), self.target()
        change = self.change(target, self.terms.one_of("UPDATE", "DELETE"))[0]
        return [f"PREPARE {name} (int) AS {change} AND t.id <= $1", *(f"EXECUTE {name} ({self.terms.number()})" for _ in range(2))]

    @staticmethod
    def is_own_oid(table: Relation, alias: str) -> str:
        if table.is_partitioned:
            return f"{alias}.tableoid IN (SELECT relid FROM pg_partition_tree('{table.name}') WHERE isleaf)"
        return f"{alias}.tableoid = '{table.name}'::regclass"

    def system_columns(self) -> str:
        """The values differ from a heap's, so only their relations to each other are compared."""
        terms, table = self.terms, self.relation(lambda each: each.is_table)
        name, test = table.name, terms.test("u")
        same = "u.ctid = t.ctid" + " AND u.tableoid = t.tableoid" * table.is_partitioned
        change = terms.one_of(f"DELETE FROM {name} AS t", f"UPDATE {name} AS t SET {terms.assignments(['t'])}")
        choices = [
            f"SELECT t.*, {self.is_own_oid(table, 't')} FROM {name} AS t JOIN {terms.source()} AS j ON {terms.link('t', 'j')}",
            f"SELECT count(DISTINCT tableoid), count(DISTINCT (tableoid, ctid)) FROM {name} AS u WHERE {test}",
            f"SELECT t.*, u.v FROM {name} AS t JOIN {name} AS u ON {same} AND u.xmin = t.xmin WHERE {test}",
            f"{change} {'USING' if change.startswith('DELETE') else 'FROM'} {name} AS u WHERE {same} AND {test}",
            f"{change} WHERE (t.tableoid, t.ctid) IN (SELECT u.tableoid, u.ctid FROM {name} AS u WHERE {test})",
            f"DELETE FROM {name} AS t USING {name} AS u WHERE t.ctid > u.ctid AND t = u",
        ]
        if not table.is_partitioned:
            choices.append(f"{change} WHERE t.ctid = ANY (ARRAY(SELECT u.ctid FROM {name} AS u WHERE {test}))")
        if table.is_unique:
            # A row that has changed since `versions` saw it must have another xmin.
            seen = f"n.relation = '{name}' AND n.id = t.id AND n.version = t.xmin::text"
            choices += [f"SELECT t.* FROM {name} AS t JOIN versions AS n ON {seen} WHERE n.content <> t::text"] * 2
        return terms.one_of(*choices)

    def note_versions(self) -> list[str]:
        table = self.relation(lambda each: each.is_table and each.is_unique)
        return [f"INSERT INTO versions SELECT '{table.name}', id, xmin, t::text FROM {table.name} AS t"] if table else []

    def marked_rows(self) -> list[str]:
        """Finds rows again by the ctid or xmin that the previous statement has read or returned."""
        terms, table = self.terms, self.relation(lambda each: each.is_table)
        name, columns = table.name, "t.id, t.xmin, t.tableoid, t.ctid"
        mark = f"INSERT INTO marks SELECT {columns} FROM {name} AS t WHERE {terms.test('t')}"
        if not table.is_active and not table.is_partitioned and terms.chance(0.4):
            mark = f"WITH w AS ({self.change(table, terms.one_of('INSERT', 'UPDATE'))[0]} RETURNING {columns}) INSERT INTO marks TABLE w"
        same = "m.id = t.id AND m.version = t.xmin" if table.is_unique and terms.chance(0.5) else "m.part = t.tableoid AND m.place = t.ctid"
        use = terms.one_of(f"UPDATE {name} AS t SET {terms.assignments(['t'])} FROM", f"DELETE FROM {name} AS t USING", f"SELECT t.* FROM {name} AS t,")
        return [f"DELETE FROM marks; {mark}", f"{use} marks AS m WHERE {same}"]

    def cursor_test(self, table: Relation) -> str:
        """WHERE CURRENT OF fails if the plan of the cursor omits a partition."""
        return f"t.k <> {self.terms.number()}" if table.is_partitioned else self.terms.test("t")

    def cursor(self) -> list[str]:
        terms, name = self.terms, self.terms.name("cursor")
        if terms.chance(0.5):
            table = self.relation(lambda each: each.is_table)
            declare = f"DECLARE {name} CURSOR FOR SELECT * FROM {table.name} AS t WHERE {self.cursor_test(table)} ORDER BY {NAMES} FOR UPDATE"
            change = terms.one_of(f"UPDATE {table.name} AS t SET {terms.assignments(['t'], may_move=True)}", f"DELETE FROM {table.name}")
            current = [f"{change} WHERE CURRENT OF {name}"] if not table.rules else []
            return [declare, f"FETCH {name}", *current, self.write(), f"FETCH ALL {name}", f"CLOSE {name}"]
        query = f"SELECT {qualified('t')}, j.v FROM {terms.source()} AS t LEFT JOIN {terms.source()} AS j ON {terms.link('t', 'j')} ORDER BY 1, 2, 3, 4, 5, 6"
        fetches = (f"FETCH {terms.one_of('2', '3', 'LAST', 'BACKWARD 2', 'ABSOLUTE 2', 'ALL')} {name}" for _ in range(3))
        return [f"DECLARE {name} SCROLL CURSOR FOR {query}", *self.dice.sample([*fetches, self.write()], 4), f"CLOSE {name}"]

    def loop(self) -> str | None:
        """Changes each row of a cursor that has no order, and may have no locking clause."""
        terms = self.terms
        if not (table := self.relation(lambda each: each.is_table and not each.is_active)):
            return None
        query = f"SELECT FROM {table.name} AS t WHERE {self.cursor_test(table)}{terms.maybe(1 if table.is_partitioned else 0.5, ' FOR UPDATE')}"
        change = terms.one_of(f"UPDATE {table.name} SET v = v % 20 + 1", f"DELETE FROM {table.name}")
        return f"DO $$DECLARE each_row CURSOR FOR {query}; BEGIN FOR found_row IN each_row LOOP {change} WHERE CURRENT OF each_row; END LOOP; END$$"
