//! The list of the outputs for programs, from which `docs/output.schema.json` is generated.

use serde_json::{Value, json};

use super::other_nodes::{ByNode, FromNodes};
use vm_autoscale_api::{self as api, FromAllNodes};
use vm_autoscale_history as history;
use vm_autoscale_model as model;
use vm_autoscale_model::schema::{DEFINITIONS, Definitions};
use vm_autoscale_record as record;
use vm_autoscale_record::events::{EventWithText, VmWithChanges};

/// The definitions whose names programs can rely on.
pub fn definitions() -> Definitions {
    let mut all = Definitions::default();

    // The parts that several outputs share.
    all.add::<model::Moment>("time");
    all.add::<model::schema::Seconds>("seconds");
    all.add::<model::VmId>("vmid");
    all.add::<model::Resource>("resource");
    all.add::<model::Method>("method");
    all.add::<model::Amount>("amount");
    all.add::<model::Reading<Value>>("reading");
    all.add::<model::Pause>("pause");
    all.add::<model::Reason>("reason");
    all.add::<model::Outlook>("outlook");
    all.add::<model::Outcome>("outcome");
    all.add::<model::ChangeResult>("done");
    all.add::<model::Setting>("setting");
    all.add::<model::Capability>("capability");
    all.add::<model::UserLimits>("user-limits");
    all.add::<model::Allow>("allow");
    all.add::<record::ResourceState>("sizing");
    all.add::<record::VmState>("vm");
    all.add::<EventWithText>("event");
    all.add::<Vec<api::Missing>>("missing");

    // The output of each command.
    all.add::<record::AgentState>("agent");
    all.add::<Vec<model::ChangeResult>>("apply");
    all.add::<vm_autoscale_backtest::report::BacktestReport>("backtest");
    all.add::<super::check_config::ConfigReport>("check-config");
    all.add::<vm_autoscale_cluster::Overview>("cluster");
    all.add::<crate::diagnose::DoctorReport>("doctor");
    all.add::<FromNodes<ByNode<crate::diagnose::DoctorReport>>>("doctor-cluster");
    all.add::<VmWithChanges>("explain");
    all.add::<api::Hinted>("hint");
    all.add::<Vec<EventWithText>>("history");
    all.add::<super::import_config::ImportReport>("import-config");
    all.add::<super::ledger::WithHints>("ledger");
    all.add::<api::LimitsSet>("limits");
    all.add::<super::make_room::MakeRoomResult>("make-room");
    all.add::<api::Managed>("manage");
    all.add::<FromNodes<super::manage::ManagedGuests>>("manage-selection");
    all.add::<Vec<super::notify_test::ChannelResult>>("notify-test");
    all.add::<api::Paused>("paused");
    all.add::<api::Prepared>("prepare");
    all.add::<FromNodes<super::prepare::PreparedGuests>>("prepare-selection");
    all.add::<Vec<record::Recommendation>>("recommendations");
    all.add::<Vec<super::release::GuestResult>>("release-selection");
    all.add::<api::Released>("released");
    all.add::<model::report::NeedReport>("report");
    all.add::<api::Resumed>("resumed");
    all.add::<FromNodes<super::rightsize::RightsizedGuests>>("rightsize");
    all.add::<FromAllNodes<history::Series>>("samples");
    all.add::<crate::self_test::SelfTestReport>("self-test");
    all.add::<record::State>("status");
    all.add::<FromAllNodes<history::Trends>>("trends");
    all
}

/// The JSON Schema of all outputs.
pub fn document() -> Value {
    json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "What the commands of vm-autoscale print with --output-format json, version 1",
        "description": "Each command has its definition under `$defs`. Keys may be added within a version; none is \
            removed or changes its meaning. The name of a definition can change if it begins with a capital letter.",
        "$defs": definitions().finish(DEFINITIONS),
    })
}
