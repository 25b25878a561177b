//! Every answer in a test is checked against the API's own description: the allowed and the required fields.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Mutex};

use serde_json::{Value, json};

static DESCRIPTION: LazyLock<Value> = LazyLock::new(|| {
    let text = vm_autoscale_api::description().unwrap();
    serde_json::from_str(&text).unwrap()
});

/// Every route of the description, as method and path below /api/v1.
pub(super) fn routes() -> Vec<(String, String)> {
    let paths = DESCRIPTION["paths"].as_object().unwrap().iter();
    let methods = paths.flat_map(|(path, methods)| {
        let methods = methods.as_object().unwrap().keys();
        let methods = methods.filter(|key| *key != "parameters");
        methods.map(|method| (method.to_uppercase(), path[1..].to_owned()))
    });
    methods.collect()
}

/// Fails unless an answer is as described. For an unknown route, only the format of the problem is described.
#[track_caller]
pub(super) fn check(method: &str, path: &str, status: u16, body: &Value) {
    // A request that is not HTTP gets an answer without a body.
    if body.is_null() {
        return;
    }
    let problem = json!({"$ref": "#/components/schemas/problem"});
    let validator = validator(schema(method, path, status).unwrap_or(problem));
    let faults = validator.iter_errors(body);
    let faults: Vec<String> =
        faults.map(|fault| format!("{}: {fault}", fault.instance_path())).collect();
    assert!(faults.is_empty(), "{method} {path}, {status}: {faults:#?}\n{body}");
}

/// The validator of `schema`. It is built once, because that takes longer than a request.
fn validator(mut schema: Value) -> Arc<jsonschema::Validator> {
    static BUILT: Mutex<BTreeMap<String, Arc<jsonschema::Validator>>> = Mutex::new(BTreeMap::new());
    let mut built = BUILT.lock().unwrap();
    Arc::clone(built.entry(schema.to_string()).or_insert_with(|| {
        schema["components"] = DESCRIPTION["components"].clone();
        Arc::new(jsonschema::validator_for(&schema).unwrap())
    }))
}

fn schema(method: &str, path: &str, status: u16) -> Option<Value> {
    let path = path.split('?').next()?;
    let is_it = |template: &str| {
        let parts = template[1..].split('/');
        let same = |(expected, part): (&str, &str)| expected.starts_with('{') || expected == part;
        parts.clone().count() == path.split('/').count() && parts.zip(path.split('/')).all(same)
    };
    let mut paths = DESCRIPTION["paths"].as_object()?.iter();
    let (_, methods) = paths.find(|(template, _)| is_it(template))?;
    let responses = &methods.get(method.to_lowercase())?["responses"];
    let of_status = responses.get(status.to_string());
    let response = of_status.unwrap_or(&responses["default"]);
    let response = match response["$ref"].as_str() {
        Some(reference) => DESCRIPTION.pointer(reference.trim_start_matches('#'))?,
        None => response,
    };
    Some(response["content"]["application/json"]["schema"].clone())
}
