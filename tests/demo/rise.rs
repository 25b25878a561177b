//! The quick start in real time: the configuration file lets an ordinary VM grow, and the real agent adds vCPUs and memory
//! under load. The charts show the real state of the simulated node, not the agent's view.

use std::time::Duration;

use anstyle::Style;
use anyhow::{Context, Result, bail, ensure};
use tokio::time::{Instant, sleep};

use super::REDRAW;
use super::chart::{Charts, Sample};
use super::screen::{Screen, styled};
use super::testbed::{Testbed, run, set_load};
use pve_sim::node::scenario::{Curve, Load, Ramp, VmSpec};
use pve_sim::node::truth::VmTruth;
use vm_autoscale::cli::wrapped;
use vm_autoscale_model::VirtioMem;

const VM: u32 = 101;
/// A Debian VM as Proxmox VE creates it, with the guest agent.
const OPTIONS: &str = "agent: 1\ncores: 2\nmemory: 4096\nname: shop\nostype: l26\n";
const VCPUS: u32 = 2;
/// The configuration of the quick start.
const FILE: &str = "\
select:
  vms: [100-999999999]
vms:
  101:
    prepare: true
    cpu: {max: 200%}
    memory: {max: 200%}
";
/// The default policy keeps a peak for at least 30 minutes, and no setting shortens that. So the VM grows with the
/// defaults, and shrinks with these settings.
const NO_WAITING: &str = "\
profiles:
  default:
    policy: threshold
    threshold: {stabilization: {down: 0s}}
    watch_first: 0s
    cooldown: {down: 0s}
    cpu: {min: 100%, low: 60%}
    memory: {min: 100%, low: 60%}
";

/// The cores and the MiB that the guest needs without and with the load.
const IDLE: (f64, f64) = (0.2, 600.0);
const BUSY: (f64, f64) = (3.0, 5200.0);
/// The speed at which its programs allocate memory, in MiB a second.
const RATE: f64 = 300.0;
/// The time for which the charts show each steady state.
const STEADY: Duration = Duration::from_millis(2500);
/// The time limit of each step. A busy machine needs longer than usual.
const PATIENCE: Duration = Duration::from_secs(90);
/// The width of a line of text, and the lines that fit below the charts on a small terminal.
const WIDTH: usize = 80;
const LINES_BELOW: usize = 11;

/// The node, and what has happened on it.
#[derive(Debug)]
struct Rise<'a> {
    testbed: Testbed,
    screen: &'a mut Screen,
    /// The start of the charts; `None` until the VM is prepared.
    began: Option<Instant>,
    charts: Charts,
    /// The number of journal messages that were seen; `None` once they are no longer shown.
    messages: Option<usize>,
    /// The lines below the charts.
    events: Vec<String>,
}

/// Prepares the VM, and starts and ends the load. Fails unless the VM grows and comes back.
pub(super) async fn show(screen: &mut Screen) -> Result<()> {
    screen.heading(
        "1. Watch a VM with 2 vCPUs and 4 GiB get more of both while it runs, and\n   \
         return to its configured size afterwards.",
    );
    let mut spec = VmSpec { config: Some(OPTIONS.to_owned()), ..VmSpec::default() };
    spec.load = load(IDLE.0, Curve::Constant(IDLE.1));
    let mut rise = Rise {
        testbed: Testbed::build(VM, spec).await?,
        screen,
        began: None,
        charts: Charts::default(),
        messages: Some(0),
        events: Vec::new(),
    };
    rise.prepare().await?;
    rise.began = Some(Instant::now());
    rise.stay().await?;

    let ramp = Ramp { from: IDLE.1, to: BUSY.1, over_s: (BUSY.1 - IDLE.1) / RATE, after_s: 0.0 };
    set_load(rise.testbed.root(), VM, load(BUSY.0, Curve::Ramp(ramp)))?;
    rise.note("The load rises to 3 cores and 5 GiB. The journal says:");
    rise.until(|vm| vm.cpu_used >= BUSY.0 * 0.98 && vm.memory_used_mib >= BUSY.1 * 0.98).await?;
    rise.stay().await?;

    rise.messages = None;
    set_load(rise.testbed.root(), VM, load(IDLE.0, Curve::Constant(IDLE.1)))?;
    rise.testbed.configure(&format!("{FILE}{NO_WAITING}"))?;
    rise.note(
        "The load ends. By default, the VM keeps its size for 30 minutes to a few hours. The demo now switches to \
         settings that do not wait.",
    );
    rise.until(|vm| vm.vcpus_online == VCPUS && vm.plugged_mib < VirtioMem::REMAINDER.0).await?;
    rise.note("The VM is back at its configured size.");
    rise.stay().await?;
    rise.screen.leave(&rise.picture(usize::MAX));
    Ok(())
}

fn load(cores: f64, memory_mib: Curve) -> Load {
    Load { cpu: Curve::Constant(cores), memory_mib, ..Load::default() }
}

impl Rise<'_> {
    /// Writes the file, and does the power cycle that the journal asks for.
    async fn prepare(&mut self) -> Result<()> {
        self.command("cat /etc/vm-autoscale/config.yaml");
        self.events.extend(FILE.lines().map(str::to_owned));
        self.command("systemctl reload vm-autoscale");
        self.testbed.configure(FILE)?;
        let reboot = format!("qm reboot {VM}");
        let asked = Instant::now();
        while !self.testbed.journal()?.iter().any(|it| it.contains(&reboot)) {
            self.advance(asked).await?;
        }
        self.stay().await?;
        self.command(&reboot);
        run(&self.testbed.path("usr/sbin/qm"), &["reboot", &VM.to_string()]).await?;
        // The agent tests the guest with a small plug, and takes it back.
        self.until(|vm| vm.plugged_mib > 0).await?;
        self.until(|vm| vm.requested_mib == 0).await?;
        self.stay().await?;
        self.screen.leave(&(self.picture(usize::MAX) + "\n"));
        self.events.clear();
        Ok(())
    }

    fn command(&mut self, line: &str) {
        self.events.push(styled(Style::new().bold(), format_args!("# {line}")));
    }

    fn note(&mut self, text: &str) {
        let seconds = self.began.unwrap_or_else(Instant::now).elapsed().as_secs();
        let lines = wrapped(&format!("{seconds:>3} s  {text}"), WIDTH);
        self.events.extend(lines.lines().map(str::to_owned));
    }

    /// Goes on for a moment. Returns the VM at its end.
    async fn stay(&mut self) -> Result<VmTruth> {
        let end = Instant::now() + STEADY;
        self.until(|_| Instant::now() >= end).await
    }

    async fn until(&mut self, is_done: impl Fn(&VmTruth) -> bool) -> Result<VmTruth> {
        let called = Instant::now();
        loop {
            let vm = self.advance(called).await?;
            if is_done(&vm) {
                return Ok(vm);
            }
        }
    }

    /// Draws the next picture, and returns the VM. Fails if the step that began at `since` has taken too long.
    async fn advance(&mut self, since: Instant) -> Result<VmTruth> {
        sleep(REDRAW).await;
        if let Some(failure) = self.testbed.failure() {
            bail!("{failure}");
        }
        let vm = self.testbed.truth()?.vms.remove(&VM);
        let vm = vm.context("the VM does not run any more")?;
        if let Some(began) = self.began {
            let cpu = Sample {
                used: vm.cpu_used,
                needed: vm.cpu_wanted,
                allocated: f64::from(vm.vcpus_online),
            };
            let memory = Sample {
                used: vm.memory_used_mib / 1024.0,
                needed: vm.memory_used_mib / 1024.0,
                allocated: (vm.balloon_mib + vm.plugged_mib) as f64 / 1024.0,
            };
            self.charts.extend(began.elapsed().as_secs_f64(), cpu, memory);
        }
        self.follow_journal()?;
        let picture =
            self.picture(if self.began.is_some() { LINES_BELOW } else { 2 * LINES_BELOW });
        self.screen.draw(&picture);
        ensure!(
            vm.oom_kills == 0,
            "the guest's OOM killer has ended a program, because the VM did not grow in time; a busy computer can cause that:\n{picture}"
        );
        ensure!(since.elapsed() < PATIENCE, "the VM was not scaled:\n{picture}");
        Ok(vm)
    }

    /// Adds the new messages about the VM to the events.
    fn follow_journal(&mut self) -> Result<()> {
        let Some(seen) = self.messages else {
            return Ok(());
        };
        let journal = self.testbed.journal()?;
        let about_vm = format!("VM {VM}");
        for message in journal[seen..].iter().filter(|it| it.starts_with(&about_vm)) {
            let lines = wrapped(&format!("journal  {message}"), WIDTH);
            self.events.extend(lines.lines().map(|line| styled(Style::new().dimmed(), line)));
        }
        self.messages = Some(journal.len());
        Ok(())
    }

    /// The charts, once they have begun, and the last `lines` of the events.
    fn picture(&self, lines: usize) -> String {
        let charts = self.began.map(|_| self.charts.picture() + "\n");
        let events = &self.events[self.events.len().saturating_sub(lines)..];
        charts.unwrap_or_default() + &events.join("\n") + "\n"
    }
}
