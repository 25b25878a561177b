//! The fuzzer: libFuzzer around one target of [`targets::TARGETS`], whose name is in `VM_AUTOSCALE_TARGET`.
//! `tests/suites/fuzz/run` builds and drives it.

#![no_main]
#![allow(clippy::expect_used, reason = "a fuzzer may end where what it needs is missing")]

mod targets;

use std::sync::LazyLock;

static TARGET: LazyLock<fn(&[u8])> = LazyLock::new(|| {
    let name = std::env::var("VM_AUTOSCALE_TARGET").expect("VM_AUTOSCALE_TARGET names a target");
    let found = targets::TARGETS.iter().find(|(known, _)| *known == name);
    found.expect("the name is one of TARGETS").1
});

libfuzzer_sys::fuzz_target!(|data: &[u8]| TARGET(data));
