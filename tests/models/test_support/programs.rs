//! Finds `vm-autoscale` and `pve-sim`, in the profile of the running test or benchmark.

use std::env;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

/// The directory of the programs. Cargo builds them only for the tests of their own package, so the suites of other
/// packages build them here.
static DIRECTORY: LazyLock<PathBuf> = LazyLock::new(|| {
    let test = env::current_exe().unwrap();
    // Cargo puts a test into PROFILE/build/PACKAGE/HASH/out.
    let build = test.ancestors().find(|path| path.ends_with("build"));
    let directory = build.unwrap().parent().unwrap().to_owned();
    if env::var("CARGO_PKG_NAME").is_ok_and(|package| package != "vm-autoscale") {
        let profile = match directory.file_name().unwrap().to_str().unwrap() {
            "debug" => "dev",
            other => other,
        };
        let mut cargo = Command::new(env!("CARGO"));
        cargo.current_dir(super::repository());
        cargo.args(["build", "--quiet", "--locked", "--bins", "--profile", profile]);
        cargo.args(cfg!(feature = "tls").then_some("--features=tls"));
        assert!(cargo.status().unwrap().success(), "{cargo:?} failed");
    }
    directory
});

/// The path of `vm-autoscale`.
pub fn agent() -> PathBuf {
    DIRECTORY.join("vm-autoscale")
}

/// The path of `pve-sim`.
pub fn simulator() -> PathBuf {
    DIRECTORY.join("pve-sim")
}
