//! Generates the description of the API (OpenAPI 3.1) from the routes and from the schema of the commands' output.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::answer::{ApiProblem, Waiting};
use crate::route::{CPU, Handler, Input, MEMORY, Needs, Output, Route};
use crate::routes::ROUTES;
use crate::text::Printout;
use vm_autoscale_model::schema::{DEFINITIONS, Definitions};
use vm_autoscale_model::{GuestKind, Moment, VmId};

const PRINTED: &str = include_str!("../../../docs/output.schema.json");
/// The start of a reference to a schema.
const SCHEMAS: &str = "#/components/schemas/";
const JSON: &str = "application/json";

/// The description that the agent serves.
pub fn description() -> serde_json::Result<String> {
    Ok(description_with(PRINTED)?.to_string())
}

/// The description with the schema `printed` for the output of the commands.
pub fn description_with(printed: &str) -> serde_json::Result<Value> {
    let mut own = Definitions::default();
    own.add::<Moment>("time");
    own.add::<VmId>("vmid");
    own.add::<ApiProblem>("problem");
    own.add::<Waiting>("waiting");
    let mut paths = json!({});
    for route in ROUTES.iter() {
        let path = route.spec.path;
        let method = route.spec.method.as_str();
        paths[format!("/{path}")][method.to_lowercase()] = operation(route, &mut own);
    }
    let printed: Value = serde_json::from_str(&printed.replace(DEFINITIONS, SCHEMAS))?;
    let mut schemas = own.finish(SCHEMAS);
    schemas.extend(Map::deserialize(&printed["$defs"])?);
    Ok(json!({
        "openapi": "3.1.0",
        "info": {
            "title": "vm-autoscale",
            "version": "1",
            "description": "HTTP/1.1 on the unix socket /run/vm-autoscale/api.sock. The fields that the manual shows are stable; all others are diagnostic, and can change.",
        },
        "servers": [{ "url": "/api/v1" }],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": {
                "problem": response("A failure", &reference("problem")),
                "waiting": response("The agent continues the command", &envelope("waiting")),
            },
        },
    }))
}

fn operation(route: &Route, own: &mut Definitions) -> Value {
    let mut operation = json!({
        "summary": route.spec.summary,
        "description": permission(route.spec.needs),
        "parameters": parameters(route),
        "responses": {
            "200": success(route, own),
            "default": { "$ref": "#/components/responses/problem" },
        },
    });
    if route.is_command() {
        operation["responses"]["202"] = json!({ "$ref": "#/components/responses/waiting" });
    }
    match route.input {
        Input::Query(_) => {}
        Input::Body(schema) => operation["requestBody"]["content"][JSON]["schema"] = schema(),
        Input::Bytes => operation["requestBody"]["content"]["*/*"] = json!({}),
    }
    operation
}

fn permission(needs: Needs) -> String {
    let on = |privileges: &[&str], path| format!("Needs {} on {path}.", privileges.join(" and "));
    match needs {
        Needs::Nothing => "Needs no login.".to_owned(),
        Needs::ByItem => "Needs a login, and covers what its privileges allow.".to_owned(),
        Needs::Guest(privileges) => on(privileges, "/vms/{vmid}"),
        Needs::Resize => format!("Needs {CPU} for CPU and {MEMORY} for memory on /vms/{{vmid}}."),
        Needs::Node(privileges) => on(privileges, "/nodes/{node}"),
        Needs::Cluster(privileges) => on(privileges, "/"),
        Needs::Root => "Only for root@pam.".to_owned(),
    }
}

/// The parameters in the path, the query and the headers.
fn parameters(route: &Route) -> Vec<Value> {
    let text = json!({ "type": "string" });
    let mut all = Vec::new();
    let parts = route.spec.path.split('/');
    for name in parts.filter_map(|part| part.strip_prefix('{')?.strip_suffix('}')) {
        let schema = match name {
            "kind" => json!({ "enum": [GuestKind::Qemu, GuestKind::Lxc] }),
            "vmid" => reference("vmid"),
            _ => text.clone(),
        };
        all.push(json!({ "name": name, "in": "path", "required": true, "schema": schema }));
    }
    if let Input::Query(schema) = route.input {
        for (name, schema) in schema()["properties"].as_object().into_iter().flatten() {
            let about = schema["description"].as_str().unwrap_or_default();
            all.push(
                json!({ "name": name, "in": "query", "description": about, "schema": schema }),
            );
        }
    }
    if let Some((name, about)) = route.spec.header {
        all.push(json!({ "name": name, "in": "header", "description": about, "schema": text }));
    }
    all
}

fn success(route: &Route, own: &mut Definitions) -> Value {
    let mut schema = match route.output {
        Output::Printed(name) => envelope(name),
        Output::PrintedAndMissing(name) => {
            let mut schema = envelope(name);
            schema["properties"]["missing"] = reference("missing");
            schema
        }
        Output::Own(name, define) => {
            define(own, name);
            envelope(name)
        }
        Output::Document(types) => {
            let content = types.iter().map(|kind| (kind, json!({ "schema": {} })));
            return json!({ "description": "Success", "content": content.collect::<BTreeMap<_, _>>() });
        }
    };
    if matches!(route.handler, Handler::Command(_)) {
        own.add::<Printout>("printout");
        schema["properties"]["printout"] = reference("printout");
    }
    response("Success", &schema)
}

fn response(description: &str, schema: &Value) -> Value {
    json!({ "description": description, "content": { JSON: { "schema": schema } } })
}

/// The schema of an object with the schema `name` under `data`.
fn envelope(name: &str) -> Value {
    json!({
        "type": "object",
        "properties": { "data": reference(name) },
        "required": ["data"],
        "additionalProperties": false,
    })
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("{SCHEMAS}{name}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reference_has_a_target() {
        let text = description().unwrap();
        let whole: Value = serde_json::from_str(&text).unwrap();
        for rest in text.split(r##""$ref":"#"##).skip(1) {
            let (pointer, _) = rest.split_once('"').unwrap();
            assert!(whole.pointer(pointer).is_some(), "{pointer}");
        }
    }
}
