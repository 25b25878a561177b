//! The inputs kept for the fuzzer, read once: those that once broke a reader break none now.

#[path = "../fuzz/targets.rs"]
mod targets;

use std::path::Path;

#[test]
fn each_reader_survives_each_input_kept_for_it() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/fuzz");
    for (name, target) in targets::TARGETS {
        let inputs = std::fs::read_dir(corpus.join(name)).unwrap();
        let count =
            inputs.map(|input| target(&std::fs::read(input.unwrap().path()).unwrap())).count();
        assert!(count > 0, "{name} has no input in tests/data/fuzz");
    }
}
