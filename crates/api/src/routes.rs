//! All routes. Each file declares a group of them, with their inputs, permissions and handlers.

mod agent;
mod alerts;
mod cluster;
mod config;
mod doctor;
mod events;
mod guests;
mod hints;
mod hooks;
mod ledger;
mod lifecycle;
mod limits;
mod node;
mod overview;
mod report;
mod samples;
mod session;
mod stream;

use std::sync::LazyLock;

use crate::route::Route;

pub use events::MOST_EVENTS;
pub use lifecycle::ManageBody;
pub(crate) use report::LastReport;
pub use session::Session;

pub(crate) static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let groups = [
        agent::routes(),
        session::routes(),
        node::routes(),
        cluster::routes(),
        config::routes(),
        doctor::routes(),
        guests::routes(),
        lifecycle::routes(),
        events::routes(),
        stream::routes(),
        samples::routes(),
        ledger::routes(),
        overview::routes(),
        report::routes(),
        hints::routes(),
        limits::routes(),
        alerts::routes(),
        hooks::routes(),
    ];
    groups.into_iter().flatten().collect()
});

/// The method and the path below /api/v1 of all routes.
pub fn routes() -> impl Iterator<Item = (&'static str, &'static str)> {
    ROUTES.iter().map(|route| (route.spec.method.as_str(), route.spec.path))
}

#[cfg(test)]
mod tests;
