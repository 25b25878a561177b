//! The routes: the read request or the command for each method and path, and the permission that a read request needs.

use super::answer::Problem;
use super::command::CommandKind;
use super::fields::parse_vm;
use crate::access::Right;
use crate::model::{GuestKind, NodeName, PauseScope, Period, VmId};

/// The purpose of a request.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Route {
    /// Whether the agent makes decisions.
    Health,
    /// The description of all routes.
    Description,
    /// The metrics for Prometheus.
    Metrics,
    /// The caller and its permissions.
    Session,
    /// A new ticket for the owner of a valid one.
    Renewal,
    /// The whole state.
    Node,
    /// All managed VMs.
    Guests,
    /// All managed VMs of all nodes.
    ClusterGuests,
    /// A managed VM with its last changes.
    Guest(VmId),
    /// The changes that wait for approval.
    Recommendations,
    /// The events of the node.
    AllEvents,
    /// A stream of events and decisions.
    Stream,
    /// The events of a VM.
    Events(VmId),
    /// The recorded usage and sizes of a VM.
    Samples(VmId),
    /// The trends of a VM.
    Trends(VmId),
    /// The valid hints for a VM.
    Hints(VmId),
    /// The limits that users set for a VM.
    Limits(VmId),
    /// Alerts from Alertmanager. Each one is a hint.
    Alerts,
    /// A signed request that applies the hint of a hook.
    Hook,
    /// The resource use of all VMs of the node, or of one VM on all nodes.
    Ledger(Option<VmId>),
    /// The ledger as comma-separated values.
    LedgerCsv(Option<VmId>),
    /// The output of a command of the program.
    Report(Report),
    /// A command; the body has its fields.
    Command(CommandKind),
}

/// A command of the program whose output is the response. It reads files that can hang, so it runs in its own process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Report {
    /// The agents of all nodes.
    Cluster,
    /// The checks of the node and its VMs.
    Doctor,
    /// The checks of one VM.
    DoctorOf(VmId),
    /// The present settings.
    Config,
    /// The problems of new cluster settings, which are in the body.
    CheckConfig,
    /// The resources that all VMs had in a period, or that one VM had on each day. The default is the present month.
    Ledger(Option<VmId>, Option<Period>),
}

impl Report {
    /// The arguments of the command.
    pub(super) fn command_arguments(self) -> Vec<String> {
        let words: &[&str] = match self {
            Self::Cluster => &["status", "--cluster"],
            Self::Doctor => &["doctor"],
            Self::DoctorOf(vm) => return vec!["doctor".to_owned(), vm.to_string()],
            Self::Config => &["check-config"],
            Self::CheckConfig => &["check-config", "--cluster", "-"],
            Self::Ledger(vm, period) => {
                let from = period.map(|period| format!("--from={}", period.first()));
                let to = period.map(|period| format!("--to={}", period.last()));
                let vm = vm.map(|vm| vm.to_string());
                let command = ["ledger", "--any-vmid"].map(str::to_owned).into_iter();
                return command
                    .chain([vm, from, to].into_iter().flatten())
                    .collect();
            }
        };
        words.iter().map(|word| (*word).to_owned()).collect()
    }
}

/// The target of a row in [`ROUTES`].
#[derive(Clone, Copy)]
pub(super) enum RouteTarget {
    Ask(Route),
    AskOfVm(fn(VmId) -> Route),
    Do(CommandKind),
    DoWithVm(fn(VmId) -> CommandKind),
}

const GET: &str = "GET";
const POST: &str = "POST";
const PUT: &str = "PUT";
const DELETE: &str = "DELETE";

/// All routes: method, path below /api/v1, and target. `{kind}` stands for `qemu` or `lxc`, `{vmid}` for the number of
/// a guest of that kind, and `{hook}` for a name in the section `hooks` of the configuration.
pub(super) const ROUTES: &[(&str, &str, RouteTarget)] = {
    use PauseScope::{Cluster, Node};
    use RouteTarget::{Ask, AskOfVm, Do, DoWithVm};
    &[
        (GET, "health", Ask(Route::Health)),
        (GET, "openapi.json", Ask(Route::Description)),
        (GET, "metrics", Ask(Route::Metrics)),
        (GET, "session", Ask(Route::Session)),
        (POST, "session/renew", Ask(Route::Renewal)),
        (GET, "node", Ask(Route::Node)),
        (POST, "node/pause", Do(CommandKind::Pause(Node))),
        (POST, "node/resume", Do(CommandKind::Resume(Node))),
        (POST, "node/reload", Do(CommandKind::Reload)),
        (GET, "cluster", Ask(Route::Report(Report::Cluster))),
        (GET, "cluster/guests", Ask(Route::ClusterGuests)),
        (POST, "cluster/pause", Do(CommandKind::Pause(Cluster))),
        (POST, "cluster/resume", Do(CommandKind::Resume(Cluster))),
        (POST, "cluster/releases", Do(CommandKind::ReleaseInCluster)),
        (GET, "config", Ask(Route::Report(Report::Config))),
        (PUT, "config", Do(CommandKind::Configure)),
        (
            POST,
            "config/check",
            Ask(Route::Report(Report::CheckConfig)),
        ),
        (GET, "doctor", Ask(Route::Report(Report::Doctor))),
        (GET, "events", Ask(Route::AllEvents)),
        (GET, "events/stream", Ask(Route::Stream)),
        (GET, "ledger", Ask(Route::Ledger(None))),
        (GET, "ledger.csv", Ask(Route::LedgerCsv(None))),
        (GET, "recommendations", Ask(Route::Recommendations)),
        (GET, "guests", Ask(Route::Guests)),
        (GET, "guests/{kind}/{vmid}", AskOfVm(Route::Guest)),
        (
            GET,
            "guests/{kind}/{vmid}/doctor",
            AskOfVm(|vm| Route::Report(Report::DoctorOf(vm))),
        ),
        (GET, "guests/{kind}/{vmid}/events", AskOfVm(Route::Events)),
        (GET, "guests/{kind}/{vmid}/history", AskOfVm(Route::Samples)),
        (GET, "guests/{kind}/{vmid}/trends", AskOfVm(Route::Trends)),
        (
            GET,
            "guests/{kind}/{vmid}/ledger",
            AskOfVm(|vm| Route::Ledger(Some(vm))),
        ),
        (
            GET,
            "guests/{kind}/{vmid}/ledger.csv",
            AskOfVm(|vm| Route::LedgerCsv(Some(vm))),
        ),
        (
            POST,
            "guests/{kind}/{vmid}/apply",
            DoWithVm(CommandKind::Apply),
        ),
        (
            POST,
            "guests/{kind}/{vmid}/manage",
            DoWithVm(CommandKind::Manage),
        ),
        (
            POST,
            "guests/{kind}/{vmid}/prepare",
            DoWithVm(CommandKind::Prepare),
        ),
        (
            POST,
            "guests/{kind}/{vmid}/release",
            DoWithVm(CommandKind::Release),
        ),
        (
            DELETE,
            "guests/{kind}/{vmid}/release",
            DoWithVm(CommandKind::CancelRelease),
        ),
        (GET, "guests/{kind}/{vmid}/hints", AskOfVm(Route::Hints)),
        (
            POST,
            "guests/{kind}/{vmid}/hints",
            DoWithVm(CommandKind::Hint),
        ),
        (
            DELETE,
            "guests/{kind}/{vmid}/hints",
            DoWithVm(CommandKind::Withdraw),
        ),
        (GET, "guests/{kind}/{vmid}/limits", AskOfVm(Route::Limits)),
        (
            PUT,
            "guests/{kind}/{vmid}/limits",
            DoWithVm(CommandKind::Limit),
        ),
        (
            DELETE,
            "guests/{kind}/{vmid}/limits",
            DoWithVm(CommandKind::Unlimit),
        ),
        (POST, "hints/alertmanager", Ask(Route::Alerts)),
        (POST, "hooks/{hook}", Ask(Route::Hook)),
    ]
};

/// The method and the path below /api/v1 of all routes.
pub fn routes() -> impl Iterator<Item = (&'static str, &'static str)> {
    ROUTES.iter().map(|(method, path, _)| (*method, *path))
}

/// The guest in a path: its kind and its number.
pub(super) type GuestInPath = Option<(GuestKind, VmId)>;

impl RouteTarget {
    /// The route and its guest. `kind` and `vmid` come from the path; a target without a guest ignores them.
    ///
    /// # Errors
    /// `vmid` is not the number of a guest.
    pub(super) fn route(
        self,
        kind: GuestKind,
        vmid: &str,
    ) -> Result<(Route, GuestInPath), Problem> {
        match self {
            Self::Ask(route) => Ok((route, None)),
            Self::Do(command) => Ok((Route::Command(command), None)),
            Self::AskOfVm(route) => parse_vm(vmid).map(|vm| (route(vm), Some((kind, vm)))),
            Self::DoWithVm(command) => {
                parse_vm(vmid).map(|vm| (Route::Command(command(vm)), Some((kind, vm))))
            }
        }
    }
}

impl Route {
    /// The number of the guest whose past the response contains.
    pub(super) fn past_of(self) -> Option<VmId> {
        match self {
            Self::Guest(vm) | Self::Events(vm) | Self::Samples(vm) | Self::Trends(vm) => Some(vm),
            Self::Ledger(vm) | Self::LedgerCsv(vm) => vm,
            _ => None,
        }
    }

    /// Whether the response joins the parts that all nodes have recorded of one guest.
    pub(super) fn joins_nodes(self) -> bool {
        self.past_of().is_some() && !matches!(self, Self::Guest(_))
    }

    /// The permission that a read request needs. `None` if it needs none, if the handler authorizes the request itself,
    /// or if the response omits what the caller has no permission to see.
    pub(super) fn right(&self, node: &NodeName) -> Option<Right> {
        match self {
            Self::Health
            | Self::Description
            | Self::Session
            | Self::Renewal
            | Self::Guests
            | Self::ClusterGuests
            | Self::Recommendations
            | Self::Stream
            | Self::Alerts
            | Self::Hook
            | Self::Command(_) => None,
            Self::Guest(vm)
            | Self::Events(vm)
            | Self::Samples(vm)
            | Self::Trends(vm)
            | Self::Hints(vm)
            | Self::Limits(vm)
            | Self::Ledger(Some(vm))
            | Self::LedgerCsv(Some(vm))
            | Self::Report(Report::DoctorOf(vm)) => Some(Right::on_vm(*vm, &["VM.Audit"])),
            // The check measures VMs and looks for files that the text names.
            Self::Report(Report::CheckConfig) => Some(Right::root_only()),
            // The response shows all nodes.
            Self::Report(Report::Cluster) => Some(Right::on_cluster(&["Sys.Audit"])),
            Self::Node
            | Self::Metrics
            | Self::AllEvents
            | Self::Ledger(None)
            | Self::LedgerCsv(None)
            | Self::Report(_) => Some(Right::on_node(node, &["Sys.Audit"])),
        }
    }

    /// Whether the route accepts a query. All other routes refuse one.
    pub(super) fn has_query(&self) -> bool {
        matches!(
            self,
            Self::Session
                | Self::Guests
                | Self::ClusterGuests
                | Self::AllEvents
                | Self::Events(_)
                | Self::Samples(_)
                | Self::Ledger(_)
                | Self::LedgerCsv(_)
        )
    }
}
