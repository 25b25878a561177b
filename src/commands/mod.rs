//! The commands that change something: their checks, their work, their answers and their events.
//!
//! A command runs in the daemon, which it knows only as a [`Daemon`], or [`offline`]. A new command is one file here;
//! one that changes configured settings has its plans in `vm_autoscale_plans`, and [`run`] carries them out.
//! Its struct in `order`, its variant of [`Command`], its arm in [`start`] and its route register it.

mod account;
mod activity;
mod admin_limits;
mod apply;
mod configure;
mod lock;
mod make_room;
mod manage;
pub(crate) mod offline;
mod pause;
mod prepare;
mod queue;
mod records;
mod release;
mod repair;
pub(crate) mod rightsize;
mod run;
mod tag_rights;
mod tasks;
mod user_settings;
mod users;

use std::sync::Arc;

use tokio::sync::OnceCell;
use vm_autoscale_act::Executor;
use vm_autoscale_api::Request;
use vm_autoscale_cluster::Mounted;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    Change, Command, EventKind, GuestKind, MemoryAccount, NodeName, OutcomeCause, Pause, Problem,
    Reading, Settings, VmId,
};
use vm_autoscale_observe::Observer;
use vm_autoscale_record::State;

pub(crate) use account::{SharedAccount, account_without_daemon};
pub(crate) use activity::Activity;
pub(crate) use apply::change_ended;
pub(crate) use configure::{Reread, reload};
pub(crate) use lock::{LockError, NodeLock};
pub(crate) use pause::RELEASE_PAUSE;
pub(crate) use prepare::{prepare_automatically, record_automatic};
pub(crate) use queue::{Continuation, Queue, close, decided, start_waiting};
pub(crate) use release::{accept_requests, many as release_many, stored_releases};
pub(crate) use repair::{repair, update_file};
pub(crate) use run::assess;
pub(crate) use tasks::{Tasks, Then};
pub(crate) use users::Users;
pub(crate) use vm_autoscale_plans::PrepareOrder;

/// Starts the command of `request`. No command waits here: work that can block runs in a task of the [`Queue`].
fn start(daemon: &mut dyn Daemon, request: Request) {
    match request.command.clone() {
        Command::Pause { scope, reason } => pause::pause(daemon, request, scope, reason),
        Command::Resume { scope } => pause::resume(daemon, request, scope),
        Command::Reload => reload(daemon, Some(request)),
        Command::Configure { text, digest } => configure::start(daemon, request, text, digest),
        Command::Apply { vmid, .. } => apply::start(daemon, request, vmid),
        Command::Manage { vmid, order } => manage::start(daemon, request, vmid, order),
        Command::Rightsize { vmid, .. } | Command::UndoRightsize { vmid, .. } => {
            rightsize::start(daemon, request, vmid)
        }
        Command::Prepare { vmid, order } => prepare::start(daemon, request, vmid, order),
        Command::Release { vmid, .. } | Command::CancelRelease { vmid } => {
            release::start(daemon, request, vmid)
        }
        Command::MakeRoom(order) => make_room::start(daemon, request, order.vmid, order.memory),
        Command::OrderRelease(order) => release::order(daemon, request, order.vmid, order.force),
        Command::Hint { vmid, .. }
        | Command::Withdraw { vmid, .. }
        | Command::Limit { vmid, .. }
        | Command::Unlimit { vmid, .. } => user_settings::start(daemon, request, vmid),
    }
}

/// What the work of a command needs, with or without the daemon.
#[derive(Debug, Clone)]
pub(crate) struct Context {
    pub(crate) layout: Layout,
    pub(crate) files: Mounted,
    pub(crate) node: NodeName,
    pub(crate) settings: Arc<Settings>,
    pub(crate) executor: Executor,
    /// The daemon's account of the node's memory; `None` without the daemon.
    pub(crate) account: Option<Arc<SharedAccount>>,
    /// Without the daemon, the account that all previews of this context share.
    pub(crate) first_account: Arc<OnceCell<Result<MemoryAccount, String>>>,
}

/// The guests that a command works on at once. That keeps the slots for `qm` busy, and nothing waits long for one.
pub(crate) const GUESTS_AT_ONCE: usize = 8;

/// What commands need from the running daemon. No method blocks.
pub(crate) trait Daemon: 'static {
    fn queue(&mut self) -> &mut Queue;
    fn activity(&self) -> &Activity;
    fn activity_mut(&mut self) -> &mut Activity;
    /// The context with the settings that are active now.
    fn context(&self) -> Context;
    fn users(&self) -> &Users;

    /// The guests as the last tick has read them.
    fn guests(&self) -> &Observer;
    /// Drops the readings of a guest whose options were set.
    fn drop_readings(&mut self, vm: VmId);
    /// Ends a command that has set options of `vm`. What the daemon knows about that guest is outdated.
    fn end_setting_options(&mut self, vm: VmId);

    /// Deletes the learned state of `vm`, so that the guest is watched first after another opt-in.
    fn delete_learned(&mut self, vm: VmId);
    /// Starts the changes of one guest. The daemon calls [`change_ended`] for each.
    fn begin_changes(&mut self, changes: Vec<Change>);

    /// The published state; `None` before the first decision.
    fn state(&self) -> Option<&State>;
    /// Shows the effect of a command before the next decision does. This copies the whole state.
    fn change_state(&mut self, change: &dyn Fn(&mut State));

    fn record_event(&mut self, vm: Option<VmId>, kind: EventKind);
    /// Notes whether `problem` exists: its reason, or `None`.
    fn set_problem(&mut self, problem: Problem, why: Option<String>);
    /// Keeps an event on disk that the next start records if the command `id` has no event by then.
    fn record_if_interrupted(&mut self, id: u64, vm: Option<VmId>, kind: EventKind);
    /// Ends the command `id` without an event.
    fn discard_command(&mut self, id: u64);

    /// The pause that is active while the settings of the cluster are unknown.
    fn configuration_hold(&self) -> Option<Pause>;
    /// Notes the settings that a command has written for the cluster.
    fn configuration_written(&mut self, text: String);
    /// A function that reads the configuration, and can block.
    fn configuration_reader(&self) -> Box<dyn FnOnce() -> Reread + Send>;
    /// Applies the configuration that was read. Returns the names of its files, or the reason why it is rejected.
    fn activate_configuration(&mut self, read: Reread) -> Result<String, String>;

    fn kind_of(&self, vm: VmId) -> GuestKind {
        self.guests().vm_ref(vm).kind
    }

    /// The reason why /etc/pve is not reliable, according to the last decision.
    fn not_quorate(&self) -> Option<String> {
        match &self.state()?.quorate {
            Reading::Known { value: true, .. } => None,
            Reading::Known { value: false, .. } => Some(OutcomeCause::NoQuorum.to_string()),
            Reading::Unknown(why) => Some(format!("/etc/pve: {why}")),
        }
    }
}
