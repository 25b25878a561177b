//! Notifications against real servers, as real processes on the loopback interface: Python's http.server and aiosmtpd.
//!
//! Tests that need Debian's `python3-aiosmtpd` or `openssl` are ignored unless asked for
//! (`cargo test --features tls --test notifications -- --include-ignored`), and fail without.

#![allow(clippy::unwrap_used, reason = "a test ends where it fails")]

mod fixture;
mod gotify;
mod kill;
mod notifier;
mod programs;
use vm_autoscale_support::seed;
mod servers;
mod smtp;
#[cfg(feature = "tls")]
mod trust;
#[cfg(not(feature = "tls"))]
mod trust {
    #[test]
    #[ignore = "needs --features tls"]
    fn needs_tls() {
        panic!("these tests need --features tls");
    }
}
mod webhook;

use std::path::Path;
use std::time::{Duration, Instant};

use fixture::{around, only, refused};
use vm_autoscale_model::Event;
use vm_autoscale_notify::{Kind, Notifier, SendResult, Settings, test as test_channels};

/// Long, because a busy machine is not a fault.
const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until a condition holds.
async fn eventually(what: &str, so: impl Fn() -> bool) {
    let start = Instant::now();
    while !so() {
        assert!(start.elapsed() < PATIENCE, "never came to be: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// The answer to a test message through this channel.
async fn answer(kind: Kind) -> SendResult {
    answer_within(kind, PATIENCE).await
}

/// The same, with a time limit for the attempt.
async fn answer_within(kind: Kind, timeout: Duration) -> SendResult {
    let mut settings = only(kind);
    for channel in settings.channels.values_mut() {
        channel.timeout = timeout;
    }
    let answers = test_channels(&settings, Some("x"), &around()).await.unwrap();
    answers.into_iter().next().unwrap().1
}

/// Starts a notifier, hands it `events`, and waits until all are sent.
async fn send_through(settings: &Settings, spool: &Path, events: &[Event]) {
    let notifier = Notifier::start(settings, spool, around());
    for event in events {
        notifier.notify(event);
    }
    notifier.stop(PATIENCE).await;
}
