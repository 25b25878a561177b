//! Floors and caps on the size that a policy wants, and the function that applies them.
//!
//! [`super::need`] lists them. They apply in that order, so a later one wins: the caps for a surplus come first, and every floor can
//! overrule them. Taking the highest floor at once would not do, because some floors exist only for a guest that grows anyway, or only
//! for one that does not.

use vm_autoscale_model::{BoundCause, BoundSide, Moment, Reason, Resource, Size, SizeBound};

use super::methods::UsableMethod;
use crate::policy::Want;

/// A floor or a cap.
pub(super) struct Bound {
    side: BoundSide,
    pub(super) cause: BoundCause,
    pub(super) size: Size,
    /// The end of the bound, if it is known.
    pub(super) until: Option<Moment>,
    /// The new value of [`Wanted::enough`].
    enough: Option<Size>,
    explains: Explains,
}

/// When a bound becomes the reason for the wanted size.
enum Explains {
    Never,
    IfItMoves(Reason),
    Always(Reason),
}

impl Bound {
    pub(super) fn floor(cause: BoundCause, size: Size) -> Self {
        Self {
            side: BoundSide::Floor,
            cause,
            size,
            until: None,
            enough: None,
            explains: Explains::Never,
        }
    }

    pub(super) fn cap(cause: BoundCause, size: Size) -> Self {
        Self { side: BoundSide::Cap, ..Self::floor(cause, size) }
    }

    /// The floor or the cap that turns the `wanted` size into `size`.
    pub(super) fn exactly(cause: BoundCause, size: Size, wanted: &Wanted) -> Self {
        if size < wanted.size { Self::cap(cause, size) } else { Self::floor(cause, size) }
    }

    /// Gives the `reason` to a size that this bound moves.
    pub(super) fn because(mut self, reason: Reason) -> Self {
        self.explains = Explains::IfItMoves(reason);
        self
    }

    /// Gives the `reason` also to a size that is within the bound already.
    pub(super) fn always_because(mut self, reason: Reason) -> Self {
        self.explains = Explains::Always(reason);
        self
    }

    pub(super) fn with_enough(mut self, enough: Size) -> Self {
        self.enough = Some(enough);
        self
    }

    pub(super) fn until(mut self, end: Moment) -> Self {
        self.until = Some(end);
        self
    }
}

/// The size that a guest should have: that of its policy, within the bounds so far.
pub(super) struct Wanted {
    /// The present size if nothing is to change.
    pub(super) size: Size,
    /// See [`Want::enough`].
    pub(super) enough: Size,
    pub(super) reason: Reason,
    /// Each bound, and whether it has moved the size.
    bounds: Vec<(Bound, bool)>,
}

impl Wanted {
    pub(super) fn by_policy(want: &Want) -> Self {
        Self {
            size: want.amount,
            enough: want.enough,
            reason: want.reason.clone(),
            bounds: Vec::new(),
        }
    }

    pub(super) fn apply(&mut self, bounds: impl IntoIterator<Item = Bound>) {
        for bound in bounds {
            let moves = match bound.side {
                BoundSide::Floor => self.size < bound.size,
                BoundSide::Cap => self.size > bound.size,
            };
            if moves {
                self.size = bound.size;
            }
            match &bound.explains {
                Explains::IfItMoves(reason) if moves => self.reason = reason.clone(),
                Explains::Always(reason) => self.reason = reason.clone(),
                Explains::IfItMoves(_) | Explains::Never => {}
            }
            self.enough = bound.enough.unwrap_or(self.enough);
            self.bounds.push((bound, moves));
        }
    }

    pub(super) fn bounds(&self) -> impl Iterator<Item = &Bound> {
        self.bounds.iter().map(|(bound, _)| bound)
    }

    pub(super) fn has_bound(&self, cause: BoundCause) -> bool {
        self.bounds().any(|bound| bound.cause == cause)
    }

    /// Whether nothing has asked for the present size of the guest, or for more.
    pub(super) fn is_unasked(&self, method: &UsableMethod) -> bool {
        self.reason == Reason::Fits || self.size < method.allocation
    }

    /// The bounds as a verdict has them.
    pub(super) fn shown(&self, resource: Resource) -> Vec<SizeBound> {
        let shown = |(bound, moves): &(Bound, bool)| SizeBound {
            side: bound.side,
            size: resource.amount(bound.size),
            cause: bound.cause,
            overrules: *moves,
        };
        self.bounds.iter().map(shown).collect()
    }
}
