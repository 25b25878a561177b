//! The steps of a running live migration or failover: the hand-over, the end of the lock, and the recovery by HA.

use crate::cluster_fs::Change;
use crate::world::{Move, NODES, World, config, vcpus_of};

impl World {
    pub(crate) fn continue_migrations(&mut self) {
        let due: Vec<(u32, Move)> =
            self.guests.iter().filter_map(|(vm, guest)| Some((*vm, guest.moving?))).collect();
        for (vm, step) in due {
            let next = match step {
                Move::Copying { to, until_ms, fails } if self.now_ms >= until_ms => {
                    self.hand_over(vm, to, fails)
                }
                Move::Arrived { at, until_ms } if self.now_ms >= until_ms => {
                    match self.fs.agreed().get(&config(at, vm)) {
                        Some(_) => self.unlock(vm, at, step),
                        // The source was cut off before its rename reached the others. An admin moves the file.
                        None => self.recover(vm, at, step),
                    }
                }
                Move::Recovering { to, until_ms } if self.now_ms >= until_ms => {
                    self.recover(vm, to, step)
                }
                going_on => Some(going_on),
            };
            if let Some(guest) = self.guests.get_mut(&vm) {
                guest.moving = next;
            }
        }
    }

    /// The end of phase 2 of a live migration: the source renames the configuration, or gives up.
    fn hand_over(&mut self, vm: u32, to: usize, fails: bool) -> Option<Move> {
        let from = self.guests.get(&vm)?.on?;
        if !self.fs.is_up(from) {
            return None;
        }
        if self.is_frozen(from) {
            let until_ms = self.frozen_until_ms[from];
            return Some(Move::Copying { to, until_ms, fails });
        }
        let reaches = self.fs.are_connected(from, to) && self.fs.is_up(to);
        let moved = !fails && reaches && {
            let rename = Change::Rename { from: config(from, vm), to: config(to, vm) };
            self.send(from, rename).is_ok()
        };
        let now = self.now_ms;
        if !moved {
            return self.unlock(vm, from, Move::Arrived { at: from, until_ms: now });
        }
        if let Some(guest) = self.guests.get_mut(&vm) {
            (guest.on, guest.since_ms) = (Some(to), now);
        }
        self.completed_moves += 1;
        Some(Move::Arrived { at: to, until_ms: now + 500 + self.dice.below(3_000) })
    }

    fn unlock(&mut self, vm: u32, node: usize, again: Move) -> Option<Move> {
        let path = config(node, vm);
        let Some(text) = self.text(node, &path) else {
            return self.fs.is_up(node).then_some(again);
        };
        let open: String = text
            .lines()
            .filter(|line| !line.starts_with("lock:"))
            .map(|line| format!("{line}\n"))
            .collect();
        if self.put(node, &path, &open) { None } else { Some(again) }
    }

    /// HA takes the VM of a dead node: another one renames its configuration, without a leftover lock, and starts it.
    fn recover(&mut self, vm: u32, to: usize, again: Move) -> Option<Move> {
        let agreed = self.fs.agreed();
        let from = (0..NODES.len()).find(|node| agreed.get(&config(*node, vm)).is_some())?;
        if !self.fs.is_quorate(to) {
            return Some(again);
        }
        let rename = Change::Rename { from: config(from, vm), to: config(to, vm) };
        // The configuration is already there if the death of the node undid the rename of a migration.
        if from != to && self.send(to, rename).is_err() {
            return Some(again);
        }
        let text = self.text(to, &config(to, vm)).unwrap_or_default();
        let now = self.now_ms;
        if let Some(guest) = self.guests.get_mut(&vm) {
            (guest.on, guest.since_ms) = (Some(to), now);
            guest.vcpus = vcpus_of(&text);
        }
        self.completed_moves += 1;
        self.unlock(vm, to, Move::Arrived { at: to, until_ms: now })
    }
}
