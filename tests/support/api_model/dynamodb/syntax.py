"""Writes conditions, updates and projections as expressions, as legacy parameters or in PartiQL."""

from tests.support.api_model.model.item_expressions import Combination
from tests.support.api_model.model.items import typed, typed_item

LEGACY_OPERATORS = {
    "=": "EQ", "<>": "NE", "<": "LT", "<=": "LE", ">": "GT", ">=": "GE",
    "attribute_exists": "NOT_NULL", "attribute_not_exists": "NULL",
}  # fmt: skip


class Expressions:
    """Writes the expressions of one request, and collects their placeholders."""

    LIST = "({})"

    def __init__(self):
        self._names, self._values = {}, {}

    def name(self, name):
        return self._names.setdefault(name, f"#n{len(self._names)}")

    def value(self, value):
        placeholder = f":v{len(self._values)}"
        self._values[placeholder] = typed(value)
        return placeholder

    def placeholders(self):
        names = {placeholder: name for name, placeholder in self._names.items()}
        return {
            "ExpressionAttributeNames": names or None,
            "ExpressionAttributeValues": self._values or None,
        }

    def path(self, path):
        parts = [f"[{part}]" if isinstance(part, int) else f".{self.name(part)}" for part in path]
        return "".join(parts)[1:]

    def projection(self, paths):
        return ", ".join(map(self.path, paths))

    def condition(self, condition):
        if not isinstance(condition, Combination):
            return self.comparison(condition)
        parts = [
            f"({self.condition(one)})" if isinstance(one, Combination) else self.comparison(one)
            for one in condition.conditions
        ]
        if condition.operator == "NOT":
            return f"NOT {parts[0]}"
        return f" {condition.operator} ".join(parts)

    def comparison(self, comparison):
        path, operands = self.path(comparison.path), list(map(self.value, comparison.operands))
        match operator := comparison.operator:
            case "BETWEEN":
                return f"{path} BETWEEN {operands[0]} AND {operands[1]}"
            case "IN":
                return f"{path} IN {self.LIST.format(', '.join(operands))}"
            case "size":
                return f"size({path}) = {operands[0]}"
        if operator.isidentifier():
            return f"{operator}({', '.join([path, *operands])})"
        return f"{path} {operator} {operands[0]}"

    def action(self, action):
        """Return the clause of an action, and its text."""
        path, operator = self.path(action.path), action.operator
        if operator == "REMOVE":
            return operator, path
        operand = (self.path if operator == "copy" else self.value)(action.operand)
        match operator:
            case "ADD" | "DELETE":
                return operator, f"{path} {operand}"
            case "SET" | "copy":
                return "SET", f"{path} = {operand}"
            case "+" | "-":
                return "SET", f"{path} = {path} {operator} {operand}"
        return "SET", f"{path} = {operator}({path}, {operand})"

    def update(self, actions):
        clauses = {}
        for clause, text in map(self.action, actions):
            clauses.setdefault(clause, []).append(text)
        return " ".join(f"{clause} {', '.join(texts)}" for clause, texts in clauses.items())


class Statement(Expressions):
    """Writes one PartiQL statement. Its parts must be written in the order of its text."""

    LIST = "[{}]"

    def name(self, name):
        return f'"{name}"'

    def value(self, value):
        super().value(value)
        return "?"

    def members(self, text):
        return {"Statement": text, "Parameters": list(self._values.values()) or None}

    def comparison(self, comparison):
        if comparison.operator == "attribute_exists":
            return f"{self.path(comparison.path)} IS NOT MISSING"
        if comparison.operator == "attribute_not_exists":
            return f"{self.path(comparison.path)} IS MISSING"
        return super().comparison(comparison)

    def action(self, action):
        if action.operator in ("ADD", "DELETE"):
            action = action._replace(operator=f"set_{action.operator.lower()}")
        return super().action(action)

    def update(self, actions):
        return " ".join(" ".join(self.action(action)) for action in actions)

    def where(self, key, condition=None):
        parts = [f"{self.name(name)} = {self.value(value)}" for name, value in key.items()]
        if condition is not None:
            parts.append(f"({self.condition(condition)})")
        return f" WHERE {' AND '.join(parts)}" if parts else ""


def legacy_conditions(condition):
    """Return the entries of a parameter such as ScanFilter, and its ConditionalOperator."""
    is_combined = isinstance(condition, Combination)
    entries = {
        one.path[0]: {
            "ComparisonOperator": LEGACY_OPERATORS.get(one.operator, one.operator.upper()),
            "AttributeValueList": list(map(typed, one.operands)) or None,
        }
        for one in (condition.conditions if is_combined else [condition])
    }
    return entries, condition.operator if is_combined else None


def legacy_expectation(entry):
    """Return an entry of Expected in its older form, with Value and Exists, if it has one."""
    if entry["ComparisonOperator"] == "NULL":
        return {"Exists": False}
    if entry["ComparisonOperator"] == "EQ":
        return {"Exists": True, "Value": entry["AttributeValueList"][0]}
    return entry


def write_members(table, write, syntax="expressions"):
    """Return the members that describe a write, alone or in a transaction."""
    members = {"TableName": table.name}
    if write.kind == "Put":
        members["Item"] = typed_item(write.content)
    else:
        members["Key"] = typed_item(write.key)
    if syntax == "expressions":
        expressions = Expressions()
        if write.kind == "Update":
            members["UpdateExpression"] = expressions.update(write.content)
        if write.condition is not None:
            members["ConditionExpression"] = expressions.condition(write.condition)
        return members | expressions.placeholders()
    if write.kind == "Update":
        members["AttributeUpdates"] = {
            one.path[0]: {
                "Action": {"SET": "PUT", "REMOVE": "DELETE"}.get(one.operator, one.operator),
                "Value": None if one.operator == "REMOVE" else typed(one.operand),
            }
            for one in write.content
        }
    if write.condition is not None:
        entries, members["ConditionalOperator"] = legacy_conditions(write.condition)
        if syntax == "oldest":
            entries = {name: legacy_expectation(entry) for name, entry in entries.items()}
        members["Expected"] = entries
    return members


def projection_members(paths, is_legacy, expressions):
    if paths is None:
        return {}
    if is_legacy:
        return {"AttributesToGet": [path[0] for path in paths]}
    return {"ProjectionExpression": expressions.projection(paths)}
