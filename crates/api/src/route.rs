//! The declaration of a route: its path, permission, input, output and handler. The router, the checks of a request,
//! the list of permitted actions and the OpenAPI description all read it.

use std::pin::Pin;

use hyper::Method;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::access::Right;
use crate::answer::ApiProblem;
use crate::call::Call;
use crate::fields;
use crate::response::ApiResult;
use vm_autoscale_model::schema::Definitions;
use vm_autoscale_model::{Command, NodeName, Resource, VmId, order};

pub(crate) const CPU: &str = "VM.Config.CPU";
pub(crate) const MEMORY: &str = "VM.Config.Memory";
/// The privileges for an opt-in together with `prepare`, and for the undo of both.
const MANAGE_AND_PREPARE: &[&str] = &["VM.Config.Options", CPU, MEMORY, "VM.Config.HWType"];

/// One method of one path.
pub(crate) struct Route {
    pub(crate) spec: Spec,
    pub(crate) input: Input,
    pub(crate) output: Output,
    pub(crate) handler: Handler,
}

/// A route without its handler.
pub(crate) struct Spec {
    pub(crate) method: Method,
    /// The path below /api/v1. `{kind}` stands for `qemu` or `lxc`, `{vmid}` for the number of a guest of that kind.
    pub(crate) path: &'static str,
    pub(crate) summary: &'static str,
    pub(crate) needs: Needs,
    pub(crate) daemon_checks: DaemonChecks,
    pub(crate) elsewhere: Elsewhere,
    /// The name in the list of the caller's permitted actions.
    pub(crate) action: Option<&'static str>,
    /// An optional header of the request, with its description.
    pub(crate) header: Option<(&'static str, &'static str)>,
}

/// The permission for a route. A command needs the privileges that Proxmox VE requires for the same options;
/// SECURITY.md has the sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    /// No login.
    Nothing,
    /// The handler checks the caller: it omits or refuses each item for which the caller has no permission.
    ByItem,
    /// These privileges on the guest.
    Guest(&'static [&'static str]),
    /// The privileges on the guest for the resources that the command changes.
    Resize,
    /// These privileges on this node.
    Node(&'static [&'static str]),
    /// These privileges on `/`.
    Cluster(&'static [&'static str]),
    /// The user root@pam.
    Root,
}

/// The check of a command that depends on the present data of the guest, so that only the daemon can make it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DaemonChecks {
    Nothing,
    /// Whether the caller may replace the hints or limits of other users.
    Authors,
    /// Whether the caller may set or remove the tags.
    Tags,
}

/// The treatment of a read request for a guest of another node. The agent of that node always gets it first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Elsewhere {
    /// Only that agent can answer.
    Forward,
    /// Only that agent can answer, and it starts processes for that.
    ForwardSlow,
    /// Each node has a part of the guest's past, so this agent answers if that one does not.
    Join,
}

/// The schema of the query or of the body.
pub(crate) enum Input {
    Query(fn() -> Value),
    Body(fn() -> Value),
    /// A body of any type.
    Bytes,
}

/// The body of a successful response.
pub(crate) enum Output {
    /// Under `data`, the definition with this name in the schema of the commands' output.
    Printed(&'static str),
    /// The same, beside the nodes that did not answer.
    PrintedAndMissing(&'static str),
    /// Under `data`, a type that only the API has.
    Own(&'static str, fn(&mut Definitions, &'static str)),
    /// A document with one of these media types.
    Document(&'static [&'static str]),
}

type ResponseFuture = Pin<Box<dyn Future<Output = ApiResult> + Send>>;
type CommandReader = dyn Fn(&Call) -> Result<Command, ApiProblem> + Send + Sync;

/// The code of a route.
pub(crate) enum Handler {
    /// Creates the response.
    Respond(Box<dyn Fn(Call) -> ResponseFuture + Send + Sync>),
    /// Reads the command that the daemon is to run.
    Command(Box<CommandReader>),
}

impl Route {
    pub(crate) fn get(path: &'static str, needs: Needs) -> Spec {
        Spec::new(Method::GET, path, needs)
    }

    pub(crate) fn post(path: &'static str, needs: Needs) -> Spec {
        Spec::new(Method::POST, path, needs)
    }

    pub(crate) fn put(path: &'static str, needs: Needs) -> Spec {
        Spec::new(Method::PUT, path, needs)
    }

    pub(crate) fn delete(path: &'static str, needs: Needs) -> Spec {
        Spec::new(Method::DELETE, path, needs)
    }

    pub(crate) fn is_command(&self) -> bool {
        matches!(self.handler, Handler::Command(_))
    }
}

impl Spec {
    fn new(method: Method, path: &'static str, needs: Needs) -> Self {
        Self {
            method,
            path,
            summary: "",
            needs,
            daemon_checks: DaemonChecks::Nothing,
            elsewhere: Elsewhere::Forward,
            action: None,
            header: None,
        }
    }

    pub(crate) fn summary(mut self, summary: &'static str) -> Self {
        self.summary = summary;
        self
    }

    pub(crate) fn daemon_checks(mut self, checks: DaemonChecks) -> Self {
        self.daemon_checks = checks;
        self
    }

    pub(crate) fn elsewhere(mut self, elsewhere: Elsewhere) -> Self {
        self.elsewhere = elsewhere;
        self
    }

    pub(crate) fn action(mut self, name: &'static str) -> Self {
        self.action = Some(name);
        self
    }

    pub(crate) fn header(mut self, name: &'static str, description: &'static str) -> Self {
        self.header = Some((name, description));
        self
    }

    /// The route that `handler` answers. Its second argument has the fields of the query of a GET, or else of the body.
    pub(crate) fn responds<I, F>(self, output: Output, handler: fn(Call, I) -> F) -> Route
    where
        I: DeserializeOwned + JsonSchema + 'static,
        F: Future<Output = ApiResult> + Send + 'static,
    {
        let input = match self.method {
            Method::GET => Input::Query(fields::schema::<I>),
            _ => Input::Body(fields::schema::<I>),
        };
        self.responds_to(input, output, move |call| {
            let response = call.fields().map(|fields| handler(call, fields));
            async { response?.await }
        })
    }

    /// The route whose `handler` reads the input itself.
    pub(crate) fn responds_to<F>(
        self,
        input: Input,
        output: Output,
        handler: impl Fn(Call) -> F + Send + Sync + 'static,
    ) -> Route
    where
        F: Future<Output = ApiResult> + Send + 'static,
    {
        let handler = Handler::Respond(Box::new(move |call| Box::pin(handler(call))));
        Route { spec: self, input, output, handler }
    }

    /// The route that sends a command to the daemon. `read` makes the command from the fields of the body.
    pub(crate) fn commands<I>(
        self,
        output: Output,
        read: fn(&Call, I) -> Result<Command, ApiProblem>,
    ) -> Route
    where
        I: DeserializeOwned + JsonSchema + 'static,
    {
        let handler = Handler::Command(Box::new(move |call| read(call, call.fields()?)));
        Route { spec: self, input: Input::Body(fields::schema::<I>), output, handler }
    }
}

impl Output {
    /// The type `T`, which the description calls `name`.
    pub(crate) fn own<T: JsonSchema>(name: &'static str) -> Self {
        Self::Own(name, Definitions::add::<T>)
    }
}

impl Needs {
    pub(crate) const AUDIT_GUEST: Self = Self::Guest(&["VM.Audit"]);
    pub(crate) const AUDIT_NODE: Self = Self::Node(&["Sys.Audit"]);

    /// The permission for a request to `node` about `vm`, which changes `only` one resource, or both.
    pub(crate) fn right(
        self,
        node: &NodeName,
        vm: Option<VmId>,
        only: Option<Resource>,
    ) -> Option<Right> {
        // A route that names no guest by mistake is closed, not open.
        let on_guest =
            |privileges| vm.map_or_else(Right::root_only, |vm| Right::on_vm(vm, privileges));
        Some(match (self, only) {
            (Self::Nothing | Self::ByItem, _) => return None,
            (Self::Guest(privileges), _) => on_guest(privileges),
            (Self::Resize, Some(Resource::Cpu)) => on_guest(&[CPU]),
            (Self::Resize, Some(Resource::Memory)) => on_guest(&[MEMORY]),
            (Self::Resize, None) => on_guest(&[CPU, MEMORY]),
            (Self::Node(privileges), _) => Right::on_node(node, privileges),
            (Self::Cluster(privileges), _) => Right::on_cluster(privileges),
            (Self::Root, _) => Right::root_only(),
        })
    }

    /// The permission for `command`. No command is open to all.
    pub(crate) fn right_to(self, node: &NodeName, command: &Command) -> Right {
        let only = match command {
            Command::Manage { vmid, order: order::Manage { prepare: true, .. } }
            | Command::Release { vmid, order: order::Release { undo_prepare: true, .. } } => {
                return Right::on_vm(*vmid, MANAGE_AND_PREPARE);
            }
            Command::Apply { order, .. } => order.resource,
            Command::UndoRightsize { order, .. } => order.resource,
            Command::Withdraw { resource, .. } | Command::Unlimit { resource, .. } => *resource,
            Command::Rightsize { order, .. } if order.memory.is_none() => Some(Resource::Cpu),
            Command::Rightsize { order, .. } if order.cpu.is_none() => Some(Resource::Memory),
            Command::Limit { memory: None, .. } => Some(Resource::Cpu),
            Command::Limit { cpu: None, .. } => Some(Resource::Memory),
            Command::Hint { at_least, .. } if at_least.len() == 1 => Some(at_least[0].resource()),
            _ => None,
        };
        self.right(node, command.vm(), only).unwrap_or_else(Right::root_only)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_model::Mib;

    #[test]
    fn a_new_size_and_a_preparation_need_the_privileges_of_their_options() {
        let (node, vmid) = ("pve1".parse().unwrap(), "101".parse().unwrap());
        let rightsize = |cpu, memory| {
            let command =
                Command::Rightsize { vmid, order: order::Rightsize { cpu, memory, dry_run: true } };
            Needs::Resize.right_to(&node, &command).privileges
        };
        assert_eq!(rightsize(Some(2), None), [CPU]);
        assert_eq!(rightsize(None, Some(Mib(2048))), [MEMORY]);
        assert_eq!(rightsize(Some(2), Some(Mib(2048))), [CPU, MEMORY]);
        let manage = |prepare| {
            let command =
                Command::Manage { vmid, order: order::Manage { prepare, ..Default::default() } };
            let needs = Needs::Guest(&["VM.Config.Options"]);
            needs.right_to(&node, &command).privileges.join(" ")
        };
        assert_eq!(manage(false), "VM.Config.Options");
        assert!(manage(true).ends_with("Options VM.Config.CPU VM.Config.Memory VM.Config.HWType"));
    }
}
