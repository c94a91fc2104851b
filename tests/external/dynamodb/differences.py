"""Where the peers differ from DynamoDB.

Each rule says what DynamoDB does, and gives its source: a parameter in the API reference, a page of the developer guide, or
a test of ScyllaDB (`test_…`, in its folder test/alternator), which its authors run against DynamoDB.
"""

import json
import re
from collections.abc import Callable
from decimal import Context, Decimal
from typing import Any, NamedTuple

from generator import ATTRIBUTES, COMPARISONS, Json, has_empty_key, has_long_number
from servers import unordered

UNEXPLAINED = "UNEXPLAINED"
INVALID = ("ValidationException", "ValidationError")
FAILED = ("ConditionalCheckFailedException", "ConditionalCheckFailed")
EXPECTED_ERRORS = (None, *INVALID, *FAILED, "TransactionCanceledException", "ResourceNotFoundException")
EXTREME_NUMBER = r"\d{38}|e-?\d{3}"

DYNALITE, MOTO, BOTH = ["dynalite"], ["moto"], ["dynalite", "moto"]
# The parts of an answer that a rule may excuse.
READ = {"Item", "Items", "Responses", "order"}
WRITTEN = {"stored", "Attributes"}
OUTCOME = {"error", "reasons", "Count", *READ, *WRITTEN}
ALL = {"ScannedCount", "pages", "UnprocessedItems", "UnprocessedKeys", *OUTCOME}


def explain(request: Json) -> set[tuple[str, str]]:
    """Pairs of a peer and a rule. Each part of an answer that differs needs a rule."""
    found = set()
    ours = request["answers"]["sterna"]
    is_sane = ours.get("error") in EXPECTED_ERRORS and ("error" not in ours or ours["stored"] == request["before"])
    for peer in BOTH:
        theirs = request["answers"][peer]
        for part in {*ours, *theirs} - {"message"}:
            if ours.get(part) != theirs.get(part):
                difference = Difference(request, peer, part)
                names = (rule.name for rule in RULES if is_sane and peer in rule.peers and part in rule.parts and rule.applies(difference))
                found.add((peer, next(names, UNEXPLAINED)))
    return found


class Difference:
    """One part in which the answers of Sterna and a peer differ."""

    def __init__(self, request: Json, peer: str, part: str) -> None:
        self.request, self.operation = request, request["operation"]
        self.body: Json = request["body"]
        self.answers: list[Json] = [request["answers"]["sterna"], request["answers"][peer]]
        self.ours: Any = self.answers[0].get(part)
        self.theirs: Any = self.answers[1].get(part)
        self.actions = [action for item in self.body.get("TransactItems", []) for action in item.values()] or [self.body]
        self.errors = [answer.get("reasons") or [answer.get("error")] * len(self.actions) for answer in self.answers]
        self.is_unordered = part == "Items" and (self.operation == "Scan" or "IndexName" in self.body)
        self.both_succeed = not any("error" in answer for answer in self.answers)

    def has(self, pattern: str) -> bool:
        return bool(re.search(pattern, str(self.body)))

    def sees(self, pattern: str) -> bool:
        """Whether the items that the request may read have the pattern."""
        return bool(re.search(pattern, str(self.request["items"])))

    def peer_says(self, pattern: str) -> bool:
        return bool(re.search(pattern, self.answers[1].get("message", "")))

    def we_refuse(self, pattern: str = "") -> bool:
        """The message of a cancelled transaction does not say what was invalid."""
        return "ValidationError" in self.errors[0] or (
            self.errors[0][0] in INVALID and bool(re.search(pattern, self.answers[0]["message"]))
        )

    def condition(self, pattern: str) -> bool:
        """Whether a filter has the pattern, or a condition that fails at only one of the two."""
        if "schema" in self.request:
            return self.both_succeed and bool(re.search(pattern, condition_text(self.body)))
        disputed = [action for action, ours, theirs in zip(self.actions, *self.errors) if (ours in FAILED) != (theirs in FAILED)]
        return any(re.search(pattern, condition_text(action)) for action in disputed)

    def update(self, pattern: str) -> bool:
        return any(re.search(pattern, update_text(action)) for action in self.actions)

    def equal_with(self, digits: int) -> bool:
        """Whether the parts are equal if numbers are normalised and rounded."""

        def convert(value: Json) -> Any:
            return {"N": str(Decimal(value["N"]).normalize(Context(digits)) or 0)} if "N" in value else value

        ours, theirs = json.loads(json.dumps([self.ours, self.theirs]), object_hook=convert)
        return bool(unordered(ours) == unordered(theirs) if self.is_unordered and self.both_succeed else ours == theirs)

    def lacks_only_last_page(self) -> bool:
        return self.both_succeed and not self.ours[-1][0] and [*self.ours[:-2], [self.body.get("Limit"), self.ours[-1][1]]] == self.theirs

    def removes_from_nothing(self) -> bool:
        outcomes = zip(map(update_text, self.actions), self.request["before"], self.answers[0]["stored"], self.answers[1]["stored"])
        return any(
            text and not re.search("SET|ADD|PUT", text) and not before and not ours and (theirs or self.peer_says("path provided"))
            for text, before, ours, theirs in outcomes
        )

    def is_partial_index(self) -> bool:
        return self.body.get("IndexName") == "local" and self.request["projection"] != "ALL"

    def filters_unprojected(self) -> bool:
        names = set(re.findall(r"(?<![\w.])[a-z]+\b", condition_text(self.body))) & {*ATTRIBUTES, "gp", "gs"}
        return self.is_partial_index() and bool(names - ({"n", "m"} if self.request["projection"] == "INCLUDE" else set()))

    def has_fetched(self) -> bool:
        """No peer can confirm this, so each returned item must equal a stored one in the whole attributes that the request names."""
        names = self.body.get("AttributesToGet") or self.body.get("ProjectionExpression", "").replace("#", "").split(", ")
        stored, returned = (
            [{name: value for name, value in item.items() if name in names or "Select" in self.body} for item in items if item is not None]
            for items in (self.request["items"], self.answers[0]["Items"])
        )
        return self.has("ProjectionExpression|AttributesToGet|ALL_ATTRIBUTES") and all(item in stored for item in returned)


def condition_text(action: Json) -> str:
    """A condition or filter without `#`. One in the legacy style reads like `legacy n <= :N0 OR legacy s CONTAINS :S0`."""
    terms = []
    for name, term in (action.get("Expected") or action.get("QueryFilter") or action.get("ScanFilter") or {}).items():
        operator = term.get("ComparisonOperator", "EQ")
        kind = "".join(term.get("Value") or term.get("AttributeValueList", [{}])[0])
        terms.append(f"legacy {name} {COMPARISONS.get(operator, operator)} :{kind}0")
    legacy = f" {action.get('ConditionalOperator', 'AND')} ".join(terms)
    return str(action.get("ConditionExpression") or action.get("FilterExpression") or legacy).replace("#", "")


def update_text(action: Json) -> str:
    """An update without `#`. One in the legacy style reads like `legacy ADD n :N0`."""
    terms = [f"legacy {one['Action']} {name} :{''.join(one.get('Value', ''))}0" for name, one in action.get("AttributeUpdates", {}).items()]
    return str(action.get("UpdateExpression", " ".join(terms))).replace("#", "")


class Rule(NamedTuple):
    name: str
    peers: list[str]
    parts: set[str]
    applies: Callable[[Difference], object]


# fmt: off
RULES = [
    # Guide, "Error handling": status 500 is a fault of the server, and no answer to the request.
    Rule("crashes", MOTO, ALL, lambda d: "Crash" in d.errors[1] or d.peer_says(r"reasons \[.*(Value|Type|Assertion|Attribute|Key)Error")),

    # Numbers. Guide, "Data types": leading and trailing zeros are trimmed; more than 38 digits are an error.
    Rule("keeps the spelling of numbers", MOTO, READ | WRITTEN, lambda d: d.equal_with(digits=200)),
    Rule("rounds to 28 digits", MOTO, WRITTEN, lambda d: d.equal_with(digits=28)),
    Rule("computes more than 38 digits", BOTH, OUTCOME,
         lambda d: d.we_refuse("38") and has_long_number(d.request["answers"]["dynalite"]["stored"])),
    Rule("computes more than 38 digits", BOTH, {"reasons", "Item"},
         lambda d: d.we_refuse() and d.errors[0] != d.errors[1] and d.update(" [+-] |ADD")
         and (d.has(EXTREME_NUMBER) or d.sees(EXTREME_NUMBER))),

    # Validation.
    # The generator made the request invalid, and dynalite refuses it too.
    Rule("misses a flaw, or gives another error", MOTO, ALL,
         lambda d: d.request["flaw"] and d.errors[0][0] and d.errors[0][0] == d.request["answers"]["dynalite"].get("error")),
    # PutItem, Item: the keys of an index must have its types, and a length greater than zero.
    Rule("accepts an empty index key", BOTH, ALL,
         lambda d: d.we_refuse("empty") and (
             has_empty_key([d.body, d.answers[1]["stored"]]) or d.update(r"\b(gp|lk) = :[SB]\d") and d.has(r"':[SB]\d+': {'[SB]': ''"))),
    Rule("accepts an index key of another type", MOTO, ALL,
         lambda d: d.we_refuse("Type mismatch|index key") and "index key" in d.request["answers"]["dynalite"].get("message", "").lower()),
    # TransactionCanceledException: what is invalid only for the present item is a reason, with the code ValidationError.
    Rule("refuses a transaction that DynamoDB cancels", MOTO, {"error", "reasons", "Item"},
         lambda d: "ValidationException" in d.errors[1] and "ValidationError" in d.errors[0]
         and ("ValidationError" in d.request["answers"]["dynalite"].get("reasons", []) or d.peer_says("update expression|does not exist"))),
    # Pull request 3674 of floci-io/floci measured it: the first key of another type is the only reason, before any condition.
    Rule("checks the types of keys late in a transaction", DYNALITE, {"reasons", "Item"},
         lambda d: d.peer_says("Type mismatch for Index Key") and set(d.errors[0]) - {"None"} == {"ValidationError"}),
    # Both errors apply, and no document says which comes first. moto agrees with Sterna, but dynalite may be right.
    Rule("checks an updated index key before the condition", DYNALITE, {"error", "reasons", "Item"},
         lambda d: d.peer_says("Type mismatch for Index Key") and d.update("(lk|gp|gs) = :") and d.condition("")),
    # Query, ScanIndexForward: strings are in the order of their UTF-8 bytes.
    Rule("checks bounds in the order of UTF-16", DYNALITE, ALL,
         lambda d: d.has("\uff5e|😀") and d.peer_says("upper bound|starting key|BETWEEN condition")),
    Rule("compares strings in the order of UTF-16", DYNALITE, OUTCOME,
         lambda d: d.condition(r"([<>]=?|BETWEEN) :S\d") and all(d.has(text) or d.sees(text) for text in "\uff5e😀")),

    # Conditions.
    # Guide, "Comparison operator and function reference": these operators do not ask whether a value is empty or false.
    Rule("takes an empty or false value for missing", DYNALITE, OUTCOME,
         lambda d: d.condition(r"size\(|attribute_type| IN |BETWEEN|contains\(\S*l,|l CONTAINS") and d.sees("'[SB]': ''")
         or d.condition("attribute_type") and d.has("'S': 'BOOL'") and d.sees("False")),
    # DeleteItem, Expected.
    Rule("DeleteItem ignores Expected", MOTO, OUTCOME, lambda d: d.operation == "DeleteItem" and d.errors[0][0] and d.condition("legacy")),
    # Condition, ComparisonOperator: values of different types do not match.
    Rule("compares booleans with numbers", MOTO, OUTCOME, lambda d: d.condition(r"bool \S+ \(?:N\d|(?<!bool) (=|<>) :BOOL")),
    # Condition, ComparisonOperator: "EQ is supported for all data types, including lists and maps"; test_query_filter_eq.
    Rule("never finds lists or maps equal", DYNALITE, OUTCOME, lambda d: d.condition(r" (=|<>) :[LM]\d")),
    Rule("refuses EQ and NE for some types", DYNALITE, ALL, lambda d: d.peer_says("ComparisonOperator (EQ|NE) is not valid for")),
    # test_update_condition_eq_two_unset, …_ne_two_unset, …_comparison_two_unset: a missing attribute equals nothing.
    Rule("compares two missing or unordered attributes", BOTH, OUTCOME, lambda d: d.condition(r"[=<>] [a-z]")),
    Rule("takes a missing attribute for NULL", MOTO, OUTCOME, lambda d: d.condition(r" (=|<>) :NULL")),
    # Condition, ComparisonOperator: CONTAINS and BEGINS_WITH compare the bytes of binary values.
    Rule("does not search binary values by bytes", BOTH, OUTCOME, lambda d: d.condition(r"(?i)(contains|begins_with)\S* :B\d")),
    # test_update_expected_1_not_contains: it fails if the attribute is missing.
    Rule("NOT_CONTAINS holds for a missing attribute", BOTH, OUTCOME, lambda d: d.condition("NOT_CONTAINS")),
    # Guide, "Comparison operator and function reference": the size of a string is its length; test_filter_expression_num_size.
    Rule("fails on an attribute without a size", MOTO, ALL,
         lambda d: d.has(r"size\(") and d.peer_says("Invalid attribute name|Invalid filter expression|sequence item")),
    # The guide names no unit. Pull request 67 of ExtendDB/extenddb measured it: DynamoDB counts UTF-16 code units.
    Rule("counts code points in a size", MOTO, OUTCOME, lambda d: d.condition(r"size\(") and d.sees("😀")),
    # Guide, "ConditionalOperator": with OR, one of the conditions is enough.
    Rule("mishandles ConditionalOperator OR", BOTH, OUTCOME, lambda d: d.condition("OR legacy")),
    # UpdateItem, ReturnValuesOnConditionCheckFailure: the error has the item.
    Rule("returns no item with a failed condition", BOTH, {"Item"},
         lambda d: d.has("OnConditionCheckFailure") and d.errors[0] == d.errors[1]),

    # Updates.
    # test_update_item_non_existent, test_nested_attribute_remove_from_missing_item: such an update succeeds, and creates nothing.
    Rule("applies a removal to a missing item", BOTH, OUTCOME, Difference.removes_from_nothing),
    # test_update_item_returnvalues_updated_new, …_nested: exactly the paths of the update, changed or not, and never an empty map.
    Rule("returns empty Attributes", BOTH, {"Attributes"}, lambda d: d.ours is None and d.theirs == {}),
    Rule("returns what changed, not what was updated", MOTO, {"Attributes"}, lambda d: d.both_succeed and d.has("UPDATED_")),
    # AttributeValueUpdate, Action: PUT stores the value as it is.
    Rule("legacy PUT changes the type", MOTO, WRITTEN, lambda d: d.update(r"legacy PUT \w+ :(B|BOOL|NULL)0")),
    # Guide, "Data types": a set is never empty.
    Rule("legacy DELETE leaves an empty set", MOTO, WRITTEN, lambda d: d.update("legacy DELETE") and "S': []" in str(d.theirs)),
    # AttributeValueUpdate, Action: the type must match that of the attribute.
    Rule("legacy updates ignore the type", MOTO, OUTCOME,
         lambda d: d.we_refuse() and "Type mismatch for attribute" in d.request["answers"]["dynalite"].get("message", "")),
    # test_nested_attribute_update_bad_path_dot, …_array: the parent must be a map or a list.
    Rule("accepts a path without a parent", MOTO, OUTCOME,
         lambda d: d.we_refuse("path provided") and d.update(r"\b[lm][.[]") and d.sees(r"'m': \{'[^M]|'l': \{'[^L]")
         or d.we_refuse() and "path provided" in d.request["answers"]["dynalite"].get("message", "")),
    # Guide, "Working with items": a write is atomic.
    Rule("keeps a part of a failed write", MOTO, {"stored"}, lambda d: all("error" in answer for answer in d.answers)),
    # UpdateItem, UpdateExpression: an action changes only the path that it names.
    Rule("changes an earlier copy of a set or map", MOTO, WRITTEN,
         lambda d: d.update(r"(ADD|DELETE) .*ss :SS") and d.sees(r"('ss': \{[^}]*\}).*\1")
         or d.update(r"l\[2\]\.n") and d.sees(r"(\{'M': \{[^M]*?\}\}).*\1")),
    # UpdateItem, UpdateExpression: if there is nothing at the path, if_not_exists gives its second operand.
    Rule("refuses if_not_exists without a parent", MOTO, OUTCOME, lambda d: d.update(r"if_not_exists\([lm][.[]") and d.peer_says("path provided")),
    # Guide, "Update expressions": operands have the values from before the update.
    Rule("changes a copy with its original", BOTH, WRITTEN,
         lambda d: d.update(r"(?=.*= (\w+\()*(:\w+, )?(\w+\()?(?P<path>[a-z][\w.]*)).*(ADD|DELETE|REMOVE|SET|,) (?P=path)\b")),
    # test_update_expression_nested_remove_list_item_original_number: indexes refer to the list before the update.
    Rule("shifts a list during an update", BOTH, OUTCOME, lambda d: d.update(r"(?=.*REMOVE [^A-Z]*l\[).*l\[.*l\[")),
    Rule("adds to an element that the same update appends", BOTH, OUTCOME, lambda d: d.update(r"SET .*l\[.*ADD .*l\[") and d.sees(r"'L': \[\]")),

    # Reads.
    # Query, Limit: a page that reaches the limit has a LastEvaluatedKey.
    Rule("has no cursor after a full last page", MOTO, {"pages"}, Difference.lacks_only_last_page),
    # Query, Select: DynamoDB fetches from the table what a local index does not project.
    Rule("does not fetch for a local index", BOTH, READ, lambda d: d.both_succeed and d.is_partial_index() and d.has_fetched()),
    # Not documented. Others report DynamoDB's error for a query: "Secondary index … does not project one or more filter
    # attributes". The filter of a scan does not see such attributes.
    Rule("filters by what an index does not project", BOTH, ALL,
         lambda d: d.filters_unprojected() and (d.we_refuse("does not project") or (d.operation == "Scan" and d.has("ALL_ATTRIBUTES")))),
    # GetItem, AttributesToGet; Get, ProjectionExpression: only the named attributes are returned.
    Rule("ignores a projection", MOTO, READ,
         lambda d: d.both_succeed and d.has("ProjectionExpression" if d.operation == "TransactGetItems" else "AttributesToGet")),
    # Guide, "Expression attribute names": a placeholder may stand for each name of a path.
    Rule("refuses a placeholder before an index", MOTO, ALL, lambda d: d.has(r"#l\[") and d.peer_says("Names unused.*#l")),
    Rule("drops a placeholder before an index", MOTO, READ, lambda d: d.both_succeed and d.has(r"ProjectionExpression': '[^']*#l\[")),
    # test_projection_expression_path: all named elements of a list are returned, in their order.
    Rule("projects only one element of a list", MOTO, READ, lambda d: d.both_succeed and d.has(r"ProjectionExpression': '[^']*l\[[^']*l\[")),
    # Guide, "QueryFilter" and "ScanFilter": a filter applies after the key condition and the limit, with the operators of Expected.
    Rule("misapplies a legacy filter", MOTO, ALL, lambda d: "schema" in d.request and d.condition("legacy")),
]
