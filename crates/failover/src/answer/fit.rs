//! Whether one node has enough memory for its own guests and those that arrive, and what would help if not.
//!
//! The answer "yes, with ballooning" has two conditions. After the failover, all guests fit at their peaks. During it,
//! the balloons of the node's own VMs free memory at least as fast as the booting guests take it. All page caches count
//! as full.

use std::cmp::Reverse;

use vm_autoscale_decide::BALLOON_FREES;
use vm_autoscale_model::failover::{Boot, FailoverAnswer, GuestFacts, Takeover};
use vm_autoscale_model::{Amount, GuestKind, Mib, sufficient_size};

/// The memory of a QEMU process beside that of its guest.
const QEMU: Mib = Mib(192);

/// The seconds between two starts. HA starts four guests at a time, and each start takes seconds.
const BETWEEN_STARTS: f64 = 1.0;
/// The seconds from a start until the guest's programs allocate memory.
const BOOTS: f64 = 5.0;
/// The MiB a second that its programs and its page cache then take together.
const GUEST_TAKES: f64 = 400.0;
/// The seconds from a start for which memory lacks until the balloons of the other VMs move.
const REACTS: f64 = 3.0;
/// The seconds from a boot until the guest's own balloon moves. The agent reclaims nothing from a guest whose need is rising
/// fast, as it does while the programs load.
const LOADS: f64 = 15.0;

/// The memory that one guest takes on one node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Footprint<'a> {
    pub(super) guest: &'a GuestFacts,
    /// A VM at its configured size, and a container at its peak with headroom.
    pub(super) size: Mib,
    /// The size after the agent has reclaimed all that it can.
    pub(super) least: Mib,
    /// [`Boot::MakesRoom`] also for a guest that runs already, or that an admin starts.
    boot: Boot,
    /// Whether an agent with the guest's settings works on the node.
    has_agent: bool,
}

impl<'a> Footprint<'a> {
    /// The footprint of a guest on its own node.
    pub(super) fn resident(guest: &'a GuestFacts, has_agent: bool) -> Self {
        Self::new(guest, guest.size, Boot::MakesRoom, has_agent)
    }

    /// The footprint of a guest that starts on another node.
    pub(super) fn arrival(guest: &'a GuestFacts, has_agent: bool) -> Self {
        let boot = match (guest.ha.is_some(), guest.boot) {
            (true, Boot::Sudden(all)) => Boot::Sudden(all + QEMU),
            (true, boot) => boot,
            (false, _) => Boot::MakesRoom,
        };
        Self::new(guest, guest.next_size, boot, has_agent)
    }

    /// The footprint of an arrival whose hookscript frees its memory first.
    pub(super) fn after_making_room(self) -> Self {
        Self { boot: Boot::MakesRoom, ..self }
    }

    fn new(guest: &'a GuestFacts, size: Mib, boot: Boot, has_agent: bool) -> Self {
        // A container occupies only what it uses, and the node can drop its page cache.
        let at_peak = if guest.kind == GuestKind::Lxc { sufficient(guest) } else { None };
        let size = at_peak.map_or(size, |peak| peak.min(size)) + overhead(guest);
        let in_full = Self { guest, size, least: size, boot, has_agent };
        let with_ballooning = if guest.managed { in_full.with_ballooning() } else { None };
        with_ballooning.unwrap_or(in_full)
    }

    /// The footprint if the guest were managed; `None` if no memory can be reclaimed from it on this node.
    fn with_ballooning(self) -> Option<Self> {
        // Windows takes all its memory back at each reboot.
        let stays_reclaimed = self.has_agent && !matches!(self.guest.boot, Boot::Sudden(_));
        let least = self.guest.least? + overhead(self.guest);
        stays_reclaimed.then(|| Self { least: least.min(self.size), ..self })
    }

    /// The footprint after one `rightsize`; `None` if that would not reduce it.
    fn made_smaller(self) -> Option<Self> {
        let size = self.guest.recommended? + overhead(self.guest);
        (size < self.size).then(|| Self {
            size,
            least: self.least.min(size),
            boot: match self.boot {
                Boot::Sudden(all) => Boot::Sudden(size + all.saturating_sub(self.size)),
                boot => boot,
            },
            ..self
        })
    }

    /// The most memory that the guest takes without ballooning.
    fn most(self) -> Mib {
        match self.boot {
            Boot::Sudden(all) => all.max(self.size),
            Boot::Gradual | Boot::MakesRoom => self.size,
        }
    }

    /// The memory that the guest occupies `seconds` after its start. Its page cache grows until its balloon has inflated.
    fn taken(self, seconds: f64) -> f64 {
        let size = self.size.as_f64();
        let least = self.least.as_f64();
        let up = seconds - BOOTS;
        match self.boot {
            Boot::Sudden(all) if seconds >= 0.0 => all.as_f64(),
            Boot::Sudden(_) | Boot::MakesRoom => 0.0,
            Boot::Gradual => {
                let wants = up * GUEST_TAKES;
                let has = (size - (up - LOADS) * BALLOON_FREES).clamp(least, size);
                wants.clamp(0.0, has)
            }
        }
    }

    /// The seconds after its start at which [`Self::taken`] is largest.
    fn turns(self) -> f64 {
        let size = self.size.as_f64();
        let meets_balloon = (size + LOADS * BALLOON_FREES) / (GUEST_TAKES + BALLOON_FREES);
        let meets_balloon = meets_balloon.min(size / GUEST_TAKES);
        match self.boot {
            Boot::Gradual => BOOTS + meets_balloon.max(self.least.as_f64() / GUEST_TAKES),
            Boot::Sudden(_) | Boot::MakesRoom => 0.0,
        }
    }
}

fn overhead(guest: &GuestFacts) -> Mib {
    match guest.kind {
        GuestKind::Qemu => QEMU,
        GuestKind::Lxc => Mib::ZERO,
    }
}

/// The recommended size, if the peak of `guest` is known.
pub(super) fn sufficient(guest: &GuestFacts) -> Option<Mib> {
    let size = sufficient_size(guest.kind, Amount::Memory(guest.peak?));
    Some(Mib::from_f64(size.value()))
}

/// The answer for one node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fit {
    pub(super) answer: FailoverAnswer,
    pub(super) lacks: Mib,
    /// Whether memory is missing only while the guests boot.
    pub(super) is_too_fast: bool,
}

/// Judges a node that has `capacity` for guests. The `arrivals` are in the order of their starts.
pub(super) fn fit(capacity: Mib, residents: &[Footprint<'_>], arrivals: &[Footprint<'_>]) -> Fit {
    let all = || residents.iter().chain(arrivals);
    if all().map(|footprint| footprint.most()).sum::<Mib>() <= capacity {
        return Fit { answer: FailoverAnswer::Yes, lacks: Mib::ZERO, is_too_fast: false };
    }
    let in_the_end = all().map(|footprint| footprint.least).sum::<Mib>().saturating_sub(capacity);
    let lacks = match in_the_end {
        Mib::ZERO => lack_during_boots(capacity, residents, arrivals),
        lacks => lacks,
    };
    Fit {
        answer: match lacks {
            Mib::ZERO => FailoverAnswer::WithBallooning,
            _ => FailoverAnswer::No,
        },
        lacks,
        is_too_fast: lacks > in_the_end,
    }
}

/// The largest deficit during the boots: the memory that the arrivals have taken, minus what was free or has been
/// reclaimed by then. Requires that the node's own guests fit into `capacity` at their smallest sizes.
fn lack_during_boots(
    capacity: Mib,
    residents: &[Footprint<'_>],
    arrivals: &[Footprint<'_>],
) -> Mib {
    let size: Mib = residents.iter().map(|footprint| footprint.size).sum();
    let least: Mib = residents.iter().map(|footprint| footprint.least).sum();
    let free = capacity.saturating_sub(size).as_f64();
    // On an overcommitted node, some memory has been reclaimed already.
    let left = size.min(capacity).saturating_sub(least).as_f64()
        / size.saturating_sub(least).as_f64().max(1.0);
    let starts = || arrivals.iter().zip((0..).map(|place: u32| f64::from(place) * BETWEEN_STARTS));
    // The agent does not know that more guests will come, so it reclaims nothing while those that have started fit.
    let mut started = 0.0;
    let first_to_lack = starts().find(|(it, _)| {
        started += it.most().as_f64();
        started > free
    });
    let balloons_move = first_to_lack.map_or(0.0, |(_, at)| at) + REACTS;
    let freed = |second: f64| {
        let by_one = (second - balloons_move).max(0.0) * BALLOON_FREES;
        let gives = |footprint: &Footprint<'_>| {
            by_one.min(footprint.size.saturating_sub(footprint.least).as_f64() * left)
        };
        residents.iter().map(gives).sum::<f64>()
    };
    let taken = |second: f64| -> f64 { starts().map(|(it, at)| it.taken(second - at)).sum() };
    // The deficit peaks when an arrival slows down, or when the first balloon moves.
    let seconds = starts().map(|(it, at)| at + it.turns()).chain([balloons_move]);
    let leads = seconds.map(|second| taken(second) - free - freed(second));
    Mib::from_f64(leads.fold(0.0, f64::max))
}

/// A change that an admin can make to one guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Measure {
    OptIn,
    MakeSmaller,
}

/// Adds to `advice` a small set of guests whose change would free the missing memory of one node. Opt-ins come first,
/// because they need no power cycle. Within each measure, the largest gain comes first.
pub(super) fn advise(
    capacity: Mib,
    residents: &[Footprint<'_>],
    arrivals: &[Footprint<'_>],
    advice: &mut Takeover,
) {
    let all = [residents, arrivals].concat();
    let mut steps = Vec::new();
    for (place, footprint) in all.iter().enumerate() {
        let mut footprint = *footprint;
        if let Some(new) = footprint.with_ballooning().filter(|new| new.least < footprint.least) {
            steps.push((Measure::OptIn, footprint.least.saturating_sub(new.least), place, new));
            footprint = new;
        }
        if let Some(new) = footprint.made_smaller() {
            // A smaller size helps even if ballooning would reach it too: more memory is free before the boots.
            let gain = footprint.least.saturating_sub(new.least);
            let gain = gain.max(Mib(footprint.size.saturating_sub(new.size).0 / 1024));
            steps.push((Measure::MakeSmaller, gain, place, new));
        }
    }
    steps.sort_by_key(|(measure, gain, ..)| (*measure, Reverse(*gain)));

    let lacks_after = |count: usize| {
        let mut all = all.clone();
        for (.., place, new) in &steps[..count] {
            all[*place] = *new;
        }
        let (residents, arrivals) = all.split_at(residents.len());
        fit(capacity, residents, arrivals).lacks
    };
    let remains = lacks_after(steps.len());
    let counts: Vec<_> = (0..steps.len()).collect();
    let count = counts.partition_point(|count| lacks_after(*count) > remains);
    for (measure, _, _, footprint) in &steps[..count] {
        match measure {
            Measure::OptIn => advice.opt_in.push(footprint.guest.id),
            Measure::MakeSmaller => advice.make_smaller.push(footprint.guest.id),
        }
    }
    advice.still_lacks_mib = advice.still_lacks_mib + lacks_after(count);
}
