//! The routes about the login of the caller.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::ROUTES;
use crate::access::Right;
use crate::answer::ApiProblem;
use crate::call::Call;
use crate::fields;
use crate::fields::NoFields;
use crate::peers::QUERY_WITHIN;
use crate::response::{ApiResponse, ApiResult, data, encode};
use crate::route::{Needs, Output, Route};
use vm_autoscale_model::{Actor, NodeName, Resource, VmId};

/// The largest number of guests in one request. Proxmox VE is asked once for each.
const AT_ONCE: usize = 100;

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
    /// Whether the node has other nodes beside it. A request that names guests does not get this key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_cluster: bool,
    /// The permitted actions: `status` for reading, and the names of commands, such as `pause`, `cluster pause` and
    /// `apply cpu`. `grow` is `manage` with limits and `prepare`.
    pub may: Vec<String>,
    /// The permitted commands for each guest in `vmids`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, Vec<String>>")]
    pub guests: BTreeMap<VmId, Vec<String>>,
}

#[derive(Deserialize, JsonSchema)]
struct SessionQuery {
    /// The guest for which the response also lists the permitted commands.
    #[schemars(with = "Option<VmId>")]
    vmid: Option<String>,
    /// Up to 100 guests, separated by commas, whose permitted commands the response has in `guests`.
    vmids: Option<String>,
}

async fn session(call: Call, query: SessionQuery) -> ApiResult {
    let vm = query.vmid.as_deref().map(fields::parse_vm).transpose()?;
    let many = query.vmids.iter().flat_map(|list| list.split(','));
    let many = Result::<Vec<VmId>, _>::from_iter(many.map(str::parse))
        .map_err(|e| ApiProblem::field("vmids", e.to_string()))?;
    if many.len() > AT_ONCE {
        return Err(ApiProblem::field("vmids", format!("more than {AT_ONCE} guests")));
    }
    let mut may = permitted(&call, None).await?;
    if vm.is_some() {
        may.extend(permitted(&call, vm).await?);
    }
    let mut guests = BTreeMap::new();
    for vm in many {
        guests.insert(vm, permitted(&call, Some(vm)).await?);
    }
    let in_cluster = vm.is_none() && guests.is_empty() && has_other_nodes(&call).await;
    data(&Session {
        in_cluster,
        user: call.caller.actor(),
        node: call.shared.sources.node.clone(),
        may,
        guests,
    })
}

/// A slow /etc/pve must not keep the user from the page, so an unknown answer is no.
async fn has_other_nodes(call: &Call) -> bool {
    let names = timeout(QUERY_WITHIN, call.shared.sources.peers.names()).await;
    matches!(names, Ok(Ok(names)) if !names.is_empty())
}

/// The caller's permitted actions on `vm`, or else on the node.
async fn permitted(call: &Call, vm: Option<VmId>) -> Result<Vec<String>, ApiProblem> {
    let mut may = Vec::new();
    for (name, right) in actions(&call.shared.sources.node, vm) {
        if call.has(&right).await? {
            may.push(name);
        }
    }
    // `manage` with limits and `prepare`. The limits replace those of the configuration.
    let is_permitted = |name: &str| may.iter().any(|it| it == name);
    if is_permitted("manage")
        && is_permitted("prepare")
        && call.has(&Right::on_cluster(&["Sys.Modify"])).await?
    {
        may.push("grow".to_owned());
    }
    Ok(may)
}

/// The actions on `vm`, or else on `node`, each with its permission. The views come before the commands.
fn actions(node: &NodeName, vm: Option<VmId>) -> Vec<(String, Right)> {
    let mut routes: Vec<_> = ROUTES.iter().collect();
    routes.sort_by_key(|route| route.is_command());
    let mut actions = Vec::new();
    for Route { spec, .. } in routes {
        let mut add = |name, only| {
            actions.extend(spec.needs.right(node, vm, only).map(|right| (name, right)))
        };
        let is_of_guest = matches!(spec.needs, Needs::Guest(_) | Needs::Resize);
        if is_of_guest != vm.is_some() {
            continue;
        }
        match spec.action {
            None => {}
            Some(name) if spec.needs == Needs::Resize => {
                for only in Resource::ALL {
                    add(format!("{name} {}", only.key()), Some(only));
                }
            }
            Some(name) => add(name.to_owned(), None),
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
