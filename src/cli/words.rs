//! Texts and numbers that `status`, `top` and `explain` share.

use std::borrow::Cow;
pub(super) use vm_autoscale_present::ranges;

use vm_autoscale_model::{Amount, GuestKind, Moment, NextShrink, Reading, Reason, span};
use vm_autoscale_present::reason;
pub(super) use vm_autoscale_present::reason::Tone;
use vm_autoscale_present::{CHANGE_IN_PROGRESS, outlook};
use vm_autoscale_record::{ResourceState, VmState};

/// A bare number: cores, or gibibytes.
pub(super) fn number(amount: Amount) -> String {
    let value = match amount {
        Amount::Cpu(cores) => cores.as_f64(),
        Amount::Memory(mib) => mib.as_f64() / 1024.0,
    };
    let text = format!("{value:.2}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// `3.6/4`: the need and the allocation.
pub(super) fn need_and_has(state: &ResourceState) -> String {
    let known = |reading: &Reading<Amount>| reading.get().map_or("?".to_owned(), number);
    format!("{}/{}", known(&state.need), known(&state.allocation))
}

/// The maximum. The tables have no minimum: by default, a guest keeps its configured size even if its minimum is lower.
pub(super) fn maximum(state: &ResourceState) -> String {
    state.max.map_or("-".to_owned(), number)
}

/// `▁▂▇·`: one bar for each value, from zero to the largest value; a dot for an unknown value.
pub(super) fn sparkline(values: &[Option<f64>]) -> String {
    let most = values.iter().flatten().copied().fold(0.0, f64::max);
    let bar = |value: &Option<f64>| match value {
        None => '·',
        Some(value) if most > 0.0 => {
            let step = (value / most * 7.0).round() as usize;
            ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'][step.min(7)]
        }
        Some(_) => '▁',
    };
    values.iter().map(bar).collect()
}

/// The needed fraction of the allocation; `None` if need or allocation is unknown.
pub(super) fn utilization(state: &ResourceState) -> Option<f64> {
    let has = state.allocation.get()?.value();
    (has > 0.0).then_some(state.need.get()?.value() / has)
}

/// The shrink that is due if usage stays the same; `None` if something else blocks the resource.
pub(super) fn next_shrink(state: &ResourceState) -> Option<&NextShrink> {
    let waits = matches!(state.reason, Reason::Fits | Reason::Watching { .. });
    if waits { state.outlook.as_ref()?.shrink.as_ref() } else { None }
}

/// The next step, or a few words about why there is no step.
pub(super) fn next(state: &ResourceState, now: Moment) -> (Tone, String) {
    let is_less =
        |size: Amount| state.allocation.get().is_some_and(|has| size.value() < has.value());
    match (state.target, state.recommended) {
        (Some(to), _) if is_less(to) => (Tone::Acts, format!("shrinks to {to}")),
        (Some(to), _) => (Tone::Acts, format!("grows to {to}")),
        (None, Some(to)) => (Tone::Waits, format!("{to} recommended")),
        (None, None) if state.reason.lacks_only_margin(state.need.get()) => {
            (Tone::Calm, "nearly full".to_owned())
        }
        (None, None) => reason::short(&reason(state, now), now),
    }
}

/// The reason of the last decision. If the allocation fits only because the agent watches the VM before its first
/// shrink, the reason has the end of this time.
pub(super) fn reason(state: &ResourceState, now: Moment) -> Cow<'_, Reason> {
    let shrink = state.outlook.as_ref().and_then(|next| next.shrink.as_ref());
    let until = shrink.filter(|shrink| shrink.watch_first && shrink.not_before > now);
    match (&state.reason, until.map(|shrink| shrink.not_before)) {
        (Reason::Fits, Some(until)) => Cow::Owned(Reason::Watching { until }),
        (reason, _) => Cow::Borrowed(reason),
    }
}

/// The reason of the last decision, with times counted from `now`.
pub(super) fn reason_text(kind: GuestKind, state: &ResourceState, now: Moment) -> String {
    reason::sentence(&reason(state, now), kind, Some(now))
}

/// The next step with its reason, or the reason for no step.
pub(super) fn next_and_why(kind: GuestKind, state: &ResourceState, now: Moment) -> String {
    let why = reason_text(kind, state, now);
    match (state.target, next_shrink(state)) {
        (Some(_), _) => format!("{}: {why}", next(state, now).1),
        (None, Some(shrink)) if !shrink.watch_first && shrink.not_before > now => {
            format!(
                "shrinks to {} in {} at the earliest",
                shrink.to,
                span(shrink.not_before.since(now))
            )
        }
        (None, _) => why,
    }
}

/// The condition for the next change, as the end of the sentence "Acts when …".
pub(super) fn acts_when(vm: &VmState, state: &ResourceState, now: Moment) -> String {
    if state.target.is_some() {
        return CHANGE_IN_PROGRESS.to_owned();
    }
    if let Some(step) = vm.missing_step(state.resource) {
        return step;
    }
    let rule =
        state.outlook.as_ref().map(|next| outlook(vm.kind, next, state.allocation.get(), now));
    vm_autoscale_present::acts_when(&state.reason, vm.kind, vm.vmid, state.resource, rule, now)
}
