//! The routes: the read request or the command for each method and path, and the permission that a read request needs.

use super::answer::ApiProblem;
use super::command::CommandKind;
use super::fields::parse_vm;
use crate::access::Right;
use vm_autoscale_model::{GuestKind, NodeName, PauseScope, Period, VmId};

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
    Read(Route),
    ReadGuest(fn(VmId) -> Route),
    Command(CommandKind),
    GuestCommand(fn(VmId) -> CommandKind),
}

const GET: &str = "GET";
const POST: &str = "POST";
const PUT: &str = "PUT";
const DELETE: &str = "DELETE";

/// All routes: method, path below /api/v1, and target. `{kind}` stands for `qemu` or `lxc`, `{vmid}` for the number of
/// a guest of that kind, and `{hook}` for a name in the section `hooks` of the configuration.
pub(super) const ROUTES: &[(&str, &str, RouteTarget)] = {
    use PauseScope::{Cluster, Node};
    use RouteTarget::{Command, GuestCommand, Read, ReadGuest};
    &[
        (GET, "health", Read(Route::Health)),
        (GET, "openapi.json", Read(Route::Description)),
        (GET, "metrics", Read(Route::Metrics)),
        (GET, "session", Read(Route::Session)),
        (POST, "session/renew", Read(Route::Renewal)),
        (GET, "node", Read(Route::Node)),
        (POST, "node/pause", Command(CommandKind::Pause(Node))),
        (POST, "node/resume", Command(CommandKind::Resume(Node))),
        (POST, "node/reload", Command(CommandKind::Reload)),
        (GET, "cluster", Read(Route::Report(Report::Cluster))),
        (GET, "cluster/guests", Read(Route::ClusterGuests)),
        (POST, "cluster/pause", Command(CommandKind::Pause(Cluster))),
        (
            POST,
            "cluster/resume",
            Command(CommandKind::Resume(Cluster)),
        ),
        (
            POST,
            "cluster/releases",
            Command(CommandKind::ReleaseInCluster),
        ),
        (GET, "config", Read(Route::Report(Report::Config))),
        (PUT, "config", Command(CommandKind::Configure)),
        (
            POST,
            "config/check",
            Read(Route::Report(Report::CheckConfig)),
        ),
        (GET, "doctor", Read(Route::Report(Report::Doctor))),
        (GET, "events", Read(Route::AllEvents)),
        (GET, "events/stream", Read(Route::Stream)),
        (GET, "ledger", Read(Route::Ledger(None))),
        (GET, "ledger.csv", Read(Route::LedgerCsv(None))),
        (GET, "recommendations", Read(Route::Recommendations)),
        (GET, "guests", Read(Route::Guests)),
        (GET, "guests/{kind}/{vmid}", ReadGuest(Route::Guest)),
        (
            GET,
            "guests/{kind}/{vmid}/doctor",
            ReadGuest(|vm| Route::Report(Report::DoctorOf(vm))),
        ),
        (GET, "guests/{kind}/{vmid}/events", ReadGuest(Route::Events)),
        (
            GET,
            "guests/{kind}/{vmid}/history",
            ReadGuest(Route::Samples),
        ),
        (GET, "guests/{kind}/{vmid}/trends", ReadGuest(Route::Trends)),
        (
            GET,
            "guests/{kind}/{vmid}/ledger",
            ReadGuest(|vm| Route::Ledger(Some(vm))),
        ),
        (
            GET,
            "guests/{kind}/{vmid}/ledger.csv",
            ReadGuest(|vm| Route::LedgerCsv(Some(vm))),
        ),
        (
            POST,
            "guests/{kind}/{vmid}/apply",
            GuestCommand(CommandKind::Apply),
        ),
        (
            POST,
            "guests/{kind}/{vmid}/manage",
            GuestCommand(CommandKind::Manage),
        ),
        (
            POST,
            "guests/{kind}/{vmid}/prepare",
            GuestCommand(CommandKind::Prepare),
        ),
        (
            POST,
            "guests/{kind}/{vmid}/release",
            GuestCommand(CommandKind::Release),
        ),
        (
            DELETE,
            "guests/{kind}/{vmid}/release",
            GuestCommand(CommandKind::CancelRelease),
        ),
        (GET, "guests/{kind}/{vmid}/hints", ReadGuest(Route::Hints)),
        (
            POST,
            "guests/{kind}/{vmid}/hints",
            GuestCommand(CommandKind::Hint),
        ),
        (
            DELETE,
            "guests/{kind}/{vmid}/hints",
            GuestCommand(CommandKind::Withdraw),
        ),
        (GET, "guests/{kind}/{vmid}/limits", ReadGuest(Route::Limits)),
        (
            PUT,
            "guests/{kind}/{vmid}/limits",
            GuestCommand(CommandKind::Limit),
        ),
        (
            DELETE,
            "guests/{kind}/{vmid}/limits",
            GuestCommand(CommandKind::Unlimit),
        ),
        (POST, "hints/alertmanager", Read(Route::Alerts)),
        (POST, "hooks/{hook}", Read(Route::Hook)),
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
    ) -> Result<(Route, GuestInPath), ApiProblem> {
        match self {
            Self::Read(route) => Ok((route, None)),
            Self::Command(command) => Ok((Route::Command(command), None)),
            Self::ReadGuest(route) => parse_vm(vmid).map(|vm| (route(vm), Some((kind, vm)))),
            Self::GuestCommand(command) => {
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
    /// or if the response omits the items for which the caller has no permission.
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
