//! Reads the data for responses: the daemon's state, files on the disk, and the output of commands of the program.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use axum::body::{Body, Bytes};
use hyper::StatusCode;
use hyper::header::{ACCEPT, HeaderMap};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{ApiResponse, ServerContext, TURN_WITHIN, body, data, encode, unavailable};
use crate::access::Right;
use crate::answer::{ApiProblem, Hinted, LimitsSet, ProblemCode};
use crate::caller::Caller;
use crate::fields::{self, VmFilter};
use crate::routes::Report;
use crate::{peers, visible};
use vm_autoscale_history::{Guest, HistoryError, Reader};
use vm_autoscale_host::clock;
use vm_autoscale_metrics as metrics;
use vm_autoscale_model::{Event, EventKind, VmId, lock};
use vm_autoscale_record::events::{self, Search, VmWithChanges};
use vm_autoscale_record::{Recommendation, State, VmState};

/// The time for which a scrape waits for the disk.
const COUNTS_WITHIN: Duration = Duration::from_secs(2);

/// The body of the last response of one route. Most callers ask for the same part of the state after each tick, and
/// encoding it takes most of the time of such a request. `P` describes the part.
#[derive(Default)]
pub(super) struct LastBody<P>(Mutex<(Weak<State>, P, Bytes)>);

impl<P: PartialEq> LastBody<P> {
    /// The response with `part` of `state`. `encode` is called unless the last response had the same.
    fn answer(
        &self,
        state: &Arc<State>,
        part: P,
        encode: impl FnOnce(&P) -> Result<Bytes, ApiProblem>,
    ) -> Result<ApiResponse, ApiProblem> {
        // A panic leaves the earlier body, which is valid.
        let mut last = lock(&self.0);
        let state = Arc::downgrade(state);
        if !last.0.ptr_eq(&state) || last.1 != part {
            let body = encode(&part)?;
            *last = (state, part, body);
        }
        Ok(ApiResponse::Json(StatusCode::OK, last.2.clone()))
    }
}

impl ServerContext {
    /// The time of the last decision. An error says that it is too long ago.
    pub(super) fn health(&self) -> Result<ApiResponse, ApiProblem> {
        let state = self.state()?;
        if state.is_old(clock::now()) {
            return Err(unavailable("the agent has made no decision for too long"));
        }
        data(&json!({ "at": state.at }))
    }

    /// The whole state, without the VMs that the caller has no permission to see.
    pub(super) async fn node_state(&self, caller: &Caller) -> Result<ApiResponse, ApiProblem> {
        let state = self.state()?;
        let named = visible::vms_in_state_texts(&state);
        let visible = self.visible_guests(caller, named).await?;
        self.last_state.answer(&state, visible, |visible| {
            let mut state = Arc::clone(&state);
            if let Some(visible) = visible {
                visible::limit_state(Arc::make_mut(&mut state), visible);
            }
            encode(&state)
        })
    }

    /// The data that `explain` shows, with the changes of the guest `only`. Without the history, it still has the state.
    pub(super) async fn guest(
        &self,
        vm: VmId,
        only: Option<Guest>,
    ) -> Result<ApiResponse, ApiProblem> {
        let guest = self.guest_state(vm)?;
        let is_change = |kind: &EventKind| matches!(kind, EventKind::Changed(_));
        let read =
            move |directory: &Path| events::vm_events(directory, vm, is_change, events::CHANGES);
        let changes = async {
            let from = self.events_from(only).await.ok()?;
            let mut changes = self.read(read).await.ok()?;
            changes.retain(|change| Some(change.at) >= from);
            Some(changes)
        };
        data(&VmWithChanges::new(&guest, changes.await.as_deref()))
    }

    /// The managed guests that `query` selects.
    pub(super) async fn guests(
        &self,
        caller: &Caller,
        headers: &HeaderMap,
        query: Option<&str>,
    ) -> Result<ApiResponse, ApiProblem> {
        let filter = VmFilter::read(query)?;
        let visible = caller.visible(&self.sources.access).await?;
        let state = self.state()?;
        let is_visible = |vm: &VmState| {
            visible
                .as_ref()
                .is_none_or(|visible| visible.contains(&vm.vmid))
        };
        // Another agent requests only the VMs of this node.
        let is_asked = |vm: &VmState| !peers::is_part(headers) || vm.node == self.sources.node;
        let vms = state
            .vms
            .iter()
            .filter(|vm| is_visible(vm) && is_asked(vm) && filter.fits(vm));
        let vms: Vec<&VmState> = vms.collect();
        let ids = vms.iter().map(|vm| vm.vmid).collect();
        self.last_list.answer(&state, ids, |_| encode(&vms))
    }

    /// The recommendations for the guests that `caller` may see.
    pub(super) async fn recommendations(&self, caller: &Caller) -> Result<ApiResponse, ApiProblem> {
        let vms = self.visible(caller).await?;
        let all = vms.iter().flat_map(VmState::recommendations);
        data(&all.collect::<Vec<Recommendation>>())
    }

    /// The hints of a guest of this node.
    pub(super) fn hints(&self, vm: VmId) -> Result<ApiResponse, ApiProblem> {
        let hints = self.own_guest(vm)?.hints;
        data(&Hinted { vmid: vm, hints })
    }

    /// The limits that users set for a guest of this node, and their allowed range.
    pub(super) fn limits(&self, vm: VmId) -> Result<ApiResponse, ApiProblem> {
        let VmState { limits, allow, .. } = self.own_guest(vm)?;
        data(&LimitsSet {
            vmid: vm,
            limits,
            allow,
        })
    }

    /// The events that `query` selects and `caller` may see, each with its text.
    pub(super) async fn events_with_texts(
        &self,
        caller: &Caller,
        query: Option<&str>,
    ) -> Result<ApiResponse, ApiProblem> {
        let mut events = self
            .all_events(caller, fields::events(query, None)?)
            .await?;
        self.limit_events(caller, &mut events).await?;
        data(&events::with_texts(&events))
    }

    /// The output of a command of the program, without the parts that the caller has no permission to see. `sent` is the
    /// body of the request.
    pub(super) async fn visible_report(
        &self,
        caller: &Caller,
        report: Report,
        sent: Body,
    ) -> Result<ApiResponse, ApiProblem> {
        if report == Report::CheckConfig {
            let text = fields::text(&body(sent).await?)?;
            return data(&self.report(report, text).await?);
        }
        let mut made = self.report(report, String::new()).await?;
        // The text of an invalid configuration can contain passwords. Only users with permission to replace it get it.
        if report == Report::Config
            && let Some(text) = made.pointer_mut("/cluster/text")
            && (caller
                .require_right(&self.sources.access, &Right::root_only())
                .await)
                .is_err()
        {
            *text = Value::Null;
        }
        if let Report::DoctorOf(vm) = report
            && !self.audits_node(caller).await?
        {
            visible::limit_to_guest(&mut made, &*self.state()?, vm);
        }
        self.limit(caller, &mut made).await?;
        data(&made)
    }

    /// The events of the node that match `search`, without those of VMs that the caller has no permission to see.
    pub(super) async fn all_events(
        &self,
        caller: &Caller,
        mut search: Search,
    ) -> Result<Vec<Event>, ApiProblem> {
        loop {
            let wanted = search.clone();
            let read = move |directory: &Path| events::latest(directory, &wanted, |_| true);
            let events = self.read(read).await?;
            let vms = events.iter().flat_map(|event| &event.vm).map(|vm| vm.id);
            let vms: BTreeSet<VmId> = vms.collect();
            let Some(visible) = self.visible_guests(caller, vms.clone()).await? else {
                return Ok(events);
            };
            // The next search skips the hidden VMs, so that earlier events replace theirs.
            let hidden = search.hidden.len();
            search.hidden.extend(vms.difference(&visible));
            if search.hidden.len() == hidden {
                return Ok(events);
            }
        }
    }

    /// Reads from the directory of the history, in a thread that may block.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ApiProblem> {
        let turn = timeout(TURN_WITHIN, Arc::clone(&self.reads).acquire_owned()).await;
        let turn = turn.map_err(|_| unavailable("the disk does not answer"))?;
        let sources = Arc::clone(&self.sources);
        let read = tokio::task::spawn_blocking(move || {
            // The thread keeps the slot, so that no other read starts while this one hangs.
            let _turn = turn;
            read(&sources.data)
        });
        let read = read.await.unwrap_or_else(|e| Err(io::Error::other(e)));
        read.map_err(|e| {
            let why = format!("the history cannot be read: {e}");
            ApiProblem::new(ProblemCode::Failed, why)
        })
    }

    /// Reads from the database of samples, without those of an earlier guest with the number `vm`.
    pub(crate) async fn samples<T: Send + 'static>(
        &self,
        vm: VmId,
        read: impl FnOnce(Reader) -> Result<T, HistoryError> + Send + 'static,
    ) -> Result<T, ApiProblem> {
        self.sources.last_read.mark_read(clock::now());
        let present = self.present_guest(vm).ok();
        let asked = |directory: &Path| {
            let reader = Reader::open(&directory.join(vm_autoscale_history::FILE));
            Ok(reader.and_then(|reader| read(reader.restricted_to(present))))
        };
        Ok(self.read(asked).await??)
    }

    /// The metrics, in the format that the client prefers.
    pub(super) async fn metrics(&self, headers: &HeaderMap) -> Result<ApiResponse, ApiProblem> {
        let state = self.state()?;
        let counts = Arc::clone(&self.counts);
        // The lock is not held while the disk is read. After a panic, the earlier counts are valid.
        let update = move |directory: &Path| {
            let mut updated = lock(&counts).clone();
            updated.update(directory);
            *lock(&counts) = updated;
            Ok(())
        };
        // While the disk hangs, the counts of events stand still, and the other metrics show the failure.
        let _ = timeout(COUNTS_WITHIN, self.read(update)).await;
        let counts = lock(&self.counts);
        let text = metrics::open_metrics(&state, &counts);
        let accept = headers.get(ACCEPT).and_then(|accept| accept.to_str().ok());
        let is_open = accept.is_some_and(|accept| accept.contains("application/openmetrics-text"));
        Ok(match is_open {
            true => ApiResponse::Text(metrics::OPEN_METRICS, text),
            false => ApiResponse::Text(metrics::PLAIN, metrics::to_prometheus_text(&text)),
        })
    }

    /// Runs a command of the program with the standard input `input`, and returns its output.
    pub(crate) async fn report(&self, report: Report, input: String) -> Result<Value, ApiProblem> {
        // A process that hangs while it reads /etc/pve cannot be killed, and the unit has room for only a few
        // processes.
        if self.state()?.agent.figures.silent.etc_pve {
            return Err(unavailable("/etc/pve does not answer"));
        }
        let turn = timeout(TURN_WITHIN, self.reports.acquire()).await;
        let _turn = turn.map_err(|_| unavailable("other reports are being made, try again"))?;
        let made = (self.sources.report)(report.command_arguments(), input).await;
        made.map_err(|problem| match (report, problem.code) {
            // The VM is not on this node.
            (Report::DoctorOf(_), ProblemCode::Failed) => ApiProblem {
                code: ProblemCode::NotFound,
                ..problem
            },
            _ => problem,
        })
    }
}
