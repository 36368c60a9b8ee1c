"""Random rules, triggers, policies and views on the tables of a round.

No result may depend on the order in which a statement meets its rows. An assignment therefore uses only rows that its target
determines. What runs once for each row applies the same change each time, and reads no table that is changing meanwhile.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from routes.terms import COLUMNS, EVENTS, NAMES, Relation, Terms, qualified

OWNER, USER = "routes_owner", "routes_user"
ROW_NAMES = {"INSERT": ["new"], "UPDATE": ["old", "new"], "DELETE": ["old"]}
# The statements of other triggers do not fire such a trigger.
OUTERMOST = "WHEN (pg_trigger_depth() = 0)"


@dataclass(frozen=True)
class Definition:
    """A superuser runs both statements."""

    create: str
    drop: str


def as_owner(sql: str) -> str:
    return f"SET LOCAL ROLE {OWNER}; {sql}; RESET ROLE"


class Scene:
    """Creating a scene sets the relations of `terms`, to which the statements then refer."""

    def __init__(self, terms: Terms, tables: list[Relation]):
        self.terms, self.dice = terms, terms.dice
        self.tables = [replace(table, rank=rank, rules=set(), silent=set()) for rank, table in enumerate(self.dice.sample(tables, len(tables)))]
        self.definitions: list[Definition] = []
        terms.relations = list(self.tables)
        # Row triggers change only the last table, which then has no rules.
        self.counter = self.tables[-1] if terms.chance(0.3) else None
        rules, triggers, policies, views = (self.dice.choice(counts) for counts in ([0, 0, 2, 4], [0, 2, 5], [0, 0, 1, 2], [0, 2, 3]))
        for _ in range(rules):
            table = self.dice.choice([table for table in self.tables if table is not self.counter])
            self.rule(table, self.tables[table.rank + 1 :])
        for _ in range(triggers):
            add = terms.weighted({self.logging_trigger: 3, self.changing_trigger: 2, self.reading_trigger: 1, self.transition_trigger: 3})
            add(self.dice.choice(self.tables))
        if self.counter:
            self.counting_trigger(self.dice.choice(self.tables[:-1]))
        for table in self.dice.sample(self.tables, policies):
            if table.is_table:
                self.policies(table)
        for _ in range(views):
            self.view(self.dice.choice([relation for relation in terms.relations if relation.is_writable and not relation.has_instead_triggers]))

    def rule(self, relation: Relation, targets: list[Relation]) -> None:
        terms, name = self.terms, self.terms.name("rule")
        event = terms.one_of(*EVENTS, "UPDATE")
        is_instead = terms.chance(0.3)
        # A view with a conditional INSTEAD rule cannot be written.
        where = terms.maybe(0.4 * (relation.is_table or not is_instead), f" WHERE {terms.condition(*ROW_NAMES[event])}")
        actions = [self.action(name, relation, event, targets) for _ in range(self.dice.choice([0, 1, 1, 1, 2] if is_instead else [1, 1, 2]))]
        if is_instead and not where and len(actions) == 1 and event not in relation.rules and not actions[0].startswith("INSERT INTO log"):
            actions[0] += f" RETURNING {qualified('r')}"
        elif is_instead:
            relation.silent.add(event)
        relation.rules.add(event)
        relation.is_active = True
        action = f"{'INSTEAD' if is_instead else 'ALSO'} {'(' + '; '.join(actions) + ')' if actions else 'NOTHING'}"
        self.definitions.append(Definition(f"CREATE RULE {name} AS ON {event} TO {relation.name}{where} DO {action}", f"DROP RULE {name} ON {relation.name}"))

    def action(self, name: str, relation: Relation, event: str, targets: list[Relation]) -> str:
        terms, rows = self.terms, ROW_NAMES[event]
        row = rows[0]
        if not targets or terms.chance(0.2):
            joined = f", j.id, j.v) FROM {terms.source()} AS j WHERE {terms.link(row, 'j')}"
            logged = ", ".join(terms.one_of(each, qualified(each)) for each in rows)
            return f"INSERT INTO log SELECT concat_ws(' ', '{name}', {logged}{terms.one_of(')', joined)}"
        target = f"{self.dice.choice(targets).name} AS r"
        where = f"r.{terms.one_of('id', 'k')} = {row}.id{terms.maybe(0.3, ' AND ' + terms.condition('r', *rows))}"
        other, link = (f"{terms.source()} AS j", f" AND {terms.link(terms.one_of('r', row), 'j')}") if terms.chance(0.25) else ("", "")
        determined = ["r", *rows] if relation.is_unique and event != "INSERT" else ["r"]
        values = f"{row}.id % 100 + {terms.new_ids()}, {row}.k, {terms.value(rows)}, {rows[-1]}.s, {rows[-1]}.ts"
        update = f"UPDATE {target} SET {terms.assignments(determined)}{other and ' FROM ' + other} WHERE {where}{link}"
        return terms.one_of(
            update,
            update,
            f"DELETE FROM {target}{other and ' USING ' + other} WHERE {where}{link}",
            f"INSERT INTO {target} ({NAMES}) " + terms.one_of(f"VALUES ({values})", f"SELECT {values} FROM {terms.unique_source()} AS j WHERE j.id = {row}.k"),
        )

    def trigger(self, relation: str, timing: str, clauses: str, body: str, kind: str = "TRIGGER") -> None:
        name = self.terms.name("trigger")
        function = f"CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$BEGIN {body}; RETURN coalesce(NEW, OLD); END$$"
        create = f"CREATE {kind} {name} {timing} ON {relation} {clauses} EXECUTE FUNCTION {name}()"
        self.definitions.append(Definition(f"{as_owner(function)}; {create}", f"DROP FUNCTION {name} CASCADE"))

    def events(self) -> str:
        return " OR ".join(self.dice.sample(["INSERT", self.terms.one_of("UPDATE", "UPDATE", "UPDATE OF v"), "DELETE"], self.dice.randint(1, 3)))

    @staticmethod
    def log(values: str) -> str:
        return f"INSERT INTO log SELECT concat_ws(' ', TG_NAME, TG_OP, {values})"

    def logging_trigger(self, table: Relation) -> None:
        timing, body = self.terms.one_of("BEFORE", "AFTER"), self.log("OLD, NEW")
        if self.terms.chance(0.15):
            self.trigger(table.name, f"AFTER {self.events()}", "INITIALLY DEFERRED FOR EACH ROW", body, "CONSTRAINT TRIGGER")
        elif self.terms.chance(0.25):
            when = self.terms.one_of("OLD IS DISTINCT FROM NEW", "OLD.v <> NEW.v", self.terms.test("old"))
            self.trigger(table.name, f"{timing} UPDATE", f"FOR EACH ROW WHEN ({when})", body)
        else:
            self.trigger(table.name, f"{timing} {self.events()}", f"FOR EACH {self.terms.one_of('ROW', 'ROW', 'STATEMENT')}", body)

    def changing_trigger(self, table: Relation) -> None:
        event = self.terms.one_of(*EVENTS)
        action = "RETURN NULL" if event == "DELETE" else self.terms.one_of("RETURN NULL", "NEW.v := NEW.v % 20 + 2")
        body = f"IF {self.terms.test(self.terms.one_of(*ROW_NAMES[event]))} THEN {action}; END IF"
        self.trigger(table.name, f"BEFORE {event}", "FOR EACH ROW", body)

    def reading_trigger(self, table: Relation) -> None:
        table.is_active = True
        body = f"{self.log('count(*), sum(v)')} FROM {table.name}"
        if self.terms.chance(0.5):
            self.trigger(table.name, f"AFTER {self.events()}", f"FOR EACH ROW {OUTERMOST}", f"{body} WHERE id = coalesce(NEW.id, OLD.id)")
        else:
            self.trigger(table.name, f"{self.terms.one_of('BEFORE', 'AFTER')} {self.events()}", f"FOR EACH STATEMENT {OUTERMOST}", body)

    def transition_trigger(self, table: Relation) -> None:
        terms, event = self.terms, self.terms.one_of(*EVENTS)
        table.has_transition_tables = True
        rows = f"{terms.one_of(*ROW_NAMES[event])}_rows AS n"
        clauses = f"REFERENCING {' '.join(f'{row} TABLE AS {row}_rows' for row in ROW_NAMES[event])} FOR EACH"
        if terms.chance(0.5):
            clauses += " ROW" if not table.is_partitioned and terms.chance(0.3) else " STATEMENT"
            body = f"{self.log('n')} FROM {rows}"
        else:
            table.is_active = True
            clauses += f" STATEMENT {OUTERMOST}"
            body = f"{self.log('n.id, j.v')} FROM {rows} JOIN {self.dice.choice(self.tables).name} AS j ON {terms.link('n', 'j')}"
            if (targets := self.tables[table.rank + 1 :]) and terms.chance(0.6):
                body = f"UPDATE {self.dice.choice(targets).name} AS r SET v = r.v % 20 + 1 FROM {rows} WHERE {terms.link('r', 'n')}"
        self.trigger(table.name, f"AFTER {event}", clauses, body)

    def counting_trigger(self, table: Relation) -> None:
        table.is_active = True
        body = f"UPDATE {self.counter.name} SET v = v % 20 + 1 WHERE id = coalesce(NEW.k, OLD.k)"
        self.trigger(table.name, f"AFTER {self.events()}", f"FOR EACH ROW {OUTERMOST}", body)

    def policies(self, table: Relation) -> None:
        terms, name, readable = self.terms, table.name, self.tables[: table.rank]

        def test() -> str:
            own = terms.subquery_test(name, readable) if readable and terms.chance(0.3) else terms.test(name)
            return f"({own} OR {terms.test(name)})"

        clauses = {"ALL": f"USING {test()} WITH CHECK (true)"}
        if terms.chance(0.5):
            clauses = {"SELECT": f"USING {test()}", "INSERT": f"WITH CHECK {test()}", "UPDATE": f"USING {test()}", "DELETE": f"USING {test()}"}
        policies = [f"FOR {command} {clause}" for command, clause in clauses.items()]
        if terms.chance(0.5):
            table.hidden = terms.number()
            policies.append(f"AS RESTRICTIVE FOR SELECT USING (k IS DISTINCT FROM {table.hidden})")
        created = {terms.name("policy"): policy for policy in policies}
        create = [f"ALTER TABLE {name} ENABLE ROW LEVEL SECURITY", *(f"CREATE POLICY {each} ON {name} {policy}" for each, policy in created.items())]
        drop = [f"ALTER TABLE {name} DISABLE ROW LEVEL SECURITY", *(f"DROP POLICY {each} ON {name}" for each in created)]
        self.definitions.append(Definition("; ".join(create), "; ".join(drop)))

    def view(self, base: Relation) -> None:
        terms = self.terms
        view = replace(base, name=terms.name("view"), is_table=False, hidden=None, rules=set(base.rules), silent=set(base.silent))
        options = [option for option in ("security_barrier", "security_invoker") if terms.chance(0.35)]
        columns = ", ".join(f"b.{name}" for name in (self.dice.sample(list(COLUMNS), len(COLUMNS)) if terms.chance(0.3) else COLUMNS))
        query = f"SELECT {columns} FROM {base.name} AS b"
        is_join = terms.chance(0.3)
        if is_join:
            view.key = None
            query = f"SELECT b.id, b.k, j.v, b.s, b.ts FROM {base.name} AS b {terms.one_of('', 'LEFT ')}JOIN {terms.source()} AS j ON {terms.link('b', 'j')}"
        elif "security_barrier" in options:
            view.hidden = terms.number()
            query += f" WHERE b.k + 0 IS DISTINCT FROM {view.hidden}"
        elif terms.chance(0.8):
            query += f" WHERE {terms.condition('b')} OR {terms.test('b')}"
        if not is_join and terms.chance(0.4):
            options.append(f"check_option = {terms.one_of('local', 'cascaded')}")
        create = f"CREATE VIEW {view.name}{' WITH (' + ', '.join(options) + ')' if options else ''} AS {query}; GRANT ALL ON {view.name} TO {USER}"
        self.definitions.append(Definition(as_owner(create), f"DROP VIEW {view.name} CASCADE"))
        if not base.rules and terms.chance(0.7 if is_join else 0.15):
            self.instead_trigger(view, self.tables[base.rank])
        elif is_join:
            view.is_writable = False
        elif query.startswith(f"SELECT {qualified('b')}") and terms.chance(0.3):
            self.rule(view, self.tables[base.rank :])
        terms.relations.append(view)

    def instead_trigger(self, view: Relation, base: Relation) -> None:
        view.has_instead_triggers = view.is_active = True
        body = (
            f"{self.log('OLD, NEW')}; IF TG_OP = 'INSERT' THEN INSERT INTO {base.name} ({NAMES}) VALUES ({qualified('NEW')});"
            f" ELSIF TG_OP = 'UPDATE' THEN UPDATE {base.name} SET v = v % 20 + 1 WHERE id = OLD.id; ELSE DELETE FROM {base.name} WHERE id = OLD.id; END IF"
        )
        self.trigger(view.name, "INSTEAD OF INSERT OR UPDATE OR DELETE", "FOR EACH ROW", body)
