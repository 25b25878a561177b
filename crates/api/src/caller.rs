//! The sender of a request: root on the socket, or a user of Proxmox VE whose request comes through a proxy.

use std::collections::BTreeSet;

use hyper::{HeaderMap, Method};

use super::answer::{ApiProblem, ProblemCode};
use crate::access::{Access, AccessError, Credential, Right};
use crate::route::DaemonChecks;
use vm_autoscale_model::{Actor, VmId};

#[derive(Debug, Clone)]
pub(crate) enum Caller {
    /// Root of this node, as reported by the kernel.
    Root,
    /// The owner of the credential, at the given address.
    User(Credential, String),
    /// A sender without a credential.
    Nobody,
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
    pub(crate) const LEAST: Self = Self::User { sees: BTreeSet::new() };
}

impl Caller {
    /// The caller of a request with `headers`. `is_root`: a process of root sent the request. A request that a proxy
    /// forwarded is never root's, even if root runs the proxy.
    pub(crate) fn new(
        is_root: bool,
        method: &Method,
        headers: &HeaderMap,
    ) -> Result<Self, ApiProblem> {
        let forwarded = headers.get_all("x-forwarded-for").iter().next_back();
        if is_root && forwarded.is_none() {
            return Ok(Self::Root);
        }
        // The last address is the one that the proxy itself has seen.
        let forwarded = forwarded.map(|all| String::from_utf8_lossy(all.as_bytes()));
        let from = forwarded.as_ref().and_then(|all| all.rsplit(',').next());
        let from = from.unwrap_or("127.0.0.1").trim().chars().take(45).collect();
        let Some(credential) = Credential::read(headers)? else {
            return Ok(Self::Nobody);
        };
        if method != Method::GET && !credential.is_own_request(headers) {
            let why = "a request with a cookie must come from a page of this server, as JSON";
            return Err(AccessError::Malformed(why).into());
        }
        Ok(Self::User(credential, from))
    }

    pub(crate) async fn require_right(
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
    pub(crate) async fn has(&self, access: &Access, right: &Right) -> Result<bool, ApiProblem> {
        match self.require_right(access, right).await {
            Ok(()) => Ok(true),
            Err(no) if matches!(no.code, ProblemCode::Forbidden | ProblemCode::NotFound) => {
                Ok(false)
            }
            Err(unknown) => Err(unknown),
        }
    }

    /// The name of a caller whose credential was checked.
    pub(crate) fn actor(&self) -> Actor {
        match self {
            Self::User(credential, _) => Actor::from(credential.user()),
            Self::Root | Self::Nobody => Actor::Root,
        }
    }

    /// Checks that the caller has the `right` to a command, without remembered grants. Returns the name under which the
    /// command is recorded.
    pub(crate) async fn authorize_command(
        &self,
        access: &Access,
        right: &Right,
    ) -> Result<Actor, ApiProblem> {
        match self {
            Self::Root => Ok(Actor::Root),
            Self::Nobody => Err(AccessError::Login.into()),
            Self::User(credential, from) => {
                access.require_right(credential, from, right, true).await?;
                Ok(Actor::from(credential.user()))
            }
        }
    }

    /// The rights that the daemon needs to know for its `checks`.
    pub(crate) async fn rights_for(
        &self,
        access: &Access,
        checks: DaemonChecks,
    ) -> Result<CallerRights, ApiProblem> {
        let (credential, from) = match self {
            Self::Root => return Ok(CallerRights::Admin),
            Self::Nobody => return Err(AccessError::Login.into()),
            Self::User(credential, from) => (credential, from),
        };
        if checks == DaemonChecks::Nothing {
            return Ok(CallerRights::LEAST);
        }
        let right = Right::on_cluster(&["Sys.Modify"]);
        match access.require_right(credential, from, &right, true).await {
            Ok(()) => Ok(CallerRights::Admin),
            Err(AccessError::Missing { .. }) if checks == DaemonChecks::Tags => {
                Ok(CallerRights::User { sees: access.visible(credential, from).await? })
            }
            Err(AccessError::Missing { .. }) => Ok(CallerRights::LEAST),
            Err(unknown) => Err(unknown.into()),
        }
    }

    /// A new ticket for the caller, whose present ticket is still valid.
    pub(crate) async fn renew(&self, access: &Access) -> Result<(Actor, String), ApiProblem> {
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
    pub(crate) async fn visible(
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
