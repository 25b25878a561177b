//! Serializes durations as a number of seconds, for programs. Use with `#[serde(with = "seconds")]`.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serializer, de::Error};

/// Writes whole seconds as an integer (`5`), all others as a decimal number (`1.23`).
pub fn serialize<S: Serializer>(span: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    match span.subsec_nanos() {
        0 => serializer.serialize_u64(span.as_secs()),
        _ => serializer.serialize_f64(span.as_secs_f64()),
    }
}

/// The forms in which the releases wrote a duration.
#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a number of seconds")]
enum Written {
    Number(f64),
    /// The first release wrote `{"secs": 1, "nanos": 230000000}`.
    Parts(Duration),
}

/// Reads any number that is a valid duration. Negative numbers are errors.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    match Written::deserialize(deserializer)? {
        Written::Number(seconds) => Duration::try_from_secs_f64(seconds).map_err(D::Error::custom),
        Written::Parts(span) => Ok(span),
    }
}

/// The same for an optional duration; `None` is null.
pub mod optional {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub fn serialize<S: Serializer>(
        span: &Option<Duration>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        match span {
            Some(span) => super::serialize(span, serializer),
            None => serializer.serialize_none(),
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Duration>, D::Error> {
        let seconds = Option::<f64>::deserialize(deserializer)?;
        let span = seconds.map(Duration::try_from_secs_f64).transpose();
        span.map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, serde::Serialize, Deserialize)]
    struct Took(#[serde(with = "super")] Duration);

    #[test]
    fn a_duration_is_a_number_of_seconds() {
        for (millis, text) in [(5000, "5"), (1230, "1.23"), (0, "0")] {
            let took = Took(Duration::from_millis(millis));
            assert_eq!(serde_json::to_string(&took).unwrap(), text);
            assert_eq!(serde_json::from_str::<Took>(text).unwrap(), took);
        }
        assert!(serde_json::from_str::<Took>("-1").is_err());
        let parts = serde_json::from_str::<Took>(r#"{"secs":1,"nanos":230000000}"#);
        assert_eq!(parts.unwrap(), Took(Duration::from_millis(1230)));
    }
}
