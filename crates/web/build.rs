//! Fetches the libraries of the page from npm, in the versions and with the digests of `package-lock.json`. A build
//! without the feature `tls` has no page and needs no npm.

use std::error::Error;
use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var_os("OUT_DIR").ok_or("cargo has not set OUT_DIR")?);
    for file in ["package.json", "package-lock.json"] {
        println!("cargo::rerun-if-changed={file}");
        fs::copy(file, out.join(file))?;
    }
    if env::var_os("CARGO_FEATURE_TLS").is_none() {
        return Ok(());
    }
    let mut npm = Command::new("npm");
    npm.args([
        "ci",
        "--omit=dev",
        "--ignore-scripts",
        "--no-audit",
        "--no-fund",
        "--prefer-offline",
    ]);
    match npm.current_dir(&out).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("`npm ci` could not fetch the libraries of the web page ({status}): see its messages above").into()),
        Err(e) => Err(format!("the web page needs npm, which does not start ({e}): install Node.js 26 or newer from https://nodejs.org").into()),
    }
}
