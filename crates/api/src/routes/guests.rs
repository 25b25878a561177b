//! The routes with the present state of the managed guests, and with their recommended changes.

use std::collections::BTreeSet;
use std::path::Path;

use hyper::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strum::VariantNames;

use crate::answer::ApiProblem;
use crate::call::Call;
use crate::fields::NoFields;
use crate::peers::{Missing, Verbatim};
use crate::response::{ApiResult, data, encode};
use crate::route::{Needs, Output, Route};
use crate::{fields, peers};
use vm_autoscale_model::{Command, EventKind, NodeName, Reason, VmId, order};
use vm_autoscale_record::events::VmWithChanges;
use vm_autoscale_record::{State, VmState, events};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("guests", Needs::ByItem)
            .summary("Every managed guest that the caller may see")
            .responds(Output::own::<Guests>("vms"), list),
        Route::get("cluster/guests", Needs::ByItem)
            .summary("The managed guests of all nodes that the caller may see")
            .responds(Output::own::<ClusterGuests>("cluster-vms"), of_cluster),
        Route::get("guests/{kind}/{vmid}", Needs::AUDIT_GUEST)
            .summary("One guest with its last changes, as `vm-autoscale explain` shows it")
            .responds(Output::Printed("explain"), guest),
        Route::get("recommendations", Needs::ByItem)
            .summary("The recommended changes, as `vm-autoscale apply` shows them")
            .responds(Output::Printed("recommendations"), recommendations),
        Route::post("guests/{kind}/{vmid}/apply", Needs::Resize)
            .summary("Makes the recommended changes")
            .action("apply")
            .commands(Output::Printed("apply"), apply),
    ]
}

/// A guest must match every field.
#[derive(Deserialize, JsonSchema)]
struct Filter {
    /// Only guests with this tag.
    tag: Option<String>,
    /// Only guests whose CPU or memory has this `reason.code`, such as `at_max` or `not_running`.
    state: Option<String>,
    /// Only guests with this text in their name or number.
    #[serde(rename = "q")]
    text: Option<String>,
}

impl Filter {
    /// The filter in lower case. An unknown code is refused.
    fn checked(self) -> Result<Self, ApiProblem> {
        let [tag, state, text] =
            [self.tag, self.state, self.text].map(|of| Some(of?.to_lowercase()));
        if let Some(state) = &state
            && !Reason::VARIANTS.contains(&state.as_str())
        {
            return Err(ApiProblem::field(
                "state",
                fields::unknown("code", state, Reason::VARIANTS),
            ));
        }
        Ok(Self { tag, state, text })
    }

    fn fits(&self, vm: &VmState) -> bool {
        let reasons = [&vm.cpu, &vm.memory].map(|resource| <&str>::from(&resource.reason));
        let has_text = |text: &String| {
            vm.name.to_string().to_lowercase().contains(text) || vm.vmid.to_string().contains(text)
        };
        self.tag.as_ref().is_none_or(|tag| vm.tags.contains(tag))
            && self.state.as_deref().is_none_or(|state| reasons.contains(&state))
            && self.text.as_ref().is_none_or(has_text)
    }
}

/// The managed guests of `state` that are `visible`; `None` means all.
fn among(state: &State, visible: Option<BTreeSet<VmId>>) -> impl Iterator<Item = &VmState> {
    let all = state.vms.iter();
    all.filter(move |vm| visible.as_ref().is_none_or(|seen| seen.contains(&vm.vmid)))
}

async fn list(call: Call, filter: Filter) -> ApiResult {
    let filter = filter.checked()?;
    let visible = call.visible().await?;
    let state = call.shared.state()?;
    // Another agent requests only the guests of this node.
    let is_asked =
        |vm: &VmState| !peers::is_part(&call.head.headers) || vm.node == call.shared.sources.node;
    let vms: Vec<_> = among(&state, visible).filter(|vm| is_asked(vm) && filter.fits(vm)).collect();
    let ids = vms.iter().map(|vm| vm.vmid).collect();
    call.shared.last_list.answer(&state, ids, |_| encode(&vms))
}

/// The place of a guest, in the state of any version.
#[derive(Deserialize)]
struct Placed {
    vmid: VmId,
    node: NodeName,
}

/// Managed guests, in the order of their numbers.
#[derive(Serialize, JsonSchema)]
#[schemars(with = "Vec<Value>", extend("items" = { "$ref": "#/$defs/vm" }))]
struct Guests(Vec<Verbatim<Placed>>);

/// The managed guests of all nodes.
#[derive(Serialize, JsonSchema)]
struct ClusterGuests {
    /// Each guest as reported by the agent of its node, or as known to this node if that agent did not answer.
    vms: Guests,
    /// The nodes whose agent did not answer.
    missing: Vec<Missing>,
}

async fn of_cluster(call: Call, filter: Filter) -> ApiResult {
    let filter = filter.checked()?;
    let visible = call.visible().await?;
    let state = call.shared.state()?;
    let query = call.head.uri.query().map_or(String::new(), |query| format!("?{query}"));
    let path = format!("/api/v1/guests{query}");
    let (parts, missing) = peers::ask_all(&call, path, peers::QUERY_WITHIN, listed).await?;
    let mut vms: Vec<_> = parts.into_iter().flatten().collect();
    let reported: BTreeSet<_> = vms.iter().map(|vm| vm.known.vmid).collect();
    for vm in among(&state, visible).filter(|vm| filter.fits(vm) && !reported.contains(&vm.vmid)) {
        let vmid = vm.vmid;
        let node = vm.node.clone();
        vms.push(Verbatim::new(Placed { vmid, node }, vm));
    }
    vms.sort_by_key(|vm| vm.known.vmid);
    data(&ClusterGuests { vms: Guests(vms), missing })
}

/// The guests of `node` in the answer of its agent.
fn listed(
    node: &NodeName,
    status: StatusCode,
    answer: Value,
) -> Result<Vec<Verbatim<Placed>>, String> {
    let mut vms: Vec<Verbatim<Placed>> = peers::data_of(node, status, answer)?;
    vms.retain(|vm| vm.known.node == *node);
    Ok(vms)
}

/// The data that `explain` shows. Without the history, it still has the state.
async fn guest(call: Call, _: NoFields) -> ApiResult {
    let vm = call.vm()?;
    let only = call.only_guest(vm).await?;
    let guest = call.shared.guest_state(vm)?;
    let is_change = |kind: &EventKind| matches!(kind, EventKind::Changed(_));
    let read = move |directory: &Path| events::vm_events(directory, vm, is_change, events::CHANGES);
    let changes = async {
        let from = call.shared.events_from(only).await.ok()?;
        let mut changes = call.shared.read(read).await.ok()?;
        changes.retain(|change| Some(change.at) >= from);
        Some(changes)
    };
    data(&VmWithChanges::new(&guest, changes.await.as_deref()))
}

async fn recommendations(call: Call, _: NoFields) -> ApiResult {
    let visible = call.visible().await?;
    let state = call.shared.state()?;
    data(&among(&state, visible).flat_map(VmState::recommendations).collect::<Vec<_>>())
}

fn apply(call: &Call, order: order::Apply) -> Result<Command, ApiProblem> {
    Ok(Command::Apply { vmid: call.vm()?, order })
}
