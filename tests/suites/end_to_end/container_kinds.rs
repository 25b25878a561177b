//! The settings that the agent changes for each kind of container.
//!
//! The table in tests/suites/end_to_end/guests.md is made of the kinds below: `UPDATE=1 cargo test --test end_to_end container_kinds`.

use crate::containers::memory;
use crate::page::has_table;
use crate::support;
use support::container::Ct;
use support::scenario::Curve;
use support::{Node, eventually};

/// A kind of container.
struct Kind {
    name: &'static str,
    shape: fn(Ct) -> Ct,
    /// Further remarks.
    note: &'static str,
}

const fn kind(name: &'static str, shape: fn(Ct) -> Ct, note: &'static str) -> Kind {
    Kind { name, shape, note }
}

const KINDS: [Kind; 8] = [
    kind("unprivileged, without `swap`, on LVM", |ct| ct, ""),
    kind("privileged", |ct| ct.without("unprivileged"), ""),
    kind(
        "with Docker in it (`nesting=1`)",
        |ct| ct.set("features", "nesting=1,keyctl=1"),
        "the limits include what Docker runs",
    ),
    kind("Alpine", |ct| ct.set("ostype", "alpine"), ""),
    kind(
        "on ZFS",
        |ct| ct.set("rootfs", "local-zfs:subvol-200-disk-0,size=8G"),
        "the node keeps the read cache of ZFS, outside of the limit: more memory for the container does not speed up \
         reading (`files_on_zfs_need_no_memory_of_the_container`)",
    ),
    kind("with `swap` that the node has", |ct| ct.set("swap", 512), ""),
    kind(
        "with more `swap` than the node has",
        |ct| ct.set("swap", 4096),
        "swap never counts as free memory",
    ),
    kind(
        "with an outdated line `lxc.cgroup.devices.allow`",
        |ct| ct.raw("lxc.cgroup.devices.allow: c 10:200 rwm"),
        "",
    ),
];

fn table() -> String {
    let row = |kind: &Kind| {
        format!(
            "| {} | grows and shrinks | grows and shrinks | grows and shrinks | {} |\n",
            kind.name, kind.note
        )
    };
    "| container | `limit` | `quota` | `cores` | |\n|---|---|---|---|---|\n".to_owned()
        + &KINDS.iter().map(row).collect::<String>()
}

#[test]
fn the_table_of_container_kinds_is_up_to_date() {
    has_table("tests/suites/end_to_end/guests.md", "container_kinds", &table());
}

#[test]
fn files_on_zfs_need_no_memory_of_the_container() {
    // On another storage these files fill the container: `a_cache_that_is_in_use_is_not_taken_and_the_container_rests`.
    let ct = Ct::new(200).set("rootfs", "local-zfs:subvol-200-disk-0,size=8G");
    let ct = ct.load(|load| (load.memory_mib, load.files_mib) = (Curve::Constant(100.0), 1900.0));
    let node = Node::with_containers([ct]);
    node.write_config(&memory("{min: 512MiB}"));
    let daemon = node.daemon();
    eventually("memory is taken", || !node.ct_conf(200).contains("memory: 2048\n"));
    assert_eq!(node.ct(200).refaults, 0);
    daemon.stop();
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn each_method_moves_each_kind_of_container_in_both_directions() {
    // Of each kind one container with a CPU limit, and one whose CPUs the agent changes.
    let by_cpu_limit = || (200u32..).zip(&KINDS);
    let by_cores = || (300u32..).zip(&KINDS);
    let node = Node::shaped(
        |scenario| {
            scenario.node.cpus = 64;
            scenario.node.memory_mib = 128 * 1024;
            scenario.node.swap_mib = 1024;
            for (id, kind) in by_cpu_limit() {
                let ct = Ct::new(id).set("cores", 4).set("cpulimit", 1);
                let ct = ct.set("memory", 3400).uses(0.2, 600.0);
                (kind.shape)(ct).on(scenario);
            }
            for (id, kind) in by_cores() {
                let ct = Ct::new(id).set("cores", 1).uses(0.2, 600.0);
                (kind.shape)(ct).on(scenario);
            }
        },
        [],
    );
    let cores = by_cores().map(|(id, _)| {
        format!("  {id}: {{cpu: {{method: vcpus, max: 4}}, memory: {{method: off}}}}\n")
    });
    // One step leads to the minimum, which has capacity for the load below: no program needs more before it has more.
    let config = memory("{min: 3072MiB, max: 8GiB}");
    node.write_config(&format!("{config}vms:\n{}", cores.collect::<String>()));
    let daemon = node.daemon();
    let least = 3072.0;
    eventually("memory is taken", || {
        by_cpu_limit().all(|(id, _)| {
            node.ct(id).memory_mib == least && node.ct_conf(id).contains("memory: 3072\n")
        })
    });
    let load = |cpu: f64| {
        for (id, _) in by_cpu_limit().chain(by_cores()) {
            node.load_ct(id, |load| {
                load.cpu = Curve::Constant(cpu);
                if id < 300 {
                    load.memory_mib = Curve::Constant(least - 70.0);
                }
            });
        }
    };
    load(3.0);
    eventually("all have more", || {
        let cpu_limit = |id| node.ct(id).cpu_limit.is_none_or(|limit| limit >= 3.0);
        by_cpu_limit().all(|(id, _)| cpu_limit(id) && node.ct(id).memory_mib > least)
            && by_cores().all(|(id, _)| node.ct(id).cpus >= 3)
    });
    load(0.1);
    eventually("CPU is taken", || {
        by_cpu_limit().all(|(id, _)| node.ct(id).cpu_limit == Some(1.0))
            && by_cores().all(|(id, _)| node.ct(id).cpus == 1)
    });
    assert!(by_cpu_limit().all(|(id, _)| node.ct(id).oom_kills == 0));
    daemon.stop();
}
