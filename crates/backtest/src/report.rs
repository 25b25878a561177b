//! The results of a backtest, for each VM and in total: the agent's allocations, compared with other ways of sizing.

mod overview;
pub mod page;
mod plot;
pub mod text;

use std::collections::BTreeMap;

use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use vm_autoscale_model::{GuestKind, Method, Resource};

use super::bill::{Bill, SizeHistory};
use super::trace::Demand;

/// The compared ways of sizing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SizingMethod {
    /// The configured size.
    Today,
    /// This agent with the guest's settings and methods, on a node with free capacity.
    Agent,
    /// This agent with `shrink: always`.
    Shrinking,
    /// This agent with `shrink: always`, and with the methods that `prepare` adds.
    Prepared,
    /// A fixed size for the peak plus headroom; unknown without a day of samples. Only JSON has it: it ignores the rules by
    /// which `report` recommends a size, and would read as a second recommendation.
    Sufficient,
    /// proxmox-vm-autoscale 1.7.2 with its defaults: [`super::predecessor`].
    Predecessor,
    /// A fixed size for the peak: the smallest fixed size without shortages.
    FixedAtPeak,
    /// A fixed size at the maximum.
    FixedAtMax,
}

impl SizingMethod {
    /// All ways, in the order of tables.
    pub const ALL: [Self; 8] = [
        Self::Today,
        Self::Agent,
        Self::Shrinking,
        Self::Prepared,
        Self::Sufficient,
        Self::Predecessor,
        Self::FixedAtPeak,
        Self::FixedAtMax,
    ];

    /// The name in texts.
    pub fn name(self) -> &'static str {
        match self {
            Self::Today => "today's sizes",
            Self::Agent => "with vm-autoscale",
            Self::Shrinking => "  + shrink: always",
            Self::Prepared => "  + prepare",
            Self::Sufficient => "fixed with headroom",
            Self::Predecessor => "proxmox-vm-autoscale",
            Self::FixedAtPeak => "fixed at peak",
            Self::FixedAtMax => "fixed at max",
        }
    }

    fn key(self) -> &'static str {
        match self {
            Self::Today => "today",
            Self::Agent => "vm_autoscale",
            Self::Shrinking => "shrink_always",
            Self::Prepared => "after_prepare",
            Self::Sufficient => "would_do",
            Self::Predecessor => "predecessor",
            Self::FixedAtPeak => "fixed_at_peak",
            Self::FixedAtMax => "fixed_at_max",
        }
    }
}

/// The comparison of all ways for one resource, of one VM or of all VMs.
#[derive(Debug, Clone, PartialEq)]
pub struct Comparison {
    pub resource: Resource,
    /// The sums of each way that is known.
    pub bills: BTreeMap<SizingMethod, Bill>,
}

impl Comparison {
    /// The sums of one way; zero if it is unknown.
    pub fn bill(&self, way: SizingMethod) -> Bill {
        self.bills.get(&way).copied().unwrap_or_default()
    }

    /// Adds the sums of another guest. A way that is unknown for one guest has no total.
    fn add(&mut self, other: &Self) {
        self.bills.retain(|way, _| other.bills.contains_key(way));
        for (way, sum) in &mut self.bills {
            sum.add_up(&other.bill(*way));
        }
    }

    /// `core` or `gib`, for the names of JSON fields.
    fn unit(&self) -> &'static str {
        match self.resource {
            Resource::Cpu => "core",
            Resource::Memory => "gib",
        }
    }
}

impl Serialize for Comparison {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry(
            &format!("demand_{}_hours", self.unit()),
            &rounded(self.bill(SizingMethod::Agent).demand),
        )?;
        for (way, bill) in &self.bills {
            map.serialize_entry(way.key(), &Named { bill, unit: self.unit() })?;
        }
        map.end()
    }
}

impl schemars::JsonSchema for Comparison {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Comparison".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        let forms = Resource::ALL.map(|resource| {
            let mut form = vm_autoscale_model::schema::shaped_like(&serde_json::json!(
                empty_comparison(resource)
            ));
            if let Some(required) = form["required"].as_array_mut() {
                required.retain(|key| key != SizingMethod::Sufficient.key());
            }
            form
        });
        schemars::json_schema!({ "description": "The sums of each way of sizing.", "anyOf": forms })
    }
}

/// The sums with the unit in the names of the JSON fields.
struct Named<'a> {
    bill: &'a Bill,
    unit: &'static str,
}

impl Serialize for Named<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { bill, unit } = self;
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry(&format!("allocated_{unit}_hours"), &rounded(bill.allocated))?;
        map.serialize_entry(&format!("slack_{unit}_hours"), &rounded(bill.slack))?;
        map.serialize_entry(&format!("unmet_{unit}_hours"), &rounded(bill.unmet))?;
        map.serialize_entry("short_hours", &rounded(bill.short))?;
        map.serialize_entry("shortages", &bill.spells)?;
        map.serialize_entry("shortages_after_a_shrink", &bill.reversed)?;
        map.serialize_entry("changes", &bill.changes)?;
        map.end()
    }
}

/// The totals of one VM or of all VMs.
#[derive(Debug, Clone, PartialEq, Serialize, schemars::JsonSchema)]
#[schemars(rename = "BacktestSummary")]
pub struct Summary {
    /// The hours of history of all VMs.
    #[serde(serialize_with = "hours")]
    pub hours: f64,
    /// The hours without data, which are not in `hours`.
    #[serde(serialize_with = "hours")]
    pub unknown_hours: f64,
    pub cpu: Comparison,
    /// The comparison for memory, if the history has memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<Comparison>,
}

impl Summary {
    fn of(&self, resource: Resource) -> Option<&Comparison> {
        match resource {
            Resource::Cpu => Some(&self.cpu),
            Resource::Memory => self.memory.as_ref(),
        }
    }
}

/// The results of one VM.
#[derive(Debug, Clone, PartialEq, Serialize, schemars::JsonSchema)]
pub struct VmReport {
    /// The name of the trace, or the number of the VM.
    pub trace: String,
    /// VM or container; absent for a trace from a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<GuestKind>,
    /// The simulated methods.
    pub methods: Vec<Method>,
    /// The methods after `prepare` and a power cycle.
    pub methods_after_prepare: Vec<Method>,
    pub max_cores: f64,
    /// The maximum memory, if the history has memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_memory_mib: Option<f64>,
    /// The agent's allocations of CPU: the start in seconds, and the cores.
    #[serde(serialize_with = "seconds")]
    #[schemars(with = "Vec<(f64, f64)>")]
    pub cpu: SizeHistory,
    /// The agent's allocations of memory in MiB; empty if the history has no memory.
    #[serde(serialize_with = "seconds")]
    #[schemars(with = "Vec<(f64, f64)>")]
    pub memory: SizeHistory,
    pub summary: Summary,
    /// The allocations of CPU and of memory with `shrink: always`, for charts.
    #[serde(skip)]
    pub shrinking: [SizeHistory; 2],
    /// The need, for charts.
    #[serde(skip)]
    pub demand: (Demand, Option<Demand>),
    /// The failure of the policy program, if it failed.
    #[serde(skip)]
    pub failed: Option<String>,
}

/// One resource of a guest over time, in cores or MiB.
struct Course<'a> {
    demand: &'a Demand,
    given: &'a SizeHistory,
    /// The allocations with `shrink: always`, if they differ.
    shrinking: Option<&'a SizeHistory>,
    max: f64,
}

impl VmReport {
    fn course(&self, resource: Resource) -> Option<Course<'_>> {
        let (demand, given, max) = match resource {
            Resource::Cpu => (&self.demand.0, &self.cpu, self.max_cores),
            Resource::Memory => (self.demand.1.as_ref()?, &self.memory, self.max_memory_mib?),
        };
        let shrinking = Some(&self.shrinking[resource as usize]).filter(|sizes| *sizes != given);
        Some(Course { demand, given, shrinking, max })
    }
}

/// All results.
#[derive(Debug, Clone, PartialEq, Serialize, schemars::JsonSchema)]
#[schemars(rename = "Report")]
pub struct BacktestReport {
    /// The VMs, in the order of the arguments.
    pub vms: Vec<VmReport>,
    /// The totals of all VMs.
    pub total: Summary,
    /// Notes about the results, one sentence each.
    pub notes: Vec<String>,
}

impl BacktestReport {
    pub fn from_vms(vms: Vec<VmReport>, mut notes: Vec<String>) -> Self {
        let mut total = Summary {
            hours: 0.0,
            unknown_hours: 0.0,
            cpu: empty_comparison(Resource::Cpu),
            memory: None,
        };
        for vm in &vms {
            let VmReport { summary, trace, .. } = vm;
            notes.extend(vm.failed.as_ref().map(|why| {
                format!(
                    "{trace}: the policy program {why}; after that, the policy adaptive decided"
                )
            }));
            total.hours += summary.hours;
            total.unknown_hours += summary.unknown_hours;
            total.cpu.add(&summary.cpu);
            if let Some(memory) = &summary.memory {
                let sum = &mut total.memory;
                sum.get_or_insert_with(|| empty_comparison(Resource::Memory)).add(memory);
            }
        }
        Self { vms, total, notes }
    }
}

fn empty_comparison(resource: Resource) -> Comparison {
    Comparison { resource, bills: SizingMethod::ALL.map(|way| (way, Bill::default())).into() }
}

/// A sum without rounding errors.
fn rounded(sum: f64) -> f64 {
    (sum * 1e9).round() / 1e9
}

fn hours<S: Serializer>(sum: &f64, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(rounded(*sum))
}

/// Converts milliseconds to seconds.
fn seconds<S: Serializer>(allocations: &SizeHistory, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(
        allocations.iter().map(|(at, amount)| (number(*at as f64 / 1000.0), number(*amount))),
    )
}

/// `4` rather than `4.0`.
fn number(value: f64) -> serde_json::Number {
    let whole = value as i64;
    match serde_json::Number::from_f64(value) {
        Some(fraction) if whole as f64 != value => fraction,
        _ => whole.into(),
    }
}
