//! Two charts side by side: the CPU and the memory of a VM over time.

use anstyle::AnsiColor;

use super::screen::styled;

/// The rows of a chart: one for each core, or for each GiB.
const ROWS: u32 = 8;
/// The columns of a chart.
const COLUMNS: usize = 33;
/// The columns between two labels of the time.
const LABEL_EVERY: usize = 10;
/// The samples of a second.
const PER_SECOND: usize = 2;

/// The amounts of one resource at one time, in cores or GiB.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    pub(super) used: f64,
    pub(super) needed: f64,
    pub(super) allocated: f64,
}

/// The samples of CPU and of memory.
#[derive(Debug, Default)]
pub(super) struct Charts(Vec<[Sample; 2]>);

impl Charts {
    /// Extends both charts to `seconds`.
    pub(super) fn extend(&mut self, seconds: f64, cpu: Sample, memory: Sample) {
        let samples = (seconds * PER_SECOND as f64) as usize + 1;
        self.0.resize(samples, [cpu, memory]);
    }

    /// The charts with their legend and their axes. A longer run is drawn at a smaller scale.
    pub(super) fn picture(&self) -> String {
        let blocks = [('█', AnsiColor::Green), ('▒', AnsiColor::Red), ('░', AnsiColor::Blue)]
            .map(|(block, colour)| styled(colour.on_default(), block));
        let [used, missing, free] = &blocks;
        let scale = self.0.len().div_ceil(COLUMNS).max(1);
        let row = |resource: usize, amount: u32| {
            let level = f64::from(amount) - 0.6;
            let mut samples = self.0.iter().step_by(scale).map(|both| both[resource]);
            let cells = (0..COLUMNS).map(|_| {
                let drawn = samples.next().and_then(|sample| {
                    let heights = [sample.used, sample.needed, sample.allocated];
                    heights.iter().position(|height| *height >= level)
                });
                drawn.map_or(" ", |index| blocks[index].as_str())
            });
            format!("{amount:>5} {}", cells.collect::<String>())
        };
        let labels = (0..=COLUMNS - LABEL_EVERY).step_by(LABEL_EVERY);
        let labels = labels.map(|column| format!("{} s", column * scale / PER_SECOND));
        let axis: String = labels.map(|text| format!("{text:<LABEL_EVERY$}")).collect();
        let axis = format!("      {axis:<COLUMNS$}");

        let mut lines = vec![format!("{:<39}{:>6}", "vCPUs", "GiB")];
        lines.extend((1..=ROWS).rev().map(|n| format!("{} {}", row(0, n), row(1, n))));
        lines.push(format!("{axis} {axis}"));
        lines.push(format!("      {used} used   {missing} needed, but missing   {free} free"));
        lines.iter().map(|line| format!("{}\n", line.trim_end())).collect()
    }
}
