//! Restores the configured options of a VM.

use std::borrow::Cow;

use serde::Serialize;

use vm_autoscale_model::{
    ConfiguredOptions, GuestKind, Mib, OutcomeCause, ReleaseWarning, SizeOption, SizeValue, VmId,
};
use vm_autoscale_options::VmConfig;

/// One call of `qm set` or `pct set`: options to set, or one option to delete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SetCommand {
    /// `qm set VMID --option value …`.
    Set(Vec<(String, String)>),
    /// `qm set VMID --delete option`.
    Delete(&'static str),
}

impl SetCommand {
    /// The step that gives `option` this `value`.
    pub fn for_option(option: SizeOption, value: SizeValue) -> Self {
        match option.text(value) {
            Some(value) => Self::Set(vec![(option.name().to_owned(), value)]),
            None => Self::Delete(option.name()),
        }
    }

    /// The step as a command line for the guest `vm`.
    pub fn command(&self, kind: GuestKind, vm: VmId) -> String {
        command(kind, vm, std::slice::from_ref(self))
    }

    /// The step as arguments of `qm set`.
    pub fn qm_options(&self) -> Vec<(&str, String)> {
        match self {
            Self::Set(options) => {
                let options = options.iter();
                options.map(|(option, value)| (option.as_str(), value.clone())).collect()
            }
            Self::Delete(option) => vec![("delete", (*option).to_owned())],
        }
    }

    /// The memory that the step sets, if it sets nothing else.
    pub fn memory(&self) -> Option<Mib> {
        match self {
            Self::Set(options) => match options.as_slice() {
                [(option, value)] if option == SizeOption::Memory.name() => {
                    value.parse().ok().map(Mib)
                }
                _ => None,
            },
            Self::Delete(_) => None,
        }
    }

    /// The options that the step changes.
    pub fn options(&self) -> Vec<&str> {
        match self {
            Self::Set(options) => options.iter().map(|(option, _)| option.as_str()).collect(),
            Self::Delete(option) => vec![option],
        }
    }
}

/// All steps as one command line. Proxmox VE deletes options before it sets others.
pub fn command(kind: GuestKind, vm: VmId, steps: &[SetCommand]) -> String {
    let mut line = format!("{} set {vm}", kind.program());
    let mut deleted = Vec::new();
    for step in steps {
        match step {
            SetCommand::Set(options) => {
                let words =
                    options.iter().map(|(option, value)| format!(" --{option} {}", quoted(value)));
                line += &words.collect::<String>();
            }
            SetCommand::Delete(option) => deleted.push(*option),
        }
    }
    if !deleted.is_empty() {
        line += &format!(" --delete {}", deleted.join(","));
    }
    line
}

/// `value` as one word of a shell, for example tags with `;`. No option contains the character 0.
fn quoted(value: &str) -> Cow<'_, str> {
    shlex::try_quote(value).unwrap_or_default()
}

/// The steps that restore `baseline` in `config`, in order, and warnings about values that cannot be restored exactly.
///
/// `shares` comes first: then `balloon` is the lower limit of pvestatd again and takes no memory from the guest. With
/// `shares: 0`, `balloon` is a size; it is not restored if the guest needs more (`floor`). Values that Proxmox VE would
/// refuse are limited.
pub fn steps(
    vm: VmId,
    config: &VmConfig,
    baseline: &ConfiguredOptions,
    floor: Option<Mib>,
) -> (Vec<SetCommand>, Vec<ReleaseWarning>) {
    if config.container.is_some() {
        return container_steps(vm, config, baseline, floor, None);
    }
    let mut steps = Vec::new();

    // `was` is the configured value. An option that the admin had not set is deleted.
    let mut step = |option: &'static str, was: Option<String>, is: Option<String>| {
        if was != is {
            steps.push(match was {
                Some(value) => SetCommand::Set(vec![(option.to_owned(), value)]),
                None => SetCommand::Delete(option),
            });
        }
    };
    fn text<T: ToString>(value: Option<T>) -> Option<String> {
        value.map(|value| value.to_string())
    }
    let mib = |value: Option<Mib>| text(value.map(|mib| mib.0));

    step("shares", text(baseline.shares), text(config.shares));
    // Proxmox VE refuses a balloon that is larger than the memory, which can be smaller than before, or pending. With
    // `shares: 0`, a balloon of a pending size below the present one would take memory from the guest now.
    let memory = match (config.pending_memory, baseline.shares) {
        (Some(pending), Some(0)) if pending >= config.memory_given() => pending,
        (None, _) | (_, Some(0)) => config.memory,
        (Some(pending), _) => pending.min(config.memory),
    };
    let balloon = baseline.balloon.map(|size| size.min(memory));
    let too_small = takes_memory(config, baseline) && balloon < floor;
    let mut warnings = Vec::new();
    if too_small {
        let needed = |(configured, needs)| ReleaseWarning::BalloonNeeded { vm, configured, needs };
        warnings.extend(balloon.zip(floor).map(needed));
    } else {
        // A pending `balloon` replaces this one at the next start, and until then the release sets the size in QEMU.
        if balloon != baseline.balloon && !config.is_pending(SizeOption::Balloon.name()) {
            warnings.push(ReleaseWarning::BalloonLimited(memory));
        }
        step("balloon", mib(balloon), mib(config.balloon));
    }

    step("cpulimit", text(baseline.cpulimit), text(config.cpulimit));
    // Proxmox VE refuses more vCPUs than sockets × cores, and the VM would not start with more than the pending ones.
    let at_next_start = config.next().max_vcpus().max(config.plugged_vcpus());
    let most = config.max_vcpus().min(at_next_start);
    let vcpus = baseline.vcpus.map(|vcpus| vcpus.min(most));
    if let Some(configured) = baseline.vcpus.filter(|configured| *configured > most) {
        warnings.push(ReleaseWarning::VcpusLimited { configured, most });
    }
    step("vcpus", text(vcpus), text(config.vcpus));
    (steps, warnings)
}

/// Whether restoring `baseline` can take memory from a running guest at once.
pub fn takes_memory(config: &VmConfig, baseline: &ConfiguredOptions) -> bool {
    if config.container.is_some() {
        return baseline.memory < config.memory;
    }
    // DIMMs that were plugged after the last move of the balloon add to its size.
    let plugged = config.memory.saturating_sub(baseline.memory);
    let has = config.balloon.map_or(config.memory, |size| size + plugged);
    baseline.shares == Some(0)
        && baseline.balloon != config.balloon
        && baseline.balloon.is_some_and(|size| Mib::ZERO < size && size < has)
}

/// The step that restores the `memory` of a VM. A running guest can refuse to release DIMMs.
pub fn memory_step(config: &VmConfig, baseline: &ConfiguredOptions) -> Option<SetCommand> {
    let memory = baseline.memory;
    (memory != config.memory).then(|| SetCommand::for_option(SizeOption::Memory, Some(memory.0)))
}

/// The steps for a VM that does not run, with its `memory`, and warnings as with [`steps`].
pub fn steps_of_stopped(
    vm: VmId,
    config: &VmConfig,
    baseline: &ConfiguredOptions,
) -> (Vec<SetCommand>, Vec<ReleaseWarning>) {
    let mut then = config.clone();
    then.memory = baseline.memory;
    let (mut steps, warnings) = steps(vm, &then, baseline, None);
    // Proxmox VE refuses a balloon that is larger than the memory.
    let place = if baseline.memory > config.memory { 0 } else { steps.len() };
    steps.splice(place..place, memory_step(config, baseline));
    (steps, warnings)
}

/// The steps for a container. Its `memory` is a limit and is restored unless the container needs more. The kernel can
/// have another `limit` than the configuration, after a `pct set` that failed.
pub fn container_steps(
    vm: VmId,
    config: &VmConfig,
    baseline: &ConfiguredOptions,
    floor: Option<Mib>,
    limit: Option<Mib>,
) -> (Vec<SetCommand>, Vec<ReleaseWarning>) {
    let mut steps = Vec::new();
    let mut warnings = Vec::new();
    // A memory limit below the need would make the kernel kill programs.
    let has = limit.unwrap_or(config.memory);
    if config.memory != baseline.memory || has != baseline.memory {
        match floor.filter(|floor| baseline.memory < has.min(*floor)) {
            Some(floor) => warnings.push(ReleaseWarning::LimitKept {
                vm,
                has: Some(has),
                configured: baseline.memory,
                why: OutcomeCause::MemoryNeeded(floor),
            }),
            None => steps.push(SetCommand::for_option(SizeOption::Memory, Some(baseline.memory.0))),
        }
    }
    // The CPU options are restored whatever the need is. An option that the admin had not set is deleted.
    for option in [SizeOption::Cpulimit, SizeOption::Cores] {
        let was = baseline.get(option);
        if config.configured_options().get(option) != was {
            steps.push(SetCommand::for_option(option, was));
        }
    }
    (steps, warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commands(was: &str, is: &str, floor: Option<Mib>) -> (Vec<String>, String) {
        let baseline = VmConfig::parse(was).configured_options();
        let vm = "101".parse().unwrap();
        let (steps, warnings) = steps(vm, &VmConfig::parse(is), &baseline, floor);
        let command = |step: &SetCommand| step.command(GuestKind::Qemu, vm);
        let warnings: Vec<_> = warnings.iter().map(ToString::to_string).collect();
        (steps.iter().map(command).collect(), warnings.join("; "))
    }

    #[test]
    fn a_balloon_of_zero_is_restored_whatever_the_guest_needs() {
        let config = |balloon| format!("memory: 4096\nballoon: {balloon}\nshares: 0\n");
        let (steps, kept) = commands(&config(0), &config(3072), Some(Mib(2500)));
        assert_eq!(steps, ["qm set 101 --balloon 0"]);
        assert_eq!(kept, "");
    }

    #[test]
    fn a_larger_balloon_is_not_restored_if_the_guest_needs_its_later_dimms() {
        let was = "memory: 4096\nballoon: 4096\nshares: 0\n";
        let is = "memory: 12288\nballoon: 2048\nshares: 0\n";
        let (steps, kept) = commands(was, is, Some(Mib(8000)));
        assert!(steps.is_empty() && kept.contains("is not reduced"));
    }

    #[test]
    fn the_restored_vcpus_fit_the_pending_cores() {
        let is = "cores: 8\nvcpus: 2\n[PENDING]\ncores: 4\n";
        let (steps, _) = commands("cores: 8\nvcpus: 6\n", is, None);
        assert_eq!(steps, ["qm set 101 --vcpus 4"]);
    }

    #[test]
    fn the_restored_balloon_fits_the_pending_memory() {
        let is = "memory: 8192\nballoon: 2048\n[PENDING]\nmemory: 4096\n";
        let (steps, _) = commands("memory: 8192\nballoon: 6144\n", is, None);
        assert_eq!(steps, ["qm set 101 --balloon 4096"]);
        let deleted = is.replace("memory: 4096", "delete: memory");
        let (steps, _) = commands("memory: 8192\nballoon: 6144\n", &deleted, None);
        assert_eq!(steps, ["qm set 101 --balloon 6144"]);
    }

    #[test]
    fn the_shares_come_back_before_the_balloon() {
        let (steps, kept) = commands(
            "cores: 4\nmemory: 4096\nballoon: 1024\nvcpus: 1\n",
            "cores: 4\nmemory: 4096\nballoon: 3072\nshares: 0\nvcpus: 4\ncpulimit: 2\n",
            Some(Mib(2500)),
        );
        assert_eq!(
            steps,
            [
                "qm set 101 --delete shares",
                "qm set 101 --balloon 1024",
                "qm set 101 --delete cpulimit",
                "qm set 101 --vcpus 1",
            ]
        );
        assert_eq!(kept, "", "with shares it is only pvestatd's lower limit");
    }

    #[test]
    fn a_guest_is_not_squeezed_below_what_it_needs() {
        let was = "memory: 4096\nballoon: 1024\nshares: 0\n";
        let is = "memory: 4096\nballoon: 3072\nshares: 0\n";
        let (steps, kept) = commands(was, is, Some(Mib(2500)));
        assert_eq!(steps, Vec::<String>::new());
        assert!(kept.contains("is not reduced to 1 GiB"));
        assert!(kept.contains("`vm-autoscale release 101` again"), "{kept}");
        assert_eq!(commands(was, is, Some(Mib(900))).0, ["qm set 101 --balloon 1024"]);
    }

    #[test]
    fn a_balloon_above_the_memory_of_today_is_clamped_and_reported() {
        let (steps, kept) = commands("memory: 8192\nballoon: 6144\n", "memory: 4096\n", None);
        assert_eq!(steps, ["qm set 101 --balloon 4096"]);
        assert!(kept.contains("set to 4 GiB, the present or pending memory"));
    }

    #[test]
    fn more_vcpus_than_the_cores_of_today_are_clamped_and_reported() {
        let (steps, warnings) = commands("cores: 8\nvcpus: 6\n", "cores: 4\nvcpus: 1\n", None);
        assert_eq!(steps, ["qm set 101 --vcpus 4"]);
        assert!(warnings.contains("4 instead of 6"), "{warnings}");
    }

    #[test]
    fn a_container_gets_both_limits_back_and_is_not_squeezed() {
        let was = "rootfs: x\nmemory: 2048\nswap: 0\n";
        let is = "rootfs: x\nmemory: 1024\ncpulimit: 1.5\nswap: 0\n";
        let container = VmConfig::parse(is);
        let configured = VmConfig::parse(was).configured_options();
        let vm = "200".parse().unwrap();
        let (back, _) = steps(vm, &container, &configured, Some(Mib(900)));
        assert_eq!(
            command(GuestKind::Lxc, vm, &back),
            "pct set 200 --memory 2048 --delete cpulimit"
        );
        let (kept, warnings) =
            commands("rootfs: x\nmemory: 1024\n", "rootfs: x\nmemory: 4096\n", Some(Mib(3000)));
        assert_eq!(kept, Vec::<String>::new());
        assert!(warnings.contains("memory stays"), "{warnings}");
        assert!(warnings.contains("`vm-autoscale release 101` again"), "{warnings}");
    }

    #[test]
    fn a_limit_that_only_the_kernel_has_is_restored_too() {
        let container = VmConfig::parse("rootfs: x\nmemory: 1024\n");
        let configured = container.configured_options();
        let vm = "200".parse().unwrap();
        let back = |limit| container_steps(vm, &container, &configured, None, limit).0;
        assert_eq!(back(Some(Mib(1024))), []);
        assert_eq!(
            command(GuestKind::Lxc, vm, &back(Some(Mib(1424)))),
            "pct set 200 --memory 1024"
        );
    }

    #[test]
    fn an_unchanged_configuration_needs_no_command() {
        let same = "memory: 4096\nballoon: 1024\nvcpus: 1\n";
        assert_eq!(commands(same, same, None), (Vec::new(), String::new()));
    }

    #[test]
    fn a_guest_that_needs_more_than_its_configured_size_gets_at_least_that_back() {
        for (kind, option) in [("memory: 4096\nshares: 0", "balloon"), ("rootfs: x", "memory")] {
            let [was, is] = [2048, 1920].map(|size| format!("{kind}\n{option}: {size}\n"));
            let (steps, warnings) = commands(&was, &is, Some(Mib(2400)));
            assert_eq!(steps, [format!("qm set 101 --{option} 2048")], "{warnings}");
        }
    }
}
