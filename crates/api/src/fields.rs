//! Reads the fields of JSON bodies and of queries into structs. A problem names its field, and an unknown field is
//! refused with the nearest known name.

use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use crate::answer::{ApiProblem, ProblemCode};
use vm_autoscale_model::{VmId, sanitize};

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct NoFields {}

/// Reads a JSON body. An empty body has no fields, and a field that is null counts as absent.
pub(crate) fn from_body<T: DeserializeOwned + JsonSchema>(body: &[u8]) -> Result<T, ApiProblem> {
    if body.iter().all(u8::is_ascii_whitespace) {
        return from_map(Map::new());
    }
    let fields = serde_json::from_slice(body).map_err(|e| {
        let why = sanitize(&e.to_string(), 120);
        bad_request(format!("the body is not a JSON object: {why}"))
    });
    from_map(fields?)
}

/// Reads a query. All its values are text.
pub(crate) fn from_query<T: DeserializeOwned + JsonSchema>(
    query: Option<&str>,
) -> Result<T, ApiProblem> {
    let url = format!("http://localhost/?{}", query.unwrap_or_default());
    let url = reqwest::Url::parse(&url).map_err(|e| bad_request(format!("the query: {e}")))?;
    let pairs = url.query_pairs().into_owned();
    from_map(pairs.map(|(name, value)| (name, value.into())).collect())
}

/// Reads fields that are parsed already.
pub(crate) fn from_map<T: DeserializeOwned + JsonSchema>(
    mut fields: Map<String, Value>,
) -> Result<T, ApiProblem> {
    let schema = schema::<T>();
    let properties = schema["properties"].as_object().into_iter().flatten();
    let known: Vec<_> = properties.map(|(name, _)| name.as_str()).collect();
    if let Some(name) = fields.keys().find(|name| !known.contains(&name.as_str())) {
        let name = sanitize(name, 40);
        return Err(ApiProblem::field(&name, unknown("field", &name, &known)));
    }
    fields.retain(|_, value| !value.is_null());
    let required = schema["required"].as_array().into_iter().flatten();
    if let Some(name) = required.filter_map(Value::as_str).find(|name| !fields.contains_key(*name))
    {
        return Err(ApiProblem::field(name, "missing".to_owned()));
    }
    serde_path_to_error::deserialize(fields).map_err(|e| {
        let field = e.path().iter().next().map(ToString::to_string);
        ApiProblem::field(&field.unwrap_or_default(), sanitize(&e.inner().to_string(), 120))
    })
}

fn bad_request(message: String) -> ApiProblem {
    ApiProblem::new(ProblemCode::BadRequest, message)
}

/// For `deserialize_with`: a number in a query.
pub(crate) fn number<'de, D: Deserializer<'de>>(text: D) -> Result<Option<u64>, D::Error> {
    let number = String::deserialize(text)?.parse().map(Some);
    number.map_err(|_| D::Error::custom("expected a whole number"))
}

pub(crate) fn parse_vm(id: &str) -> Result<VmId, ApiProblem> {
    id.parse().map_err(|e| ApiProblem::field("vmid", format!("{e}")))
}

/// The schema of the fields `T`, without references.
pub(crate) fn schema<T: JsonSchema>() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|of| of.inline_subschemas = true);
    let mut schema = T::json_schema(&mut settings.into_generator());
    schema.ensure_object().entry("additionalProperties").or_insert(false.into());
    schema.to_value()
}

/// The message that `word` is unknown, with the nearest known `kind`.
pub(crate) fn unknown(kind: &str, word: &str, known: &[&str]) -> String {
    let distance = |known: &&&str| strsim::damerau_levenshtein(word, known);
    match known.iter().min_by_key(distance) {
        Some(nearest) => format!("unknown; the nearest known {kind} is {nearest:?}"),
        None => "unknown; this request has no fields".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize, JsonSchema)]
    struct Example {
        #[serde(default)]
        dry_run: bool,
        resource: Option<String>,
    }

    #[test]
    fn an_unknown_field_is_refused_with_the_nearest_name() {
        let problem = from_body::<Example>(br#"{"resorce": "cpu"}"#).unwrap_err();
        assert_eq!(problem.code, ProblemCode::BadRequest);
        assert_eq!(problem.errors["resorce"], "unknown; the nearest known field is \"resource\"");
        let problem = from_body::<NoFields>(br#"{"now": null}"#).unwrap_err();
        assert!(problem.message.contains("has no fields"), "{problem}");
    }

    #[test]
    fn fields_have_their_types_and_an_empty_body_has_none() {
        let read = |body: &str| from_body::<Example>(body.as_bytes());
        assert_eq!(read(""), Ok(Example::default()));
        assert_eq!(read(r#"{"dry_run": null}"#), Ok(Example::default()));
        assert!(read(" {\"dry_run\": true}\n").unwrap().dry_run);
        for body in ["[]", "{", "{\"dry_run\": 1}", "{\"dry_run\": \"yes\"}"] {
            assert_eq!(read(body).unwrap_err().code, ProblemCode::BadRequest, "{body}");
        }
        let second = read(r#"{"dry_run": true, "resource": 1}"#).unwrap_err();
        assert_eq!(Vec::from_iter(second.errors.keys()), ["resource"]);
    }
}
