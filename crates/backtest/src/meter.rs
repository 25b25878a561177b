//! Simulates the measurements of the agent: never more than the allocation, and no data of the future.

use std::time::Duration;

use super::trace::{Demand, Piece};
use vm_autoscale_model::Cores;

/// The usage in a time span, in cores or mebibytes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Usage {
    /// The length of the time span; zero for memory, which is read at one time.
    pub span: Duration,
    /// The mean usage, limited by the allocation.
    pub value: f64,
}

/// Measures the usage of a need, forwards in time.
#[derive(Debug)]
pub struct Meter<'a> {
    demand: &'a Demand,
    at: usize,
    samples: Vec<Usage>,
    /// The part of the measured time in which the VM used its whole allocation.
    full_ms: i64,
    /// The need above the allocation in that time, in core-milliseconds.
    unmet: f64,
}

impl<'a> Meter<'a> {
    pub fn new(demand: &'a Demand) -> Self {
        Self { demand, at: 0, samples: Vec::new(), full_ms: 0, unmet: 0.0 }
    }

    /// The samples since the last [`Meter::clear`], oldest first; an interruption in the history discards the samples before it.
    pub fn samples(&self) -> &[Usage] {
        &self.samples
    }

    /// The fraction of that time in which the VM used its whole allocation, 0 to 1.
    pub(super) fn full_fraction(&self) -> f64 {
        self.per_millisecond(self.full_ms as f64)
    }

    /// The mean need above the allocation in that time. Under a CPU limit, the threads of a guest wait for this much.
    pub(super) fn mean_unmet(&self) -> Cores {
        Cores::from_f64(self.per_millisecond(self.unmet))
    }

    fn per_millisecond(&self, sum: f64) -> f64 {
        let span: Duration = self.samples.iter().map(|sample| sample.span).sum();
        sum / span.as_millis().max(1) as f64
    }

    /// Forgets the time in which the VM was full. The daemon does not count throttling under an earlier limit either.
    pub(super) fn forget_throttling(&mut self) {
        self.full_ms = 0;
    }

    /// Starts a new measurement.
    pub fn clear(&mut self) {
        self.samples.clear();
        self.full_ms = 0;
        self.unmet = 0.0;
    }

    /// The end of the constant usage after `from`: for CPU the last time with the same reading, for memory the first
    /// time with another reading.
    pub fn constant_until(&mut self, from: i64) -> i64 {
        match self.piece_at(from) {
            Some(piece) if piece.start > from => piece.start,
            Some(piece) => piece.end,
            None => from,
        }
    }

    /// Measures the memory in use at `now` with the allocation `held`.
    pub fn memory(&mut self, now: i64, held: f64) {
        if let Some(piece) = self.piece_at(now).filter(|piece| piece.start <= now) {
            self.samples.push(Usage { span: Duration::ZERO, value: piece.value.min(held) });
        }
    }

    /// The piece at `time`, or the next one.
    fn piece_at(&mut self, time: i64) -> Option<Piece> {
        loop {
            let piece = self.demand.piece(self.at)?;
            if time < piece.end {
                return Some(piece);
            }
            self.at += 1;
        }
    }

    /// Measures the CPU usage from `before` to `now` with the allocation `held`: means over whole seconds. Seconds with
    /// the same usage are one sample.
    pub fn cpu(&mut self, before: i64, now: i64, held: f64) {
        let mut from = before;
        while from < now {
            let Some(piece) = self.piece_at(from) else {
                break;
            };
            if piece.start > from {
                // A part of the time is unknown: discard the samples.
                self.clear();
                from = piece.start;
                continue;
            }
            let whole = (piece.end.min(now) - from) / 1000 * 1000;
            let (to, value) = if whole > 0 {
                self.count_full(piece.value, held, whole);
                (from + whole, piece.value.min(held))
            } else {
                let to = now.min(from + 1000);
                (to, self.mean(from, to, held))
            };
            self.samples.push(Usage {
                span: Duration::from_millis(u64::try_from(to - from).unwrap_or(0)),
                value,
            });
            from = to;
        }
    }

    /// The mean of a second in which the need changes.
    fn mean(&mut self, from: i64, to: i64, held: f64) -> f64 {
        let mut sum = 0.0;
        let mut at = from;
        while at < to {
            let Some(piece) = self.piece_at(at) else {
                break;
            };
            at = at.max(piece.start);
            if at >= to {
                break;
            }
            let end = piece.end.min(to);
            self.count_full(piece.value, held, end - at);
            sum += piece.value.min(held) * (end - at) as f64;
            at = end;
        }
        sum / (to - from).max(1) as f64
    }

    fn count_full(&mut self, wanted: f64, held: f64, ms: i64) {
        if wanted >= held - 1e-9 {
            self.full_ms += ms;
            self.unmet += (wanted - held).max(0.0) * ms as f64;
        }
    }
}
