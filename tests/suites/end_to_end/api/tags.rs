//! The rules of the datacenter for tags also apply to the tags that `manage` and `release` change for a user.

use super::access::{BOB, send};
use super::decided;
use super::http::ask;
use crate::support::{Daemon, Node, Vm};

const ROOT: &str = "Cookie: PVEAuthCookie=PVE:root@pam:6B0E1F5D::c2ln";
const OPTIONS: &str = "etc/pve/datacenter.cfg";
const MANAGE: &str = "guests/qemu/102/manage";
const RELEASE: &str = "guests/qemu/102/release";
const BIG: &str = r#"{"profile": "big"}"#;

/// Bob administers VM 102, which is not managed. He sees VM 101, but not VM 103.
fn node() -> (Node, Daemon) {
    let node =
        Node::with([Vm::new(101), Vm::new(102).tags("web"), Vm::new(103).tags("autoscale-big")]);
    node.write_config("profiles: {big: {priority: 900}}\n");
    let daemon = node.daemon();
    decided(&daemon);
    (node, daemon)
}

/// The tags of VM 102.
fn tags(node: &Node) -> String {
    let config = node.conf(102);
    let tags = config.lines().find_map(|line| line.strip_prefix("tags: "));
    tags.unwrap_or_default().to_owned()
}

#[test]
fn a_user_sets_neither_limits_with_the_opt_in_nor_args() {
    let (node, _daemon) = node();
    let status = |who, path, body| send(&node, who, "POST", path, body).status;
    assert_eq!(status(BOB, MANAGE, r#"{"cpu": {"max": "900%"}}"#), 403);
    assert_eq!(tags(&node), "web");
    let prepare = "guests/qemu/102/prepare";
    for body in [r#"{"deflate_on_oom": true}"#, r#"{"undo": true}"#] {
        let before = node.conf(102);
        let refused = send(&node, BOB, "POST", prepare, body);
        assert!(refused.body.to_string().contains("only root@pam"), "{refused:?}");
        assert_eq!((refused.status, node.conf(102)), (403, before));
        assert_eq!(status(ROOT, prepare, body), 200);
    }
}

#[test]
fn only_an_administrator_adds_or_removes_a_registered_tag() {
    let (node, _daemon) = node();
    node.write(OPTIONS, "registered-tags: autoscale-big;web\n");
    let refused = send(&node, BOB, "POST", MANAGE, BIG);
    assert_eq!(refused.status, 403, "{refused:?}");
    let why = refused.body["message"].as_str().unwrap();
    assert!(why.contains("Sys.Modify") && why.ends_with("autoscale-big"), "{why}");
    assert_eq!(tags(&node), "web");

    // The registered tag `web` stays, so it needs no permission.
    assert_eq!(send(&node, BOB, "POST", MANAGE, "").status, 200);
    assert_eq!(send(&node, BOB, "POST", RELEASE, "").status, 200);
    assert_eq!(tags(&node), "web");

    assert_eq!(send(&node, ROOT, "POST", MANAGE, BIG).status, 200);
    assert_eq!(send(&node, BOB, "POST", RELEASE, "").status, 403);
    let other_profile = r#"{"profile": "default"}"#;
    assert_eq!(send(&node, BOB, "POST", MANAGE, other_profile).status, 403);
    assert_eq!(tags(&node), "autoscale-big;web");

    // Bob cannot keep the tag by cancelling the release of an administrator.
    node.set_conf(102, "lock", Some("backup"));
    assert_eq!(ask(&node, "POST", RELEASE, "").status, 202);
    assert_eq!(send(&node, BOB, "DELETE", RELEASE, "").status, 403);
    assert_eq!(send(&node, ROOT, "DELETE", RELEASE, "").status, 200);
}

#[test]
fn user_tag_access_limits_the_profiles_of_a_user() {
    let (node, _daemon) = node();
    for (access, body, status) in [
        ("none", "", 403),
        ("list,user-allow-list=autoscale", BIG, 403),
        ("existing", BIG, 403),
        ("existing", "", 200),
        ("list,user-allow-list=autoscale-big", BIG, 403),
        ("list,user-allow-list=autoscale;autoscale-big", BIG, 200),
    ] {
        node.write(OPTIONS, &format!("user-tag-access: user-allow={access}\n"));
        let before = tags(&node);
        let answer = send(&node, BOB, "POST", MANAGE, body);
        assert_eq!(answer.status, status, "{access} {body}: {answer:?}");
        assert_eq!(tags(&node) == before, status == 403, "{access} {body}");
    }
}

#[test]
fn only_a_reader_of_the_configuration_learns_the_names_of_the_profiles() {
    let (node, _daemon) = node();
    let body = r#"{"profile": "huge"}"#;
    let of_root = ask(&node, "POST", MANAGE, body);
    let unknown = "there is no profile \"huge\"";
    let with_names = format!("{unknown}; the configuration has: big, default");
    assert_eq!(of_root.body["message"], with_names);
    let of_bob = send(&node, BOB, "POST", MANAGE, body);
    assert_eq!((of_bob.status, &of_bob.body["message"]), (409, &unknown.into()));
}

#[test]
fn only_an_administrator_releases_a_guest_that_the_configuration_lists() {
    let node = Node::with([Vm::new(101), Vm::new(102).tags("web")]);
    node.write_config("select: {vms: [102]}\n");
    let daemon = node.daemon();
    decided(&daemon);
    let mark = node.path("etc/pve/vm-autoscale/released/102.json");
    assert_eq!(send(&node, BOB, "POST", RELEASE, "").status, 409);
    assert!(!mark.exists());
    let released = send(&node, ROOT, "POST", RELEASE, "");
    assert_eq!(released.body["data"]["listed"], true, "{released:?}");
    assert!(mark.exists());
}
