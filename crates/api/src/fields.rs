//! Reads the fields of JSON bodies and of queries into structs. A problem names its field, and an unknown field is
//! refused with the nearest known name.

use std::fmt;

use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde::de::value::StrDeserializer;
use serde::de::{DeserializeOwned, DeserializeSeed, Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use crate::answer::{ApiProblem, ProblemCode};
use vm_autoscale_model::{VmId, sanitize};

#[derive(Debug, Deserialize, JsonSchema)]
pub(crate) struct NoFields {}

/// Reads a JSON body. An empty body has no fields, and a field that is null counts as absent.
pub(crate) fn from_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiProblem> {
    if body.iter().all(u8::is_ascii_whitespace) {
        return from_map(Map::new());
    }
    let fields = serde_json::from_slice(body).map_err(|e| {
        let why = sanitize(&e.to_string(), 120);
        ApiProblem::custom(format!("the body is not a JSON object: {why}"))
    });
    from_map(fields?)
}

/// Reads a query. All its values are text.
pub(crate) fn from_query<T: DeserializeOwned>(query: Option<&str>) -> Result<T, ApiProblem> {
    let url = format!("http://localhost/?{}", query.unwrap_or_default());
    let url =
        reqwest::Url::parse(&url).map_err(|e| ApiProblem::custom(format!("the query: {e}")))?;
    let pairs = url.query_pairs().into_owned();
    from_map(pairs.map(|(name, value)| (name, value.into())).collect())
}

/// Reads fields that are parsed already.
pub(crate) fn from_map<T: DeserializeOwned>(fields: Map<String, Value>) -> Result<T, ApiProblem> {
    T::deserialize(Fields(fields))
}

/// For `deserialize_with`: a number in a query.
pub(crate) fn number<'de, D: Deserializer<'de>>(text: D) -> Result<Option<u64>, D::Error> {
    let number = String::deserialize(text)?.parse().map(Some);
    number.map_err(|_| D::Error::custom("expected a whole number"))
}

pub(crate) fn parse_vm(id: &str) -> Result<VmId, ApiProblem> {
    id.parse()
        .map_err(|e| ApiProblem::field("vmid", format!("{e}")))
}

/// The schema of the fields `T`, without references.
pub(crate) fn schema<T: JsonSchema>() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|of| of.inline_subschemas = true);
    let mut schema = T::json_schema(&mut settings.into_generator());
    schema
        .ensure_object()
        .entry("additionalProperties")
        .or_insert(false.into());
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

/// The fields that have not been read yet.
struct Fields(Map<String, Value>);

impl<'de> Deserializer<'de> for Fields {
    type Error = ApiProblem;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        known: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, ApiProblem> {
        if let Some(name) = self.0.keys().find(|name| !known.contains(&name.as_str())) {
            let name = sanitize(name, 40);
            return Err(ApiProblem::field(&name, unknown("field", &name, known)));
        }
        self.deserialize_any(visitor)
    }

    fn deserialize_any<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, ApiProblem> {
        self.0.retain(|_, value| !value.is_null());
        visitor.visit_map(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

impl<'de> MapAccess<'de> for Fields {
    type Error = ApiProblem;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, ApiProblem> {
        let name = self.0.keys().next();
        name.map(|name| seed.deserialize(StrDeserializer::new(name)))
            .transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(
        &mut self,
        seed: V,
    ) -> Result<V::Value, ApiProblem> {
        let name = self.0.keys().next().cloned().unwrap_or_default();
        seed.deserialize(self.0.remove(&name).unwrap_or_default())
            .map_err(|e| ApiProblem::field(&name, sanitize(&e.to_string(), 120)))
    }
}

impl Error for ApiProblem {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::new(ProblemCode::BadRequest, message.to_string())
    }

    fn missing_field(name: &'static str) -> Self {
        Self::field(name, "missing".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    struct Example {
        #[serde(default)]
        dry_run: bool,
        resource: Option<String>,
    }

    #[test]
    fn an_unknown_field_is_refused_with_the_nearest_name() {
        let problem = from_body::<Example>(br#"{"resorce": "cpu"}"#).unwrap_err();
        assert_eq!(problem.code, ProblemCode::BadRequest);
        assert_eq!(
            problem.errors["resorce"],
            "unknown; the nearest known field is \"resource\""
        );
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
            assert_eq!(
                read(body).unwrap_err().code,
                ProblemCode::BadRequest,
                "{body}"
            );
        }
        let second = read(r#"{"dry_run": true, "resource": 1}"#).unwrap_err();
        assert_eq!(Vec::from_iter(second.errors.keys()), ["resource"]);
    }
}
