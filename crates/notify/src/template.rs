//! Jinja templates. Values are escaped for the format of the result.

use minijinja::{AutoEscape, Environment, ErrorKind, UndefinedBehavior, Value};

use super::channel::SendResult;

/// The maximum length of the result, in bytes.
const LONGEST: usize = 256 * 1024;

/// The format of the result, which decides how values are escaped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TemplateFormat {
    /// Plain text: values are not escaped.
    Text,
    /// HTML: values cannot add markup.
    Html,
    /// JSON: each value becomes a JSON value, a string with quotes.
    Json,
}

impl TemplateFormat {
    /// The format of a body with this content type.
    pub(super) fn from_content_type(content_type: &str) -> Self {
        let essence = content_type.split(';').next().unwrap_or_default().trim();
        match essence.to_ascii_lowercase().as_str() {
            "text/html" => Self::Html,
            json if json == "application/json" || json.ends_with("+json") => Self::Json,
            _ => Self::Text,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Text => "template.txt",
            Self::Html => "template.html",
            Self::Json => "template.json",
        }
    }
}

/// An error of a template. The message never shows values.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TemplateError(pub(super) String);

impl From<TemplateError> for SendResult {
    fn from(error: TemplateError) -> Self {
        Self::refused(format!("cannot be used: its template {error}"))
    }
}

pub(super) fn render(
    source: &str,
    makes: TemplateFormat,
    values: Value,
) -> Result<String, TemplateError> {
    // The template comes from the admin: a misspelt name is an error, and the fuel ends a long loop.
    let mut environment = Environment::new();
    environment.set_auto_escape_callback(|name| match name.rsplit('.').next() {
        Some("html") => AutoEscape::Html,
        Some("json") => AutoEscape::Json,
        _ => AutoEscape::None,
    });
    environment.set_undefined_behavior(UndefinedBehavior::Strict);
    environment.set_fuel(Some(1_000_000));
    let text = environment
        .render_named_str(makes.name(), source, values)
        .map_err(|error| TemplateError(explain(&error)))?;
    // Check the result here, where the error can name the template as its cause.
    if text.len() > LONGEST {
        return Err(TemplateError("produces more than 256 KiB of text".to_owned()));
    }
    if makes == TemplateFormat::Json
        && let Err(error) = serde_json::from_str::<serde::de::IgnoredAny>(&text)
    {
        let hint = "values are inserted as JSON, so put no quotes around {{ … }}";
        return Err(TemplateError(format!("does not produce valid JSON ({error}); {hint}")));
    }
    Ok(text)
}

fn explain(error: &minijinja::Error) -> String {
    let line = error.line().map(|n| format!(" in line {n}"));
    let line = line.unwrap_or_default();
    let detail = error.detail().map(|detail| format!(": {detail}"));
    let detail = detail.unwrap_or_default();
    match error.kind() {
        ErrorKind::UndefinedError => format!("uses an unknown value{line}"),
        ErrorKind::OutOfFuel => "takes too many steps".to_owned(),
        ErrorKind::SyntaxError => format!("has a syntax error{line}{detail}"),
        kind => format!("fails{line}: {kind}{detail}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use minijinja::context;

    #[test]
    fn values_are_escaped_for_json_and_html() {
        let hostile = context! { name => "\"},{\"x\": <b>&\n{{ 7*7 }}" };
        let json =
            render(r#"{"text": {{ name }}}"#, TemplateFormat::Json, hostile.clone()).unwrap();
        let parsed: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!(parsed["text"], "\"},{\"x\": <b>&\n{{ 7*7 }}");
        let html = render("<p>{{ name }}</p>", TemplateFormat::Html, hostile).unwrap();
        assert!(!html.contains("<b>") && html.contains("&lt;b&gt;"), "{html}");
    }

    #[test]
    fn the_fault_of_a_template_is_named_in_one_sentence() {
        let why = |source, makes| {
            render(source, makes, context! { title => "x" }).unwrap_err().to_string()
        };
        assert_eq!(why("{{ titel }}", TemplateFormat::Text), "uses an unknown value in line 1");
        assert!(why("{% if title %}", TemplateFormat::Text).starts_with("has a syntax error"));
        assert!(
            why(r#"{"a": "{{ title }}"}"#, TemplateFormat::Json).contains("put no quotes around")
        );
        let endless =
            "{% for a in range(99999) %}{% for b in range(99999) %}{{ a }}{% endfor %}{% endfor %}";
        assert!(!why(endless, TemplateFormat::Text).is_empty());
    }
}
