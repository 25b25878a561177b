//! The policy `command`: a program of the admin decides the size.
//!
//! The program runs outside of the decision. The plan contains the question, and the next snapshot contains the answer.
//! Without an answer, the policy `adaptive` decides; it learns in every tick. It can grow the VM at once, but shrinks
//! it only after an hour without answers, so that a slow or restarted program does not cause a shrink.

use std::time::Duration;

use vm_autoscale_model::{
    Amount, Moment, NoAnswer, Outlook, ProgramAnswer, ProgramQuestion, Reason, Resource, Size,
    VmSettings, VmView,
};

use super::{Observation, Want};

/// The time without answers in which the VM does not shrink.
const KEPT: Duration = Duration::from_secs(3600);

/// The question to the program of `own`. The VM can have `min` to `max` now.
pub(crate) fn question(
    vm: &VmView,
    own: &VmSettings,
    observation: &Observation<'_>,
    (min, max): (Size, Size),
) -> ProgramQuestion {
    let resource = observation.resource;
    ProgramQuestion {
        program: own.command.clone(),
        vm: vm.id,
        name: vm.name.clone(),
        resource,
        time: observation.now,
        allocation: resource.amount(observation.allocation),
        min: resource.amount(min),
        max: resource.amount(max),
        step: resource.amount(observation.grain),
        used: observation.usage.iter().map(|sample| resource.amount(sample.value)).collect(),
        waiting: observation.waiting.map(Amount::Cpu),
        short: observation.under_pressure,
    }
}

/// The size that the program wants. If there is no answer younger than `oldest`, the size that `adaptive` wants, but
/// not less than the present size before [`KEPT`] has passed.
pub(crate) fn answered(
    answer: Option<&ProgramAnswer>,
    observation: &Observation<'_>,
    oldest: Duration,
    mut adaptive: Want,
) -> Want {
    let is_fresh = |asked: &Moment| observation.now.since(*asked) <= oldest;
    let (why, since) = match answer {
        Some(ProgramAnswer::Wants { amount, asked }) if is_fresh(asked) => {
            return want_of_program(*amount, adaptive);
        }
        Some(ProgramAnswer::Keeps { asked }) if is_fresh(asked) => {
            return want_of_program(observation.resource.amount(observation.allocation), adaptive);
        }
        Some(ProgramAnswer::Wants { asked, .. } | ProgramAnswer::Keeps { asked }) => {
            let seconds = observation.now.since(*asked).as_secs();
            (NoAnswer::Silent { seconds }, *asked)
        }
        Some(ProgramAnswer::Failed { why, since }) => (NoAnswer::Text(why.clone()), *since),
        None => (NoAnswer::NotYet, observation.now),
    };
    // If the clock was set back, the time does not get longer.
    let until = since.min(observation.now) + KEPT;
    if observation.now < until {
        // The first answer comes within seconds. Only memory cannot wait for it.
        let waits = answer.is_none() && observation.resource == Resource::Cpu;
        if waits || adaptive.amount < observation.allocation {
            adaptive.amount = observation.allocation;
            adaptive.reason = Reason::Fits;
        }
        adaptive.enough = adaptive.enough.max(observation.allocation).min(adaptive.amount);
        let outlook = adaptive.outlook.as_mut();
        if let Some(shrink) = outlook.and_then(|outlook| outlook.shrink.as_mut()) {
            shrink.not_before = shrink.not_before.max(until);
        }
    }
    Want {
        reason: Reason::InPlaceOfProgram { why, adaptive: Box::new(adaptive.reason) },
        ..adaptive
    }
}

/// The size of the program, with the needs that `adaptive` measured. The next steps of the program are unknown.
fn want_of_program(wants: Amount, adaptive: Want) -> Want {
    Want {
        amount: wants.into(),
        enough: wants.into(),
        need: adaptive.need,
        reason: Reason::AskedByProgram { wants },
        outlook: adaptive.outlook.map(|outlook| Outlook {
            grows_at: None,
            grows_after: Duration::ZERO,
            window: None,
            patience: None,
            shrink: None,
            ..outlook
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_model::{GuestKind, ResourceSettings};

    const ASKED: Moment = Moment::from_millis(1_800_000_000_000);

    /// The size for a VM with 8 cores when the time `after` has passed since [`ASKED`]. The policy `adaptive` wants the
    /// size `adaptive`.
    fn amount(answer: Option<&ProgramAnswer>, after: Duration, adaptive: f64) -> f64 {
        let rule: ResourceSettings = VmSettings::default().cpu.rule;
        let observation = Observation {
            kind: GuestKind::Qemu,
            configured_memory: vm_autoscale_model::Mib::gib(16),
            now: ASKED + after,
            second_of_week: 0,
            longest_interruption: Duration::from_secs(300),
            resource: Resource::Cpu,
            usage: &[],
            allocation: Size(8.0),
            under_pressure: false,
            waiting: None,
            more_can_wait: false,
            throttled: None,
            overhead: Size::ZERO,
            min: Size(1.0),
            max: Size(16.0),
            grain: Size(1.0),
            step_down: Size(1.0),
            has_lead: false,
            settings: &rule,
        };
        let adaptive = Want {
            amount: Size(adaptive),
            enough: Size(adaptive),
            need: Size(0.3),
            reason: Reason::Fits,
            outlook: Some(Outlook {
                grows_at: None,
                grows_after: Duration::ZERO,
                shrinks_below: None,
                window: None,
                patience: None,
                shrink: None,
                lower: Some(Amount::vcpus(2)),
                upper: None,
            }),
        };
        let measured = adaptive.outlook.clone();
        let want = answered(answer, &observation, Duration::from_secs(10), adaptive);
        assert!(want.enough <= want.amount);
        assert_eq!(want.outlook, measured, "whoever decides");
        want.amount.0
    }

    #[test]
    fn without_an_answer_the_vm_grows_at_once_and_shrinks_after_an_hour() {
        let wants = |cores| Ok(Amount::vcpus(cores));
        let good = ProgramAnswer::after_answer(None, wants(5), ASKED);
        let failed = ProgramAnswer::after_answer(Some(&good), Err("has ended".into()), ASKED);
        let later = ASKED + Duration::from_secs(1800);
        let still_failed = ProgramAnswer::after_answer(Some(&failed), Err("is gone".into()), later);
        let (minute, hour) = (Duration::from_secs(60), Duration::from_secs(3600));
        assert_eq!(amount(Some(&good), Duration::from_secs(2), 1.0), 5.0);
        assert_eq!([1.0, 12.0].map(|size| amount(None, minute, size)), [8.0; 2]);
        for answer in [Some(&good), Some(&failed), Some(&still_failed)] {
            assert_eq!(amount(answer, minute, 1.0), 8.0, "{answer:?}");
            assert_eq!(amount(answer, minute, 12.0), 12.0, "{answer:?}");
        }
        for answer in [&good, &failed, &still_failed] {
            assert_eq!(amount(Some(answer), hour, 1.0), 1.0, "{answer:?}");
        }
    }

    #[test]
    fn an_answer_to_keep_the_size_applies_until_it_is_outdated() {
        let keeps = ProgramAnswer::Keeps { asked: ASKED };
        let after = |seconds| amount(Some(&keeps), Duration::from_secs(seconds), 12.0);
        assert_eq!([10, 11].map(after), [8.0, 12.0]);
    }
}
