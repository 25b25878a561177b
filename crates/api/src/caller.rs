//! The sender of a request: root on the socket, or a user of Proxmox VE whose request comes through a proxy.

use std::collections::BTreeSet;

use hyper::{HeaderMap, Method};
use serde::{Deserialize, Serialize};

use super::answer::{ApiProblem, ProblemCode};
use crate::access::{Access, AccessError, Credential, Right};
use vm_autoscale_model::{Actor, Command, NodeName, PauseScope, Resource, VmId};

/// The sender of a request.
#[derive(Debug, Clone)]
pub(super) enum Caller {
    /// Root of this node, as reported by the kernel.
    Root,
    /// The owner of the credential, at the given address.
    User(Credential, String),
    /// A sender without a credential.
    Nobody,
}

/// A caller and its permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The user or API token, in Proxmox VE's notation.
    pub user: Actor,
    /// The node that sends the response.
    pub node: NodeName,
    /// The permitted actions: `status` for reading, and the names of commands, such as `pause`, `cluster pause` and
    /// `apply cpu`.
    pub may: Vec<String>,
}

/// The rights of a caller for the checks that depend on the guest's present tags, hints and limits. The daemon makes these
/// checks, after the API has checked the privileges on the guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallerRights {
    /// Root, or a user with `Sys.Modify` on `/`.
    Admin,
    /// Any other sender.
    User {
        /// The guests on which the user has `VM.Audit`; empty for a command that changes no tag.
        sees: BTreeSet<VmId>,
    },
}

impl CallerRights {
    /// No right beyond those on the guest.
    pub(super) const LEAST: Self = Self::User {
        sees: BTreeSet::new(),
    };
}

impl Caller {
    /// The caller of a request with `headers`. `is_root`: a process of root sent the request. A request that a proxy
    /// forwarded is never root's, even if root runs the proxy.
    ///
    /// # Errors
    /// The credential is malformed, or a page of another server uses it.
    pub(super) fn new(
        is_root: bool,
        method: &Method,
        headers: &HeaderMap,
    ) -> Result<Self, ApiProblem> {
        let forwarded = headers.get("x-forwarded-for");
        if is_root && forwarded.is_none() {
            return Ok(Self::Root);
        }
        // The last address is the one that the proxy itself has seen.
        let from = forwarded.and_then(|all| all.to_str().ok()?.rsplit(',').next());
        let from = from
            .unwrap_or("127.0.0.1")
            .trim()
            .chars()
            .take(45)
            .collect();
        let Some(credential) = Credential::read(headers)? else {
            return Ok(Self::Nobody);
        };
        if method != Method::GET && !credential.is_own_request(headers) {
            let why = "a request with a cookie must come from a page of this server, as JSON";
            return Err(AccessError::Malformed(why).into());
        }
        Ok(Self::User(credential, from))
    }

    /// Checks that the caller has a permission.
    pub(super) async fn require_right(
        &self,
        access: &Access,
        right: &Right,
    ) -> Result<(), ApiProblem> {
        match self {
            Self::Root => Ok(()),
            Self::User(credential, from) => {
                Ok(access.require_right(credential, from, right, false).await?)
            }
            Self::Nobody => Err(AccessError::Login.into()),
        }
    }

    /// Whether the caller has a permission. An error says why this is unknown.
    pub(super) async fn has(&self, access: &Access, right: &Right) -> Result<bool, ApiProblem> {
        match self.require_right(access, right).await {
            Ok(()) => Ok(true),
            Err(no) if matches!(no.code, ProblemCode::Forbidden | ProblemCode::NotFound) => {
                Ok(false)
            }
            Err(unknown) => Err(unknown),
        }
    }

    /// The name of a caller whose credential was checked.
    pub(super) fn actor(&self) -> Actor {
        match self {
            Self::User(credential, _) => Actor::from(credential.user()),
            Self::Root | Self::Nobody => Actor::Root,
        }
    }

    /// Checks that the caller has permission for `command`, without remembered grants. Returns the name under which the
    /// command is recorded.
    pub(super) async fn authorize_command(
        &self,
        access: &Access,
        node: &NodeName,
        command: &Command,
    ) -> Result<Actor, ApiProblem> {
        match self {
            Self::Root => Ok(Actor::Root),
            Self::Nobody => Err(AccessError::Login.into()),
            Self::User(credential, from) => {
                let right = right_to(command, node);
                access.require_right(credential, from, &right, true).await?;
                Ok(Actor::from(credential.user()))
            }
        }
    }

    /// The rights that the daemon needs to know for `command`. Proxmox VE is asked only if the command depends on them.
    pub(super) async fn rights_for(
        &self,
        access: &Access,
        command: &Command,
    ) -> Result<CallerRights, ApiProblem> {
        let (credential, from) = match self {
            Self::Root => return Ok(CallerRights::Admin),
            Self::Nobody => return Err(AccessError::Login.into()),
            Self::User(credential, from) => (credential, from),
        };
        let concerns_tags = match command {
            Command::Manage { .. } | Command::Release { .. } | Command::CancelRelease { .. } => {
                true
            }
            Command::Withdraw { .. } | Command::Limit { .. } | Command::Unlimit { .. } => false,
            _ => return Ok(CallerRights::LEAST),
        };
        let right = Right::on_cluster(&["Sys.Modify"]);
        match access.require_right(credential, from, &right, true).await {
            Ok(()) => Ok(CallerRights::Admin),
            Err(AccessError::Missing { .. }) if concerns_tags => Ok(CallerRights::User {
                sees: access.visible(credential, from).await?,
            }),
            Err(AccessError::Missing { .. }) => Ok(CallerRights::LEAST),
            Err(unknown) => Err(unknown.into()),
        }
    }

    /// The permissions of the caller on `node` and on `vm`.
    pub(super) async fn session(
        &self,
        access: &Access,
        node: &NodeName,
        vm: Option<VmId>,
    ) -> Result<Session, ApiProblem> {
        let views = [
            ("status".to_owned(), Right::on_node(node, &["Sys.Audit"])),
            (
                "cluster status".to_owned(),
                Right::on_cluster(&["Sys.Audit"]),
            ),
        ];
        let commands = commands_of_node().into_iter();
        let commands = commands.chain(vm.into_iter().flat_map(commands_of_vm));
        let all = commands.map(|command| (word(&command), right_to(&command, node)));

        // A missing permission only omits its entry. Any other refusal fails the request.
        let mut may = Vec::new();
        for (word, right) in views.into_iter().chain(all) {
            let answer = match self {
                Self::Root => Ok(()),
                Self::Nobody => Err(AccessError::Login),
                Self::User(credential, from) => {
                    access.require_right(credential, from, &right, false).await
                }
            };
            match answer {
                Ok(()) => may.push(word),
                Err(
                    AccessError::Missing { .. } | AccessError::Unseen(_) | AccessError::OnlyRoot,
                ) => {}
                Err(denied) => return Err(denied.into()),
            }
        }
        let (user, node) = (self.actor(), node.clone());
        Ok(Session { user, node, may })
    }

    /// A new ticket for the caller, whose present ticket is still valid.
    pub(super) async fn renew(&self, access: &Access) -> Result<(Actor, String), ApiProblem> {
        match self {
            Self::User(credential, from) => {
                let ticket = access.renew(credential, from).await?;
                Ok((Actor::from(credential.user()), ticket))
            }
            Self::Root => Err(AccessError::Malformed("only a ticket can be renewed").into()),
            Self::Nobody => Err(AccessError::Login.into()),
        }
    }

    /// The VMs that the caller has permission to see; `None` means all.
    pub(super) async fn visible(
        &self,
        access: &Access,
    ) -> Result<Option<BTreeSet<VmId>>, ApiProblem> {
        match self {
            Self::Root => Ok(None),
            Self::User(credential, from) => Ok(Some(access.visible(credential, from).await?)),
            Self::Nobody => Err(AccessError::Login.into()),
        }
    }
}

const CPU: &str = "VM.Config.CPU";
const MEMORY: &str = "VM.Config.Memory";

/// The permission for a command: the privileges that Proxmox VE requires for the same options. SECURITY.md has the sources.
fn right_to(command: &Command, node: &NodeName) -> Right {
    match command {
        Command::Pause { scope, .. } | Command::Resume { scope } => match scope {
            PauseScope::Node => Right::on_node(node, &["Sys.Modify"]),
            PauseScope::Cluster => Right::on_cluster(&["Sys.Modify"]),
        },
        Command::Reload => Right::on_node(node, &["Sys.Modify"]),
        // The settings can name programs that run as root.
        Command::Configure { .. } => Right::root_only(),
        // The agent of the VM's node carries the request out without a check of its own.
        Command::OrderRelease { .. } => Right::root_only(),
        Command::Apply { vmid, resource, .. }
        | Command::Withdraw { vmid, resource, .. }
        | Command::Unlimit { vmid, resource } => Right::on_vm(*vmid, to_size(*resource)),
        Command::Limit {
            vmid, cpu, memory, ..
        } => {
            let only = match (cpu, memory) {
                (Some(_), None) => Some(Resource::Cpu),
                (None, Some(_)) => Some(Resource::Memory),
                _ => None,
            };
            Right::on_vm(*vmid, to_size(only))
        }
        Command::Hint { vmid, at_least, .. } => {
            let only = match at_least.as_slice() {
                [one] => Some(one.resource()),
                _ => None,
            };
            Right::on_vm(*vmid, to_size(only))
        }
        // The daemon checks the rules for each tag, with the result of `rights_for`.
        Command::Manage { vmid, .. } => Right::on_vm(*vmid, &["VM.Config.Options"]),
        Command::Prepare { vmid, .. } => Right::on_vm(*vmid, &[CPU, MEMORY, "VM.Config.HWType"]),
        Command::Release { vmid } | Command::CancelRelease { vmid } => {
            Right::on_vm(*vmid, &[CPU, MEMORY, "VM.Config.Options"])
        }
    }
}

/// The privileges for changing `resource` of a VM; for both resources if it is `None`.
fn to_size(resource: Option<Resource>) -> &'static [&'static str] {
    match resource {
        Some(Resource::Cpu) => &[CPU],
        Some(Resource::Memory) => &[MEMORY],
        None => &[CPU, MEMORY],
    }
}

fn commands_of_node() -> Vec<Command> {
    let pause = |scope| Command::Pause {
        scope,
        reason: String::new(),
    };
    vec![
        pause(PauseScope::Node),
        Command::Reload,
        pause(PauseScope::Cluster),
        Command::Configure {
            text: String::new(),
            digest: None,
        },
    ]
}

fn commands_of_vm(vmid: VmId) -> Vec<Command> {
    let apply = |resource| Command::Apply {
        vmid,
        resource: Some(resource),
        expect: Vec::new(),
    };
    vec![
        apply(Resource::Cpu),
        apply(Resource::Memory),
        Command::Manage {
            vmid,
            profile: None,
        },
        Command::Prepare {
            vmid,
            dry_run: false,
        },
        Command::Release { vmid },
    ]
}

/// The name of the command, for `apply` with the resource: `apply cpu`.
fn word(command: &Command) -> String {
    match command {
        Command::Apply {
            resource: Some(resource),
            ..
        } => format!("apply {}", resource.key()),
        other => other.name().to_owned(),
    }
}
