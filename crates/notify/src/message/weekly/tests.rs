//! Snapshots of the weekly summary.

use std::time::Duration;

use jiff::tz::TimeZone;

use crate::settings::Templates;
use crate::testing::{AT, node, weekly};
use crate::{Message, Topic};
use vm_autoscale_model::failover::{Failover, FailoverAnswer, NodeLoss, Scheduler, Takeover};
use vm_autoscale_model::report::PressureKind;
use vm_autoscale_model::weekly::{
    GrownGuest, MissingNode, NoFigures, OversizedGuest, ScaleUps, SpareMemory, StarvedGuest, WEEK,
    Week, WeekGuest,
};
use vm_autoscale_model::{Amount, Cores, GuestKind, Mib, Resource, VmId, VmName};

fn id(vm: u32) -> VmId {
    vm.try_into().unwrap()
}

fn guest(vm: u32, name: &str) -> WeekGuest {
    WeekGuest {
        vmid: id(vm),
        kind: if vm < 200 { GuestKind::Qemu } else { GuestKind::Lxc },
        name: VmName::new(name),
        node: node(),
    }
}

fn failover() -> Failover {
    let loss = |node: &str, takeover: Takeover| NodeLoss {
        node: node.parse().unwrap(),
        online: true,
        agent: None,
        ha: takeover.clone(),
        all: takeover,
    };
    let no = Takeover {
        answer: FailoverAnswer::No,
        lacks_mib: Mib::gib(12),
        full_nodes: vec!["pve2".parse().unwrap()],
        opt_in: vec![id(130), id(131)],
        ..Takeover::default()
    };
    let failover = Failover {
        at: AT,
        scheduler: Scheduler::Basic,
        ha_guests: 12,
        nodes: vec![loss("pve1", no), loss("pve2", Takeover::default())],
        ..Failover::default()
    };
    vm_autoscale_failover::with_texts(failover)
}

fn week(name: &str) -> Week {
    let starved = StarvedGuest {
        guest: guest(117, name),
        resources: Resource::ALL.to_vec(),
        pressure_event: Some(PressureKind::Pressure),
        until: None,
        next: "vm-autoscale manage 117 --max-cpu 4 --max-memory 6GiB --prepare".to_owned(),
    };
    let killed = StarvedGuest {
        guest: guest(204, "documents"),
        resources: vec![Resource::Memory],
        pressure_event: Some(PressureKind::OomKill),
        until: Some(AT - Duration::from_secs(4 * 86_400)),
        next: "vm-autoscale manage 204 --max-memory 3GiB".to_owned(),
    };
    let oversized = |guest, has, size| OversizedGuest {
        guest,
        has_mib: Mib::gib(has),
        size_mib: Mib::gib(size),
        freed_mib: Mib::gib(has - size - 1),
    };
    Week {
        from: AT - WEEK,
        cluster: Some("lab".to_owned()),
        nodes: vec![node(), "pve2".parse().unwrap()],
        missing: vec![MissingNode { node: "pve3".parse().unwrap(), why: NoFigures::NoAgent }],
        guests: 38,
        newly_starved: vec![starved, killed],
        more_newly_starved: Vec::new(),
        still_starved: vec![id(122)],
        memory: SpareMemory {
            guests: 2,
            excess_mib: Mib::gib(19),
            freed_mib: Mib::gib(17),
            provisional_mib: Mib(2_500),
            largest: vec![
                oversized(guest(118, "old-ci"), 16, 3),
                oversized(guest(119, name), 8, 2),
            ],
        },
        scale_ups: ScaleUps {
            count: 9,
            vmids: [id(105)].into(),
            most: vec![GrownGuest {
                guest: guest(105, name),
                count: 9,
                up_to: vec![Amount::Cpu(Cores::whole(6)), Amount::Memory(Mib::gib(12))],
            }],
        },
        failover: Some(failover()),
    }
}

fn message(week: Week) -> Message {
    Message::of_event(&weekly(week), &node(), &TimeZone::UTC, &Templates::default()).unwrap()
}

fn shown(message: &Message) -> String {
    let (subject, text, brief) = (&message.subject, &message.text, message.push_text());
    format!("Subject: {subject}\n\n{text}\n―――― on a phone ――――\n{brief}")
}

#[test]
fn the_summary_of_a_cluster() {
    let message = message(week("erp"));
    insta::assert_snapshot!("cluster", shown(&message));
    insta::assert_snapshot!("cluster.html", message.html);
    assert!(message.push_text().len() < 1_024, "Pushover takes no more");
}

#[test]
fn the_summary_of_a_quiet_single_node() {
    let week = Week { from: AT - WEEK, nodes: vec![node()], guests: 19, ..Week::default() };
    insta::assert_snapshot!("quiet", shown(&message(week)));
}

#[test]
fn a_webhook_gets_the_figures_and_the_spool_reads_them_back() {
    let json = serde_json::to_value(message(week("erp"))).unwrap();
    let event = &json["events"][0];
    assert_eq!(event["topic"], Topic::Weekly.to_string());
    assert_eq!(event["newly_starved"][0]["vmid"], 117);
    assert_eq!(event["memory"]["freed_mib"], 17 * 1024);
    assert_eq!(event["failover"]["nodes"][0]["ha"]["answer"], "no");
    assert_eq!(event["missing"][0]["why"], "no_agent");
    assert_eq!(serde_json::from_value(event.clone()).ok(), Some(weekly(week("erp"))));
}

#[test]
fn the_name_of_a_guest_stays_text() {
    let plain = message(week("erp"));
    let hostile = message(week("<img src=x>\r\nBcc: a@example.com{{ 7*7 }}"));
    assert!(hostile.html.contains("&lt;img src=x&gt;") && !hostile.html.contains("<img"));
    assert_eq!(shown(&hostile).lines().count(), shown(&plain).lines().count());
}
