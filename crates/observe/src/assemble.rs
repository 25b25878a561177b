//! The last step of the observation: joins the readings with the findings of the cluster into an immutable snapshot.

use std::collections::BTreeMap;

use vm_autoscale_methods::method_states;
use vm_autoscale_model::{
    BudgetUse, ClusterFindings, ClusterView, ConfiguredOptions, Hint, HostView, MakeRoomRequest,
    Method, Mib, Moment, NodeName, OtherNode, Power, Reading, SizeOption, Snapshot, UserLimits,
    VmId, VmPresence, VmView,
};

/// The readings of /etc/pve, the node and its guests, before the findings of the cluster are added.
#[derive(Debug)]
pub struct Readings {
    pub at: Moment,
    /// The node on which the agent runs.
    pub node: NodeName,
    /// Whether /etc/pve accepts writes. Unknown while it is not mounted or does not answer.
    pub quorate: Reading<bool>,
    /// See [`ClusterView::others`].
    pub others: Reading<Vec<OtherNode>>,
    pub host: HostView,
    /// The guests that the configuration selects, on all nodes, without holds.
    pub vms: BTreeMap<VmId, VmView>,
    /// The data that the observer does not read.
    pub added: DaemonInputs,
}

/// The data that the daemon adds to the readings: the settings of users, and the sums of the ledger.
#[derive(Debug, Default)]
pub struct DaemonInputs {
    /// See [`Snapshot::hints`].
    pub hints: Vec<Hint>,
    /// The memory that admins have requested with `make-room`.
    pub make_room_requests: Vec<MakeRoomRequest>,
    /// The sizes that commands are giving to running VMs.
    pub committed: BTreeMap<VmId, Mib>,
    /// See [`Snapshot::limits`].
    pub limits: BTreeMap<VmId, UserLimits>,
    /// See [`Snapshot::spent`].
    pub spent: BTreeMap<VmId, BudgetUse>,
}

impl Readings {
    /// Whether /etc/pve is known to accept writes.
    pub fn is_quorate(&self) -> bool {
        self.quorate.get() == Some(true)
    }

    /// The locations of the managed guests of the whole cluster.
    pub fn presence(&self) -> BTreeMap<VmId, VmPresence> {
        let presence = |vm: &VmView| VmPresence {
            owner: vm.owner.clone(),
            uuid: vm.uuid.clone(),
            free: vm.owner == self.node && vm.power == Power::Running && vm.lock.is_none(),
            settings: (vm.running_changes.is_empty() && vm.unreadable.is_none())
                .then_some(vm.configured_options),
        };
        self.vms.iter().map(|(id, vm)| (*id, presence(vm))).collect()
    }

    /// Joins the readings with the findings of the cluster.
    pub fn assemble(self, cluster: ClusterFindings) -> Snapshot {
        let mut vms = self.vms;
        for (id, vm) in &mut vms {
            vm.hold = cluster.holds.get(id).cloned();
            vm.fails_over = cluster.fails_over.contains(id);
            let in_file = vm.configured_options.most_memory();
            if let Some(configured) = cluster.configured.get(id) {
                vm.set_by_agent = methods_set_by_agent(vm, &cluster);
                // The agent never scales `cores` or `args` of a VM, so the present values are the configured ones.
                let ConfiguredOptions {
                    max_vcpus, virtio_mem, has_vcpu_slots, vcpus: present, ..
                } = vm.configured_options;
                // A baseline lags behind a power cycle for a moment. Its unset `vcpus` must not mean all cores of a new ceiling.
                let lags = configured.max_vcpus != max_vcpus;
                let vcpus = if lags && !has_vcpu_slots {
                    configured.vcpus.or(present)
                } else {
                    configured.vcpus
                };
                vm.configured_options = ConfiguredOptions {
                    max_vcpus,
                    virtio_mem,
                    has_vcpu_slots,
                    vcpus,
                    ..*configured
                };
                // A scaled VM has its configured `vcpus` pending, which is no new size.
                if has_vcpu_slots && present != vcpus {
                    vm.pending.retain(|option| option != "vcpus");
                }
                // The same holds for the `memory` of a VM with DIMMs.
                if vm.memory.balloon.most != vm.new_memory() {
                    vm.pending.retain(|option| option != "memory");
                }
                // With a pending `memory`, the ceiling of the balloon depends on the configured size. So does the time for which a
                // container keeps its memory.
                if (vm.memory.balloon.most.is_some() || vm.container.is_some())
                    && !vm.methods.is_empty()
                {
                    vm.methods = method_states(vm, self.at);
                }
            }
            vm.configured_options.before_prepare =
                cluster.before_prepare.get(id).copied().unwrap_or_default();
            // Reclaimed memory leaves no record. Unless pvestatd moves the balloon, only an agent takes it below the file's size.
            let balloon = &vm.memory.balloon;
            let is_reduced = balloon.actual.get().is_some_and(|has| has + Mib(1) < in_file);
            let is_taken_over =
                balloon.shares == Some(0) && vm.configured_options.shares != Some(0);
            if (is_reduced && !vm.memory.auto_ballooning().can_raise() || is_taken_over)
                && !vm.set_by_agent.contains(&Method::Balloon)
            {
                vm.set_by_agent.push(Method::Balloon);
            }
        }
        let quorate = match cluster.silent {
            Some(why) => Reading::Unknown(why),
            None => self.quorate,
        };
        let mut host = self.host;
        host.demand.requests = self.added.make_room_requests;
        host.demand.committed = self.added.committed;
        Snapshot {
            at: self.at,
            node: self.node,
            cluster: ClusterView {
                quorate,
                pause: cluster.pause,
                others: self.others,
                by_hand: cluster.by_hand,
            },
            host,
            vms,
            hints: self.added.hints,
            limits: self.added.limits,
            spent: self.added.spent,
        }
    }
}

/// The methods of `vm` that still have the agent's value. `vm.configured_options` must be the present configuration.
fn methods_set_by_agent(vm: &VmView, cluster: &ClusterFindings) -> Vec<Method> {
    let is_agents = |option: &SizeOption| {
        let value = vm.configured_options.get(*option);
        value.is_some() && cluster.agent_values.get(&(vm.id, *option)) == Some(&value)
    };
    // `shares` is not a size: an admin can have set `balloon` after the agent set `shares`.
    let sizes = SizeOption::ALL.into_iter().filter(|option| *option != SizeOption::Shares);
    sizes.filter(is_agents).map(|option| option.method_of(vm.kind())).collect()
}
