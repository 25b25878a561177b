//! The fuzz targets that read from the node: files and answers of Proxmox VE, the kernel and QEMU.

use std::hint::black_box;
use std::io::{Read, Write};
use std::os::unix::net::UnixListener;
use std::time::Duration;

use vm_autoscale_api::access::{Access, Credential, PveDaemon, Right};
use vm_autoscale_host::{CpuTimes, NodeMemory};
use vm_autoscale_metrics as metrics;
use vm_autoscale_model::VmId;
use vm_autoscale_options::{Launch, VmConfig, read_notes};
use vm_autoscale_pve::{
    Cgroup, ContainerCgroup, Datacenter, GuestResources, Members, RrdPoint, VmList, nodes, qmp,
};

use super::Root;

/// A VM's configuration, and QEMU's command line.
pub(super) fn read_vm_config(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    black_box((VmConfig::parse(&text), read_notes(&text)));
    black_box(Launch::parse(data));
}

/// The lists that pmxcfs makes, `.vmlist` and `.members`, `.rrd`, and the files with pools, tags and metric servers.
pub(super) fn read_lists(data: &[u8]) {
    let root = Root::new();
    root.put(&root.layout.vmlist(), data);
    root.put(&root.layout.members(), data);
    let _ = black_box(VmList::read(&root.layout).map(|list| list.vms().count()));
    let _ = black_box(Members::read(&root.layout));
    root.put(&root.layout.user_config(), data);
    root.put(&root.layout.datacenter_config(), data);
    let _ = black_box(Datacenter::read(&root.layout));
    black_box(metrics::skipped_servers(&String::from_utf8_lossy(data)));
    // `.rrd` is read only if the cluster has another node.
    let members =
        br#"{"nodename": "pve1", "version": 1, "nodelist": {"pve2": {"id": 2, "online": 1}}}"#;
    root.put(&root.layout.members(), members);
    root.put(&root.layout.rrd(), data);
    let _ = black_box(nodes::other_online_nodes(&root.layout));
}

/// Parses the output of `pvesh`.
pub(super) fn read_pvesh(data: &[u8]) {
    let _ = black_box(serde_json::from_slice::<Vec<GuestResources>>(data));
    if let Ok(points) = serde_json::from_slice::<Vec<RrdPoint>>(data) {
        for point in points {
            black_box((point.cores(), point.mebibytes()));
        }
    }
}

/// Parses an answer of pvedaemon. The first byte selects the question.
pub(super) fn ask_pvedaemon(data: &[u8]) {
    let (question, body) = data.split_first().unwrap_or((&0, data));
    let root = Root::new();
    let socket = root.layout.root().join("pvedaemon");
    let listener = UnixListener::bind(&socket).expect("a socket in a new directory");
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let access = Access::new(PveDaemon::new(Some(socket)));
    let ticket = Credential::Ticket("PVE:alice@pve:6B0E1F5E::c2ln".to_owned());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (mut stream, _) = listener.accept().expect("the agent connects");
            let _ = stream.read(&mut [0; 4096]);
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
            let _ = stream.write_all(&[head.as_bytes(), body].concat());
        });
        runtime.block_on(async {
            let vm = VmId::try_from(101).expect("101 is a VMID");
            let right = Right::on_vm(vm, &["VM.Audit"]);
            match question % 3 {
                0 => drop(black_box(access.require_right(&ticket, "::1", &right, true).await)),
                1 => drop(black_box(access.visible(&ticket, "::1").await)),
                _ => drop(black_box(access.renew(&ticket, "::1").await)),
            }
        });
    });
}

/// Files of `/proc` and of control groups.
pub(super) fn read_kernel(data: &[u8]) {
    let root = Root::new();
    let vm = VmId::try_from(101).expect("101 is a VMID");
    for name in ["stat", "meminfo", "cpuinfo", "pressure/cpu"] {
        root.put(&root.layout.proc().join(name), data);
    }
    for name in ["cpu.stat", "cpu.max", "memory.stat", "memory.current", "memory.swap.current"] {
        root.put(&root.layout.scope(vm).join(name), data);
    }
    let _ = black_box(CpuTimes::read(&root.layout.proc()));
    let _ = black_box(NodeMemory::read(&root.layout.proc()));
    let group = Cgroup::new(&root.layout, vm);
    let _ = black_box((group.cpu_stat(), group.cpu_limit(), group.memory(), group.swapped()));
    let _ = black_box(vm_autoscale_pve::hardware::host_address_bits(&root.layout));
    read_container(&root, data);
}

/// The control group of a container.
fn read_container(root: &Root, data: &[u8]) {
    let vm = VmId::try_from(200).expect("200 is a VMID");
    let folder = root.layout.container_group(vm);
    // One input must be valid for files of both kinds, so its first line is the single value.
    let value = data.split(|byte| *byte == b'\n').next().unwrap_or(data);
    let table = data.get(value.len() + 1..).unwrap_or(data);
    for name in [
        "cpuset.cpus.effective",
        "memory.current",
        "memory.high",
        "memory.max",
        "memory.swap.current",
    ] {
        root.put(&folder.join(name), value);
    }
    for name in ["cgroup.events", "memory.events.local", "memory.stat"] {
        root.put(&folder.join(name), table);
    }
    let group = ContainerCgroup::new(&root.layout, vm);
    let _ =
        black_box((group.run_state(), group.cpus(), group.growth_capacity(), group.memory_limit()));
    let _ = black_box(group.memory().map(|memory| (memory.need(), memory.occupied())));
}

/// A monitor that answers every request with these bytes.
pub(super) fn talk_qmp(data: &[u8]) {
    let root = Root::new();
    let socket = root.layout.root().join("qmp");
    let listener = UnixListener::bind(&socket).expect("a socket in a new directory");
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (mut monitor, _) = listener.accept().expect("the agent connects");
            let _ = monitor.write_all(data);
        });
        let _ =
            black_box(runtime.block_on(qmp::query_monitor(&socket, Duration::from_millis(200))));
    });
}
