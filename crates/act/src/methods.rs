//! The commands that change each method of a VM, and the reading of its position.

use std::time::Duration;

use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    Amount, CapabilityCause, Change, Cores, Method, Outcome, OutcomeCause, QEMU_THREADS, Reading,
    SizeOption, Source, VmId,
};
use vm_autoscale_options::{SMALLEST_DIMM, VmConfig, start_rules};
use vm_autoscale_pve::cgroup::Cgroup;
use vm_autoscale_pve::qmp;

use super::guest::{GuestReaction, read_process};
use super::judge::{CommandResult, judge};

/// The time that a value may take to settle after `qm` returned.
///
/// `qm` waits for vCPUs and DIMMs itself, and systemd sets a CPU limit at once. A balloon moves by a few hundred
/// MiB per second.
pub(super) fn settle_time(method: Method) -> Duration {
    match method {
        Method::Balloon | Method::VirtioMem => Duration::from_secs(10),
        _ => Duration::from_secs(2),
    }
}

/// The time for which `qm` waits for a willing guest while it makes `change`. `qm` sleeps 3 s after it unplugs a
/// DIMM (Memory.pm: qemu_memory_hotplug), and 1 s after a vCPU (QemuServer.pm: qemu_cpu_hotplug).
pub fn unplug_time(change: &Change) -> Duration {
    Duration::from_secs(match (change.method, change.from, change.to) {
        (Method::Dimm, Amount::Memory(from), Amount::Memory(to)) => {
            3 * from.saturating_sub(to).0.div_ceil(SMALLEST_DIMM.0)
        }
        (Method::Vcpus, Amount::Cpu(from), Amount::Cpu(to)) => {
            from.ceil().saturating_sub(to.ceil()).into()
        }
        _ => 0,
    })
}

/// Whether the agent makes `change` without `qm`, and keeps the pending `vcpus`.
pub(super) fn is_plugged_by_agent(change: &Change, config: &VmConfig) -> bool {
    change.method == Method::Vcpus && config.is_plugged_by_agent()
}

/// The options of `qm set` for `change`, based on the present configuration.
pub(super) fn options(change: &Change, config: &VmConfig) -> Vec<(&'static str, String)> {
    match (change.method, change.to) {
        (Method::Vcpus, Amount::Cpu(to)) => vec![("vcpus", to.ceil().to_string())],
        // The maximum is the same as no limit, and Proxmox VE has no other way to give more than its largest limit.
        (Method::Cpulimit, Amount::Cpu(to)) if is_all(to, config) || to > Method::CPULIMIT_MAX => {
            vec![("delete", "cpulimit".to_owned())]
        }
        (Method::Cpulimit, Amount::Cpu(to)) => {
            let vcpus = Cores::whole(config.plugged_vcpus());
            let least = if to >= vcpus {
                // Without a limit, the VM would also get all vCPUs that are plugged later.
                vcpus + QEMU_THREADS
            } else {
                Cores::ZERO
            };
            vec![("cpulimit", exact_cpu_limit(to.max(least)))]
        }

        (Method::Dimm, Amount::Memory(to)) => vec![("memory", to.0.to_string())],
        (method, _) => unreachable_pair(method),
    }
}

/// Refuses a `change` after which the VM would not start, together with its pending values. Proxmox VE checks a change
/// only against the active values.
pub(super) fn check_next_start(change: &Change, config: &VmConfig) -> Result<(), OutcomeCause> {
    let Some(next) = config.with_pending.as_deref() else {
        return Ok(());
    };
    let mut changed = next.clone();
    match (change.method, change.to) {
        (Method::Vcpus, Amount::Cpu(to)) => changed.vcpus = Some(to.ceil()),
        (Method::Dimm, Amount::Memory(to)) => changed.memory = to,
        _ => {}
    }
    match (start_rules::refusal(next), start_rules::refusal(&changed)) {
        (None, Some(why)) => Err(OutcomeCause::WouldNotStart(why)),
        _ => Ok(()),
    }
}

/// Whether `to` covers all vCPUs that QEMU can use, now and after a power cycle. With CPU hot-plug these can be more than
/// configured.
fn is_all(to: Cores, config: &VmConfig) -> bool {
    let vcpus = |config: &VmConfig| {
        if config.has_vcpu_hotplug() { config.most_vcpus() } else { config.plugged_vcpus() }
    };
    to >= Cores::whole(vcpus(config).max(vcpus(config.next())))
}

/// The smallest CPU limit of at least `to` that Proxmox VE stores exactly.
///
/// Proxmox VE computes `int(cpulimit * 100)` percent (QemuServer/CGroup.pm: change_cpu_quota). So 2.3 becomes 229 %,
/// because 2.3 × 100 is slightly less than 230 in binary.
fn exact_cpu_limit(to: Cores) -> String {
    let most = Method::CPULIMIT_MAX.as_milli() / 10;
    let percent = to.as_milli().div_ceil(10).min(most);
    let kept = |percent: &u32| (f64::from(*percent) / 100.0 * 100.0) as u32 == *percent;
    let percent = (percent..=most).find(kept).unwrap_or(percent);
    format!("{}", f64::from(percent) / 100.0)
}

/// Whether `config` has the target of `change`. Always true for CPU limits and for the cores of a container, which are not
/// compared.
pub(super) fn is_configured(change: &Change, config: &VmConfig) -> bool {
    match (change.method, change.to) {
        (Method::Vcpus, Amount::Cpu(to)) => config.plugged_vcpus() == to.ceil(),

        (Method::Dimm | Method::Limit, Amount::Memory(to)) => config.memory == to,
        _ => true,
    }
}

/// Whether the method has reached the target of `change`.
pub(super) fn is_at_target(change: &Change, read_back: &Reading<Amount>) -> bool {
    judge(change, &CommandResult::Returned, read_back, &GuestReaction::UsesAll, false)
        == Outcome::Applied
}

/// [`Change`]s from `decide` never combine a method with an amount of the other resource, and no `qm` moves a balloon.
fn unreachable_pair(method: Method) -> Vec<(&'static str, String)> {
    tracing::error!(
        "internal error: `qm` cannot make this change of {method}; the agent changes nothing"
    );
    Vec::new()
}

/// The option that holds the size of `method`.
pub(super) fn size_option(method: Method) -> SizeOption {
    match method {
        Method::Vcpus => SizeOption::Vcpus,
        Method::Cpulimit | Method::ContainerCpuLimit => SizeOption::Cpulimit,
        Method::Balloon | Method::VirtioMem => SizeOption::Balloon,
        Method::Dimm | Method::Limit => SizeOption::Memory,
        Method::Cores => SizeOption::Cores,
    }
}

/// Whether `change` has left its target waiting for a power cycle. Another pending value is an admin's.
pub(super) fn is_left_pending(change: &Change, before: &VmConfig, after: &VmConfig) -> bool {
    let option = size_option(change.method).name();
    let is_new = after.is_pending(option) && !before.is_pending(option);
    is_new && is_configured(change, after.next()) && !is_plugged_by_agent(change, before)
}

/// Reads the present position of the method.
pub(super) async fn read(layout: &Layout, vm: VmId, method: Method) -> Reading<Amount> {
    let now = clock::now();
    if method == Method::Cpulimit {
        let cgroup = Cgroup::new(layout, vm);
        let limit = read_process(vm, move || cgroup.cpu_limit().map_err(OutcomeCause::from_error));
        match limit.await {
            Ok(Some(limit)) => return Reading::known(Amount::Cpu(limit), now, Source::Cgroup),
            // Without a CPU limit the number of vCPUs is the limit.
            Ok(None) => {}
            Err(why) => return Reading::unknown(why),
        }
    }

    // All other positions come from QEMU.
    let socket = layout.qmp_socket(vm);
    let amount = match method {
        Method::Vcpus | Method::Cpulimit => {
            qmp::query_vcpus(&socket).await.map(|v| Amount::Cpu(Cores::whole(v.len() as u32)))
        }
        Method::Balloon => match qmp::query_balloon(&socket).await {
            Ok(Some(balloon)) => Ok(Amount::Memory(balloon.actual)),
            Ok(None) => Err(CapabilityCause::NoBalloonDevice.to_string()),
            Err(why) => Err(why),
        },
        Method::VirtioMem => match qmp::query_allocated(&socket).await {
            Ok(Some(size)) => Ok(Amount::Memory(size)),
            Ok(None) => Err(CapabilityCause::NoBalloonDevice.to_string()),
            Err(why) => Err(why),
        },
        Method::Dimm => {
            qmp::query_memory(&socket).await.map(|memory| Amount::Memory(memory.total()))
        }
        Method::ContainerCpuLimit | Method::Limit | Method::Cores => {
            Err(format!("a VM has no {method}"))
        }
    };
    match amount {
        Ok(amount) => Reading::known(amount, now, Source::Qemu),
        Err(why) => Reading::Unknown(why),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixListener;

    use super::*;
    use vm_autoscale_model::{Reason, VmName};

    /// The commands of one connection to a monitor that answers each of them with an empty object.
    async fn received_commands(monitor: &UnixListener) -> Vec<String> {
        let (reading, mut writing) = monitor.accept().await.unwrap().0.into_split();
        writing.write_all(b"{\"QMP\": {}}\n").await.unwrap();
        let (mut lines, mut commands) = (BufReader::new(reading).lines(), Vec::new());
        while let Some(line) = lines.next_line().await.unwrap() {
            let command: serde_json::Value = serde_json::from_str(&line).unwrap();
            commands.push(command["execute"].as_str().unwrap().to_owned());
            let answer = format!("{{\"return\": {{}}, \"id\": {}}}\n", command["id"]);
            writing.write_all(answer.as_bytes()).await.unwrap();
        }
        commands
    }

    /// A slow QEMU can answer one query in time, although not all.
    #[tokio::test(start_paused = true)]
    async fn a_read_back_sends_one_query() {
        // While a blocking task runs, the virtual time stands still.
        let (_running, ended) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || ended.recv_timeout(Duration::from_secs(60)));
        let root = tempfile::tempdir().unwrap();
        let (layout, vm) = (Layout::new(root.path()), "101".parse().unwrap());
        let socket = layout.qmp_socket(vm);
        std::fs::create_dir_all(socket.parent().unwrap()).unwrap();
        let monitor = UnixListener::bind(socket).unwrap();
        for (method, query) in [
            (Method::Vcpus, "query-cpus-fast"),
            (Method::Balloon, "query-balloon"),
            (Method::Dimm, "query-memory-size-summary"),
        ] {
            let (_, commands) =
                tokio::join!(read(&layout, vm, method), received_commands(&monitor));
            assert_eq!(commands, ["qmp_capabilities", query]);
        }
    }

    #[test]
    fn a_cpu_limit_for_all_vcpus_leaves_time_for_qemu_and_is_none_at_the_top() {
        let hotplug = "cores: 4\nvcpus: 2\nhotplug: cpu\n";
        let large = |vcpus: u32| format!("cores: 240\nvcpus: {vcpus}\nhotplug: cpu\n");
        let (at_most, above) = (large(128), large(200));
        for (config, to, option, value) in [
            (at_most.as_str(), 128_000, "cpulimit", "128"),
            (above.as_str(), 128_000, "cpulimit", "128"),
            (above.as_str(), 200_000, "delete", "cpulimit"),
            (hotplug, 1_900, "cpulimit", "1.9"),
            (hotplug, 2_000, "cpulimit", "2.2"),
            (hotplug, 3_000, "cpulimit", "3"),
            (hotplug, 4_000, "delete", "cpulimit"),
            ("cores: 2\n", 2_000, "delete", "cpulimit"),
            ("cores: 2\n[PENDING]\ncores: 8\n", 2_000, "cpulimit", "2.2"),
        ] {
            let change = Change {
                vm: "101".parse().unwrap(),
                name: VmName::default(),
                method: Method::Cpulimit,
                from: Amount::vcpus(1),
                to: Amount::Cpu(Cores::milli(to)),
                reason: Reason::Fits,
            };
            let set = options(&change, &VmConfig::parse(config));
            assert_eq!(set, [(option, value.to_owned())], "{config}: {to}");
        }
    }

    #[test]
    fn a_cpu_limit_is_written_so_that_pve_keeps_it() {
        let cases =
            [(2_300, "2.31"), (2_500, "2.5"), (100, "0.1"), (1_101, "1.11"), (200_000, "128")];
        for (milli, written) in cases {
            assert_eq!(exact_cpu_limit(Cores::milli(milli)), written, "{milli}");
        }
        for milli in (100..=20_000).step_by(100) {
            let written: f64 = exact_cpu_limit(Cores::milli(milli)).parse().unwrap();
            // The same computation as in Perl: int($cpulimit * 100).
            let percent = (written * 100.0).trunc() / 100.0;
            assert!((percent - written).abs() < 1e-9, "{milli}: {written}");
        }
    }
}
