//! The `uid` in `meta`, which Proxmox VE 9.3 gives to a guest when it writes its configuration. The simulated node does
//! so if it has the file `var/lib/pve-sim/guest-uids`.
//!
//! Source: `pve-guest-common: src/PVE/GuestIdentity.pm`, `AbstractConfig.pm: write_config`.

use vm_autoscale_host::clock;

use super::session::Session;
use crate::node::scenario::STATE_DIR;
use crate::vmconf::Keys;

const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

/// Gives the options `active` the identity of the file at `path` in /etc/pve, or a new one. So a rollback keeps the
/// identity, and a clone gets its own.
pub(super) fn register(session: &Session, path: &str, active: &mut Keys) {
    let migrates = active.get("lock").is_some_and(|lock| lock == "migrate");
    if migrates || !session.path(STATE_DIR).join("guest-uids").exists() {
        return;
    }
    let is_identity = |member: &&str| member.starts_with("uid=") || member.starts_with("rtime=");
    let stored = session.read(format!("etc/pve/{path}")).unwrap_or_default();
    let mut lines = stored.lines().take_while(|line| !line.starts_with('['));
    let meta = lines.find_map(|line| line.strip_prefix("meta: "));
    let identity =
        meta.filter(|meta| meta.contains("uid=")).map_or_else(|| new_identity(path), str::to_owned);
    let meta = active.entry("meta".to_owned()).or_default();
    let others = meta.split(',').filter(|member| !member.is_empty() && !is_identity(member));
    let members = Vec::from_iter(others.chain(identity.split(',').filter(is_identity)));
    *meta = members.join(",");
}

fn new_identity(path: &str) -> String {
    let now = clock::now().as_millis();
    let random = sha1_smol::Sha1::from(format!("{path} {now}")).digest().bytes();
    let uid = String::from_iter(random.map(|byte| char::from(ALPHABET[usize::from(byte % 32)])));
    format!("rtime={now},uid={uid}")
}
