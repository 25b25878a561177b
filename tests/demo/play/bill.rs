//! A generated ledger: the guests of the pools were billed in the last month, and no guest was managed since.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use vm_autoscale_history::{Guest, LEDGER_FILE, PastGuest, write_past_ledger};
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Moment, Zone};
use vm_autoscale_options::VmConfig;

use super::fleet;
use pve_sim::node::scenario::Scenario;

/// Prices change how a guest shrinks, so the default profile has none.
const PRICES: &str = "\
# Only the profile of the last month's bill has prices.
profiles:
  customer: {}
ledger:
  currency: EUR
  prices:
    customer:
      2020-01-01: {core_hour: 0.012, gib_hour: 0.004}
";

/// Writes the ledger and the prices of the node of `scenario` under `root`.
pub(super) fn write(root: &Path, scenario: &Scenario) -> Result<()> {
    let config = root.join("etc/vm-autoscale/config.yaml");
    let mut config = File::options().append(true).open(config)?;
    config.write_all(PRICES.as_bytes())?;

    let billed = fleet::running(scenario)
        .map(|(id, config, _)| billed_guest(id, &VmConfig::parse(config)))
        .collect::<Result<Vec<_>>>()?;
    let released = billed.clone().into_iter().map(|guest| PastGuest { profile: None, ..guest });
    let (now, zone) = (clock::now(), Zone::from(jiff::tz::TimeZone::system()));
    let [last, this] = month_starts(now, &zone).context("the clock is outside the calendar")?;
    let path = Layout::new(root).data_dir().join(LEDGER_FILE);
    write_past_ledger(&path, &zone, last..this, billed.into_iter())?;
    Ok(write_past_ledger(&path, &zone, this..now, released)?)
}

fn billed_guest(id: u32, config: &VmConfig) -> Result<PastGuest> {
    let pool = fleet::pool_of(id);
    Ok(PastGuest {
        guest: Guest::new(id.try_into()?, config.kind(), config.uuid.clone(), &config.name),
        profile: pool.map(|_| "customer".to_owned()),
        pool: pool.map(str::to_owned),
        tags: config.tags.clone(),
        cpu: config.cores_given(),
        memory: config.memory,
    })
}

/// The starts of the last month and of the month of `now`.
fn month_starts(now: Moment, zone: &Zone) -> Option<[Moment; 2]> {
    let this = zone.date(now)?.first_of_month();
    let last = this.yesterday().ok()?.first_of_month();
    Some([zone.start_of(last)?, zone.start_of(this)?])
}
