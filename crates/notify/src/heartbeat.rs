//! The heartbeat: the agent calls a URL while it is healthy, so that an uptime service notices when the agent fails.
//! Uptime Kuma ("push") and Healthchecks expect a GET request.

use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use reqwest::{Client, Url};
use serde::Serialize;
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::channel::{NodeContext, SendResult};
use super::http::{self, Http};
use super::notifier::NotifierContext;
use super::parse::secret;
use super::secret::{SecretSource, Secrets};
use vm_autoscale_config::Section;
use vm_autoscale_model::{EventKind, Problem, lock};
use vm_autoscale_present::failed_heartbeat;

/// Time limit for one call.
const LIMIT: Duration = Duration::from_secs(10);
/// The number of failed calls in a row after which the agent reports the failure.
const REPORTED_AFTER: u32 = 3;
/// The permitted intervals. Uptime services have a resolution of 10 s at best, and after an hour an alarm would be too
/// late.
const EVERY: RangeInclusive<Duration> = Duration::from_secs(10)..=Duration::from_secs(3_600);
/// The name of the problem.
const WHAT: &str = "notify-heartbeat";

/// A URL that is called while the agent is healthy.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Heartbeat {
    /// The address, which usually contains a secret.
    pub url: SecretSource,
    pub every: Duration,
    pub http: Http,
}

impl Heartbeat {
    /// Reads the section `heartbeat`.
    pub(super) fn read(mut section: Section<'_>) -> Option<Self> {
        let written = !section.is_empty();
        let url = secret(&mut section, "url");
        let every = section.get_within("every", EVERY);
        let http = Http::read(&mut section);
        if written && url.is_none() {
            section.fault("url", "expected the address to call");
        }
        section.finish();
        Some(Self { url: url?, every: every.unwrap_or(Duration::from_secs(60)), http })
    }

    /// Calls the URL at the configured interval, if a tick succeeded since the last call.
    pub(super) async fn run(self, shared: Weak<NotifierContext>) {
        let mut ticks = interval(self.every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut failures = 0_u32;
        let mut failing_since = None;
        let what = Problem::from(WHAT.to_owned());
        loop {
            let now = ticks.tick().await;
            let Some(shared) = shared.upgrade() else {
                return;
            };
            // The missing call shows the receiver that the ticks have stopped.
            if !shared.healthy.swap(false, Ordering::Relaxed) {
                continue;
            }
            // A successful call ends the outage.
            let Some(why) = self.call(&shared.context).await.failure_text().map(str::to_owned)
            else {
                let ended = lock(&shared.heartbeat_outage).note_success(now);
                if let Some(after) = ended {
                    let what = what.clone();
                    let why = None;
                    report(shared, EventKind::Recovered { what, after, why }).await;
                }
                failures = 0;
                failing_since = None;
                continue;
            };
            // A single failed call is not reported.
            failures = failures.saturating_add(1);
            let since = *failing_since.get_or_insert(now);
            if failures >= REPORTED_AFTER && lock(&shared.heartbeat_outage).failed(since, now) {
                let what = what.clone();
                let why = failed_heartbeat(&why);
                tracing::warn!("{why}");
                report(shared, EventKind::Degraded { what, why }).await;
            }
        }
    }

    /// One call.
    pub(super) async fn call(&self, node: &NodeContext) -> SendResult {
        let late = |_| SendResult::retry("gave no answer within 10 s", true);
        let called = timeout(LIMIT, self.attempt(node)).await.map_err(late);
        called.flatten().err().unwrap_or(SendResult::Delivered)
    }

    async fn attempt(&self, node: &NodeContext) -> Result<(), SendResult> {
        let mut secrets = Secrets::new(node);
        let url = secrets.read(&self.url).await?.parse();
        let url = url.map_err(|_| SendResult::refused("has no valid address as its url"))?;
        let request = |client: Client, url: Url| client.get(url);
        http::exchange(&self.http, url, secrets, request).await?;
        Ok(())
    }
}

/// Reports the health of the heartbeat through the channels, in a thread that may block: the outboxes write to the disk.
async fn report(shared: Arc<NotifierContext>, kind: EventKind) {
    // This fails only after a panic, which was already printed.
    let _ = spawn_blocking(move || shared.report(WHAT, kind)).await;
}
