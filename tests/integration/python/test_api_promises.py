"""No change breaks a client of the HTTP API.

`api_promises.txt` has a line for each thing that a client can depend on. Lines are only added: `make fix` does that.
"""

import json
import pathlib

PROMISES = pathlib.Path(__file__).with_name("api_promises.txt")
DESCRIPTION = pathlib.Path(__file__).resolve().parents[3] / "docs/reference/openapi.json"


def facts_of_value(schemas, schema, path, is_input):
    """What a client can send as this value, or can expect of it."""
    if "$ref" in schema:
        schema = schemas[schema["$ref"].rpartition("/")[2]]
    choices = schema.get("anyOf", schema.get("oneOf", []))
    for choice in choices:
        yield from facts_of_value(schemas, choice, path, is_input)
    kinds = schema.get("type", [])
    for kind in [kinds] if isinstance(kinds, str) else kinds:
        if kind != "null":
            yield f"{path} {kind}"
    for word in [*schema.get("enum", []), schema.get("const")]:
        if word is not None:
            yield f"{path} can be {word}"
    if "items" in schema:
        yield from facts_of_value(schemas, schema["items"], f"{path}[]", is_input)
    for name, field in schema.get("properties", {}).items():
        is_required = name in schema.get("required", [])
        if is_required:
            yield f"{path}.{name} {'needed' if is_input else 'always'}"
        yield from facts_of_value(schemas, field if isinstance(field, dict) else {}, f"{path}.{name}", is_input)


def facts(description):
    schemas = description["components"]["schemas"]
    found = {f"error {kind}" for kind in schemas["Problem"]["properties"]["type"]["examples"]}
    for path, operations in description["paths"].items():
        for method, operation in operations.items():
            name, parameters = operation["operationId"], operation.get("parameters", [])
            found.add(f"{name} is {method.upper()} {path}, {operation['description'].splitlines()[-1].lower()}")
            query = {
                "properties": {parameter["name"]: parameter["schema"] for parameter in parameters},
                "required": [parameter["name"] for parameter in parameters if parameter["required"]],
            }
            body = operation.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema", {})
            answer = operation["responses"]["200"]["content"]["application/json"]["schema"]
            for part, schema in (("parameters", query), ("body", body), ("answer", answer)):
                found.update(facts_of_value(schemas, schema, f"{name} {part}", part != "answer"))
    return found


def breaks(promised, found):
    """Promises that no longer hold, and fields that an old client does not send."""
    is_need = lambda fact: fact.endswith(" needed")  # noqa: E731

    def has_old_parent(need):
        parent = need.rpartition(".")[0]
        name, part = parent.split(" ")
        start = f"{name} is " if part in ("parameters", "body") else f"{parent} object"
        return any(promise.startswith(start) for promise in promised)

    lost = [fact for fact in promised - found if not is_need(fact)]
    return sorted(lost + [fact for fact in found - promised if is_need(fact) and has_old_parent(fact)])


def read():
    return set(PROMISES.read_text().splitlines()), json.loads(DESCRIPTION.read_text())


def test_the_api_keeps_its_promises():
    promised, description = read()
    assert breaks(promised, facts(description)) == []
    assert facts(description) <= promised, "run `make fix`"


def test_a_lost_field_and_a_new_required_one_are_breaks():
    promised, description = read()
    del description["components"]["schemas"]["NewKey"]["properties"]["key"]
    body = description["paths"]["/v1/keys"]["post"]["requestBody"]["content"]["application/json"]["schema"]
    body["required"].append("domains")
    expected = ["create_key answer.key always", "create_key answer.key string", "create_key body.domains needed"]
    assert breaks(promised, facts(description)) == expected


if __name__ == "__main__":
    old, current = read()
    if broken := breaks(old, facts(current)):
        raise SystemExit("these changes break clients of the API:\n" + "\n".join(broken))
    PROMISES.write_text("".join(f"{fact}\n" for fact in sorted(old | facts(current))))
