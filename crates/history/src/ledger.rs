//! The ledger of a month or of other days: the resource use of each VM on this node, its cost, and the time that the
//! agent did not see.

mod bill;
pub(super) mod csv;
mod file;
mod money;
pub(super) mod past;

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::civil::Date;
use rusqlite::params;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};

use super::meter::{Labels, NOT_MANAGED, next_midnight};
use super::reader::{HistoryError, Reader};
use super::recorder::LEDGER_EVERY;
use super::store;
pub use bill::{BilledGuest, Customer, CustomerKey, LateStart, Ledger};
pub use money::Money;
use vm_autoscale_model::{
    Consumption, GuestKind, LedgerSettings, Moment, NodeName, Period, Prices, Settings, VmId, Zone,
};

/// The resource use of one VM under one plan.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Line {
    pub node: NodeName,
    pub vmid: VmId,
    pub kind: GuestKind,
    /// The last known name of the VM.
    pub name: String,
    /// The UUID of the VM, or the hardware address of a container. It tells guests with the same number apart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uuid: Option<String>,
    /// The plan: the profile of the VM. Empty for the time in which it ran without being managed.
    pub plan: String,
    /// Whether the line is of a guest that is no longer managed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_managed: bool,
    /// The resource pool at that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// The tags at that time.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// Whether the pool and the tags were recorded all the time. Otherwise they are the next recorded ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub labels_recorded: bool,
    /// The first day of the line.
    #[schemars(with = "vm_autoscale_model::schema::Date")]
    pub from: Date,
    /// The last day of the line.
    #[schemars(with = "vm_autoscale_model::schema::Date")]
    pub to: Date,
    #[serde(flatten)]
    pub total: Total,
    /// The keys that a later version on another node has added. They are passed on.
    #[serde(flatten, deserialize_with = "keys_beside_total")]
    #[schemars(skip)]
    unknown_keys: Map<String, Value>,
}

/// serde also gives the keys of a flattened [`Total`] to the next flattened field.
fn keys_beside_total<'de, D: Deserializer<'de>>(keys: D) -> Result<Map<String, Value>, D::Error> {
    let total = json!(Total { unmanaged: 1, ..Total::default() });
    let mut keys = Map::deserialize(keys)?;
    keys.retain(|key, _| total.get(key).is_none());
    Ok(keys)
}

/// The sums of a line or of a ledger.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Total {
    #[serde(flatten)]
    pub used: Consumption,
    /// Seconds in which the VM ran, and its CPU and its memory were known.
    pub seconds: i64,
    /// Seconds in which the VM may have run, but its CPU or its memory was not known. An unknown resource costs
    /// nothing.
    pub unseen: i64,
    /// Seconds in which the VM ran without being managed. They cost nothing.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub unmanaged: i64,
    /// The cost; `None` if a plan has no price.
    pub cost: Option<Money>,
}

fn is_zero(seconds: &i64) -> bool {
    *seconds == 0
}

/// A segment from the table `ledger`, with its VM.
struct Row {
    guest: i64,
    vmid: VmId,
    kind: GuestKind,
    name: String,
    uuid: Option<String>,
    plan: String,
    labels: Labels,
    labels_recorded: bool,
    /// Whether the guest is not managed in this segment, but was in an earlier one.
    was_managed: bool,
    t: i64,
    ms: i64,
    /// CPU and memory: the milliseconds in which the allocation was known, and the sum of allocation × time.
    charges: [(i64, i64); 2],
    open: bool,
}

/// The exact sums of a line.
#[derive(Debug, Clone, Copy)]
struct Sums {
    core_us: i64,
    mib_ms: i64,
    ms: i64,
    unseen: i64,
    unmanaged: i64,
    /// The cost in hundredths of the currency's unit, times [`COST`]; `None` if a price is missing.
    cost: Option<i128>,
}

/// The common denominator of the costs of CPU and memory.
///
/// A price is in millionths of the currency's unit, and 10⁴ of them are a hundredth. A core-hour has 3.6 × 10⁶ × 1000
/// core_us, and a GiB-hour has 3.6 × 10⁶ × 1024 mib_ms.
const COST: i128 = 3_600_000 * 1000 * 1024 * 10_000;

impl Reader {
    /// The ledger of `period`: of all VMs, or of `vm` by day. `now` is the end of an interruption that still lasts.
    pub fn ledger(
        &self,
        node: NodeName,
        settings: &Settings,
        period: Period,
        vm: Option<VmId>,
        now: Moment,
    ) -> Result<Ledger, HistoryError> {
        let zone = &settings.zone;
        let prices = &settings.ledger;

        // A line covers one day for a single VM, and the whole period otherwise.
        let days = match vm {
            Some(_) => period.days().collect(),
            None => vec![period.first()],
        };
        let between_writes = longest_between_writes(settings.check_interval);
        let last = period.last();
        let periods = periods(&days, last, zone).ok_or_else(|| {
            HistoryError::Query(format!("the time zone does not have the days up to {last}"))
        })?;
        let from = periods[0].0;
        let to = periods[periods.len() - 1].1;
        let unreadable = |why| self.unreadable(why);
        let mut rows = self.segments(vm, from, to).map_err(unreadable)?;
        // Segments of later days are from a clock that was ahead.
        let tomorrow = next_midnight(now.as_millis(), zone);
        rows.retain(|row| tomorrow.is_none_or(|tomorrow| row.t < tomorrow));

        // A segment counts in the period in which it starts. The interruption after it can span several periods.
        let mut lines = Lines { node: &node, days: &days, last, sums: BTreeMap::new() };
        for (index, row) in rows.iter().enumerate() {
            if let Some(at) = periods.iter().position(|(from, to)| (*from..*to).contains(&row.t)) {
                lines.add(row, at, row.sums(prices, zone));
            }
            let next = rows.get(index + 1).filter(|next| next.guest == row.guest);
            if let Some(interruption) =
                row.interruption(next.map(|next| next.t), now, between_writes)
            {
                lines.add_interruption(row, interruption, &periods);
            }
        }

        let lines = lines.close();
        let begins = self.begins().map_err(unreadable)?.unwrap_or(now);
        let late = (begins.as_millis() > from).then(|| LateStart {
            node: node.clone(),
            at: begins,
            damaged: self.damaged_predecessor(),
        });
        let opts_in = |tag: &&String| {
            let mut rests =
                settings.select.tags.iter().filter_map(|own| tag.strip_prefix(own.as_str()));
            rests.any(|rest| rest.is_empty() || rest.starts_with('-'))
        };
        let mut ledger = Ledger {
            node,
            other_nodes: Vec::new(),
            month: period.month(),
            from: period.first(),
            to: last,
            zone: zone.to_string(),
            currency: prices.currency.clone(),
            opt_in_tags: lines
                .iter()
                .flat_map(|line| &line.tags)
                .filter(opts_in)
                .cloned()
                .collect(),
            lines,
            total: Total::default(),
            customers: Vec::new(),
            missing: Vec::new(),
            late: late.into_iter().collect(),
            notes: Vec::new(),
        };
        ledger.sum_up();
        Ok(ledger)
    }

    /// The segments that begin between `from` and `to`, and the previous and the next segment of each VM. They are
    /// sorted by VM and time.
    fn segments(&self, vm: Option<VmId>, from: i64, to: i64) -> rusqlite::Result<Vec<Row>> {
        let mut select = self.db.prepare(
            "SELECT g.id, g.vmid, g.name, l.plan, l.t, l.ms, l.cpu_ms, l.core_us, l.mem_ms, l.mib_ms, l.open,
                    g.kind, g.uuid, b.pool, ifnull(b.tags, ''), b.t IS l.t
             FROM guest g CROSS JOIN ledger l ON l.guest = g.id
               AND l.t >= ifnull((SELECT max(t) FROM ledger WHERE guest = g.id AND t < ?1), ?1)
               AND l.t <= ifnull((SELECT min(t) FROM ledger WHERE guest = g.id AND t >= ?2), ?2)
             LEFT JOIN label b ON b.guest = g.id AND (b.t, b.steady) = (SELECT t, steady FROM label
               WHERE guest = g.id AND (t, steady) >= (l.t, l.steady) ORDER BY t, steady LIMIT 1)
             WHERE ?3 IS NULL OR g.vmid = ?3 ORDER BY g.vmid, g.id, l.t",
        )?;
        let rows = select.query_map(params![from, to, vm.map(VmId::get)], |row| {
            let vmid = VmId::try_from(row.get::<_, u32>(1)?);
            Ok(Row {
                guest: row.get(0)?,
                vmid: vmid.map_err(|_| rusqlite::Error::IntegralValueOutOfRange(1, 0))?,
                name: row.get(2)?,
                plan: row.get(3)?,
                t: row.get(4)?,
                ms: row.get(5)?,
                charges: [(row.get(6)?, row.get(7)?), (row.get(8)?, row.get(9)?)],
                open: row.get(10)?,
                kind: store::kind(&row.get::<_, String>(11)?),
                uuid: row.get(12)?,
                labels: Labels {
                    pool: row.get(13)?,
                    tags: row
                        .get::<_, String>(14)?
                        .split_terminator(';')
                        .map(str::to_owned)
                        .collect(),
                },
                labels_recorded: row.get(15)?,
                was_managed: false,
            })
        })?;
        let mut rows = rows.collect::<rusqlite::Result<Vec<Row>>>()?;
        for of_guest in rows.chunk_by_mut(|one, next| one.guest == next.guest) {
            for row in of_guest.iter_mut().skip_while(|row| row.plan == NOT_MANAGED) {
                row.was_managed = row.plan == NOT_MANAGED;
            }
        }
        Ok(rows)
    }
}

/// The lines of a ledger that is being computed.
struct Lines<'a> {
    node: &'a NodeName,
    /// The first days of the periods.
    days: &'a [Date],
    /// The last day of the last period.
    last: Date,
    /// The lines with their sums, by guest, index of the period, plan and labels.
    sums: BTreeMap<(i64, usize, String, Labels), (Line, Sums)>,
}

impl Lines<'_> {
    /// Adds `sums` to the line of the VM and the plan of `row` in the period `at`.
    fn add(&mut self, row: &Row, at: usize, sums: Sums) {
        let line = || {
            let next = self.days.get(at + 1);
            let line = Line {
                node: self.node.clone(),
                vmid: row.vmid,
                kind: row.kind,
                name: row.name.clone(),
                uuid: row.uuid.clone(),
                plan: row.plan.clone(),
                was_managed: false,
                pool: row.labels.pool.clone(),
                tags: row.labels.tags.clone(),
                labels_recorded: true,
                unknown_keys: Map::new(),
                from: self.days[at],
                to: next.and_then(|next| next.yesterday().ok()).unwrap_or(self.last),
                total: Total::default(),
            };
            (line, Sums::NONE)
        };
        let key = (row.guest, at, row.plan.clone(), row.labels.clone());
        let (line, all) = self.sums.entry(key).or_insert_with(line);
        line.was_managed |= row.was_managed;
        // A segment without time only ends an interruption, and has no labels.
        line.labels_recorded &= row.labels_recorded || row.ms == 0;
        all.add(sums);
    }

    /// Adds the time `from` … `to` after `row`, in which the VM may have run unseen, to the lines of `periods`.
    fn add_interruption(&mut self, row: &Row, (from, to): (i64, i64), periods: &[(i64, i64)]) {
        for (at, (start, end)) in periods.iter().enumerate() {
            let unseen = to.min(*end) - from.max(*start);
            if unseen > 0 {
                let sums = Sums { unseen, ..Sums::NONE };
                self.add(row, at, sums);
            }
        }
    }

    /// Rounds the lines, and drops those without time.
    fn close(self) -> Vec<Line> {
        self.sums.into_values().filter_map(|(line, sums)| sums.close(line)).collect()
    }
}

/// The start and the end of each period, in milliseconds since 1970. `days` are the first days of the periods, and
/// `last` is the last day of the last period.
fn periods(days: &[Date], last: Date, zone: &Zone) -> Option<Vec<(i64, i64)>> {
    let start = |day: Date| Some(zone.start_of(day)?.as_millis());
    let ends = days.iter().skip(1).copied().chain([last.tomorrow().ok()?]);
    days.iter().zip(ends).map(|(day, end)| Some((start(*day)?, start(end)?))).collect()
}

/// The longest time between two writes of an open segment. If the last write is older, the agent does not run.
///
/// The agent writes a segment at the first check after [`LEDGER_EVERY`].
fn longest_between_writes(check_interval: Duration) -> Duration {
    LEDGER_EVERY + (check_interval * 2).max(Duration::from_secs(60))
}

impl Row {
    /// The start and the end of the time after this segment in which the VM may have run unseen. `next` is the start of
    /// the next segment.
    fn interruption(
        &self,
        next: Option<i64>,
        now: Moment,
        between_writes: Duration,
    ) -> Option<(i64, i64)> {
        let end = self.t + self.ms;
        let is_late = now.since(Moment::from_millis(end)) > between_writes;
        let next = next.filter(|next| *next <= now.as_millis());
        let until = next.or(is_late.then_some(now.as_millis()))?;
        (self.open && self.plan != NOT_MANAGED && until > end).then_some((end, until))
    }

    fn sums(&self, prices: &LedgerSettings, zone: &Zone) -> Sums {
        if self.plan == NOT_MANAGED {
            return Sums { unmanaged: self.ms, ..Sums::NONE };
        }
        let [(cpu_ms, core_us), (mem_ms, mib_ms)] = self.charges;
        let day = zone.date(Moment::from_millis(self.t));
        let of_plan = prices.plan_prices(&self.plan);
        // The latest price that starts on or before the day of the segment applies.
        let price = of_plan.zip(day).and_then(|(prices, day)| prices.range(..=day).next_back());
        let cost = price.map(|(_, Prices { core_hour, gib_hour })| {
            // The factors bring both terms to one unit without a division; see `COST`.
            i128::from(core_us) * i128::from(core_hour.0) * 1024
                + i128::from(mib_ms) * i128::from(gib_hour.0) * 1000
        });
        // The resource that was known for the shorter time determines how much of the segment counts as seen.
        let known = cpu_ms.min(mem_ms);
        Sums { core_us, mib_ms, ms: known, unseen: self.ms - known, unmanaged: 0, cost }
    }
}

impl Sums {
    const NONE: Self =
        Self { core_us: 0, mib_ms: 0, ms: 0, unseen: 0, unmanaged: 0, cost: Some(0) };

    fn add(&mut self, other: Self) {
        self.core_us += other.core_us;
        self.mib_ms += other.mib_ms;
        self.ms += other.ms;
        self.unseen += other.unseen;
        self.unmanaged += other.unmanaged;
        self.cost = self.cost.zip(other.cost).map(|(one, other)| one + other);
    }

    /// Rounds the sums for `line`; `None` if the line has no time.
    fn close(self, line: Line) -> Option<Line> {
        let thousandth = |sum: i64| (sum + 500) / 1000;
        let total = Total {
            used: Consumption { core_ms: thousandth(self.core_us), mib_s: thousandth(self.mib_ms) },
            seconds: thousandth(self.ms),
            unseen: thousandth(self.unseen),
            unmanaged: thousandth(self.unmanaged),
            cost: self.cost.map(rounded),
        };
        (total.seconds + total.unseen + total.unmanaged > 0).then_some(Line { total, ..line })
    }
}

/// Rounds to hundredths, and a half to the even number. If each half was rounded up, the total of many lines would be
/// too large.
fn rounded(cost: i128) -> Money {
    let whole = cost / COST;
    let rest = cost % COST;
    let up = match (rest * 2).cmp(&COST) {
        std::cmp::Ordering::Less => 0,
        std::cmp::Ordering::Equal => whole % 2,
        std::cmp::Ordering::Greater => 1,
    };
    Money(i64::try_from(whole + up).unwrap_or(i64::MAX))
}

impl Total {
    fn of<'a>(lines: impl IntoIterator<Item = &'a Line>) -> Self {
        let mut total = Self { cost: Some(Money(0)), ..Self::default() };
        lines.into_iter().for_each(|line| total.add(&line.total));
        total
    }

    fn add(&mut self, other: &Self) {
        self.used += other.used;
        self.seconds += other.seconds;
        self.unseen += other.unseen;
        self.unmanaged += other.unmanaged;
        let both = self.cost.zip(other.cost);
        self.cost = both.map(|(one, other)| Money(one.0 + other.0));
    }
}

#[cfg(test)]
mod tests;
