//! Generated loads for the demo and for tests. No load is a recording of a machine.
//!
//! A load starts on a Monday at 00:00 and has one point for each minute. The same seed gives the same load.

use std::f64::consts::PI;
use std::fmt::Write;

use fastrand::Rng;

/// The minutes of a day.
pub const DAY: usize = 24 * 60;

/// The course of a load over time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// Rises in the morning and falls in the evening. The weekend has a third of the load.
    Office,
    /// Nearly idle, with about eight bursts of 5 to 25 minutes a day.
    Bursts,
    /// Little CPU. The memory rises for a day, until the program is restarted at 04:00.
    Leak,
    /// Nearly idle, except for a job from 02:00 to 03:30.
    NightlyJob,
}

/// The parameters of a generated load.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// The course over time.
    pub shape: Shape,
    /// The seed of the noise and of the bursts.
    pub seed: u64,
    /// The most cores that the load can want.
    pub cores: f64,
    /// The most memory that the load can want, in MiB.
    pub memory_mib: f64,
}

/// The demand in one minute.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Point {
    /// The CPU in cores.
    pub cores: f64,
    /// The memory in MiB.
    pub memory_mib: f64,
}

impl Load {
    /// The demand in each minute, without an end.
    pub fn points(self) -> impl Iterator<Item = Point> {
        let mut random = Rng::with_seed(self.seed);
        let (mut burst_end, mut noise, mut held) = (0, 0.0, 0.0);
        (0..).map(move |minute: usize| {
            let hour = (minute % DAY) as f64 / 60.0;
            // The activity, from 0 to 1.
            let activity = match self.shape {
                Shape::Office => {
                    let of_day = if minute / DAY % 7 < 5 { 1.0 } else { 1.0 / 3.0 };
                    of_day * ((hour - 6.0) / 16.0 * PI).sin().max(0.0)
                }
                Shape::Bursts => {
                    if minute >= burst_end && random.usize(..DAY / 8) == 0 {
                        burst_end = minute + random.usize(5..=25);
                    }
                    f64::from(minute < burst_end)
                }
                Shape::Leak => 0.3,
                Shape::NightlyJob => f64::from((2.0..3.5).contains(&hour)),
            };
            // Programs take and free their memory over minutes.
            held += (activity - held) / 10.0;
            let filled = match self.shape {
                Shape::Leak => (hour - 4.0).rem_euclid(24.0) / 24.0,
                Shape::Office | Shape::Bursts | Shape::NightlyJob => held,
            };
            // The noise, from 0 to 1, remembers its last minutes.
            noise += (random.f64() - noise) / 3.0;
            Point {
                cores: self.cores * (0.06 + 0.94 * activity) * (1.0 - 0.25 * noise),
                memory_mib: self.memory_mib * (0.4 + 0.6 * filled) * (1.0 - 0.02 * noise),
            }
        })
    }

    /// The first `minutes` as the text of a trace for `backtest`.
    pub fn trace(self, minutes: usize) -> String {
        let mut text = format!(
            "# step_s=60 max_cores={} max_memory_mib={}\ntime_s,cpu_cores,memory_mib\n",
            self.cores.ceil(),
            self.memory_mib.ceil()
        );
        for (minute, Point { cores, memory_mib }) in self.points().take(minutes).enumerate() {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{},{cores:.3},{memory_mib:.0}", minute * 60);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn week(shape: Shape, seed: u64) -> Vec<Point> {
        let load = Load { shape, seed, cores: 4.0, memory_mib: 1000.0 };
        load.points().take(7 * DAY).collect()
    }

    #[test]
    fn the_seed_decides_the_load_which_stays_within_its_sizes() {
        for shape in [Shape::Office, Shape::Bursts, Shape::Leak, Shape::NightlyJob] {
            let points = week(shape, 1);
            assert_eq!(points, week(shape, 1));
            assert_ne!(points, week(shape, 2));
            let fits = |p: &Point| p.cores <= 4.0 && p.cores > 0.0 && p.memory_mib <= 1000.0;
            assert!(points.iter().all(fits), "{shape:?}");
        }
    }

    #[test]
    fn each_shape_has_its_peak_at_its_time() {
        let at = |shape, day: usize, hour: usize| week(shape, 1)[day * DAY + hour * 60];
        assert!(at(Shape::Office, 0, 14).cores > 2.0 * at(Shape::Office, 5, 14).cores);
        assert!(at(Shape::Office, 0, 3).cores < 0.3);
        assert!(at(Shape::NightlyJob, 1, 3).cores > 3.0);
        assert!(at(Shape::NightlyJob, 1, 4).cores < 0.3);
        assert!(at(Shape::Leak, 1, 3).memory_mib > 2.0 * at(Shape::Leak, 1, 4).memory_mib);
        let bursts = week(Shape::Bursts, 1);
        let busy = bursts.iter().filter(|point| point.cores > 2.0).count();
        assert!((DAY / 4..DAY).contains(&busy), "{busy} minutes");
    }
}
