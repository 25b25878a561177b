//! What Proxmox VE and the executor do with the file of the test VM, which runs unless its readings have no answers.

use vm_autoscale_cluster::{VmFacts, adopt_requested_values};
use vm_autoscale_model::Percentage;
use vm_autoscale_options::VmConfig;
use vm_autoscale_preparation::Circumstances;

use super::*;

/// A VM of 2 cores and 4 GiB.
pub(super) const ORIGINAL: &str = "cores: 2\nmemory: 4096\nmeta: creation-qemu=9.2.0,ctime=1760000000\nostype: l26\ntags: autoscale\n";

fn generation(number: u64) -> String {
    format!("00000000-0000-4000-8000-{number:012}")
}

impl Node {
    /// A node on which the running VM with `config` may have 200 %. It needs 1 GiB, and has a `vmgenid`.
    pub(super) fn with_range(config: &str) -> Self {
        let config = format!("{config}vmgenid: {}\n", generation(0));
        let mut this = Self::with(&config).free(65536.0).answering(Mib(8192));
        this.move_to(16, 46);
        let own = this.settings.profiles.get_mut("default").unwrap();
        let twice = Percentage::try_from("200%".to_owned()).ok();
        (own.relative.cpu_max, own.relative.memory_max) = (twice, twice);
        this
    }

    /// The same node with this `memory.method`.
    pub(super) fn with_method(mut self, method: MemoryMethod) -> Self {
        self.settings.profiles.get_mut("default").unwrap().memory.method = method;
        self
    }

    /// The same node with `prepare: true`.
    pub(super) fn automatic(mut self) -> Self {
        self.settings.profiles.get_mut("default").unwrap().prepare = true;
        self
    }

    pub(super) fn stopped(mut self) -> Self {
        self.readings.vm.as_mut().unwrap().as_mut().unwrap().answers = None;
        self
    }

    fn runs(&self) -> bool {
        self.readings.vm.as_ref().unwrap().as_ref().unwrap().runs()
    }

    /// Runs `command` to its end. Returns it, and the memory that it has committed.
    pub(super) fn run<C: GuestCommand>(&self, mut command: C) -> (C, Option<Mib>) {
        let mut commits = None;
        loop {
            let (guest, plan) = (self.guest(), self.plan(&mut command).unwrap());
            commits = commits.or(plan.commits);
            for step in plan.steps {
                let step = match step {
                    Step::Optional(step, _) => *step,
                    step => step,
                };
                match step {
                    Step::Edit(edit) => {
                        let result = edit.apply(&self.files, &guest, &self.guest(), self.runs());
                        command.note(result.unwrap());
                    }
                    Step::ApplyPending(live) => {
                        live.iter().for_each(|it| self.set(&it.option, &it.value));
                        let names = Vec::from_iter(live.iter().map(|it| it.option.as_str()));
                        adopt_requested_values(&self.files, &node(), vm(), &names).unwrap();
                    }
                    _ => {}
                }
            }
            if plan.is_last {
                return (command, commits);
            }
        }
    }

    /// Lets the agent make all changes that are due.
    pub(super) fn settle(&self) {
        let command = || Prepare::automatic(vm(), Due::Preparation, false);
        self.run(command());
        self.run(command());
        let version = self.files.version.get();
        self.run(command());
        assert_eq!(self.files.version.get(), version, "{}", self.guest().text);
    }

    pub(super) fn put(&self, text: &str) {
        self.files.put(&config_path(&node(), vm()), Some(text));
    }

    /// `qm set` for words such as `cores=4 balloon=`, in which an empty value deletes. Returns whether Proxmox VE accepts them
    /// (API2/Qemu.pm: update_vm_api; QemuServer.pm: vmconfig_hotplug_pending).
    pub(super) fn qm(&self, words: &str) -> bool {
        let guest = self.guest();
        let mut lines = guest.lines.clone();
        let words = BTreeMap::from_iter(words.split(' ').filter_map(|it| it.split_once('=')));
        let number = |name| {
            let given = words.get(name).copied().filter(|it| !it.is_empty());
            let value = given.or(lines.at_next_start(name)).or(lines.active(name));
            value.map(|it| it.parse::<u64>().unwrap())
        };
        if ["memory", "balloon"].iter().any(|it| words.contains_key(it))
            && number("balloon") > number("memory")
        {
            return false;
        }
        for (name, value) in words {
            let value = Some(value).filter(|it| !it.is_empty());
            let is_live = match name {
                "balloon" => (value != Some("0")) == guest.config.has_balloon(),
                "vcpus" => lines.active("hotplug").is_some_and(|it| it.contains("cpu")),
                name => ["shares", "cpulimit"].contains(&name),
            };
            if is_live || !self.runs() {
                lines.set_now(name, value);
            } else {
                lines.set_pending(name, value);
            }
        }
        self.put(&lines.text());
        true
    }

    /// Revert on the rows Memory and Processors.
    pub(super) fn revert(&self) {
        let lines = self.guest().lines;
        let names = ["memory", "balloon", "shares", "cores", "vcpus", "cpulimit"];
        let words = names.map(|name| format!("{name}={}", lines.active(name).unwrap_or_default()));
        assert!(self.qm(&words.join(" ")), "{}", lines.text());
    }

    /// The agent sets the options in `words` while it scales the VM.
    pub(super) fn scale(&self, words: &str) {
        let options = words.split(' ').filter_map(|it| it.split_once('='));
        let mut options = Vec::from_iter(options.map(|(name, value)| (name, value.to_owned())));
        let now = self.guest().at;
        authorize(&self.files, &node(), vm(), now).unwrap();
        if self.guest().config.is_plugged_by_agent() {
            for (_, count) in options.extract_if(.., |(name, _)| *name == "vcpus") {
                self.guest().write_vcpus(&self.files, count.parse().unwrap(), true, now).unwrap();
            }
        }
        record_intent(&self.files, &node(), vm(), &options, now).unwrap();
        options.iter().for_each(|(name, value)| self.set(name, value));
        let after = vm_autoscale_cluster::Occasion::AfterCommand;
        let guest = (&node(), Default::default(), vm());
        if let Some(rewrite) =
            vm_autoscale_cluster::Rewrite::plan(&self.files, guest, &after, true, now).unwrap()
        {
            rewrite.write(&self.files).unwrap();
        }
    }

    /// Applies the pending values. Returns the options that the agent would report as changed by hand.
    pub(super) fn power_cycle(&self) -> Vec<&'static str> {
        let guest = self.guest();
        let stored = VmFacts::read(&self.files, vm()).unwrap();
        let mut facts =
            (stored.clone()).unwrap_or(VmFacts::new(node(), &guest.config, "", guest.at));
        facts.accept(&guest.text, guest.at);
        let mut lines = guest.lines.clone();
        for name in &guest.config.pending {
            lines.set_now(name, guest.lines.at_next_start(name));
        }
        let started = VmConfig::parse(&lines.text());
        assert!(
            self.starts() && started.balloon <= Some(started.memory),
            "the VM does not start: {}",
            guest.text
        );
        self.put(&lines.text());
        let mut edits = facts.accept(&lines.text(), guest.at);
        if stored.is_some() {
            facts.write(&self.files, vm()).unwrap();
        }
        let record = self.record().map(|it| Record::decode(it).unwrap()).unwrap_or_default();
        edits.retain(|it| !it.is_same_size && !record.explains(it.option, it.from, it.to));
        edits.iter().map(|edit| edit.option.name()).collect()
    }

    /// The active options, which a snapshot, a backup and a clone get.
    fn active_options(&self) -> Vec<String> {
        let text = self.guest().text;
        let lines = text.lines().take_while(|it| !it.is_empty() && !it.starts_with('['));
        lines.map(str::to_owned).collect()
    }

    pub(super) fn snapshot(&self, name: &str) {
        let mut options = self.active_options();
        options.retain(|line| !line.starts_with('#'));
        self.set("parent", name);
        self.put(&format!(
            "{}\n[{name}]\n{}\nsnaptime: {}\n",
            self.guest().text,
            options.join("\n"),
            self.files.version.get()
        ));
    }

    /// The VM keeps its notes, and gets a new `vmgenid` (AbstractConfig.pm: snapshot_rollback).
    pub(super) fn roll_back(&self, name: &str) {
        let text = self.guest().text;
        let snapshots = &text[text.find("\n[s").unwrap()..];
        let options = snapshots.split_once(&format!("[{name}]\n")).unwrap().1;
        let options = options.lines().take_while(|it| !it.starts_with("snaptime"));
        let lines = text.lines().filter(|it| it.starts_with('#')).chain(options);
        self.put(&(Vec::from_iter(lines).join("\n") + "\n" + snapshots));
        self.set("parent", name);
        self.set("vmgenid", &generation(self.files.version.get()));
    }

    pub(super) fn backup(&self) -> String {
        let mut options = self.active_options();
        options.retain(|line| !line.starts_with("parent"));
        options.join("\n") + "\n"
    }

    pub(super) fn restore(&self, backup: &str) {
        self.put(backup);
        self.set("vmgenid", &generation(self.files.version.get()));
    }

    /// Makes the VM a clone of itself in a cluster that knows nothing of it.
    pub(super) fn clone_elsewhere(&self) {
        self.restore(&self.backup());
        self.files.put(RECORD, None);
        VmFacts::remove(&self.files, vm()).unwrap();
    }

    pub(super) fn record(&self) -> Option<String> {
        self.files.get(RECORD)
    }

    /// The configured `vcpus`, `cores`, `balloon` and `memory` at the next start; 0 for an option that is not set.
    pub(super) fn values(&self) -> [u64; 4] {
        let guest = self.guest();
        let next = guest.config.next_as_configured(&guest.configured);
        let (vcpus, balloon) = (next.vcpus.unwrap_or(0), next.balloon.unwrap_or_default());
        [vcpus.into(), next.cores.into(), balloon.0, next.memory.0]
    }

    /// The sentences of the warning about the next start.
    pub(super) fn findings(&self) -> Vec<String> {
        let guest = self.guest();
        let (found, _) = guest.preparation(&self.files).unwrap().next_start(Circumstances {
            node: self.places.here,
            runs: self.runs(),
            doubts_dimms: false,
            old_cores: Default::default(),
        });
        found.sentences(vm())
    }
}
