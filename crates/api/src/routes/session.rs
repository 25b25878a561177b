//! The routes about the login of the caller.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ROUTES;
use crate::access::Right;
use crate::call::Call;
use crate::fields;
use crate::fields::NoFields;
use crate::response::{ApiResponse, ApiResult, data, encode};
use crate::route::{Needs, Output, Route};
use vm_autoscale_model::{Actor, NodeName, Resource, VmId};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("session", Needs::ByItem)
            .summary("The user and the commands that the user may run")
            .responds(Output::own::<Session>("session"), session),
        Route::post("session/renew", Needs::ByItem)
            .summary("Replaces the ticket of the request by a new one, as a cookie")
            .responds(Output::own::<Renewed>("renewed"), renew),
    ]
}

/// A caller and its permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Session {
    /// The user or API token, in Proxmox VE's notation.
    pub user: Actor,
    /// The node that sends the response.
    pub node: NodeName,
    /// The permitted actions: `status` for reading, and the names of commands, such as `pause`, `cluster pause` and
    /// `apply cpu`.
    pub may: Vec<String>,
}

#[derive(Deserialize, JsonSchema)]
struct SessionQuery {
    /// The guest for which the response also lists the permitted commands.
    #[schemars(with = "Option<VmId>")]
    vmid: Option<String>,
}

async fn session(call: Call, query: SessionQuery) -> ApiResult {
    let vm = query.vmid.as_deref().map(fields::parse_vm).transpose()?;
    let node = call.shared.sources.node.clone();
    let mut may = Vec::new();
    for (name, right) in actions(&node, vm) {
        if call.has(&right).await? {
            may.push(name);
        }
    }
    let user = call.caller.actor();
    data(&Session { user, node, may })
}

/// The actions on `node` and on `vm`, each with its permission. The views come before the commands.
fn actions(node: &NodeName, vm: Option<VmId>) -> Vec<(String, Right)> {
    let mut routes = Vec::from_iter(ROUTES.iter());
    routes.sort_by_key(|route| route.is_command());
    let mut actions = Vec::new();
    for Route { spec, .. } in routes {
        let mut add = |name, only| {
            actions.extend(spec.needs.right(node, vm, only).map(|right| (name, right)))
        };
        match (spec.action, spec.needs, vm) {
            (None, ..) | (_, Needs::Guest(_) | Needs::Resize, None) => {}
            (Some(name), Needs::Resize, _) => {
                for only in Resource::ALL {
                    add(format!("{name} {}", only.key()), Some(only));
                }
            }
            (Some(name), ..) => add(name.to_owned(), None),
        }
    }
    actions
}

/// The owner of the new ticket.
#[derive(Serialize, JsonSchema)]
struct Renewed {
    user: Actor,
}

async fn renew(call: Call, _: NoFields) -> ApiResult {
    let (user, ticket) = call.caller.renew(&call.shared.sources.access).await?;
    Ok(ApiResponse::Ticket(encode(&Renewed { user })?, ticket))
}
