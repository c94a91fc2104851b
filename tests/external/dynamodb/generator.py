"""Random requests for two small tables. An attribute mostly has the type that it is named after, and a placeholder always: `:NS3`."""

import base64
import random
import re
from decimal import Decimal
from typing import Any

Json = dict[str, Any]

SCALARS = {
    "S": ["a", "ab", "abc", "b", "B", "10", "9", "a\0", "a b", "é", "\uff5e", "😀"],
    "N": ["0", "1", "2", "3", "9", "10", "100", "-1", "-10", "0.5", "0.1", "-0.25", "1.5"],
    "B": [base64.b64encode(data).decode() for data in (b"\0", b"\0\0", b"\0\1", b"a", b"ab", b"\x7f", b"\x80", b"\xff", b"\xff\xff")],
}
RARE = {"S": [""], "B": [""], "N": ["1.0", "1e1", "-0", "02", "5E-1", "9" * 38, "9" * 37 + "8", "-0." + "12" * 19, "1e125", "1e-130"]}
SETS = ["SS", "NS", "BS"]
TYPES = [*SCALARS, *SETS, "BOOL", "NULL", "L", "M"]
ATTRIBUTES = {kind.lower(): kind for kind in TYPES}
NESTED = {
    "m.n": "N",
    "m.s": "S",
    "m.ss": "SS",
    "m.l": "L",
    "m.m.n": "N",
    "m.l[0]": "N",
    "l[0]": "N",
    "l[1]": "S",
    "l[2].n": "N",
    "l[7]": "S",
}
COMPARISONS = {"EQ": "=", "NE": "<>", "LT": "<", "LE": "<=", "GT": ">", "GE": ">="}
OPERATIONS = {"PutItem": 15, "UpdateItem": 30, "DeleteItem": 5, "GetItem": 10, "Query": 20, "Scan": 7}
OPERATIONS |= {"BatchWriteItem": 3, "BatchGetItem": 3, "TransactWriteItems": 5, "TransactGetItems": 2}


def sort_key(value: Json) -> Any:
    [(kind, text)] = value.items()
    return Decimal(text) if kind == "N" else base64.b64decode(text) if kind == "B" else text.encode()


def has_empty_key(items: object) -> bool:
    """Whether a key of an index is empty, which is invalid."""
    return bool(re.search(r"'(lk|gp|gs)': \{'[SB]': ''", str(items)))


def has_long_number(items: object) -> bool:
    """Whether a number has more than 38 significant digits, which is invalid."""
    return any(len(text.replace(".", "").strip("0")) > 38 for text in re.findall(r"[\d.]{39,}", str(items)))


class Table:
    """A random definition, and the few keys that requests use."""

    def __init__(self, name: str, rng: random.Random) -> None:
        self.name = name
        self.schemas = {"": ["pk", "sk"] if rng.random() < 0.85 else ["pk"]}  # by the name of the index
        if "sk" in self.schemas[""]:
            self.schemas["local"] = ["pk", "lk"]
        self.schemas["global"] = rng.choice([["gp", "gs"], ["gp", "gs"], ["gp"], ["gp", "pk"], self.schemas[""][::-1]])
        self.types = {key: rng.choice("SNB") for schema in self.schemas.values() for key in schema}
        sizes = {"pk": 2 if "sk" in self.types else 6, "gp": 2}
        self.pools = {key: [{kind: text} for text in rng.sample(SCALARS[kind], sizes.get(key, 5))] for key, kind in self.types.items()}
        self.keys = [{"pk": value} for value in self.pools["pk"]]
        if "sk" in self.types:
            self.keys = [{**key, "sk": value} for key in self.keys for value in self.pools["sk"]]
        self.attributes = ATTRIBUTES | {key: kind for key, kind in self.types.items() if key not in self.schemas[""]}
        self.definition: Json = {"TableName": name, "BillingMode": "PAY_PER_REQUEST"}
        self.definition["AttributeDefinitions"] = [{"AttributeName": key, "AttributeType": kind} for key, kind in self.types.items()]
        self.projections = {index: rng.choice(["ALL", "ALL", "KEYS_ONLY", "INCLUDE"]) if index else "ALL" for index in self.schemas}
        for index, schema in self.schemas.items():
            part: Json = {"KeySchema": [{"AttributeName": key, "KeyType": role} for key, role in zip(schema, ["HASH", "RANGE"])]}
            if index:
                part |= {"IndexName": index, "Projection": {"ProjectionType": self.projections[index]}}
                if self.projections[index] == "INCLUDE":
                    part["Projection"]["NonKeyAttributes"] = ["n", "m"]
                part = {f"{index.title()}SecondaryIndexes": [part]}
            self.definition |= part


class Generator:
    """The requests of one episode."""

    def __init__(self, seed: int, is_partitioned: bool) -> None:
        self.rng = random.Random(seed)
        self.pick = self.rng.choice
        self.is_partitioned = is_partitioned
        self.tables = [Table(f"{name}-{seed}", self.rng) for name in ("first", "second")]
        self.table = self.tables[0]
        self.body: Json = {}  # the request or action that gets the placeholders
        self.items: dict[str, Json | None] = {}  # the caller keeps them current, so that conditions can match
        self.item: Json = {}

    def request(self) -> Json:
        """`written` lists the items that the request may change, and `flaw` says why it is invalid."""
        [operation] = self.rng.choices(list(OPERATIONS), list(OPERATIONS.values()))
        table = self.pick(self.tables)
        targets = [(table, self.pick(table.keys))]
        request: Json = {"operation": operation, "flaw": None}
        if operation in ("Query", "Scan"):
            body = self.search(operation, table)
            index = body.get("IndexName", "")
            request |= {"schema": table.schemas[index], "projection": table.projections[index]}
        elif operation.startswith(("Batch", "Transact")):
            choices = [(one, key) for one in self.tables for key in one.keys]
            if self.is_partitioned and operation.startswith("Transact"):
                choices = [(table, key) for key in table.keys if key["pk"] == targets[0][1]["pk"]]
            targets = self.some(choices, 4)
            if self.chance(0.02):
                targets.append(targets[0])
                request["flaw"] = "repeated key"
            body = self.batch(operation, targets) if operation.startswith("Batch") else self.transaction(operation, targets)
        else:
            body = self.action(operation.removesuffix("Item"), *targets[0], is_legacy=self.chance(0.15))
            if operation != "GetItem" and self.chance(0.7):
                more = ["ALL_NEW", "UPDATED_OLD", "UPDATED_NEW"] if operation == "UpdateItem" else []
                body["ReturnValues"] = self.pick(["NONE", "ALL_OLD", *more])
        if "TableName" in body and self.chance(0.05):
            request["flaw"], body = self.invalid(operation, targets[0][1])
        is_read = "Get" in operation or "schema" in request
        return request | {"body": body, "written": [] if is_read else [(one.name, key) for one, key in targets]}

    def action(self, kind: str, table: Table, key: Json, is_legacy: bool = False) -> Json:
        body = self.begin(table, key)
        body |= {"Item": self.new_item(key)} if kind == "Put" else {"Key": key}
        if kind == "Get":
            self.project(is_legacy, table.attributes | table.types)
        elif kind == "ConditionCheck" or self.chance(0.35):
            self.restrict("Expected" if is_legacy else "ConditionExpression", table.attributes | table.types)
            if not is_legacy and self.chance(0.1):
                body["ReturnValuesOnConditionCheckFailure"] = "ALL_OLD"
        if kind == "Update":
            body |= {"AttributeUpdates": self.legacy_update()} if is_legacy else {"UpdateExpression": self.update()}
        return body

    def batch(self, operation: str, targets: list[tuple[Table, Json]]) -> Json:
        tables: Json = {}
        for table, key in targets:
            self.begin(table, key)
            if operation == "BatchWriteItem":
                write = {"PutRequest": {"Item": self.new_item(key)}} if self.chance(0.8) else {"DeleteRequest": {"Key": key}}
                tables.setdefault(table.name, []).append(write)
            else:
                self.body = {"Keys": []}
                self.project(self.chance(0.15), table.attributes | table.types)
                tables.setdefault(table.name, self.body)["Keys"].append(key)
        return {"RequestItems": tables}

    def transaction(self, operation: str, targets: list[tuple[Table, Json]]) -> Json:
        choices = ["Get"] if "Get" in operation else ["Put", "Put", "Update", "Update", "Delete", "ConditionCheck"]
        kinds = self.rng.choices(choices, k=len(targets))
        return {"TransactItems": [{kind: self.action(kind, *target)} for kind, target in zip(kinds, targets)]}

    def search(self, operation: str, table: Table) -> Json:
        body = self.begin(table, self.pick(table.keys))
        is_legacy, index = self.chance(0.15), self.pick(["", *table.schemas])
        schema, attributes = table.schemas[index], table.attributes | table.types
        if index:
            body["IndexName"] = index
        if index == "global" and table.projections[index] != "ALL":
            projected = ["pk", "sk", *schema, *(["n", "m"] if table.projections[index] == "INCLUDE" else [])]
            attributes = {name: kind for name, kind in attributes.items() if name in projected}
        if self.chance(0.15):
            body["Select"] = self.pick(["COUNT", "ALL_ATTRIBUTES", "ALL_PROJECTED_ATTRIBUTES" if index else "COUNT"])
        else:
            self.project(is_legacy, attributes)
        if operation == "Query":
            self.key_condition(schema, is_legacy)
            body["ScanIndexForward"] = self.chance(0.5)
            attributes = {name: kind for name, kind in attributes.items() if name not in schema}
        elif self.chance(0.25):
            body["TotalSegments"] = self.rng.randint(1, 5)
        if attributes and self.chance(0.4):
            self.restrict(f"{operation}Filter" if is_legacy else "FilterExpression", attributes)
        if self.chance(0.4):
            body["Limit"] = self.rng.randint(1, 3 if operation == "Query" else 8)
        if index != "global" and self.chance(0.3):
            body["ConsistentRead"] = True
        return body

    def key_condition(self, schema: list[str], is_legacy: bool) -> None:
        terms = [(schema[0], "EQ", [self.pick(self.table.pools[schema[0]])])]
        if len(schema) > 1 and self.chance(0.6):
            kind = self.table.types[schema[1]]
            operator = self.pick(["EQ", "LT", "LE", "GT", "GE", "BETWEEN", "BETWEEN" if kind == "N" else "BEGINS_WITH"])
            pool = self.table.pools[schema[1]] if self.chance(0.6) else [{kind: text} for text in SCALARS[kind]]
            terms.append((schema[1], operator, sorted(self.rng.choices(pool, k=1 + (operator == "BETWEEN")), key=sort_key)))
        if self.chance(0.1):
            terms.reverse()
        if is_legacy:
            self.body["KeyConditions"] = {name: {"ComparisonOperator": how, "AttributeValueList": values} for name, how, values in terms}
        else:
            self.body["KeyConditionExpression"] = " AND ".join(self.term_text(*term) for term in terms)

    def project(self, is_legacy: bool, attributes: dict[str, str]) -> None:
        if self.chance(0.6):
            return
        if is_legacy:
            self.body["AttributesToGet"] = self.some(list(attributes), 4)
        else:
            self.body["ProjectionExpression"] = ", ".join(self.name(path) for path, _ in self.paths(attributes, 4))

    def restrict(self, parameter: str, attributes: dict[str, str]) -> None:
        """Adds a condition or a filter."""
        if parameter.endswith("Expression"):
            self.body[parameter] = self.condition(attributes)
            return
        terms = self.body[parameter] = {}
        for name, kind in self.some(list(attributes.items()), 2):
            operator, values = self.term(name, kind)
            terms[name] = {"ComparisonOperator": operator} | ({"AttributeValueList": values} if values else {})
            if parameter == "Expected" and operator in ("EQ", "NULL") and self.chance(0.5):
                terms[name] = {"Value": values[0]} if values else {"Exists": False}
        if len(terms) > 1 and self.chance(0.5):
            self.body["ConditionalOperator"] = self.pick(["AND", "OR"])

    def condition(self, attributes: dict[str, str]) -> str:
        if self.chance(0.2):
            form = self.pick(["{} AND {}", "{} OR {}", "{} or {}", "({} OR {})", "({} and {})", "NOT ({} AND {})"])
            return form.format(self.condition(attributes), self.condition(attributes))
        (path, kind), *others = self.paths(attributes, 2)
        sign = self.pick(list(COMPARISONS.values()))
        if self.chance(0.01 if kind in ("N", "BOOL", "NULL") else 0.1):
            return f"size({self.name(path)}) {sign} {self.bind({'N': self.pick('0123')})}"
        if self.chance(0.07):
            return f"attribute_type({self.name(path)}, {self.bind({'S': self.pick([kind, self.pick(TYPES)])})})"
        if others and self.chance(0.4 if kind == others[0][1] else 0.03):
            return f"{self.name(path)} {sign} {self.name(others[0][0])}"
        return self.term_text(path, *self.term(path, kind))

    def term(self, path: str, kind: str) -> tuple[str, list[Json]]:
        """An operator, by its legacy name, and its operands."""
        value = self.item[path] if path in self.item and self.chance(0.5) else self.mostly(kind)
        [kind] = value
        operators = ["EQ", "EQ", "NE", "NULL", "NOT_NULL"]
        operators += ["LT", "LE", "GT", "GE", "BETWEEN", "IN"] * (kind in SCALARS) + ["BEGINS_WITH"] * (kind in ("S", "B"))
        operator = self.pick(operators + ["CONTAINS", "NOT_CONTAINS"] * (kind in ("S", "B", "L", *SETS)))
        if "CONTAINS" in operator:
            return operator, [self.value(self.pick("SN") if kind == "L" else kind[0])]
        if operator in ("BETWEEN", "IN"):
            return operator, sorted([value, self.value(kind)], key=sort_key)
        return operator, [] if "NULL" in operator else [value]

    def term_text(self, path: str, operator: str, values: list[Json]) -> str:
        forms = {"NULL": "attribute_not_exists({})", "NOT_NULL": "attribute_exists({})", "BEGINS_WITH": "begins_with({}, {})"}
        forms |= {"CONTAINS": "contains({}, {})", "NOT_CONTAINS": "NOT contains({}, {})", "BETWEEN": "{} BETWEEN {} AND {}"}
        forms |= {"IN": "{} IN ({}, {})"} | {name: f"{{}} {sign} {{}}" for name, sign in COMPARISONS.items()}
        return forms[operator].format(self.name(path), *map(self.bind, values))

    def update(self) -> str:
        clauses: dict[str, list[str]] = {}
        for path, kind in self.paths(self.table.attributes, 3):
            verb = self.pick(["SET"] * 4 + ["REMOVE"] + ["ADD"] * 2 * (kind in ("N", *SETS)) + ["DELETE"] * 2 * (kind in SETS))
            text = self.name(path)
            if verb == "SET":
                text += f" = {self.assigned(path, kind)}"
            elif verb != "REMOVE":
                text += f" {self.bind(self.value(kind))}"
            clauses.setdefault(verb, []).append(text)
        return " ".join(f"{verb} {', '.join(actions)}" for verb, actions in clauses.items())

    def assigned(self, path: str, kind: str) -> str:
        if self.chance(0.5):
            return self.bind(self.mostly(kind, path))
        source = self.name(self.pick([path, self.pick([one for one, its in (ATTRIBUTES | NESTED).items() if its == kind])]))
        if self.chance(0.7):
            source = f"if_not_exists({source}, {self.bind(self.value(kind))})"
        if kind not in ("N", "L"):
            return source
        form = self.pick(["{} + {}", "{} - {}"]) if kind == "N" else "list_append({}, {})"
        return form.format(*self.rng.sample([source, self.bind(self.value(kind))], 2))

    def legacy_update(self) -> Json:
        updates: Json = {}
        for name, kind in self.some(list(self.table.attributes.items()), 3):
            action = self.pick(["PUT", "PUT", "DELETE"] + ["ADD"] * 2 * (kind in ("N", "L", *SETS)))
            has_value = action != "DELETE" or (kind in SETS and self.chance(0.7))
            updates[name] = {"Action": action} | ({"Value": self.value(kind)} if has_value else {})
        return updates

    def invalid(self, operation: str, key: Json) -> tuple[str, Json]:
        """A simple request with exactly one flaw."""
        one, values = {"N": "1"}, "ExpressionAttributeValues"
        place = "Item" if operation == "PutItem" else "Key"
        condition = "FilterExpression" if operation == "Scan" else "ConditionExpression"
        body: Json = {"TableName": self.table.name}
        flaws: Json = {"unknown table": {"TableName": "unknown"}, "unused name": {"ExpressionAttributeNames": {"#x": "x"}}}
        if operation.endswith("Item"):
            body[place] = key
            flaws["missing key"] = {place: {"n": one}}
            flaws["key of another type"] = {place: key | {"pk": {"S": "a"} if "N" in key["pk"] else one}}
            flaws["empty key"] = {place: key | {"pk": {self.table.types["pk"]: ""}}}
        else:
            flaws |= {"limit of 0": {"Limit": 0}, "unknown index": {"IndexName": "unknown"}}
            flaws["foreign start key"] = {"ExclusiveStartKey": {"n": one}}
        if operation in ("GetItem", "Query"):
            flaws["overlapping paths"] = {"ProjectionExpression": self.pick(["m, m.n", "n, n"])}
        else:
            flaws["syntax"] = {condition: self.pick(["n =", "(n = s", "n == s", "n = s AND", "l[-1] = n", "unknown(n)", ""])}
            flaws["undefined placeholder"] = {condition: self.pick(["n = :x", "#x = n"])}
            flaws["reserved word"] = {condition: "attribute_not_exists(name)"}
            flaws["reversed bounds"] = {condition: "n BETWEEN :b AND :a", values: {":a": one, ":b": {"N": "2"}}}
        if operation == "Query":
            body |= {"KeyConditionExpression": "pk = :k", values: {":k": key["pk"]}}
            flaws["key condition"] = {"KeyConditionExpression": self.pick(["pk > :k", "n = :k", "pk = :k OR pk = :k", "NOT pk = :k"])}
            flaws["filter on a key"] = {"FilterExpression": "pk = :k"}
        if operation == "PutItem":
            flaws["invalid number"] = {"Item": key | {"n": {"N": self.pick(["1e126", "1e-131", "1" * 39, "one", "NaN"])}}}
            flaws["invalid set"] = {"Item": key | {"x": self.pick([{"SS": []}, {"BS": []}, {"SS": ["a", "a"]}, {"NS": ["1", "1.0"]}])}}
            flaws["return values"] = {"ReturnValues": "ALL_NEW"}
        if operation == "UpdateItem":
            flaws["update of a key"] = {"UpdateExpression": "REMOVE pk"}
            flaws["overlapping paths"] = {
                "UpdateExpression": self.pick(["SET m.n = :a REMOVE m", "SET n = :a, n = :a"]),
                values: {":a": one},
            }
            flaws["repeated clause"] = {"UpdateExpression": "REMOVE n REMOVE s"}
            flaws["operand type"] = {
                "UpdateExpression": self.pick(["ADD x :a", "DELETE x :a", "SET x = :a + :a"]),
                values: {":a": {"S": "a"}},
            }
            flaws["both styles"] = {"UpdateExpression": "REMOVE n", "Expected": {"x": {"Exists": False}}}
        flaw = self.pick(list(flaws))
        return flaw, body | flaws[flaw]

    def begin(self, table: Table, key: Json) -> Json:
        self.table, self.body, self.item = table, {"TableName": table.name}, self.items.get(f"{table.name}{key}") or {}
        return self.body

    def paths(self, attributes: dict[str, str], most: int) -> list[tuple[str, str]]:
        """Paths that do not overlap, with their usual types."""
        nested = [
            (path, kind) for path, kind in NESTED.items() if path[0] in attributes and self.chance(0.8 if path[0] in self.item else 0.1)
        ]
        paths = self.some([*attributes.items(), *nested], most)
        return [(path, kind) for path, kind in paths if not any(path.startswith((f"{other}.", f"{other}[")) for other, _ in paths)]

    def name(self, path: str) -> str:
        if path != "null" and self.chance(0.7):
            return path
        names = [part.split("[")[0] for part in path.split(".")]
        self.body.setdefault("ExpressionAttributeNames", {}).update({f"#{name}": name for name in names})
        return "#" + path.replace(".", ".#")

    def bind(self, value: Json) -> str:
        values = self.body.setdefault("ExpressionAttributeValues", {})
        placeholder = f":{next(iter(value))}{len(values)}"
        values[placeholder] = value
        return placeholder

    def new_item(self, key: Json) -> Json:
        names = [name for name in self.table.attributes if self.chance(0.85 if name in self.table.pools else 0.5)]
        return key | {name: self.mostly(self.table.attributes[name], name) for name in names}

    def mostly(self, kind: str, name: str = "") -> Json:
        if name in self.table.pools and self.chance(0.9):
            return self.pick(self.table.pools[name])
        return self.value(kind if self.chance(0.96) else self.pick(TYPES))

    def value(self, kind: str, depth: int = 0) -> Json:
        if kind in SCALARS:
            return {kind: self.pick((RARE if self.chance(0.015) else SCALARS)[kind])}
        if kind in SETS:
            return {kind: self.some(SCALARS[kind[0]][:4], 3)}
        if kind == "L":
            return {kind: [self.value(one, depth + 1) for one in "NSM"[: self.pick([0, 1, 2] if depth else [0, 2, 3, 3, 3])]]}
        if kind == "M":
            return {kind: {one.lower(): self.value(one, depth + 1) for one in (["N"] if depth else [*"NSLM", "SS"]) if self.chance(0.75)}}
        return {kind: kind == "NULL" or self.chance(0.5)}

    def some(self, choices: list[Any], most: int) -> list[Any]:
        return self.rng.sample(choices, self.rng.randint(1, min(most, len(choices))))

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability
