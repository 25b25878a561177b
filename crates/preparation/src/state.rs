//! Classifies one resource of a guest. Other tools change a guest without telling us, so its state follows from comparing its
//! file with the editions in its record, in two steps.
//!
//! First, [`Evidence::base`] finds the edition from which the file descends:
//!
//! | evidence | base |
//! |---|---|
//! | a new `vmgenid`, or the editions are only in the notes | the edition that the snapshot, the backup or the clone has |
//! | the newest edition was pending, and no longer is, without having become active | the edition before it: somebody has pressed Revert |
//! | otherwise | the newest edition |
//!
//! Then each option that differs from the base is an edit, unless the record shows that this program has caused the difference.
//! The edits apply to the plain values of the base, as they would in a guest without a preparation.

use crate::file::{
    GuestFile, Values, agree, are_same, number, options, overlay, parse, resource_of, top,
};
use crate::record::{Edition, History, Record, Written};
use vm_autoscale_model::{Resource, SizeOption};

/// The state of one resource at the guest's next start.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum State {
    /// All values are the admin's.
    Plain(Edition),
    /// The file has this preparation.
    Prepared(Edition),
    /// The file should have this edition, and lacks a value of it.
    Incomplete(Edition),
    /// Another tool has put the size of this plain edition back, and has left a value of the preparation.
    TakenBack(Edition),
    /// An admin has set another size in a prepared VM.
    Edited(Box<Edit>),
}

/// An edit of a prepared VM.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Edit {
    /// The preparation before the edit.
    pub(crate) base: Edition,
    /// What the VM would have if it had not been prepared.
    pub(crate) as_size: Edition,
    /// What the VM has until it is prepared for that size.
    pub(crate) as_is: Edition,
    pub(crate) kind: EditKind,
}

/// The options that an admin has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EditKind {
    /// Only `cores` or `memory`.
    Ceiling,
    /// Only the option that holds the VM. Proxmox VE applies it at once.
    Holder,
    /// Both, or the sockets.
    Size,
}

impl State {
    /// The edition that applies.
    pub(crate) fn edition(&self) -> &Edition {
        match self {
            Self::Plain(edition)
            | Self::Prepared(edition)
            | Self::Incomplete(edition)
            | Self::TakenBack(edition) => edition,
            Self::Edited(edit) => &edit.as_is,
        }
    }

    /// Whether the file has a value that only a preparation explains.
    pub(crate) fn is_prepared(&self) -> bool {
        matches!(self, Self::TakenBack(_)) || self.edition().is_prepared()
    }

    fn of(edition: Edition, now: &Values) -> Self {
        if !are_same(now, &edition.written) {
            Self::Incomplete(edition)
        } else if edition.is_prepared() {
            Self::Prepared(edition)
        } else {
            Self::Plain(edition)
        }
    }

    fn taken_back(plain: Edition, now: &Values) -> Self {
        if are_same(now, &plain.written) {
            Self::Plain(plain)
        } else {
            Self::TakenBack(plain)
        }
    }
}

/// Where the editions of a guest come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Record,
    /// The record of a change that was killed after it had written the file.
    Intent,
    /// The line in the notes of a copy.
    Notes,
}

/// How the file has come to its base.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Newest,
    Reverted,
    Restored,
}

#[derive(Debug, Clone)]
pub(crate) struct Classified {
    pub(crate) state: State,
    pub(crate) origin: Origin,
    /// The history with what the file has shown: its base is the newest edition.
    pub(crate) history: History,
}

/// All that the state of one resource depends on.
pub(crate) struct Evidence<'a> {
    pub(crate) file: &'a GuestFile<'a>,
    pub(crate) record: &'a Record,
    pub(crate) source: Source,
    pub(crate) history: &'a History,
    /// The editions in the notes, which come back with a backup.
    pub(crate) noted: &'a [Edition],
    pub(crate) resource: Resource,
}

impl<'a> Evidence<'a> {
    pub(crate) fn classify(&self) -> Classified {
        let (file, now) = (self.file, self.file.next(self.resource));
        let (base, origin) = self.base(&now);
        let mut base = base.cloned().or_else(|| self.before_first_edition(&now));
        if let Some(base) = &mut base {
            self.adopt_unconfirmed_holder(base, &now);
        }
        let state = match &base {
            Some(base) => self.compare(base, origin, &now),
            None => State::Plain(Edition::new(file, now.clone(), now.clone())),
        };

        let mut history = self.history.clone();
        if !history.editions.is_empty() {
            let base = base.unwrap_or_else(|| state.edition().clone());
            let running = file.running(self.resource);
            // A value can also be missing because a command of the agent has replaced it while it was pending.
            let has_new_ceiling = |earlier: &Edition| !agree(&running, &earlier.written, top(&now));
            let has_started = !options(self.resource).iter().any(|it| file.is_pending(*it))
                && (!matches!(state, State::Incomplete(_))
                    || history.running().is_some_and(has_new_ceiling))
                || are_same(&running, &base.written);
            history.is_pending &= origin == Origin::Newest && !has_started;
            history.generation.clone_from(&file.config.generation);
            history.push(base);
            // A new snapshot alone causes no write.
            if history != *self.history {
                history.snapshots = self.history.snapshots_in(file);
            }
        }
        Classified {
            state,
            origin,
            history,
        }
    }

    /// The edition from which the file with the values `now` descends.
    fn base(&self, now: &Values) -> (Option<&'a Edition>, Origin) {
        let (file, history) = (self.file, self.history);
        let Some(newest) = history.editions.last() else {
            return (None, Origin::Newest);
        };
        let is_restored = match &history.generation {
            _ if self.source == Source::Notes => true,
            Some(_) => history.generation != file.config.generation,
            None => self.has_restored_values(newest, now),
        };
        match history.running() {
            _ if is_restored => (self.restored(), Origin::Restored),
            Some(running) if self.is_reverted(running, newest, now) => {
                (Some(running), Origin::Reverted)
            }
            _ => (Some(newest), Origin::Newest),
        }
    }

    /// Whether a VM without a known `vmgenid` has all values of an earlier preparation, or those of its last snapshot.
    fn has_restored_values(&self, newest: &Edition, now: &Values) -> bool {
        let (file, resource) = (self.file, self.resource);
        let is_earlier = |values: Values| {
            let mut prepared = self.history.editions.iter().filter(|it| it.is_prepared());
            prepared.any(|edition| are_same(&values, &edition.written))
        };
        let is_snapshot = |then: Values| are_same(&then, &file.active(resource));
        // A rollback drops all pending values.
        let still_waits = |option| file.is_pending(option) && agree(now, &newest.written, option);
        !agree(now, &newest.written, top(now))
            && !file.is_pending(top(now))
            && !options(resource).into_iter().any(still_waits)
            && (is_earlier(file.active(resource))
                || is_earlier(file.noted(resource))
                || file.in_parent(resource).is_some_and(is_snapshot))
    }

    /// Whether the pending values of the `newest` edition were dropped, so that the VM keeps the `running` one.
    fn is_reverted(&self, running: &Edition, newest: &Edition, now: &Values) -> bool {
        let Some(first) = running.differences(&newest.written).first().copied() else {
            return false;
        };
        // `qm set --revert` can name one option alone, and a holder that the VM happened to have was never pending. A pending
        // deletion of the holder makes the ceiling a size.
        let is_left_over = |option: &SizeOption| {
            *option != first && agree(now, &newest.written, *option) && newest.is_prepared()
        };
        !self.file.is_pending(first)
            && !self.is_overwritten(first, now)
            && running.differences(now).iter().all(is_left_over)
    }

    /// The edition that a rollback, a restore or a clone has brought. If the record does not know the snapshot, and the agent had
    /// scaled the VM then, this is the newest preparation with its ceiling.
    fn restored(&self) -> Option<&'a Edition> {
        let (file, resource) = (self.file, self.resource);
        let editions = || self.history.editions.iter().chain(self.noted).rev();
        // The power cycle of a rollback ends an interim edition, if the final one has the same ceiling.
        let lasting = |edition: &'a Edition| {
            let is_final = |it: &&Edition| {
                !it.is_interim
                    && it.is_prepared()
                    && are_same(&it.plain, &edition.plain)
                    && agree(&it.written, &edition.written, top(&edition.written))
            };
            let found = editions().find(is_final);
            found.filter(|_| edition.is_interim).unwrap_or(edition)
        };
        let recorded = (file.lines.parent()).and_then(|it| self.history.edition_in(&it));
        let recorded = recorded.map(lasting);
        let (active, noted) = (file.active(resource), file.noted(resource));
        let parent = file.in_parent(resource);
        let then = parent.as_ref().unwrap_or(&active);
        let exact = |values: &Values| editions().find(|it| are_same(values, &it.written));
        let has_ceiling = |edition: &&Edition| {
            agree(then, &edition.written, top(then))
                && edition.holder.is_some_and(|holder| is_held(then, holder))
        };
        // The ceiling can have been edited since.
        let has_holder = |edition: &&Edition| {
            let values = [then, &noted];
            edition.holder.is_some_and(|holder| {
                is_held(then, holder) && values.iter().any(|it| agree(it, &edition.written, holder))
            })
        };
        let mut recent = self.history.editions.last().into_iter().chain(self.noted);
        let from_backup = parent.is_none();
        // An admin can also set a new `vmgenid` long after the snapshot. The VM then keeps its values.
        let is_unchanged = (self.history.active()).is_some_and(|it| are_same(&active, &it.written))
            && !agree(&active, then, top(then));
        (recorded.filter(|_| !is_unchanged))
            .or_else(|| exact(&noted).filter(|_| from_backup))
            .or_else(|| exact(&active))
            .or_else(|| exact(then))
            .or_else(|| self.noted.iter().find(has_ceiling).filter(|_| from_backup))
            .or_else(|| {
                editions()
                    .filter(has_ceiling)
                    .min_by_key(|it| it.is_interim)
            })
            .or_else(|| {
                editions().find(|it| !it.is_prepared() && agree(then, &it.written, top(then)))
            })
            .or_else(|| recent.find(has_holder))
            .or(self.noted.first().filter(|_| from_backup))
    }

    /// The plain edition of a snapshot that is older than all editions. The baseline has the values of the newest preparation, so
    /// it takes the agent's `shares: 0` for the admin's, and its `balloon` or `vcpus` can be above the ceiling of the snapshot.
    fn before_first_edition(&self, now: &Values) -> Option<Edition> {
        let (file, newest) = (self.file, self.history.editions.last()?);
        let plain = file.fitted(overlay(&newest.plain, now, &[top(now)]));
        let has_admins_holder = agree(&plain, &file.active(self.resource), newest.holder?);
        (has_admins_holder || !file.fits(now)).then(|| Edition::new(file, plain.clone(), plain))
    }

    /// Leaves a copy the smaller size that the agent had given to its source, if only its notes name the configured one.
    fn adopt_unconfirmed_holder(&self, base: &mut Edition, now: &Values) {
        let noted = self.file.noted(self.resource);
        let holder = base.holder.filter(|it| agree(&noted, &base.written, *it));
        if let (Some(holder), Source::Notes) = (holder, self.source)
            && !self.file.is_pending(holder)
        {
            base.written = overlay(&base.written, now, &[holder]);
        }
    }

    fn written(&self, option: SizeOption) -> Option<&Written> {
        self.record.written.get(option.name())
    }

    /// Whether a command of the agent has replaced our pending value of `option`, and nobody has set another one since.
    fn is_overwritten(&self, option: SizeOption, now: &Values) -> bool {
        let running = self.history.running();
        self.written(option).is_some_and(|it| it.is_overwritten)
            && (self.file.starts_scaled(option)
                || running.is_none_or(|running| agree(now, &running.written, option)))
    }

    /// Whether this program has caused the difference between `now` and `base` in `option`.
    fn is_explained(
        &self,
        option: SizeOption,
        base: &Edition,
        origin: Origin,
        now: &Values,
    ) -> bool {
        let (file, resource) = (self.file, self.resource);
        let at_start = file.at_start(resource);
        let is_as_written = self.written(option).is_some_and(|written| {
            parse(option, written.to.as_deref()) == number(&at_start, option)
        });
        // Between a rollback and its repair, the agent can give the VM the size that it had before.
        let mut before = self
            .history
            .editions
            .last()
            .into_iter()
            .chain(self.history.running());
        let stale = before.find(|edition| {
            self.source != Source::Notes && agree(&edition.written, &at_start, option)
        });
        match origin {
            Origin::Newest => {
                // A repair lowers `vcpus` to fewer `cores`.
                let is_repaired = base.is_prepared() && !agree(now, &base.written, top(now));
                let is_unfinished = self.source == Source::Intent;
                let is_newest = agree(&at_start, &base.written, option);
                self.is_overwritten(option, now)
                    || is_unfinished && file.starts_scaled(option)
                    || is_as_written && option == SizeOption::Vcpus && is_repaired
                    || is_as_written && self.history.is_pending && is_newest
            }
            Origin::Reverted => true,
            // The baseline is newer than a snapshot or a backup, which can have any size that the agent has set.
            Origin::Restored if !base.is_prepared() => {
                let is_scaled = |option| file.starts_scaled(option) && self.source != Source::Notes;
                option != top(now)
                    && (is_scaled(option)
                        || stale.is_some_and(|it| !agree(&it.plain, &at_start, option))
                        || option == SizeOption::Shares && is_scaled(SizeOption::Balloon))
            }
            Origin::Restored => {
                let is_from = |then: Values| agree(&then, &at_start, option);
                base.holder == Some(option)
                    && is_held(&at_start, option)
                    && !file.is_pending(option)
                    && (file.is_scaled(option) && self.source != Source::Notes
                        || stale.is_some()
                        || file.in_parent(resource).is_some_and(is_from)
                        || agree(&file.noted(resource), &base.written, option))
            }
        }
    }

    fn compare(&self, base: &Edition, origin: Origin, now: &Values) -> State {
        let file = self.file;
        let mut edits = base.differences(now);
        edits.retain(|option| !self.is_explained(*option, base, origin, now));
        // Some dialogs and tools delete `shares` with each edit of the memory. That is no wish for auto-ballooning up to the ceiling.
        let keeps_ceiling = !edits.contains(&SizeOption::Memory)
            && (!edits.contains(&SizeOption::Balloon)
                || number(now, SizeOption::Balloon)
                    .is_some_and(|size| size > 0 && Some(size) < number(now, SizeOption::Memory)));
        if base.holder.is_some() && keeps_ceiling && number(now, SizeOption::Shares).is_none() {
            edits.retain(|option| *option != SizeOption::Shares);
        }
        let has_other_sockets = self.resource == Resource::Cpu && base.sockets != file.sockets();
        let mut plain = file.fitted(overlay(&base.plain, now, &edits));
        // Proxmox VE accepts a `memory` below our `balloon` only with a new `balloon`. That is not meant as a minimum.
        if base.holder == Some(SizeOption::Balloon)
            && number(&base.plain, SizeOption::Balloon).is_none()
            && edits.contains(&SizeOption::Memory)
            && number(now, SizeOption::Balloon) == number(now, SizeOption::Memory)
        {
            plain.insert(SizeOption::Balloon, None);
        }
        let written = file.fitted(overlay(&base.written, now, &edits));

        if edits.is_empty() && !has_other_sockets {
            let is_given_up = if base.is_prepared() {
                base.is_interim && !base.has_ceiling(file)
            } else {
                origin == Origin::Reverted
            };
            return if is_given_up {
                State::taken_back(base.unprepared(file, plain), now)
            } else {
                State::of(base.clone(), now)
            };
        }
        let Some(holder) = base.holder else {
            return State::of(base.followed_by(file, plain, written), now);
        };

        let is_deleted = number(&written, holder).is_none_or(|value| value == 0);
        let kind = match (edits.contains(&top(now)), edits.contains(&holder)) {
            (true, false) if !has_other_sockets && !is_deleted => EditKind::Ceiling,
            (false, true) if !has_other_sockets => EditKind::Holder,
            (false, false) if !has_other_sockets => {
                let (plain, written) = (plain, written);
                return State::of(
                    Edition {
                        plain,
                        written,
                        ..base.clone()
                    },
                    now,
                );
            }
            _ => EditKind::Size,
        };
        let held = file.size(&written);
        let as_is = Edition {
            size: if edits.contains(&holder) && !is_deleted {
                held
            } else {
                base.size
            },
            holder: base.holder.filter(|_| !are_same(&plain, &written)),
            ..base.followed_by(file, plain.clone(), written.clone())
        };
        let as_size = match held {
            _ if is_deleted => overlay(&plain, now, &[top(now)]),
            Some(held) if kind == EditKind::Holder && base.has_ceiling(file) => {
                // A tool has set the values that the VM once had, whose ceiling happens to be the present one.
                let has_values = |it: &&Edition| {
                    [top(now), holder]
                        .iter()
                        .all(|option| agree(&it.plain, now, *option))
                };
                if let Some(earlier) = self.history.editions.iter().rfind(has_values) {
                    return State::taken_back(base.unprepared(file, earlier.plain.clone()), now);
                }
                if Some(held) == base.size {
                    return State::of(
                        Edition {
                            written,
                            ..base.clone()
                        },
                        now,
                    );
                }
                // A tool has repeated the minimum that the VM had before its preparation.
                if agree(now, &base.plain, holder) {
                    return State::Incomplete(base.clone());
                }
                let resized = file.resized(&base.plain, held);
                // The sockets have equal numbers of cores, and a CPU limit has fractions.
                let is_exact = file.size(&resized) == Some(held);
                overlay(
                    &resized,
                    now,
                    if is_exact {
                        &[]
                    } else {
                        std::slice::from_ref(&holder)
                    },
                )
            }
            _ => plain,
        };
        let as_size = base.unprepared(file, as_size);
        if as_size.size == base.size || are_same(now, &as_size.written) && !base.has_ceiling(file) {
            return State::taken_back(as_size, now);
        }
        State::Edited(Box::new(Edit {
            base: base.clone(),
            as_size,
            as_is,
            kind,
        }))
    }
}

/// Whether `holder` decides the size of a VM with `values`.
fn is_held(values: &Values, holder: SizeOption) -> bool {
    number(values, holder).is_some_and(|value| value > 0)
        && (resource_of(values) == Resource::Cpu || number(values, SizeOption::Shares) == Some(0))
}
