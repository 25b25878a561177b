//! The routes with the checks of `doctor`.

use crate::answer::ApiProblem;
use crate::call::Call;
use crate::fields::NoFields;
use crate::response::ApiResult;
use crate::route::{Elsewhere, Needs, Output, Route};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("doctor", Needs::AUDIT_NODE)
            .summary("The checks of the node and its guests, as `vm-autoscale doctor` shows them")
            .responds(Output::Printed("doctor"), of_node),
        Route::get("guests/{kind}/{vmid}/doctor", Needs::AUDIT_GUEST)
            .summary("The checks of the guest, as `vm-autoscale doctor VMID` shows them")
            .elsewhere(Elsewhere::ForwardSlow)
            .responds(Output::Printed("doctor"), of_guest),
    ]
}

async fn of_node(call: Call, _: NoFields) -> ApiResult {
    call.printed(&["doctor"]).await
}

async fn of_guest(call: Call, _: NoFields) -> ApiResult {
    let report = call.printed(&["doctor", &call.vm()?.to_string()]).await;
    report.map_err(ApiProblem::failed_as_not_found)
}
