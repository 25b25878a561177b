//! Snapshots of the messages.

use std::time::Duration;

use jiff::tz::{self, TimeZone};

use super::*;
use crate::testing::{
    AT, degraded, event, memory, node, recovered, refused, shared, vcpus, vm, wants_more,
};
use vm_autoscale_model::{
    Actor, Command, CommandOutcome, CommandRecord, Day, EventKind, Method, Mib, Outcome,
    PauseScope, Resource,
};

/// A fixed time zone, one hour east of UTC.
fn zone() -> TimeZone {
    TimeZone::fixed(tz::offset(1))
}

fn batch(events: Vec<Event>) -> Batch {
    let items = events.into_iter().zip(7..);
    let items =
        items.map(|(event, id)| Item { id, event: shared(event), more: 0, important: true });
    Batch { items: items.collect(), ..Batch::default() }
}

fn compose(batch: &Batch) -> Message {
    Message::compose(batch, &node(), &zone(), &Templates::default()).unwrap()
}

fn shown(message: &Message) -> String {
    format!("Subject: {}\n\n{}", message.subject, message.text)
}

/// One event of each kind.
fn each_kind() -> Vec<Event> {
    let web = || Some(vm(101, "web"));
    vec![
        vcpus(4, Some(4), Outcome::Applied),
        memory(Method::Balloon, Mib(4096), Mib(2560), Outcome::Applied),
        vcpus(4, Some(2), Outcome::Partial("the guest brought 1 of 3 vCPUs online".to_owned().into())),
        memory(
            Method::Dimm,
            Mib(4096),
            Mib(5120),
            Outcome::Pending("memory hotplug was off when the VM was started".to_owned().into()),
        ),
        vcpus(4, Some(1), Outcome::Refused("hotplug problem - 400 Parameter verification failed.\nvcpus: error unplugging vcpu".to_owned().into())),
        vcpus(4, None, Outcome::Unknown("qm set did not end within 30 s".to_owned().into())),
        wants_more(Resource::Cpu),
        event(
            None,
            EventKind::HostLimit {
                resource: Resource::Memory,
                why: "1.2 GiB free under the limits (host.max_memory is 90 %, host.reserve_memory 2 GiB, host.memory_overcommit 1), and a VM needs more".to_owned(),
            },
        ),
        event(
            web(),
            EventKind::BreakerOpened {
                method: Method::Balloon,
                until: AT + Duration::from_secs(1800),
                why: "the balloon stayed at 4 GiB, 2 GiB were asked for".to_owned(),
            },
        ),
        event(
            web(),
            EventKind::ProgramKilled {
                resource: Resource::Memory,
                count: 2,
why: String::new(),
            },
        ),
        event(
            web(),
            EventKind::BaselineStored {
                what: "shares (unset), balloon 2 GiB".to_owned(),
            },
        ),
        event(
            web(),
            EventKind::Released {
                what: "shares (unset), balloon 2 GiB".to_owned(),
            },
        ),
        event(
            None,
            EventKind::Command(Box::new(CommandRecord {
                id: 1,
                by: Actor::Root,
                order: Command::Pause {
                    scope: PauseScope::Node,
                    reason: "storage maintenance".to_owned(),
                },
                outcome: CommandOutcome::Done,
                detail: String::new(),
                is_pending: false,
            })),
        ),
        event(
            None,
            EventKind::ConfigLoaded {
                what: "/etc/vm-autoscale/config.yaml".to_owned(),
            },
        ),
        event(
            None,
            EventKind::ConfigRejected {
                why: "config.yaml:12:5: profiles.default.cpu.max: expected a number of cores such as 4 or 0.5".to_owned(),
            },
        ),
        degraded("quorum", "the cluster has no quorum; the agent changes no VM until the cluster has quorum again"),
        recovered("quorum", Duration::from_secs(754)),
        Event {
            vm: web(),
            ..degraded("vm-101-memory-unmeasured", "the agent does not change memory: the guest's balloon driver does not answer")
        },
        Event {
            vm: web(),
            ..recovered("vm-101-memory-unmeasured", Duration::from_secs(3_600))
        },
        event(
            None,
            EventKind::Daily(Day {
                nodes: 3,
                agents: 2,
                vms: 12,
                changes: 34,
                faults: 2,
                attention: vec![
                    "pve3: agent does not report".to_owned(),
                    "VM 101: the handover from pve3 is not complete".to_owned(),
                ],
            }),
        ),
        event(
            None,
            EventKind::Started {
                version: "0.1.0".to_owned(),
                managed: 12,
            },
        ),
        event(
            None,
            EventKind::Stopped {
                why: "SIGTERM".to_owned(),
            },
        ),
    ]
}

fn digest() -> Batch {
    let mut events = each_kind();
    events.extend((0..40).map(|n| refused(200 + n, "the guest said no")));
    let mut batch = batch(events);
    batch.items[22].more = 9_000;
    batch.dropped.insert(Severity::Warning, 120);
    batch.dropped.insert(Severity::Info, 1);
    batch.repeat = true;
    batch
}

#[test]
fn the_message_of_each_event() {
    let all: Vec<String> =
        each_kind().into_iter().map(|event| shown(&compose(&batch(vec![event])))).collect();
    insta::assert_snapshot!("each_event", all.join("\n――――――――\n\n"));
}

#[test]
fn the_message_of_a_digest() {
    insta::assert_snapshot!("digest", shown(&compose(&digest())));
}

#[test]
fn the_message_of_a_repeated_event() {
    let mut batch = batch(vec![refused(101, "the guest said no")]);
    batch.items[0].more = 3;
    batch.repeat = true;
    insta::assert_snapshot!("repeat", shown(&compose(&batch)));
}

#[test]
fn the_test_message() {
    let templates = Templates::default();
    let message = Message::test("phone", &node(), AT, &zone(), &templates).unwrap();
    insta::assert_snapshot!("test", shown(&message));
}

#[test]
fn the_html_of_one_event_and_of_a_digest() {
    insta::assert_snapshot!("event.html", compose(&batch(vec![each_kind().swap_remove(2)])).html);
    let mut small = each_kind();
    small.truncate(8);
    insta::assert_snapshot!("digest.html", compose(&batch(small)).html);
}

#[test]
fn the_json_that_webhooks_and_commands_get() {
    let message = compose(&batch(vec![vcpus(4, Some(4), Outcome::Applied)]));
    insta::assert_snapshot!("json", serde_json::to_string_pretty(&message).unwrap());
}

#[test]
fn names_and_error_texts_cannot_add_headers_or_markup() {
    let hostile = "x\r\nBcc: all@example.com\n\n<script>alert(1)</script>{{ 7*7 }}\u{202e}\x1b[31m";
    let mut event = refused(101, &hostile.repeat(20_000));
    event.vm = Some(vm(101, hostile));
    let message = compose(&batch(vec![event]));
    assert!(!message.subject.contains(['\r', '\n', '\x1b', '\u{202e}']), "{}", message.subject);
    assert!(message.subject.chars().count() <= SUBJECT);
    assert!(message.text.len() < 4_000, "{} bytes", message.text.len());
    assert!(!message.text.lines().any(|line| line.starts_with("Bcc:")), "{}", message.text);
    assert!(!message.html.contains("<script>"), "{}", message.html);
    assert!(!message.html.contains("49") && !message.text.contains("49"));
}

#[test]
fn a_template_of_the_admin_replaces_the_text_and_is_escaped_in_html() {
    let templates = Templates {
        subject: Some("{{ node }}: VM {{ vmid }}\n{{ topic }}".to_owned()),
        text: Some("{{ headline }} <b>{{ severity }}</b>".to_owned()),
    };
    let batch = batch(vec![vcpus(4, Some(4), Outcome::Applied)]);
    let message = Message::compose(&batch, &node(), &zone(), &templates).unwrap();
    assert_eq!(message.subject, "pve1: VM 101 scaled_up");
    assert_eq!(
        message.text,
        "VM 101 (web): vCPUs 1 → 4: needs 3.6 cores; applied in 1.2 s <b>info</b>"
    );
    assert!(message.html.contains("&lt;b&gt;info&lt;&#x2f;b&gt;"), "{}", message.html);
}

#[test]
fn the_subject_of_a_rise_has_its_first_and_its_last_size() {
    let step = |from, to| memory(Method::VirtioMem, Mib::gib(from), Mib::gib(to), Outcome::Applied);
    let steps = vec![step(4, 5), vcpus(4, Some(4), Outcome::Applied), step(5, 7)];
    assert_eq!(
        compose(&batch(steps)).subject,
        "[pve1] VM 101 (web) has grown: CPU 1 core → 4 cores, memory 4 GiB → 7 GiB"
    );
}

#[test]
fn a_preparation_names_its_power_cycle_also_in_a_digest() {
    let id = VmId::try_from(101).unwrap();
    let record = CommandRecord {
        id: 1,
        by: Actor::Agent,
        order: Command::Prepare {
            vmid: id,
            order: vm_autoscale_model::order::Prepare { only_needed: true, ..Default::default() },
        },
        outcome: CommandOutcome::Done,
        detail: "set cores: 8, ".repeat(10),
        is_pending: true,
    };
    let prepared = event(Some(vm(101, "web")), EventKind::Command(Box::new(record)));
    let single = compose(&batch(vec![prepared.clone()]));
    assert_eq!(single.subject, "[pve1] VM 101 (web): waits for a power cycle");
    assert!(single.text.contains("What you can do: run `qm reboot 101`"));
    let warning = degraded("quorum", &("cause ".repeat(30) + "remedy"));
    let digest = compose(&batch(vec![prepared, warning]));
    for text in [digest.text, digest.html] {
        assert!(text.contains("qm reboot 101") && text.contains("remedy"), "{text}");
    }
}
