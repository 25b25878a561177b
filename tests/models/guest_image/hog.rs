//! A program inside the guest that takes memory: `hog MIB MIB_PER_S`. It touches every page, then keeps the memory. It is
//! never faster than that: after the machine stood still, it does not make up for the time. With a third argument, it then frees
//! all but one page of each MiB, which leaves free memory as scattered as a page cache after random reads.

use std::time::{Duration, Instant};

fn main() {
    let number = |position: usize| -> u64 {
        let word = std::env::args().nth(position).unwrap_or_default();
        word.parse().expect("hog MIB MIB_PER_S")
    };
    let (total, rate) = (number(1), number(2));
    // The shell of the guest is exempt from the OOM killer, and its children inherit that.
    std::fs::write("/proc/self/oom_score_adj", "0").expect("/proc is mounted");
    let pause = Duration::from_secs_f64(1.0 / rate as f64);
    let mut due = Instant::now();
    let mut taken: Vec<Vec<u8>> = Vec::new();
    for mib in 1..=total {
        taken.push(vec![mib as u8; 1 << 20]);
        due = (due + pause).max(Instant::now());
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
    }
    if std::env::args().nth(3).is_some() {
        for block in &mut taken {
            block.truncate(1);
            block.shrink_to_fit();
        }
    }
    println!("has {total} MiB");
    loop {
        std::thread::sleep(Duration::from_secs(3600));
    }
}
