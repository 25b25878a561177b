//! Checks the permissions of callers: asks Proxmox VE (pvedaemon) with the caller's own ticket or API token.
//!
//! The agent computes no permission and stores no credential. Apart from the renewal of a ticket it sends only GET
//! requests, so no input of a caller can change anything in Proxmox VE.

mod credential;
mod http;
mod pvedaemon;
mod senders;

use std::collections::{BTreeSet, HashMap};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use serde::Deserialize;
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use vm_autoscale_model::{NodeName, VmId, lock};

pub use credential::Credential;
pub use http::http_exchange;
pub use pvedaemon::PveDaemon;
pub(crate) use senders::MINUTE;
use senders::Senders;

/// The time for which granted and missing privileges are remembered for read requests. Each change asks Proxmox VE
/// again.
const YES: Duration = Duration::from_secs(10);
/// The time for which a rejected credential is rejected without a request to Proxmox VE.
const NO: Duration = Duration::from_secs(5);
/// The largest number of remembered answers.
const MAX_ANSWERS: usize = 10_000;
/// The number of consecutive unanswered requests after which the agent reports a problem. Fewer can be a restart of
/// pvedaemon.
const SILENT: usize = 3;

/// A permission of Proxmox VE: privileges on a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Right {
    /// The path: `/vms/101`, `/nodes/pve1`, `/`.
    pub path: String,
    /// The required privileges. The caller needs all of them.
    pub privileges: &'static [&'static str],
    /// The VM, if the permission is for one. A caller without `VM.Audit` must not learn that the VM exists.
    vm: Option<VmId>,
    /// Whether only root@pam has the permission, whatever privileges other users have.
    only_root: bool,
}

impl Right {
    pub fn on_vm(vm: VmId, privileges: &'static [&'static str]) -> Self {
        Self { path: format!("/vms/{vm}"), privileges, vm: Some(vm), only_root: false }
    }

    /// A permission on `/vms`, which each guest inherits unless it has its own.
    pub fn on_all_vms(privileges: &'static [&'static str]) -> Self {
        Self { path: "/vms".to_owned(), ..Self::on_cluster(privileges) }
    }

    pub fn on_pool(pool: &str, privileges: &'static [&'static str]) -> Self {
        Self { path: format!("/pool/{pool}"), ..Self::on_cluster(privileges) }
    }

    pub fn on_node(node: &NodeName, privileges: &'static [&'static str]) -> Self {
        Self { path: format!("/nodes/{node}"), privileges, vm: None, only_root: false }
    }

    pub fn on_cluster(privileges: &'static [&'static str]) -> Self {
        Self { path: "/".to_owned(), privileges, vm: None, only_root: false }
    }

    /// A permission that Proxmox VE reserves for root@pam, because it allows running programs as root.
    pub fn root_only() -> Self {
        Self { only_root: true, ..Self::on_cluster(&["Sys.Modify"]) }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AccessError {
    /// The header is not a credential of Proxmox VE, or a page of another server sent it.
    #[error("{0}")]
    Malformed(&'static str),
    /// The credential is missing or was rejected by Proxmox VE. The text is the same for both, so that it does not
    /// reveal which users exist.
    #[error("log in to Proxmox VE first")]
    Login,
    #[error("needs {} on {path}", privileges.join(" and "))]
    Missing { privileges: Vec<&'static str>, path: String },
    #[error("only root@pam may do this")]
    OnlyRoot,
    /// The caller has no permission to see the VM. The response is the same as for a VM that does not exist.
    #[error("guest {0} is not managed")]
    Unseen(VmId),
    #[error("too many refused logins, try again in a minute")]
    TooMany,
    #[error("too many requests wait for Proxmox VE, try again")]
    Busy,
    /// Proxmox VE did not answer; with the reason.
    #[error("Proxmox VE cannot be asked for your rights: {0}")]
    Silent(String),
}

/// The key of a remembered answer: the digest of the credential, and the query. The credential itself is not stored.
type CacheKey = ([u8; 32], String);
type Privileges = Result<BTreeSet<String>, AccessError>;

/// Sends permission requests to pvedaemon and remembers the answers for a few seconds.
#[derive(Debug)]
pub struct Access {
    pve: PveDaemon,
    answers: Mutex<HashMap<CacheKey, (Instant, Privileges)>>,
    senders: Senders,
    /// The number of consecutive unanswered requests.
    open: AtomicUsize,
    silence: watch::Sender<Option<String>>,
}

impl Access {
    pub fn new(pve: PveDaemon) -> Self {
        Self {
            pve,
            answers: Mutex::default(),
            senders: Senders::default(),
            open: AtomicUsize::new(0),
            silence: watch::Sender::new(None),
        }
    }

    /// The reason why Proxmox VE does not answer; `None` while it answers.
    pub fn watch_outage(&self) -> watch::Receiver<Option<String>> {
        self.silence.subscribe()
    }

    /// Counts unanswered requests and reports when Proxmox VE stops answering and when it answers again.
    fn track_availability<T>(&self, answer: Result<T, AccessError>) -> Result<T, AccessError> {
        match &answer {
            Err(AccessError::Silent(why)) => {
                if self.open.fetch_add(1, Ordering::Relaxed) + 1 == SILENT {
                    self.silence.send_replace(Some(why.clone()));
                }
            }
            // No request was sent, so this says nothing about Proxmox VE.
            Err(AccessError::Busy) => {}
            _ => {
                self.open.store(0, Ordering::Relaxed);
                self.silence.send_if_modified(|why| why.take().is_some());
            }
        }
        answer
    }

    /// Checks that the owner of `credential`, at the address `from`, has the permission `right`. `skip_cache`: do not use a
    /// remembered grant.
    pub async fn require_right(
        &self,
        credential: &Credential,
        from: &str,
        right: &Right,
        skip_cache: bool,
    ) -> Result<(), AccessError> {
        let query = format!("access/permissions?path={}", right.path);
        let has = self
            .cached_or_fetched(credential, from, query, skip_cache, |body| {
                privileges(body, &right.path)
            })
            .await?;
        // A listed privilege is granted. Its value says only whether the paths below inherit it.
        let missing = right.privileges.iter().filter(|privilege| !has.contains(**privilege));
        let missing: Vec<&str> = missing.copied().collect();
        match right.vm {
            _ if right.only_root && credential.user() != "root@pam" => Err(AccessError::OnlyRoot),
            _ if missing.is_empty() => Ok(()),
            Some(vm) if !has.contains("VM.Audit") => Err(AccessError::Unseen(vm)),
            _ => Err(AccessError::Missing { privileges: missing, path: right.path.clone() }),
        }
    }

    /// Returns a new ticket for the owner of a valid one. Proxmox VE accepts the old ticket in place of a password.
    pub async fn renew(&self, credential: &Credential, from: &str) -> Result<String, AccessError> {
        #[derive(Deserialize)]
        struct Login {
            ticket: String,
        }
        let Some(ticket) = credential.ticket() else {
            return Err(AccessError::Malformed("an API token needs no renewal"));
        };
        let _turn = self.senders.acquire_permit(from).await?;
        let ticket = match self.pve.log_in(&credential.user(), &ticket, from).await {
            Ok((200, body)) => match serde_json::from_slice::<Data<Login>>(&body) {
                Ok(Data { data }) => Ok(data.ticket),
                Err(_) => Err(AccessError::Silent("the answer cannot be understood".to_owned())),
            },
            Ok((status, _)) => Err(self.refused(status, from)),
            Err(denied) => Err(denied),
        };
        self.track_availability(ticket)
    }

    /// The error for a status other than 200. A rejected login is counted for the address.
    fn refused(&self, status: u16, from: &str) -> AccessError {
        if status != 401 {
            return AccessError::Silent(format!("the answer has the status {status}"));
        }
        self.senders.reject(from);
        AccessError::Login
    }

    /// The VMs that the owner of `credential` has permission to see.
    pub async fn visible(
        &self,
        credential: &Credential,
        from: &str,
    ) -> Result<BTreeSet<VmId>, AccessError> {
        let query = "cluster/resources?type=vm".to_owned();
        let seen = self.cached_or_fetched(credential, from, query, false, vms).await?;
        Ok(seen.iter().filter_map(|id| id.parse().ok()).collect())
    }

    async fn cached_or_fetched(
        &self,
        credential: &Credential,
        from: &str,
        query: String,
        skip_cache: bool,
        read: impl FnOnce(&[u8]) -> Option<BTreeSet<String>>,
    ) -> Privileges {
        // The cache holds a hash, never the credential. `skip_cache` bypasses cached privileges, but not a cached
        // rejection of the login.
        let question = (Sha256::digest(credential.header().1).into(), query);
        if let Some(answer) =
            self.cached_answer(&question).filter(|answer| !skip_cache || answer.is_err())
        {
            return answer;
        }

        let _turn = self.senders.acquire_permit(from).await?;
        let answer = match self.pve.get(&question.1, credential, from).await {
            Ok((200, body)) => read(&body)
                .ok_or_else(|| AccessError::Silent("the answer cannot be understood".to_owned())),
            Ok((status, _)) => Err(self.refused(status, from)),
            Err(denied) => Err(denied),
        };
        let answer = self.track_availability(answer);

        // Cache grants and refusals, but not a failure to get an answer.
        if !matches!(answer, Err(AccessError::Busy | AccessError::Silent(_))) {
            let mut answers = lock(&self.answers);
            if answers.len() >= MAX_ANSWERS {
                answers.clear();
            }
            answers.insert(question, (Instant::now(), answer.clone()));
        }
        answer
    }

    fn cached_answer(&self, question: &CacheKey) -> Option<Privileges> {
        let answers = lock(&self.answers);
        let (at, answer) = answers.get(question)?;
        let lasts = if answer.is_ok() { YES } else { NO };
        (at.elapsed() < lasts).then(|| answer.clone())
    }
}

#[derive(Deserialize)]
struct Data<T> {
    data: T,
}

/// The privileges on `path`, from `{"data": {"/vms/101": {"VM.Audit": 1}}}`.
fn privileges(body: &[u8], path: &str) -> Option<BTreeSet<String>> {
    type Paths = HashMap<String, HashMap<String, serde_json::Value>>;
    let mut paths = serde_json::from_slice::<Data<Paths>>(body).ok()?.data;
    Some(paths.remove(path)?.into_keys().collect())
}

/// The numbers of the VMs in `{"data": [{"vmid": 101, "type": "qemu"}]}`.
fn vms(body: &[u8]) -> Option<BTreeSet<String>> {
    #[derive(Deserialize)]
    struct Resource {
        vmid: u32,
    }
    let resources = serde_json::from_slice::<Data<Vec<Resource>>>(body).ok()?.data;
    Some(resources.into_iter().map(|resource| resource.vmid.to_string()).collect())
}

#[cfg(test)]
mod tests;
