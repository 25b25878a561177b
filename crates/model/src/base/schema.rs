//! Generates the JSON Schema of the output for programs from the types that are serialized.

use std::collections::{BTreeMap, BTreeSet};

use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value, json};

/// The start of a reference to a definition.
pub const DEFINITIONS: &str = "#/$defs/";
/// The keywords that list the forms of one value.
const FORMS: [&str; 3] = ["oneOf", "anyOf", "allOf"];

/// A duration in seconds.
#[derive(JsonSchema)]
#[schemars(with = "f64", extend("minimum" = 0))]
pub struct Seconds;

/// A day of the calendar, such as 2026-12-31.
#[derive(JsonSchema)]
#[schemars(with = "String", extend("format" = "date"))]
pub struct Date;

/// The schema of all values with the keys and types of `example`, for a type that computes its keys.
pub fn shaped_like(example: &Value) -> Value {
    match example {
        Value::Object(fields) => {
            let shapes = fields.iter().map(|(key, of)| (key, shaped_like(of)));
            json!({
                "type": "object",
                "properties": shapes.collect::<BTreeMap<_, _>>(),
                "required": fields.keys().collect::<Vec<_>>(),
            })
        }
        Value::Number(number) if number.is_f64() => json!({ "type": "number" }),
        Value::Number(_) => json!({ "type": "integer" }),
        Value::String(_) => json!({ "type": "string" }),
        Value::Bool(_) => json!({ "type": "boolean" }),
        Value::Array(_) => json!({ "type": "array" }),
        Value::Null => json!({}),
    }
}

/// The definitions of a schema. Those from [`Self::add`] have a stable name; their parts have the names of their types.
pub struct Definitions {
    generator: SchemaGenerator,
    /// The stable name for the name of a type.
    names: BTreeMap<String, &'static str>,
}

impl Default for Definitions {
    fn default() -> Self {
        Self {
            generator: SchemaSettings::draft2020_12().for_serialize().into(),
            names: BTreeMap::new(),
        }
    }
}

impl Definitions {
    /// Defines `T` as `name`.
    pub fn add<T: JsonSchema>(&mut self, name: &'static str) {
        let schema = self.generator.subschema_for::<T>().to_value();
        match referenced(&schema) {
            Some(of_type) if *self.names.entry(of_type.to_owned()).or_insert(name) == name => {}
            _ => {
                self.generator.definitions_mut().insert(name.into(), schema);
            }
        }
    }

    /// All definitions by their names, with references that begin with `path`. An object has only the described keys.
    pub fn finish(mut self, path: &str) -> Map<String, Value> {
        let open = self.generator.take_definitions(true);
        let finished = open.iter().map(|(name, schema)| {
            let mut schema = schema.clone();
            self.finish_schema(&mut schema, false, &open, path);
            (self.name(name).to_owned(), schema)
        });
        finished.collect()
    }

    fn name<'a>(&self, of_type: &'a str) -> &'a str {
        self.names.get(of_type).copied().unwrap_or(of_type)
    }

    /// `is_part`: the schema describes only some keys of an object, as that of a flattened enum does.
    fn finish_schema(
        &self,
        schema: &mut Value,
        is_part: bool,
        open: &Map<String, Value>,
        path: &str,
    ) {
        let has_keys = schema.get("properties").is_some();
        if let Some(name) = referenced(schema).map(str::to_owned) {
            match open.get(&name) {
                // The finished definition would forbid the other keys of this object.
                Some(definition) if has_keys || is_part => embed(schema, definition),
                _ => schema["$ref"] = format!("{path}{}", self.name(&name)).into(),
            }
        }
        for (keyword, value) in schema.as_object_mut().into_iter().flatten() {
            let is_form = FORMS.contains(&keyword.as_str());
            let inner = match (keyword.as_str(), value) {
                ("properties" | "patternProperties", Value::Object(of)) => {
                    of.values_mut().collect()
                }
                ("items" | "additionalProperties", of) => vec![of],
                (_, Value::Array(of)) if is_form || keyword == "prefixItems" => {
                    of.iter_mut().collect()
                }
                _ => Vec::new(),
            };
            for inner in inner {
                self.finish_schema(inner, is_form && (has_keys || is_part), open, path);
            }
        }
        if has_keys && !is_part && schema.get("additionalProperties").is_none() {
            if forms(schema).next().is_some() {
                schema["propertyNames"] = json!({ "enum": keys(schema) });
            } else {
                schema["additionalProperties"] = false.into();
            }
        }
    }
}

/// The name of the definition to which `schema` refers.
fn referenced(schema: &Value) -> Option<&str> {
    schema["$ref"].as_str()?.strip_prefix(DEFINITIONS)
}

/// Replaces the reference in `schema` with the content of its `definition`.
fn embed(schema: &mut Value, definition: &Value) {
    let Value::Object(schema) = schema else {
        return;
    };
    schema.remove("$ref");
    for (keyword, more) in definition.as_object().into_iter().flatten() {
        match (schema.entry(keyword).or_insert(Value::Null), more.clone()) {
            (Value::Object(own), Value::Object(more)) => own.extend(more),
            (Value::Array(own), Value::Array(more)) => own.extend(more),
            (own @ Value::Null, more) => *own = more,
            _ => {}
        }
    }
}

fn forms(schema: &Value) -> impl Iterator<Item = &Value> {
    FORMS.into_iter().filter_map(|list| schema[list].as_array()).flatten()
}

/// The keys of an object in all of its forms.
fn keys(schema: &Value) -> BTreeSet<&String> {
    let own = schema["properties"].as_object().into_iter().flat_map(Map::keys);
    own.chain(forms(schema).flat_map(keys)).collect()
}
