//! The remedy if a command fails because its user is not root.

use nix::unistd::geteuid;

/// The remedy for `message`, if it tells that a file could not be read and the user is not root.
pub(super) fn remedy(message: &str) -> Option<&'static str> {
    remedy_for(message, geteuid().is_root())
}

fn remedy_for(message: &str, is_root: bool) -> Option<&'static str> {
    // The second one is SQLite's.
    let denied = ["Permission denied", "unable to open database file"];
    let is_denied = denied.iter().any(|words| message.contains(words));
    (is_denied && !is_root).then_some("run this command as root")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_who_may_not_read_a_file_is_advised_to_be_root() {
        let denied = "/run/vm-autoscale/state.json cannot be read: Permission denied (os error 13)";
        assert_eq!(remedy_for(denied, false), Some("run this command as root"));
        assert_eq!(remedy_for(denied, true), None);
        assert_eq!(remedy_for("there is no VM 999", false), None);
    }
}
