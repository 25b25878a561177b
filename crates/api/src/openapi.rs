//! The machine-readable description of the API (OpenAPI 3.1): `openapi.json` has the routes, and
//! `docs/output.schema.json` has the data that the commands print too.

use serde_json::{Map, Value, json};

const ROUTES: &str = include_str!("openapi.json");
const PRINTED: &str = include_str!("../../../docs/output.schema.json");

/// The whole description as JSON. Each schema `NAME` has a response `NAME` with the schema under `data`.
///
/// # Errors
/// A part is not valid JSON. A test makes sure that this does not occur.
pub fn description() -> serde_json::Result<String> {
    let mut description: Value = serde_json::from_str(ROUTES)?;
    let mut printed: Value =
        serde_json::from_str(&PRINTED.replace("#/$defs/", "#/components/schemas/"))?;
    let mut own = |part: &str| match description["components"][part].take() {
        Value::Object(own) => own,
        _ => Map::new(),
    };
    let (mut schemas, own_responses) = (own("schemas"), own("responses"));
    if let Value::Object(definitions) = printed["$defs"].take() {
        schemas.extend(definitions);
    }
    let mut responses: Map<String, Value> = schemas
        .keys()
        .map(|name| (name.clone(), response(name)))
        .collect();
    responses.extend(own_responses);
    description["components"]["schemas"] = schemas.into();
    description["components"]["responses"] = responses.into();
    serde_json::to_string(&description)
}

fn response(schema: &str) -> Value {
    let data = json!({ "$ref": format!("#/components/schemas/{schema}") });
    let schema = json!({
        "type": "object",
        "properties": { "data": data },
        "required": ["data"],
        "additionalProperties": false,
    });
    json!({ "description": "Success", "content": { "application/json": { "schema": schema } } })
}
