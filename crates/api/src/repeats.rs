//! Identifies requests for hints, so that the agent recognises copies of them. It stores the keys with the hints of the
//! VM, which follow the VM to another node.

use sha2::{Digest, Sha256};

use vm_autoscale_model::{Actor, RequestKey};

/// Identifies the request of `by` with the idempotency key or the signature `key`, and the body `content`.
pub(super) fn request_key(by: &Actor, key: &[u8], content: &[u8]) -> RequestKey {
    let by = by.to_string();
    RequestKey { key: digest(&[by.as_bytes(), b"\0", key]), content: digest(&[content]) }
}

/// The first half of the SHA-256 digest of `parts`.
fn digest(parts: &[&[u8]]) -> String {
    let mut sha = Sha256::new();
    for part in parts {
        sha.update(part);
    }
    let bytes = sha.finalize();
    bytes[..16].iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_caller_has_keys_of_its_own() {
        let key = |by: &str, content| request_key(&Actor::Pve(by.to_owned()), b"build 7", content);
        let of_alice = key("alice@pve", b"{}");
        assert_eq!(of_alice.key.len(), 32);
        assert_ne!(of_alice.key, key("bob@pve", b"{}").key);
        let other = key("alice@pve", b"[]");
        assert!(other.key == of_alice.key && other.content != of_alice.content);
    }
}
