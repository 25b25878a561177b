//! `vm-autoscale manage GUEST…`: the daemon opts guests in by a tag. They keep their other tags.

mod text;

use std::io::{self, IsTerminal, Write};

use hyper::Method;
use serde::Serialize;
use serde_json::json;

use super::each_guest::for_each_guest;
use super::limits::{from_ends, limits, reversed, size};
use super::output::OutputFormat;
use super::selection::{SelectedGuest, Selection};
use super::{
    CommandResult, Exit, Failure, agent, block_on, etc_pve, print_stderr, print_wrapped,
    read_active_settings, show,
};
use crate::diagnose::{measure, unknown_profile};
use vm_autoscale_api::text::managed;
use vm_autoscale_api::{ManageBody, Managed};
use vm_autoscale_cluster::{Mounted, OwnedConfig};
use vm_autoscale_config::WrittenLimit;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    AdminLimits, AmbiguousLimit, Cores, CpuMethod, Hindrance, LimitValue, Mib, RequestedLimits,
    Resource, VmId, how_to_begin,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::{VmList, pmxcfs};

#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = Selection::required())]
pub(super) struct Args {
    #[command(flatten)]
    pub(super) selection: Selection,
    /// The profile of the guests; without this option, `default`
    #[arg(long, value_name = "PROFILE")]
    profile: Option<String>,
    /// Keep at least this: 2, or 50% of the configured size. With a maximum too, idle guests shrink to it
    #[arg(long, value_name = "CORES", value_parser = size::<LimitValue<Cores>>, conflicts_with = "cpu")]
    min_cpu: Option<LimitValue<Cores>>,
    /// Let busy guests grow to this: 8, or 200% of the configured size
    #[arg(long, value_name = "CORES", value_parser = size::<LimitValue<Cores>>, conflicts_with = "cpu")]
    max_cpu: Option<LimitValue<Cores>>,
    /// Keep at least this: 2GiB, or 50% of the configured size. With a maximum too, idle guests shrink to it
    #[arg(long, value_name = "SIZE", value_parser = size::<WrittenLimit<Mib>>, conflicts_with = "memory")]
    min_memory: Option<WrittenLimit<Mib>>,
    /// Let busy guests grow to this: 16GiB, or 150% of the configured size
    #[arg(long, value_name = "SIZE", value_parser = size::<WrittenLimit<Mib>>, conflicts_with = "memory")]
    max_memory: Option<WrittenLimit<Mib>>,
    /// Both CPU limits as a range: 2..200%. An end that is left out is removed, so `--cpu ..` removes both limits
    #[arg(long, value_name = "MIN..MAX", value_parser = limits::<LimitValue<Cores>>, hide_short_help = true)]
    cpu: Option<RequestedLimits<LimitValue<Cores>>>,
    /// Both memory limits as a range: 2GiB..150%; `--memory ..` removes both limits
    #[arg(long, value_name = "MIN..MAX", value_parser = limits::<WrittenLimit<Mib>>, hide_short_help = true)]
    memory: Option<RequestedLimits<WrittenLimit<Mib>>>,
    /// How the guests get more CPU. `cpulimit` needs nothing in a VM and also serves Windows, but throttles it, and licences can count all of its cores; `auto` returns to the configuration
    #[arg(long, value_name = "METHOD")]
    cpu_method: Option<CpuMethod>,
    /// Also set the VM options that the maximums need, as `prepare --yes` does. They are pending until a power cycle (`qm reboot`)
    #[arg(long)]
    prepare: bool,
}

impl Args {
    /// The message about a minimum above its maximum.
    pub(super) fn contradiction(&self) -> Option<String> {
        let [min, max] = [self.min_memory, self.max_memory].map(|limit| Some(limit?.bound));
        reversed("cpu", self.min_cpu, self.max_cpu).or(reversed("memory", min, max))
    }

    /// The minimum and the maximum of the memory, whichever options have them.
    fn memory_limits(&self) -> [Option<WrittenLimit<Mib>>; 2] {
        self.memory.map_or([self.min_memory, self.max_memory], |range| [range.min, range.max])
    }
}

/// The result of `manage` for a selection other than one VMID.
#[derive(Debug, Serialize, schemars::JsonSchema)]
pub(super) struct ManagedGuests {
    /// The selected guests that are managed.
    guests: Vec<Managed>,
    /// One message for each guest or argument that failed.
    failures: Vec<String>,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let selected = args.selection.resolve_for_change(layout)?;
    let failures = selected.not_here();
    if args.selection.single().is_some() {
        let guest = selected.here.first().ok_or_else(|| failures.concat())?;
        let managed = opt_in(args, layout, guest)?;
        return Ok(show(format, &managed, || managed::text(&managed)));
    }
    if agent::is_absent(layout) {
        return Err(
            "the agent does not run, so no guest was opted in: `systemctl start vm-autoscale`"
                .into(),
        );
    }

    let mut result = ManagedGuests { guests: Vec::new(), failures };
    let is_alone = may_ask(args);
    // Each `qm set` takes about a second, so the lines show the progress.
    let print = |guest: &SelectedGuest, result: &Result<_, Failure>| {
        if let Ok(managed) = result
            && let OutputFormat::Text = format
        {
            print_wrapped(&managed::among_many(&guest.to_string(), managed));
        }
    };
    let manage = |guest: &SelectedGuest| opt_in(args, layout, guest);
    let results = for_each_guest(&selected.here, is_alone, manage, print);
    for (guest, managed) in selected.here.iter().zip(results) {
        match managed {
            Ok(managed) => result.guests.push(managed),
            Err(failure) => result.failures.push(format!("{guest}: {}", failure.message)),
        }
    }
    result.failures.iter().for_each(print_stderr);
    let shown = show(format, &result, || text::summary(&result));
    Ok(if result.failures.is_empty() { shown } else { Exit::Failed })
}

/// Whether the command sets a maximum, and can ask before one that is too low.
fn may_ask(args: &Args) -> bool {
    let cpu = args.max_cpu.or(args.cpu.and_then(|range| range.max));
    let [_, memory] = args.memory_limits();
    (cpu.is_some() || memory.is_some()) && io::stdin().is_terminal() && io::stderr().is_terminal()
}

fn opt_in(args: &Args, layout: &Layout, guest: &SelectedGuest) -> Result<Managed, Failure> {
    let path = format!("guests/{}/{}/manage", guest.kind.key(), guest.id);
    let stored = || stored_limits(layout, guest);
    let cpu = from_ends(args.min_cpu, args.max_cpu, || Ok(stored()?.cpu))?;
    check_units(args, layout, guest)?;
    let [min, max] = args.memory_limits().map(|limit| Some(limit?.bound));
    let memory = match args.memory {
        Some(_) => Some(RequestedLimits { min, max }),
        None => from_ends(min, max, || Ok(stored()?.memory))?,
    };
    let cpu = cpu.or(args.cpu);
    if may_ask(args) {
        let preview = json!(ManageBody { cpu, memory, dry_run: true, ..ManageBody::default() });
        // The command itself reports why it cannot be done.
        if let Ok(preview) = agent::send_command(layout, Method::POST, &path, preview) {
            confirm_maximums(layout, guest, &preview)?;
        }
    }
    let fields = json!(ManageBody {
        profile: args.profile.clone(),
        cpu,
        memory,
        cpu_method: args.cpu_method,
        prepare: args.prepare,
        in_group: !args.selection.names(guest),
        dry_run: false
    });
    agent::send_command(layout, Method::POST, &path, fields)
}

/// Refuses a limit of the memory that looks like a percentage without its sign. The stored limit would no longer show that.
fn check_units(args: &Args, layout: &Layout, guest: &SelectedGuest) -> Result<(), Failure> {
    let bare = args.memory_limits().map(|limit| limit?.bare);
    if AmbiguousLimit::of_memory(bare, Mib(u64::MAX)).is_none() {
        return Ok(());
    }
    let files = Mounted::new(layout.clone());
    let node = guest.node.clone();
    let id = guest.id;
    let configured =
        etc_pve::with_deadline(move || OwnedConfig::read(&files, &node, id))??.configured;
    match AmbiguousLimit::of_memory(bare, configured.most_memory()) {
        Some(limit) => {
            Err(format!("nothing was changed: {}", limit.sentence(Resource::Memory)).into())
        }
        None => Ok(()),
    }
}

/// Asks before a maximum takes from `guest` what it needs now.
fn confirm_maximums(
    layout: &Layout,
    guest: &SelectedGuest,
    preview: &Managed,
) -> Result<(), Failure> {
    for range in
        preview.reach.ranges.iter().filter(|range| range.hindrance == Some(Hindrance::MaxBelowSize))
    {
        let mut needs =
            block_on(measure(layout, &guest.node, &[guest.id]))?.into_values().flatten();
        let Some(need) =
            needs.find(|need| need.resource() == range.resource && need.value() > range.max)
        else {
            continue;
        };
        let max = range.resource.amount(range.max);
        let harm = match range.resource {
            Resource::Cpu => "would slow it down",
            Resource::Memory => "would make its OOM killer end processes",
        };
        let mut answer = String::new();
        write!(
            io::stderr(),
            "{guest} needs {need} now. A maximum of {max} {harm}. Set it anyway? [y/N] "
        )
        .and_then(|()| io::stdin().read_line(&mut answer))
        .map_err(|why| format!("cannot ask about the maximum: {why}"))?;
        if !matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
            return Err("nothing was changed; for growth, give a maximum such as 200%".into());
        }
    }
    Ok(())
}

/// The limits of an earlier `manage`. They are read from /etc/pve, because the agent's state can be one decision behind.
fn stored_limits(layout: &Layout, guest: &SelectedGuest) -> Result<AdminLimits, Failure> {
    let files = Mounted::new(layout.clone());
    let node = guest.node.clone();
    let id = guest.id;
    let read = move || -> Result<AdminLimits, Failure> {
        Ok(OwnedConfig::read(&files, &node, id)?.limits(&files)?.admin)
    };
    etc_pve::with_deadline(read)?
}

/// The end of a sentence about the unmanaged guest `vm`: its exclusion, or how to opt it in.
pub(super) fn why_unmanaged(layout: &Layout, vm: VmId) -> String {
    let opt_in = format!("is not managed on this node. {}", how_to_begin(vm));
    let root = layout.clone();
    let advice = opt_in.clone();
    let read = move || {
        let settings = read_active_settings(&root).ok()?;
        let list = VmList::read(&root).ok()?;
        let text = pmxcfs::read_vm_config(&root, &list.get(vm)?.node, vm).ok()??;
        let config = VmConfig::parse(&text);
        let datacenter = vm_autoscale_report::read_datacenter(&root, &[vm]).ok()?;
        if let Some(exclusion) = settings.exclusion(&datacenter.candidate(vm, &config)) {
            return Some(format!(
                "is excluded, because {exclusion}; `vm-autoscale doctor {vm}` shows whether it has its configured size"
            ));
        }
        unknown_profile(&settings, &config.tags).map(|tag| format!("{advice}; {tag}"))
    };
    let found =
        etc_pve::check_answers(layout).ok().and_then(|()| etc_pve::with_deadline(read).ok()?);
    found.unwrap_or(opt_in)
}
