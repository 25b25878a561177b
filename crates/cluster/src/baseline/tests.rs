use super::*;
use vm_autoscale_model::{Amount, Cores, Mib, Reason, VmName};
use vm_autoscale_options::VmConfig;

const NOW: Moment = Moment::from_millis(1_800_000_000_000);

fn settings(text: &str) -> ConfiguredOptions {
    VmConfig::parse(&format!("cores: 8\nmemory: 4096\n{text}")).configured_options()
}

fn set(options: &[(&'static str, &str)]) -> Vec<(&'static str, String)> {
    let options = options.iter();
    options.map(|(name, value)| (*name, (*value).to_owned())).collect()
}

/// A VM with 2 vCPUs to which the agent gives 6.
fn growing() -> Baseline {
    let mut baseline = Baseline::new(settings("vcpus: 2\n"));
    baseline.record_intent(&settings("vcpus: 2\n"), &set(&[("vcpus", "6")]), NOW);
    baseline
}

fn edited(baseline: &Baseline, text: &str) -> Vec<(SizeOption, SizeValue)> {
    let edits = baseline.edits(&settings(text), false).into_iter();
    edits.map(|edit| (edit.option, edit.to)).collect()
}

#[test]
fn a_value_within_an_open_change_is_the_agents_own() {
    let baseline = growing();
    for (text, own) in [("vcpus: 2\n", true), ("vcpus: 4\n", true), ("vcpus: 6\n", true)] {
        assert_eq!(edited(&baseline, text).is_empty(), own, "{text}");
    }
    assert_eq!(edited(&baseline, "vcpus: 7\n"), [(SizeOption::Vcpus, Some(7))]);
    assert_eq!(edited(&baseline, ""), [(SizeOption::Vcpus, None)]);
    assert!(!baseline.is_settled(&settings("vcpus: 6\n")), "it is open");
}

#[test]
fn only_vcpus_and_dimms_pass_through_other_values_during_a_change() {
    use GuestKind::{Lxc, Qemu};
    use SizeOption::{Balloon, Cores, Cpulimit, Memory, Vcpus};
    for (kind, option, [from, between, to], is_edit) in [
        (Qemu, Vcpus, [2, 4, 6], false),
        (Qemu, Memory, [2048, 3072, 4096], false),
        (Qemu, Balloon, [4096, 3500, 3072], true),
        (Qemu, Cpulimit, [1000, 1500, 2000], true),
        (Lxc, Memory, [4096, 4000, 3584], true),
        (Lxc, Cores, [2, 3, 4], true),
        (Lxc, Cpulimit, [1000, 1500, 2000], true),
    ] {
        let with = |value| {
            let mut is = ConfiguredOptions { kind, ..settings("") };
            is.set(option, Some(value));
            is
        };
        let mut baseline = Baseline::new(with(from));
        let text = option.text(Some(to)).unwrap();
        baseline.record_intent(&with(from), &[(option.name(), text)], NOW);
        let found = [from, between, to].map(|is| !baseline.edits(&with(is), false).is_empty());
        assert_eq!(found, [false, is_edit, false], "{kind} {option:?}");
    }
}

fn change(method: Method, from: Amount, to: Amount) -> Change {
    Change {
        vm: "101".parse().unwrap(),
        name: VmName::default(),
        method,
        from,
        to,
        reason: Reason::Fits,
    }
}

#[test]
fn a_value_that_a_person_sets_right_after_a_change_is_not_the_agents() {
    let mut baseline = Baseline::new(settings("balloon: 1024\n"));
    let took = set(&[("shares", "0"), ("balloon", "3072")]);
    baseline.record_intent(&settings("balloon: 1024\n"), &took, NOW);
    let change = change(Method::Balloon, Amount::Memory(Mib(1024)), Amount::Memory(Mib(3072)));
    let person = "balloon: 2048\nshares: 0\n";
    baseline.note_change(&change, NOW, None);
    assert_eq!(edited(&baseline, person), [(SizeOption::Balloon, Some(2048))]);
    for ours in ["balloon: 3072\nshares: 0\n", "balloon: 1024\n"] {
        assert_eq!(edited(&baseline, ours), [], "{ours}");
    }
}

/// `qm set` gets 2.31 for 2.3 cores, because Proxmox VE truncates the CPU limit to whole percents.
#[test]
fn a_cpu_limit_that_is_rounded_up_and_a_vcpu_that_is_written_late_are_the_agents() {
    let before = "cpulimit: 5\nvcpus: 4\n";
    let mut baseline = Baseline::new(settings(before));
    let took = set(&[("cpulimit", "2.31"), ("vcpus", "2")]);
    baseline.record_intent(&settings(before), &took, NOW);
    let cores = |cores| Amount::Cpu(Cores::milli(cores));
    let cpu_limit = change(Method::Cpulimit, cores(5000), cores(2300));
    baseline.note_change(&cpu_limit, NOW, None);
    baseline.note_change(&change(Method::Vcpus, cores(4000), cores(2000)), NOW, None);
    assert_eq!(edited(&baseline, "cpulimit: 2.31\nvcpus: 3\n"), []);
}

#[test]
fn after_a_change_only_the_resulting_value_counts_as_set_by_the_agent() {
    let mut baseline = growing();
    let is = settings("vcpus: 5\n");
    baseline.accept_configuration(&is, &[], NOW);
    assert!(baseline.is_settled(&is));
    assert_eq!(baseline.own.vcpus, Some(2));
    assert_eq!(edited(&baseline, "vcpus: 4\n"), [(SizeOption::Vcpus, Some(4))]);
}

#[test]
fn a_manual_edit_becomes_the_configured_setting_and_the_rest_of_the_baseline_stays() {
    let mut baseline = Baseline::new(settings("balloon: 1024\nvcpus: 2\n"));
    let took = set(&[("shares", "0"), ("balloon", "3072")]);
    baseline.record_intent(&settings("balloon: 1024\nvcpus: 2\n"), &took, NOW);
    let ours = settings("balloon: 3072\nshares: 0\nvcpus: 2\n");
    baseline.accept_configuration(&ours, &[], NOW);
    let is = settings("balloon: 3072\nshares: 500\nvcpus: 2\n");
    let edits = baseline.edits(&is, false);
    assert_eq!(edits.len(), 1);
    baseline.accept_configuration(&is, &edits, NOW);
    assert_eq!(baseline.own, settings("balloon: 1024\nshares: 500\nvcpus: 2\n"));
    assert!(baseline.is_settled(&is));
}

#[test]
fn vcpus_are_compared_by_their_number_where_they_were_not_set() {
    let of = |text: &str| VmConfig::parse(text).configured_options();
    // After `prepare` and a power cycle, the VM has the same number of vCPUs and a higher maximum.
    let mut baseline = Baseline::new(of("cores: 2\n"));
    let prepared = of("cores: 8\nvcpus: 2\n");
    let edits = baseline.edits(&prepared, false);
    let change = |edit: &Edit| edit.by_hand("101".parse().unwrap(), true);
    assert_eq!(edits.iter().filter_map(change).count(), 0);
    baseline.accept_configuration(&prepared, &edits, NOW);
    assert!(baseline.is_settled(&prepared));
    assert_eq!(baseline.own.vcpus, Some(2), "the admin set it");
    // The VM grows from 4 vCPUs to 8, although `vcpus` was not set before.
    let baseline = Baseline::new(of("cores: 4\n"));
    let edits = baseline.edits(&of("cores: 16\nvcpus: 8\n"), false);
    let change = edits.iter().find_map(change).unwrap();
    assert_eq!((change.from, change.to), (Some(4), Some(8)));
}

#[test]
fn a_snapshot_or_a_backup_brings_values_of_the_agent_back() {
    let mut baseline = growing();
    baseline.accept_configuration(&settings("vcpus: 6\n"), &[], NOW);
    baseline.record_intent(&settings("vcpus: 6\n"), &set(&[("vcpus", "3")]), NOW);
    baseline.accept_configuration(&settings("vcpus: 3\n"), &[], NOW);
    let back = |text| baseline.edits(&settings(text), true).len();
    assert_eq!((back("vcpus: 5\n"), back("vcpus: 2\n"), back("vcpus: 8\n")), (0, 0, 1));
    assert_eq!(baseline.edits(&settings("vcpus: 5\n"), false).len(), 1);
}

#[test]
fn a_change_that_only_waits_for_a_power_cycle_is_found() {
    let baseline = growing();
    let is = settings("vcpus: 2\n");
    assert_eq!(baseline.left_pending(&is, &settings("vcpus: 6\n")), [SizeOption::Vcpus]);
    assert_eq!(baseline.left_pending(&is, &settings("vcpus: 8\n")), [], "a person's");
    assert_eq!(baseline.left_pending(&is, &is), []);
}

#[test]
fn shares_that_a_person_sets_during_a_change_are_not_the_agents() {
    let with =
        |shares: &str| VmConfig::parse(&format!("memory: 4096\n{shares}")).configured_options();
    let mut baseline = Baseline::new(with(""));
    baseline.record_intent(&with(""), &[("shares", "0".to_owned())], NOW);
    let edits = |shares| baseline.edits(&with(shares), false).len();
    assert_eq!(["", "shares: 0\n", "shares: 500\n"].map(edits), [0, 0, 1]);
}

/// A container whose memory the agent and other programs set in turn.
struct Turns {
    baseline: Baseline,
    is: ConfiguredOptions,
    now: Moment,
}

impl Turns {
    fn new(own: u64) -> Self {
        let is = VmConfig::parse(&format!("rootfs: x\nmemory: {own}\n")).configured_options();
        let (baseline, now) = (Baseline::new(is), NOW);
        Self { baseline, is, now }
    }

    fn agent(&mut self, memory: u64) {
        let options = [("memory", memory.to_string())];
        self.baseline.record_intent(&self.is, &options, self.now);
        self.is.memory = Mib(memory);
        self.baseline.accept_configuration(&self.is, &[], self.now);
    }

    /// Returns the configured memory afterwards, and whether the edit counts as a value of the agent.
    fn other(&mut self, memory: u64) -> (u64, bool) {
        // The shared data are stored between two edits.
        let stored = serde_json::to_string(&self.baseline).unwrap();
        self.baseline = serde_json::from_str(&stored).unwrap();
        self.is.memory = Mib(memory);
        self.baseline.forget_old_values(self.now);
        let edits = self.baseline.edits(&self.is, false);
        self.baseline.accept_configuration(&self.is, &edits, self.now);
        assert!(self.baseline.is_settled(&self.is));
        (self.baseline.own.memory.0, edits[0].was_agents)
    }
}

#[test]
fn a_tool_that_puts_the_agents_value_back_leaves_the_configured_size() {
    // The tool raises the memory to the configured size, to less, and to more; also after a scale-up by the agent.
    for (agents, raised) in [(1024, 4096), (1024, 2048), (1024, 8192), (5000, 8192)] {
        let mut turns = Turns::new(4096);
        turns.agent(agents);
        assert_eq!(turns.other(raised), (raised, false));
        assert_eq!(turns.other(agents), (4096, true), "{agents}, {raised}");
    }
}

#[test]
fn the_noted_value_is_recognised_after_further_changes_by_the_agent() {
    // The agent changes the size between the note of the tool and its edit.
    let mut turns = Turns::new(4096);
    turns.agent(3584);
    turns.agent(3200);
    turns.other(4096);
    assert_eq!(turns.other(3584), (4096, true));
    // The agent changes the size many times during the work of the tool.
    turns.other(8192);
    (0..100).for_each(|step| turns.agent(5000 + step));
    assert!(serde_json::to_string(&turns.baseline).unwrap().len() < 800);
    assert_eq!(turns.other(3584), (4096, true));
}

#[test]
fn other_values_and_old_values_of_the_agent_become_configured_values() {
    let hours = |hours: u64| std::time::Duration::from_secs(hours * 3600);
    for (wait, value, expected) in [(23, 3584, 4096), (25, 3584, 3584), (0, 3500, 3500)] {
        let mut turns = Turns::new(4096);
        turns.agent(3584);
        // The time counts from the end of the value, not from its beginning.
        turns.now = turns.now + hours(100);
        turns.other(4096);
        turns.now = turns.now + hours(wait);
        assert_eq!(turns.other(value).0, expected, "after {wait} h");
    }
    // A recent value can raise the baseline.
    let mut turns = Turns::new(1024);
    turns.agent(2048);
    turns.agent(3072);
    assert_eq!(turns.other(2048), (2048, false));
}

#[test]
fn the_agent_that_returns_to_its_own_value_keeps_a_raised_baseline() {
    let mut turns = Turns::new(4096);
    turns.agent(3584);
    turns.other(8192);
    turns.agent(3584);
    assert_eq!(turns.baseline.own.memory, Mib(8192));
    turns.other(9000);
    assert_eq!(turns.other(3584), (8192, true));
}
