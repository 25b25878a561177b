//! Writes events to the journal: the sentence for people, and the fields for searches such as `journalctl VMID=101`.

use vm_autoscale_model::{Amount, Event, EventKind, Severity};
use vm_autoscale_present::change;
use vm_autoscale_present::event;

/// Writes one event to the log of the process: the journal under systemd, else stderr.
pub fn write(event: &Event) {
    let fields = Fields::from_event(event);
    // `tracing` needs the level at compile time, so each level has its own arm.
    macro_rules! emit {
        ($level:ident) => {
            tracing::$level!(
                VMID = fields.vmid,
                VM_NAME = fields.vm_name,
                NODE = event.node.as_str(),
                RESOURCE = fields.resource,
                ACTION = fields.action,
                FROM = fields.from,
                TO = fields.to,
                REASON = fields.reason,
                OUTCOME = fields.outcome,
                ACTOR = fields.actor,
                "{}",
                event::line(event)
            )
        };
    }
    match event.severity() {
        _ if !is_news(&event.kind) => emit!(debug),
        Severity::Info | Severity::Notice => emit!(info),
        Severity::Warning => emit!(warn),
        Severity::Error => emit!(error),
    }
}

/// Whether an event is a change, a problem or a step to take. The others are only for `vm-autoscale history`.
fn is_news(kind: &EventKind) -> bool {
    !matches!(kind, EventKind::BaselineStored { .. })
}

/// The structured fields of an event. A field that does not apply is omitted.
#[derive(Debug, Default)]
struct Fields {
    vmid: Option<u32>,
    vm_name: Option<String>,
    resource: Option<String>,
    action: &'static str,
    from: Option<String>,
    to: Option<String>,
    reason: Option<String>,
    outcome: Option<&'static str>,
    actor: Option<String>,
}

impl Fields {
    fn from_event(event: &Event) -> Self {
        let mut fields = Self {
            vmid: event.vm.as_ref().map(|vm| vm.id.get()),
            vm_name: event.vm.as_ref().map(|vm| vm.name.to_string()),
            action: event.kind.word(),
            ..Self::default()
        };
        match &event.kind {
            EventKind::Changed(done) => {
                fields.resource = Some(done.change.method.resource().to_string());
                fields.action = if done.change.grows() { "grow" } else { "shrink" };
                fields.from = Some(number_text(done.change.from));
                fields.to = Some(number_text(done.change.to));
                fields.reason = Some(change::why(&done.change));
                fields.outcome = Some(done.outcome.word());
            }
            EventKind::WantsMore { resource, wants, limit, why } => {
                fields.resource = Some(resource.to_string());
                fields.from = Some(number_text(*limit));
                fields.to = Some(number_text(*wants));
                fields.reason = Some(why.clone());
            }
            EventKind::Command(record) => {
                fields.action = record.order.name();
                fields.actor = Some(record.by.to_string());
                fields.outcome = Some(record.outcome.word());
            }
            EventKind::ProgramKilled { resource, .. } => {
                fields.resource = Some(resource.to_string());
            }
            EventKind::HostLimit { resource, why } => {
                fields.resource = Some(resource.to_string());
                fields.reason = Some(why.clone());
            }
            EventKind::BreakerOpened { method, why, .. } => {
                fields.resource = Some(method.resource().to_string());
                fields.reason = Some(why.clone());
            }
            _ => {}
        }
        fields
    }
}

/// The amount as a number without a unit, for programs: cores or mebibytes.
fn number_text(amount: Amount) -> String {
    match amount {
        Amount::Cpu(cores) => cores.to_string(),
        Amount::Memory(mib) => mib.0.to_string(),
    }
}
